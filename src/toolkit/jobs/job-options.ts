/** The options of the job queue, and the validation of options and payloads. */

import { types } from "node:util";
import type { AnyTransaction } from "../../client/index.ts";
import { BalsaError } from "../../model/errors.ts";
import { messageOf } from "../../std/error-message.ts";
import type { FailedAttempt, JobState } from "./job.ts";
import { ATTEMPTS_DEFAULT, PAYLOAD_BYTES_MAX } from "./job-tables.ts";

/** Options for `new Jobs`. */
export interface JobsOptions {
  /**
   * Serves all named databases that begin with `prefix`, including future ones, instead of the
   * database of `db`.
   * The default prefix is "". `main` is never included.
   */
  readonly databases?: { readonly prefix?: string | undefined } | undefined;
  /**
   * Receives the database errors of workers and schedules, which keep retrying, and report a
   * lasting error once. `database` is null if the databases could not be listed. By default, the
   * errors become process warnings.
   */
  readonly onError?: ((error: Error, database: string | null) => void) | undefined;
  /**
   * Called for each failed attempt with what the handler threw, or with an error that describes a
   * timeout or an invalid row. By default, the innermost cause becomes the process warning
   * `BALSA_JOB_FAILED`.
   */
  readonly onFailure?: ((error: unknown, attempt: FailedAttempt) => void) | undefined;
}

/** One job for `addMany`. */
export interface NewJob<Payload = unknown> {
  readonly payload: Payload;
  /** The job is not added if another one with the same name holds this key. */
  readonly key?: string | undefined;
  /**
   * The other job holds the key until it has `started` running, has `finished`, or is `deleted` at
   * the end of its retention, which is the default. After that, this job takes the key, and the
   * other job's `key` becomes null.
   */
  readonly keyUntil?: "started" | "finished" | "deleted" | undefined;
  /**
   * Overwrites the waiting or delayed job with this key, including its start time, so with
   * `delayMs` it debounces.
   * A running job gives up the key instead, and is not started again if its attempt fails or is
   * interrupted. Default false.
   */
  readonly replace?: boolean | undefined;
  /** Jobs with a higher priority start first. Default 0. */
  readonly priority?: number | undefined;
  /** The job fails after its handler has thrown this many times. Default 20. */
  readonly maxAttempts?: number | undefined;
  /** Delays the job by this many milliseconds. */
  readonly delayMs?: number | undefined;
  /** Delays the job until this time. It cannot be combined with `delayMs`. */
  readonly runAt?: Date | undefined;
}

/** Options for `add`. */
export interface AddJobOptions extends Omit<NewJob, "payload"> {
  /** Adds the job as part of this transaction, which can be an ORM's. */
  readonly tx?: AnyTransaction | undefined;
}

/** Options for `work`. */
export interface WorkOptions {
  /**
   * Maximum number of jobs that this worker runs at once, in all its databases together. Default 1.
   */
  readonly concurrency?: number | undefined;
  /**
   * An attempt fails after this many milliseconds: its signal aborts, and its slot is freed. By
   * default there is no limit.
   */
  readonly timeoutMs?: number | undefined;
  /**
   * An unresponsive worker loses its job after 1.25 leases. Leases are renewed automatically.
   * Default 20,000.
   */
  readonly leaseMs?: number | undefined;
  /**
   * Returns the delay after a failed attempt. By default it starts at about a second and doubles up
   * to an hour.
   */
  readonly backoffMs?: ((attempt: number) => number) | undefined;
  /** How long completed jobs are retained, to within a minute. Default one day. */
  readonly keepCompletedMs?: number | undefined;
  /** How long failed and cancelled jobs are retained. Default 30 days. */
  readonly keepFailedMs?: number | undefined;
}

/** Options for `schedule`. */
export interface ScheduleOptions<Payload = unknown>
  extends Pick<NewJob, "priority" | "maxAttempts"> {
  /** An IANA time zone, such as `Europe/Lisbon`. Default `UTC`. */
  readonly timezone?: string | undefined;
  /** The payload of each job. Default `null`. */
  readonly payload?: Payload;
  /** Identifies the schedule across instances and restarts. Defaults to the name of the job. */
  readonly id?: string | undefined;
}

/** Options for `list`. */
export interface JobListOptions {
  readonly name?: string | undefined;
  readonly state?: JobState | undefined;
  /** Lists only jobs with a smaller id. Pass the last id of a page to get the next page. */
  readonly before?: number | undefined;
  /** Default 100. */
  readonly limit?: number | undefined;
}

