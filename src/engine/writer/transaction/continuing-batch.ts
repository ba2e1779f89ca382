/**
 * A batch that continues on error. Each statement is a step of one transaction, and the log has
 * the batch itself with a list of the statements that failed.
 */

import { crc32 } from "node:zlib";
import { type Failure, failure } from "../../../model/errors.ts";
import type { FailedStatement } from "../../../wire/generated/messages.ts";
import { BatchResultWriter } from "../../../wire/result-codec.ts";
import type { BoundBatch } from "../../../wire/statement-codec.ts";
import {
  type RequestBounds,
  type RequestOutcome,
  readsLocalRows,
  resultTooLarge,
} from "../request/request-outcome.ts";
import type { RequestStep } from "../request/request-steps.ts";
import { causeOf, refuseExhausted, restoreValues, valuesAfter } from "./failed-steps.ts";
import type { OpenTransaction, TransactionParts } from "./open-transaction.ts";

/** The length at which a failed statement's message is cut if its batch continues. */
const LOGGED_MESSAGE_MAX = 4096;

export class ContinuingBatchExecutor {
  readonly #parts: TransactionParts;
  readonly #transaction: OpenTransaction;
  readonly #results = new BatchResultWriter();

  constructor(parts: TransactionParts, transaction: OpenTransaction) {
    this.#parts = parts;
    this.#transaction = transaction;
  }

  /**
   * Executes a batch that continues on error. On a follower, `expected` lists the statements that
   * failed on the leader. On the leader, it is null.
   */
  run(
    batch: BoundBatch,
    batchBytes: number,
    bounds: RequestBounds,
    expected: readonly FailedStatement[] | null,
  ): RequestOutcome {
    this.#transaction.begin("batch");
    const open = this.#transaction.current();
    const { resultBytesMax } = bounds;
    const failed: FailedStatement[] = [];
    const parts: Uint8Array[] = [];
    const steps: (RequestStep | null)[] = [];
    let bytes = 0;
    for (const [index, statement] of batch.statements.entries()) {
      const known = expected?.find((each) => each.index === index) ?? null;
      open.statement = index;
      const outcome = this.#runOne(
        { ...batch, statements: [statement] },
        batchBytes,
        bounds,
        known,
      );
      if (outcome.kind === "broken") {
        if (expected !== null) refuseExhausted(outcome);
        const failure = causeOf({ ...outcome.failure, statementIndex: index }, failed);
        return { kind: "broken", failure, exhausted: false };
      }
      steps.push((outcome.kind === "done" && outcome.executed?.steps[0]) || null);
      if (outcome.kind === "done") {
        open.wrote ||= outcome.wrote;
        open.localRows ??= outcome.localRows;
        parts.push(outcome.result);
      } else {
        const { code } = outcome.failure;
        const message = known?.message ?? outcome.failure.message.slice(0, LOGGED_MESSAGE_MAX);
        const values = valuesAfter(outcome, open);
        failed.push({ index, code, message, savepoint: outcome.guarded, values });
        parts.push(this.#failedResult(code as Failure["code"], message));
      }
      bytes += parts.at(-1)?.length ?? 0;
      if (bytes > resultBytesMax) return this.#transaction.abandon(resultTooLarge(resultBytesMax));
    }
    if (open.wrote && open.localRows !== null)
      return this.#transaction.abandon(readsLocalRows(open.localRows));
    const ending = this.#transaction.finish(bytes);
    if (ending.kind !== "done") return { ...ending, failure: causeOf(ending.failure, failed) };
    const result = Buffer.concat(parts);
    return { ...ending, digest: crc32(result), result, failed, executed: { batch, steps } };
  }

  /** Runs one statement of a batch. Followers skip it if it failed on the leader. */
  #runOne(
    batch: BoundBatch,
    batchBytes: number,
    bounds: RequestBounds,
    known: FailedStatement | null,
  ): RequestOutcome {
    if (known === null)
      return this.#transaction.step({ ...batch, script: false }, batchBytes, bounds);
    if (known.savepoint) this.#parts.requests.touchSavepoint();
    restoreValues(this.#transaction.current(), known.values);
    const refused = failure(known.code as Failure["code"], known.message);
    return { kind: "failure", failure: refused, guarded: known.savepoint };
  }

  #failedResult(code: Failure["code"], message: string): Buffer {
    this.#results.start();
    this.#results.failed(failure(code, message));
    return this.#results.finish();
  }
}
