/**
 * Implements `db.transaction`: runs the function, commits, and reports the outcome as committed,
 * not applied or unknown.
 *
 * The leader holds the transaction open with either kind of locking (held-steps.ts). See
 * docs/decisions/writes.md#transactions.
 */

import { databaseNameOf } from "../../model/databases.ts";
import { BalsaError, type SqlError } from "../../model/errors.ts";
import type { ExecuteResponse } from "../../wire/generated/messages.ts";
import { isNotApplied } from "../../wire/result-codec.ts";
import { abortedBy, endingError } from "../call/transaction-call.ts";
import type { NumberedCall } from "../call/write-call.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions, ResolvedTransactionOptions } from "../options/options.ts";
import { publishRetry } from "../tracking/diagnostics.ts";
import { noteOuterRead, refuseInside, wasStartedBy } from "../tracking/transaction-scope.ts";
import { HeldSteps, isConflict } from "./held-steps.ts";
import { OpenCalls } from "./open-calls.ts";
import { checkFunction, type Shared, Transaction } from "./transaction.ts";
import type { TransactionEnds } from "./transaction-steps.ts";

type Run<T> = (tx: Transaction) => Promise<T>;

/** After this many deadlocks or conflicts, the transaction locks the database, which has none. */
const CONFLICTS_MAX = 5;

/**
 * Runs the function in a transaction, and reruns it up to `retries` times if it was aborted without
 * effect.
 */
export async function runTransaction<T>(
  client: Client,
  run: Run<T>,
  options: ResolvedTransactionOptions,
): Promise<T> {
  checkFunction(run);
  if (!options.readOnly) refuseInside(client, "a transaction", options.call);
  const locked = options.readOnly ? noteOuterRead(client, options.call) : null;
  if (locked !== null) await locked;
  const { tracker } = options.call;
  if (tracker === undefined) {
    const start = () => runAttempts(client, run, options);
    if (options.readOnly && options.call.consistency === "stale") return start();
    return client.orderOf(options.call).transaction(options.readOnly, start);
  }
  const deferring: Run<T> = (tx) => tx.exec("PRAGMA defer_foreign_keys = ON").then(() => run(tx));
  const whole = tracker.defersNext && !options.readOnly ? deferring : run;
  return tracker.track(options.readOnly ? "snapshot" : "transaction", (tracked) => {
    const foreignKeys = options.foreignKeys && tracked.keys !== "off";
    return runAttempts(client, whole, { ...options, foreignKeys, tracked });
  });
}

async function runAttempts<T>(
  client: Client,
  run: Run<T>,
  options: ResolvedTransactionOptions,
): Promise<T> {
  const { locking, retries } = options.call;
  const mayLockRows = locking === "rows" && !options.readOnly && options.foreignKeys;
  const guarded = unlessInterrupted(client, run);
  const attempts = options.attempts ?? { retried: 0, conflicts: 0, mayRetry: true };
  for (;;) {
    const left = retries - attempts.retried;
    const isLastRetry = left === 0 && retries > 0;
    const locksRows = mayLockRows && !isLastRetry && attempts.conflicts < CONFLICTS_MAX;
    const isAsAsked = locksRows || locking !== "rows";
    options.tracked?.restart();
    try {
      const result = await runHeld(client, guarded, isAsAsked ? options : lockingDatabase(options));
      if (client.local !== null && !options.readOnly)
        await client.local.waitForIndex(
          client.seenIndex,
          options.call.deadlineMs,
          databaseNameOf(options.call),
        );
      return result;
    } catch (error) {
      client.local?.sawUnindexed();
      if (!(error instanceof BalsaError) || error.code !== "TRANSACTION_ABORTED") throw error;
      const { reason = "" } = error.facts;
      if (left <= 0 || !attempts.mayRetry || FINAL_REASONS.has(reason)) throw error;
      if (options.call.signal?.aborted === true) {
        throw new BalsaError("CANCELLED", "the call was cancelled", { cause: error });
      }
      if (reason === "DEADLINE_EXCEEDED") throw error;
      if (isConflict(error)) attempts.conflicts += 1;
      publishRetry(options.call.observed, "transaction", error);
      attempts.retried += 1;
      if (options.attempts !== undefined) throw error;
    }
  }
}

/** Wraps the function so that it fails if the client is interrupted after this point. */
function unlessInterrupted<T>(client: Client, run: Run<T>): Run<T> {
  const before = client.interruption;
  return async (tx) => {
    const result = await run(tx);
    if (client.interruption === before) return result;
    throw new BalsaError("CANCELLED", client.interruption?.message ?? "");
  };
}

/**
 * Abort reasons that are not retried. A failed statement would fail again, and the other conditions
 * do not clear by themselves.
 */
const FINAL_REASONS: ReadonlySet<string> = new Set(["statement", "CLOSED", "OVERLOADED"]);