/** Options for `stop`. */
export interface StopJobsOptions {
  /** How long running handlers have to finish. Default 10,000. */
  readonly graceMs?: number | undefined;
}

export const DAY_MS = 86_400_000;
export const DURATION_MS_MAX = 36_500 * DAY_MS;
const TEXT_LENGTH_MAX = 1_000;

export function invalid(option: string, problem: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", `"${option}" ${problem}`, { facts: { option } });
}

export function checkInteger(option: string, value: number, min: number, max: number): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalid(option, `must be an integer from ${min} to ${max}`);
}

export function checkId(option: string, id: number): number {
  return checkInteger(option, id, 1, Number.MAX_SAFE_INTEGER);
}

export function checkText(option: string, value: string): string {
  const isText = typeof value === "string" && !/[\p{Cc}\p{Cs}]/u.test(value);
  if (isText && value.length > 0 && value.length <= TEXT_LENGTH_MAX) return value;
  throw invalid(option, `must be 1 to ${TEXT_LENGTH_MAX} characters of printable text`);
}

export function checkFunctionOption<F>(option: string, value: F): F {
  if (typeof value === "function") return value;
  throw invalid(option, "must be a function");
}

/**
 * Returns the states in which another job gives up its key to this one. A "retrying" job waits for
 * a later attempt.
 */
export function statesThatFreeKey({
  key,
  keyUntil,
  replace = false,
}: NewJob): readonly (JobState | "retrying")[] {
  if (typeof replace !== "boolean") throw invalid("replace", "must be true or false");
  if (key === undefined && (replace || keyUntil !== undefined))
    throw invalid(replace ? "replace" : "keyUntil", 'needs a "key"');
  const until = keyUntil ?? (replace ? "started" : "deleted");
  const ended = ["completed", "failed", "cancelled"] as const;
  if (until === "started")
    return replace ? ["running", ...ended] : ["running", "retrying", ...ended];
  if (replace) throw invalid("keyUntil", 'must be "started" or omitted with "replace"');
  if (until === "finished") return ended;
  if (until === "deleted") return [];
  throw invalid("keyUntil", 'must be "started", "finished" or "deleted"');
}

/** Validates the options that added and scheduled jobs share, and fills in their defaults. */
export function resolveJob({ payload, priority = 0, maxAttempts = ATTEMPTS_DEFAULT }: NewJob) {
  return {
    payload: encodePayload(payload),
    priority: checkInteger("priority", priority, -1_000_000, 1_000_000),
    maxAttempts: checkInteger("maxAttempts", maxAttempts, 1, 1_000_000),
  };
}

/** Encodes a payload as JSON, and rejects values that the handler would not receive unchanged. */
function encodePayload(payload: unknown): string {
  let json: string;
  try {
    json = JSON.stringify(payload, function (this: Record<string, unknown>, key, converted) {
      const value = this[key];
      const isOmitted = value === undefined && key !== "" && !Array.isArray(this);
      if (isOmitted || (value === converted && isJson(value))) return value;
      const type = typeof value === "object" ? value?.constructor?.name : typeof value;
      const what = typeof value === "number" ? `is ${value}` : `has the type ${type}`;
      throw new Error(`${key === "" ? "it" : `"${key}"`} ${what}`);
    });
  } catch (error) {
    throw invalid("payload", `must be plain JSON data, but ${messageOf(error)}`);
  }
  if (Buffer.byteLength(json) <= PAYLOAD_BYTES_MAX) return json;
  throw invalid("payload", `exceeds ${PAYLOAD_BYTES_MAX} bytes: store the data, and pass its id`);
}

function isJson(value: unknown): boolean {
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value !== "object") return typeof value === "string" || typeof value === "boolean";
  if (value === null || Array.isArray(value)) return true;
  // Under Jest, plain objects can come from another realm, which has its own Object.prototype.
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** Returns a job as an element of the JSON array that the ADD statement takes. */
export function encodeJob(job: NewJob): unknown[] {
  const { key, runAt, delayMs = 0 } = job;
  const { payload, priority, maxAttempts } = resolveJob(job);
  if (runAt !== undefined && (!types.isDate(runAt) || Number.isNaN(runAt.getTime()))) {
    throw invalid("runAt", "must be a valid Date");
  }
  if (runAt !== undefined && job.delayMs !== undefined) {
    throw invalid("runAt", 'cannot be combined with "delayMs"');
  }
  return [
    key === undefined ? null : checkText("key", key),
    priority,
    maxAttempts,
    runAt?.getTime() ?? null,
    checkInteger("delayMs", delayMs, 0, DURATION_MS_MAX),
    payload,
  ];
}
