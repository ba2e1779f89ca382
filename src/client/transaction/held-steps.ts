/**
 * The steps of a transaction that a node holds open. If the node, its writer or the connection is
 * lost, the transaction is replayed: it begins again, and its steps must return the results that
 * the caller has seen. If it had the database's lock, no other write may have run in between
 * (docs/decisions/writes.md#transactions).
 *
 * All attempts share one sequence number. A node does not open a transaction whose number has
 * committed, so at most one attempt takes effect.
 */

import { databaseNameOf } from "../../model/databases.ts";
import { BalsaError, type SqlError } from "../../model/errors.ts";
import {
  ROW_STEPS_MAX,
  TransactionSize,
  totalTimeout,
  WRITER_EXITED,
} from "../../model/transaction-ends.ts";
import { clearTimeout, performance, setInterval } from "../../std/timers.ts";
import type { LogPosition, StepKind } from "../../wire/generated/messages.ts";
import { type Rowid, splitRowids } from "../../wire/result-codec.ts";
import { encodeScript } from "../../wire/statement-codec.ts";
import { checksumOf, contextOf, encodeReplay } from "../../wire/transaction-codec.ts";
import { answerOf } from "../call/answer.ts";
import { RETRY } from "../call/retry.ts";
import type { Served } from "../call/served.ts";
import type { TransactionBeginCall, TransactionStepCall } from "../call/transaction-call.ts";
import { BLOB_TABLES, isKeyWithoutTables } from "../core/blob-tables.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions, ResolvedTransactionOptions } from "../options/options.ts";
import { currentLink } from "../routing/cluster-link.ts";
import { publishRetry } from "../tracking/diagnostics.ts";
import { addHolder, hasHolders, type LockedTransaction } from "../tracking/lock-holders.ts";
import { StepRowids } from "../tracking/rowids.ts";
import { isInScopeOf, type OuterReadGuard } from "../tracking/transaction-scope.ts";
import type { UnseenFailure } from "../tracking/unseen-failure.ts";
import {
  NO_NODE,
  notAwaited,
  type StepResponse,
  type TransactionEnds,
} from "./transaction-steps.ts";

type StepError = BalsaError | SqlError;
/** An encoded balsa.v1.BatchResult, or an error. */
type StepOutcome = Uint8Array | StepError;

const NOTHING = new Uint8Array(0);
/**
 * Further steps wait while this many, or this many bytes, are in flight. A function that does not
 * await each statement would otherwise exceed the limits on pending requests.
 */
const WINDOW = { steps: 1_000, bytes: 4 * 1024 * 1024 };
/** Maximum number of replayed steps in flight. */
const REPLAY_WINDOW = 32;
/** Maximum number of replays that are interrupted before any further step completes. */
const STALLS_MAX = 5;
/** How long a read through the outer client waits for the lock while this process has another. */
const OUTER_READ_MS = 1_000;
/**
 * Like SQLite's errors, these depend only on the statement and the data, so a replay must reproduce
 * them.
 */
const REPRODUCIBLE: ReadonlySet<string> = new Set([
  "REFUSED",
  "LIMIT_EXCEEDED",
  "INVALID_ARGUMENT",
]);

interface Step {
  readonly kind: StepKind;
  readonly batch: Uint8Array;
  readonly resolve: (response: StepResponse) => void;
  readonly reject: (error: StepError) => void;
  /** Identifies the outcome that the caller has seen, apart from its rowids. */
  checksum: string;
  /** Null if the transaction has not inserted a row yet. */
  rowids: StepRowids | null;
  /** The value of 'now', or 0 if the step did not read the clock. */
  timeMs: number;
  /** Whether a step that creates the blob tables has been inserted before this one. */
  hasBlobTables?: true;
}

/** One execution of the transaction on a node. */
class Attempt {
  /** Null until the node has opened the transaction. */
  open: TransactionBeginCall | null = null;
  /** The number of steps that have been sent, and of those whose outcomes have been processed. */
  sent = 0;
  done = 0;
  /** The size of the batches that have been sent and have no outcome. */
  pendingBytes = 0;
  /** Outcomes that have overtaken an earlier step's, by position. */
  readonly outcomes = new Map<number, StepOutcome>();
}

