/** The steps of a copy that leaves the node, which run in a file worker. */

import { LOGGED_FILE_BYTES_MAX } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { SnapshotManifest } from "../../../ports/snapshot.ts";
import { fileSize } from "../../../std/files.ts";
import type { CopyRequest } from "../../shared/copies/copy-databases.ts";
import { addChecksumsIn } from "../children/add-checksums.ts";
import type { FileWorker } from "../children/file-worker-client.ts";

/** Makes a copy that another node, a client or the archive fetches. */
export async function copyForOffer(
  worker: FileWorker,
  request: CopyRequest,
): Promise<SnapshotManifest> {
  const { database, to } = request;
  if (typeof database !== "string") return worker.run("makeCopy", request);
  const at = await worker.run("beginCopy", { ...request, database });
  // A small fork takes this way. A large move must keep its pages, to send only their changes.
  if (at.problem === undefined && fileSize(to) <= LOGGED_FILE_BYTES_MAX)
    await addChecksumsIn(worker, to);
  return worker.run("finishCopy", { at, to });
}

/** Copies a database as the image for a fork. @returns false if it is out of service */
export async function copyAsImage(
  worker: FileWorker,
  request: CopyRequest & { database: string },
): Promise<boolean> {
  try {
    if ((await worker.run("beginCopy", request)).problem !== undefined) return false;
  } catch (error) {
    if (error instanceof BalsaError && error.code === "DATABASE_REPAIRING") return false;
    throw error;
  }
  await addChecksumsIn(worker, request.to);
  await worker.run("suspendChecksums", request.to);
  return true;
}
