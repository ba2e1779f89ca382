/**
 * A file worker that runs its jobs in the test's own process and has no budget, which saves
 * starting a process.
 */

import { findDamage } from "../../../src/engine/shared/content/find-damage.ts";
import { vacuumInto } from "../../../src/engine/shared/content/whole-file.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import {
  Abandoned,
  type FileWorker,
} from "../../../src/engine/supervisor/children/file-worker-client.ts";
import { runJob } from "../../../src/engine/worker/file-jobs.ts";
import type { Extension, KnownExtension } from "../../../src/model/extension.ts";

export function inlineWorker(extensions: readonly KnownExtension[] = []): FileWorker {
  return {
    isClosed: false,
    run: (name, input) => runJob(name, input, extensions),
    attempt: (name, input) => runJob(name, input, extensions),
  };
}

/**
 * Like `inlineWorker`, but abandons an attempt if `reasonFor` returns a reason for its input and
 * extra CPU time.
 */
export function abandoningWorker(
  reasonFor: (input: unknown, extraMs: number) => string | Abandoned | null,
): FileWorker {
  const inner = inlineWorker();
  return {
    ...inner,
    attempt: (name, input, bytes, extraMs = 0) => {
      const reason = reasonFor(input, extraMs);
      return reason === null
        ? inner.attempt(name, input, bytes)
        : Promise.resolve(typeof reason === "string" ? new Abandoned(reason) : reason);
    },
  };
}

/** Writes a compact copy of one file, as a vacuum does. @throws Error if it is damaged */
export function compactDatabase(
  path: string,
  to: string,
  extensions: readonly Extension[] = [],
): void {
  withDatabaseFile(path, { readonly: true, extensions }, (file) => vacuumInto(file, to));
  inspectDatabase(to, extensions);
}

/** @throws Error if the file is damaged */
export function inspectDatabase(path: string, extensions: readonly Extension[] = []): void {
  const [damage] = withDatabaseFile(path, { extensions }, (file) => [
    ...findDamage(file, "quick_check"),
  ]);
  if (damage !== undefined) throw new Error(`the database is damaged: ${damage}`);
}
