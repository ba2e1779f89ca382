/**
 * Opens, commits and syncs the files of the named databases (docs/decisions/named-databases.md).
 *
 * These files commit before main.db, whose catalog records how far each has got and whether that is on disk. A file can
 * therefore be ahead of main.db, and then skips the entries that it has. After a power cut it can also be behind, and then needs
 * the entries after its floor again.
 */

import { existsSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import {
  checkDatabaseName,
  DATABASES_MAX,
  MAIN,
  noSuchDatabase,
  tableKey,
} from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import type { EntryId, LogIndex } from "../../raft/entry.ts";
import { PRIVATE_DIRECTORY, syncPathNow } from "../../std/files.ts";
import type { CatalogAction, CatalogChange } from "../../wire/generated/messages.ts";
import { FileChanged } from "../engine-fault.ts";
import { type Catalog, type CatalogRow, namedDirectory, namedPath } from "./catalog.ts";
import type { ReplicatedDatabase } from "./replicated-database.ts";

export interface NamedDatabasesParts {
  readonly mainPath: string;
  readonly catalog: Catalog;
  /** How many files stay open. Files with an open transaction are not closed, even beyond this number. */
  readonly openMax: number;
  /** Opens a file, and creates it if it is missing. */
  connect(path: string, id: number): ReplicatedDatabase;
}

interface Open {
  readonly name: string;
  readonly id: number;
  readonly database: ReplicatedDatabase;
}

/** Maximum number of files that one call to `sync` writes to disk, since the writer waits for each. */
const SYNCS_MAX = 32;
/** Beyond this many changed databases, all live queries run again. */
const WRITTEN_MAX = 1_024;
const ID_BYTES = 6;

export class NamedDatabases {
  readonly #parts: NamedDatabasesParts;
  /** Keyed by id, and ordered by last use. */
  readonly #open = new Map<number, Open>();
  readonly #openByName = new Map<string, Open>();
  /** The databases that the next commit includes. */
  readonly #touched = new Set<Open>();
  /** The floors in the catalog by id, in ascending order. */
  readonly #floors = new Map<number, LogIndex>();
  /** The files that were synced since the last commit, which the next commit records. */
  readonly #synced = new Set<number>();
  /** The names of the databases that were changed since the last call to `takeWritten`, or null if there are too many. */
  #written: Set<string> | null = new Set();
  #mayHaveUnlisted = true;

  constructor(parts: NamedDatabasesParts) {
    this.#parts = parts;
    for (const { id, floor } of parts.catalog.unsynced()) this.#floors.set(id, floor ?? 0);
  }

  /** The index up to which all files are on disk, according to the last commit. It is infinite if that holds for all entries. */
  get floor(): LogIndex {
    return this.#floors.values().next().value ?? Number.POSITIVE_INFINITY;
  }

  /** Whether all of the cache is taken by open transactions. */
  get isCommitDue(): boolean {
    return this.#touched.size >= this.#parts.openMax;
  }

  // --- using a database ---------------------------------------------------------------------------------------

  /**
   * Returns a database for a request, and includes it in the next commit.
   * @throws BalsaError NO_SUCH_DATABASE or INVALID_ARGUMENT, or FileChanged if its file is missing or has lost entries
   */
  byName(name: string): ReplicatedDatabase {
    const open = this.#openByName.get(name);
    if (open !== undefined) return this.#touch(open);
    const row = this.#parts.catalog.byName(name);
    if (row === undefined) throw noSuchDatabase(name);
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
    this.#touched.add(open);
    this.#open.delete(open.id);
    this.#open.set(open.id, open);
    return open.database;
  }

  /** @param atLeast the index that the file must have reached */
  #openFile({ name, id }: CatalogRow, atLeast: LogIndex): Open {
    this.#evict(this.#parts.openMax - 1);
    const path = namedPath(this.#parts.mainPath, id);
    const subject = `${path}, the file of database "${name}",`;
    if (!existsSync(path)) throw new FileChanged(`${subject} is missing`);
    const database = this.#parts.connect(path, id);
    const { index } = database.load().applied;
    if (index < atLeast) {
      database.close();
      throw new FileChanged(`${subject} is at log index ${index} instead of ${atLeast}`);
    }
    const open = { name, id, database };
    this.#open.set(id, open);
    this.#openByName.set(name, open);
    return open;
  }

  /** Closes the least recently used files until `count` are left. */
  #evict(count: number): void {
    for (const open of this.#open.values()) {
      if (this.#open.size <= count || this.#touched.has(open)) return;
      open.database.detectChange();
      this.#close(open);
    }
  }

  #close(open: Open): void {
    open.database.close();
    this.#open.delete(open.id);
    this.#openByName.delete(open.name);
    this.#touched.delete(open);
  }

  /** Rolls back and closes all files. */
  close(): void {
    for (const open of this.#open.values()) this.#close(open);
  }

  // --- creating and dropping ----------------------------------------------------------------------------------

  /** Turns a request into the action to log. @throws BalsaError if the change is not possible */
  plan(change: CatalogChange, seed: Uint8Array): CatalogAction {
    const { catalog } = this.#parts;
    const name = checkDatabaseName(change.name);
    const row = catalog.byName(name);
    if (change.verb === "drop") {
      if (name === MAIN) throw new BalsaError("REFUSED", "the database main cannot be dropped");
      if (row === undefined) throw noSuchDatabase(name);
      return { change, id: row.id };
    }
    if (row !== undefined || name === MAIN) {
      const message = `the database "${name}" already exists: choose another name, or drop it first`;
      throw new BalsaError("DATABASE_EXISTS", message, { facts: { database: name } });
    }
    if (catalog.count() >= DATABASES_MAX) {
      const advice = "drop a database, or use another cluster";
      throw limitExceeded("databases", DATABASES_MAX, "the number of databases", advice);
    }
    let id = 1 + Buffer.from(seed).readUIntLE(0, ID_BYTES);
    while (catalog.byId(id) !== undefined) id += 1;
    return { change, id };
  }

  /** Creates or drops a database in the open transaction of main.db. @returns the reason if the catalog does not allow that */
  change({ change, id }: CatalogAction): string | null {
    const { catalog } = this.#parts;
    const { verb, name = "" } = change ?? {};
    const listed = catalog.byName(name)?.id;
    if (listed !== (verb === "drop" ? id : undefined)) return `the catalog differs for "${name}"`;
    this.#noteWritten(name);
    if (verb !== "drop") {
      this.#createFile(id);
      catalog.add(name, id);
      return null;
    }
    const open = this.#open.get(id);
    if (open !== undefined) this.#close(open);
    catalog.remove(id);
    this.#floors.delete(id);
    this.#mayHaveUnlisted = true;
    return null;
  }

  /** Creates an empty database on disk. An existing file is from an earlier attempt, whose later entries are all replayed. */
  #createFile(id: number): void {
    const { mainPath, connect } = this.#parts;
    const [dir, path] = [namedDirectory(mainPath), namedPath(mainPath, id)];
    if (!existsSync(dir)) mkdirSync(dir, PRIVATE_DIRECTORY);
    if (this.#parts.catalog.count() === 0) syncPathNow(dirname(dir));
    for (const suffix of ["", "-wal", "-shm", "-journal"]) rmSync(path + suffix, { force: true });
    // Closing the only connection moves everything into the file, and syncs it.
    connect(path, id).close();
    syncPathNow(dir);
  }

  /** Deletes the files that are not in the catalog. All commits of main.db must be on disk, or it might list them again. */
  removeUnlisted(): void {
    const dir = namedDirectory(this.#parts.mainPath);
    if (!this.#mayHaveUnlisted || !existsSync(dir)) return;
    this.#mayHaveUnlisted = false;
    const listed = new Set(this.#parts.catalog.all().map(({ id }) => `${id}`));
    for (const name of readdirSync(dir)) {
      const id = /^(\d+)\.db(-\w+)?$/.exec(name)?.[1];
      if (id !== undefined && !listed.has(id)) rmSync(join(dir, name), { force: true });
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
    for (const id of this.#synced) {
      catalog.synced(id);
      this.#floors.delete(id);
    }
    this.#synced.clear();
    for (const { name, id, database } of this.#touched) {
      // A file that is ahead has only skipped entries. The writer that committed them may not have synced them.
      if (database.applied.index <= last.index) database.commit(last);
      catalog.committed(id, last.index, before);
      if (!this.#floors.has(id)) this.#floors.set(id, before);
      this.#noteWritten(name);
    }
    this.#touched.clear();
  }

  /** Writes some files to disk, starting with the lowest floor. The floor rises with the next commit. */
  sync(): void {
    let count = 0;
    const before = this.#synced.size;
    for (const id of this.#floors.keys()) {
      if (count === SYNCS_MAX) break;
      if (!this.#synced.has(id) && this.#syncWal(id)) count += 1;
      this.#synced.add(id);
    }
    if (this.#synced.size > before) syncPathNow(namedDirectory(this.#parts.mainPath));
  }

  /** Commits a file and writes it to disk, so that its entries up to `last` are never replayed. */
  commitDurably(database: ReplicatedDatabase, last: EntryId): void {
    if (database.applied.index <= last.index) database.commit(last);
    this.#syncWal(database.id ?? 0);
    syncPathNow(namedDirectory(this.#parts.mainPath));
  }

  /**
   * Syncing the WAL makes every commit durable, even while a reader blocks checkpoints: SQLite syncs the database file before it
   * reuses or deletes a WAL. It holds no locks on the WAL, so opening and closing that file is safe.
   *
   * @returns false if there is no WAL
   */
  #syncWal(id: number): boolean {
    try {
      syncPathNow(`${namedPath(this.#parts.mainPath, id)}-wal`);
      return true;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
      return false;
    }
  }

  // --- recovering from a power cut ----------------------------------------------------------------------------

  /** Returns the databases whose files have lost commits, starting with the lowest floor. */
  findBehind(): CatalogRow[] {
    return this.#parts.catalog.unsynced().filter((row) => {
      return this.behind(row).applied.index < row.appliedIndex;
    });
  }

  /** Like `byId`, for a file that may have lost the commits that were not synced. The caller commits it. */
  behind(row: CatalogRow): ReplicatedDatabase {
    this.#synced.delete(row.id);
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
