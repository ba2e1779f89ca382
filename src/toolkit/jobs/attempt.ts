/** One attempt to run a job, and the statements that record its outcome. */

import { inspect } from "node:util";
import type { StatementInput } from "../../client/index.ts";
import { BalsaError } from "../../model/errors.ts";
import { backoffMs } from "../../std/backoff.ts";
import { describeFailure } from "./error-text.ts";
import { type Job, PermanentJobError } from "./job.ts";
import { checkInteger, DURATION_MS_MAX } from "./job-options.ts";
import * as sql from "./job-tables.ts";

/** Keeps a round within the limit on statements per batch. */
const PROGRESS_JOBS_MAX = 5_000;

/** A row returned by CLAIM. */
export interface Claimed extends Omit<Job<string>, "attempt" | "runAt" | "database"> {
  readonly runAt: number;
  readonly failures: number;
  readonly priority: number;
  readonly losses: number;
  readonly token: number;
}

/**
 * Returns why a job cannot run, or null. SQL can store any value, including text and 64-bit
 * integers.
 */
export function rowProblem(row: Claimed): string | null {
  const isCount = (value: number) => Number.isSafeInteger(value) && value >= 0;
  const checks = {
    id: Number.isSafeInteger(row.id),
    failures: isCount(row.failures),
    losses: isCount(row.losses),
    priority: Number.isFinite(row.priority),
    max_attempts: Number.isFinite(row.maxAttempts),
    run_at: Number.isFinite(row.runAt),
  };
  const [column] = Object.entries(checks).find(([, isValid]) => !isValid) ?? [];
  if (column === undefined) return null;
  return `the job's ${column} in db_job is not a number in the valid range: correct the row, and retry the job`;
}

export type AttemptOutcome =
  | { readonly kind: "completed" | "released" }
  /**
   * `error` is null if there is no space for it, and `delayMs` is null if the failure is permanent.
   */
  | { readonly kind: "failed"; readonly error: string | null; readonly delayMs: number | null };

export interface Attempt {
  readonly id: number;
  readonly token: number;
  /** The same as `Job.attempt`. */
  readonly number: number;
  readonly abort: AbortController;
  /** Whether the process starts no other job during this attempt's turn. */
  readonly isIsolated: boolean;
  /** Progress that has not been sent yet. */
  progress: number | null;
  timeout: NodeJS.Timeout | undefined;
}

export function failureOf(
  thrown: unknown,
  attempt: number,
  backoff: (attempt: number) => number,
): AttemptOutcome {
  let error = describeFailure(thrown);
  if (thrown instanceof PermanentJobError) return { kind: "failed", error, delayMs: null };
  let delayMs: number;
  try {
    const given = Math.min(Math.round(backoff(attempt)), DURATION_MS_MAX);
    delayMs = checkInteger("backoffMs", given, 0, DURATION_MS_MAX);
  } catch (backoffError) {
    error += `\nThe default backoff was used because of ${describeFailure(backoffError)}`;
    delayMs = Math.round(defaultBackoffMs(attempt));
  }
  return { kind: "failed", error, delayMs };
}

export function defaultBackoffMs(attempt: number): number {
  return backoffMs(1_000, attempt - 1, 3_600_000) * (0.75 + Math.random() / 4);
}

export function jobOf(
  { id, name, payload, key, failures, maxAttempts, runAt }: Claimed,
  database: string,
): Job {
  const attempt = failures + 1;
  return {
    id,
    database,
    name,
    payload: JSON.parse(payload),
    key,
    attempt,
    maxAttempts,
    runAt: new Date(runAt),
  };
}

export function lostError({ id }: Attempt): BalsaError {
  const message = `this attempt no longer holds job ${id}: it has finished, was cancelled, timed out, or its lease expired`;
  return new BalsaError("CANCELLED", message, { facts: { job: `${id}` } });
}

export async function completeThrough(
  run: (sql: string) => unknown,
  attempt: Attempt,
): Promise<void> {
  try {
    await run(sql.completeOrFail(attempt.id, attempt.token));
  } catch (error) {
    // ORMs wrap the database's error in different ways.
    throw sql.NOT_HELD.test(inspect(error)) ? lostError(attempt) : error;
  }
}

export function encodeAttempts(attempts: readonly Attempt[]): string {
  // JSON.stringify would throw for the id of an invalid row, which can be a bigint.
  return `[${attempts.map(({ id, token }) => `[${id},${token}]`).join()}]`;
}

/** Returns the statements that store the attempts' progress, and marks it as sent. */
export function takeProgress(attempts: readonly Attempt[]): StatementInput[] {
  const reporting = attempts.filter(({ progress }) => progress !== null);
  return reporting.slice(0, PROGRESS_JOBS_MAX).map((attempt) => {
    const { id, token, progress } = attempt;
    attempt.progress = null;
    return { sql: sql.PROGRESS, args: { id, token, progress } };
  });
}

/** The statements are fenced, so they can be sent again after an error. */
export function outcomeStatements(ended: readonly [Attempt, AttemptOutcome][]): StatementInput[] {
  const statements: StatementInput[] = [];
  const attempts = { completed: [] as Attempt[], released: [] as Attempt[] };
  for (const [attempt, outcome] of ended) {
    const { id, token } = attempt;
    if (outcome.kind === "failed") {
      const { error, delayMs } = outcome;
      statements.push(
        { sql: sql.STORE_ERROR, args: { id, token, error } },
        { sql: sql.FAIL, args: { id, token, delayMs } },
      );
    } else attempts[outcome.kind].push(attempt);
  }
  for (const [text, some] of [
    [sql.COMPLETE, attempts.completed],
    [sql.RELEASE, attempts.released],
  ] as const) {
    if (some.length > 0) statements.push({ sql: text, args: { attempts: encodeAttempts(some) } });
  }
  return statements;
}
