/**
 * Manages a node's snapshot directory, and replaces its databases
 * (docs/decisions/consensus.md#snapshots).
 *
 *   outgoing-<n>.db*           copies for other nodes and the archive; deleted at a restart
 *   incoming.db, .json         a snapshot that is being fetched, and its manifest
 *   databases-incoming/        its catalog and databases, while they are checked
 *   repair-<n>.db              the copy of a quarantined database that is being fetched
 *   compact.db                 a copy of a database without free pages, while it is written
 *   ready-<index>-<term>/      the files of a complete, checked and durable snapshot
 *   chosen-<index>-<term>/     replaces the databases, and the log stays; the next start finishes
 *                              an interrupted replacement
 */

import { existsSync } from "node:fs";
import { mkdir, readdir, rename, rm, stat } from "node:fs/promises";
import { basename, join } from "node:path";
import type { EntryId } from "../../../raft/entry.ts";
import { PRIVATE_DIRECTORY, syncPath } from "../../../std/files.ts";
import { CATALOG_FILE, catalogPath, databasesDirectory } from "../tables/catalog.ts";
import { moveAsideFiles, setAsideBeforeSnapshot } from "./aside-files.ts";
import { CHANGED_SUFFIX, SEAL_SUFFIX } from "./clean-shutdown-seal.ts";
import { takeWriterLock } from "./writer-lock.ts";

const RECURSIVE = { recursive: true, force: true };
const LOCK_MS_MAX = 10_000;
/** The age at which a partially fetched snapshot or database is deleted. */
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

  get incomingNamed(): string {
    return join(this.path, "databases-incoming");
  }

  get incomingManifest(): string {
    return join(this.path, "incoming.json");
  }

  repair(number: number): string {
    return join(this.path, `repair-${number}.db`);
  }

  /** Gives the file of the previous repair a new path, if the writer has not installed it. */
  async moveRepair(to: string): Promise<void> {
    for (const name of (await readdir(this.path)).filter(isRepair)) {
      await rename(join(this.path, name), to).catch((error: NodeJS.ErrnoException) => {
        if (error.code !== "ENOENT") throw error;
      });
    }
  }

  get compact(): string {
    return join(this.path, "compact.db");
  }

  ready({ index, term }: EntryId): string {
    return join(this.path, `ready-${index}-${term}`);
  }

  #chosen({ index, term }: EntryId): string {
    return join(this.path, `chosen-${index}-${term}`);
  }

  outgoing(number: number): string {
    return join(this.path, `outgoing-${number}.db`);
  }

  /**
   * Creates the snapshot directory if needed. A missing data directory is never recreated, because
   * it would be incomplete.
   */
  async create(): Promise<void> {
    try {
      await mkdir(this.path, PRIVATE_DIRECTORY);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "EEXIST") throw error;
    }
  }

  /**
   * Finishes an interrupted installation and deletes obsolete files. Call this before the first
   * writer starts.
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
      if (!isOfUse) await this.#remove(path);
    }
    return isBegun;
  }

  /** Whether the next startup may replace the database with a snapshot. */
  async hasPending(): Promise<boolean> {
    if (!existsSync(this.path)) return false;
    return (await readdir(this.path)).some(isPending);
  }

  async #finishExchange(holds: (mark: EntryId) => boolean): Promise<boolean> {
    const names = await readdir(this.path);
    const marks = names.flatMap((name) => {
      const [, index, term] = /^chosen-(\d+)-(\d+)$/.exec(name) ?? [];
      return index === undefined ? [] : [{ index: Number(index), term: Number(term) }];
    });
    // A snapshot that belongs to an earlier log will not match.
    const mark = marks.find(holds);
    if (mark !== undefined) await this.#replaceBy(this.#chosen(mark));
    return mark !== undefined;
  }

  /**
   * Replaces the database with a snapshot. No process may have the database open.
   * The log has already been durably reset to follow the snapshot, so `recover` can finish the job
   * after a crash.
   */
  async install(mark: EntryId): Promise<void> {
    await this.#replaceBy(this.ready(mark));
  }

  /**
   * Replaces the database without changing the log. After a crash, `recover` finds the snapshot by
   * its name.
   */
  async exchange(mark: EntryId): Promise<void> {
    this.onStep("choose");
    await rename(this.ready(mark), this.#chosen(mark));
    this.onStep("sync the choice");
    await syncPath(this.path);
    await this.#replaceBy(this.#chosen(mark));
  }

  /**
   * Moves the snapshot's directory last, because its presence makes the next start repeat these
   * steps.
   */
  async #replaceBy(path: string): Promise<void> {
    // Take the lock to exclude any writer left behind by a killed node.
    const lock = takeWriterLock(this.#dataDir, LOCK_MS_MAX, () => undefined);
    try {
      const [catalog, databases] = [catalogPath(this.database), databasesDirectory(this.database)];
      const incoming = join(path, CATALOG_FILE);
      if (existsSync(incoming)) {
        this.onStep("set files aside");
        setAsideBeforeSnapshot(this.database, incoming);
        // Remove these first, because the old WAL and seal do not belong to the new catalog.
        for (const suffix of ["-wal", "-shm", SEAL_SUFFIX, CHANGED_SUFFIX]) {
          this.onStep(`remove ${CATALOG_FILE}${suffix}`);
          await rm(catalog + suffix, { force: true });
        }
        this.onStep("sync the removal");
        await syncPath(this.#dataDir);
        this.onStep("rename the catalog");
        await rename(incoming, catalog);
        await syncPath(this.#dataDir);
        await syncPath(path);
      }
      this.onStep("move the files that were set aside");
      moveAsideFiles(databases, path);
      this.onStep("remove the databases");
      await rm(databases, RECURSIVE);
      this.onStep("rename the databases");
      await rename(path, databases);
      this.onStep("sync the rename");
      await syncPath(this.#dataDir);
      await syncPath(this.path);
    } finally {
      lock.close();
    }
  }

  /** Durably gives the files of a complete, checked and synced snapshot their final name. */
  async keep(mark: EntryId): Promise<void> {
    await rename(this.incomingNamed, this.ready(mark));
    await rm(this.incomingManifest, { force: true });
    await syncPath(this.path);
  }

  async removeIncoming(): Promise<void> {
    for (const suffix of ["", "-wal", "-shm", "-journal"]) {
      await rm(this.incoming + suffix, { force: true });
    }
    await rm(this.incomingManifest, { force: true });
    await rm(this.incomingNamed, RECURSIVE);
  }

  /** Deletes snapshots that were fetched but not installed. */
  async removeReady(): Promise<void> {
    for (const name of await readdir(this.path))
      if (/^(ready|databases)-/.test(name)) await this.#remove(join(this.path, name));
  }

  /** A snapshot loses its name first, so that a crash cannot leave a part of it to be installed. */
  async #remove(path: string): Promise<void> {
    if (!isPending(basename(path))) return rm(path, RECURSIVE);
    const removed = join(this.path, `removed-${basename(path)}`);
    await rm(removed, RECURSIVE);
    await rename(path, removed);
    await syncPath(this.path);
    await rm(removed, RECURSIVE);
  }
}

function isPending(name: string): boolean {
  return /^(ready|chosen)-/.test(name);
}

function isRepair(name: string): boolean {
  return /^repair-\d+\.db$/.test(name);
}

function isIncoming(path: string): boolean {
  const name = basename(path);
  return name === "incoming.db" || name === "incoming.json" || isRepair(name);
}
