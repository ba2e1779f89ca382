/** A file worker that runs its jobs in the test's own process and has no budget, which saves starting a process. */

import { runJob } from "../../../src/engine/file-worker/file-jobs.ts";
import type { FileWorker } from "../../../src/engine/file-worker/file-worker-client.ts";
import { compactFile } from "../../../src/engine/snapshot/compact-file.ts";
import { inspectDatabase } from "../../../src/engine/snapshot/snapshot-main.ts";
import type { Extension } from "../../../src/model/extension.ts";
import type { EntryId } from "../../../src/raft/entry.ts";

export function inlineWorker(extensions: readonly Extension[] = []): FileWorker {
  return {
    isClosed: false,
    run: (name, input) => runJob(name, input, extensions),
    attempt: (name, input) => runJob(name, input, extensions),
  };
}

/** Writes a compact copy of one file, as a vacuum does. @returns its last entry @throws Error if it is damaged */
export function compactDatabase(
  path: string,
  to: string,
  extensions: readonly Extension[] = [],
): EntryId {
  compactFile({ path, to }, extensions);
  return inspectDatabase(to, extensions);
}
