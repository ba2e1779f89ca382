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

export interface LoggedStatement {
  readonly sql: string;
  readonly args: readonly unknown[];
}

/**
 * Implements the part of the client that an undo uses, with `integers: "bigint"`.
 * @param onCommit receives the writes of each transaction
 */
export function asDatabase(
  file: Sqlite.Database,
  onCommit: (writes: LoggedStatement[]) => void,
): Database {
  let writes: LoggedStatement[] = [];
  const execute = async (sql: string, args: readonly unknown[] = [], isRaw = false) => {
    const values = args.map((one) => (one instanceof Real ? one.value : one));
    try {
      const statement = file.prepare(sql).safeIntegers();
      if (statement.reader) return statement.raw(isRaw).all(values);
      const result = statement.run(values);
      writes.push({ sql, args: values });
      return result;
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
    writes = [];
    file.exec("BEGIN");
    try {
      const result = await run(tx);
      file.exec("COMMIT");
      onCommit(writes);
      return result;
    } finally {
      if (file.inTransaction) file.exec("ROLLBACK");
    }
  };
  return { ...tx, transaction } as unknown as Database;
}
