/**
 * The transactions that lock rows in one database, and the requests that wait for them
 * (docs/decisions/writes.md#row-locks).
 *
 * It exists only on the leader, and only while it has an owner. It outlasts the database's
 * connection, which may be closed or replaced between two steps.
 */

import { failure } from "../../../model/errors.ts";
import { overloaded } from "../../../model/overload.ts";
import { aborted, NEEDS_DATABASE } from "../../../model/transaction-ends.ts";
import type { RowsAction } from "../../../model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome } from "../../../ports/engine.ts";
import { NO_BYTES } from "../../../wire/codec.ts";
import type { InnerStepKind } from "../../../wire/generated/messages.ts";
import { decodeReplay, isReplay } from "../../../wire/transaction-codec.ts";
import { toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import type { StepOutcome, TransactionExecutor } from "../execution/transaction-executor.ts";
import {
  type BatchLocks,
  DATABASE,
  type LockPlanner,
  type Reservation,
  WHOLE_DATABASE,
} from "./batch-locks.ts";
import { type Blocked, LockTable } from "./lock-table.ts";
import { RowTransaction, resultOf, type StepRunner, timeRun } from "./row-transaction.ts";

/** What the locks need from the database's connection. */
export interface LockedConnection {
  readonly planner: Pick<LockPlanner, "isTaken"> & {
    locksOf(batch: Uint8Array, locksReads: boolean): Omit<BatchLocks, "add">;
  };
  readonly transactions: Pick<
    TransactionExecutor,
    | "repeat"
    | "runStep"
    | "withContext"
    | "hasChangedSchema"
    | "commitRepeated"
    | "discard"
    | "hold"
  >;
}

/** Each open transaction keeps its steps in the writer's memory. */
const TRANSACTIONS_MAX = 1_000;
const OPENED: StepOutcome = { kind: "provisional", result: NO_BYTES };
const TOO_LONG: StepOutcome = { kind: "failure", failure: NEEDS_DATABASE };
const LOST: StepOutcome = { kind: "failure", failure: aborted("the writer no longer has it") };
const DEADLOCK: StepOutcome = {
  kind: "failure",
  failure: failure(
    "TRANSACTION_ABORTED",
    "the transaction was rolled back because of a deadlock: it needs a row that another transaction has locked, " +
      "which is waiting for this one. It is safe to retry; to avoid deadlocks, access rows in the same order everywhere",
    "not-applied",
    { reason: "deadlock" },
  ),
};

class MustWait extends Error {
  readonly outcome: Blocked;

  constructor(outcome: Blocked) {
    super("a statement must wait for a lock");
    this.outcome = outcome;
  }
}

export class RowLocks {
  readonly #table = new LockTable();
  readonly #transactions = new Map<number, RowTransaction>();

  get isEmpty(): boolean {
    return this.#table.isEmpty && this.#transactions.size === 0;
  }

  /** Call this before each job, so that it finds the waiting requests at their true age. */
  advanceTo(timeMs: number): void {
    this.#table.advanceTo(timeMs);
  }

  /** Call this after each job. It releases the job's owner if that has ended. */
  ran({ id, lockOwner: owner = id, action }: ExecuteJob, { kind }: ExecuteOutcome): void {
    if (action.kind !== "unlock" && kind !== "proposal" && kind !== "answer") return;
    this.#table.release(owner);
    this.#transactions.delete(owner);
  }

  // --- other requests ----------------------------------------------------------------------------

  /**
   * Checks a plain write, or a statement of a procedure.
   * @returns the encoded batch to execute, whose inserts avoid the reserved rowids
   */
  admit({ planner }: LockedConnection, owner: number, batch: Uint8Array): Uint8Array | Blocked {
    if (!this.#table.isHeld(DATABASE)) return batch;
    const locks = planner.locksOf(batch, false);
    return this.#table.check(owner, locks.needs) ?? locks.withRowids(this.#table, owner, null);
  }

  /** Runs a procedure, which is rolled back if one of its statements has to wait. */
  call(
    connection: LockedConnection,
    owner: number,
    run: (admit: (batch: Uint8Array) => Uint8Array) => StepOutcome,
  ): StepOutcome {
    try {
      return run((batch) => {
        const admitted = this.admit(connection, owner, batch);
        if (admitted instanceof Uint8Array) return admitted;
        throw new MustWait(admitted);
      });
    } catch (error) {
      if (!(error instanceof MustWait)) throw error;
      connection.transactions.discard();
      return error.outcome;
    }
  }

  /** Returns null if a transaction may take the database's lock now. */
  admitHolder(owner: number): Blocked | null {
    return this.#table.check(owner, WHOLE_DATABASE);
  }

  /**
   * Like `admit`, for a step of the transaction that has the database's lock. Other transactions
   * are open only if it has gone ahead because they were waiting for it.
   */
  avoidReserved({ planner }: LockedConnection, batch: Uint8Array): Uint8Array {
    if (!this.#table.isHeld(DATABASE)) return batch;
    return planner.locksOf(batch, false).withRowids(this.#table, 0, null);
  }

  // --- transactions that lock rows ---------------------------------------------------------------

  /** Executes a request of the transaction `job.lockOwner`. */
  step(connection: LockedConnection, job: ExecuteJob, { step, batch }: RowsAction): StepOutcome {
    if (step === "begin") return this.#begin(connection, job, batch);
    const transaction = this.#transactions.get(job.lockOwner ?? 0);
    if (transaction === undefined) return LOST;
    transaction.forget(job.id);
    if (step !== "commit" && step !== "rollback")
      return this.#extend(connection, job, transaction, { kind: step, batch });
    const { transactions } = connection;
    const context = { ...job, seed: transaction.seed };
    const end = () =>
      step === "commit" ? transactions.commitRepeated(context) : transactions.discard();
    return transactions.repeat(context, () => validate(connection, transaction) ?? end());
  }

  /**
   * Continues a transaction as an ordinary interactive one, if its results still hold. Call
   * `admitHolder` first.
   */
  escalate(connection: LockedConnection, job: ExecuteJob): StepOutcome {
    const transaction = this.#transactions.get(job.lockOwner ?? 0);
    if (transaction === undefined) return LOST;
    connection.transactions.hold({ ...job, seed: transaction.seed }, transaction.remainingTimesMs);
    return validate(connection, transaction) ?? { kind: "answer", result: NO_BYTES, index: 0 };
  }

  /** As for any transaction, the result is empty if the first step must be sent again. */
  #begin(connection: LockedConnection, job: ExecuteJob, batch: Uint8Array): StepOutcome {
    const { lockOwner: owner = 0, seed } = job;
    if (this.#transactions.size >= TRANSACTIONS_MAX)
      return { kind: "failure", failure: overloaded("rowTransactions", TRANSACTIONS_MAX) };
    let transaction: RowTransaction;
    try {
      transaction = new RowTransaction(seed, isReplay(batch) ? decodeReplay(batch) : null);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    const hasStep = batch.length > 0 && !isReplay(batch);
    const step = { kind: "run", batch, isFirst: true } as const;
    const first = hasStep ? this.#extend(connection, job, transaction, step) : TOO_LONG;
    // Without a step it holds no lock yet, so it waits for nothing.
    const outcome = first === TOO_LONG ? OPENED : first;
    if (outcome.kind === "provisional") this.#transactions.set(owner, transaction);
    return outcome;
  }

  /** Validates the earlier steps, takes the locks for a new one, and executes it. */
  #extend(
    connection: LockedConnection,
    job: ExecuteJob,
    transaction: RowTransaction,
    next: { readonly kind: InnerStepKind; readonly batch: Uint8Array; readonly isFirst?: true },
  ): StepOutcome {
    if (transaction.isTooLongWith(next.batch)) return TOO_LONG;
    const { planner, transactions } = connection;
    const { lockOwner: owner = 0 } = job;
    const timeMs = Math.min(transaction.remainingTimesMs[0] || job.timeMs, job.timeMs);
    const context = { timeMs, seed: transaction.seed };
    const undo = (outcome: StepOutcome) => {
      transactions.discard();
      return outcome;
    };
    return transactions.repeat(context, () => {
      const isSlow = timeRun();
      const invalid = validate(connection, transaction);
      if (invalid !== null) return invalid;
      const reserved: Reservation[] = [];
      let { batch } = next;
      if (next.kind === "run") {
        // The keys and rowids depend on the transaction's own writes, which are visible now.
        const locks = planner.locksOf(batch, true);
        if (locks.needsDatabase) return undo(TOO_LONG);
        const refusal = this.#table.acquire(owner, locks.needs);
        if (refusal !== null) return undo(refusal === "deadlock" ? DEADLOCK : refusal);
        batch = locks.withRowids(this.#table, owner, reserved, transaction.earlierRowid);
      }
      const step = { kind: next.kind, batch, timeMs, reserved };
      const outcome = transactions.runStep(step);
      if (outcome.kind === "broken") return outcome;
      if (transactions.hasChangedSchema) return undo(TOO_LONG);
      if (next.isFirst && outcome.kind === "failure") return undo(OPENED);
      transaction.add(job.id, step, outcome);
      transaction.isSlow = isSlow();
      const answer = next.kind === "run" ? transactions.withContext(outcome, timeMs) : outcome;
      return undo({ kind: "provisional", result: resultOf(answer) });
    });
  }
}

/** Executes the transaction's steps, and rolls back unless they have their earlier results. */
function validate(connection: LockedConnection, transaction: RowTransaction): StepOutcome | null {
  const { planner, transactions } = connection;
  const runner: StepRunner = {
    run: (step) => transactions.runStep(step),
    isTaken: (reservation) => planner.isTaken(reservation),
  };
  const invalid = transaction.validate(runner);
  if (invalid?.kind === "failure") transactions.discard();
  return invalid;
}
