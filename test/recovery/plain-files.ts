/** Creates and reads plain SQLite files, and lets one stand in for a cluster's database. */

import Sqlite from "better-sqlite3";
import { type Database, Real, SqlError } from "../../src/client/index.ts";

export function writeFile(path: string, sql: string): string {
  new Sqlite(path).exec(sql).close();
  return path;
}

export function rowsIn(path: string, sql: string): unknown[] {
  const file = new Sqlite(path, { fileMustExist: true });
  try {
    return file.prepare(sql).raw().all();
  } finally {
    file.close();
  }
}

/** Implements the part of the client that an undo uses, with `integers: "bigint"`. */
export function asDatabase(file: Sqlite.Database): Database {
  const execute = async (sql: string, args: readonly unknown[] = [], isRaw = false) => {
    const values = args.map((one) => (one instanceof Real ? one.value : one));
    try {
      const statement = file.prepare(sql).safeIntegers();
      return statement.reader ? statement.raw(isRaw).all(values) : statement.run(values);
    } catch (error) {
      if (!(error instanceof Sqlite.SqliteError)) throw error;
      throw new SqlError(error.code, error.message);
    }
  };
  const tx = {
    prepare: (sql: string) => ({
      run: (args?: unknown[]) => execute(sql, args),
      all: (args?: unknown[]) => execute(sql, args),
      raw: () => ({ all: (args?: unknown[]) => execute(sql, args, true) }),
    }),
    async batch(statements: readonly { sql: string }[]) {
      for (const { sql } of statements) await execute(sql);
    },
  };
  const transaction = async (run: (inside: typeof tx) => Promise<unknown>) => {
    file.exec("BEGIN");
    try {
      const result = await run(tx);
      file.exec("COMMIT");
      return result;
    } finally {
      if (file.inTransaction) file.exec("ROLLBACK");
    }
  };
  return { ...tx, transaction } as unknown as Database;
}
