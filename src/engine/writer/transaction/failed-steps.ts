/** Handles the steps of a transaction, and the statements of a batch, that have failed. */

import { BalsaError, type Failure } from "../../../model/errors.ts";
import type { FailedStatement, ValuesAfterError } from "../../../wire/generated/messages.ts";
import type { BoundBatch } from "../../../wire/statement-codec.ts";
import { EngineFault } from "../../shared/sqlite/engine-fault.ts";
import type { LastValues } from "../determinism/connection-values.ts";
import { type Failed, isSqlite, type RequestOutcome } from "../request/request-outcome.ts";

/**
 * Returns the error for a batch that failed as a whole. If Balsa has refused one of its statements,
 * SQLite's error may be only a consequence, and the caller would never see the refusal.
 */
export function causeOf(last: Failure, failed: readonly FailedStatement[]): Failure {
  const refused = failed.find(({ code }) => code === "REFUSED");
  if (refused === undefined || !isSqlite(last)) return last;
  const message = `${refused.message}; without this statement, the batch was rolled back: ${last.message}`;
  return { ...last, code: "REFUSED", message, statementIndex: refused.index };
}

/**
 * Returns the values to log with a failure. A step that Balsa has rejected does not change them.
 */
export function valuesAfter({ failure }: Failed, open: LastValues): ValuesAfterError | undefined {
  if (!isSqlite(failure)) return undefined;
  return { lastInsertRowid: open.rowid ?? undefined, changes: open.changes ?? undefined };
}

export function restoreValues(open: LastValues, values: ValuesAfterError | undefined): void {
  if (values === undefined) return;
  open.rowid = values.lastInsertRowid === undefined ? null : BigInt(values.lastInsertRowid);
  open.changes = values.changes ?? null;
}

export function refuseContinuing({ onError }: BoundBatch): void {
  if (onError === "stop") return;
  const message =
    "a batch that continues after an error is not allowed in a transaction: send its statements one by one, and " +
    "only those that fail will be rolled back";
  throw new BalsaError("INVALID_ARGUMENT", message);
}

/**
 * Running out of space or memory on a follower is a local fault, not a result of the entry.
 * @throws EngineFault
 */
export function refuseExhausted(outcome: RequestOutcome): void {
  if (outcome.kind !== "broken" || !outcome.exhausted) return;
  const { code, message } = outcome.failure;
  throw new EngineFault(message, { code });
}
