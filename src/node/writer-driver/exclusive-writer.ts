/**
 * Gives an interactive transaction exclusive use of the writer, from when it reaches the front of the queue until it ends.
 * A transaction can start early, while Raft is still replicating the preceding writes. Until SQLite has committed those
 * writes, only short steps are executed.
 */

import { type Failure, failure } from "../../model/errors.ts";
import { batchBytes } from "../../model/write-action.ts";
import type { ExecuteOutcome } from "../../ports/engine.ts";
import type { Deque } from "../../std/deque.ts";
import {
  type HoldingTransaction,
  isSameSession,
  queueTimeout,
  type WriteRequest,
} from "./write-request.ts";

type FailedOutcome = Extract<ExecuteOutcome, { readonly failure: Failure }>;

export interface WriterProgress {
  /** Whether every executed request is covered by a COMMIT. */
  readonly isClean: boolean;
  /** Whether a read is waiting for a COMMIT, or the group commit has reached its limit. */
  readonly isCommitDue: boolean;
  /** The most recent request sent to the writer, if it is still executing. */
  readonly last: WriteRequest | undefined;
}

export class ExclusiveWriter {
  #holder: HoldingTransaction | null = null;
  /** Whether SQLite has committed the writes that precede the transaction. `blocking` means that a step is waiting for them. */
  #prefix: "committed" | "uncommitted" | "blocking" = "committed";
  /** Whether the last request ran in its own SQLite transaction, in which case a COMMIT must follow. */
  #hadOwnTransaction = false;

  get holder(): HoldingTransaction | null {
    return this.#holder;
  }

  get isHeld(): boolean {
    return this.#holder !== null;
  }

  /** Whether the transaction started early. SQLite can commit the preceding writes while the transaction stays open. */
  get hasUncommittedPrefix(): boolean {
    return this.#prefix !== "committed";
  }

  get isBlocked(): boolean {
    return this.#prefix === "blocking";
  }

  /** Records that a COMMIT was sent for all writes that precede the transaction. */
  committed(): void {
    this.#prefix = "committed";
  }

  /** Holds back a `begin` or a step that the writer cannot execute until the preceding writes are committed. */
  block(request: WriteRequest): void {
    if (this.#holder === null || this.#holder !== request.transaction) return;
    this.#holder.waiting.unshift([request]);
    this.#prefix = "blocking";
  }

  /** Dequeues the next request to execute, or returns undefined if the writer has to wait. */
  next(
    waiting: Deque<WriteRequest>,
    { isClean, isCommitDue, last }: WriterProgress,
  ): WriteRequest | undefined {
    if (this.#holder !== null) {
      if (this.#prefix === "blocking") return undefined;
      // The previous step may be sent back to wait for the COMMIT, and this step must not overtake it.
      if (this.#prefix === "uncommitted" && last?.transaction === this.#holder) return undefined;
      const step = this.#holder.waiting.shift();
      const kind = step?.call.action.kind;
      if (kind === "commit" || kind === "rollback") this.release(this.#holder);
      return step;
    }
    if (this.#hadOwnTransaction && !isClean) return undefined;
    const first = waiting.first();
    const isBegin = first?.call.action.kind === "begin";
    if (first?.stage === "waiting" && (isBegin || first.needsOwnTransaction)) {
      // Starting early only helps if the `begin` includes a first step. An empty `begin` must wait, as the content check expects.
      const mustBeClean =
        first.needsOwnTransaction ||
        isCommitDue ||
        first.isReplay ||
        batchBytes(first.call.action) === 0;
      if (!isClean && mustBeClean) return undefined;
      if (isBegin) this.#holder = first.transaction;
      if (isBegin && !isClean) this.#prefix = "uncommitted";
    }
    this.#hadOwnTransaction = first?.stage === "waiting" && first.needsOwnTransaction;
    return waiting.shift();
  }

  /** Aborts the transaction if its blocked request has reached its deadline. */
  expire(nowMs: number): void {
    const blocked = this.isBlocked ? this.#holder?.waiting.first() : undefined;
    if (blocked !== undefined && blocked.deadlineAtMs <= nowMs) this.#holder?.abort(queueTimeout());
  }

  /** Releases the writer if it no longer has an open transaction after this failure. */
  failed({ call, transaction }: WriteRequest, { kind, failure: error }: FailedOutcome): void {
    const hasEnded = call.action.kind === "begin" || kind === "broken";
    if (!hasEnded || transaction === null || !this.release(transaction)) return;
    if (kind === "broken") transaction.fail(rolledBackByStatement(error));
  }

  /** Releases the writer. Returns false if this transaction did not hold it. */
  release(transaction: HoldingTransaction): boolean {
    if (this.#holder !== transaction) return false;
    this.#holder = null;
    this.#prefix = "committed";
    return true;
  }

  /** Aborts an earlier attempt of the replayed transaction. The node may not have noticed that its connection is lost. */
  supersede({ call }: WriteRequest): void {
    const held = this.#holder?.call;
    if (held?.sequence === call.sequence && isSameSession(held, call))
      this.abort("its client has begun it again");
  }

  abort(reason: string): void {
    this.#holder?.abort(aborted(reason));
  }

  /** Fails the transaction without a rollback, because the writer has exited or the node has lost leadership. */
  lose(reason: string): void {
    const holder = this.#holder;
    if (holder !== null && this.release(holder)) holder.fail(aborted(reason));
  }
}

/** Builds the error for a transaction rolled back by a failed statement. Clients do not retry, since it would fail again. */
function rolledBackByStatement({ code, message, statementIndex }: Failure): Failure {
  const text = `the transaction was rolled back by a statement that failed: ${message}`;
  return failure("TRANSACTION_ABORTED", text, "not-applied", {
    reason: "statement",
    code,
    message,
    ...(statementIndex > 0 && { statementIndex: `${statementIndex}` }),
  });
}

/** Builds the error for a transaction that had no effect and is safe to retry. */
export function aborted(reason: string): Failure {
  const message = `the transaction was rolled back: ${reason}; it is safe to retry`;
  return failure("TRANSACTION_ABORTED", message, "not-applied", { reason });
}
