/**
 * The steps of an optimistic transaction, which is never held open on a node. Each request
 * validates all steps by executing them again,
 * with a checksum of every result that the function has seen. The leader executes the steps,
 * compares the checksums and, except for the commit, rolls back.
 */

import { NO_BLOB_TABLES } from "../../model/databases.ts";
import { BalsaError, type SqlError, toError } from "../../model/errors.ts";
import { nextTurn } from "../../std/timers.ts";
import type {
  InnerStepKind,
  OptimisticStep,
  OptimisticTransaction,
} from "../../wire/generated/messages.ts";
import type { DecodedOptimisticResult } from "../../wire/transaction-codec.ts";
import {
  decodeOptimisticResult,
  encodeOptimistic,
  type TransactionContext,
} from "../../wire/transaction-codec.ts";
import { StepRowids } from "./rowids.ts";
import {
  NO_NODE,
  notAwaited,
  type StepResponse,
  type TransactionSteps,
} from "./transaction-steps.ts";
import type { Turns } from "./turns.ts";

/**
 * Beyond these limits, the transaction needs pessimistic locking because the cost of validating it
 * is quadratic.
 */
const STEPS_MAX = 50;
const BYTES_MAX = 256 * 1024;
const NOTHING = new Uint8Array(0);

class Step implements OptimisticStep {
  readonly kind: OptimisticStep["kind"];
  readonly batch: Uint8Array;
  checksum: Uint8Array = NOTHING;
  readonly allRowids = new StepRowids();
  readonly resolve: (response: StepResponse) => void;
  readonly reject: (error: BalsaError | SqlError) => void;

  constructor(
    kind: Step["kind"],
    batch: Uint8Array,
    resolve: Step["resolve"],
    reject: Step["reject"],
  ) {
    this.kind = kind;
    this.batch = batch;
    this.resolve = resolve;
    this.reject = reject;
  }

  get rowids(): OptimisticStep["rowids"] {
    return this.allRowids.fixed;
  }
}

export interface OptimisticParts {
  readonly turns: Turns;
  /** Undefined for main. */
  readonly database?: string | undefined;
  /** Sends a validation that has no effect, and returns its result. */
  send(batch: Uint8Array): Promise<{ readonly result: Uint8Array }>;
  /** Creates the blob tables outside the transaction. */
  createBlobTables(): Promise<unknown>;
  /** Called when the transaction has failed or must be rerun. */
  onEnd(error: BalsaError | SqlError): void;
}

export class OptimisticSteps implements TransactionSteps {
  readonly served = NO_NODE;
  readonly #parts: OptimisticParts;
  readonly #steps: Step[] = [];
  #answered = 0;
  #bytes = 0;
  #context: TransactionContext = { timeMs: 0, seed: new Uint8Array(0) };
  #sending: Promise<void> | null = null;
  #end: BalsaError | SqlError | null = null;
  /** Whether the transaction's function has finished. */
  #isFinished = false;
  #hasBlobTables = false;
  #endTurn: (() => void) | null = null;

  constructor(parts: OptimisticParts) {
    this.#parts = parts;
  }

  get isEmpty(): boolean {
    return this.#steps.length === 0;
  }

