/** Sends Drizzle's queries, and returns their results as better-sqlite3 would. */

import { throwAsSqliteError, toParameters } from "../../../client/adapter/better-sqlite3.ts";
import { withExactArithmetic } from "../../../client/adapter/exact-arithmetic.ts";
import { type RowSource, watching } from "../../../client/adapter/orm-watch.ts";
import { setForeignKeys } from "../../../client/adapter/sql-connection.ts";
import type { BatchStatementResult, Database, Transaction, Value } from "../../../client/index.ts";
import type { ConnectionTracker } from "../../../client/tracking/connection-tracker.ts";
import { withRowid } from "../../../client/tracking/rowids.ts";
import { controlOf } from "../../../model/control-statement.ts";
import { BalsaError } from "../../../model/errors.ts";

/** The result that Drizzle expects of a query. */
export interface ResultShape {
  readonly method: "run" | "all" | "get" | "values";
  /** Whether rows are arrays instead of objects. */
  readonly raw: boolean;
}

/** Resolves to the rows, to the first row for `get`, or to a `RunResult`. */
export type Executor = (sql: string, params: unknown[], shape: ResultShape) => Promise<unknown>;

/** The query that `run` starts synchronously takes its rows from the source, if there is one. */
export function withSource<T>(source: RowSource | null, run: () => T): T {
  const outer = watching.current;
  watching.current = source;
  try {
    return run();
  } finally {
    watching.current = outer;
  }
}

export function executorOf(on: Database | Transaction, tracker: ConnectionTracker): Executor {
  const send: Executor = async (sql, given, { method, raw }) => {
    const source = watching.current;
    watching.current = null;
    if ("with" in on) on.turnOrder.issueDeferred();
    const params = toParameters(given, "with" in on ? undefined : on.outerReadGuard);
    if (source !== null) {
      if (method === "run")
        throw new BalsaError("REFUSED", "only a query that returns rows can be watched");
      const statement = "with" in on ? on.prepare(sql).with({ raw }) : null;
      const rows = await source(statement, params);
      return method === "get" ? rows[0] : rows;
    }
    const control = controlOf(sql);
    if ((control.kind === "keys" || control.kind === "defer") && method === "run" && "with" in on) {
      if (control.kind === "keys") {
        await tracker.order.pragma(() => setForeignKeys(on, tracker, control.isOff));
      } else tracker.defersNext = !control.isOff;
      return { changes: 0, lastInsertRowid: tracker.rowid, index: 0 };
    }
    const [text, args] = [withExactArithmetic(sql, params), params];
    const statement = on.prepare(tracker.trackLegacyAlter(text));
    if (method === "run") {
      const result = await statement.run(args);
      const own = { changes: result.changes, lastInsertRowid: 0, index: result.index };
      return withRowid(own, "lastInsertRowid", result);
    }
    const shaped = raw ? statement.raw() : statement;
    return method === "get" ? shaped.get(args) : shaped.all(args);
  };
  return (...args) => send(...args).catch(throwAsSqliteError);
}

/** Converts a batch's result to what the executor returns when the query runs on its own. */
export function resultOf(
  { columns, rows, changes, lastInsertRowid, index }: BatchStatementResult<Value[]>,
  { method, raw }: ResultShape,
): unknown {
  if (method === "run") return { changes, lastInsertRowid, index };
  const shaped = raw
    ? rows
    : rows.map((row) => Object.fromEntries(columns.map((name, at) => [name, row[at] ?? null])));
  return method === "get" ? shaped[0] : shaped;
}
