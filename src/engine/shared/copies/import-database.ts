/**
 * Imports an SQLite file as the initial state of a cluster.
 *
 * The file is copied, the copy is checked for content that would differ between nodes, and Balsa's
 * own tables are added.
 */

import { createHash } from "node:crypto";
import {
  closeSync,
  existsSync,
  openSync,
  readSync,
  realpathSync,
  type Stats,
  statSync,
} from "node:fs";
import { type FileHandle, open, stat } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import Database from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import type { KnownExtension } from "../../../model/extension.ts";
import type { ClusterSettings } from "../../../model/settings.ts";
import { quoteName, splitStatements, tokenize, unquote } from "../../../model/tokenizer.ts";
import type { EntryId } from "../../../raft/entry.ts";
import { messageOf } from "../../../std/error-message.ts";
import { createPrivateFile, fileSize, PRIVATE_FILE, writeFully } from "../../../std/files.ts";
import { findDamage } from "../content/find-damage.ts";
import { refuseStoredRaise } from "../hazards/column-names.ts";
import { refuseCursorIdAsContent } from "../hazards/fts5-cursor-id.ts";
import { refuseOverFts5Index, refuseUnsafeSecureDelete } from "../hazards/fts5-index.ts";
import { refuseSubtypeIndexes } from "../hazards/index-functions.ts";
import { refuseOverShadowTable } from "../hazards/virtual-tables.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { loadExtensions } from "../sqlite/extension-files.ts";
import { hooksBinary } from "../sqlite/hooks-binary.ts";
import { NEAR_END, ROWID_MAX } from "../sqlite/max-rowid.ts";
import { openConnection } from "../sqlite/page-checksums.ts";
import { type UndeclaredNames, undeclaredNames } from "../statement/nondeterministic-names.ts";
import {
  findFts5Cursors,
  findFts5Indexes,
  type SchemaFacts,
  SchemaReader,
  schemaObject,
} from "../statement/schema-facts.ts";
import { classify } from "../statement/statement-policy.ts";
import { shapeOf } from "../statement/statement-shape.ts";
import { Catalog } from "../tables/catalog.ts";
import { addOwnTables } from "../tables/meta-table.ts";
import { removeChecksums } from "./checksum-files.ts";
import { storeKeptSettings } from "./export-database.ts";

const CHUNK_BYTES = 1024 * 1024;
const MAGIC = "SQLite format 3\0";

/**
 * Copies the file to all targets.
 * @returns its SHA-256 in hex
 * @throws BalsaError REFUSED if it is not a database, or changes during the copy
 */
export async function copySeed(
  path: string,
  targets: readonly string[],
  progress: (done: number, total: number) => void,
  signal: AbortSignal,
): Promise<string> {
  const source = await openSource(path);
  const copies: FileHandle[] = [];
  try {
    for (const target of targets) copies.push(await open(target, "wx", PRIVATE_FILE));
    const before = await source.stat();
    await checkIsDatabase(source, path, before);
    const digest = createHash("sha256");
    const buffer = Buffer.allocUnsafe(CHUNK_BYTES);
    let done = 0;
    for (;;) {
      if (signal.aborted) throw new BalsaError("CANCELLED", "the import was interrupted");
      const { bytesRead } = await source.read(buffer, 0, buffer.length, done);
      // Stop at the original size, because the file could be growing as fast as it is being read.
      if (bytesRead === 0 || done > before.size) break;
      const chunk = buffer.subarray(0, bytesRead);
      digest.update(chunk);
      for (const copy of copies) await writeFully(copy, chunk, done);
      done += bytesRead;
      progress(done, before.size);
    }
    for (const copy of copies) await copy.sync();
    await checkUnchanged(path, before, done);
    return digest.digest("hex");
  } finally {
    await source.close();
    for (const copy of copies) await copy.close();
  }
}

