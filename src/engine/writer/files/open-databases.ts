/**
 * The writer's connections to the databases. A file is opened when it is first used, and closed
 * when it is idle or too many are open. Only main always stays open.
 *
 * A file that fails is quarantined, and its entries are saved instead of applied
 * (docs/decisions/repair.md#quarantine).
 */

import { statSync } from "node:fs";
import { dirname } from "node:path";
import { isMainId, MAIN } from "../../../model/databases.ts";
import { databaseRepairing, type Fault } from "../../../model/quarantine.ts";
import type { LogIndex } from "../../../raft/entry.ts";
import { fileSize } from "../../../std/files.ts";
import { invariant } from "../../../std/invariant.ts";
import type { Command } from "../../../wire/generated/messages.ts";
import { ClosedFiles, stampOf } from "../../shared/data-dir/file-stamps.ts";
import { KeptWals } from "../../shared/data-dir/kept-wals.ts";
import { DatabaseFault, FileChanged, faultOf } from "../../shared/sqlite/engine-fault.ts";
import { OpenFiles, type OpenLimit } from "../../shared/sqlite/open-files.ts";
import {
  type Catalog,
  type CatalogRow,
  catalogDamage,
  databaseFileName,
  databasePath,
  databasesDirectory,
} from "../../shared/tables/catalog.ts";
import type { MoveTable } from "../../shared/tables/move-table.ts";
import type { WholeEntry } from "../database/chain-joiner.ts";
import type { Difference } from "../database/commands.ts";
import type { DatabaseAction, ReplicatedDatabase } from "../database/replicated-database.ts";
import type { WriterConnection } from "../database/writer-connection.ts";
import type { SpaceGuard } from "../request/space-guard.ts";
import { ChecksumSurvey } from "./checksum-survey.ts";
import { FeedSurvey } from "./feed-survey.ts";
import {
  AHEAD,
  CHANGED,
  diverged,
  inodeOf,
  isShort,
  MISSING,
  requireIndex,
} from "./file-faults.ts";
import type { LentFiles } from "./lent-files.ts";
import { Quarantines } from "./quarantines.ts";
import { WrittenDatabases } from "./written-databases.ts";

export interface OpenDatabasesParts {
  readonly mainPath: string;
  readonly catalog: Catalog;
  readonly lent: LentFiles;
  readonly moves: Pick<MoveTable, "missing">;
  readonly space: Pick<SpaceGuard, "isAmple">;
  /**
   * Limits the open files besides main. Files with an open transaction are not closed, even beyond
   * this limit.
   */
  readonly openLimit: Partial<OpenLimit> | undefined;
  /** Opens a file, and creates it if it is missing. */
  connect(path: string, id: number): ReplicatedDatabase;
  /** Begins a transaction in the catalog unless one is open. */
  begin(): void;
  /** Called after the connection to main has been closed. */
  mainClosed?: (() => void) | undefined;
  /** The last entry that a file could have had when this writer started. */
  lastIndexAtStart(): LogIndex;
  /** See `WriterEvents.using`. */
  trace(id: number): void;
}

export interface OpenDatabase {
  name: string;
  readonly id: number;
  readonly database: ReplicatedDatabase;
  readonly inode: number | undefined;
  /** The entries that a follower has applied in the open transaction. */
  entries: WholeEntry[];
  /** The size of the file and its WAL at the last check. */
  diskBytes: number;
  /** Whether the file is known to have all commits that the catalog records. */
  isComplete: boolean;
}

export class OpenDatabases {
  readonly quarantines: Quarantines;
  readonly lent: LentFiles;
  /** The id of main in the catalog's open transaction. */
  mainId: number;
  /**
   * The connections with an interactive transaction, by name. They are not evicted, and closing one
   * ends its transaction.
   */
  readonly held = new Map<string, ReplicatedDatabase>();
  /** The databases that the next commit includes. */
  readonly touched = new Set<OpenDatabase>();
  readonly written = new WrittenDatabases();
  /** The stamps of the files that are not open. */
  readonly closed: ClosedFiles;
  readonly kept: KeptWals;
  readonly checksums: ChecksumSurvey;
  readonly feeds: FeedSurvey;
  /** Decides how many files other than main stay open. */
  readonly budget: OpenFiles;
  readonly #parts: OpenDatabasesParts;
  readonly #open = new Map<number, OpenDatabase>();
  readonly #openByName = new Map<string, OpenDatabase>();
  /** The database of the innermost `attempt`, or 0. */
  #using = 0;

