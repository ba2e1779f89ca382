/**
 * Compares the results of an optimistic transaction with the results its client has seen, and
 * collects the new results.
 */

import { type Failure, failure } from "../../../model/errors.ts";
import type { Limits } from "../../../model/limits.ts";
import type { ExecuteOutcome } from "../../../ports/engine.ts";
import type { OptimisticStep, OptimisticTransaction } from "../../../wire/generated/messages.ts";
import type { Rowid } from "../../../wire/result-codec.ts";
import { splitRowids } from "../../../wire/result-codec.ts";
import type { DecodedAnswer } from "../../../wire/transaction-codec.ts";
import {
  checksumOf,
  encodeOptimisticResult,
  type TransactionContext,
} from "../../../wire/transaction-codec.ts";

type Outcome = Extract<ExecuteOutcome, { kind: "answer" | "failure" }>;

const NOTHING = Buffer.alloc(0);

export const NEEDS_WRITER = failure(
  "TRANSACTION_ABORTED",
  "the transaction must hold the writer because it is slow or changes the schema; it is safe to retry",
  "not-applied",
  { reason: "needsWriter" },
);

export function conflict(step: number): Failure {
  const message =
    "another client has changed data that the transaction has read; it is safe to retry";
  return failure("TRANSACTION_ABORTED", message, "not-applied", {
    reason: "conflict",
    step: String(step),
  });
}

/**
 * Maximum age or skew of a transaction's timestamp, which was set by the first attempt, possibly
 * from another leader's clock.
 */
const TIME_OLD_MS = 30_000;
const TIME_AHEAD_MS = 5_000;
/**
 * Maximum duration of a validation. Other writes must wait for it, so a slow one would block them
 * at every step.
 */
const VALIDATION_MS_MAX = 200;

/**
 * Whether the transaction's timestamp is still acceptable. If not, the transaction function must be
 * retried with a new timestamp.
 */
export function isCurrent({ timeMs }: OptimisticTransaction, nowMs: number): boolean {
  return timeMs === 0 || (timeMs >= nowMs - TIME_OLD_MS && timeMs <= nowMs + TIME_AHEAD_MS);
}

export class OptimisticResults {
  readonly #isOpen: boolean;
  readonly #limits: Limits;
  readonly #answers: DecodedAnswer[] = [];
  readonly #rowids: (readonly Rowid[])[] = [];
  #bytes = 0;
  #statements = 0;
  readonly #beganAt = performance.now();

  /**
   * `isOpen` is true if the transaction is still in progress and the client needs the results of
   * its new steps.
   */
  constructor(isOpen: boolean, limits: Limits) {
    this.#isOpen = isOpen;
    this.#limits = limits;
  }

  /**
   * Records a step's outcome. Returns `full` if the client must request this result and all later
   * ones again.
   */
  add(step: OptimisticStep, outcome: Outcome): "same" | "differs" | "full" | "needsWriter" {
    const result = outcome.kind === "answer" ? outcome.result : NOTHING;
    const { content, rowids } = splitRowids(result);
    const why = outcome.kind === "failure" ? outcome.failure : null;
    const checksum = checksumOf(why === null ? content : describe(why));
    // The commit's log entry contains a rowid for each statement.
    this.#statements += rowids.length;
    const isSlow = this.#isOpen && performance.now() - this.#beganAt > VALIDATION_MS_MAX;
    if (isSlow || this.#statements > this.#limits.statements) return "needsWriter";
    if (step.checksum.length > 0) {
      if (!isEqual(checksum, step.checksum)) return "differs";
      if (step.rowids.some((rowid, at) => rowid !== rowids[at])) return "differs";
    } else if (this.#isOpen) {
      this.#bytes += result.length + (why?.message.length ?? 0);
      if (this.#bytes > this.#limits.resultBytes && this.#answers.length > 0) return "full";
      this.#answers.push({ result, checksum, failure: why });
    } else if (why !== null) return "differs";
    this.#rowids.push(rowids);
    return "same";
  }

  /** @returns an encoded balsa.v1.BatchResult */
  encode(context: TransactionContext): Buffer {
    const { timeMs, seed } = context;
    const [answers, rowids] = [this.#answers, this.#rowids];
    return encodeOptimisticResult({ timeMs, seed, answers, rowids });
  }
}

/** Compares bytes in JavaScript, which is faster than calling into C++ for such short inputs. */
function isEqual(one: Uint8Array, other: Uint8Array): boolean {
  if (one.length !== other.length) return false;
  for (let at = 0; at < one.length; at += 1) if (one[at] !== other[at]) return false;
  return true;
}

function describe({ code, message, statementIndex }: Failure): Buffer {
  return Buffer.from(`${code} ${statementIndex} ${message}`);
}
