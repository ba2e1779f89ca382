/**
 * Live queries: a loop that runs a query and then waits for its tables to change
 * (docs/decisions/reads.md#live-queries).
 */

import { databaseNameOf } from "../../model/databases.ts";
import { type BalsaCode, BalsaError, SqlError } from "../../model/errors.ts";
import { isFault } from "../../model/sqlite-codes.ts";
import type { StatementWithArgs } from "../../model/statement.ts";
import type { Row } from "../../model/value.ts";
import { clearTimeout, performance, setTimeout } from "../../std/timers.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import { NO_BYTES } from "../../wire/codec.ts";
import { decodeChunkTables } from "../../wire/result-codec.ts";
import { encodeStatement } from "../../wire/statement-codec.ts";
import { onAbort } from "../call/on-abort.ts";
import { pauseMs as backoffMs } from "../call/retry.ts";
import type { Served } from "../call/served.ts";
import { ChangeCall, WatchedRowsCall } from "../call/watch-call.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { type ClusterLink, currentLink } from "../routing/cluster-link.ts";
import { observe } from "../tracking/diagnostics.ts";

/** One result of a live query. */
export interface WatchResult<R> extends Served {
  /** Names of the columns, in order. */
  readonly columns: readonly string[];
  /** The declared column types, as in `QueryResult`. */
  readonly types: readonly (string | null)[];
  readonly rows: R[];
}

/**
 * The query runs again after this long without a notification, because it may depend on something
 * other than tables.
 */
const REFRESH_MS = 30_000;
/** The pause after a run, as a multiple of its cost. */
const PAUSE_FACTOR = 4;
const PAUSE_MS_MAX = 10_000;
/** A shorter pause is not worth a request to measure the query's cost. */
const SHORT_PAUSE_MS = 20;
/**
 * How long transient errors are retried. The watch then ends, so that an outage does not look like
 * an unchanged result.
 */
const OUTAGE_MS_MAX = 60_000;
/** The polling interval while the user has too many watches on the node. */
const LIMIT_POLL_MS = 1_000;

const TRIVIAL: StatementWithArgs = { sql: "SELECT 1", args: [] };

/** A call retries the other transient errors by itself, until its deadline. */
const TRANSIENT_CODES: ReadonlySet<BalsaCode> = new Set<BalsaCode>([
  "DEADLINE_EXCEEDED",
  "OVERLOADED",
  "NO_SPACE",
  "SNAPSHOT_TOO_OLD",
]);

export function watchQuery(
  client: Client,
  statement: StatementWithArgs,
  options: ResolvedCallOptions,
): AsyncIterableIterator<WatchResult<Row>> {
  const bytes = encodeStatement(statement, client.requestLimits, "watched");
  return untilStopped(client, options, (own) => new Watch(client, statement, bytes, own).results());
}

/**
 * Runs a loop until the caller leaves it, the client is closed, or the caller's signal aborts. Each
 * of these aborts the signal that the loop gets, but only the last one is an error.
 */
export function untilStopped<T>(
  client: Client,
  options: ResolvedCallOptions,
  run: (options: WatchOptions) => AsyncGenerator<T, void>,
): AsyncIterableIterator<T> {
  const stop = new AbortController();
  const end = (): void => stop.abort();
  const { signal } = options;

  async function* generate(): AsyncGenerator<T, void> {
    client.checkOpen(options);
    if (signal?.aborted === true) end();
    const unregister = signal === undefined ? null : onAbort(signal, end);
    client.watches.add(end);
    try {
      yield* run({ ...options, signal: stop.signal });
    } catch (error) {
      if (!stop.signal.aborted) throw error;
      if (signal?.aborted !== true) return;
      throw new BalsaError("CANCELLED", "the watch was cancelled", { cause: signal.reason });
    } finally {
      end();
      unregister?.();
      client.watches.delete(end);
    }
  }

  return interruptible(generate(), end);
}

