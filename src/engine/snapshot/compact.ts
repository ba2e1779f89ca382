/** Compacts a node's databases while no writer runs, each within its own budget. */

import { isMainId } from "../../model/databases.ts";
import type { Compacted, DamagedDatabase } from "../../ports/snapshot.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize, syncPath } from "../../std/files.ts";
import { checkFile } from "../file-worker/check-file.ts";
import { Abandoned, type FileWorker } from "../file-worker/file-worker-client.ts";
import { catalogPath, databasePath } from "../state-machine/catalog.ts";

/**
 * Compacts the named databases in place, and writes a durable, compact copy of main.db to `to`.
 * A database that cannot be compacted is left as it is. @throws Error if it is the only one
 */
export async function compactAll(
  worker: FileWorker,
  mainPath: string,
  to: string,
  onDamage: (database: DamagedDatabase) => void = () => {},
): Promise<Compacted> {
  const skipped: string[] = [];
  const catalog = catalogPath(mainPath);
  const rows = await worker.run("readCatalog", { path: catalog, isLive: true });
  let keepsMain = false;
  // Main comes last, because its copy has to stay in `to`.
  for (const { id, name, fault, generation } of rows.toReversed()) {
    const [path, isNamed] = [databasePath(mainPath, id), !isMainId(id)];
    try {
      if (fault !== null) throw new Error("it is quarantined");
      if ((await compactAndCheck(worker, path, to, isNamed)) && isNamed)
        await worker.run("writeBack", { path, to });
    } catch (error) {
      if (worker.isClosed) throw error;
      const [reason, { code = "" }] = [messageOf(error), error as NodeJS.ErrnoException];
      if (/^SQLITE_(CORRUPT|NOTADB)/.test(code)) onDamage({ id, name, reason, generation });
      if (rows.length === 1) throw error;
      skipped.unshift(`database "${name}" was not compacted: ${reason}`);
      keepsMain = !isNamed;
    }
  }
  const { index, term } = await worker.run("readCatalogState", catalog);
  if (keepsMain) return { index, term, skipped, keepsMain };
  await syncPath(to);
  return { index, term, skipped };
}

/** @returns false if no copy was worthwhile @throws Error unless the copy is known to be intact */
async function compactAndCheck(
  worker: FileWorker,
  path: string,
  to: string,
  isNamed: boolean,
): Promise<boolean> {
  const bytes = fileSize(path) + fileSize(`${path}-wal`);
  const isCopied = await worker.attempt("compactFile", { path, to, isNamed }, bytes);
  if (isCopied instanceof Abandoned) throw new Error(isCopied.reason);
  if (!isCopied) return false;
  const check = await checkFile(worker, { path: to, check: "quick_check" });
  if (check.kind === "intact") return true;
  const what = check.kind === "damaged" ? "is damaged" : "could not be checked";
  throw new Error(`its copy ${what}: ${check.reason}`);
}