export interface HeldParts extends TransactionEnds {
  readonly client: Client;
  readonly options: ResolvedTransactionOptions;
  readonly unseen: UnseenFailure;
  /** Called before the first begin request is sent. */
  readonly onOpen: () => void;
}

export class HeldSteps implements OuterReadGuard {
  /** The first begin request, which owns the sequence number. It is null before the first step. */
  numbered: TransactionBeginCall | null = null;
  /** Whether a commit was sent and may have been applied. */
  isCommitUncertain = false;
  served: Served = NO_NODE;
  /** Whether the function has issued a statement that may write. */
  hasWritten = false;
  readonly #parts: HeldParts;
  /** A step is set to null once it is done, if no replay is possible. */
  readonly #steps: (Step | null)[] = [];
  /** The number of steps whose outcomes the caller has seen. */
  #seen = 0;
  readonly #size = new TransactionSize();
  /** The number of steps that `#size` includes. */
  #counted = 0;
  #seed: Uint8Array = NOTHING;
  #isReplayable = true;
  /** See `BeginResponse.lockedAt`. */
  #lockedAt: LogPosition | undefined;
  #holder: { readonly state: LockedTransaction; readonly remove: () => void } | null = null;
  #locked: Promise<void> | null = null;
  #barrier: Promise<void> | null = null;
  /** Null before the first step and after the end. */
  #attempt: Attempt | null = null;
  #begin: TransactionBeginCall | null = null;
  /** When `totalMs` expires, or null before the transaction has opened. */
  #endsAt: number | null = null;
  /** The losses that have interrupted a step or a replay since a step last completed. */
  #stalls: BalsaError[] = [];
  /** Why the last attempt was lost, or null during the first attempt. */
  #loss: BalsaError | null = null;
  /** Why the transaction ended. */
  #ended: StepError | null = null;
  #opening: { resolve(): void; reject(error: StepError): void } | null = null;

  constructor(parts: HeldParts) {
    this.#parts = parts;
  }

  /** Begins the transaction. `batch` is its first step and may be empty. */
  open(batch: Uint8Array = NOTHING): void {
    this.#parts.onOpen();
    this.numbered = this.#start(batch, this.#parts.options);
  }

  /** Begins the transaction, and waits until a node has opened it. */
  opened(): Promise<void> {
    return answerOf((resolve, reject) => {
      this.#opening = { resolve, reject };
      this.open();
    });
  }

  /** Steps take effect in call order. `batch` is an encoded balsa.v1.Batch for "run". */
  step(kind: StepKind, batch: Uint8Array = NOTHING): Promise<StepResponse> {
    // Outside the function's async context, a read on another connection cannot be detected. The
    // leader makes it wait for the earlier writes only if it is linearizable.
    const isSession = this.#parts.options.call.consistency === "session";
    if (isSession && batch.length > 0 && !isInScopeOf(this)) void this.barrier();
    return answerOf((resolve, reject) => {
      if (this.#ended !== null) return reject(this.#ended);
      this.#steps.push({ kind, batch, resolve, reject, checksum: "", rowids: null, timeMs: 0 });
      if (this.numbered === null) this.open(kind === "run" ? batch : NOTHING);
      else this.#sendSteps();
    });
  }

  /**
   * Resolves once the transaction has the database's lock and all earlier writes have committed, or
   * once it has failed. Otherwise it runs ahead of those writes, which session reads cannot see
   * yet. It does nothing in a transaction that takes no such lock.
   */
  barrier(): Promise<void> {
    if (this.#parts.options.readOnly || this.#locksRows) return Promise.resolve();
    // The leader answers an empty step only when the earlier writes have committed.
    this.#barrier ??= this.step("run").then(
      () => {},
      (error: StepError) => this.#end(error),
    );
    return this.#barrier;
  }

  /** Resolves if all data that the steps have read is confirmed as committed. */
  async rollback(): Promise<void> {
    // A snapshot contains only committed data.
    if (this.numbered !== null && !this.#parts.options.readOnly) await this.step("rollback");
  }

  get #locksRows(): boolean {
    return this.#parts.options.call.locking === "rows";
  }

  /** Whether the function has seen a result, and may therefore rely on the database's lock. */
  get #reliesOnLock(): boolean {
    return this.#seen > 0 && !this.#parts.options.readOnly && !this.#locksRows;
  }