async function openSource(path: string): Promise<FileHandle> {
  if (!existsSync(path)) throw refused(path, "there is no such file");
  if (!statSync(path).isFile()) throw refused(path, "it is not a file");
  const real = realpathSync(path);
  const dir = dirname(basename(dirname(real)) === "databases" ? dirname(real) : real);
  if (/^(main|\d+)\.db$/.test(basename(real)) && existsSync(join(dir, "node.lock"))) {
    const way = `make a copy with balsa export --dir ${dir} COPY.db, and import that`;
    throw refused(path, `it is the database of a node, which no other program may open: ${way}`);
  }
  return open(path, "r");
}

async function checkIsDatabase(source: FileHandle, path: string, { size }: Stats): Promise<void> {
  const { buffer } = await source.read(Buffer.alloc(MAGIC.length), 0, MAGIC.length, 0);
  if (size === 0) throw refused(path, "it is empty");
  if (buffer.toString("latin1") !== MAGIC) {
    throw refused(path, "it is not an SQLite database, or it is encrypted");
  }
  checkNotInUse(path);
}

/** @throws BalsaError REFUSED if the file has a WAL or a journal */
function checkNotInUse(path: string): void {
  for (const suffix of ["-wal", "-journal"]) {
    // SQLite keeps them beside the target of a link.
    const beside = realpathSync(path) + suffix;
    if (fileSize(beside) === 0) continue;
    throw refused(
      path,
      `${beside} exists: a program has the database open, or crashed. Close the program; if the file ` +
        `stays, run: sqlite3 ${path} "PRAGMA journal_mode = DELETE"`,
    );
  }
}

async function checkUnchanged(path: string, before: Stats, copied: number): Promise<void> {
  checkNotInUse(path);
  const after = await stat(path);
  const same = after.mtimeMs === before.mtimeMs && after.ino === before.ino;
  if (same && after.size === before.size && copied === before.size) return;
  throw refused(path, "it was changed during the copy; close the program that uses it");
}

function refuseUnusable(path: string, copy: string, extensions: readonly KnownExtension[]): void {
  const database = openConnection(copy, { fileMustExist: true });
  try {
    loadExtensions(database, extensions);
    checkSchema(database, undeclaredNames(extensions));
    // In older schema formats DESC has no effect on indexes, so a vacuumed copy would have a
    // different order.
    if (schemaFormat(copy) < SCHEMA_FORMAT) database.exec("VACUUM");
    const [damage] = findDamage(database, "integrity_check");
    if (damage !== undefined) throw new Error(`it is damaged: ${damage}`);
    compileSchema(database);
    refuseQuotedText(database, extensions);
    refuseSubtypeIndexes(database);
    refuseUnsafeSecureDelete(database);
    const { facts } = new SchemaReader(database);
    refuseLargestRowid(database, facts);
    refuseOverShadowTable(facts);
  } catch (error) {
    throw refused(path, messageOf(error), error);
  } finally {
    database.close();
  }
}

/**
 * Checks a copy of `path`, and may change it. The schema's double-quoted strings are put into
 * single quotes.
 *
 * @returns the names that have become strings, with the object that has each
 * @throws BalsaError REFUSED if it cannot be imported
 */
export function checkSeed(
  path: string,
  copy: string,
  extensions: readonly KnownExtension[] = [],
): { object: string; text: string }[] {
  // If this was a node's file, another program has since written to it.
  removeChecksums(copy);
  try {
    refuseUnusable(path, copy, extensions);
    return [];
  } catch (refusal) {
    if (!messageOf(refusal).includes("should this be a string literal")) throw refusal;
    const requoted = withDatabaseFile(copy, { extensions }, (database) => {
      const before = schemaOf(database);
      Reflect.apply(database.loadExtension, database, [hooksBinary(), "balsa_quotes_init"]);
      try {
        // SQLite requotes the whole schema whenever it renames a column.
        database.exec(
          "CREATE TABLE balsa_quotes (a); ALTER TABLE balsa_quotes RENAME a TO b; DROP TABLE balsa_quotes",
        );
      } catch {
        throw refusal;
      }
      return schemaOf(database).flatMap(({ type, name, sql }, at) => {
        const old = tokenize(before[at]?.sql ?? "");
        const strings = tokenize(sql ?? "").filter(
          ({ kind }, token) => kind === "string" && old[token]?.kind === "quoted",
        );
        return strings.map((one) => ({ object: `${type} ${name}`, text: unquote(`${sql}`, one) }));
      });
    });
    refuseUnusable(path, copy, extensions);
    return requoted;
  }
}