  /** @param sealed the stamps of the files at the last shutdown, or null if there is no seal */
  constructor(parts: OpenDatabasesParts, sealed: string | null) {
    const { catalog, mainPath, openLimit } = parts;
    this.#parts = parts;
    this.lent = parts.lent;
    this.budget = new OpenFiles("writer", openLimit);
    this.quarantines = new Quarantines(catalog, mainPath);
    this.checksums = new ChecksumSurvey(
      mainPath,
      catalog,
      (id) => this.#open.get(id)?.database.connection.hasChecksums,
    );
    this.feeds = new FeedSurvey(catalog, {
      pathOf: (id) => this.pathOf(id),
      isAway: (id) => this.lent.has(id) || this.quarantines.has(id),
      ofOpen: (id) => this.#open.get(id)?.database.connection,
    });
    this.mainId = catalog.main().id;
    this.kept = new KeptWals(openLimit?.keptWals ?? 0);
    this.closed = new ClosedFiles(databasesDirectory(mainPath), catalog.ids(), sealed, this.kept);
  }

  /** The open databases by id, ordered by last use. */
  get all(): ReadonlyMap<number, OpenDatabase> {
    return this.#open;
  }

  /**
   * The connection to main, which is open unless main is quarantined or lent, or the node is
   * shutting down.
   */
  get main(): ReplicatedDatabase | undefined {
    return this.#open.get(this.mainId)?.database;
  }

  /**
   * Uses main's connection outside a request. Returns undefined if main is quarantined, or fails
   * now.
   */
  inMain<T>(use: (connection: WriterConnection) => T): T | undefined {
    const { main, mainId: id } = this;
    if (main === undefined || this.quarantines.has(id)) return undefined;
    try {
      return use(main.connection);
    } catch (error) {
      this.quarantines.add({ id, ...this.faultOf(error) });
      return undefined;
    }
  }

  /**
   * Opens main unless it is quarantined or lent. The file may still lack commits that a recovery
   * restores.
   */
  openMain(): void {
    const { main, mainId, quarantines, lent } = this;
    if (main !== undefined || quarantines.has(mainId) || lent.has(mainId)) return;
    const row = this.#parts.catalog.main();
    this.use(row.id, () => this.open(row, row.syncedIndex));
  }

