/**
 * Opens, commits and syncs the files of the named databases (docs/decisions/named-databases.md).
 *
 * These files commit before main.db, whose catalog records how far each has got and whether that is on disk. A file can
 * therefore be ahead of main.db, and then skips the entries that it has. After a power cut it can also be behind, and then needs
 * the entries after its floor again.
 */

import { existsSync, mkdirSync, readdirSync, rmSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import type { Database } from "better-sqlite3";
import {
  checkDatabaseName,
  DATABASES_MAX,
  databaseExists,
  isStagingName,
  MAIN,
  noSuchDatabase,
  tableKey,
} from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import type { EntryId, LogIndex } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize, PRIVATE_DIRECTORY, syncPathNow } from "../../std/files.ts";
import type { CatalogAction, CatalogChange, WriteContext } from "../../wire/generated/messages.ts";
import { ClosedFiles, firstChange, type Stamp, stampOf } from "../data-dir/file-stamps.ts";
import { withDatabaseFile } from "../database-file.ts";
import { FileChanged, isDamage, isSqliteError } from "../engine-fault.ts";
import { adopt, adoptMoved, assemble } from "../import-export/load-database.ts";
import type { NamedUsage } from "../ipc/process-engines.ts";
import { removeDatabaseFiles } from "../snapshot/pack.ts";
import { type Catalog, type CatalogRow, namedDirectory, namedPath } from "./catalog.ts";
import type { MoveTable } from "./move-table.ts";
import type { ReplicatedDatabase } from "./replicated-database.ts";
import type { SpaceGuard } from "./space-guard.ts";
import type { TokenTable } from "./token-table.ts";

export interface NamedDatabasesParts {
  readonly mainPath: string;
  readonly catalog: Catalog;
  readonly tokens: Pick<TokenTable, "replaceAll">;
  readonly moves: Pick<MoveTable, "missing">;
  readonly space: Pick<SpaceGuard, "requireAmple">;
  /** How many files stay open. Files with an open transaction are not closed, even beyond this number. */
  readonly openMax: number;
  readonly takeStamps?: (() => string | null) | undefined;
  /** Opens a file, and creates it if it is missing. */
  connect(path: string, id: number): ReplicatedDatabase;
}

interface Open {
  name: string;
  readonly id: number;
  readonly database: ReplicatedDatabase;
  readonly inode: number | undefined;
}

type Listed = Pick<CatalogRow, "name" | "id">;

/** Maximum number of files that one call to `sync` writes to disk, since the writer waits for each. */
const SYNCS_MAX = 32;
/** Beyond this many changed databases, all live queries run again. */
const WRITTEN_MAX = 1_024;
const ID_BYTES = 6;
/** The number of closed files that one call to `detectChange` checks. */
const STAMPS_PER_CHECK = 100;
/** The number of closed files that it also opens. */
const INSPECTIONS_PER_CHECK = 4;
/** The most memory that an open file keeps between requests: its page cache, schema and statements. */
const OPEN_BYTES = 2.5 * 1024 * 1024;

export class NamedDatabases {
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
  /** The files that were synced since the last commit, which the next commit records. */
  readonly #synced = new Set<number>();
  /** The names of the databases that were changed since the last call to `takeWritten`, or null if there are too many. */
  #written: Set<string> | null = new Set();
  #mayHaveUnlisted = true;
  readonly #dir: string;
  readonly #closed: ClosedFiles;

  constructor(parts: NamedDatabasesParts) {
    this.#parts = parts;
    this.#dir = namedDirectory(parts.mainPath);
    this.#closed = new ClosedFiles(this.#dir, parts.catalog.ids(), parts.takeStamps?.() ?? null);
    for (const row of parts.catalog.unsynced()) {
      this.#floors.set(row.id, row.floor ?? 0);
      this.#inherited.set(row.id, row);
    }
  }

  /** The index up to which all files are on disk, according to the last commit. It is infinite if that holds for all entries. */
  get floor(): LogIndex {
    return this.#floors.values().next().value ?? Number.POSITIVE_INFINITY;
  }

