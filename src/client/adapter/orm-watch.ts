/**
 * Live queries for ORMs. The ORM executes its query once for each result, and its adapter takes the
 * rows from a live query instead of sending the statement. The rows therefore pass through the same
 * mappers and plugins as any other result.
 */

import { throwWithCaller } from "../../model/caller-stack.ts";
import { BalsaError, findDatabaseError } from "../../model/errors.ts";
import { checkNames } from "../../model/option-names.ts";
import type { BindValue } from "../../model/value.ts";
import type { Served } from "../call/served.ts";
import type { CallOptions } from "../options/options.ts";
import type { Statement } from "../statement/statement.ts";
import { interruptible, type WatchResult } from "../statement/watch.ts";

/** One result of watching a Drizzle or Kysely query. */
export interface OrmWatchResult<T> extends Served {
  /** The value that executing the query returns. */
  readonly rows: T;
}

/** Options for watching a Drizzle or Kysely query. The defaults are those of the ORM's client. */
export type OrmWatchOptions = Pick<CallOptions, (typeof OPTION_NAMES)[number]>;

const OPTION_NAMES = ["signal", "deadlineMs", "consistency", "maxStalenessMs", "atLeast"] as const;

/**
 * Returns the rows for an adapter's statement, which is null if the query belongs to a transaction.
 */
export type RowSource = (
  statement: Statement<object> | null,
  args: readonly BindValue[],
) => Promise<object[]>;

/**
 * How `watch` passes a source to its adapter. It is kept here because a bundler may include an
 * adapter twice, and all copies share this module.
 */
export const watching = {
  /** Set while Drizzle starts a watched query, which it does synchronously. */
  current: null as RowSource | null,
  /** By the syntax tree of a Kysely query. */
  sources: new WeakMap<object, RowSource>(),
};

/** @param execute executes the ORM's query with the rows from `source` */
export function watchOrmQuery<T>(
  execute: (source: RowSource) => PromiseLike<T>,
  options: OrmWatchOptions,
): AsyncIterableIterator<OrmWatchResult<T>> {
  checkNames("watch", options, OPTION_NAMES);
  let live: AsyncIterableIterator<WatchResult<object>> | undefined;
  let latest: IteratorResult<WatchResult<object>> | undefined;
  let sql: string | undefined;
  let isEnded = false;

  const source: RowSource = async (statement, args) => {
    if (statement === null)
      throw new BalsaError(
        "REFUSED",
        "a transaction's query cannot be watched; build it outside the transaction",
      );
    sql ??= statement.source;
    if (sql !== statement.source)
      throw new BalsaError(
        "INVALID_ARGUMENT",
        "the query was changed while it was watched; build a new query for each use",
      );
    if (isEnded) return [];
    live ??= statement.with(options).watch(args);
    latest ??= await live.next();
    isEnded ||= latest.done === true;
    return latest.value?.rows ?? [];
  };

  function end(): void {
    isEnded = true;
    void live?.return?.();
  }

  async function* generate(): AsyncGenerator<OrmWatchResult<T>, void> {
    try {
      while (latest?.done !== true) {
        const rows = await execute(source);
        if (isEnded) return;
        if (live === undefined || latest === undefined) throw notWatchable();
        const { node, index, lagMs } = latest.value;
        yield { rows, node, index, lagMs };
        // This waits outside the ORM, which would hold a connection and log a slow query.
        latest = await live.next();
      }
    } catch (error) {
      // Only the first run's error passes through the ORM, so it is unwrapped to match the later
      // ones.
      if (!isEnded) throwWithCaller(findDatabaseError(error) ?? error);
    } finally {
      end();
    }
  }

  return interruptible(generate(), end);
}

export function notWatchable(): BalsaError {
  const message =
    "watch expects a query of an ORM that uses Balsa's adapter: pass it without await, execute() or all()";
  return new BalsaError("INVALID_ARGUMENT", message);
}
