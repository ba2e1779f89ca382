/**
 * The package's entry "balsa/sqlite3": a driver with the callback API of the `sqlite3` package.
 *
 * database.ts and statement.ts have the API, scheduler.ts orders the calls, and connection.ts executes them.
 */

import { resolve } from "node:path";
import { useCluster } from "./connection.ts";
import { Database, type DoneCallback, OPEN_FLAGS } from "./database.ts";
import { RESULT_CODES } from "./errors.ts";
import { Statement } from "./statement.ts";

const objects: Record<string, Database> = {};

/** Returns the same `Database` for the same file name. A function, because it is called with and without `new`. */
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

/** What `require("sqlite3")` returns, and `useCluster`. */
const sqlite3 = {
  ...OPEN_FLAGS,
  ...RESULT_CODES,
  Database,
  Statement,
  useCluster,
  cached: { Database: cachedDatabase, objects },
  /** Has no effect. */
  verbose() {
    return sqlite3;
  },
};

export default sqlite3;
export { Database, Statement, sqlite3 as "module.exports", useCluster };
