/** Compacts the files of a stopped node, which is how a single node's files get page checksums. */

import type { Extension } from "../../model/extension.ts";
import { OperatorError } from "../../model/operator.ts";
import type { Compacted } from "../../ports/snapshot.ts";
import { withStopped } from "../shared/copies/export-database.ts";
import { FileSeal } from "../shared/data-dir/clean-shutdown-seal.ts";
import { removeDatabaseFiles } from "../shared/data-dir/pack.ts";
import { SnapshotDirectory } from "../shared/data-dir/snapshot-directory.ts";
import { withFileWorker } from "../supervisor/children/file-worker-client.ts";
import { compactAll } from "../supervisor/children/vacuum-files.ts";

/**
 * After an interruption, each file is either compacted or unchanged.
 * @throws BalsaError if the node is running, or has not left its files as they are
 */
export function vacuumStopped(
  dir: string,
  extensions: readonly Extension[],
  signal: AbortSignal,
): Promise<Compacted> {
  return withStopped(dir, true, async (mainPath) => {
    const [seal, directory] = [new FileSeal(mainPath), new SnapshotDirectory(dir)];
    // Only a node can complete the files after a crash, or decide about a changed one.
    if (seal.check().kind !== "intact" || seal.hasChanged()) {
      const message = `the files in ${dir} are not as a stopped node has left them: start the node, stop it, and try again`;
      throw new OperatorError("REFUSED", message);
    }
    await directory.create();
    seal.forget();
    const job = { mainPath, to: directory.compact, addsChecksums: true };
    try {
      return await withFileWorker({ dir, extensions, signal }, (worker) => compactAll(worker, job));
    } finally {
      removeDatabaseFiles(job.to);
    }
  });
}