/** The schema format that current versions of SQLite write. */
const SCHEMA_FORMAT = 4;

/** Reads the schema format from the file's header. */
function schemaFormat(path: string): number {
  const file = openSync(path, "r");
  try {
    const header = Buffer.alloc(48);
    readSync(file, header, 0, header.length, 0);
    return header.readUInt32BE(44);
  } finally {
    closeSync(file);
  }
}

function checkSchema(database: Database.Database, undeclared: UndeclaredNames | null): void {
  const known = new Set(
    database
      .prepare<unknown[], string>("SELECT lower(name) FROM temp.pragma_module_list")
      .pluck()
      .all(),
  );
  const objects = schemaOf(database);
  const parsed = objects.map(({ type, name, sql }) => schemaObject([type, name, sql ?? ""]));
  refuseOverFts5Index(findFts5Indexes(parsed));
  refuseCursorIdAsContent(database, findFts5Cursors(parsed));
  for (const { type, name, sql } of objects) {
    // SQLite loads an object with a type such as 'TABLE', but VACUUM would drop it.
    if (!["table", "index", "view", "trigger"].includes(type))
      throw new Error(`${name} has the unknown type ${type} in sqlite_schema`);
    if (/^balsa_/i.test(name)) {
      throw new Error(
        `${name}: names that begin with balsa_ are reserved. If this is a node's main.db, convert it with balsa export`,
      );
    }
    if (sql === null || /^sqlite_/i.test(name)) continue;
    const module = VIRTUAL.exec(sql)?.[1];
    if (module !== undefined && !known.has(module.toLowerCase())) {
      throw new Error(
        `${name} is a virtual table that uses the module ${module}, which is not available; load extensions with --extension`,
      );
    }
    for (const statement of splitStatements(sql)) {
      try {
        const shape = shapeOf(statement);
        classify(shape, "write", undeclared);
        refuseStoredRaise(shape);
      } catch (error) {
        throw new Error(`${name}: ${(error as Error).message}`, { cause: error });
      }
    }
  }
}

/** Compiles statements that read and write each table, with its defaults, keys and triggers. */
function compileSchema(database: Database.Database): void {
  for (const { type, name, sql } of schemaOf(database)) {
    if (type !== "table" || /^sqlite_/i.test(name)) continue;
    const table = `main.${quoteName(name)}`;
    try {
      database.prepare(`SELECT * FROM ${table}`);
      if (sql !== null && VIRTUAL.test(sql)) continue;
      const columns = database
        .prepare<unknown[], string>("SELECT name FROM temp.pragma_table_xinfo(?) WHERE hidden = 0")
        .pluck()
        .all(name);
      for (const write of writesOf(name, columns)) database.prepare(write);
    } catch (error) {
      // Other errors come from the schema itself, such as a trigger whose table was dropped.
      if (!UNUSABLE.test((error as Error).message)) continue;
      throw new Error(`${name} cannot be used: ${(error as Error).message}`, { cause: error });
    }
  }
}

/**
 * Matches SQLite's errors for double-quoted strings, and for functions and collations defined by
 * the original application.
 */
const UNUSABLE =
  /should this be a string literal|no such (function|collation sequence|module)|unknown tokenizer/;

/**
 * Rejects double-quoted strings, which many programs accept but nodes do not.
 * Views would fail when they are read, and indexes, CHECKs and generated columns would fail at the
 * next ALTER TABLE or VACUUM.
 */