  pathOf(id: number): string {
    return databasePath(this.#parts.mainPath, id);
  }

  /** Whether the next commit should close a named database; see `OpenLimit.compileMs`. */
  mustClose({ id, connection }: ReplicatedDatabase): boolean {
    const { compileMs = Number.POSITIVE_INFINITY } = this.#parts.openLimit ?? {};
    return connection.requests.statements.compileMs > compileMs && !isMainId(id ?? 0);
  }

  /**
   * Whether a commit must precede an entry of this database, so that it or another one can be
   * closed.
   */
  isCommitDue(id = 0): boolean {
    const open = this.#open.get(id);
    if (open !== undefined) return this.mustClose(open.database);
    return this.budget.isFull && this.touched.size >= this.budget.count;
  }

  // --- using a database --------------------------------------------------------------------------

  /**
   * Returns a database for a request, and includes it in the next commit.
   * @throws BalsaError if the name is not in the catalog, or the database is quarantined
   */
  byName(name: string): ReplicatedDatabase {
    const id = this.#openByName.get(name)?.id ?? this.#parts.catalog.byName(name)?.id;
    if (id === undefined) throw this.#parts.moves.missing(name);
    const database = this.byId(id);
    if (database === null) throw databaseRepairing(name);
    return database;
  }

  /** Like `byName`, but returns null if there is no such database, or if it is quarantined. */
  byId(id: number): ReplicatedDatabase | null {
    if (this.quarantines.has(id)) return null;
    const known = this.#open.get(id);
    if (known !== undefined && this.touched.has(known)) return known.database;
    // A recovery may have opened the file before it was complete.
    if (known?.isComplete !== true) {
      const row = this.#parts.catalog.byId(id);
      if (row === undefined || !this.use(id, () => this.open(row, row.appliedIndex))) return null;
      (this.#open.get(id) as OpenDatabase).isComplete = true;
    }
    this.touch(id);
    return this.#open.get(id)?.database ?? null;
  }

  /** Includes an open database in the next commit. */
  touch(id: number): void {
    const open = this.#open.get(id) as OpenDatabase;
    this.touched.add(open);
    this.#open.delete(id);
    this.#open.set(id, open);
    if (!isMainId(id)) this.budget.used(id, open.database.connection);
  }

  /**
   * Opens a file unless it is open. Call this inside `attempt`. The caller commits the file.
   * @param atLeast the index that the file must have reached
   */
  open({ name, id }: Pick<CatalogRow, "name" | "id">, atLeast: LogIndex): ReplicatedDatabase {
    let open = this.#open.get(id);
    if (open === undefined) {
      invariant(!this.lent.has(id), "the writer never opens a lent file");
      if (!isMainId(id)) this.evict(() => this.budget.isFull, this.#parts.space.isAmple());
      const path = this.pathOf(id);
      const inode = inodeOf(path);
      if (fileSize(path) === 0) throw new DatabaseFault(MISSING);
      if (this.closed.changed(this.closed.find(databaseFileName(id))).length > 0)
        throw new DatabaseFault(CHANGED);
      this.closed.remove(databaseFileName(id));
      const [diskBytes] = stampOf(path);
      open = {
        name,
        id,
        inode,
        database: this.#parts.connect(path, id),
        entries: [],
        diskBytes,
        isComplete: false,
      };
      if (!isMainId(id)) this.budget.used(id, open.database.connection);
      this.#open.set(id, open);
      this.#openByName.set(name, open);
      open.database.connection.requests.keys.databaseName = name === MAIN ? null : name;
      open.database.load();
    }
    requireIndex(open.database.applied.index, atLeast);
    return open.database;
  }

  /** Rolls back a database and replaces its connection. @throws if it cannot be opened again */
  reopen(id: number): ReplicatedDatabase {
    const open = this.#open.get(id) as OpenDatabase;
    this.closeOne(open);
    const database = this.open(open, open.database.applied.index);
    this.touch(id);
    return database;
  }

  /**
   * Applies an entry on a follower, or saves it if its database is quarantined or fails now.
   * @returns null unless the entry is unknown to this build, or the catalog has diverged
   */
  applyEntry(
    id: number,
    entry: WholeEntry,
    command: Command,
    action: DatabaseAction,
  ): Difference | null {
    const database = this.byId(id);
    let difference = null as Difference | null;
    if (database === null) {
      if (this.quarantines.has(id)) this.save(id, entry);
      else {
        const detail = "its database does not exist";
        difference = {
          mismatch: { index: entry.index, expected: command.digest, found: 0, detail },
          keep: null,
        };
      }
    } else if (entry.index > database.applied.index) {
      this.#open.get(id)?.entries.push(entry);
      this.use(id, () => {
        const found = database.apply(entry, command, action);
        if (found !== null && found.mismatch.isUnknown !== true) throw diverged(found.mismatch);
        difference = found;
      });
    } else if (database.applied.index > this.#parts.lastIndexAtStart()) {
      this.fail(id, AHEAD);
      this.save(id, entry);
    }
    return difference;
  }

  /**
   * Renames a database in the open transaction of the catalog. Its file keeps its own open
   * transaction.
   */
  rename(name: string, to: string): void {
    this.#parts.catalog.rename(name, to);
    this.lent.rename(name, to);
    for (const each of [name, to]) this.written.add(each);
    this.quarantines.update(this.#parts.catalog.byName(to)?.id ?? 0, { name: to });
    const open = this.#openByName.get(name);
    if (open === undefined) return;
    open.name = to;
    open.database.connection.requests.written.addAll();
    open.database.connection.requests.keys.databaseName = to;
    this.#openByName.delete(name);
    this.#openByName.set(to, open);
  }

  /** See `WrittenDatabases.take`. */
  takeWritten(isWatched: boolean): string[] | null {
    if (!isWatched) return this.written.discard();
    return this.written.take((name) => {
      const database = this.#openByName.get(name)?.database;
      // The tables of an open transaction must still be reported when it commits.
      return database?.isHeld === false ? database.connection.requests.written.take() : null;
    });
  }

  // --- lending -----------------------------------------------------------------------------------

  /**
   * Rolls back and closes a database for a side writer, and stops watching its file. It must have
   * no uncommitted entries.
   * @returns false if it is quarantined
   */
  lend(id: number): boolean {
    const open = this.#open.get(id);
    if (open !== undefined) this.use(id, () => this.check(open));
    if (this.quarantines.has(id)) return false;
    this.discard(id);
    this.lent.add(id, this.#parts.catalog.byId(id)?.name ?? "");
    return true;
  }

  /** See `Writer.reclaim`. */
  reclaim(id: number): void {
    if (!this.lent.has(id) || !this.lent.isComplete(id)) return;
    this.lent.remove(id);
    this.stamp(id);
    this.feeds.add(id);
    this.openMain();
  }

  // --- closing -----------------------------------------------------------------------------------

  /** Closes the least recently used files other than main, for as long as a condition holds. */
  evict(isDue: (id: number) => boolean, keepsWal = false): void {
    for (const open of this.#open.values()) {
      if (this.held.has(open.name) || isMainId(open.id)) continue;
      if (this.touched.has(open) || !isDue(open.id)) return;
      this.checkAndClose(open, keepsWal);
    }
  }

  /** Closes a database, and quarantines it if another program has changed its file. */
  checkAndClose(open: OpenDatabase, keepsWal = false): void {
    this.use(open.id, () => {
      this.check(open);
      const isKept = keepsWal && this.kept.keep(databaseFileName(open.id), this.pathOf(open.id));
      // Closing does this too, but not while a reader has the file open.
      if (!isKept) open.database.connection.wal.tryTruncate();
      this.closeOne(open);
    });
  }

  /** @throws FileChanged if another program has changed the open file */
  check(open: OpenDatabase): void {
    const found = statSync(this.pathOf(open.id), { throwIfNoEntry: false });
    if (found?.ino !== open.inode || found?.size === 0)
      throw new FileChanged("its file was removed or replaced while the node had it open");
    open.database.detectChange();
  }

  /** Rolls back and closes a database. */
  closeOne(open: OpenDatabase): void {
    open.database.close();
    if (isMainId(open.id)) this.#parts.mainClosed?.();
    if (!this.quarantines.has(open.id)) this.stamp(open.id);
    this.#open.delete(open.id);
    this.#openByName.delete(open.name);
    this.held.delete(open.name);
    this.budget.closed(open.id);
    this.touched.delete(open);
  }

  /** Records the state of a closed file, against which changes by other programs are detected. */
  stamp(id: number): void {
    this.closed.add(databaseFileName(id), stampOf(this.pathOf(id)));
  }

  /** Rolls back and closes all files. */
  close(): void {
    for (const open of this.#open.values()) this.closeOne(open);
    this.kept.releaseAll();
  }

  // --- faults ------------------------------------------------------------------------------------

  /**
   * Runs code that uses only one database.
   * @returns that database's fault, or null if there was none
   */
  attempt(id: number, use: () => unknown): Fault | null {
    const outer = this.#using;
    this.#using = id;
    this.#parts.trace(id);
    let fault: Fault | null = null;
    try {
      use();
    } catch (error) {
      fault = this.faultOf(error);
    }
    this.#using = outer;
    this.#parts.trace(outer);
    return fault;
  }

  /** @throws the error if it is due to the host or the catalog */
  faultOf(error: unknown): Fault {
    const { mainPath, space } = this.#parts;
    if (catalogDamage(mainPath) !== null) throw error;
    const fault = faultOf(error, () => isShort(dirname(mainPath)) || !space.isAmple());
    if (fault === null) throw error;
    return fault;
  }

  /**
   * Like `attempt`, but quarantines the database if it fails.
   * @returns whether the code succeeded
   */
  use(id: number, use: () => unknown): boolean {
    const fault = this.attempt(id, use);
    if (fault !== null) this.fail(id, fault);
    return fault === null;
  }

  /** Quarantines a database and rolls it back. A follower saves the entries that this undoes. */
  fail(id: number, fault: Fault): void {
    const entries = this.#open.get(id)?.entries ?? [];
    this.quarantines.add({ id, ...fault });
    this.discard(id);
    for (const entry of entries) this.save(id, entry);
  }

  /** Rolls back and closes a quarantined database, and stops watching its file. */
  discard(id: number): void {
    const open = this.#open.get(id);
    if (open !== undefined) this.closeOne(open);
    this.closed.remove(databaseFileName(id));
  }

  /** Saves an entry of a quarantined database in the open transaction of the catalog. */
  save(id: number, entry: WholeEntry): void {
    this.#parts.begin();
    for (const each of [...(entry.parts ?? []), entry])
      this.#parts.catalog.quarantine.save(id, each);
    // Its live queries must move to another node.
    this.written.add(this.quarantines.get(id)?.name ?? "");
  }
}
