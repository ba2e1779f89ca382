/**
 * Describes the leader's requests and what each is waiting for, for `balsa activity`, the statement
 * statistics and the errors of writes that time out.
 */

import type { Failure } from "../../model/errors.ts";
import { type StatementSample, totalMsOf } from "../../model/statement-sample.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Listable } from "../listable.ts";
import { BlockingMeter } from "./blocking-meter.ts";
import type { Execution } from "./execution.ts";
import type { Loans } from "./loans.ts";
import type { LockWaits } from "./lock-waits.ts";
import type { LongWrites } from "./long-writes.ts";
import { type HoldingTransaction, queueTimeout, type WriteRequest } from "./write-request.ts";
import type { WriteScheduler } from "./write-scheduler.ts";
import { describeHolder, type WriterHolder } from "./writer-holder.ts";

export interface WriterActivityParts {
  readonly environment: Environment;
  readonly logger: Logger;
  readonly scheduler: WriteScheduler;
  readonly rowLocks: LockWaits;
  /** That of the writer. */
  readonly execution: Execution;
  readonly long: Pick<LongWrites, "requests" | "in" | "blockerOf">;
  readonly loans: Pick<Loans, "longWriteIn">;
  nowMs(): number;
  isLeading(): boolean;
  /** Returns the large transaction whose entries are being proposed, if any. */
  large(): WriteRequest | undefined;
  /** Returns the request's ID in `balsa activity`. */
  idOf(request: Listable): string;
}

/**
 * A blocking request is logged only after this long. If it has run for less, the timeouts are due
 * to a long queue.
 */
const LOG_HOLDER_AFTER_MS = 1_000;

export class WriterActivity {
  readonly blocking: BlockingMeter;
  readonly #parts: WriterActivityParts;
  #loggedHolderId: string | null = null;

  constructor(parts: WriterActivityParts) {
    const { scheduler, rowLocks, execution, nowMs } = parts;
    this.#parts = parts;
    this.blocking = new BlockingMeter({
      scheduler,
      rowLocks,
      executing: execution.requests,
      nowMs,
    });
  }

  /**
   * Lists the queued and executing requests. For a transaction step, the transaction itself is
   * listed.
   */
  requests(): (WriteRequest | HoldingTransaction)[] {
    const all = [
      ...this.#parts.execution.requests.toArray(),
      ...this.#parts.long.requests().map(({ request }) => request),
      ...this.#parts.scheduler.waiting(),
      ...this.#parts.rowLocks.waiting(),
    ];
    const large = this.#parts.large();
    if (large !== undefined) all.unshift(large);
    return all.map(({ whole }) => whole).filter(({ isOver }) => !isOver);
  }

  /** Lists the running requests and the open transactions. */
  holders(): WriterHolder[] {
    if (!this.#parts.isLeading()) return [];
    const aside = this.#parts.long.requests().map(({ request }) => request.whole);
    const all = new Set([this.#running, ...aside, ...this.#parts.scheduler.holders]);
    const sent = new Set(
      this.#parts.execution.requests.toArray().map(({ transaction }) => transaction),
    );
    const found = [...all].flatMap((each) => (each === null ? [] : this.#describe(each, sent)));
    return [...found, ...this.#parts.rowLocks.holders(new Set(this.requests()), all)];
  }

  /**
   * Returns what a request is waiting for: the transaction or long write in its database, or else
   * the running request.
   */
  blockerOf(request: WriteRequest | HoldingTransaction): WriterHolder["request"] | null {
    const { database } = request;
    const holder = this.#parts.scheduler.holderOf(database);
    const isBehind = holder !== null && holder !== request && holder.openedAtMs !== null;
    const inWriter = this.#parts.scheduler.isHeld(database) ? null : this.#running;
    const blocker =
      this.#parts.rowLocks.blockerOf(request) ??
      (isBehind ? holder : (this.#parts.long.blockerOf(request) ?? inWriter));
    return this.#parts.isLeading() && blocker !== request ? blocker : null;
  }

  /** Adds the time of a request that has failed while the writer is still executing it. */
  measureRunning({ cost, whole }: WriteRequest): void {
    const aside = this.#parts.long.requests().find(({ request }) => request.cost === cost);
    if (aside === undefined && this.#parts.execution.requests.first()?.cost !== cost) return;
    cost.unmeasuredMs = this.#parts.nowMs() - (aside?.sinceMs ?? this.#parts.execution.headSinceMs);
    cost.blockingMs += this.blocking.blockingMs(whole, cost.unmeasuredMs, aside === undefined);
  }

  get #running(): WriterHolder["request"] | null {
    const head = this.#parts.large() ?? this.#parts.execution.requests.first();
    return head?.whole ?? null;
  }

  /** @param sent the transactions that have a step in the writer */
  #describe(request: WriterHolder["request"], sent: ReadonlySet<unknown>): WriterHolder {
    const nowMs = this.#parts.environment.monotonicMs();
    const isHolder = "openedAtMs" in request && !this.#parts.rowLocks.has(request);
    const transaction = isHolder ? request : null;
    const aside = this.#parts.long.requests().find((each) => each.request.whole === request);
    const sinceMs = request === this.#running ? this.#parts.execution.headSinceMs : aside?.sinceMs;
    const heldMs = nowMs - (transaction?.openedAtMs ?? sinceMs ?? nowMs);
    const isIdle = transaction?.waiting.length === 0 && !sent.has(request);
    const state = sinceMs !== undefined ? "running" : isIdle ? "idle" : "waiting";
    const isAside = this.#parts.long.in(request.database) === request;
    return { request, heldMs, state, ...(isAside && { isAside }) };
  }

  /** Records the statements that the writer or a side writer has run for a request. */
  measured({ cost, whole }: WriteRequest, samples: StatementSample[], isInWriter: boolean): void {
    cost.executed(samples);
    cost.blockingMs += this.blocking.blockingMs(whole, totalMsOf(samples), isInWriter);
  }

  /** Notes which requests are keeping others waiting. Call this periodically. */
  observe(): void {
    for (const holder of [...this.#parts.scheduler.holders, ...this.#parts.rowLocks.transactions()])
      this.blocking.observe(holder, false);
    if (this.#running !== null) this.blocking.observe(this.#running, true);
  }

  /**
   * Builds the error for a write that timed out in the queue, naming the request that blocked it.
   */
  explainTimeout(request: WriteRequest): Failure {
    const error = queueTimeout();
    const blocker = this.blockerOf(request.whole);
    const holder = this.holders().find((each) => each.request === blocker);
    if (holder === undefined) {
      const { index } = this.#parts.loans.longWriteIn(request.database) ?? {};
      const why = `the leader is still applying a long write to its database (log entry ${index})`;
      return index === undefined ? error : { ...error, message: `${error.message}: ${why}` };
    }
    const id = this.#parts.idOf(holder.request);
    const held = describeHolder(id, holder);
    // Log the user and client once, because `balsa activity` shows them only while the request is
    // running.
    if (holder.heldMs >= LOG_HOLDER_AFTER_MS && id !== this.#loggedHolderId) {
      this.#loggedHolderId = id;
      const { user, clientAddress: client } = holder.request.describe().sender;
      this.#parts.logger.warn({ activity: id, user, client }, `writes are timing out: ${held}`);
    }
    const message = `${error.message}: ${held}; see balsa activity`;
    return { ...error, message, facts: { blockedBy: id } };
  }
}
