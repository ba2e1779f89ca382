/**
 * Manages a node's snapshot directory, and replaces its database file (docs/decisions/snapshots.md).
 *
 *   outgoing-<n>.db, .hashes   copies for other nodes; deleted at a restart
 *   incoming.db, .json         a snapshot that is being fetched, and its manifest
 *   compact.db                 a copy of the database without free pages, while it is written
 *   ready-<index>-<term>.db    a complete, checked and durable snapshot
 *   chosen-<index>-<term>.db   replaces the database, and the log stays; the next start finishes an interrupted replacement
 */

import { existsSync } from "node:fs";
import { mkdir, readdir, rename, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import type { EntryId } from "../../raft/entry.ts";
import { PRIVATE_DIRECTORY, syncPath } from "../../std/files.ts";
import { CHANGED_SUFFIX, SEAL_SUFFIX } from "../data-dir/clean-shutdown-seal.ts";
import { takeWriterLock } from "../data-dir/writer-lock.ts";

const LOCK_MS_MAX = 10_000;
/** The age at which a partially fetched snapshot is deleted. */
const INCOMING_MS_MAX = 3_600_000;

export class SnapshotDirectory {
  readonly #dataDir: string;
  readonly path: string;
  /** Called before each step of an installation. Tests throw from it to simulate a crash. */
  onStep: (step: string) => void = () => {};

  constructor(dataDir: string) {
    this.#dataDir = dataDir;
    this.path = join(dataDir, "snapshots");
  }

  get database(): string {
    return join(this.#dataDir, "main.db");
  }

  get incoming(): string {
    return join(this.path, "incoming.db");
  }

  get incomingManifest(): string {
    return join(this.path, "incoming.json");
  }

  get compact(): string {
    return join(this.path, "compact.db");
  }

  ready({ index, term }: EntryId): string {
    return join(this.path, `ready-${index}-${term}.db`);
  }

  #chosen({ index, term }: EntryId): string {
    return join(this.path, `chosen-${index}-${term}.db`);
  }

  outgoing(number: number): string {
    return join(this.path, `outgoing-${number}.db`);
  }

  /** Creates the snapshot directory if needed. A missing data directory is never recreated, because it would be incomplete. */
  async create(): Promise<void> {
    try {
      await mkdir(this.path, PRIVATE_DIRECTORY);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "EEXIST") throw error;
    }
  }

  /**
   * Finishes an interrupted installation and deletes obsolete files. Call this before the first writer starts.
   *
   * @param base the last entry that was compacted from the log
   * @param holds whether an entry is `base` or in the log
   * @returns whether the database was replaced
   */
  async recover(base: EntryId, holds: (mark: EntryId) => boolean): Promise<boolean> {
    await this.create();
    const ready = this.ready(base);
    if (await this.#finishExchange(holds)) return true;
    const found = (await readdir(this.path)).map((name) => join(this.path, name));
    // The log starts after this snapshot, so the snapshot replaces any existing database.
    const isBegun = found.includes(ready);
    if (isBegun) await this.install(base);
    for (const path of found) {
      if (path === ready) continue;
      const isOfUse = isIncoming(path) && Date.now() - (await stat(path)).mtimeMs < INCOMING_MS_MAX;
      if (!isOfUse) await rm(path, { force: true });
    }
    return isBegun;
  }

  /** Whether the next startup may replace the database with a snapshot. */
  async hasPending(): Promise<boolean> {
    if (!existsSync(this.path)) return false;
    return (await readdir(this.path)).some((name) => /^(ready|chosen)-/.test(name));
  }

  async #finishExchange(holds: (mark: EntryId) => boolean): Promise<boolean> {
    const names = await readdir(this.path);
    const marks = names.flatMap((name) => {
      const [, index, term] = /^chosen-(\d+)-(\d+)\.db$/.exec(name) ?? [];
      return index === undefined ? [] : [{ index: Number(index), term: Number(term) }];
    });
    // A snapshot that belongs to an earlier log will not match.
    const mark = marks.find(holds);
    if (mark !== undefined) await this.#replaceBy(this.#chosen(mark));
    return mark !== undefined;
  }

  /**
   * Replaces the database with a snapshot. No process may have the database open.
   * The log has already been durably reset to follow the snapshot, so `recover` can finish the job after a crash.
   */
  async install(mark: EntryId): Promise<void> {
    await this.#replaceBy(this.ready(mark));
  }

  /** Replaces the database without changing the log. After a crash, `recover` finds the snapshot by its name. */
  async exchange(mark: EntryId): Promise<void> {
    this.onStep("choose");
    await rename(this.ready(mark), this.#chosen(mark));
    this.onStep("sync the choice");
    await syncPath(this.path);
    await this.#replaceBy(this.#chosen(mark));
  }

  async #replaceBy(path: string): Promise<void> {
    // Take the lock to exclude any writer left behind by a killed node.
    const lock = takeWriterLock(this.#dataDir, LOCK_MS_MAX, () => undefined);
    try {
      // Remove these before the rename, because the old WAL and seal do not belong to the new file.
      for (const suffix of ["-wal", "-shm", SEAL_SUFFIX, CHANGED_SUFFIX]) {
        this.onStep(`remove ${suffix}`);
        await rm(this.database + suffix, { force: true });
      }
      this.onStep("sync the removal");
      await syncPath(this.#dataDir);
      this.onStep("rename");
      await rename(path, this.database);
      this.onStep("sync the rename");
      await syncPath(this.#dataDir);
      await syncPath(this.path);
    } finally {
      lock.close();
    }
  }

  /** Durably renames a complete, checked and synced snapshot to its final name. */
  async keep(mark: EntryId, path = this.incoming): Promise<void> {
    await rename(path, this.ready(mark));
    await rm(this.incomingManifest, { force: true });
    await syncPath(this.path);
  }

  async removeIncoming(): Promise<void> {
    for (const suffix of ["", "-wal", "-shm", "-journal"]) {
      await rm(this.incoming + suffix, { force: true });
    }
    await rm(this.incomingManifest, { force: true });
  }

  /** Deletes snapshots that were fetched but not installed. */
  async removeReady(): Promise<void> {
    for (const name of await readdir(this.path)) {
      if (name.startsWith("ready-")) await rm(join(this.path, name), { force: true });
    }
  }
}

function isIncoming(path: string): boolean {
  return path.endsWith("/incoming.db") || path.endsWith("/incoming.json");
}