  /** Whether `sync` has files left to write. */
  get hasUnsynced(): boolean {
    return [...this.#floors.keys()].some((id) => !this.#synced.has(id));
  }

  usage(): NamedUsage {
    let diskBytes = this.#closed.totalBytes;
    for (const id of this.#open.keys()) diskBytes += stampOf(this.#path(id))[0];
    return { diskBytes, memoryBytes: this.#open.size * OPEN_BYTES };
  }

  #path(id: number): string {
    return namedPath(this.#parts.mainPath, id);
  }

  /** Whether all of the cache is taken by open transactions. */
  get isCommitDue(): boolean {
    return this.#touched.size >= this.#parts.openMax;
  }

  // --- using a database ---------------------------------------------------------------------------------------

  /**
   * Returns a database for a request, and includes it in the next commit.
   * @throws BalsaError if the name is not in the catalog, or FileChanged if its file is missing or has lost entries
   */
  byName(name: string): ReplicatedDatabase {
    const open = this.#openByName.get(name);
    if (open !== undefined) return this.#touch(open);
    const row = this.#parts.catalog.byName(name);
    if (row === undefined) throw this.#parts.moves.missing(name);
    return this.#touch(this.#openFile(row, row.appliedIndex));
  }

  /** Like `byName`, for a log entry. Returns null if there is no such database. */
  byId(id: number): ReplicatedDatabase | null {
    const open = this.#open.get(id);
    if (open !== undefined) return this.#touch(open);
    const row = this.#parts.catalog.byId(id);
    return row === undefined ? null : this.#touch(this.#openFile(row, row.appliedIndex));
  }

  #touch(open: Open): ReplicatedDatabase {
    if (this.#touched.has(open)) return open.database;
    // `behind` may have opened the file without this check.
    requireIndex(
      open,
      open.database.applied.index,
      this.#inherited.get(open.id)?.appliedIndex ?? 0,
    );
    this.#touched.add(open);
    this.#open.delete(open.id);
    this.#open.set(open.id, open);
    return open.database;
  }

  /** @param atLeast the index that the file must have reached */
  #openFile({ name, id }: CatalogRow, atLeast: LogIndex): Open {
    this.#evict(this.#parts.openMax - 1);
    const path = this.#path(id);
    const inode = inodeOf(path);
    if (fileSize(path) === 0) throw changed({ name, id }, "is missing or empty");
    this.#requireUnchanged(this.#closed.find(`${id}.db`));
    this.#closed.remove(`${id}.db`);
    let database: ReplicatedDatabase | undefined;
    try {
      database = this.#parts.connect(path, id);
      database.connection.requests.keys.databaseName = name;
      database.load();
      const open = { name, id, inode, database };
      requireIndex(open, database.applied.index, atLeast);
      this.#open.set(id, open);
      this.#openByName.set(name, open);
      return open;
    } catch (error) {
      database?.close();
      throw isDamage(error) ? changed({ name, id }, `is damaged: ${messageOf(error)}`) : error;
    }
  }

  /** Closes the least recently used files until `count` are left. */
  #evict(count: number): void {
    for (const open of this.#open.values()) {
      if (this.#open.size <= count || this.#touched.has(open)) return;
      this.#check(open);
      try {
        // Closing does this too, but not while a reader has the file open.
        open.database.connection.wal.truncateUnlessRead();
      } catch (error) {
        if (!isSqliteError(error) || error.code !== "SQLITE_FULL") throw error;
      }
      this.#close(open);
    }
  }

  #close(open: Open): void {
    open.database.close();
    this.#closed.add(`${open.id}.db`, stampOf(this.#path(open.id)));
    this.#open.delete(open.id);
    this.#openByName.delete(open.name);
    this.#touched.delete(open);
  }

  /** Rolls back and closes all files. */
  close(): void {
    for (const open of this.#open.values()) this.#close(open);
  }

  /** Rolls back, and then closes and syncs all files, so that the next start has nothing to check. */
  shutDown(): void {
    for (const open of this.#touched) this.#close(open);
    this.#evict(0);
    const files = this.#closed.all();
    this.#requireUnchanged(files);
    for (const [name, [, modifiedMs]] of files) if (modifiedMs === null) this.#inspect(name);
    this.sync(Number.POSITIVE_INFINITY);
    this.close();
  }

  // --- changes by other programs ------------------------------------------------------------------------------

  /** Checks the open files, and the next few closed ones. @throws FileChanged */
  detectChange(): void {
    for (const open of this.#open.values()) this.#check(open);
    const due = this.#closed.toInspect(INSPECTIONS_PER_CHECK);
    this.#requireUnchanged([...due, ...this.#closed.next(STAMPS_PER_CHECK)]);
    for (const [name] of due) this.#inspect(name);
  }

  /**
   * Checks that a closed file has not lost synced entries, checkpoints it and stamps it. A killed node leaves no seal that would
   * reveal a swapped file, and a killed writer leaves WALs, which keep their files from being stamped.
   */
  #inspect(name: string): void {
    const path = join(this.#dir, name);
    const row = /^\d+\.db$/.test(name)
      ? this.#parts.catalog.byId(Number.parseInt(name, 10))
      : undefined;
    if (row !== undefined && fileSize(path) === 0) throw changed(row, "is missing or empty");
    try {
      withDatabaseFile(path, { timeout: 0 }, (database) => {
        if (row !== undefined) requireIndex(row, indexOf(database), row.syncedIndex);
        database.pragma("wal_checkpoint(TRUNCATE)");
      });
    } catch (error) {
      if (error instanceof FileChanged) throw error;
      // The writer's own connection decides, because it has the extensions.
      if (row !== undefined && isDamage(error)) return void this.#openFile(row, row.syncedIndex);
      // Other problems, such as a lock or a full disk, are temporary.
      if (row !== undefined) return this.#closed.postpone(name);
    }
    this.#closed.add(name, stampOf(path));
  }

  #check(open: Open): void {
    if (inodeOf(this.#path(open.id)) !== open.inode)
      throw changed(open, "was removed or replaced while the node had it open");
    try {
      open.database.detectChange();
    } catch (error) {
      throw error instanceof FileChanged ? changed(open, `has changed: ${error.message}`) : error;
    }
  }

  #requireUnchanged(stamps: Iterable<[string, Stamp]>): void {
    const what = firstChange(this.#dir, stamps);
    if (what !== null) throw new FileChanged(what);
  }

  // --- creating and dropping ----------------------------------------------------------------------------------

  /** Turns a request into the action to log, and creates its file. @throws BalsaError if the change is not possible */
  plan(change: CatalogChange, { seed, timeMs }: WriteContext): CatalogAction {
    const { catalog } = this.#parts;
    const { verb, name, staging } = change;
    if (!isStagingName(name)) checkDatabaseName(name);
    const row = catalog.byName(name);
    if (verb === "create") {
      if (row !== undefined || name === MAIN) throw databaseExists(name);
    } else {
      if (name === MAIN)
        throw new BalsaError("REFUSED", "the database main cannot be dropped or replaced");
      if (row === undefined) throw noSuchDatabase(name);
      if (verb === "drop") return { change: { verb, name }, id: row.id };
    }
    const isUpload = isStagingName(name) && change.move === undefined;
    if (staging === undefined ? verb === "replace" : !isStagingName(staging) || isUpload)
      throw new BalsaError(
        "INVALID_ARGUMENT",
        "a file is loaded from a staging database into an ordinary one",
      );
    // A staging database is counted, but it may exceed the limit so that a database can always be replaced.
    if (row === undefined && !isUpload && catalog.count() - (staging ? 1 : 0) >= DATABASES_MAX) {
      const advice = "drop a database, or use another cluster";
      throw limitExceeded("databases", DATABASES_MAX, "the number of databases", advice);
    }
    let id = 1 + Buffer.from(seed).readUIntLE(0, ID_BYTES);
    while (catalog.byId(id) !== undefined) id += 1;
    const source = staging === undefined ? null : this.byName(staging);
    this.#parts.space.requireAmple(source?.connection.space.usedBytes() ?? 0);
    try {
      this.#createFile(id, source, change, timeMs);
    } catch (error) {
      removeDatabaseFiles(this.#path(id));
      if (error instanceof BalsaError && error.code === "DATABASE_FROZEN") throw error;
      const isFull = /^(ENOSPC|EDQUOT|SQLITE_FULL)$/.test(
        (error as NodeJS.ErrnoException).code ?? "",
      );
      throw new BalsaError(
        isFull ? "NO_SPACE" : "REFUSED",
        `the database "${name}" cannot be created: ${messageOf(error)}`,
      );
    }
    return { change, id };
  }

  /** Creates the file for an action from the log, and changes the catalog. @returns the reason if that is not possible */
  apply({ change, id }: CatalogAction): string | null {
    const { catalog } = this.#parts;
    if (change === undefined) return "the change is missing";
    const { verb, name, staging } = change;
    const listed = catalog.byName(name)?.id;
    const isPossible =
      verb === "drop" ? listed === id : (listed === undefined) === (verb === "create");
    if (!isPossible || (staging !== undefined && catalog.byName(staging) === undefined))
      return `the catalog differs for "${name}"`;
    try {
      if (verb !== "drop")
        this.#createFile(id, staging === undefined ? null : this.byName(staging), change);
    } catch (error) {
      removeDatabaseFiles(this.#path(id));
      if (!(error instanceof BalsaError)) throw error;
      return error.message;
    }
    this.change({ change, id });
    return null;
  }

  /** Changes the catalog in the open transaction of main.db. A new file must be on disk. */
  change({ change, id }: CatalogAction): void {
    const { catalog } = this.#parts;
    const { verb, name = "", staging } = change ?? {};
    this.#noteWritten(name);
    if (staging !== undefined) catalog.remove(this.#forget(staging));
    if (verb === "drop") this.#parts.tokens.replaceAll(name, []);
    if (verb === "create") catalog.add(name, id, change?.identity);
    else if (verb === "drop") catalog.remove(this.#forget(name));
    else {
      this.#forget(name);
      catalog.replace(name, id);
    }
  }

  /** Renames a database in the open transaction of main.db. Its file keeps its own open transaction. */
  rename(name: string, to: string): void {
    this.#parts.catalog.rename(name, to);
    for (const each of [name, to]) this.#noteWritten(each);
    const open = this.#openByName.get(name);
    if (open === undefined) return;
    open.name = to;
    open.database.connection.requests.keys.databaseName = to;
    this.#openByName.delete(name);
    this.#openByName.set(to, open);
  }

  /** Closes a file that the catalog is about to lose. @returns its id */
  #forget(name: string): number {
    const { id = 0 } = this.#parts.catalog.byName(name) ?? {};
    const open = this.#open.get(id);
    if (open !== undefined) this.#close(open);
    this.#floors.delete(id);
    this.#inherited.delete(id);
    this.#mayHaveUnlisted = true;
    return id;
  }

  /**
   * Creates a database on disk. An existing file is from an earlier attempt, whose later entries are all replayed.
   * @param staging holds the content, or is null for an empty database
   * @throws BalsaError PROTOCOL if the content does not match the change's digest
   */
  #createFile(
    id: number,
    staging: ReplicatedDatabase | null,
    { sha256 = "", move }: CatalogChange,
    leaderMs = Number.POSITIVE_INFINITY,
  ): void {
    const [dir, path] = [this.#dir, this.#path(id)];
    this.#closed.remove(`${id}.db`);
    if (!existsSync(dir)) mkdirSync(dir, PRIVATE_DIRECTORY);
    if (this.#parts.catalog.count() === 0) syncPathNow(dirname(dir));
    removeDatabaseFiles(path);
    if (staging !== null) {
      if (!assemble(staging.connection.database, path, sha256))
        throw new BalsaError("PROTOCOL", "the uploaded file does not match its digest");
      if (move === undefined) adopt(path);
      else adoptMoved(path, leaderMs);
    }
    // Closing the only connection moves everything into the file, and syncs it.
    this.#parts.connect(path, id).close();
    syncPathNow(dir);
    this.#closed.add(`${id}.db`, stampOf(path));
  }

  /** Deletes the files that are not in the catalog. All commits of main.db must be on disk, or it might list them again. */
  removeUnlisted(): void {
    const dir = this.#dir;
    if (!this.#mayHaveUnlisted || !existsSync(dir)) return;
    this.#mayHaveUnlisted = false;
    const listed = new Set(this.#parts.catalog.ids());
    for (const name of readdirSync(dir)) {
      const id = /^(\d+)\.db(-\w+)?$/.exec(name)?.[1];
      if (id === undefined || listed.has(Number(id))) continue;
      this.#closed.remove(name);
      rmSync(join(dir, name), { force: true });
    }
  }

  // --- committing and syncing ---------------------------------------------------------------------------------

  get hasTransaction(): boolean {
    return this.#touched.size > 0;
  }

  /**
   * Commits the files that were used, and records that in the open transaction of main.db.
   * @param before the index of main.db's last commit
   */
  commit(last: EntryId, before: LogIndex): void {
    const { catalog } = this.#parts;
    this.recordSynced();
    for (const { name, id, database } of this.#touched) {
      this.#noteWritten(name);
      // Without new entries the file keeps its index, because no replay could restore a later one after a power cut.
      if (last.index === before) {
        database.commit(database.applied);
        continue;
      }
      // A file that is ahead has only skipped entries. The writer that committed them may not have synced them.
      if (database.applied.index <= last.index) database.commit(last);
      catalog.committed(id, last.index, before);
      if (!this.#floors.has(id)) this.#floors.set(id, before);
    }
    this.#touched.clear();
  }

  /** Raises the floors of the synced files, in the open transaction of main.db. */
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
      if (row !== undefined && this.#isBehind(row)) break;
      if (this.#syncWal(id) || row !== undefined) count += 1;
      this.#inherited.delete(id);
      this.#synced.add(id);
    }
    if (this.#synced.size > before) syncPathNow(this.#dir);
    return this.#synced.size > 0;
  }

  /** Commits a file and writes it to disk, so that its entries up to `last` are never replayed. */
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
      if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
      return false;
    }
  }

  // --- recovering from a power cut ----------------------------------------------------------------------------

  /** Returns the databases whose files have lost commits, starting with the lowest floor. */
  findBehind(): CatalogRow[] {
    return [...this.#inherited.values()].filter((row) => this.#isBehind(row));
  }

  #isBehind(row: CatalogRow): boolean {
    if (!this.#open.has(row.id) && storedIndex(this.#path(row.id)) >= row.appliedIndex)
      return false;
    return this.behind(row).applied.index < row.appliedIndex;
  }

  /** Like `byId`, for a file that may have lost the commits that were not synced. The caller commits it. */
  behind(row: CatalogRow): ReplicatedDatabase {
    return (this.#open.get(row.id) ?? this.#openFile(row, row.syncedIndex)).database;
  }

  // --- live queries -------------------------------------------------------------------------------------------

  #noteWritten(name: string): void {
    if (this.#written?.add(name).size === WRITTEN_MAX) this.#written = null;
  }

  /** Returns the `tableKey`s of everything that may have changed since the last call, or null if anything may have. */
  takeWritten(): string[] | null {
    const names = this.#written;
    if (names?.size === 0) return [];
    this.#written = new Set();
    if (names === null) return null;
    return [...names].flatMap((name) => {
      const tables =
        this.#openByName.get(name)?.database.connection.requests.written.take() ?? null;
      return tables === null
        ? [tableKey(name)]
        : ["", ...tables].map((table) => tableKey(name, table));
    });
  }
}

function requireIndex(file: Listed, index: LogIndex, atLeast: LogIndex): void {
  if (index < atLeast) throw changed(file, `is at log index ${index} instead of ${atLeast}`);
}

function changed({ name, id }: Listed, what: string): FileChanged {
  return new FileChanged(`databases/${id}.db, the file of database "${name}", ${what}`);
}

function indexOf(database: Database): LogIndex {
  return Number(database.prepare("SELECT applied_index FROM main.balsa_meta").pluck().get() ?? -1);
}

function inodeOf(path: string): number | undefined {
  return statSync(path, { throwIfNoEntry: false })?.ino;
}

/** Reads a file's index at a fraction of the cost of opening it for writing. Returns -1 if it cannot be read. */
function storedIndex(path: string): LogIndex {
  try {
    return withDatabaseFile(path, { readonly: true }, indexOf);
  } catch {
    return -1;
  }
}