function refuseQuotedText(
  database: Database.Database,
  extensions: readonly KnownExtension[],
): void {
  const scratch = new Database(":memory:");
  const demand = (name: string, run: () => void): void => {
    try {
      run();
    } catch (error) {
      // Ignore errors that also occur in the original, or that occur only in the scratch database.
      const { message } = error as Error;
      if (!UNUSABLE.test(message)) return;
      throw new Error(`${name} cannot be used: ${message}`, { cause: error });
    }
  };
  try {
    loadExtensions(scratch, extensions);
    for (const { type, name, sql } of schemaOf(database)) {
      if (sql === null || VIRTUAL.test(sql)) continue;
      if (type === "table" || type === "index") demand(name, () => scratch.exec(sql));
      if (type !== "view") continue;
      let writes: readonly string[] = [];
      demand(name, () => {
        const read = database.prepare(`SELECT * FROM main.${quoteName(name)}`);
        writes = writesOf(
          name,
          read.columns().map((column) => column.name),
        );
      });
      for (const write of writes) demand(name, () => database.prepare(write));
    }
  } finally {
    scratch.close();
  }
}

/** Returns statements that fire a view's triggers. */
function writesOf(name: string, columns: readonly string[]): string[] {
  const view = `main.${quoteName(name)}`;
  const same = columns.map(quoteName).map((column) => `${column} = ${column}`);
  return [
    `INSERT INTO ${view} DEFAULT VALUES`,
    `DELETE FROM ${view}`,
    `UPDATE ${view} SET ${same.join(", ")}`,
  ];
}

/**
 * Rejects tables that contain the largest possible rowid, which makes SQLite choose random rowids
 * (max-rowid.ts).
 */
function refuseLargestRowid(database: Database.Database, { rowidTables }: SchemaFacts): void {
  for (const [table, { rowid }] of [
    ...rowidTables,
    ["sqlite_schema", { rowid: "rowid" }] as const,
  ]) {
    if (rowid === undefined) continue;
    // The update hook does not see the rows that SQLite adds to its own tables.
    const limit = table.startsWith("sqlite_") ? NEAR_END : ROWID_MAX;
    const sql = `SELECT 1 FROM main.${quoteName(table)} WHERE ${rowid} >= ${limit}`;
    if (database.prepare(sql).get() === undefined) continue;
    throw new Error(
      `${table} has a row with the largest rowid, ${ROWID_MAX}, so SQLite would choose random ones: change it to a smaller one`,
    );
  }
}

const VIRTUAL = /^CREATE\s+VIRTUAL\s+TABLE[\s\S]*?\sUSING\s+["[`]?(\w+)/i;

function schemaOf(database: Database.Database) {
  return database
    .prepare<unknown[], { type: string; name: string; sql: string | null }>(
      "SELECT type, name, sql FROM main.sqlite_schema",
    )
    .all();
}

/** Creates a catalog that lists only main. Call `finishSeed` next. */
export function createCatalogSeed(path: string): void {
  createPrivateFile(path);
  withDatabaseFile(path, {}, (file) => new Catalog(file).create());
}

/**
 * Durably adds Balsa's tables to a checked copy, as if it had applied the entry `at`.
 * @param settings the cluster's settings, or null for the defaults
 * @param synchronous "OFF" leaves it to the caller to sync the file and its directory
 */
export function finishSeed(
  copy: string,
  at: EntryId,
  settings: ClusterSettings | null = null,
  synchronous: "EXTRA" | "OFF" = "EXTRA",
): void {
  withDatabaseFile(copy, {}, (database) => {
    database.pragma(`synchronous = ${synchronous}`);
    database.pragma("journal_mode = DELETE");
    addOwnTables(database, at);
    if (settings !== null) storeKeptSettings(database, settings);
    // A database may be read before the writer opens it, and a reader would block this change.
    database.pragma("journal_mode = WAL");
  });
}

function refused(path: string, why: string, cause?: unknown): BalsaError {
  return new BalsaError("REFUSED", `${path} cannot be imported: ${why}`, { cause });
}