  step(kind: InnerStepKind, batch: Uint8Array): Promise<StepResponse> {
    return new Promise((resolve, reject) => {
      if (this.#end !== null) return reject(this.#end);
      if (this.#isFinished) return reject(notAwaited());
      this.#steps.push(new Step(kind, batch, resolve, reject));
      this.#bytes += batch.length;
      // A savepoint has no result, so it is sent with the next statement.
      if (kind !== "run") resolve({ result: NOTHING, rowids: null });
      else this.#sending ??= this.#sendAll();
    });
  }

  /**
   * Returns the whole transaction as an encoded balsa.v1.Batch once all steps have their results.
   */
  async finish(end: "commit" | "rollback"): Promise<Uint8Array> {
    await this.#sending;
    this.#isFinished = true;
    if (this.#end !== null) throw this.#end;
    return this.#encode(end);
  }

  async rollback(): Promise<void> {
    if (!this.isEmpty) await this.#parts.send(await this.finish("rollback"));
  }

  /** There is no lock to lose, and a stale read expects no protection. */
  preventReplay(): void {}

  lock(): Promise<void> {
    const message =
      "a read through db inside an optimistic db.transaction has no lock and cannot be validated: " +
      'use the tx that the function receives, or { consistency: "stale" } if that is intended';
    return Promise.reject(new BalsaError("NESTED_CALL", message));
  }

  /** Records the final rowids from the commit's result. */
  committed(result: Uint8Array): void {
    const { rowids } = decodeOptimisticResult(result);
    for (const [at, values] of rowids.entries()) this.#steps[at]?.allRowids.commit(values);
  }

  async #sendAll(): Promise<void> {
    try {
      // Send steps that the function starts concurrently in a single request.
      await null;
      while (this.#steps.some(({ kind }, at) => kind === "run" && at >= this.#answered)) {
        if (this.#steps.length > STEPS_MAX || this.#bytes > BYTES_MAX) throw tooLong();
        const turn = this.#endTurn === null ? this.#nextTurn() : null;
        if (turn !== null) this.#endTurn = await turn;
        const result = decodeOptimisticResult(
          (await this.#parts.send(this.#encode("open"))).result,
        );
        const needsTables = result.answers.some((one) => one.failure?.message === NO_BLOB_TABLES);
        if (needsTables && !this.#hasBlobTables) {
          this.#hasBlobTables = true;
          await this.#parts.createBlobTables();
        } else this.#take(result);
      }
    } catch (error) {
      // The limits apply per request, and this request also contains the earlier steps.
      const isLong = error instanceof BalsaError && error.code === "LIMIT_EXCEEDED";
      const isRepeated = isLong && this.#steps.length > 1;
      this.#fail(isRepeated ? tooLong() : (error as BalsaError | SqlError));
    } finally {
      this.#sending = null;
    }
  }

  /**
   * Queues behind other transactions at the first new step that is contended. Returns null if no
   * new step is contended.
   */
  #nextTurn(): ReturnType<Turns["take"]> {
    for (const { batch } of this.#steps.slice(this.#answered)) {
      const turn = this.#parts.turns.take(batch, this.#parts.database);
      if (turn !== null) return turn;
    }
    return null;
  }

  /** Marks the step that caused a conflict, if any, as contended. */
  failed(error: unknown): void {
    const at = error instanceof BalsaError ? error.facts["step"] : undefined;
    const step = at === undefined ? undefined : this.#steps[Number(at)];
    if (step !== undefined) this.#parts.turns.conflicted(step.batch, this.#parts.database);
  }

  /** Releases the transactions that are waiting for this one. */
  close(): void {
    this.#endTurn?.();
    this.#endTurn = null;
  }

  #encode(end: OptimisticTransaction["end"]): Buffer {
    const { timeMs, seed } = this.#context;
    return encodeOptimistic({ timeMs, seed, steps: this.#steps, end });
  }

  #take(result: DecodedOptimisticResult): void {
    const { timeMs, seed, answers } = result;
    this.#context = { timeMs, seed };
    this.#update(result);
    for (const { result: bytes, checksum, failure } of answers) {
      const step = this.#steps[this.#answered];
      if (step === undefined) throw new BalsaError("PROTOCOL", "received more results than steps");
      this.#answered += 1;
      step.checksum = checksum;
      if (failure === null) step.resolve({ result: bytes, rowids: step.allRowids });
      else if (step.kind === "run") step.reject(toError(failure));
      else throw toError(failure);
    }
  }

  #update({ rowids }: DecodedOptimisticResult): void {
    for (const [at, values] of rowids.entries()) {
      if (this.#steps[at]?.allRowids.update(values) === false) throw changedRowid(at);
    }
  }

  #fail(error: BalsaError | SqlError): void {
    this.#end = error;
    this.#parts.onEnd(error);
    void this.#rejectInTurn(this.#steps.slice(this.#answered), error);
  }

  /**
   * Rejects the steps one at a time. The function usually stops at the first error, which would
   * leave the others unhandled.
   */
  async #rejectInTurn(steps: readonly Step[], error: BalsaError | SqlError): Promise<void> {
    for (const step of steps) {
      step.reject(error);
      await nextTurn();
    }
  }
}

function changedRowid(step: number): BalsaError {
  const message = "another client inserted a row first; the transaction can be retried";
  const facts = { reason: "conflict", step: String(step) };
  return new BalsaError("TRANSACTION_ABORTED", message, { facts });
}

function tooLong(): BalsaError {
  const message = "the transaction is too long to be validated at each step; it can be retried";
  return new BalsaError("TRANSACTION_ABORTED", message, { facts: { reason: "needsWriter" } });
}
