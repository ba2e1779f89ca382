/**
 * Passes the steps of a transaction that locks rows to the writer
 * (docs/decisions/writes.md#row-locks).
 *
 * It stands between a `LeaderTransaction` and the leader, and sends one step at a time as a plain
 * request. If the writer requires it, it takes the database's lock, and from then on only forwards.
 */

import type { Failure } from "../../model/errors.ts";
import type { RowsAction, WriteAction } from "../../model/write-action.ts";
import type { ExecuteSink } from "../../ports/node-service.ts";
import { Deque } from "../../std/deque.ts";
import { CANCELLED } from "../writer-driver/waiting-writes.ts";
import {
  type HoldingTransaction,
  NO_OWNER,
  type ReturnedStep,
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
  readonly #fellBack: (database: string) => void;
  /** Null until the transaction has been submitted. */
  #owner: RowOwner | null = null;
  /** The unsent steps. The scheduler would send those in the transaction's own list. */
  readonly #waiting = new Deque<WriteRequest>();
  /** The request that has been sent and not answered, and the step that it is for. */
  #sent: { readonly request: WriteRequest; readonly step: WriteRequest } | null = null;
  #hasDatabase = false;

  constructor(leader: Leader, nextId: () => number, fellBack: (database: string) => void) {
    this.#leader = leader;
    this.#fellBack = fellBack;
    this.#nextId = nextId;
  }

  submit(begin: WriteRequest): void {
    const transaction = begin.transaction as HoldingTransaction;
    const owner: RowOwner = {
      id: this.#nextId(),
      transaction,
      returned: (request, outcome) => this.#returned(owner, request, outcome),
    };
    this.#owner = owner;
    if (begin.isReplay) this.#leader.supersede(begin);
    this.#sendStep(owner, begin);
  }

  stepQueued(transaction: HoldingTransaction): void {
    if (this.#hasDatabase) return this.#leader.stepQueued(transaction);
    for (const step of transaction.waiting.drain()) this.#waiting.push(step);
    this.#sendNext();
  }

  /** With row locks, there is nothing to do: the transaction aborts next, which calls `ended`. */
  cancel(begin: WriteRequest, error?: Failure): void {
    if (this.#hasDatabase) this.#leader.cancel(begin, error);
  }

  abandon(transaction: HoldingTransaction, rollback: WriteRequest): void {
    this.#leader.abandon(transaction, rollback);
  }

  ended(): void {
    const sent = this.#sent?.request;
    this.#sent = null;
    if (sent !== undefined) this.#leader.cancel(sent);
    // This keeps a request that the writer returns from being queued again.
    sent?.fail(CANCELLED);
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
        step.done(result, index);
        this.#sendNext();
      },
      failed: (error) => {
        if (step.isProvisional) owner.transaction.abort(error);
        else step.fail(error);
      },
    });
  }

  #returned(owner: RowOwner, request: WriteRequest, outcome: ReturnedStep): void {
    if (this.#sent?.request !== request) return;
    const { step } = this.#sent;
    this.#sent = null;
    if (outcome.kind === "stepFailed") {
      step.fail(outcome.failure);
      return this.#sendNext();
    }
    if (outcome.reason === "fallback") this.#fellBack(step.database);
    if (step.call.action.kind !== "begin") return this.#escalate(owner, step);
    // The transaction has not opened, so it begins as an ordinary one, and keeps its turn.
    this.#hasDatabase = true;
    this.#leader.rowLocks.unlock(owner.id);
    step.turn = request.turn;
    this.#leader.submit(step);
  }

  /** Makes the open transaction an ordinary one, which then executes `step`. */
  #escalate(owner: RowOwner, step: WriteRequest): void {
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
      if (this.#sent?.request !== request) return;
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
    request.startedAtMs = step.startedAtMs;
    request.cost = step.cost;
    this.#sent = { request, step };
    this.#leader.submit(request);
  }
}
