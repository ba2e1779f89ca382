/**
 * A pool of reader processes that execute queries.
 *
 * - Short queries are sent in batches to the least busy reader.
 * - A long query gets a reader to itself, and the queries behind it move to another reader.
 * - A query that overruns its deadline or keeps running after cancellation is stopped by killing
 *   its reader.
 * - If queries are waiting and no reader is free, another process is started, up to `readersMax`.
 *   At that limit, readers are reclaimed from old streams and from streams with slow clients.
 * - If the readers use too much memory together, some are stopped, and their queries wait for the
 *   remaining ones.
 * - Users are served round-robin. If a user has to wait, a reader is reclaimed from a user who
 *   occupies more readers.
 */

import { availableParallelism } from "node:os";
import { databaseOfUser, databaseUser } from "../../../model/database-tokens.ts";
import { type Failure, failure, toFailure } from "../../../model/errors.ts";
import { limitExceeded, wasSmall } from "../../../model/limits.ts";
import { overloaded } from "../../../model/overload.ts";
import type {
  Engine,
  QuerySink,
  ReaderLimits,
  Readers,
  RunningQuery,
  StepAnswer,
  UnfinishedQuery,
} from "../../../ports/engine.ts";
import { backoffMs } from "../../../std/backoff.ts";
import { EventCounter } from "../../../std/metrics.ts";
import { decodeFailure } from "../../../wire/failure-codec.ts";
import { STEP_ANSWER } from "../../shared/ipc/pipe-messages.ts";
import type { ChildSupply } from "../children/child-supply.ts";
import { PooledQuery, type QueryOwner } from "./pooled-query.ts";
import { QueryQueue } from "./query-queue.ts";
import { ReaderClient, type ReaderEvents } from "./reader-client.ts";

export interface ReaderPoolOptions {
  readonly supply: ChildSupply;
  readonly untrusted?: Engine["untrusted"];
  readonly readersMin: number;
  readonly readersMax: number;
  /**
   * Maximum number of queries per user that may wait for a reader. Further queries fail with
   * OVERLOADED.
   */
  readonly waitingMax: number;
  /** A stream that reaches this age is aborted if other queries are waiting for a reader. */
  readonly snapshotMsMax: number;
  /** Maximum memory that a reader may use while it executes a query. */
  readonly memoryBytes: number;
  /** Maximum memory of all readers together. A single reader is limited only by `memoryBytes`. */
  readonly totalMemoryBytes: number;
  databaseBytes(): number;
}

/** The interval between checks while queries are running. */
const TICK_MS = 5;
/** Once a query has run this long, the queries behind it are moved to other readers. */
const LONG_MS = 10;
/** Another reader is started once queries have waited for this long. */
const GROW_MS = 50;
/** How long a slow client's stream may keep its reader while other queries are waiting. */
const PAUSED_MS_MAX = 1_000;
/** How long reads wait before a reader is reclaimed from a user who has more than a fair share. */
const RECLAIM_MS = 1_000;
/** Readers beyond the minimum exit after being idle for this long. */
const IDLE_MS_MAX = 30_000;
/** How long the pool stays smaller after its readers have used too much memory together. */
const REDUCED_MS = 5_000;
/** The part of a reader's resident memory that is program code, which all processes share. */
const SHARED_BYTES = 32 * 1024 * 1024;
/**
 * The private memory of a reader that has only run short queries, and has therefore not reported
 * its memory use.
 */
const IDLE_BYTES = 32 * 1024 * 1024;
/**
 * How long a token's reads wait after a kill. Otherwise one tenant could keep all readers
 * restarting.
 */
const DELAY_MS = 2_000;
const RESTART_MS_MAX = 5_000;
const CLOSE_MS_MAX = 1_000;
/** A query fails once this many readers have died while it was assigned to them. */
const ATTEMPTS_MAX = 3;
/** Waiting queries fail after this many consecutive failures to start a reader. */
const FAILED_STARTS_MAX = 3;

