/** Runs a transaction shape with concurrent callers, and checks the history on plain SQLite. */

import { deepStrictEqual } from "node:assert";
import Sqlite from "better-sqlite3";
import type {
  BalsaError,
  BindValue,
  Database,
  Row,
  Transaction,
} from "../../../src/client/index.ts";
import { CONTENT, PLAIN_WRITES, SCHEMA, type Shape, type ShapeSql } from "./transaction-shapes.ts";

export const LOCKINGS = ["database", "rows"] as const;

/** Plain writes begin after this many transactions, so that they meet open ones. */
const FIRST_PLAIN_WRITE = 7;

/** A statement that reproduces an executed one, and the result that the caller received. */
interface Step {
  readonly sql: string;
  readonly args: readonly unknown[];
  readonly result: { readonly rows: Row[]; readonly changes: number } | { readonly code: string };
}

/** A transaction or plain write that has succeeded. */
export interface Commit {
  /** The index of its log entry or, if it has none, of the last entry that it saw. */
  readonly index: number;
  readonly steps: readonly Step[];
}

export interface ShapeRunOptions {
  readonly locking: (typeof LOCKINGS)[number];
  /** The client of each caller. The history has the right indexes only if they are distinct. */
  readonly callers: readonly Database[];
  /** The client of all plain writes. */
  readonly plain: Database;
  readonly random: () => number;
  /** Whether to begin another transaction after this many. */
  hasMore(begun: number): boolean;
}

export interface ShapeRun {
  /** The number of committed transactions. */
  transactions: number;
  readonly failures: Failures;
  readonly history: Commit[];
}

/** Counts by the reason of an abort or the error's code, which has a prefix for plain writes. */
export type Failures = { [kind: string]: number };

/** Runs the transactions without retries, so that every abort is counted. */
export async function runShape(shape: Shape, options: ShapeRunOptions): Promise<ShapeRun> {
  const { locking, callers, plain, random, hasMore } = options;
  const { every, count, write } = shape.plainWrites ?? PLAIN_WRITES;
  const run: ShapeRun = { transactions: 0, failures: {}, history: [] };
  const pick = (max: number) => 1 + Math.floor(random() * max);
  const countFailure = (prefix: string) => (error: BalsaError) => {
    if (error.code === undefined) throw error;
    const kind = prefix + (error.facts?.["reason"] ?? error.code);
    run.failures[kind] = (run.failures[kind] ?? 0) + 1;
  };
  const transact = async (db: Database) => {
    const commit: Recording = { index: 0, steps: [] };
    await db.transaction((tx) => shape.transaction(recorded(tx, commit), pick), { locking });
    run.history.push({ ...commit, index: db.seenIndex });
    run.transactions += 1;
  };
  const writePlain = async () => {
    const commit: Recording = { index: 0, steps: [] };
    await write(recorded(plain, commit), pick);
    run.history.push(commit);
  };
  let begun = 0;
  let writingCallers = 0;
  const loop = async (db: Database) => {
    // Plain writes must finish while transactions keep arriving.
    while (hasMore(begun) || writingCallers > 0) {
      const isPlainDue = hasMore(begun) && begun % every === FIRST_PLAIN_WRITE;
      begun += 1;
      if (isPlainDue) {
        writingCallers += 1;
        await Promise.all(
          Array.from({ length: count }, () => writePlain().catch(countFailure("plain "))),
        );
        writingCallers -= 1;
      }
      await transact(db).catch(countFailure(""));
    }
  };
  await Promise.all(callers.map(loop));
  return run;
}

interface Recording {
  index: number;
  readonly steps: Step[];
}

function recorded(target: Database | Transaction, recording: Recording): ShapeSql {
  const { steps } = recording;
  const execute = async (sql: string, args: readonly unknown[]) => {
    try {
      const result = await target.prepare(sql).query(args as BindValue[]);
      if ("index" in result) recording.index = Number(result.index);
      return { rows: [...result.rows], changes: result.changes };
    } catch (error) {
      steps.push({ sql, args, result: { code: (error as BalsaError).code } });
      throw error;
    }
  };
  return {
    async run(sql, ...args) {
      const result = await execute(sql, args);
      steps.push({ sql, args, result });
      return result.rows;
    },
    async insert(table, row, onConflict = "") {
      const textOf = (names: string[]) =>
        `INSERT INTO ${table} (${names}) VALUES (${names.map(() => "?")}) ${onConflict} RETURNING *`;
      const [names, args] = [Object.keys(row), Object.values(row)];
      const result = await execute(textOf(names), args);
      const id = Number(result.rows[0]?.["id"]);
      // Generated ids can have gaps and commit out of order, so the replay takes them as given.
      steps.push({ sql: textOf(["id", ...names]), args: [id, ...args], result });
      return id;
    },
  };
}

/**
 * Executes the commits one after another in log order, and throws if a result differs.
 * @returns the final results of `CONTENT`
 */
export function replay(history: readonly Commit[]): unknown[][] {
  const hasWritten = ({ steps }: Commit) =>
    Number(steps.some(({ result }) => "changes" in result && result.changes > 0));
  const ordered = history.toSorted((a, b) => a.index - b.index || hasWritten(b) - hasWritten(a));
  const sqlite = new Sqlite(":memory:");
  try {
    sqlite.exec(SCHEMA);
    for (const { index, steps } of ordered) {
      for (const step of steps)
        deepStrictEqual({ index, ...step }, { index, ...step, result: resultOf(sqlite, step) });
    }
    return CONTENT.map((sql) => sqlite.prepare(sql).all());
  } finally {
    sqlite.close();
  }
}

function resultOf(sqlite: Sqlite.Database, { sql, args }: Step): Step["result"] {
  const statement = sqlite.prepare<unknown[], Row>(sql);
  try {
    if (!statement.reader) return { rows: [], changes: statement.run(args).changes };
    const rows = statement.all(args);
    return { rows, changes: statement.readonly ? 0 : rows.length };
  } catch (error) {
    if (!(error instanceof Sqlite.SqliteError)) throw error;
    return { code: error.code };
  }
}
