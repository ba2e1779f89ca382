/** Live queries: a loop that runs a query and then waits for its tables to change (docs/decisions/live-queries.md). */

import { BalsaError } from "../model/errors.ts";
import type { StatementWithArgs } from "../model/statement.ts";
import type { Row } from "../model/value.ts";
import { clearTimeout, performance, setTimeout } from "../std/timers.ts";
import { decodeChunkTables } from "../wire/result-codec.ts";
import { encodeStatement } from "../wire/statement-codec.ts";
import type { Client } from "./client.ts";
import type { Served } from "./connection/served.ts";
import { ChangeCall, WatchedRowsCall } from "./connection/watch-call.ts";
import { observe } from "./diagnostics.ts";
import { onAbort } from "./on-abort.ts";
import type { ResolvedCallOptions } from "./options.ts";

/** One result of a live query. */
export interface WatchResult<R> extends Served {
  /** Names of the columns, in order. */
  readonly columns: readonly string[];
  /** The declared column types, as in `QueryResult`. */
  readonly types: readonly (string | null)[];
  readonly rows: R[];
}

/** The query runs again after this long without a notification, because it may depend on something other than tables. */
const REFRESH_MS = 30_000;
/** The pause after a run, as a multiple of its duration. */
const PAUSE_FACTOR = 4;
const PAUSE_MS_MAX = 10_000;
/** The polling interval on a node that runs version 0.1.0, which cannot wait for changes. */
const POLL_MS = 250;

const POLL: StatementWithArgs = { sql: "SELECT 1", args: [] };

export function watchQuery(
  client: Client,
  statement: StatementWithArgs,
  options: ResolvedCallOptions,
): AsyncIterableIterator<WatchResult<Row>> {
  const bytes = encodeStatement(statement, client.requestLimits, "watched");
  const stop = new AbortController();
  const end = (): void => stop.abort();
  const { signal } = options;

  async function* generate(): AsyncGenerator<WatchResult<Row>, void> {
    client.checkOpen(options);
    if (signal?.aborted === true) end();
    const unregister = signal === undefined ? null : onAbort(signal, end);
    client.watches.add(end);
    try {
      yield* results(client, statement, bytes, { ...options, signal: stop.signal });
    } catch (error) {
      if (!stop.signal.aborted) throw error;
      if (signal?.aborted !== true) return;
      throw new BalsaError("CANCELLED", "the watch was cancelled", { cause: signal.reason });
    } finally {
      unregister?.();
      client.watches.delete(end);
    }
  }

  const iterator = generate();
  const finish = iterator.return.bind(iterator);
  // A generator would queue `return` behind a pending `next`, which waits for a change that may never come.
  iterator.return = (value) => {
    end();
    return finish(value);
  };
  return iterator;
}

type WatchOptions = ResolvedCallOptions & { readonly signal: AbortSignal };

/** Yields each distinct result, and ends only by throwing. */
async function* results(
  client: Client,
  statement: StatementWithArgs,
  bytes: Uint8Array,
  options: WatchOptions,
): AsyncGenerator<WatchResult<Row>, never> {
  const read = (given: ResolvedCallOptions) =>
    observe(given, "query", [statement], async (observed) => {
      const call = client.readWith(WatchedRowsCall, bytes, observed);
      return await call.result();
    });
  let after = 0;
  let previous: Buffer | null = null;
  let previousMs = 0;
  for (;;) {
    const startedAt = performance.now();
    let { result, encoded } = await read(options);
    if (result.index < after) {
      ({ result, encoded } = await read({ ...options, consistency: "session", atLeast: after }));
    }
    after = Math.max(after, result.index);
    const endedAt = performance.now();
    // A single slow run is more likely to be caused by a failover than by an expensive query.
    const pauseMs = Math.min(
      PAUSE_FACTOR * Math.min(endedAt - startedAt, previousMs),
      PAUSE_MS_MAX,
    );
    previousMs = endedAt - startedAt;
    if (previous === null || !encoded.equals(previous)) yield result;
    previous = encoded;
    after = Math.max(after, await nextChange(client, decodeChunkTables(encoded), after, options));
    await pause(endedAt + pauseMs - performance.now(), options.signal);
  }
}

/** Waits until the query should run again. Returns the index that its result must reflect, or 0 if there is none. */
async function nextChange(
  client: Client,
  tables: string[],
  after: number,
  options: WatchOptions,
): Promise<number> {
  const poll = encodeStatement(POLL, client.requestLimits);
  const call = client.readWith(
    ChangeCall,
    poll,
    { ...options, deadlineMs: REFRESH_MS },
    { tables, after },
  );
  try {
    const rows = await call.promise;
    if (rows.length > 0) await pause(POLL_MS, options.signal);
    return call.served?.index ?? 0;
  } catch (error) {
    if (error instanceof BalsaError && error.code === "DEADLINE_EXCEEDED") return 0;
    throw error;
  }
}

/** Resolves after the delay, or as soon as the signal aborts. */
async function pause(delayMs: number, signal: AbortSignal): Promise<void> {
  if (delayMs < 1 || signal.aborted) return;
  await new Promise<void>((resolve) => {
    const finish = (): void => {
      clearTimeout(timer);
      unregister();
      resolve();
    };
    const timer = setTimeout(finish, delayMs);
    const unregister = onAbort(signal, finish);
  });
}