/** Repeats a read while its errors are transient, for at most a minute. */
export async function throughOutage<T>(signal: AbortSignal, read: () => Promise<T>): Promise<T> {
  let failingSince: number | null = null;
  for (;;) {
    try {
      return await read();
    } catch (error) {
      failingSince ??= performance.now();
      const failingMs = performance.now() - failingSince;
      if (!isTransient(error) || failingMs >= OUTAGE_MS_MAX) throw error;
      await pause(backoffMs(failingMs), signal);
    }
  }
}

/**
 * Waits until one of the tables may have changed after an index in the log of `link`.
 * @param failsAtLimit whether the node's limit on watches is an error. Otherwise it polls
 */
export async function waitForChange(
  client: Client,
  options: WatchOptions,
  { tables, after, link }: { tables: string[]; after: number; link: ClusterLink | undefined },
  failsAtLimit = false,
): Promise<Change> {
  const own = { ...options, deadlineMs: REFRESH_MS };
  const call = client.readWith(ChangeCall, NO_BYTES, own, { watch: { tables, after } }, link);
  try {
    await call.promise;
    return { index: call.served?.index ?? 0, isInterrupted: false };
  } catch (error) {
    if (hasCode(error, "LIMIT_EXCEEDED") && !failsAtLimit)
      await pause(LIMIT_POLL_MS, options.signal);
    else if (!isTransient(error)) throw error;
    return { index: 0, isInterrupted: call.lastFailure !== null };
  }
}

/** Makes `return` and `throw` call `end` immediately. */
export function interruptible<T>(
  iterator: AsyncGenerator<T, void>,
  end: () => void,
): AsyncIterableIterator<T> {
  // A generator would queue these calls behind a pending `next`, which waits for a change that may
  // never come.
  for (const name of ["return", "throw"] as const) {
    const finish = iterator[name].bind(iterator);
    iterator[name] = (value: undefined) => {
      end();
      return finish(value);
    };
  }
  return iterator;
}

export type WatchOptions = ResolvedCallOptions & { readonly signal: AbortSignal };

interface Run {
  readonly result: WatchResult<Row>;
  readonly link: ClusterLink;
  readonly encoded: Buffer;
  readonly durationMs: number;
}

/** The outcome of a wait. */
interface Change {
  /** The index that the next result must reflect, or 0 if there is none. */
  readonly index: number;
  /** Whether a node rejected the wait or was lost. */
  readonly isInterrupted: boolean;
}

class Watch {
  readonly #client: Client;
  readonly #statement: StatementWithArgs;
  readonly #bytes: Uint8Array;
  readonly #options: WatchOptions;
  /** The index that the next result must reflect. */
  #after = 0;
  /** The cluster that `#after` refers to. It changes when the database moves. */
  #link: ClusterLink | undefined;

  constructor(
    client: Client,
    statement: StatementWithArgs,
    bytes: Uint8Array,
    options: WatchOptions,
  ) {
    this.#client = client;
    this.#statement = statement;
    this.#bytes = bytes;
    this.#options = options;
  }

