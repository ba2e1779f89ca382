/**
 * Computes a SHA-256 digest of a database's content that does not depend on its page layout.
 *
 * The cluster logs this digest once a day (src/node/repair/content-check.ts). To verify a file,
 * such as one restored from an archive, bring the file to its state just before the check's log
 * entry, and call `readFileContent(path)`. The resulting `digest` must match the logged one. This
 * works on any SQLite file, including one made by `balsa export`.
 *
 * The digest covers the schema text, `user_version`, `application_id` and every row of every table
 * with its rowid, including `sqlite_sequence` and `sqlite_stat1`. It does not cover Balsa's own
 * tables (`balsa_*`), indexes or the page layout.
 *
 * It depends only on stored values, so it reads no views, virtual columns or virtual tables that
 * may compute their rows. FTS5 is covered by its own content and the terms of its index, R*Tree by
 * its rows, and any other module by its shadow tables.
 */

import { createHash } from "node:crypto";
import Database from "better-sqlite3";
import type { Extension } from "../../../model/extension.ts";
import { isFault } from "../../../model/sqlite-codes.ts";
import { quoteName, quoteText } from "../../../model/tokenizer.ts";
import type { ContentDigests } from "../../../ports/snapshot.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { isSqliteError } from "../sqlite/engine-fault.ts";
import { OWN_TABLES_SQL } from "../sqlite/own-tables.ts";
import { describeTable, moduleOf, ROWID_NAMES, storedNames } from "../sqlite/table-reader.ts";
import { SCHEMA_NAME } from "./round-file.ts";
import { RowHash, Scanner } from "./row-hash.ts";

export interface TableContent {
  readonly name: string;
  readonly rows: number;
  /** The table's hex SHA-256, or `unreadable: ` followed by SQLite's error code. */
  readonly hash: string;
  /** True if the table was read only because of the `beneath` option. */
  readonly isBeneath?: boolean;
}

export interface Content {
  /** Covers the schema's text, user_version and application_id. */
  readonly schemaHash: string;
  /** The tables, sorted by name. */
  readonly tables: readonly TableContent[];
  /**
   * The overall digest. Two databases have the same digest if and only if they have the same
   * content.
   */
  readonly digest: string;
}

interface TableInfo {
  readonly name: string;
  /** The module of a virtual table, or null for an ordinary table. */
  readonly module: string | null;
  readonly isBeneath?: boolean;
}

export interface ReadTablesOptions {
  /**
   * Includes shadow tables and Balsa's sessions. These are identical on all nodes, but differ in an
   * exported file. Defaults to false.
   */
  readonly beneath?: boolean;
  /** Called regularly with the number of rows read so far from the current table. */
  progress?(table: string, rows: number): void;
}

const OWN = `name NOT IN ${OWN_TABLES_SQL}`;
/** Error codes that indicate a damaged file or disk. */
const DAMAGE = /^SQLITE_(CORRUPT|NOTADB|IOERR_(READ|SHORT_READ|CORRUPTFS|DATA)$)/;
/** Modules whose rows are exactly what their shadow tables store. */
const SPATIAL = ["rtree", "rtree_i32", "geopoly"];
const SPATIAL_SHADOWS = ["node", "parent", "rowid"];
const FTS5_SHADOWS = ["config", "content", "data", "docsize", "idx"];

/** Reads the content in the open transaction, or in a new one if none is open. */
export function readContent(database: Database.Database): Content {
  const began = !database.inTransaction;
  if (began) database.exec("BEGIN");
  try {
    const all = [...readTables(database)];
    const [schema, ...tables] = all;
    return { schemaHash: schema?.hash ?? "", tables, digest: digestOf(all) };
  } finally {
    if (began) database.exec("ROLLBACK");
  }
}

function digestOf([schema, ...tables]: readonly TableContent[]): string {
  const digest = createHash("sha256").update(schema?.hash ?? "");
  for (const { name, rows, hash } of tables) digest.update(JSON.stringify([name, rows, hash]));
  return digest.digest("hex");
}

/** Computes the digests of tables that `readTables` returned with the `beneath` option. */
export function digestsOf(tables: readonly TableContent[]): ContentDigests {
  const isReadable = !tables.some(({ hash }) => hash.startsWith("unreadable"));
  const content = isReadable
    ? digestOf(tables.filter(({ isBeneath }) => isBeneath !== true))
    : null;
  return { content, all: digestOf(tables) };
}

export function readFileContent(path: string, extensions: readonly Extension[] = []): Content {
  return withDatabaseFile(path, { readonly: true, extensions }, readContent);
}

