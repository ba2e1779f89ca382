/**
 * The tables in which Balsa, Drizzle and Prisma record migrations. Balsa reads and writes all of
 * them, so that no side repeats a migration.
 */

import { randomUUID } from "node:crypto";
import type { Database } from "../../client/index.ts";
import { LIBRARY_TABLE } from "../../model/databases.ts";
import { SqlError } from "../../model/errors.ts";
import { quoteText } from "../../model/tokenizer.ts";
import type { Migration } from "./migration-files.ts";

/** A row of Balsa's table. */
export interface MigrationRecord {
  readonly name: string;
  readonly checksum: string;
  readonly appliedAt: string;
}

/** A row of Drizzle's or Prisma's table. */
export interface ToolRow {
  /** Null before Drizzle 1.0. */
  readonly name: string | null;
  /** When Drizzle generated the migration, in epoch milliseconds. Null for Prisma. */
  readonly time: number | null;
  readonly hash: string;
  /** When the migration was applied, as epoch milliseconds or text. Null if it did not finish. */
  readonly at: number | bigint | string | null;
}

export interface History {
  /** In the order in which they were applied. */
  readonly applied: readonly MigrationRecord[];
  readonly toolRows: readonly ToolRow[];
  /** The application's tables and views. */
  readonly tables: readonly string[];
  /** The statements that create them, and then their indexes and triggers. */
  readonly schema: string;
  /** Whether Drizzle's table exists without the column `name`, which 1.0 adds. */
  readonly isDrizzleUnnamed: boolean;
}

export const TABLE = "db_migration";
export const CREATE = `CREATE TABLE IF NOT EXISTS ${TABLE}(
     name TEXT PRIMARY KEY NOT NULL, checksum TEXT NOT NULL, applied_at TEXT NOT NULL)`;
const DRIZZLE = "__drizzle_migrations";
const PRISMA = "_prisma_migrations";
const NOW = "strftime('%Y-%m-%dT%H:%M:%SZ', 'now')";
const NOW_MS = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";

/**
 * Reads Balsa's table last. It therefore lists each migration whose effects the earlier reads have
 * seen, even while another instance is migrating.
 */
export async function readHistory(db: Database): Promise<History> {
  const schema = await readTable<{ name: string; type: string; sql: string }>(
    db,
    `SELECT name, type, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'
       ORDER BY type IN ('index', 'trigger')`,
  );
  const tables = schema.filter(({ type }) => type === "table" || type === "view");
  const names = tables.map(({ name }) => name);
  const isDrizzleUnnamed = schema.some(({ name, sql }) => name === DRIZZLE && !/name/.test(sql));
  const queries = {
    [DRIZZLE]: `SELECT ${isDrizzleUnnamed ? "NULL AS" : ""} name, CAST(coalesce(created_at, 0) AS REAL) AS time, hash,
       coalesce(created_at, '') AS at FROM ${DRIZZLE} ORDER BY created_at`,
    [PRISMA]: `SELECT migration_name AS name, NULL AS time, checksum AS hash, finished_at AS at
       FROM ${PRISMA} WHERE rolled_back_at IS NULL ORDER BY finished_at`,
  };
  const toolRows: ToolRow[][] = [];
  for (const [table, query] of Object.entries(queries))
    if (names.includes(table)) toolRows.push(await readTable(db, query));
  const own = `SELECT name, checksum, applied_at AS appliedAt FROM ${TABLE} ORDER BY rowid`;
  return {
    applied: await readTable(db, own),
    toolRows: toolRows.flat(),
    tables: names.filter(isOwnTable),
    schema: schema.map(({ sql }) => `${sql}\n;`).join(""),
    isDrizzleUnnamed,
  };
}

/**
 * Whether a table belongs to the application, rather than to Balsa or to a history that it reads.
 */
export function isOwnTable(name: string): boolean {
  return name !== DRIZZLE && name !== PRISMA && !LIBRARY_TABLE.test(name);
}

/** Runs a query, treating a missing table as empty. */
async function readTable<R extends object>(db: Database, sql: string): Promise<R[]> {
  try {
    return await db.with({ raw: false, consistency: "linearizable" }).prepare<R>(sql).all();
  } catch (error) {
    if (error instanceof SqlError && error.message.startsWith("no such table: ")) return [];
    throw error;
  }
}