  /** Yields each distinct result, and ends only by throwing. */
  async *results(): AsyncGenerator<WatchResult<Row>, never> {
    let run = await this.#run(this.#options);
    let previous: Omit<Run, "result" | "link"> | null = null;
    for (;;) {
      const { result, link, encoded, durationMs } = run;
      const endedAt = performance.now();
      this.#after = Math.max(link === this.#link ? this.#after : 0, result.index);
      this.#link = link;
      // The wait starts before the result is consumed, so that watches reach the node's limit in
      // the order of their creation.
      const wait = { tables: decodeChunkTables(encoded), after: this.#after, link };
      const waiting: Promise<Change> = waitForChange(
        this.#client,
        this.#options,
        wait,
        previous === null,
      );
      waiting.catch(() => {});
      if (previous === null || !encoded.equals(previous.encoded)) yield result;
      const { index, isInterrupted } = await waiting;
      this.#after = Math.max(this.#after, index);
      // A single slow run is more likely to be caused by a failover than by an expensive query.
      await this.#throttle(endedAt, Math.min(durationMs, previous?.durationMs ?? 0));
      previous = { encoded, durationMs };
      run = await this.#rerun(isInterrupted);
    }
  }

  /**
   * Runs the query again. When in doubt, it uses a linearizable read, whose rows or error are never
   * older than the last result, and which fails on a node that is cut off.
   */
  async #rerun(isInDoubt: boolean): Promise<Run> {
    const options = this.#options;
    try {
      const run = isInDoubt ? null : await this.#run(options);
      if (run !== null && run.link === this.#link && run.result.index >= this.#after) return run;
    } catch (error) {
      const mayBeOld = options.consistency === "stale" && !hasCode(error, "CANCELLED");
      if (!mayBeOld && !isTransient(error)) throw error;
    }
    return throughOutage(options.signal, () =>
      this.#run({ ...options, consistency: "linearizable" }),
    );
  }

  #run(options: WatchOptions): Promise<Run> {
    return this.#timed(() =>
      observe(options, "query", [this.#statement], (observed) =>
        this.#client.readWith(WatchedRowsCall, this.#bytes, observed).result(),
      ),
    );
  }

  /** Starts a read once the client has a free slot, and measures its duration. */
  async #timed(read: () => ReturnType<WatchedRowsCall["result"]>): Promise<Run> {
    const { watchRuns } = this.#client.routes.linkOf(this.#options);
    const database = databaseNameOf(this.#options);
    const acquired = watchRuns.acquire(database);
    try {
      await untilAborted(acquired, this.#options.signal);
      const startedAt = performance.now();
      const { call, ...run } = await read();
      return { ...run, link: currentLink(call), durationMs: performance.now() - startedAt };
    } finally {
      void acquired.then(() => watchRuns.release(database));
    }
  }

  /**
   * Pauses in proportion to the query's cost: its duration minus that of a trivial query with the
   * same delays.
   */
  async #throttle(endedAt: number, durationMs: number): Promise<void> {
    const leftMs = (costMs: number) =>
      endedAt + Math.min(PAUSE_FACTOR * costMs, PAUSE_MS_MAX) - performance.now();
    let overheadMs = 0;
    if (leftMs(durationMs) > SHORT_PAUSE_MS) {
      const bytes = encodeStatement(TRIVIAL, this.#client.requestLimits);
      const read = () => this.#client.readWith(WatchedRowsCall, bytes, this.#options).result();
      overheadMs = await this.#timed(read).then(
        (run) => run.durationMs,
        () => 0,
      );
    }
    await pause(leftMs(durationMs - overheadMs), this.#options.signal);
  }
}

function hasCode(error: unknown, code: BalsaCode): boolean {
  return error instanceof BalsaError && error.code === code;
}

/**
 * Whether the error may be caused by the current state of the cluster or the client, rather than by
 * the query.
 */
export function isTransient(error: unknown): boolean {
  if (error instanceof SqlError) return isFault(error.code);
  return error instanceof BalsaError && TRANSIENT_CODES.has(error.code);
}

/** Resolves after the delay, or as soon as the signal aborts. */
export async function pause(delayMs: number, signal: AbortSignal): Promise<void> {
  if (delayMs < 1) return;
  let timer: NodeJS.Timeout | undefined;
  const elapsed = new Promise<void>((resolve) => {
    timer = setTimeout(resolve, delayMs);
  });
  await untilAborted(elapsed, signal);
  clearTimeout(timer);
}

/** Resolves with the promise, or as soon as the signal aborts. */
async function untilAborted(promise: Promise<void>, signal: AbortSignal): Promise<void> {
  if (signal.aborted) return;
  const { promise: first, resolve } = withResolvers<void>();
  const unregister = onAbort(signal, resolve);
  void promise.then(resolve);
  await first;
  unregister();
}
