/**
 * Passes the steps of a transaction that locks rows to the writer
 * (docs/decisions/writes.md#row-locks).
 *
 * It stands between a `LeaderTransaction` and the leader, and sends one step at a time as a plain
 * request. If the writer requires it, it takes the database's lock, and from then on only forwards.
 */

import { NEEDS_DATABASE, stepFailureOf } from "../../model/transaction-ends.ts";
import type { RowsAction, WriteAction } from "../../model/write-action.ts";
import type { ExecuteSink } from "../../ports/node-service.ts";
import { Deque } from "../../std/deque.ts";
import {
  type HoldingTransaction,
  NO_OWNER,
  type RowOwner,
  WriteRequest,
} from "../writer-driver/write-request.ts";
import type { WriterLeader } from "../writer-driver/writer-leader.ts";

type Leader = Pick<
  WriterLeader,
  "submit" | "stepQueued" | "abandon" | "cancel" | "supersede" | "rowLocks"
>;

const NO_BYTES = new Uint8Array(0);

export class RowSteps {
  readonly #leader: Leader;
  readonly #nextId: () => number;
  /** Null until the transaction has been submitted. */
  #owner: RowOwner | null = null;
  /** The unsent steps. The scheduler would send those in the transaction's own list. */
  readonly #waiting = new Deque<WriteRequest>();
  /** The request that has been sent and not answered. */
  #sent: WriteRequest | null = null;
  #hasDatabase = false;

  constructor(leader: Leader, nextId: () => number) {
    this.#leader = leader;
    this.#nextId = nextId;
  }

  submit(begin: WriteRequest): void {
    const transaction = begin.transaction as HoldingTransaction;
    this.#owner = { id: this.#nextId(), transaction };
    if (begin.isReplay) this.#leader.supersede(begin);
    this.#sendStep(this.#owner, begin);
  }

  stepQueued(transaction: HoldingTransaction): void {
    if (this.#hasDatabase) return this.#leader.stepQueued(transaction);
    for (const step of transaction.waiting.drain()) this.#waiting.push(step);
    this.#sendNext();
  }

  /** The transaction aborts itself next, which calls `ended`. */
  cancel(): void {}

  abandon(transaction: HoldingTransaction, rollback: WriteRequest): void {
    this.#leader.abandon(transaction, rollback);
  }

  ended(): void {
    const sent = this.#sent;
    this.#sent = null;
    if (sent !== null) this.#leader.cancel(sent);
    // This keeps a request that the writer returns from being queued again.
    sent?.fail(NEEDS_DATABASE);
    if (this.#owner !== null) this.#leader.rowLocks.unlock(this.#owner.id);
  }

  #sendNext(): void {
    if (this.#owner === null || this.#sent !== null || this.#owner.transaction.isOver) return;
    const step = this.#waiting.shift();
    if (step !== undefined) this.#sendStep(this.#owner, step);
  }

  #sendStep(owner: RowOwner, step: WriteRequest): void {
    const { action } = step.call;
    const batch = "batch" in action ? action.batch : NO_BYTES;
    step.stage = "executing";
    const own = { kind: "rows", step: action.kind as RowsAction["step"], batch } as const;
    this.#send(owner, step, own, {
      done: (result, index) => {
        const error = stepFailureOf(result);
        if (error === null) step.done(result, index);
        else step.fail(error);
        this.#sendNext();
      },
      failed: (error) => {
        if (error.message === NEEDS_DATABASE.message) this.#lockDatabase(owner, step);
        else if (step.isProvisional) owner.transaction.abort(error);
        else step.fail(error);
      },
    });
  }

  /** Makes the transaction an ordinary one, which then executes `step`. */
  #lockDatabase(owner: RowOwner, step: WriteRequest): void {
    const { transaction } = owner;
    step.stage = "waiting";
    this.#send(
      owner,
      step,
      { kind: "begin", batch: NO_BYTES },
      {
        done: () => {
          this.#hasDatabase = true;
          transaction.waiting.unshift([step, ...this.#waiting.drain()]);
          this.#leader.stepQueued(transaction);
        },
        failed: (error) => transaction.abort(error),
      },
    );
  }

  #send(owner: RowOwner, step: WriteRequest, action: WriteAction, sink: ExecuteSink): void {
    const ifPending = (respond: () => void) => {
      if (this.#sent !== request) return;
      this.#sent = null;
      respond();
    };
    const request: WriteRequest = new WriteRequest(
      this.#nextId(),
      { ...step.call, action },
      step.deadlineAtMs,
      {
        done: (result, index) => ifPending(() => sink.done(result, index)),
        failed: (error) => ifPending(() => sink.failed(error)),
      },
      NO_OWNER,
      action.kind === "begin" ? owner.transaction : null,
    );
    request.rowOwner = owner;
    this.#sent = request;
    this.#leader.submit(request);
  }
}