/** Pairs migrations with the rows of their tools. Files can be identical, so a row counts once. */
export function matchToolRows(
  migrations: readonly Migration[],
  toolRows: readonly ToolRow[],
): Map<Migration, ToolRow> {
  const isSameTime = ({ name, tool }: Migration, { time }: ToolRow) => {
    if (tool === null || time === null) return false;
    // When Drizzle 1.0 converts a journal, it names each folder after the second of its time.
    return tool.kind === "drizzle-journal"
      ? time === tool.time
      : time - (time % 1000) === timeOf(name);
  };
  const rules: ((migration: Migration, row: ToolRow) => boolean)[] = [
    ({ name }, row) => row.name === name,
    (migration, row) => isSameTime(migration, row) && row.hash === migration.fileHash,
    isSameTime,
    // The file was renamed, or has left its tool's folder.
    ({ fileHash }, row) =>
      row.hash === fileHash &&
      fileHash !== "" &&
      !migrations.some((other) => other.name === row.name || isSameTime(other, row)),
  ];
  const rows = toolRows.filter(({ at }) => at !== null);
  const matched = new Map<Migration, ToolRow>();
  for (const rule of rules) {
    for (const migration of migrations.filter((each) => !matched.has(each))) {
      const at = rows.findIndex((row) => rule(migration, row));
      const [row] = at < 0 ? [] : rows.splice(at, 1);
      if (row !== undefined) matched.set(migration, row);
    }
  }
  return matched;
}

/** Returns the time at the start of a name such as `20260105120000_name`, or null. */
function timeOf(name: string): number | null {
  const iso = name.replace(/^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d).*/, "$1-$2-$3T$4:$5:$6Z");
  return (iso !== name && Date.parse(iso)) || null;
}

/** Builds the statement that records a migration, as applied now unless a time is given. */
export function recordStatement(migration: Migration, appliedAt?: string): string {
  const at = appliedAt === undefined ? NOW : quoteText(appliedAt);
  // A refused file must be edited before a new database can run it.
  const checksum = migration.refusal === null ? (migration.checksums[0] ?? "") : "";
  return `INSERT INTO ${TABLE} VALUES (${quoteText(migration.name)}, '${checksum}', ${at})`;
}

export function renameStatement(from: string, to: string): string {
  return `UPDATE ${TABLE} SET name = ${quoteText(to)} WHERE name = ${quoteText(from)}`;
}

/** Builds the statements that record a migration as its tool does, unless that is already done. */
export function toolStatements({ name, tool, fileHash }: Migration, history: History): string[] {
  if (tool === null) return [];
  const [id, hash] = [quoteText(name), quoteText(fileHash)];
  if (tool.kind === "prisma") {
    return [
      `CREATE TABLE IF NOT EXISTS ${PRISMA} (
       id TEXT PRIMARY KEY NOT NULL, checksum TEXT NOT NULL, finished_at DATETIME, migration_name TEXT NOT NULL,
       logs TEXT, rolled_back_at DATETIME, started_at DATETIME NOT NULL DEFAULT current_timestamp,
       applied_steps_count INTEGER UNSIGNED NOT NULL DEFAULT 0)`,
      `UPDATE ${PRISMA} SET rolled_back_at = ${NOW_MS}
       WHERE migration_name = ${id} AND finished_at IS NULL AND rolled_back_at IS NULL`,
      `INSERT INTO ${PRISMA} (id, checksum, migration_name, started_at, finished_at, applied_steps_count)
       SELECT '${randomUUID()}', ${hash}, ${id}, ${NOW_MS}, ${NOW_MS}, 1
       WHERE NOT EXISTS (SELECT 1 FROM ${PRISMA} WHERE migration_name = ${id} AND rolled_back_at IS NULL)`,
    ];
  }
  const time = tool.kind === "drizzle-journal" ? tool.time : timeOf(name);
  if (tool.kind === "drizzle-journal" || history.isDrizzleUnnamed) {
    return [
      `CREATE TABLE IF NOT EXISTS ${DRIZZLE} (id SERIAL PRIMARY KEY, hash text NOT NULL, created_at numeric)`,
      `INSERT INTO ${DRIZZLE} (hash, created_at) SELECT ${hash}, ${time}
       WHERE NOT EXISTS (SELECT 1 FROM ${DRIZZLE} WHERE created_at IS ${time} AND hash = ${hash})`,
    ];
  }
  return [
    `CREATE TABLE IF NOT EXISTS ${DRIZZLE} (
       id INTEGER PRIMARY KEY, hash text NOT NULL, created_at numeric, name text, applied_at TEXT)`,
    `INSERT INTO ${DRIZZLE} (hash, created_at, name, applied_at) SELECT ${hash}, ${time}, ${id}, ${NOW}
       WHERE NOT EXISTS (SELECT 1 FROM ${DRIZZLE} WHERE name = ${id})`,
  ];
}