/** Reads the schema and then the tables in name order, within the open transaction. */
export function* readTables(
  database: Database.Database,
  { beneath = false, progress }: ReadTablesOptions = {},
): Generator<TableContent> {
  const scanner = new Scanner(database);
  yield hashSchema(database, new RowHash(scanner));
  const listed = listTables(database);
  const names = new Set(listed.map(({ name }) => name));
  const allStored = storedNames(database);
  if (beneath) {
    const others = allStored.filter((name) => !names.has(name));
    listed.push(...others.map((name) => ({ name, module: null, isBeneath: true })));
  }
  listed.sort((a, b) => (a.name < b.name ? -1 : 1));
  for (const { name, module, isBeneath } of listed) {
    const newHash = () => new RowHash(scanner, (rows) => progress?.(name, rows));
    const read = (what: string, run: () => TableContent) => (beneath ? readable(what, run) : run());
    yield read(name, () => {
      const sum = newHash();
      if (SPATIAL.includes(module ?? ""))
        return hashVirtual(name, selectVirtual(database, name), sum);
      const source = module === "fts5" ? allStored.find(isContentOf(name)) : name;
      const isStored = source !== undefined && (module === null || module === "fts5");
      const stored = isStored ? describeTable(database, source) : null;
      if (stored === null) return { name, ...sum.finish() };
      sum.addTable(stored);
      const content = { name, ...sum.finish() };
      return isBeneath === true ? { ...content, isBeneath } : content;
    });
    const index = `${name} (index)`;
    if (module === "fts5") {
      yield read(index, () => indexOf(database, name, index, newHash()));
    }
  }
}

/**
 * Reads a table. If the table is corrupt, the error is recorded as its content instead of being
 * thrown.
 */
function readable(name: string, read: () => TableContent): TableContent {
  try {
    return read();
  } catch (error) {
    return unreadable(name, error);
  }
}

/**
 * Describes an unreadable table.
 * @throws `error` if it is unrelated to the content, such as running out of memory
 */
export function unreadable(name: string, error: unknown): TableContent {
  if (!isSqliteError(error) || (isFault(error.code) && !DAMAGE.test(error.code))) throw error;
  return { name, rows: 0, hash: `unreadable: ${error.code}` };
}

function hashSchema(database: Database.Database, sum: RowHash): TableContent {
  for (const pragma of ["user_version", "application_id"]) {
    sum.addValues([BigInt(Number(database.pragma(`main.${pragma}`, { simple: true })))]);
  }
  sum.addSelect(`SELECT type, name, tbl_name, sql FROM main.sqlite_schema
    WHERE tbl_${OWN} ORDER BY 1, 2`);
  return { name: SCHEMA_NAME, ...sum.finish() };
}

/**
 * Lists the tables, except for the shadow tables of FTS5 and R*Tree, whose layout depends on the
 * order of the writes.
 */
function listTables(database: Database.Database): TableInfo[] {
  // PRAGMA table_list would compile every view, which can take hours or overflow the stack.
  const tables = database
    .prepare<unknown[], { name: string; sql: string | null }>(
      `SELECT name, iif(rootpage = 0, sql, NULL) AS sql FROM main.sqlite_schema WHERE type = 'table' AND ${OWN}`,
    )
    .all()
    .map(({ name, sql }) => ({ name, module: sql === null ? null : moduleOf(sql) }));
  const shadows = new Set(
    tables.flatMap(({ name, module }) => {
      const suffixes =
        module === "fts5" ? FTS5_SHADOWS : SPATIAL.includes(module ?? "") ? SPATIAL_SHADOWS : [];
      return suffixes.map((suffix) => `${name}_${suffix}`.toLowerCase());
    }),
  );
  return tables.filter(({ name, module }) => module !== null || !shadows.has(name.toLowerCase()));
}

/**
 * Matches the content table of an FTS5 table. External-content and contentless tables do not have
 * one.
 */
function isContentOf(fts5: string): (name: string) => boolean {
  return (name) => name.toLowerCase() === `${fts5}_content`.toLowerCase();
}

/** Selects the rows of a virtual table, ordered by rowid if possible. */
function selectVirtual(database: Database.Database, name: string): string {
  const from = `main.${quoteName(name)}`;
  const columns = database
    .prepare<unknown[], string>("SELECT lower(name) FROM temp.pragma_table_xinfo(?)")
    .pluck(true)
    .all(name);
  const rowid = ROWID_NAMES.find((alias) => !columns.includes(alias));
  if (rowid !== undefined) return `SELECT ${rowid}, * FROM ${from} ORDER BY ${rowid}`;
  const order = columns.map((_, index) => index + 1).join(", ");
  return `SELECT * FROM ${from} ORDER BY ${order}`;
}

/** Reads the terms of an FTS5 index, which may differ from the indexed content. */
function indexOf(
  database: Database.Database,
  name: string,
  index: string,
  sum: RowHash,
): TableContent {
  const vocabulary = quoteName(`terms of ${name}`);
  database.exec(
    `CREATE VIRTUAL TABLE temp.${vocabulary} USING fts5vocab('main', ${quoteText(name)}, 'instance')`,
  );
  try {
    // At lower `detail` levels, the columns that the index omits are NULL.
    return hashVirtual(index, `SELECT term, doc, col, "offset" FROM temp.${vocabulary}`, sum);
  } finally {
    database.exec(`DROP TABLE temp.${vocabulary}`);
  }
}

/** Hashes the rows, or hashes the error if it would occur on every node. */
function hashVirtual(name: string, select: string, sum: RowHash): TableContent {
  try {
    // The exact bytes are compared through the shadow tables.
    sum.addSelect(select);
  } catch (error) {
    if (!(error instanceof Database.SqliteError) || !isOfTable(error.code)) throw error;
    sum.addValues([error.code, error.message]);
  }
  return { name, ...sum.finish() };
}

/** Whether an error is caused by the table itself, rather than by the file or the host. */
function isOfTable(code: string): boolean {
  return code === "SQLITE_ERROR" || code === "SQLITE_CORRUPT_VTAB";
}
