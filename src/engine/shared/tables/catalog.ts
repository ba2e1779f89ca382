/**
 * The list of all databases: a table in catalog.db, which no client's SQL ever opens.
 *
 * `name`, `id`, `identity` and `verdict` are replicated. The other columns describe this node's
 * files, and change with every commit to one of them.
 */

import { existsSync, realpathSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import type { Database, Statement } from "better-sqlite3";
import { NO_LIMITS } from "../../../model/database-limits.ts";
import {
  CATALOG_ID,
  type DatabaseVersion,
  isStagingName,
  MAIN,
  MAIN_ID,
} from "../../../model/databases.ts";
import { survivesRestore } from "../../../model/moves.ts";
import type { Fault } from "../../../model/quarantine.ts";
import type { Verdict } from "../../../ports/engine.ts";
import type { LogIndex } from "../../../raft/entry.ts";
import { type ImageList, imageTag, parseImageName } from "../../../wire/image-codec.ts";
import { pageDamage } from "../sqlite/page-checksums.ts";
import { ImageTable } from "./image-table.ts";
import { LimitTable } from "./limit-table.ts";
import { QUARANTINE_SCHEMA, QuarantineTable } from "./quarantine-table.ts";

const CATALOG_SCHEMA = `CREATE TABLE balsa_database(
  name TEXT PRIMARY KEY,
  id INTEGER NOT NULL UNIQUE,
  identity TEXT NOT NULL,
  applied_index INTEGER NOT NULL DEFAULT 0,
  synced_index INTEGER NOT NULL DEFAULT 0,
  floor INTEGER,
  generation INTEGER NOT NULL DEFAULT 0,
  rebuilt_index INTEGER NOT NULL DEFAULT 0,
  verdict TEXT
) WITHOUT ROWID; ${QUARANTINE_SCHEMA};
INSERT INTO balsa_database (name, id, identity) VALUES ('${MAIN}', ${MAIN_ID}, '${MAIN}')`;

const NEW_FILE =
  "applied_index = 0, synced_index = 0, floor = NULL, rebuilt_index = 0, verdict = NULL";
const SELECT = `SELECT name, id, applied_index AS appliedIndex, synced_index AS syncedIndex, floor, generation,
  rebuilt_index AS rebuiltIndex, verdict, fault FROM main.balsa_database LEFT JOIN main.balsa_quarantine USING (id)`;

export interface CatalogRow {
  readonly name: string;
  readonly id: number;
  /**
   * The index of the catalog's last commit that included the file. A file at an earlier index has
   * lost entries.
   */
  readonly appliedIndex: LogIndex;
  /** The index of the file's last commit that is known to be on disk. */
  readonly syncedIndex: LogIndex;
  /**
   * A power cut can take only the entries after this index from the file. It is null if the whole
   * file is on disk.
   */
  readonly floor: LogIndex | null;
  /** How often the file has been repaired. A connection to an earlier generation is obsolete. */
  readonly generation: number;
  /** The index of the last repair that a roll-forward might not reproduce, or 0. */
  readonly rebuiltIndex: LogIndex;
  /** The last verdict on the database's entries. */
  readonly verdict: Verdict | null;
  /**
   * Why the database is quarantined on this node, or null if it is in service. Its file may then be
   * in any state.
   */
  readonly fault: Fault | null;
}

/** What a reader needs to know about a database. */
export interface ServedRow extends Pick<CatalogRow, "name" | "id" | "appliedIndex" | "generation"> {
  readonly isQuarantined: boolean;
  /** The last entry that the node has applied to any file. */
  readonly catalogIndex: LogIndex;
}

const SELECT_SERVED = `SELECT id, applied_index, generation, id IN (SELECT id FROM main.balsa_quarantine),
  (SELECT applied_index FROM main.balsa_meta) FROM main.balsa_database WHERE name = ?`;

type StoredRow = Omit<CatalogRow, "verdict" | "fault"> & Record<"verdict" | "fault", string | null>;

/**
 * Returns the directory with the files of all databases.
 * @param mainPath the link main.db, which locates all other files. A restore's link has another
 *   name
 */
export function databasesDirectory(mainPath: string): string {
  return basename(mainPath) === "main.db"
    ? join(dirname(mainPath), "databases")
    : `${mainPath}.databases`;
}

export const CATALOG_FILE = "catalog.db";

/**
 * Returns the catalog that belongs to main.db. That of a restore is in its `databasesDirectory`.
 */
export function catalogPath(mainPath: string): string {
  const dir = basename(mainPath) === "main.db" ? dirname(mainPath) : databasesDirectory(mainPath);
  return join(dir, CATALOG_FILE);
}

/** Returns the directory with the files that have been uploaded, but not published yet. */
export function imagesDirectory(mainPath: string): string {
  return basename(mainPath) === "main.db"
    ? join(dirname(mainPath), "images")
    : databasesDirectory(mainPath);
}

/** @throws Error if the name is not that of an image */
export function imagePath(mainPath: string, name: string): string {
  if (parseImageName(name) === null) throw new Error("the name of an image is malformed");
  return join(imagesDirectory(mainPath), name);
}

export function databasePath(mainPath: string, id: number): string {
  return join(databasesDirectory(mainPath), databaseFileName(id));
}

/** Returns where a copy is kept that the node gave up although it may have been the right one. */
export function asidePath(mainPath: string, id: number): string {
  return `${databasePath(mainPath, id)}-aside`;
}

/**
 * @throws Error unless the id is an integer. A catalog from an archive or a snapshot could
 *   otherwise choose any path.
 */
export function databaseFileName(id: number): string {
  if (Number.isSafeInteger(id)) return `${id}.db`;
  throw new Error("the catalog is damaged: an id is not an integer");
}

/**
 * Reads and writes the catalog through a connection to catalog.db, in that connection's
 * transaction.
 */
export class Catalog {
  readonly quarantine: QuarantineTable;
  readonly limits: LimitTable;
  readonly images: ImageTable;
  readonly #database: Database;
  readonly #statements = new Map<string, Statement>();

  constructor(database: Database) {
    this.#database = database;
    this.quarantine = new QuarantineTable(database);
    this.limits = new LimitTable(database);
    this.images = new ImageTable(database);
  }

  get exists(): boolean {
    const select = "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_database'";
    return this.#prepare(select).get() !== undefined;
  }

  /** Creates the tables, and lists main. */
  create(): void {
    this.#database.transaction(() => this.#database.exec(CATALOG_SCHEMA))();
  }

  main(): CatalogRow {
    const row = this.byName(MAIN);
    if (row === undefined) throw new Error("the catalog is damaged: it does not list main");
    return row;
  }

  byName(name: string): CatalogRow | undefined {
    return this.#rows("WHERE name = ?", name)[0];
  }

  /** Like `byName`, for every read. It is one statement, and so needs no transaction. */
  served(name: string): ServedRow | undefined {
    const row = this.#prepare(SELECT_SERVED).raw().get(name) as number[] | undefined;
    if (row === undefined) return undefined;
    const [id = 0, appliedIndex = 0, generation = 0, faults, catalogIndex = 0] = row;
    return { name, id, appliedIndex, generation, isQuarantined: faults === 1, catalogIndex };
  }

  /**
   * Returns a named database's value of `untrusted`, or else the default. Unlike `limits`, this has
   * no cache.
   */
  isUntrusted(name: string): boolean | undefined {
    const exists = "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_limit'";
    if (this.#prepare(exists).get() === undefined) return undefined;
    const of = (key: string) =>
      `(SELECT limits ->> 'untrusted' FROM main.balsa_limit WHERE name = ${key})`;
    const value = this.#prepare(`SELECT coalesce(${of("?")}, ${of("'*'")})`)
      .pluck()
      .get(name);
    return value === null ? undefined : value === 1;
  }

  byId(id: number): CatalogRow | undefined {
    return this.#rows("WHERE id = ?", id)[0];
  }

  /** Returns all rows in the order of their ids, which starts with main. */
  all(): CatalogRow[] {
    return this.#rows("ORDER BY id");
  }

  /** Returns the rows other than main's, sorted by name. */
  named(): CatalogRow[] {
    return this.#rows("WHERE name <> ? ORDER BY name", MAIN);
  }

  versions(): DatabaseVersion[] {
    const select = `SELECT name, id, iif(id IN (SELECT id FROM main.balsa_quarantine), NULL, applied_index)
      FROM main.balsa_database WHERE name <> ?`;
    return this.#prepare(select).raw().all(MAIN) as DatabaseVersion[];
  }

  /**
   * Returns what distinguishes a database from others that have had its name. Unlike the id, it
   * outlasts a replace or a move.
   */
  identityOf(name: string): string | undefined {
    const select = this.#prepare("SELECT identity FROM main.balsa_database WHERE name = ?");
    return select.pluck().get(name) as string | undefined;
  }

  /** Returns the hidden databases. */
  hidden(): CatalogRow[] {
    return this.#rows("WHERE name GLOB '_*' ORDER BY name");
  }

  /** @param sinceMs the log time from which published images are listed */
  listImages(sinceMs: number): ImageList {
    const pending = this.hidden().map(({ name }) => imageTag(name));
    return { published: this.images.since(sinceMs), pending };
  }

  ids(): number[] {
    return this.#prepare("SELECT id FROM main.balsa_database").pluck().all() as number[];
  }

  /** Returns the databases that are not entirely on disk, starting with the lowest floor. */
  unsynced(): CatalogRow[] {
    return this.#rows("WHERE floor IS NOT NULL ORDER BY floor");
  }

  quarantined(): CatalogRow[] {
    return this.#rows("WHERE fault NOT NULL");
  }

  /** Returns the database with the highest `rebuiltIndex`, if any has one. */
  lastRebuilt(): CatalogRow | undefined {
    return this.#rows("WHERE rebuilt_index > 0 ORDER BY rebuilt_index DESC LIMIT 1")[0];
  }

  /** Returns the number of databases other than main. */
  count(): number {
    return this.#prepare("SELECT count(*) - 1 FROM main.balsa_database").pluck().get() as number;
  }

  add(name: string, id: number, identity = `${id}`): void {
    const insert = "INSERT INTO main.balsa_database (name, id, identity) VALUES (?, ?, ?)";
    this.#prepare(insert).run(name, id, identity);
  }

  /** Points a name to a new file, which is on disk. */
  replace(name: string, id: number): void {
    this.quarantine.clear(this.byName(name)?.id ?? 0);
    this.#prepare(`UPDATE main.balsa_database SET id = ?, ${NEW_FILE} WHERE name = ?`).run(
      id,
      name,
    );
  }

  /**
   * Returns a database to service. Its file must be on disk, with the entry `index` as its last.
   */
  repaired(id: number, index: LogIndex, rebuiltIndex: LogIndex): void {
    this.quarantine.clear(id);
    this.#prepare(
      `UPDATE main.balsa_database SET applied_index = :index, synced_index = :index, floor = NULL,
       generation = generation + 1, rebuilt_index = max(rebuilt_index, :rebuiltIndex) WHERE id = :id`,
    ).run({ id, index, rebuiltIndex });
  }

  /** Raises `rebuiltIndex` for a repair on another node. */
  setRebuilt(id: number, index: LogIndex): void {
    const set = "rebuilt_index = max(rebuilt_index, ?)";
    this.#prepare(`UPDATE main.balsa_database SET ${set} WHERE id = ?`).run(index, id);
  }

  /** The index at which this node has last replaced a file with another node's copy, or 0. */
  get fetchedIndex(): LogIndex {
    if (!this.#hasFetchedIndex) return 0;
    const select = "SELECT max(fetched_index) FROM main.balsa_database";
    return this.#prepare(select).pluck().get() as number;
  }

  /**
   * Sets `fetchedIndex` in all rows, so that it outlasts a drop. A table of its own would change
   * the catalog's digest on the nodes of 0.3.0.
   */
  setFetchedIndex(index: LogIndex): void {
    const add = "ALTER TABLE main.balsa_database ADD fetched_index INTEGER NOT NULL DEFAULT 0";
    if (!this.#hasFetchedIndex) this.#database.exec(add);
    this.#prepare("UPDATE main.balsa_database SET fetched_index = ?").run(index);
  }

  get #hasFetchedIndex(): boolean {
    const select =
      "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_database' AND instr(sql, 'fetched_index')";
    return this.#prepare(select).get() !== undefined;
  }

  /** Stops expecting the commits that were not synced. Their entries must have been saved. */
  rewind(id: number): void {
    const set = "applied_index = synced_index, floor = NULL";
    this.#prepare(`UPDATE main.balsa_database SET ${set} WHERE id = ?`).run(id);
  }

  setVerdict(id: number, verdict: Verdict): void {
    const update = "UPDATE main.balsa_database SET verdict = ? WHERE id = ?";
    this.#prepare(update).run(JSON.stringify(verdict), id);
  }

  /** Records that all files start over with a new log, and removes the staging databases. */
  restart(): void {
    for (const { name, id } of this.all())
      if (isStagingName(name) && !survivesRestore(name)) this.remove(id);
    this.#database.exec(`UPDATE main.balsa_database SET ${NEW_FILE}`);
    if (this.fetchedIndex > 0) this.setFetchedIndex(0);
    this.images.clear();
  }

  rename(name: string, to: string): void {
    this.limits.set(to, this.limits.stored(name));
    this.limits.set(name, NO_LIMITS);
    this.#prepare("UPDATE main.balsa_database SET name = ? WHERE name = ?").run(to, name);
  }

  remove(id: number): void {
    this.limits.set(this.byId(id)?.name ?? "", NO_LIMITS);
    this.quarantine.clear(id);
    this.#prepare("DELETE FROM main.balsa_database WHERE id = ?").run(id);
  }

  /** Records a commit to a file. `floor` is used unless an earlier commit is still not on disk. */
  committed(id: number, index: LogIndex, floor: LogIndex): void {
    const set = "applied_index = ?, floor = coalesce(floor, ?)";
    this.#prepare(`UPDATE main.balsa_database SET ${set} WHERE id = ?`).run(index, floor, id);
  }

  /** Records that all commits to a file so far are on disk. */
  synced(id: number): void {
    const set = "synced_index = applied_index, floor = NULL";
    this.#prepare(`UPDATE main.balsa_database SET ${set} WHERE id = ?`).run(id);
  }

  /** Records the same for all files. */
  syncedAll(): void {
    this.#database.exec(
      "UPDATE main.balsa_database SET synced_index = applied_index, floor = NULL",
    );
  }

  #rows(clause: string, ...args: unknown[]): CatalogRow[] {
    const rows = this.#prepare(`${SELECT} ${clause}`).all(args) as StoredRow[];
    return rows.map((row) => {
      const [verdict, fault] = [
        row.verdict && JSON.parse(row.verdict),
        row.fault && JSON.parse(row.fault),
      ];
      return Object.assign(row, { verdict, fault });
    });
  }

  #prepare(sql: string): Statement {
    let statement = this.#statements.get(sql);
    if (statement === undefined) {
      statement = this.#database.prepare(sql).safeIntegers(false);
      this.#statements.set(sql, statement);
    }
    return statement;
  }
}

/**
 * Returns the id of the database whose file has this path, `CATALOG_ID`, or null for any other
 * file, such as a copy. SQLite reports paths without symbolic links.
 */
export function idOfFile(mainPath: string, path: string): number | null {
  const id = Number.parseInt(basename(path), 10) || CATALOG_ID;
  const own = id === CATALOG_ID ? catalogPath(mainPath) : databasePath(mainPath, id);
  return existsSync(own) && realpathSync(own) === path ? id : null;
}

/** Returns the reason if the last page that has failed its checksum belongs to the catalog. */
export function catalogDamage(mainPath: string): string | null {
  const damage = pageDamage.peek();
  return damage !== null && idOfFile(mainPath, damage.path) === CATALOG_ID ? damage.reason : null;
}
