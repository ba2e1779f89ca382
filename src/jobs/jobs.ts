/** The job queue: adds, runs, schedules and manages jobs. */

import type { Database } from "../client/index.ts";
import { traceCallers } from "../model/caller-stack.ts";
import { BalsaError } from "../model/errors.ts";
import { checkNames } from "../model/option-names.ts";
import { messageOf, toError } from "../std/error-message.ts";
import { queueMicrotask } from "../std/timers.ts";
import { type AddedJob, JOB_STATES, type JobHandler, type JobInfo } from "./job.ts";
import {
  type AddJobOptions,
  checkFunctionOption,
  checkId,
  checkInteger,
  checkText,
  checkTransaction,
  DAY_MS,
  encodeJob,
  invalid,
  type JobListOptions,
  type JobsOptions,
  type NewJob,
  type ScheduleOptions,
  type StopJobsOptions,
  type WorkOptions,
} from "./job-options.ts";
import * as sql from "./job-tables.ts";
import { Schedule } from "./schedule.ts";
import { Worker } from "./worker.ts";

/** A running worker or schedule. */
export interface JobRunner {
  /**
   * Stops this worker or schedule, as `Jobs.stop` does for all of them.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid
   * @example
   * const worker = new Jobs(db).work("mail", {}, (job) => console.log(job.payload));
   * await worker.stop({ graceMs: 5_000 });
   */
  stop(options?: StopJobsOptions): Promise<void>;
}

/** A row returned by GET or LIST. */
interface JobRow extends Omit<JobInfo, "payload" | "runAt" | "dueAt" | "finishedAt"> {
  readonly payload: string;
  readonly runAt: number;
  readonly dueAt: number | null;
  readonly finishedAt: number | null;
}

const JOB_OPTIONS = ["key", "priority", "maxAttempts", "delayMs", "runAt"];

/**
 * A job queue with at-least-once delivery, stored in the tables `db_job` and `db_job_schedule`.
 * The type argument maps each job name to the type of its payload, and is not checked at runtime.
 *
 * @throws BalsaError INVALID_ARGUMENT if `db` is not a client, or an option is invalid
 * @example
 * const jobs = new Jobs<{ invoice: { order: number } }>(db);
 * jobs.work("invoice", { concurrency: 5 }, (job) => console.log(job.payload.order));
 * await jobs.add("invoice", { order: 7 });
 */
export class Jobs<Payloads extends object = Record<string, unknown>> {
  readonly #db: Database;
  readonly #onError: (error: Error) => void;
  readonly #runners = new Map<Worker | Schedule, JobRunner>();

  constructor(db: Database, options: JobsOptions = {}) {
    if (typeof db?.with !== "function") throw invalid("db", "must be a client from connect()");
    checkNames("Jobs", options, ["onError"]);
    this.#db = db.with({ raw: false, integers: "auto" });
    this.#onError = checkFunctionOption("onError", options.onError ?? warn);
  }

