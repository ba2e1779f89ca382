/** Compacts a node's databases while no writer runs, each within its own budget. */

import { isMainId } from "../../../model/databases.ts";
import type { Compacted, DamagedDatabase } from "../../../ports/snapshot.ts";
import { messageOf } from "../../../std/error-message.ts";
import { fileSize } from "../../../std/files.ts";
import { totalBytes } from "../../shared/data-dir/file-stamps.ts";
import { catalogPath, databasePath, databasesDirectory } from "../../shared/tables/catalog.ts";
import type { FileCompaction } from "../../worker/vacuum-jobs.ts";
import { checkFile } from "./check-file.ts";
import { Abandoned, type FileWorker } from "./file-worker-client.ts";

/**
 * Compacts the databases in place, through a temporary copy at `to`, and converts the files that
 * lack page checksums.
 * A database that cannot be compacted is left as it is. @throws Error if it is the only one
 */
export async function compactAll(
  worker: FileWorker,
  { mainPath, to, addsChecksums }: { mainPath: string; to: string; addsChecksums: boolean },
  onDamage: (database: DamagedDatabase) => void = () => {},
): Promise<Compacted> {
  const skipped: string[] = [];
  const before = totalBytes(databasesDirectory(mainPath));
  const rows = await worker.run("readCatalog", { path: catalogPath(mainPath), isLive: true });
  for (const { id, name, fault, generation } of rows) {
    // The nodes' option decides the auto-vacuum mode of main.
    const job = { path: databasePath(mainPath, id), to, keepsMode: isMainId(id), addsChecksums };
    try {
      if (fault !== null) throw new Error("it is quarantined");
      if (await compactAndCheck(worker, job)) await worker.run("writeBack", job);
    } catch (error) {
      if (worker.isClosed) throw error;
      const [reason, { code = "" }] = [messageOf(error), error as NodeJS.ErrnoException];
      if (/^SQLITE_(CORRUPT|NOTADB)/.test(code)) onDamage({ id, name, reason, generation });
      if (rows.length === 1) throw error;
      skipped.push(`database "${name}" was not compacted: ${reason}`);
    }
  }
  const catalog = { path: catalogPath(mainPath), to, keepsMode: true, addsChecksums };
  const isConverted = addsChecksums && (await worker.run("isMarked", catalog.path)) === false;
  if (isConverted && (await compactAndCheck(worker, catalog)))
    await worker.run("writeBack", catalog);
  return { before, after: totalBytes(databasesDirectory(mainPath)), skipped };
}

/** @returns false if no copy was worthwhile @throws Error unless the copy is known to be intact */
async function compactAndCheck(worker: FileWorker, job: FileCompaction): Promise<boolean> {
  const { path, to } = job;
  const bytes = fileSize(path) + fileSize(`${path}-wal`);
  const isCopied = await worker.attempt("compactFile", job, bytes);
  if (isCopied instanceof Abandoned) throw new Error(isCopied.reason);
  if (!isCopied) return false;
  const check = await checkFile(worker, { path: to, check: "quick_check" });
  if (check.kind === "intact") return true;
  const what = check.kind === "damaged" ? "is damaged" : "could not be checked";
  throw new Error(`its copy ${what}: ${check.reason}`);
}
