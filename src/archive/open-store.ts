/** Opens the object store that an archive URL refers to. */

import { fileURLToPath } from "node:url";
import { BalsaError } from "../model/errors.ts";
import { messageOf } from "../std/error-message.ts";
import { DirectoryStore } from "./directory-store.ts";
import { readKeys } from "./encryption/archive-keys.ts";
import { EncryptingStore } from "./encryption/encrypting-store.ts";
import { type ArchiveCredentials, S3Store } from "./s3-store.ts";
import { parseS3Url } from "./s3-url.ts";
import type { ObjectStore } from "./store.ts";

/**
 * Opens a directory or bucket.
 * @param credentials for a bucket; defaults to the AWS SDK's provider chain
 * @param keyFile the path of the keys, if the archive is encrypted
 * @throws BalsaError INVALID_ARGUMENT if the URL or the key file is invalid
 */
export function openStore(
  url: string,
  credentials?: ArchiveCredentials,
  keyFile?: string,
): ObjectStore {
  const keys = keyFile === undefined ? [] : readKeys(keyFile);
  return new EncryptingStore(openLocation(url, credentials), keys);
}

function openLocation(url: string, credentials?: ArchiveCredentials): ObjectStore {
  if (url.startsWith("s3:")) return new S3Store(parseS3Url(url), credentials);
  if (!url.startsWith("file:")) {
    throw invalid(url.startsWith("/") ? `write file://${url}` : "unsupported URL scheme");
  }
  try {
    return new DirectoryStore(fileURLToPath(url));
  } catch (error) {
    throw invalid(messageOf(error));
  }
}

/** Builds the error for an invalid URL. It omits the URL, which may contain credentials. */
function invalid(why: string): BalsaError {
  const message = `the archive must be given as a URL such as file:///mnt/backup or s3://bucket/app: ${why}`;
  return new BalsaError("INVALID_ARGUMENT", message);
}