  /**
   * Creates the job tables if they do not exist. The other methods do this on first use, so call it only before you add jobs
   * with SQL or in an optimistic transaction.
   *
   * @throws the same errors as `db.exec`
   * @example
   * await new Jobs(db).createTables();
   */
  createTables(): Promise<void> {
    return sql.createJobTables(this.#db);
  }

  /**
   * Adds a job. With `tx`, the job is added only if that transaction commits.
   *
   * @throws BalsaError INVALID_ARGUMENT if the payload is not plain JSON data of at most 128 KiB, or an option is invalid;
   *   or the same errors as `db.batch`
   * @example
   * await new Jobs(db).add("invoice", { order: 7 }, { key: "invoice-7", tx });
   */
  async add<Name extends keyof Payloads & string>(
    name: Name,
    payload: Payloads[Name],
    options: AddJobOptions = {},
  ): Promise<AddedJob> {
    checkNames("add", options, [...JOB_OPTIONS, "tx"]);
    const { tx, ...job } = options;
    const [added] = await this.addMany(name, [{ ...job, payload }], { tx });
    return added as AddedJob;
  }

  /**
   * Adds several jobs atomically, which is much faster than adding them one by one. Returns a result for each, in order.
   *
   * @throws the same errors as `add`; BalsaError LIMIT_EXCEEDED if the jobs together exceed `valueBytes`
   * @example
   * await new Jobs(db).addMany("census", codes.map((code) => ({ payload: { code }, key: code })));
   */
  async addMany<Name extends keyof Payloads & string>(
    name: Name,
    jobs: readonly NewJob<Payloads[Name]>[],
    options: Pick<AddJobOptions, "tx"> = {},
  ): Promise<AddedJob[]> {
    checkText("name", name);
    checkNames("addMany", options, ["tx"]);
    if (!Array.isArray(jobs)) throw invalid("jobs", "must be an array of { payload }");
    const target = options.tx === undefined ? this.#db : checkTransaction(options.tx, this.#db);
    const encoded = Array.from(jobs, (job) => {
      checkNames("addMany", job, [...JOB_OPTIONS, "payload"]);
      return encodeJob(job);
    });
    if (jobs.length === 0) return [];
    const keys = jobs.map(({ key }): string | null => key ?? null);
    const statements = [
      { sql: sql.ADD, args: { name, jobs: JSON.stringify(encoded) } },
      ...(keys.some((key) => key !== null)
        ? [{ sql: sql.FIND_KEYS, args: { name, keys: JSON.stringify(keys) } }]
        : []),
    ];
    const results = await sql.withJobTables<readonly { rows: readonly object[] }[]>(target, () =>
      target.batch(statements),
    );
    // The caller's transaction may return rows as arrays, and ids as bigints.
    const [inserted = [], found = []] = results.map(({ rows }) =>
      rows.map((row) => Object.values(row)).map(([id, key]) => [key, Number(id)] as const),
    );
    const unkeyed = inserted.flatMap(([key, id]) => (key === null ? [id] : []));
    unkeyed.sort((a, b) => b - a);
    const [ids, newIds] = [new Map(found), new Set(inserted.map(([, id]) => id))];
    return keys.map((key) => {
      const id = (key === null ? unkeyed.pop() : ids.get(key)) as number;
      return { id, added: newIds.delete(id) };
    });
  }

  /**
   * Starts a worker that runs the jobs with this name until it is stopped.
   *
   * @throws BalsaError INVALID_ARGUMENT if an argument is invalid
   * @example
   * new Jobs<{ ping: string }>(db).work("ping", { concurrency: 5 }, async (job, { signal }) => {
   *   await fetch(job.payload, { signal });
   * });
   */
  work<Name extends keyof Payloads & string>(
    name: Name,
    options: WorkOptions,
    handler: JobHandler<Payloads[Name]>,
  ): JobRunner {
    return this.#start(new Worker(this.#db, name, options, handler as JobHandler));
  }

  /**
   * Adds a job each time a cron pattern is due, until the schedule is stopped. Each run is added once, however many instances
   * call this method. Runs that were missed while no instance was running are combined into one job.
   *
   * @throws BalsaError INVALID_ARGUMENT if the pattern or an option is invalid, or the schedule's `id` is already in use
   * @example
   * new Jobs(db).schedule("report", "0 6 * * *", { timezone: "Europe/Lisbon" });
   */
  schedule<Name extends keyof Payloads & string>(
    name: Name,
    pattern: string,
    ...[options]: null extends Payloads[Name]
      ? [options?: ScheduleOptions<Payloads[Name]>]
      : [options: ScheduleOptions<Payloads[Name]> & { readonly payload: Payloads[Name] }]
  ): JobRunner {
    const schedule = new Schedule(this.#db, name, pattern, options ?? {});
    for (const other of this.#runners.keys()) {
      if (other instanceof Schedule && other.id === schedule.id) {
        throw invalid("id", `must be unique, but a schedule already has the id ${schedule.id}`);
      }
    }
    return this.#start(schedule);
  }

  /**
   * Returns a job, or undefined if it does not exist or is no longer retained.
   *
   * @throws the same errors as `Statement.get`
   * @example
   * const job = await new Jobs(db).get(id);
   * console.log(job?.state, job?.progress);
   */
  async get(id: number): Promise<JobInfo | undefined> {
    return (await this.#read(sql.GET, { id: checkId("id", id) }))[0];
  }

  /**
   * Lists jobs, newest first.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid; or the same errors as `Statement.all`
   * @example
   * for (const job of await new Jobs(db).list({ state: "failed" })) console.log(job.id, job.error);
   */
  async list(options: JobListOptions = {}): Promise<JobInfo[]> {
    checkNames("list", options, ["name", "state", "before", "limit"]);
    const { name, state, before = Number.MAX_SAFE_INTEGER, limit = 100 } = options;
    if (state !== undefined && !JOB_STATES.includes(state)) {
      throw invalid("state", `must be one of ${JOB_STATES.join(", ")}`);
    }
    return await this.#read(sql.LIST, {
      name: name === undefined ? null : checkText("name", name),
      state: state ?? null,
      before: checkId("before", before),
      limit: checkInteger("limit", limit, 1, 1_000_000),
    });
  }

  /**
   * Makes a failed, cancelled or delayed job ready to run, and resets its attempts. Returns false for any other job.
   *
   * @throws the same errors as `Statement.run`
   * @example
   * await new Jobs(db).retry(id);
   */
  retry(id: number): Promise<boolean> {
    return this.#change(sql.RETRY, id);
  }

  /**
   * Cancels a job. If it is running, it can no longer be completed, and its signal aborts at the next lease renewal.
   * Returns false if the job has finished or does not exist.
   *
   * @throws the same errors as `Statement.run`
   * @example
   * await new Jobs(db).cancel(id);
   */
  cancel(id: number): Promise<boolean> {
    return this.#change(sql.CANCEL, id);
  }

  /**
   * Stops all workers and schedules of this object, and waits for running handlers. After `graceMs`, their signals abort and
   * their jobs return to the queue without losing an attempt. Call it before `db.close`.
   * If the cluster is unreachable, returning the jobs can take up to the client's `deadlineMs` longer.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid
   * @example
   * const jobs = new Jobs(db);
   * process.once("SIGTERM", () => jobs.stop({ graceMs: 20_000 }).then(() => db.close()));
   */
  async stop(options: StopJobsOptions = {}): Promise<void> {
    await Promise.all([...this.#runners.values()].map((runner) => runner.stop(options)));
  }

  #start(loop: Worker | Schedule): JobRunner {
    const onError = (error: unknown) => {
      if (error instanceof BalsaError && error.code === "CLOSED") loop.stop(0);
      // An exception in the callback must not end the loop.
      queueMicrotask(() => this.#onError(toError(error)));
    };
    const ended = loop.run(onError).finally(() => this.#runners.delete(loop));
    const stop = async (options: StopJobsOptions = {}) => {
      checkNames("stop", options, ["graceMs"]);
      loop.stop(checkInteger("graceMs", options.graceMs ?? 10_000, 0, DAY_MS));
      await ended;
    };
    this.#runners.set(loop, { stop });
    return { stop };
  }

  async #read(text: string, args: Record<string, string | number | null>): Promise<JobInfo[]> {
    const rows = await this.#db.prepare<JobRow>(text).all(args).catch(ignoreMissingTables);
    return (rows ?? []).map((row) => ({
      ...row,
      payload: JSON.parse(row.payload),
      runAt: new Date(row.runAt),
      dueAt: row.dueAt === null ? null : new Date(row.dueAt),
      finishedAt: row.finishedAt === null ? null : new Date(row.finishedAt),
    }));
  }

  async #change(text: string, id: number): Promise<boolean> {
    const args = { id: checkId("id", id) };
    const result = await this.#db.prepare(text).run(args).catch(ignoreMissingTables);
    return result?.changes === 1;
  }
}

traceCallers(Jobs);

function ignoreMissingTables(error: unknown): null {
  if (sql.isWithoutJobTables(error)) return null;
  throw error;
}

function warn(error: Error): void {
  const message = `a job worker or schedule could not use the database: ${messageOf(error)}`;
  process.emitWarning(message, { type: "BalsaWarning", code: "BALSA_JOBS" });
}
