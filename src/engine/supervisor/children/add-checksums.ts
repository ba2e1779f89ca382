/** Adds page checksums to a file whose schema may make that take any time. */

import { fileSize } from "../../../std/files.ts";
import { removeDatabaseFiles } from "../../shared/data-dir/pack.ts";
import type { FileWorker } from "./file-worker-client.ts";

/** A file that exceeds the worker's budget stays as it is, and its node reports that. */
export async function addChecksumsIn(worker: FileWorker, path: string): Promise<void> {
  await worker.attempt("addChecksums", path, 2 * fileSize(path));
  removeDatabaseFiles(`${path}.rebuilt`);
}