  noteFailure(): void {
    this.#parts.unseen.noteFailure();
  }

  addContext(isInContext: () => boolean): void {
    this.#parts.unseen.addContext(isInContext);
  }

  refuse(message: string): BalsaError {
    this.noteFailure();
    return new BalsaError("NESTED_CALL", message);
  }

  lock(): Promise<void> {
    if (this.#locksRows || this.hasWritten) {
      const problem = this.hasWritten
        ? "would miss the transaction's writes"
        : "has no row lock, and could lose an update";
      const message =
        `a read through the outer client inside a transaction ${problem}: ` +
        'use the tx that the function receives, or { consistency: "stale" } if that is intended';
      return Promise.reject(this.refuse(message));
    }
    this.#locked ??= new Promise((resolve) => {
      const timer = setInterval(() => this.#avoidDeadlock(), OUTER_READ_MS);
      // If the transaction fails, other callers may still need the read.
      void this.barrier().then(() => resolve(clearTimeout(timer)));
    });
    return this.#locked;
  }

  /** The lock's holder may be awaiting the same read, for example through a cache of promises. */
  #avoidDeadlock(): void {
    if (this.#endsAt !== null || !hasHolders()) return;
    const message =
      "a read through the outer client has waited too long for the transaction's lock, whose holder may need the read: " +
      'it can be retried, and should read through its tx, or with { consistency: "stale" }';
    this.#end(new BalsaError("TRANSACTION_ABORTED", message, { facts: { reason: "outerRead" } }));
  }

  /**
   * Rolls back the transaction if it is still open, fails its pending steps, and releases its
   * sequence number.
   */
  close(): void {
    if (this.#seen < this.#steps.length) this.#end(notAwaited());
    this.#stop();
    if (this.numbered !== null) this.#parts.client.endTransaction(this.numbered);
  }

  /** Counts a step when it is first sent, which is when the leader counts it. */
  #count(at: number, batch: Uint8Array): void {
    if (at < this.#counted) return;
    this.#counted = at + 1;
    const { client, options } = this.#parts;
    if (this.#size.add(batch) && !options.readOnly) {
      this.#endsAt = performance.now() + options.call.totalMs;
      const begin = this.#attempt?.open;
      if (begin != null) begin.deadline = Math.max(begin.deadline, this.#endsAt);
    }
    if (this.#size.bytes > client.requestLimits.requestBytes) this.#isReplayable = false;
  }

  #start(batch: Uint8Array, options: ResolvedTransactionOptions): TransactionBeginCall {
    const attempt = new Attempt();
    this.#attempt = attempt;
    this.#begin = this.#parts.client.begin(options, batch, this.numbered, {
      opened: (begin, result) => this.#opened(attempt, begin, result),
      failed: (error) => this.#attempt === attempt && this.#failed(attempt, error),
    });
    return this.#begin;
  }

  #opened(attempt: Attempt, begin: TransactionBeginCall, result: Uint8Array): void {
    // A node of 0.4.0 reports no position, and does not check that of a replay.
    if (this.#reliesOnLock && (begin.lockedAt === undefined || this.#lockedAt === undefined)) {
      const why = "the leader is too old to rule out other writes; it can be retried";
      return this.#end(this.#notReplayed(why, { reason: "conflict" }));
    }
    attempt.open = begin;
    this.#lockedAt = begin.lockedAt;
    if (!this.#parts.options.readOnly) this.#hold(begin);
    this.served = begin.served;
    // A node enforces `totalMs` only for its own attempt.
    if (this.#endsAt !== null) begin.deadline = this.#endsAt;
    this.#endsAt ??= performance.now() + this.#parts.options.call.totalMs;
    this.#opening?.resolve();
    if (this.#loss === null && result.length > 0) {
      attempt.sent = 1;
      this.#count(0, (this.#steps[0] as Step).batch);
      this.#answered(attempt, 0, result);
    } else this.#sendSteps();
  }

  #hold(begin: TransactionBeginCall): void {
    const earlier = this.#holder;
    const { clusterId } = currentLink(begin).router;
    // Other writes do not abort the replay of a transaction that locks rows.
    const term = this.#locksRows ? Infinity : (begin.lockedAt?.term ?? Infinity);
    const state = { client: this.#parts.client, clusterId, term, isLost: false, waiters: [] };
    this.#holder = { state, remove: addHolder(databaseNameOf(begin), state) };
    earlier?.remove();
  }

  #sendSteps(): void {
    const { client, options } = this.#parts;
    const attempt = this.#attempt;
    while (attempt?.open != null && this.#attempt === attempt && this.#maySend(attempt)) {
      const at = attempt.sent++;
      const { kind, batch } = this.#steps[at] as Step;
      const step = { kind, batch, isReplay: at < this.#seen };
      const wasUncertain = this.isCommitUncertain;
      if (step.kind === "commit") this.isCommitUncertain = true;
      this.#count(at, batch);
      attempt.pendingBytes += batch.length;
      client.step(attempt.open, step, kind === "commit" ? this.commitOptions : options.call, {
        done: (result) => {
          attempt.pendingBytes -= batch.length;
          if (this.#attempt === attempt) this.#answered(attempt, at, result);
        },
        failed: (error, call) => {
          attempt.pendingBytes -= batch.length;
          if (this.#attempt !== attempt) return;
          if (step.kind === "commit" && !mayBeApplied(error, call))
            this.isCommitUncertain = wasUncertain;
          this.#stepFailed(attempt, at, error, call);
        },
      });
    }
  }

  /** The options for the commit and for looking up its outcome, with more time if it is large. */
  get commitOptions(): ResolvedCallOptions {
    const { call } = this.#parts.options;
    const { commitMs } = this.#size;
    return commitMs === 0 ? call : { ...call, deadlineMs: call.deadlineMs + commitMs };
  }

  #maySend({ sent, done, pendingBytes }: Attempt): boolean {
    if (sent - done >= WINDOW.steps || pendingBytes >= WINDOW.bytes) return false;
    if (done < this.#seen) return sent < Math.min(this.#seen, done + REPLAY_WINDOW);
    const kind = this.#steps[sent]?.kind;
    // A commit waits for all results, because the results of a committed transaction cannot be
    // requested again.
    return kind !== undefined && (kind !== "commit" || done === sent);
  }

  #stepFailed(attempt: Attempt, at: number, error: StepError, call: TransactionStepCall): void {
    if (error instanceof BalsaError && !REPRODUCIBLE.has(error.code)) {
      const hasEnded = isLoss(error) || error.code.startsWith("TRANSACTION_");
      if (hasEnded || mayBeApplied(error, call) || at < this.#seen)
        return this.#failed(attempt, error);
      this.#isReplayable = false;
    }
    this.#answered(attempt, at, error);
  }

  /**
   * Processes outcomes in order, so that the caller sees a new one only after a replay has
   * confirmed all earlier ones.
   */
  #answered(attempt: Attempt, at: number, outcome: StepOutcome): void {
    const { outcomes } = attempt;
    if (at > attempt.done) return void outcomes.set(at, outcome);
    for (let next: StepOutcome | undefined = outcome; next; next = outcomes.get(attempt.done)) {
      const position = attempt.done++;
      const step = this.#steps[position] as Step;
      outcomes.delete(position);
      if (position >= this.#seen && isKeyWithoutTables(next) && this.#mayRepeat(step))
        return this.#repeatWithBlobTables(attempt, step);
      if (position >= this.#seen) this.#deliver(step, next);
      else if (!isReproduced(step, next)) return this.#end(this.#conflict(position));
      if (!this.#isReplayable) this.#steps[position] = null;
    }
    this.#sendSteps();
  }

  #mayRepeat(step: Step): boolean {
    return step.hasBlobTables !== true && this.#steps.at(-1)?.kind !== "rollback";
  }

  /**
   * Creates the blob tables for a step whose foreign key references them, and sends it again. If
   * later steps have run ahead of it, the caller has not seen their results, so a new attempt
   * restores the order.
   */
  #repeatWithBlobTables(attempt: Attempt, step: Step): void {
    const { client, options } = this.#parts;
    const batch = encodeScript(BLOB_TABLES, client.requestLimits);
    this.#steps.splice(this.#seen, 0, { ...step, batch, resolve() {}, reject() {} });
    step.hasBlobTables = true;
    if (attempt.sent === attempt.done) {
      attempt.sent = attempt.done = this.#seen;
      return this.#sendSteps();
    }
    const message =
      "the transaction needed the blob tables, which did not exist; it can be retried";
    const facts = { reason: "blobTables" };
    this.#failed(attempt, new BalsaError("TRANSACTION_ABORTED", message, { facts }));
    if (this.#ended !== null) client.createBlobTables(options.call).catch(() => {});
  }

  #deliver(step: Step, outcome: StepOutcome): void {
    this.#seen += 1;
    if (this.#stalls.length > 0) this.#stalls = [];
    // The begin request is still pending, but its loss no longer matters.
    if (step.kind === "commit" || step.kind === "rollback") this.#attempt = null;
    const { checksum, rowids } = summarize(outcome);
    step.checksum = checksum;
    if (!(outcome instanceof Uint8Array)) return step.reject(outcome);
    if (rowids.some((rowid) => rowid !== 0)) step.rowids = new StepRowids(rowids);
    const context = contextOf(outcome);
    step.timeMs = context?.timeMs ?? 0;
    if (context !== null && context.seed.length > 0) this.#seed = context.seed;
    step.resolve({ result: outcome, rowids: step.rowids });
  }

  /**
   * Replays the transaction after an attempt has ended, if possible, and ends the transaction
   * otherwise.
   */
  #failed(attempt: Attempt, error: StepError): void {
    if (!(error instanceof BalsaError)) return this.#end(error);
    const { client, options } = this.#parts;
    // A begin request retries by itself unless the writer has executed it.
    const isLost = isLoss(error) && (attempt.open !== null || error.code === "TRANSACTION_ABORTED");
    if (!isLost) return this.#end(this.#explain(attempt, error));
    if (attempt.open === null || attempt.done < this.#steps.length) this.#stalls.push(error);
    const crashes = this.#stalls.filter(({ facts }) => facts["reason"] === WRITER_EXITED).length;
    if (!this.#isReplayable || crashes > 1 || this.#stalls.length > STALLS_MAX)
      return this.#end(error);
    const { call, readOnly } = options;
    const now = performance.now();
    this.#endsAt ??= now + call.totalMs;
    if (now >= this.#endsAt) return this.#end(totalTimeout(call.totalMs));
    this.#loss = error;
    if (this.#holder !== null) this.#holder.state.isLost = this.#reliesOnLock;
    publishRetry(call.observed, "replay", error);
    if (this.#begin !== null) client.abandon(this.#begin);
    const deadlineMs = Math.min(call.deadlineMs, this.#endsAt - now);
    this.#start(readOnly ? NOTHING : this.#context(), {
      ...options,
      call: { ...call, deadlineMs },
    });
  }

  /**
   * Returns the batch that tells the leader which times, random values and rowids the earlier
   * attempts used.
   */
  #context(): Uint8Array {
    const runs = (this.#steps.slice(0, this.#seen) as Step[]).filter(
      ({ batch }) => batch.length > 0,
    );
    const stepTimesMs = runs.map(({ timeMs }) => timeMs);
    const stepRowids = runs.slice(0, this.#locksRows ? ROW_STEPS_MAX : 0).map(({ rowids }) => {
      const last = rowids?.last;
      return typeof last === "number" && last > 0 ? last : 0;
    });
    const lockedAt = this.#reliesOnLock ? this.#lockedAt : undefined;
    return encodeReplay({ seed: this.#seed, stepTimesMs, stepRowids, lockedAt });
  }

  /** Returns the error to report for an attempt that failed without being lost. */
  #explain(attempt: Attempt, error: BalsaError): BalsaError {
    if (this.#loss === null) return error;
    const isReplaying = attempt.open === null || attempt.done < this.#seen;
    if (isReplaying && error.facts["reason"] === "statement") return this.#conflict(attempt.done);
    if (error.code !== "DEADLINE_EXCEEDED" && error.code !== "SESSION_EXPIRED") return error;
    if (performance.now() >= (this.#endsAt ?? 0))
      return totalTimeout(this.#parts.options.call.totalMs);
    if (!isReplaying) return error;
    const why = error.code === "SESSION_EXPIRED" ? "its database was replaced" : error.message;
    return this.#notReplayed(why, { ...error.facts, reason: error.code });
  }

  #conflict(step: number): BalsaError {
    const why = "a result that the transaction has seen is different now; it can be retried";
    return this.#notReplayed(why, { reason: "conflict", step: String(step) });
  }

  #notReplayed(why: string, facts: BalsaError["facts"]): BalsaError {
    const message = `the transaction was rolled back, because it was interrupted and could not be replayed: ${why}`;
    return new BalsaError("TRANSACTION_ABORTED", message, { facts, cause: this.#loss });
  }

  #end(error: StepError): void {
    if (this.#ended !== null) return;
    this.#ended = error;
    this.#stop();
    if (this.#endsAt === null) this.#parts.onRefusal(error);
    else this.#parts.onEnd(error);
    this.#opening?.reject(error);
    for (const step of this.#steps.splice(this.#seen)) step?.reject(error);
  }

  #stop(): void {
    this.#holder?.remove();
    this.#attempt = null;
    if (this.#begin !== null) this.#parts.client.abandon(this.#begin);
  }
}

/**
 * Whether the error reports that the node, its writer or the connection was lost, rather than a
 * fault of the transaction.
 */
function isLoss(error: BalsaError): boolean {
  const { code, facts } = error;
  if (isConflict(error)) return false;
  if (code === "TRANSACTION_ABORTED") return (facts["reason"] ?? "statement") !== "statement";
  return code === "NO_LEADER" || RETRY[code] === "same" || RETRY[code] === "elsewhere";
}

/** Whether a transaction was aborted because of another one. */
export function isConflict({ facts }: BalsaError): boolean {
  return facts["reason"] === "conflict" || facts["reason"] === "deadlock";
}

function mayBeApplied(error: StepError, call: TransactionStepCall): boolean {
  return call.uncertain || (error instanceof BalsaError && error.outcome !== "not-applied");
}

function summarize(outcome: StepOutcome): { checksum: string; rowids: readonly Rowid[] } {
  if (outcome instanceof Uint8Array) {
    const { content, rowids } = splitRowids(outcome);
    return { checksum: `=${Buffer.from(checksumOf(content)).toString("latin1")}`, rowids };
  }
  const { code, message, statementIndex, facts } = outcome;
  return { checksum: JSON.stringify([code, message, statementIndex, facts]), rowids: [] };
}

/**
 * Whether a replayed step has the outcome that the caller has seen. Unread rowids take their new
 * values.
 */
function isReproduced(step: Step, outcome: StepOutcome): boolean {
  const { checksum, rowids } = summarize(outcome);
  if (checksum !== step.checksum) return false;
  return step.rowids?.update(rowids) ?? rowids.every((rowid) => rowid === 0);
}