export class ReaderPool implements Readers, QueryOwner, ReaderEvents {
  readonly #options: ReaderPoolOptions;
  readonly #readers = new Set<ReaderClient>();
  /** The tokens whose reads wait, because one of them has just made the pool kill a reader. */
  readonly #delayed = new Set<string>();
  readonly #waiting = new QueryQueue(
    (user) => this.#occupiedBy(user).length,
    (query) =>
      this.#delayed.has(query.user) ||
      this.#confinement(query.user)?.every((reader) => !reader.accepts(query)) === true,
  );
  /** When the queue was last empty, or the set of readers last changed. */
  #pressedSinceMs = 0;
  /** A temporary limit on the number of readers; see `#shareMemory`. */
  #reduced = { readersMax: 0, untilMs: 0 };
  #state: "new" | "open" | "suspended" | "closed" = "new";
  #failedStarts = 0;
  #lastExit: string | null = null;
  #tickTimer: NodeJS.Timeout | null = null;
  #restartTimer: NodeJS.Timeout | null = null;
  #idleTimer: NodeJS.Timeout | null = null;
  /** Counts the processes that were replaced, by cause. */
  readonly restarts = new EventCounter(["memory", "deadline", "crash"]);
  /**
   * The number of processes that have not exited yet, including those that were removed from the
   * pool.
   */
  #processes = 0;
  #onClosed: (() => void) | null = null;
  #onSuspended: (() => void) | null = null;

  constructor(options: ReaderPoolOptions) {
    this.#options = options;
  }

  get pids(): readonly number[] {
    return [...this.#readers].map((reader) => reader.pid);
  }

  /** Starts the readers, once the database file exists. This is idempotent. */
  start(): void {
    if (this.#state !== "new" && this.#state !== "suspended") return;
    this.#state = "open";
    this.#startMissing();
    this.#idleTimer ??= setInterval(() => this.#shrink(), IDLE_MS_MAX / 2).unref();
  }

  /**
   * Stops all processes before the database file is replaced, and then calls `done`.
   * Queries that have already returned rows fail. All others wait for the next `start`.
   */
  suspend(done: () => void): void {
    this.#onSuspended = done;
    if (this.#state !== "closed") this.#state = "suspended";
    for (const reader of this.#state === "closed" ? [] : this.#readers) {
      const queries = this.#remove(reader, "the database file is being replaced");
      for (const query of queries) {
        if (query.started) query.fail(tooOld("the node installed a newer database file"));
      }
    }
    setImmediate(() => this.#notifyIfEmpty());
  }

  /** Aborts all streams, because their snapshots prevent the WAL from being reset. */
  releaseSnapshots(): void {
    for (const reader of this.#readers) {
      if (!reader.isStreaming) continue;
      this.#endStream(reader, tooOld("it kept the write-ahead log from shrinking for too long"));
    }
  }

  /**
   * Aborts the long reads of these databases' tokens, because all databases would wait for the
   * checkpoint of a huge WAL.
   */
  endTokenReads(databases: readonly string[]): void {
    for (const reader of [...this.#readers]) {
      if (!reader.isOccupied || !databases.includes(databaseOfUser(reader.user) ?? "")) continue;
      this.#endStream(reader, tooOld("its database's write-ahead log has grown too large"));
    }
  }

  /** Makes the readers close the files of dropped databases, whose space is not returned before. */
  closeDropped(): void {
    if (this.#state === "open") for (const reader of this.#readers) reader.closeDropped();
  }

  query(statement: Uint8Array, limits: ReaderLimits, sink: QuerySink): RunningQuery {
    const { database } = limits;
    // Any read of an untrusted database may run a tenant's view.
    const isUntrusted = database !== undefined && this.#options.untrusted?.has(database) === true;
    const charged = isUntrusted ? { ...limits, user: databaseUser(database) } : limits;
    const query = new PooledQuery(statement, charged, { sink, owner: this });
    const refusal = this.#refusal(query.user);
    if (refusal !== null) {
      setImmediate(() => query.fail(refusal));
      return query;
    }
    this.#waiting.add(query);
    this.#dispatch();
    return query;
  }

  readStep(bytes: Uint8Array): StepAnswer {
    const rest = bytes.subarray(1);
    return bytes[0] === STEP_ANSWER.result ? { result: rest } : { failure: decodeFailure(rest) };
  }

  queries(): UnfinishedQuery[] {
    const waits = ({ sink }: PooledQuery) => ({ sink, state: "waiting", blocks: 0 }) as const;
    const waiting = this.#waiting.toArray();
    const blocked = waiting.filter(({ isHeld }) => !isHeld).length;
    const sent = [...this.#readers].flatMap(({ queries, running, isPaused, isOccupied }) =>
      queries.map((query): UnfinishedQuery => {
        if (query !== running) return waits(query);
        const state = isPaused ? "idle" : "running";
        return { sink: query.sink, state, blocks: isOccupied ? blocked : 0 };
      }),
    );
    return [...sent, ...waiting.map(waits)];
  }

  grow(): boolean {
    if (this.#state !== "open" || this.#failedStarts > 0) return false;
    const readers = [...this.#readers];
    const nowMs = performance.now();
    if (readers.some(({ isReady, warmUp }) => !isReady || warmUp.isInProgress(nowMs))) return true;
    if (readers.length >= this.#readersMax) return false;
    // Having more readers than CPUs does not make short queries faster.
    const isUseful =
      readers.length < availableParallelism() || readers.every((reader) => reader.isOccupied);
    if (isUseful) this.#startReader();
    return isUseful;
  }

  databaseBytes(): number {
    return this.#options.databaseBytes();
  }

  close(done: () => void): void {
    if (this.#state === "closed") {
      setImmediate(done);
      return;
    }
    this.#state = "closed";
    for (const timer of [this.#tickTimer, this.#restartTimer, this.#idleTimer]) {
      if (timer !== null) clearTimeout(timer);
    }
    const unanswered = this.#waiting.drain();
    for (const reader of this.#readers) {
      reader.close();
      unanswered.push(...reader.takeBackAll());
    }
    setImmediate(() => {
      for (const query of unanswered) query.fail(failure("CLOSED", "the node is closing"));
    });
    const killTimer = setTimeout(() => {
      for (const reader of this.#readers) reader.kill("did not close in time");
    }, CLOSE_MS_MAX);
    this.#onClosed = () => {
      clearTimeout(killTimer);
      this.#options.supply.close(done);
    };
    setImmediate(() => this.#notifyIfEmpty());
  }

  // --- events of queries -------------------------------------------------------------------------

  fetched(query: PooledQuery): void {
    for (const reader of this.#readers) reader.fetch(query);
  }

  stepped(query: PooledQuery, batch: Uint8Array): void {
    for (const reader of this.#readers) reader.step(query, batch);
  }

  cancelled(query: PooledQuery): void {
    if (query.isWaiting) return this.#waiting.remove(query);
    for (const reader of this.#readers) if (reader.cancel(query)) return;
  }

  runningMs(query: PooledQuery): number {
    return Math.max(0, ...[...this.#readers].map((reader) => reader.runningMs(query)));
  }

  released(query: PooledQuery): void {
    this.#waiting.rejoin(query);
    this.#dispatch();
  }

  // --- events of readers -------------------------------------------------------------------------

  ready(): void {
    this.#failedStarts = 0;
    this.#pressedSinceMs = performance.now();
    this.#dispatch();
  }

  progressed(): void {
    if (this.#waiting.size > 0) this.#dispatch();
  }

  /**
   * Enforces the memory limit. The first time, the query is retried in isolation if earlier
   * queries may have used the memory.
   */
  memoryUsed(reader: ReaderClient): void {
    const { running: query, memoryBytes: bytes } = reader;
    const { memoryBytes } = this.#options;
    if (query !== null) query.leastMemoryBytes = Math.min(query.leastMemoryBytes, bytes);
    if (query === null || bytes <= memoryBytes) return this.#shareMemory();
    query.attempts += 1;
    if (query.started || query.attempts > 1 || wasSmall(query.leastMemoryBytes, memoryBytes)) {
      const subject = `the process that executed the read (${bytes} bytes of memory)`;
      query.fail(toFailure(limitExceeded("memoryBytes", memoryBytes, subject, "read less data")));
    } else query.alone = true;
    this.#delay(reader.user);
    this.#stop(reader, "memory", "its query used too much memory");
  }

  exited(reader: ReaderClient, reason: string): void {
    this.#processes -= 1;
    if (this.#readers.delete(reader) && this.#state !== "closed") this.#crashed(reader, reason);
    this.#notifyIfEmpty();
  }

  /** Moves the queries that are waiting behind a long-running query to other readers. */
  redistribute(reader: ReaderClient): void {
    const queries = reader.takeBackWaiting();
    if (!reader.isCertain) for (const query of queries) query.alone = true;
    this.#waiting.putBack(queries);
    this.#dispatch();
  }

  // --- queries -----------------------------------------------------------------------------------

  #refusal(user: string): Failure | null {
    if (this.#state === "closed") return failure("CLOSED", "the node is closing");
    if (this.#state === "new") {
      return failure("UNAVAILABLE", "the database has not been opened yet; try again");
    }
    if (this.#failedStarts >= FAILED_STARTS_MAX) return this.#noReader();
    const { waitingMax } = this.#options;
    if (this.#waiting.sizeOf(user) < waitingMax) return null;
    return overloaded("pendingReads", waitingMax);
  }

  #noReader(): Failure {
    return failure("UNAVAILABLE", `no reader process can be started: ${this.#lastExit}`);
  }

  /** Sends waiting queries to readers, in order. */
  #dispatch(): void {
    if (this.#state !== "open") return;
    let query = this.#waiting.first();
    for (; query !== null; query = this.#waiting.first()) {
      const reader = this.#leastBusy(query);
      if (reader === null) break;
      this.#waiting.shift();
      reader.send(query);
    }
    if (query === null) this.#pressedSinceMs = performance.now();
    else this.#makeRoom(query.user);
    this.#tickTimer ??= setTimeout(() => this.#tick(), TICK_MS).unref();
  }

  /**
   * Picks the least busy reader. The oldest readers are preferred, so that surplus readers become
   * idle and exit.
   */
  #leastBusy(query: PooledQuery): ReaderClient | null {
    let best: ReaderClient | null = null;
    for (const reader of this.#confinement(query.user) ?? this.#readers) {
      if (!reader.accepts(query)) continue;
      if (reader.isGathering) return reader;
      if (best === null || reader.inFlight < best.inFlight) best = reader;
    }
    return best;
  }

  /**
   * A tenant's token must leave one reader to the others.
   * @returns its readers if it may use no further one, or null
   */
  #confinement(user: string): ReaderClient[] | null {
    if (databaseOfUser(user) === null) return null;
    const countMax = this.#readersMax - 1;
    // A paused stream does not count, because its client may be waiting for this read, and
    // `#makeRoom` can end it.
    const own = [...this.#readers].filter((reader) => reader.serves(user) && !reader.isPaused);
    return countMax === 0 || own.length < countMax ? null : own;
  }

  #tick(): void {
    this.#tickTimer = null;
    const nowMs = performance.now();
    const busy = [...this.#readers].filter(({ inFlight }) => inFlight > 0);
    for (const reader of busy) this.#check(reader, nowMs);
    if (busy.length > 0 || this.#waiting.first() !== null) this.#dispatch();
  }

  #check(reader: ReaderClient, nowMs: number): void {
    reader.pokeIfSilent(nowMs, TICK_MS);
    const ranMs = reader.ranMs(nowMs);
    if (ranMs > reader.deadlineMs) {
      // If this thread was delayed, the response may simply be unread, so only the second check is
      // reliable.
      if (reader.isOverdue) this.#stopOverdue(reader, ranMs);
      reader.isOverdue = true;
      return;
    }
    if (ranMs > LONG_MS && !reader.isOccupied && reader.isCertain) {
      reader.isStalled = true;
      this.redistribute(reader);
    }
  }

  #stopOverdue(reader: ReaderClient, ranMs: number): void {
    this.#delay(reader.user);
    const query = reader.running;
    if (query === null) return this.#stop(reader, "deadline", "it did not stop a cancelled query");
    const { deadlineMs } = query;
    const ran = Math.round(ranMs);
    const message =
      `the read was stopped after it had run for ${ran} ms; its deadline is ${deadlineMs} ms, the lower of ` +
      "the client's (deadlineMs, --deadline-ms) and the node's (readDeadlineMs, balsa serve --read-deadline-ms)";
    const facts = { ranMs: String(ran), deadlineMs: String(deadlineMs) };
    query.fail(failure("DEADLINE_EXCEEDED", message, "not-applied", facts));
    this.#stop(reader, "deadline", "its query ran past the deadline");
  }

  #endStream(reader: ReaderClient, reason: Failure): void {
    const query = reader.running;
    if (query === null) return;
    reader.cancel(query);
    query.fail(reason);
  }

  // --- processes ---------------------------------------------------------------------------------

  get #readersMax(): number {
    const { readersMax, untilMs } = this.#reduced;
    return performance.now() < untilMs ? readersMax : this.#options.readersMax;
  }

  /**
   * Stops readers while all of them together use too much memory, and keeps the pool smaller for a
   * while. It chooses the reader that loses the least work, so the oldest query finishes. A stream
   * comes last, because it cannot be retried.
   */
  #shareMemory(): void {
    const readers = [...this.#readers];
    const privateBytes = (each: ReaderClient) =>
      Math.max(IDLE_BYTES, each.memoryBytes - SHARED_BYTES);
    const bytes = readers.reduce((sum, each) => sum + privateBytes(each), SHARED_BYTES);
    if (readers.length < 2 || bytes <= this.#options.totalMemoryBytes) return;
    const nowMs = performance.now();
    const loss = (each: ReaderClient) => {
      if (each.isStreaming) return Number.MAX_VALUE;
      return each.inFlight > 0 ? each.ranMs(nowMs) : -each.memoryBytes;
    };
    const reader = readers.reduce((a, b) => (loss(b) <= loss(a) ? b : a));
    const why = "the reads on this node used too much memory together";
    if (reader.isStreaming) reader.running?.fail(tooOld(why));
    this.#reduced = { readersMax: readers.length - 1, untilMs: nowMs + REDUCED_MS };
    this.#stop(reader, "memory", why);
    if (this.#readers.size < readers.length) this.#shareMemory();
  }

  /**
   * Kills a reader in order to stop its running query. Its other queries are retried on other
   * readers.
   */
  #stop(reader: ReaderClient, cause: "memory" | "deadline", why: string): void {
    this.restarts.add(cause);
    this.#options.supply.logger.warn({ pid: reader.pid, why }, "killing a reader process");
    this.#remove(reader, why);
    this.#startMissing();
    this.#dispatch();
  }

  #delay(user: string): void {
    if (databaseOfUser(user) === null || this.#delayed.has(user)) return;
    this.#delayed.add(user);
    setTimeout(() => {
      this.#delayed.delete(user);
      this.#dispatch();
    }, DELAY_MS).unref();
  }

  /**
   * Kills a reader and returns its queries. Those that have not returned rows yet wait for another
   * reader.
   */
  #remove(reader: ReaderClient, why: string): PooledQuery[] {
    this.#readers.delete(reader);
    const queries = reader.takeBackAll();
    this.#waiting.putBack(queries.filter((query) => !query.ended && !query.started));
    reader.kill(why);
    return queries;
  }

  #crashed(reader: ReaderClient, reason: string): void {
    this.restarts.add("crash");
    this.#options.supply.logger.warn({ pid: reader.pid, reason }, "a reader process died");
    this.#lastExit = reason;
    if (reader.isReady) this.#retryQueries(reader, reason);
    else this.#failedStarts += 1;
    if (this.#failedStarts >= FAILED_STARTS_MAX) {
      for (const query of this.#waiting.drain()) query.fail(this.#noReader());
    }
    this.#startMissing();
    this.#dispatch();
  }

  /**
   * Retries the queries of a reader that crashed, except for a query that has crashed a reader
   * twice.
   * If it is unclear which query was running, each is retried in isolation.
   */
  #retryQueries(reader: ReaderClient, reason: string): void {
    const { isCertain, running } = reader;
    const retried: PooledQuery[] = [];
    for (const query of reader.takeBackAll()) {
      query.attempts += 1;
      const isCause = query === running && (isCertain || query.alone);
      const isRepeated = isCause && query.attempts > 1;
      if (isRepeated || query.started || query.attempts >= ATTEMPTS_MAX) {
        const message = `the reader process died while it ran this query: ${reason}`;
        query.fail(failure(isRepeated ? "PROCESS_CRASHED" : "UNAVAILABLE", message));
      } else {
        query.alone = isCause || !isCertain;
        retried.push(query);
      }
    }
    this.#waiting.putBack(retried);
  }

  /** Starts readers up to the minimum, with exponential backoff after a failed start. */
  #startMissing(): void {
    if (this.#state !== "open" || this.#restartTimer !== null) return;
    const readersMin = Math.min(this.#options.readersMin, this.#readersMax);
    if (this.#failedStarts === 0) {
      while (this.#readers.size < readersMin) this.#startReader();
    } else if (this.#readers.size < readersMin) {
      const delayMs = backoffMs(50, this.#failedStarts, RESTART_MS_MAX);
      this.#restartTimer = setTimeout(() => {
        this.#restartTimer = null;
        if (this.#state === "open") this.#startReader();
      }, delayMs).unref();
    }
  }

  /**
   * Starts a reader if queries have waited long enough. If the pool is at its maximum size, aborts
   * a paused stream instead.
   */
  #makeRoom(user: string): void {
    const nowMs = performance.now();
    if (nowMs - this.#pressedSinceMs < GROW_MS || this.#failedStarts > 0) return;
    if (this.grow() || this.#readers.size < this.#readersMax) return;
    this.#endPausedStream(nowMs);
    this.#endOldStream(nowMs);
    this.#reclaimFor(user, nowMs);
  }

  /**
   * Aborts the stream that has been waiting longest for its client, beyond the time limit, among
   * the heaviest users.
   */
  #endPausedStream(nowMs: number): void {
    let longest: ReaderClient | null = null;
    const share = ({ running }: ReaderClient) => this.#occupiedBy(running?.user).length;
    const shareMax = Math.max(...[...this.#readers].map(share));
    for (const reader of this.#readers) {
      if (share(reader) < shareMax) continue;
      if (reader.pausedMs(nowMs) > (longest?.pausedMs(nowMs) ?? PAUSED_MS_MAX)) longest = reader;
    }
    if (longest === null) return;
    this.#pressedSinceMs = nowMs;
    const message =
      `the stream was not read for more than ${PAUSED_MS_MAX} ms while other reads waited for a reader ` +
      "(readersMax, --readers-max); read faster, paginate by key, or fetch all rows at once";
    this.#endStream(longest, failure("SNAPSHOT_TOO_OLD", message));
  }

  #endOldStream(nowMs: number): void {
    const { snapshotMsMax } = this.#options;
    const old = [...this.#readers].find((reader) => reader.snapshotMs(nowMs) > snapshotMsMax);
    if (old === undefined || nowMs - this.#pressedSinceMs < GROW_MS) return;
    this.#pressedSinceMs = nowMs;
    const why = `the stream held it for over ${snapshotMsMax} ms (snapshotMsMax, --snapshot-ms-max) while other reads waited`;
    this.#endStream(old, tooOld(why, { snapshotMsMax: String(snapshotMsMax) }));
  }

  /**
   * Aborts one query belonging to the user who occupies the most readers, if that user has at least
   * two more readers than the waiting `user`.
   */
  #reclaimFor(user: string, nowMs: number): void {
    const readers = [...this.#readers];
    if (nowMs - this.#pressedSinceMs < RECLAIM_MS || !readers.every(({ isOccupied }) => isOccupied))
      return;
    const most = readers
      .map(({ running }) => this.#occupiedBy(running?.user))
      .reduce((a, b) => (b.length > a.length ? b : a), []);
    const reader = most.at(-1);
    if (reader === undefined || most.length < this.#occupiedBy(user).length + 2) return;
    this.#pressedSinceMs = nowMs;
    reader.running?.fail(overloaded("readersMax", this.#options.readersMax));
    this.#stop(reader, "deadline", "another user needed a reader");
  }

  #occupiedBy(user: string | undefined): ReaderClient[] {
    return [...this.#readers].filter(
      ({ isOccupied, running }) => isOccupied && running?.user === user,
    );
  }

  #startReader(): void {
    const reader = new ReaderClient(this.#options.supply, this);
    this.#readers.add(reader);
    this.#processes += 1;
    reader.start();
  }

  /** Returns the pool to its minimum size, as far as its readers are idle. */
  #shrink(): void {
    this.#startMissing();
    const nowMs = performance.now();
    for (const reader of this.#readers) {
      if (this.#readers.size <= this.#options.readersMin) return;
      if (!reader.isReady || reader.idleMs(nowMs) < IDLE_MS_MAX) continue;
      this.#readers.delete(reader);
      reader.close();
    }
  }

  #notifyIfEmpty(): void {
    if (this.#processes > 0) return;
    const [suspended, closed] = [this.#onSuspended, this.#onClosed];
    this.#onClosed = null;
    this.#onSuspended = null;
    suspended?.();
    closed?.();
  }
}

function tooOld(why: string, facts: { readonly [name: string]: string } = {}): Failure {
  const message = `the snapshot was released: ${why}; read faster, or paginate by key`;
  return failure("SNAPSHOT_TOO_OLD", message, "not-applied", facts);
}
