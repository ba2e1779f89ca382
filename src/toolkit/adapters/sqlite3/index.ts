/**
 * Entry point "balsa/sqlite3": a driver with the callback API of the `sqlite3` package.
 *
 * database.ts and statement.ts implement the API, scheduler.ts orders the calls, and connection.ts
 * executes them.
 */

import { resolve } from "node:path";
import { useCluster } from "./connection.ts";
import { Database, type DoneCallback, OPEN_FLAGS } from "./database.ts";
import { RESULT_CODES } from "./errors.ts";
import { guardSequelize } from "./orm-transactions.ts";
import { Statement } from "./statement.ts";

const objects: Record<string, Database> = {};

/**
 * Returns the cached `Database` for a file name. Not a class, because it is called both with and
 * without `new`.
 */
function cachedDatabase(
  filename: string,
  mode?: number | DoneCallback,
  callback?: DoneCallback,
): Database {
  const known = objects[resolve(filename)];
  if (known !== undefined) return known.wait(typeof mode === "function" ? mode : callback);
  const database = new Database(filename, mode, callback);
  objects[resolve(filename)] = database;
  return database;
}

/** `new sqlite3.Statement(db, sql, callback)` is the same as `db.prepare(sql, callback)`. */
const PublicStatement = new Proxy(Statement, {
  construct: (_, [db, sql, ...args]) => (db as Database).prepare(sql, ...args),
});

/** The exports of the `sqlite3` package, plus `useCluster` and `guardSequelize`. */
const sqlite3 = {
  ...OPEN_FLAGS,
  ...RESULT_CODES,
  Database,
  Statement: PublicStatement,
  useCluster,
  guardSequelize,
  cached: { Database: cachedDatabase, objects },
  /** Does nothing; exists for compatibility. */
  verbose() {
    return sqlite3;
  },
};

export default sqlite3;
export { Database, guardSequelize, Statement, sqlite3 as "module.exports", useCluster };
