/**
 * Gives an interactive transaction exclusive use of the writer, from its turn in the queue until it ends.
 * Raft may still replicate the writes before it. Until SQLite has committed them, only short steps are executed.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import { batchBytes } from "../../model/write-action.ts";
import type { ExecuteOutcome } from "../../ports/engine.ts";
import type { Deque } from "../../std/deque.ts";
import { type HoldingTransaction, lateInLine, type WriteRequest } from "./write-request.ts";

type FailedOutcome = Extract<ExecuteOutcome, { readonly failure: Failure }>;

export interface WriterProgress {
  /** SQLite has committed everything that was executed. */
  readonly isClean: boolean;
  /** Reads wait for a COMMIT, or have for long enough. */
  readonly isDue: boolean;
  /** The request that was passed to the writer last, if it has no answer yet. */
  readonly last: WriteRequest | undefined;
}

export class ExclusiveWriter {
  #holder: HoldingTransaction | null = null;
  /** SQLite has not committed the writes before the transaction. `blocked`: its next step waits for that. */
  #early: "no" | "yes" | "blocked" = "no";
  /** The last request had a SQLite transaction of its own: a COMMIT must follow it. */
  #wasApart = false;

  get holder(): HoldingTransaction | null {
    return this.#holder;
  }

  get isHeld(): boolean {
    return this.#holder !== null;
  }

  /** SQLite may commit the writes before the transaction, which stays open. */
  get mayCommitBefore(): boolean {
    return this.#early !== "no";
  }

  get isBlocked(): boolean {
    return this.#early === "blocked";
  }

  /** SQLite commits everything before the next request. */
  committed(): void {
    this.#early = "no";
  }

  /** The writer did not execute this step, or begin, of the transaction: it must wait for the commit. */
  block(request: WriteRequest): void {
    if (this.#holder === null || this.#holder !== request.transaction) return;
    this.#holder.waiting.unshift([request]);
    this.#early = "blocked";
  }

  /** @returns the next request for the writer */
  next(
    waiting: Deque<WriteRequest>,
    { isClean, isDue, last }: WriterProgress,
  ): WriteRequest | undefined {
    if (this.#holder !== null) {
      if (this.#early === "blocked") return undefined;
      // If the step before must wait for the commit, this one must not overtake it.
      if (this.#early === "yes" && last?.transaction === this.#holder) return undefined;
      const step = this.#holder.waiting.shift();
      const kind = step?.call.action.kind;
      if (kind === "commit" || kind === "rollback") this.release(this.#holder);
      return step;
    }
    if (this.#wasApart && !isClean) return undefined;
    const first = waiting.first();
    const isBegin = first?.call.action.kind === "begin";
    if (first?.stage === "waiting" && (isBegin || first.isApart)) {
      // Without a first step nothing is gained by an early begin; the content check takes its snapshot in such a transaction.
      const mustBeClean = first.isApart || isDue || batchBytes(first.call.action) === 0;
      if (!isClean && mustBeClean) return undefined;
      if (isBegin) this.#holder = first.transaction;
      if (isBegin && !isClean) this.#early = "yes";
    }
    this.#wasApart = first?.stage === "waiting" && first.isApart;
    return waiting.shift();
  }

  /** Ends the transaction if its step, or begin, has waited for the commit until its deadline. */
  expire(nowMs: number): void {
    const blocked = this.isBlocked ? this.#holder?.waiting.first() : undefined;
    if (blocked !== undefined && blocked.deadlineAtMs <= nowMs) this.#holder?.abort(lateInLine());
  }

  /** Releases the writer if no transaction is open there after this failure. */
  failed({ call, transaction }: WriteRequest, { kind, failure: why }: FailedOutcome): void {
    const isOver = call.action.kind === "begin" || kind === "broken";
    if (!isOver || transaction === null || !this.release(transaction)) return;
    if (kind === "broken") transaction.lost(endedByStatement(why));
  }

  /** @returns false if this transaction does not hold the writer */
  release(transaction: HoldingTransaction): boolean {
    if (this.#holder !== transaction) return false;
    this.#holder = null;
    this.#early = "no";
    return true;
  }

  abort(reason: string): void {
    this.#holder?.abort(aborted(reason));
  }

  lose(reason: string): void {
    const holder = this.#holder;
    this.#holder = null;
    this.#early = "no";
    holder?.lost(aborted(reason));
  }
}

/** Clients do not retry such a transaction: it would fail again. */
function endedByStatement({ code, message, statementIndex }: Failure): Failure {
  const text = `the transaction was rolled back by a statement that failed: ${message}`;
  return failure("TRANSACTION_ABORTED", text, "not-applied", {
    reason: "statement",
    code,
    message,
    ...(statementIndex > 0 && { statementIndex: `${statementIndex}` }),
  });
}

/** Nothing of the transaction was applied, or will be. */
export function aborted(reason: string): Failure {
  const message = `the transaction was rolled back: ${reason}; it may be run again`;
  return failure("TRANSACTION_ABORTED", message, "not-applied", { reason });
}
