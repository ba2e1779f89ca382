/** Opens the place where an archive is kept, from its URL. */

import { fileURLToPath } from "node:url";
import { BalsaError } from "../model/errors.ts";
import { messageOf } from "../std/error-message.ts";
import { DirectoryStore } from "./directory-store.ts";
import { type ArchiveCredentials, parseS3Url, S3Store } from "./s3-store.ts";
import type { ObjectStore } from "./store.ts";

/** @param credentials of a bucket; default: the AWS SDK's provider chain. @throws BalsaError INVALID_ARGUMENT with an example */
export function openStore(url: string, credentials?: ArchiveCredentials): ObjectStore {
  if (url.startsWith("s3:")) return new S3Store(parseS3Url(url), credentials);
  if (!url.startsWith("file:")) {
    throw wrong(url.startsWith("/") ? `write file://${url}` : "unknown kind of URL");
  }
  try {
    return new DirectoryStore(fileURLToPath(url));
  } catch (error) {
    throw wrong(messageOf(error));
  }
}

/** Without the URL, which may contain credentials. */
function wrong(why: string): BalsaError {
  const message = `the archive must be given as a URL such as file:///mnt/backup or s3://bucket/app: ${why}`;
  return new BalsaError("INVALID_ARGUMENT", message);
}
