/**
 * Opens, commits and syncs the files of all databases, including main (docs/decisions/databases.md#one-log).
 *
 * These files commit before the catalog, which records how far each has got and whether that is on disk. A file can
 * therefore be ahead of the catalog, and then skips the entries that it has. After a power cut it can also be behind, and then
 * needs the entries after its floor again.
 *
 * A file that fails is quarantined, and its entries are saved instead of applied (docs/decisions/repair.md#quarantine).
 */

import { existsSync, readdirSync, rmSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import { isMainId, MAIN } from "../../model/databases.ts";
import { databaseRepairing, type Fault } from "../../model/quarantine.ts";
import type { DatabaseSize } from "../../ports/engine.ts";
import type { Entry, EntryId, LogIndex } from "../../raft/entry.ts";
import { fileSize, syncPathNow } from "../../std/files.ts";
import { invariant } from "../../std/invariant.ts";
import type { CatalogAction, Command } from "../../wire/generated/messages.ts";
import { decodeCommand } from "../../wire/log-codec.ts";
import { ClosedFiles, changedSince, stampOf } from "../data-dir/file-stamps.ts";
import { KeptWals } from "../data-dir/kept-wals.ts";
import { linkMain } from "../data-dir/main-link.ts";
import { withDatabaseFile } from "../database-file.ts";
import { DatabaseFault, EngineFault, FileChanged, faultOf, isDamage } from "../engine-fault.ts";
import type { NamedUsage } from "../ipc/child-engines.ts";
import { IDLE_OPEN_MAX, OpenFiles, type OpenLimit } from "../open-files.ts";
import { keepAsideFiles } from "../quarantine/aside-files.ts";
import {
  AHEAD,
  CHANGED,
  diverged,
  indexOf,
  inodeOf,
  isShort,
  MISSING,
  requireIndex,
  storedIndex,
} from "../quarantine/file-faults.ts";
import { Quarantines } from "../quarantine/quarantines.ts";
import {
  type Catalog,
  type CatalogRow,
  databasePath,
  namedDirectory,
  namedFile,
} from "./catalog.ts";
import type { MoveTable } from "./move-table.ts";
import type { DatabaseAction, Difference, ReplicatedDatabase } from "./replicated-database.ts";
import type { SpaceGuard } from "./space-guard.ts";
import type { TokenTable } from "./token-table.ts";
import type { WriterConnection } from "./writer-connection.ts";
import { WrittenDatabases } from "./written-databases.ts";

export interface NamedDatabasesParts {
  readonly mainPath: string;
  readonly catalog: Catalog;
  readonly tokens: Pick<TokenTable, "replaceAll">;
  readonly moves: Pick<MoveTable, "missing">;
  readonly space: Pick<SpaceGuard, "isAmple">;
  /** Limits the open files besides main.db. Files with an open transaction are not closed, even beyond this limit. */
  readonly openLimit: Partial<OpenLimit> | undefined;
  readonly takeStamps?: (() => string | null) | undefined;
  /** Opens a file, and creates it if it is missing. */
  connect(path: string, id: number): ReplicatedDatabase;
  /** Begins a transaction in the catalog unless one is open. */
  begin(): void;
  /** Called after the connection to main.db has been closed. */
  mainClosed?: (() => void) | undefined;
  /** The last entry that a file could have had when this writer started. */
  lastIndexAtStart(): LogIndex;
  /** See `WriterEvents.using`. */
  trace(id: number): void;
}

interface Open {
  name: string;
  readonly id: number;
  readonly database: ReplicatedDatabase;
  readonly inode: number | undefined;
  /** The entries that a follower has applied in the open transaction. */
  entries: Entry[];
  /** The size of the file and its WAL at the last check. */
  diskBytes: number;
}

/** Maximum number of files that one call to `sync` writes to disk, since the writer waits for each. */
const SYNCS_MAX = 32;
/** The number of closed files that one call to `detectChange` checks. */
const STAMPS_PER_CHECK = 100;
/** The number of closed files that it also opens. */
const INSPECTIONS_PER_CHECK = 4;
/** The number of open files that it closes, if they are no longer needed. */
const CLOSES_PER_CHECK = 16;
/** The space that the WALs of the open files share. SQLite's own checkpoints keep up to 256 files within it. */
const WALS_BYTES = 1024 ** 3;
const PINNED_WAL_BYTES = 64 * 1024 ** 2;

export class NamedDatabases {
  readonly quarantines: Quarantines;
  mainId: number;
  /** The connections with an interactive transaction, by name. They are not evicted, and closing one ends its transaction. */
  readonly held = new Map<string, ReplicatedDatabase>();
  readonly #parts: NamedDatabasesParts;
  /** Keyed by id, and ordered by last use. */
  readonly #open = new Map<number, Open>();
  readonly #openByName = new Map<string, Open>();
  /** The databases that the next commit includes. */
  readonly #touched = new Set<Open>();
  /** The floors in the catalog by id, in ascending order. */
  readonly #floors = new Map<number, LogIndex>();
  /** The databases that an earlier writer left unsynced, and that may therefore have lost commits. */
  readonly #inherited = new Map<number, CatalogRow>();
  /** Those that have lost commits, starting with the lowest floor. It is null until `recover` has looked for them. */
  #behind: Map<number, CatalogRow> | null = null;
  /** The files that were synced since the last commit, which the next commit records. */
  readonly #synced = new Set<number>();
  readonly #written = new WrittenDatabases();
  /** The names of the databases that have committed since the last call to `usage`, by id. */
  readonly #grown = new Map<number, string>();
  #mayHaveUnlisted = true;
  /** The id of main in the catalog's last commit. */
  #committedMainId: number;
  #reportedBytes = -1;
  /** The database of the innermost `attempt`, or 0. */
  #using = 0;
  readonly #dir: string;
  readonly #closed: ClosedFiles;
  readonly #kept: KeptWals;
  readonly #files: OpenFiles;
  /** The open files that `detectChange` has not checked in its current round. */
  #unchecked: Open[] = [];

  constructor(parts: NamedDatabasesParts) {
    this.#parts = parts;
    this.#files = new OpenFiles("writer", parts.openLimit);
    this.#dir = namedDirectory(parts.mainPath);
    this.quarantines = new Quarantines(parts.catalog, parts.mainPath);
    const sealed = parts.takeStamps?.() ?? null;
    this.mainId = parts.catalog.main().id;
    this.#kept = new KeptWals(parts.openLimit?.keptWals ?? 0);
    this.#closed = new ClosedFiles(this.#dir, parts.catalog.ids(), sealed, this.#kept);
    if (sealed !== null) this.#quarantineChanged(changedSince(this.#dir, sealed));
    for (const row of parts.catalog.unsynced()) {
      this.#floors.set(row.id, row.floor ?? 0);
      this.#inherited.set(row.id, row);
    }
    this.#committedMainId = this.mainId;
    this.#linkMain();
  }

  /** The connection to main.db, which is open unless main is quarantined or the node is shutting down. */
  get main(): ReplicatedDatabase | undefined {
    return this.#open.get(this.mainId)?.database;
  }

  /** Uses main's connection outside a request. Returns undefined if main is quarantined, or fails now. */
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

  /** Opens main.db unless main is quarantined. The file may still lack commits that `recover` restores. */
  openMain(): void {
    if (this.main !== undefined || this.quarantines.has(this.mainId)) return;
    const row = this.#parts.catalog.main();
    this.#use(row.id, () => this.open(row, row.syncedIndex));
  }

  /** Call this after each commit of the catalog. */
  catalogCommitted(): void {
    if (this.#committedMainId === this.mainId) return;
    this.#committedMainId = this.mainId;
    this.#linkMain();
    this.openMain();
  }

  #linkMain(): void {
    if (linkMain(this.#parts.mainPath, this.#committedMainId)) this.quarantines.listAgain();
  }

  /** The index up to which all files are on disk, according to the last commit. It is infinite if that holds for all entries. */
  get floor(): LogIndex {
    return this.#floors.values().next().value ?? Number.POSITIVE_INFINITY;
  }

  /** Whether `sync` has files left to write. */
  get hasUnsynced(): boolean {
    return [...this.#floors.keys()].some((id) => !this.#synced.has(id));
  }

  /** Returns undefined while a single database keeps its size, since a report wakes an idle node. */
  usage(): NamedUsage | undefined {
    let diskBytes = this.#closed.totalBytes;
    const isSingle = diskBytes === 0 && this.#open.size === 1;
    for (const open of this.#open.values()) diskBytes += open.diskBytes;
    if (isSingle && diskBytes === this.#reportedBytes) return undefined;
    this.#reportedBytes = diskBytes;
    const pinned = [...this.#grown].filter(
      ([id]) => fileSize(`${this.#path(id)}-wal`) > PINNED_WAL_BYTES,
    );
    this.#grown.clear();
    return {
      diskBytes,
      memoryBytes: this.#files.bytes,
      keptWals: this.#kept.count,
      pinned: pinned.map(([, name]) => name),
    };
  }

  /** Returns the largest databases by the size of their files, largest first. */
  largest(count: number): DatabaseSize[] {
    const open = [...this.#open.values()].map(({ name, diskBytes: bytes }) => ({ name, bytes }));
    const closed = this.#closed.largest(count).flatMap(([file, [bytes]]) => {
      const row = this.#rowOf(file);
      return row === undefined ? [] : { name: row.name, bytes };
    });
    return [...open, ...closed].sort((one, other) => other.bytes - one.bytes).slice(0, count);
  }

  #path(id: number): string {
    return databasePath(this.#parts.mainPath, id);
  }

  /** Whether the next commit should close a named database; see `OpenLimit.compileMs`. */
  mustClose({ id, connection }: ReplicatedDatabase): boolean {
    const { compileMs = Number.POSITIVE_INFINITY } = this.#parts.openLimit ?? {};
    return connection.requests.statements.compileMs > compileMs && !isMainId(id ?? 0);
  }

  /** Whether a commit must precede an entry of this database, so that it or another one can be closed. */
  isCommitDue(id = 0): boolean {
    const open = this.#open.get(id);
    if (open !== undefined) return this.mustClose(open.database);
    return this.#files.isFull && this.#touched.size >= this.#files.count;
  }

  // --- using a database ---------------------------------------------------------------------------------------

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
    if (known !== undefined && this.#touched.has(known)) return known.database;
    const row = known === undefined ? this.#parts.catalog.byId(id) : this.#inherited.get(id);
    if (known === undefined && row === undefined) return null;
    // Recovery may have opened the file before it was complete.
    if (row !== undefined && !this.#use(id, () => this.open(row, row.appliedIndex))) return null;
    this.touch(id);
    return this.#open.get(id)?.database ?? null;
  }

  /** Includes an open database in the next commit. */
  touch(id: number): void {
    const open = this.#open.get(id) as Open;
    this.#touched.add(open);
    this.#open.delete(id);
    this.#open.set(id, open);
    if (!isMainId(id)) this.#files.used(id, open.database.connection);
  }

  /**
   * Opens a file unless it is open. Call this inside `attempt`. The caller commits the file.
   * @param atLeast the index that the file must have reached
   */
  open({ name, id }: Pick<CatalogRow, "name" | "id">, atLeast: LogIndex): ReplicatedDatabase {
    let open = this.#open.get(id);
    if (open === undefined) {
      if (!isMainId(id)) this.#evict(() => this.#files.isFull, this.#parts.space.isAmple());
      const path = this.#path(id);
      const inode = inodeOf(path);
      if (fileSize(path) === 0) throw new DatabaseFault(MISSING);
      if (this.#closed.changed(this.#closed.find(namedFile(id))).length > 0)
        throw new DatabaseFault(CHANGED);
      this.#closed.remove(namedFile(id));
      const [diskBytes] = stampOf(path);
      open = { name, id, inode, database: this.#parts.connect(path, id), entries: [], diskBytes };
      if (!isMainId(id)) this.#files.used(id, open.database.connection);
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
    const open = this.#open.get(id) as Open;
    this.#close(open);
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
    entry: Entry,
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
      this.#use(id, () => {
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

  /** Closes the least recently used files other than main.db, for as long as a condition holds. */
  #evict(isDue: (id: number) => boolean, keepsWal = false): void {
    for (const open of this.#open.values()) {
      if (this.held.has(open.name) || isMainId(open.id)) continue;
      if (this.#touched.has(open) || !isDue(open.id)) return;
      this.#checkAndClose(open, keepsWal);
    }
  }

  #checkAndClose(open: Open, keepsWal = false): void {
    this.#use(open.id, () => {
      this.#check(open);
      const isKept = keepsWal && this.#kept.keep(namedFile(open.id), this.#path(open.id));
      // Closing does this too, but not while a reader has the file open.
      if (!isKept) open.database.connection.wal.tryTruncate();
      this.#close(open);
    });
  }

  #close(open: Open): void {
    open.database.close();
    if (isMainId(open.id)) this.#parts.mainClosed?.();
    if (!this.quarantines.has(open.id)) this.stamp(open.id);
    this.#open.delete(open.id);
    this.#openByName.delete(open.name);
    this.held.delete(open.name);
    this.#files.closed(open.id);
    this.#touched.delete(open);
  }

  /** Records the state of a closed file, against which changes by other programs are detected. */
  stamp(id: number): void {
    this.#closed.add(namedFile(id), stampOf(this.#path(id)));
  }

  /** Rolls back and closes all files. */
  close(): void {
    for (const open of this.#open.values()) this.#close(open);
    this.#kept.releaseAll();
  }

  /** Rolls back, and then closes and syncs all files, so that the next start has nothing to check. */
  shutDown(): void {
    for (const open of this.#open.values())
      if (this.#touched.has(open) || this.held.has(open.name)) this.#close(open);
    for (const open of this.#open.values()) this.#checkAndClose(open);
    const files = this.#closed.all();
    this.#quarantineChanged(this.#closed.changed(files));
    for (const [name, [, modifiedMs]] of files) if (modifiedMs === null) this.#inspect(name);
    this.sync(Number.POSITIVE_INFINITY);
    this.close();
  }

  // --- faults -------------------------------------------------------------------------------------------------

  /** Runs code that uses only one database. @returns that database's fault, or null if there was none */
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

  /** @throws the error if it is due to the host */
  faultOf(error: unknown): Fault {
    const { mainPath, space } = this.#parts;
    const fault = faultOf(error, () => isShort(dirname(mainPath)) || !space.isAmple());
    if (fault === null) throw error;
    return fault;
  }

  /** Like `attempt`, but quarantines the database if it fails. @returns whether the code succeeded */
  #use(id: number, use: () => unknown): boolean {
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
    if (open !== undefined) this.#close(open);
    this.#closed.remove(namedFile(id));
  }

  /** Saves an entry of a quarantined database in the open transaction of the catalog. */
  save(id: number, entry: Entry): void {
    this.#parts.begin();
    this.#parts.catalog.quarantine.save(id, entry);
    // Its live queries must move to another node.
    this.#written.add(this.quarantines.get(id)?.name ?? "");
  }

  /** Call this when the catalog records that a closed file is complete and on disk. */
  repaired({ id, name }: CatalogRow): void {
    this.#forgetProgress(id);
    this.quarantines.remove(id);
    this.stamp(id);
    this.#written.add(name);
  }

  // --- changes by other programs ------------------------------------------------------------------------------

  /** Checks the next few open and closed files, and closes idle ones. Call it once a second. */
  detectChange(): void {
    this.#files.tick();
    let closes = 0;
    this.#evict((id) => this.#files.isSurplus(id) && closes++ < CLOSES_PER_CHECK);
    if (this.#unchecked.length === 0) this.#unchecked = [...this.#open.values()];
    const main = this.#open.get(this.mainId);
    for (const open of new Set([main, ...this.#unchecked.splice(0, IDLE_OPEN_MAX + 1)])) {
      if (open === undefined || this.#open.get(open.id) !== open) continue;
      const { id } = open;
      const fault = this.quarantines.has(id) ? null : this.attempt(id, () => this.#measure(open));
      if (fault !== null) this.quarantines.add({ id, ...fault });
      // The requests that a leader has executed are committed first.
      if (this.quarantines.has(id) && !this.#touched.has(open)) this.discard(id);
    }
    const due = this.#closed.toInspect(INSPECTIONS_PER_CHECK);
    this.#quarantineChanged(this.#closed.changed([...due, ...this.#closed.next(STAMPS_PER_CHECK)]));
    for (const [name] of due) this.#inspect(name);
    this.#linkMain();
    this.quarantines.checkSetAside();
  }

  /**
   * Checks that a closed file has not lost synced entries, checkpoints it and stamps it. A killed node leaves no seal that would
   * reveal a swapped file, and a killed writer leaves WALs, which keep their files from being stamped.
   */
  #inspect(name: string): void {
    const row = this.#rowOf(name);
    if (row === undefined || this.quarantines.has(row.id)) return this.#closed.remove(name);
    const path = this.#path(row.id);
    this.#kept.release(name);
    this.#use(row.id, () => {
      if (fileSize(path) === 0) throw new DatabaseFault(MISSING);
      try {
        withDatabaseFile(path, { timeout: 0 }, (database) => {
          requireIndex(indexOf(database), row.syncedIndex);
          database.pragma("wal_checkpoint(TRUNCATE)");
        });
        this.stamp(row.id);
      } catch (error) {
        if (error instanceof DatabaseFault) throw error;
        // The writer's own connection decides, because it has the extensions.
        if (isDamage(error)) this.open(row, row.syncedIndex);
        // Other problems, such as a lock or a full disk, are temporary.
        else this.#closed.postpone(name);
      }
    });
  }

  /** Checks an open file, keeps its WAL within its share, and records its size. */
  #measure(open: Open): void {
    this.#check(open);
    const [path, { count }] = [this.#path(open.id), this.#files];
    if (count > IDLE_OPEN_MAX && !isMainId(open.id) && fileSize(`${path}-wal`) > WALS_BYTES / count)
      open.database.connection.wal.tryTruncate();
    [open.diskBytes] = stampOf(path);
  }

  /** @throws FileChanged */
  #check(open: Open): void {
    const found = statSync(this.#path(open.id), { throwIfNoEntry: false });
    if (found?.ino !== open.inode || found?.size === 0)
      throw new FileChanged("its file was removed or replaced while the node had it open");
    open.database.detectChange();
  }

  #quarantineChanged(files: readonly string[]): void {
    for (const file of files) {
      const id = this.#rowOf(file)?.id;
      if (id === undefined) this.#closed.remove(file);
      else this.fail(id, fileSize(this.#path(id)) === 0 ? MISSING : CHANGED);
    }
  }

  #rowOf(file: string): CatalogRow | undefined {
    const id = Number.parseInt(file, 10);
    return Number.isSafeInteger(id) && file === namedFile(id)
      ? this.#parts.catalog.byId(id)
      : undefined;
  }

  // --- creating and dropping ----------------------------------------------------------------------------------

  /** Changes the catalog in the open transaction of the catalog. A new file must be on disk. */
  change({ change, id }: CatalogAction): void {
    const { catalog } = this.#parts;
    const { verb, name = "", staging } = change ?? {};
    this.#written.add(name);
    if (staging !== undefined) catalog.remove(this.#forget(staging));
    if (verb === "drop") this.#parts.tokens.replaceAll(name, []);
    if (verb === "create") catalog.add(name, id, change?.identity);
    else if (verb === "drop") catalog.remove(this.#forget(name));
    else {
      keepAsideFiles(this.#parts.mainPath, this.#forget(name), id);
      catalog.replace(name, id);
    }
    if (name === MAIN) this.mainId = id;
  }

  /** Renames a database in the open transaction of the catalog. Its file keeps its own open transaction. */
  rename(name: string, to: string): void {
    this.#parts.catalog.rename(name, to);
    for (const each of [name, to]) this.#written.add(each);
    this.quarantines.update(this.#parts.catalog.byName(to)?.id ?? 0, { name: to });
    const open = this.#openByName.get(name);
    if (open === undefined) return;
    open.name = to;
    open.database.connection.requests.written.addAll();
    open.database.connection.requests.keys.databaseName = to;
    this.#openByName.delete(name);
    this.#openByName.set(to, open);
  }

  /** Closes a file that the catalog is about to lose. @returns its id */
  #forget(name: string): number {
    const { id = 0 } = this.#parts.catalog.byName(name) ?? {};
    const open = this.#open.get(id);
    if (open !== undefined) this.#close(open);
    this.#forgetProgress(id);
    this.quarantines.remove(id);
    this.#mayHaveUnlisted = true;
    return id;
  }

  #forgetProgress(id: number): void {
    for (const ids of [this.#floors, this.#inherited, this.#synced]) ids.delete(id);
  }

  /**
   * Deletes the files that are not in the catalog. All commits of the catalog must be on disk, or it might list them again.
   * @returns whether a database may have been dropped since the last call
   */
  removeUnlisted(): boolean {
    const dir = this.#dir;
    if (!this.#mayHaveUnlisted || !existsSync(dir)) return false;
    this.#mayHaveUnlisted = false;
    const listed = new Set(this.#parts.catalog.ids());
    for (const name of readdirSync(dir)) {
      const id = /^(\d+)\.db(-\w+)*$/.exec(name)?.[1];
      if (id === undefined || listed.has(Number(id))) continue;
      this.#closed.remove(name);
      rmSync(join(dir, name), { force: true });
    }
    return true;
  }

  // --- committing and syncing ---------------------------------------------------------------------------------

  /** Whether a file has an open transaction, other than an interactive one. */
  get hasTransaction(): boolean {
    return [...this.#touched].some(
      ({ database }) => !database.isHeld && database.connection.database.inTransaction,
    );
  }

  /**
   * Commits the files that were used, and records that in the open transaction of the catalog.
   * @param before the index of the catalog's last commit
   */
  commit(last: EntryId, before: LogIndex): void {
    const { catalog } = this.#parts;
    this.recordSynced();
    for (const open of this.#touched) {
      const { name, id, database } = open;
      // Such a file has no entry since its last commit, so leaving it out does not affect the floor.
      if (database.isHeld) {
        invariant(!database.hasProposals, "a file with new entries must be part of the commit");
        continue;
      }
      this.#written.add(name);
      // Without new entries the file keeps its index, because no redo could restore a later one after a power cut.
      const at = last.index === before ? database.applied : last;
      // A file that is ahead has only skipped entries. The writer that committed them may not have synced them.
      const commit = () => database.applied.index <= at.index && database.commit(at);
      if (!this.#use(id, commit)) {
        if (!database.hasProposals) continue;
        // A leader cannot save its requests, so they are left to the next writer.
        throw new EngineFault(`"${name}" cannot commit: ${this.quarantines.get(id)?.reason}`);
      }
      open.entries = [];
      this.#grown.set(id, name);
      if (this.mustClose(database) && !this.held.has(name)) this.#checkAndClose(open);
      if (last.index === before) continue;
      catalog.committed(id, last.index, before);
      if (!this.#floors.has(id)) this.#floors.set(id, before);
    }
    this.#touched.clear();
    this.quarantines.save();
  }

  /** Raises the floors of the synced files, in the open transaction of the catalog. */
  recordSynced(): void {
    for (const id of this.#synced) {
      this.#parts.catalog.synced(id);
      this.#floors.delete(id);
    }
    this.#synced.clear();
  }

  /** Writes some files to disk, starting with the lowest floor. @returns whether the next commit will raise any floor */
  sync(countMax = SYNCS_MAX): boolean {
    let count = 0;
    const before = this.#synced.size;
    for (const id of this.#floors.keys()) {
      if (count === countMax) break;
      if (this.#synced.has(id)) continue;
      const row = this.#inherited.get(id);
      // Such a file keeps its floor until it has been recovered.
      if (row !== undefined && this.#isBehind(row) && !this.#isLost(id)) break;
      if (this.#syncWal(id) || row !== undefined) count += 1;
      this.#inherited.delete(id);
      this.#synced.add(id);
    }
    if (this.#synced.size > before && existsSync(this.#dir)) syncPathNow(this.#dir);
    return this.#synced.size > 0;
  }

  /** Commits a file and writes it to disk, so that its entries up to `last` are never redone. */
  commitDurably(database: ReplicatedDatabase, last: EntryId): void {
    if (database.applied.index <= last.index) database.commit(last);
    this.#syncWal(database.id ?? 0);
    syncPathNow(this.#dir);
  }

  /**
   * Syncing the WAL makes every commit durable, even while a reader blocks checkpoints: SQLite syncs the database file before it
   * reuses or deletes a WAL. It holds no locks on the WAL, so opening and closing that file is safe.
   *
   * @returns false if there is no WAL
   */
  #syncWal(id: number): boolean {
    try {
      syncPathNow(`${this.#path(id)}-wal`);
      return true;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "ENOENT" && !this.quarantines.has(id))
        throw error;
      return false;
    }
  }

  // --- recovering from a power cut ----------------------------------------------------------------------------

  /**
   * Restores the commits that a power cut has taken, as `StateMachine.recover` describes. The entries of a quarantined database
   * are saved instead.
   *
   * @param applied the index of the catalog
   */
  recover(entries: readonly Entry[], applied: LogIndex): LogIndex | null {
    this.#behind ??= new Map([...this.#inherited].filter(([, row]) => this.#isBehind(row)));
    const [first] = this.#behind.values();
    const last = entries.at(-1);
    if (first === undefined) return null;
    if (last === undefined) return (first.floor ?? 0) + 1;
    const lacking = new Map<number, [Entry, Command][]>();
    for (const entry of entries) {
      const command = entry.kind === "command" ? decodeCommand(entry.payload) : null;
      const id = command?.database ?? 0;
      if (command === null || !this.#behind.has(id) || command.action.kind === "verdict") continue;
      if (lacking.get(id)?.push([entry, command]) === undefined)
        lacking.set(id, [[entry, command]]);
    }
    const isComplete = last.index >= applied;
    for (const [id, row] of this.#behind) {
      const own = lacking.get(id) ?? [];
      if (this.quarantines.has(id)) for (const [entry] of own) this.save(id, entry);
      else if (isComplete || own.length > 0) {
        // The entries before this step must then be saved too.
        if (!this.#use(id, () => this.#redo(row, own, last))) return (first.floor ?? 0) + 1;
      }
    }
    if (!isComplete) return last.index + 1;
    for (const id of this.#behind.keys()) {
      if (!this.quarantines.has(id)) continue;
      this.#parts.begin();
      this.#parts.catalog.rewind(id);
      this.#forgetProgress(id);
    }
    this.#behind.clear();
    return null;
  }

  #redo(row: CatalogRow, entries: readonly [Entry, Command][], { index, term }: EntryId): void {
    const database = this.open(row, row.syncedIndex);
    for (const [entry, command] of entries) {
      const difference = database.redo(entry, command);
      if (difference !== null) throw diverged(difference.mismatch);
    }
    if (database.applied.index < index) database.commit({ index, term });
  }

  /** Whether a file may have lost commits. */
  #isBehind(row: CatalogRow): boolean {
    const { id, syncedIndex, appliedIndex } = row;
    if (this.quarantines.has(id)) return true;
    let index = 0;
    this.#use(id, () => {
      index = this.#open.has(id) ? 0 : storedIndex(this.#path(id));
      if (index < appliedIndex) index = this.open(row, syncedIndex).applied.index;
    });
    return index < appliedIndex;
  }

  /** Whether a file is quarantined, and no recovery is saving its entries. */
  #isLost(id: number): boolean {
    return this.quarantines.has(id) && this.#behind?.has(id) !== true;
  }

  /** See `WrittenDatabases.take`. */
  takeWritten(isWatched: boolean): string[] | null {
    if (!isWatched) return this.#written.discard();
    return this.#written.take((name) => {
      const database = this.#openByName.get(name)?.database;
      // The tables of an open transaction must still be reported when it commits.
      return database?.isHeld === false ? database.connection.requests.written.take() : null;
    });
  }
}
