/** Jobs as handlers and callers see them. */

import type { AnyTransaction } from "../../client/index.ts";

export const JOB_STATES = [
  "delayed",
  "waiting",
  "running",
  "completed",
  "failed",
  "cancelled",
] as const;

/** The state of a job. A job that is waiting for its start time or for a retry is `delayed`. */
export type JobState = (typeof JOB_STATES)[number];

/** The job that a handler receives. */
export interface Job<Payload = unknown> {
  /** Unique within its database. */
  readonly id: number;
  /** The name of the database that holds the job, for `db.database`. */
  readonly database: string;
  readonly name: string;
  readonly payload: Payload;
  readonly key: string | null;
  /**
   * The number of this attempt, starting at 1. An attempt that was interrupted by a crash or a
   * shutdown keeps its number.
   */
  readonly attempt: number;
  readonly maxAttempts: number;
  /** When the job was first due. */
  readonly runAt: Date;
}

/** The attempt that `onFailure` reports. */
export type FailedAttempt = Pick<Job, "id" | "database" | "name" | "attempt">;

/** A handler's access to its current attempt. */
export interface JobContext {
  /**
   * Aborts when the job is cancelled, the attempt times out or loses its lease, or the grace period
   * of a shutdown ends.
   */
  readonly signal: AbortSignal;
  /**
   * Completes the job as part of a transaction, so that the transaction's writes take effect
   * exactly once.
   * The transaction can be an ORM's, and must be in the job's database.
   *
   * @throws BalsaError CANCELLED if the attempt no longer holds the job. Let the error propagate to
   *   roll back the transaction.
   * @example
   * new Jobs(db).work("census", {}, async (job, { complete }) => {
   *   await db.transaction(async (tx) => {
   *     await tx.sql`UPDATE city SET population = population + 1`.run();
   *     await complete(tx);
   *   });
   * });
   */
  complete(tx: AnyTransaction): Promise<void>;
  /**
   * Reports progress as a number from 0 to 1. The latest value is stored in the background, about
   * once per second. Completing the job sets its progress to 1.
   *
   * @throws BalsaError INVALID_ARGUMENT if the number is out of range
   * @example
   * new Jobs(db).work("export", {}, (job, { progress }) => progress(0.5));
   */
  progress(fraction: number): void;
}

/**
 * Runs a job. The job is completed when the function returns, and the attempt fails if it throws.
 */
export type JobHandler<Payload = unknown> = (job: Job<Payload>, context: JobContext) => unknown;

/**
 * An error that a handler throws to fail its job without further attempts. `retry` can still
 * restart the job.
 *
 * @example
 * new Jobs<{ mail: string }>(db).work("mail", {}, ({ payload }) => {
 *   if (!payload.includes("@")) throw new PermanentJobError(`${payload} is not an address`);
 * });
 */
export class PermanentJobError extends Error {
  override readonly name = "PermanentJobError";
}

/** The result of adding a job. */
export interface AddedJob {
  readonly id: number;
  /**
   * False if another job holds the key, in which case `id` identifies that job, even if it was
   * replaced.
   */
  readonly added: boolean;
}

/** A stored job, as returned by `get` and `list`. */
export interface JobInfo extends Omit<Job, "attempt"> {
  readonly state: JobState;
  readonly priority: number;
  /** The number of attempts in which the handler threw an error or timed out. */
  readonly failures: number;
  readonly progress: number | null;
  /**
   * The most recent error, beginning with its innermost cause. It is kept even if a later attempt
   * succeeds.
   */
  readonly error: string | null;
  /** When a delayed job becomes ready, or when the lease of a running job expires. */
  readonly dueAt: Date | null;
  readonly finishedAt: Date | null;
}
