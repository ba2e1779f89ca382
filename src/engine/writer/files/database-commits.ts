/**
 * Commits the files of the databases, and syncs them later (docs/decisions/databases.md#one-log).
 *
 * These files commit before the catalog, which records how far each has got and whether that is on
 * disk. A file can therefore be ahead of the catalog, and then skips the entries that it has.
 */

import { existsSync } from "node:fs";
import type { EntryId, LogIndex } from "../../../raft/entry.ts";
import { syncPathNow } from "../../../std/files.ts";
import { invariant } from "../../../std/invariant.ts";
import { EngineFault } from "../../shared/sqlite/engine-fault.ts";
import type { Catalog } from "../../shared/tables/catalog.ts";
import type { ReplicatedDatabase } from "../database/replicated-database.ts";
import type { OpenDatabases } from "./open-databases.ts";
import type { PowerCutRecovery } from "./power-cut-recovery.ts";

/**
 * Maximum number of files that one call to `sync` writes to disk, since the writer waits for each.
 */
const SYNCS_MAX = 32;

export interface DatabaseCommitsParts {
  /** The directory of the files. */
  readonly dir: string;
  readonly catalog: Catalog;
  readonly databases: OpenDatabases;
  readonly recovery: Pick<PowerCutRecovery, "isPending" | "forget">;
}

export class DatabaseCommits {
  /** The names of the databases that have committed since they were last measured, by id. */
  readonly grown = new Map<number, string>();
  readonly #parts: DatabaseCommitsParts;
  readonly #databases: OpenDatabases;
  /** The floors in the catalog by id, in ascending order. */
  readonly #floors = new Map<number, LogIndex>();
  /** The files that were synced since the last commit, which the next commit records. */
  readonly #synced = new Set<number>();

  constructor(parts: DatabaseCommitsParts) {
    this.#parts = parts;
    this.#databases = parts.databases;
    for (const { id, floor } of parts.catalog.unsynced()) this.#floors.set(id, floor ?? 0);
  }

  /**
   * The index up to which all files are on disk, according to the last commit. It is infinite if
   * that holds for all entries.
   */
  get floor(): LogIndex {
    return this.#floors.values().next().value ?? Number.POSITIVE_INFINITY;
  }

  /** Whether `sync` has files left to write. */
  get hasUnsynced(): boolean {
    return [...this.#floors.keys()].some((id) => this.#needsSync(id));
  }

  /** A lent file keeps its floor, because it may lack the entries after that. */
  #needsSync(id: number): boolean {
    return !this.#synced.has(id) && !this.#databases.lent.has(id);
  }

  /** Whether a file has an open transaction, other than an interactive one. */
  get hasTransaction(): boolean {
    return [...this.#databases.touched].some(
      ({ database }) => !database.isHeld && database.connection.database.inTransaction,
    );
  }

  /**
   * Commits the files that were used, and records that in the open transaction of the catalog.
   * @param before the index of the catalog's last commit
   */
  commit(last: EntryId, before: LogIndex): void {
    const databases = this.#databases;
    this.recordSynced();
    for (const open of databases.touched) {
      const { name, id, database } = open;
      // Such a file has no entry since its last commit, so leaving it out does not affect the
      // floor.
      if (database.isHeld) {
        invariant(!database.hasProposals, "a file with new entries must be part of the commit");
        continue;
      }
      databases.written.add(name);
      // Without new entries the file keeps its index, because no redo could restore a later one
      // after a power cut.
      const at = last.index === before ? database.applied : last;
      // A file that is ahead has only skipped entries. The writer that committed them may not have
      // synced them.
      const commit = () => database.applied.index <= at.index && database.commit(at);
      if (!databases.use(id, commit)) {
        if (!database.hasProposals) continue;
        // A leader cannot save its requests, so they are left to the next writer.
        throw new EngineFault(`"${name}" cannot commit: ${databases.quarantines.get(id)?.reason}`);
      }
      open.entries = [];
      this.grown.set(id, name);
      if (database.connection.requests.capture.isUsed) databases.feeds.add(id);
      if (databases.mustClose(database) && !databases.held.has(name)) databases.checkAndClose(open);
      if (last.index > before) this.#record(id, last.index, before);
    }
    if (databases.lent.size > 0)
      for (const { id, name } of databases.lent.commit(last, before)) {
        databases.written.add(name);
        this.#record(id, last.index, before);
      }
    databases.touched.clear();
    databases.quarantines.save();
  }

  /** Records that a file must have the entries up to `index`, which the log then keeps for it. */
  #record(id: number, index: LogIndex, before: LogIndex): void {
    this.#parts.catalog.committed(id, index, before);
    if (!this.#floors.has(id)) this.#floors.set(id, before);
  }

  /** Raises the floors of the synced files, in the open transaction of the catalog. */
  recordSynced(): void {
    for (const id of this.#synced) {
      this.#parts.catalog.synced(id);
      this.#floors.delete(id);
    }
    this.#synced.clear();
  }

  /**
   * Writes some files to disk, starting with the lowest floor.
   * @returns whether the next commit will raise any floor
   */
  sync(countMax = SYNCS_MAX): boolean {
    const { dir, recovery } = this.#parts;
    let count = 0;
    const before = this.#synced.size;
    for (const id of this.#floors.keys()) {
      if (count === countMax) break;
      if (!this.#needsSync(id)) continue;
      // Such a file keeps its floor until it has been recovered.
      if (recovery.isPending(id)) break;
      const hasWal = this.#syncWal(id);
      // Checking a file of an earlier writer takes time too.
      if (recovery.forget(id) || hasWal) count += 1;
      this.#synced.add(id);
    }
    if (this.#synced.size > before && existsSync(dir)) syncPathNow(dir);
    return this.#synced.size > 0;
  }

  /** Commits a file and writes it to disk, so that its entries up to `last` are never redone. */
  commitDurably(database: ReplicatedDatabase, last: EntryId): void {
    if (database.applied.index <= last.index) database.commit(last);
    this.#syncWal(database.id ?? 0);
    syncPathNow(this.#parts.dir);
  }

  /**
   * Syncing the WAL makes every commit durable, even while a reader blocks checkpoints: SQLite
   * syncs the database file before it reuses or deletes a WAL. It holds no locks on the WAL, so
   * opening and closing that file is safe.
   *
   * @returns false if there is no WAL
   */
  #syncWal(id: number): boolean {
    try {
      syncPathNow(`${this.#databases.pathOf(id)}-wal`);
      return true;
    } catch (error) {
      if (
        (error as NodeJS.ErrnoException).code !== "ENOENT" &&
        !this.#databases.quarantines.has(id)
      )
        throw error;
      return false;
    }
  }

  /** Forgets the unsynced commits of a file, once the catalog no longer expects them. */
  forget(id: number): void {
    this.#floors.delete(id);
    this.#synced.delete(id);
    this.#parts.recovery.forget(id);
  }
}
