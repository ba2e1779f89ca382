/** Turns a copy of a node's file into the result of an export or a restore. */

import { BalsaError } from "../../model/errors.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize } from "../../std/files.ts";
import { makePlainInPlace } from "../shared/copies/export-database.ts";
import { removeDatabaseFiles } from "../shared/data-dir/pack.ts";
import { Abandoned, type FileWorker } from "../supervisor/children/file-worker-client.ts";

/**
 * Runs `makePlain` within a budget. A file whose schema is too costly or cannot be rebuilt only
 * loses Balsa's tables and its deleted rows.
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
  const isPurged = await purgeIn(worker, path);
  makePlainInPlace(path);
  await worker.run("eraseUnused", path);
  const rest = isPurged ? "" : ", and its indexes may hold words of deleted rows";
  return `database "${name}" was neither checked nor compacted${rest}: ${failure.reason}`;
}

/** Runs `purgeFile` within a budget. @returns false if the schema does not allow that */
export async function purgeIn(worker: FileWorker, path: string): Promise<boolean> {
  try {
    return !((await worker.attempt("purgeFile", path, 2 * fileSize(path))) instanceof Abandoned);
  } catch (error) {
    const { code = "" } = error as NodeJS.ErrnoException;
    if (/^SQLITE_(ERROR|CORRUPT|CONSTRAINT)/.test(code)) return false;
    throw error;
  }
}
