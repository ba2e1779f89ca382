/** Fills the empty data directories of a new cluster with the content of a SQLite file: all of them or none. */

import { existsSync, readdirSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join, resolve } from "node:path";
import { seedLog } from "../log/seed-log.ts";
import { DirectoryLock } from "../machine/data-dir/directory-lock.ts";
import { checkSeed, copySeed, finishSeed } from "../machine/import-export/import-database.ts";
import type { EntryId } from "../raft/entry.ts";
import type { KnownExtension } from "../sql/extension.ts";
import type { ClusterSettings } from "../sql/settings.ts";
import { Progress, renameDurably } from "./files.ts";
import { CliError, EXIT, type Output } from "./result.ts";
import { checkInterrupt, withInterrupt } from "./shutdown.ts";
import { prepareDirectory } from "./start-checks.ts";

/** Data directories by node id. */
export type Places = ReadonlyMap<number, string>;

export interface Seed {
  readonly file: string;
  readonly places: Places;
  readonly extensions: readonly KnownExtension[];
  /** The log entry that stands for the file, and the cluster's settings; null: the defaults. */
  readonly begin: { readonly at: EntryId; readonly settings: ClusterSettings | null };
}

/** @returns the file's SHA-256, hex */
export async function seedDirectories(seed: Seed, output: Output): Promise<string> {
  const places = new Map([...seed.places].map(([id, dir]) => [id, resolve(dir)]));
  const begun: string[] = [];
  return withInterrupt(
    async (signal) => {
      const locks: DirectoryLock[] = [];
      try {
        for (const dir of places.values()) {
          prepareDirectory(dir);
          begun.push(dir);
          locks.push(DirectoryLock.take(dir));
        }
        return await fill({ ...seed, file: resolve(seed.file), places }, output, signal);
      } finally {
        for (const lock of locks) lock.release();
      }
    },
    async () => {
      for (const dir of begun) await empty(dir);
    },
  );
}

async function fill(
  { file, places, extensions, begin }: Seed,
  output: Output,
  signal: AbortSignal,
): Promise<string> {
  const copies = [...places.values()].map((dir) => join(dir, "import.db"));
  const progress = new Progress(output);
  const show = (done: number, total: number) => progress.show(done, total);
  const digest = await copySeed(file, copies, show, signal);
  output.err("checking the copy\n");
  // All copies are the same; the first is checked before Balsa's tables are added.
  if (copies[0] !== undefined) checkSeed(file, copies[0], extensions);
  await checkInterrupt(signal);
  for (const copy of copies) finishSeed(copy, begin.at, begin.settings);
  for (const [id, dir] of places) {
    await checkInterrupt(signal);
    // The log last: without it no node uses this database.
    await renameDurably(join(dir, "import.db"), join(dir, "main.db"));
    await seedLog(dir, id, digest, begin.at);
  }
  return digest;
}

/** @throws CliError */
export function demandEmpty(places: Places): void {
  for (const dir of places.values()) {
    const [found] = existsSync(dir) ? readdirSync(dir) : [];
    if (found === undefined) continue;
    const message =
      `${resolve(dir)} is not empty (${found}); a new cluster needs an empty or a new directory for each node. ` +
      "If a node has run there, stop it, and move the files away";
    throw new CliError(EXIT.failed, message);
  }
}

/** Only files of this command can be there: the directory was empty and has been locked since. */
async function empty(dir: string): Promise<void> {
  for (const name of readdirSync(dir)) await rm(join(dir, name), { recursive: true, force: true });
}
