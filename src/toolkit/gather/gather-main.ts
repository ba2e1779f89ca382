/**
 * Entry point of the worker thread that stores the rows of `gather` in a temporary SQLite file, and
 * runs the final query.
 */

import { parentPort } from "node:worker_threads";
import Sqlite from "better-sqlite3";
import { BalsaError, type Failure, failure, toFailure } from "../../model/errors.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import type { Row, Value } from "../../model/value.ts";
import { messageOf } from "../../std/error-message.ts";
import { invariant } from "../../std/invariant.ts";

/**
 * Some of the rows that one database has for one table. Integers are bigints, so that a number is
 * always REAL.
 */
export interface GatheredPart {
  readonly database: string;
  readonly table: string;
  readonly columns: readonly string[];
  readonly rows: readonly Value[][];
}

export type ToGatherThread =
  | ({ readonly kind: "add" } & GatheredPart)
  | { readonly kind: "declare"; readonly table: string; readonly declarations: readonly string[] }
  | { readonly kind: "query"; readonly sql: string; readonly args: unknown }
  | { readonly kind: "close" };

export type FromGatherThread =
  | { readonly kind: "rows"; readonly rows: Row[] }
  | { readonly kind: "failure"; readonly failure: Failure };

interface Table {
  /** The database that determined the columns. */
  readonly source: string;
  readonly columns: readonly string[];
  readonly insert: Sqlite.Statement;
}

const port = parentPort;
invariant(port !== null, "this module runs in a worker thread");
// Without a path, SQLite moves the data to a file when it outgrows the cache, and unlinks that file
// at once.
const file = new Sqlite("").defaultSafeIntegers();
file.exec("BEGIN");
const tables = new Map<string, Table>();

function createTable({ database, table, columns }: GatheredPart): Table {
  const all = ["database", ...columns];
  const repeated = all.find((name, at) => all.map(foldCase).indexOf(foldCase(name)) < at);
  if (repeated !== undefined) {
    const message = `table "${table}" would have two columns named "${repeated}": rename one with AS`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  // Columns without a type store every value unchanged.
  file.exec(`CREATE TABLE ${quoteName(table)} (${all.map(quoteName).join()})`);
  const insert = file.prepare(
    `INSERT INTO ${quoteName(table)} VALUES (${all.map(() => "?").join()})`,
  );
  return { source: database, columns, insert };
}

function add(part: GatheredPart): Row[] {
  const table = tables.get(part.table) ?? createTable(part);
  tables.set(part.table, table);
  const [found, expected] = [part, table].map(({ columns }) => columns.map(quoteName).join(", "));
  if (found !== expected) {
    const message =
      `the query for "${part.table}" has the columns ${found}, but ${expected} in database "${table.source}": ` +
      "name the columns instead of using *";
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  for (const row of part.rows) table.insert.run(part.database, row);
  return [];
}

/** Gives a table's columns their types and collations, without converting the stored values. */
function declare(table: string, declarations: readonly string[]): Row[] {
  const columns = (tables.get(table)?.columns ?? []).map(
    (name, at) => `${quoteName(name)} ${declarations[at] ?? ""}`,
  );
  file.unsafeMode(true).exec("PRAGMA writable_schema = ON");
  file
    .prepare("UPDATE sqlite_schema SET sql = ? WHERE name = ?")
    .run(`CREATE TABLE ${quoteName(table)} (database TEXT, ${columns.join()})`, table);
  file.exec("PRAGMA writable_schema = RESET").unsafeMode(false);
  return [];
}

function respond(request: Exclude<ToGatherThread, { kind: "close" }>): Row[] {
  switch (request.kind) {
    case "add":
      return add(request);
    case "declare":
      return declare(request.table, request.declarations);
    case "query":
      return file.prepare<unknown[], Row>(request.sql).all(request.args);
  }
}

function failureOf(error: unknown): Failure {
  if (error instanceof BalsaError) return toFailure(error);
  // All other errors of better-sqlite3 concern the parameters or the kind of statement.
  const isSql = error instanceof Sqlite.SqliteError;
  return failure(isSql ? (error.code as Failure["code"]) : "INVALID_ARGUMENT", messageOf(error));
}

port.on("message", (request: ToGatherThread) => {
  if (request.kind === "close") {
    file.close();
    return port.close();
  }
  try {
    const rows = respond(request);
    port.postMessage({ kind: "rows", rows } satisfies FromGatherThread);
  } catch (error) {
    port.postMessage({ kind: "failure", failure: failureOf(error) } satisfies FromGatherThread);
  }
});