function lockingDatabase(options: ResolvedTransactionOptions): ResolvedTransactionOptions {
  return { ...options, call: { ...options.call, locking: "database" } };
}

async function runHeld<T>(
  client: Client,
  run: Run<T>,
  options: ResolvedTransactionOptions,
): Promise<T> {
  const { call, readOnly } = options;
  let isCommitting = false;
  const shared = share(client, options, ({ onRefusal, onEnd }, { unseen }) => {
    const end: typeof onEnd = (error) => {
      onEnd(error);
      // If the function never returned, the transaction's sequence number would block later writes.
      if (!isCommitting && steps.numbered !== null) client.endTransaction(steps.numbered);
    };
    const onOpen = () => takePlace?.(true);
    return new HeldSteps({ client, options, unseen, onOpen, onRefusal, onEnd: end });
  });
  const { steps, interruption } = shared;
  const isOrdered = !readOnly && call.locking !== "rows";
  const takePlace: ((isOpening: boolean) => void) | undefined = !isOrdered
    ? undefined
    : call.tracker?.order.reserve(() => client.interruption === interruption && steps.open());
  try {
    // The function may look at `tx.served` before its first query.
    if (readOnly) await steps.opened();
    else shared.calls.unseen.open(() => wasStartedBy(steps));
    const result = await runIn(shared, run);
    if (shared.ended !== null) throw shared.ended;
    const { numbered } = steps;
    if (readOnly || numbered === null) return result;
    isCommitting = true;
    try {
      await steps.step("commit");
    } catch (error) {
      await afterFailedCommit(
        client,
        numbered,
        steps.commitOptions,
        error,
        steps.isCommitUncertain,
      );
    }
    return result;
  } finally {
    takePlace?.(false);
    steps.close();
    shared.calls.unseen.close();
  }
}

/**
 * Runs the function. Its error may be based on outdated data or on a write that never commits, so
 * the error is rethrown only after a rollback has validated what the function read.
 *
 * @throws the function's error, or a BalsaError with that error as its cause
 */
async function runIn<T>(shared: Shared, run: Run<T>): Promise<T> {
  const { steps, options, calls } = shared;
  try {
    const result = await new Transaction(shared).enter(run);
    if (!options.readOnly && shared.ended === null) await calls.checkComplete();
    return result;
  } catch (cause) {
    calls.end();
    if (options.call.signal?.aborted === true) throw cause;
    try {
      await steps.rollback();
    } catch (error) {
      const why = shared.ended ?? abortedBy(error as BalsaError | SqlError);
      if (why === cause || endingError(why) !== null) throw cause;
      throw new BalsaError(why.code, why.message, { facts: why.facts, cause });
    }
    throw cause;
  }
}

function share(
  client: Client,
  options: ResolvedTransactionOptions,
  makeSteps: (ends: TransactionEnds, calls: OpenCalls) => HeldSteps,
): Shared {
  const calls = new OpenCalls();
  const end = (error: BalsaError): void => {
    // Keep the first reason.
    shared.ended ??= error;
    calls.end();
  };
  const steps = makeSteps(
    {
      onEnd: (error) => end(abortedBy(error)),
      onRefusal: (error) => end(error instanceof BalsaError ? error : abortedBy(error)),
    },
    calls,
  );
  const { interruption } = client;
  const shared: Shared = { client, interruption, options, steps, calls, ended: null };
  return shared;
}

/**
 * Returns the response to a commit that was applied despite its error, and throws the error to
 * report otherwise. If the outcome is uncertain, the nodes look it up by the sequence number of
 * `numbered`, and ensure that it can no longer change.
 */
async function afterFailedCommit(
  client: Client,
  numbered: NumberedCall,
  options: ResolvedCallOptions,
  cause: unknown,
  isUncertain: boolean,
): Promise<ExecuteResponse> {
  if (isUncertain) {
    const response = await client.resolveTransaction(numbered, options).catch(unknownOutcome);
    if (!isNotApplied(response.result)) return response;
  }
  // SQLite's error for a deferred foreign key is reported unchanged.
  if (!(cause instanceof BalsaError)) throw cause;
  // Timeouts and cancellations on the node keep their codes, so that they are not retried.
  const isFinal = cause.code.startsWith("TRANSACTION_") || "activity" in cause.facts;
  if (!isUncertain) throw abortedBy(cause);
  // The error itself may have an unknown outcome, which the lookup has now determined.
  if (isFinal)
    throw new BalsaError(cause.code, cause.message, { facts: cause.facts, cause: cause.cause });
  const message = `the transaction was rolled back: ${cause.message}; it can be retried`;
  throw new BalsaError("TRANSACTION_ABORTED", message, { cause });
}

function unknownOutcome(error: unknown): never {
  if (!(error instanceof BalsaError)) throw error;
  const message = `there was no response to the transaction's commit, so its outcome is unknown: ${error.message}`;
  const { code, facts } = error;
  throw new BalsaError(code, message, { outcome: "unknown", facts, cause: error });
}
