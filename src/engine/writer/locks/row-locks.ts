/**
 * The transactions that lock rows in one database, and the requests that wait for them
 * (docs/decisions/writes.md#row-locks).
 *
 * It exists only on the leader, and only while it has an owner. It outlasts the database's
 * connection, which may be closed or replaced between two steps.
 */

import { type Failure, failure } from "../../../model/errors.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import { aborted } from "../../../model/transaction-ends.ts";
import type { RowsAction } from "../../../model/write-action.ts";
import type { EscalationReason, ExecuteJob, ExecuteOutcome } from "../../../ports/engine.ts";
import { NO_BYTES } from "../../../wire/codec.ts";
import type { InnerStepKind } from "../../../wire/generated/messages.ts";
import { textOf } from "../../../wire/statement-text.ts";
import { decodeReplay, isReplay } from "../../../wire/transaction-codec.ts";
import { toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import type { RepeatedTransactionExecutor } from "../transaction/repeated-transaction.ts";
import type { StepOutcome } from "../transaction/step-recorder.ts";
import { VIRTUAL_TABLES } from "./access-plan.ts";
import {
  type BatchLocks,
  type LockPlanner,
  type Reservation,
  WHOLE_DATABASE,
} from "./batch-locks.ts";
import type { LockHistory } from "./lock-history.ts";
import { DATABASE } from "./lock-set.ts";
import { type Blocked, type Deadlock, LockTable } from "./lock-table.ts";
import { CONFLICT, RowTransaction, type StepRunner } from "./row-transaction.ts";

/** What the locks need from the database's connection. */
export interface LockedConnection {
  readonly planner: Pick<LockPlanner, "isTaken"> & {
    locksOf(...given: Parameters<LockPlanner["locksOf"]>): Omit<BatchLocks, "add" | "lockDatabase">;
  };
  readonly repeated: Pick<
    RepeatedTransactionExecutor,
    | "repeat"
    | "runStep"
    | "withContext"
    | "hasChangedSchema"
    | "commitRepeated"
    | "discard"
    | "hold"
  >;
}

/** Each open transaction keeps its steps in the writer's memory. Further ones lock the database. */
const TRANSACTIONS_MAX = 1_000;
const OPENED: StepOutcome = { kind: "provisional", result: NO_BYTES };
const LOST: StepOutcome = { kind: "failure", failure: aborted("the writer no longer has it") };

class MustWait extends Error {
  readonly outcome: Blocked;

  constructor(outcome: Blocked) {
    super("a statement must wait for a lock");
    this.outcome = outcome;
  }
}

export class RowLocks {
  readonly #history: LockHistory;
  readonly #table: LockTable;
  readonly #transactions = new Map<number, RowTransaction>();

  constructor(history: LockHistory) {
    this.#history = history;
    this.#table = new LockTable({
      history,
      deadlocked: (deadlock) => this.#deadlocked(deadlock),
    });
  }

  get isEmpty(): boolean {
    return this.#table.isEmpty && this.#transactions.size === 0;
  }

  /** Wraps each job of the database. It releases the job's owner if that has ended. */
  execute(job: ExecuteJob, run: () => ExecuteOutcome): ExecuteOutcome {
    const owner = job.lockOwner ?? job.id;
    this.#table.timeMs = job.timeMs;
    const outcome = run();
    this.#count(job, outcome);
    const { kind } = outcome;
    if (kind === "proposal" || kind === "answer" || kind === "lent") this.unlock(owner);
    return outcome;
  }

  /** Releases the locks and claims of an owner, and forgets its transaction. */
  unlock(owner: number): void {
    this.#table.release(owner);
    this.#transactions.delete(owner);
  }

  /** Records whether a job has gained from row locks. */
  #count({ lockOwner, timeMs }: ExecuteJob, outcome: ExecuteOutcome): void {
    const history = this.#history;
    const code = outcome.kind === "failure" ? outcome.failure.code : null;
    if (lockOwner === undefined) {
      // The write is waiting for an earlier one of its session, which is blocked.
      if (code === "OUT_OF_ORDER") history.lost(1, timeMs);
    } else if (outcome.kind === "needsDatabase" || code === "TRANSACTION_ABORTED") {
      // Its steps were in vain, although each may have counted as a gain.
      history.lost(2 * (this.#transactions.get(lockOwner)?.stepCount ?? 0), timeMs);
    } else if (outcome.kind === "provisional" || outcome.kind === "blocked") {
      if (this.#table.isSerial) history.lost(1, timeMs);
      else history.gained();
    }
  }

  #deadlocked(deadlock: Deadlock): void {
    const both = deadlock.owners.flatMap((owner) => this.#transactions.get(owner) ?? []);
    const noted = { ...deadlock, batches: both.map(({ requested }) => requested) };
    for (const each of both) if (deadlock.risk >= (each.deadlock?.risk ?? 0)) each.deadlock = noted;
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
      connection.repeated.discard();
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
    return planner.locksOf(batch, false, batch.length).withRowids(this.#table, 0, null);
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
    const { repeated } = connection;
    const context = { ...job, seed: transaction.seed };
    const end = () => (step === "commit" ? repeated.commitRepeated(context) : repeated.discard());
    return repeated.repeat(context, () => validate(connection, transaction) ?? end());
  }

  /** Answers a step that was interrupted because it is long. */
  withdraw({ id, lockOwner = 0 }: ExecuteJob): StepOutcome {
    this.#transactions.get(lockOwner)?.forget(id);
    return needsDatabase("time");
  }

  /**
   * Continues a transaction as an ordinary interactive one, if its results still hold. Call
   * `admitHolder` first.
   */
  escalate(connection: LockedConnection, job: ExecuteJob): StepOutcome {
    const transaction = this.#transactions.get(job.lockOwner ?? 0);
    if (transaction === undefined) return LOST;
    connection.repeated.hold({ ...job, seed: transaction.seed }, transaction.remainingTimesMs);
    return validate(connection, transaction) ?? { kind: "answer", result: NO_BYTES, index: 0 };
  }

  /** As for any transaction, the result is empty if the first step must be sent again. */
  #begin(connection: LockedConnection, job: ExecuteJob, batch: Uint8Array): StepOutcome {
    const { lockOwner: owner = 0, seed } = job;
    if (this.#transactions.size >= TRANSACTIONS_MAX) return needsDatabase("count");
    let transaction: RowTransaction;
    try {
      transaction = new RowTransaction(seed, isReplay(batch) ? decodeReplay(batch) : null);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    if (this.#fallsBack(transaction, job)) return needsDatabase("fallback");
    const hasStep = batch.length > 0 && !isReplay(batch);
    // Without a step it holds no lock yet, so it waits for nothing.
    const first = hasStep
      ? this.#extend(connection, job, transaction, { kind: "run", batch })
      : OPENED;
    if (first.kind === "stepFailed") transaction.forget(job.id);
    const outcome = first.kind === "stepFailed" ? OPENED : first;
    if (outcome.kind === "provisional") this.#transactions.set(owner, transaction);
    return outcome;
  }

  /** Only new transactions fall back, because open ones that escalate together can deadlock. */
  #fallsBack({ isNew }: RowTransaction, { timeMs }: ExecuteJob): boolean {
    return isNew && this.#history.isFallingBack(timeMs);
  }

  /** Validates the earlier steps, takes the locks for a new one, and executes it. */
  #extend(
    connection: LockedConnection,
    job: ExecuteJob,
    transaction: RowTransaction,
    next: { readonly kind: InnerStepKind; readonly batch: Uint8Array },
  ): StepOutcome {
    // Copy the batch, because the frame's memory will be reused.
    transaction.requested = Buffer.from(next.batch);
    if (this.#fallsBack(transaction, job)) return needsDatabase("fallback");
    if (transaction.isTooLargeWith(next.batch)) return needsDatabase("size");
    if (transaction.isTooSlow) return needsDatabase("time");
    const { planner, repeated } = connection;
    const { lockOwner: owner = 0 } = job;
    const timeMs = Math.min(transaction.remainingTimesMs[0] || job.timeMs, job.timeMs);
    const context = { timeMs, seed: transaction.seed };
    const undo = (outcome: StepOutcome) => {
      repeated.discard();
      return outcome;
    };
    return repeated.repeat(context, () => {
      const invalid = validate(connection, transaction);
      if (invalid !== null) return invalid;
      const reserved: Reservation[] = [];
      let batch = transaction.requested;
      if (next.kind === "run") {
        // The keys and rowids depend on the transaction's own writes, which are visible now.
        const locks = planner.locksOf(batch, true);
        if (locks.needsDatabase) return undo(needsDatabase("statement"));
        const blocked = this.#table.acquire(owner, locks.needs);
        if (blocked !== null) return undo(blocked);
        batch = locks.withRowids(this.#table, owner, reserved, transaction.earlierRowid);
      }
      const step = { kind: next.kind, batch, timeMs, reserved };
      const outcome = transaction.add(job.id, step, runnerOf(connection));
      if (outcome.kind === "broken") return outcome;
      if (repeated.hasChangedSchema) {
        transaction.forget(job.id);
        return undo(needsDatabase("statement"));
      }
      const answer = next.kind === "run" ? repeated.withContext(outcome, timeMs) : outcome;
      if (answer.kind !== "answer") return undo({ kind: "stepFailed", failure: answer.failure });
      return undo({ kind: "provisional", result: answer.result });
    });
  }
}

function needsDatabase(reason: EscalationReason): StepOutcome {
  return { kind: "needsDatabase", reason };
}

function runnerOf({ planner, repeated }: LockedConnection): StepRunner {
  return {
    run: (step) => repeated.runStep(step),
    isTaken: (reservation) => planner.isTaken(reservation),
  };
}

/** Executes the transaction's steps, and rolls back unless they have their earlier results. */
function validate(connection: LockedConnection, transaction: RowTransaction): StepOutcome | null {
  const invalid = statementMeter.repeat(() => transaction.validate(runnerOf(connection)));
  if (invalid?.kind !== "failure") return invalid;
  connection.repeated.discard();
  const { deadlock } = transaction;
  if (invalid.failure !== CONFLICT || deadlock === null) return invalid;
  const sqlOf = (bytes: Uint8Array) => textOf({ kind: "batch", bytes }) ?? "";
  const statements = {
    waiting: deadlock.batches.map(sqlOf),
    changed: sqlOf(transaction.validated),
  };
  // If the other transaction took the database's lock, the changed result shows the table.
  const { needs } = connection.planner.locksOf(transaction.validated, true);
  const tables = [deadlock.table, ...[...needs.values()].map(({ table }) => table)];
  const table = tables.find((name) => name !== DATABASE && name !== VIRTUAL_TABLES);
  return { ...invalid, failure: deadlockOn(table), statements };
}

function deadlockOn(table: string | undefined): Failure {
  const what =
    table === undefined ? "the database or a virtual table" : `the table ${quoteName(table)}`;
  const message =
    `the transaction was rolled back because of a deadlock on ${what}: it and another transaction were waiting for each other. ` +
    "It is safe to retry; to avoid deadlocks, access rows in the same order everywhere. The leader's log has both statements";
  const facts = { reason: "deadlock", ...(table !== undefined && { table }) };
  return failure("TRANSACTION_ABORTED", message, "not-applied", facts);
}
