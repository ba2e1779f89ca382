/** Turns a copy of a node's file into the result of an export or a restore. */

import { BalsaError } from "../../model/errors.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize } from "../../std/files.ts";
import { makePlainInPlace } from "../shared/copies/export-database.ts";
import { removeDatabaseFiles } from "../shared/data-dir/pack.ts";
import { Abandoned, type FileWorker } from "../supervisor/children/file-worker-client.ts";

/**
 * Runs `makePlain` within a budget. A file whose schema is too costly or cannot be rebuilt only
 * loses Balsa's tables.
 * @returns a warning in that case, or null
 */
export async function toPlainFile(
  worker: FileWorker,
  path: string,
  name: string,
): Promise<string | null> {
  const failure = await worker.attempt("makePlain", path, 2 * fileSize(path)).catch((error) => {
    if (error.code === "SQLITE_ERROR") return new Abandoned(error.message);
    const message = `database "${name}": ${messageOf(error)}`;
    throw error instanceof BalsaError ? new BalsaError(error.code, message) : new Error(message);
  });
  if (!(failure instanceof Abandoned)) return null;
  removeDatabaseFiles(`${path}.rebuilt`);
  makePlainInPlace(path);
  return `database "${name}" was neither checked nor compacted, so its free pages may hold deleted data: ${failure.reason}`;
}
