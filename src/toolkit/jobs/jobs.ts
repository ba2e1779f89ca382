/** The job queue: adds, runs, schedules and manages jobs. */

import type { Database, StatementInput, Transaction } from "../../client/index.ts";
import { withTransaction } from "../../client/transaction/any-transaction.ts";
import { traceCallers } from "../../model/caller-stack.ts";
import { checkSameDatabase, MAIN } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { checkNames } from "../../model/option-names.ts";
import { messageOf, toError } from "../../std/error-message.ts";
import { terminalText } from "../../std/terminal-text.ts";
import { queueMicrotask } from "../../std/timers.ts";
import { AllDatabases, type LoopPlan } from "./all-databases.ts";
import { describeFailure } from "./error-text.ts";
import {
  type AddedJob,
  type FailedAttempt,
  JOB_STATES,
  type JobHandler,
  type JobInfo,
} from "./job.ts";
import {
  type AddJobOptions,
  checkFunctionOption,
  checkId,
  checkInteger,
  checkText,
  DAY_MS,
  encodeJob,
  invalid,
  type JobListOptions,
  type JobsOptions,
  type NewJob,
  type ScheduleOptions,
  type StopJobsOptions,
  statesThatFreeKey,
  type WorkOptions,
} from "./job-options.ts";
import * as sql from "./job-tables.ts";
import { planSchedule } from "./schedule.ts";
import { planWork } from "./worker.ts";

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
interface JobRow extends Omit<JobInfo, "database" | "payload" | "runAt" | "dueAt" | "finishedAt"> {
  readonly payload: string;
  readonly runAt: number;
  readonly dueAt: number | null;
  readonly finishedAt: number | null;
}

const JOB_OPTIONS = ["key", "keyUntil", "replace", "priority", "maxAttempts", "delayMs", "runAt"];

/**
 * A job queue with at-least-once delivery, stored in tables whose names begin with `db_job`.
 * The type argument maps each job name to the type of its payload, and is not checked at runtime.
 *
 * @throws BalsaError INVALID_ARGUMENT if `db` is not a client, or an option is invalid
 * @example
 * const jobs = new Jobs<{ invoice: { order: number } }>(db);
 * jobs.work("invoice", { concurrency: 5 }, (job) => console.log(job.payload.order));
 * await jobs.add("invoice", { order: 7 });
 * @example
 * const jobs = new Jobs(db, { databases: { prefix: "shop-" } });
 * jobs.work("invoice", {}, (job) => console.log(job.database, job.payload));
 * await db.database("shop-faro").transaction((tx) => jobs.add("invoice", { order: 7 }, { tx }));
 */
export class Jobs<Payloads extends object = Record<string, unknown>> {
  readonly #db: Database;
  /** The prefix of the databases that the queue serves, or null if it serves only that of `#db`. */
  readonly #prefix: string | null = null;
  readonly #onError: NonNullable<JobsOptions["onError"]>;
  readonly #onFailure: NonNullable<JobsOptions["onFailure"]>;
  /** Each runner with the id of its schedule, or null for a worker. */
  readonly #runners = new Map<JobRunner, string | null>();

  constructor(db: Database, options: JobsOptions = {}) {
    if (typeof db?.with !== "function") throw invalid("db", "must be a client from connect()");
    checkNames("Jobs", options, ["databases", "onError", "onFailure"]);
    this.#db = db.with({ raw: false, integers: "auto" });
    this.#onError = checkFunctionOption("onError", options.onError ?? warn);
    this.#onFailure = checkFunctionOption("onFailure", options.onFailure ?? warnOfFailure);
    if (options.databases === undefined) return;
    checkNames("databases", options.databases, ["prefix"]);
    this.#prefix = options.databases.prefix ?? "";
    if (typeof this.#prefix !== "string" || !/^[a-z0-9_-]*$/.test(this.#prefix))
      throw invalid("prefix", 'must be the beginning of a database name, such as "shop-"');
  }

  /**
   * Returns the queue of one database, to manage its jobs or to add them without a transaction.
   *
   * @throws BalsaError INVALID_ARGUMENT if the name is invalid
   * @example
   * const jobs = new Jobs(db, { databases: { prefix: "shop-" } });
   * console.log(await jobs.database("shop-faro").list({ state: "failed" }));
   */
  database(name: string): Omit<Jobs<Payloads>, "work" | "schedule" | "stop"> {
    return new Jobs<Payloads>(this.#db.database(name), { onError: this.#onError });
  }

  /**
   * Creates the job tables if they do not exist. The other methods do this on first use, so call it
   * only before you add jobs with SQL.
   *
   * @throws the same errors as `db.exec`
   * @example
   * await new Jobs(db).createTables();
   */
  async createTables(): Promise<void> {
    await sql.createJobTables(this.#onlyDatabase());
  }

  /**
   * Adds a job. With `tx`, the job is added to that transaction's database, and only if it commits.
   *
   * @throws BalsaError INVALID_ARGUMENT if the payload is not plain JSON data of at most 128 KiB,
   *   or an option is invalid; or the same errors as `db.batch`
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
   * Adds several jobs atomically, which is much faster than adding them one by one. Returns a
   * result for each, in order.
   *
   * @throws the same errors as `add`; BalsaError LIMIT_EXCEEDED if the jobs together exceed
   *   `valueBytes`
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
    for (const job of jobs) checkNames("addMany", job, [...JOB_OPTIONS, "payload"]);
    const statements = addStatements(name, jobs);
    const keys = jobs.map(({ key }): string | null => key ?? null);
    const send = (target: Database | Transaction) =>
      sql.withJobTables<readonly { rows: readonly object[] }[]>(target, () =>
        target.batch(statements),
      );
    const results = await (options.tx === undefined
      ? send(this.#onlyDatabase())
      : withTransaction(options.tx, async (tx) => await send(this.#checkServed(tx))));
    // The caller's transaction may return rows as arrays, and ids as bigints.
    const [inserted = [], found = []] = [sql.ADD, sql.FIND_KEYS].map((text) =>
      results[statements.findIndex((one) => one.sql === text)]?.rows
        .map((row) => Object.values(row))
        .map(([id, key]) => [key, Number(id)] as const),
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
    // An exception in the callback must not end the worker.
    const onFailure = (error: unknown, attempt: FailedAttempt) =>
      queueMicrotask(() => this.#onFailure(error, attempt));
    return this.#start(planWork(name, options, handler as JobHandler, onFailure), null);
  }

  /**
   * Adds a job each time a cron pattern is due, until the schedule is stopped. Each run is added
   * once, however many instances call this method. Runs that were missed while no instance was
   * running are combined into one job.
   *
   * @throws BalsaError INVALID_ARGUMENT if the pattern or an option is invalid, or the schedule's
   *   `id` is already in use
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
    const plan = planSchedule(name, pattern, options ?? {});
    const id = options?.id ?? name;
    if ([...this.#runners.values()].includes(id))
      throw invalid("id", `must be unique, but a schedule already has the id ${id}`);
    return this.#start(plan, id);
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
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid; or the same errors as
   *   `Statement.all`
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
   * Makes a failed, cancelled or delayed job ready to run, and resets its attempts. Returns false
   * for any other job.
   *
   * @throws the same errors as `Statement.run`
   * @example
   * await new Jobs(db).retry(id);
   */
  retry(id: number): Promise<boolean> {
    return this.#change(sql.RETRY, id);
  }

  /**
   * Cancels a job. If it is running, it can no longer be completed, and the next lease renewal
   * aborts its signal and frees its slot.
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
   * Stops all workers and schedules of this object, and waits for running handlers. After
   * `graceMs`, their signals abort and their jobs return to the queue without losing an attempt.
   * Call it before `db.close`.
   * If the cluster is unreachable, returning the jobs can take up to the client's `deadlineMs`
   * longer.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid
   * @example
   * const jobs = new Jobs(db);
   * process.once("SIGTERM", () => jobs.stop({ graceMs: 20_000 }).then(() => db.close()));
   */
  async stop(options: StopJobsOptions = {}): Promise<void> {
    await Promise.all([...this.#runners.keys()].map((runner) => runner.stop(options)));
  }

  #onlyDatabase(): Database {
    if (this.#prefix === null) return this.#db;
    const message =
      "this queue serves many databases: choose one with jobs.database(name), or add the job with { tx }";
    throw new BalsaError("INVALID_ARGUMENT", message);
  }

  #checkServed(tx: Transaction): Transaction {
    const name = tx.databaseName;
    if (this.#prefix === null) checkSameDatabase("the job queue", this.#db.databaseName, name);
    else if (name === MAIN || !name.startsWith(this.#prefix)) {
      const served = `this queue serves only named databases with the prefix "${this.#prefix}"`;
      throw invalid("tx", `is in database "${name}", but ${served}: create another Jobs for it`);
    }
    return tx;
  }

  #start(plan: LoopPlan, scheduleId: string | null): JobRunner {
    const db = this.#db;
    const onError = (error: unknown, database: string | null = db.databaseName) => {
      if (error instanceof BalsaError && error.code === "CLOSED") loop.stop(0);
      // An exception in the callback must not end the loop.
      queueMicrotask(() => this.#onError(toError(error), database));
    };
    const loop =
      this.#prefix === null
        ? plan.create({ db, onError, group: null })
        : new AllDatabases(db, this.#prefix, plan, onError);
    const ended = loop.run().finally(() => this.#runners.delete(runner));
    const stop = async (options: StopJobsOptions = {}) => {
      checkNames("stop", options, ["graceMs"]);
      loop.stop(checkInteger("graceMs", options.graceMs ?? 10_000, 0, DAY_MS));
      await ended;
    };
    const runner: JobRunner = { stop };
    this.#runners.set(runner, scheduleId);
    return runner;
  }

  async #read(text: string, args: Record<string, string | number | null>): Promise<JobInfo[]> {
    const rows = await this.#onlyDatabase()
      .prepare<JobRow>(text)
      .all(args)
      .catch(sql.ignoreMissingTables);
    return (rows ?? []).map((row) => ({
      ...row,
      database: this.#db.databaseName,
      payload: JSON.parse(row.payload),
      // SQL can store bigints, which Date and JSON.stringify reject.
      id: Number(row.id),
      failures: Number(row.failures),
      runAt: new Date(Number(row.runAt)),
      dueAt: row.dueAt === null ? null : new Date(Number(row.dueAt)),
      finishedAt: row.finishedAt === null ? null : new Date(Number(row.finishedAt)),
    }));
  }

  async #change(text: string, id: number): Promise<boolean> {
    const args = { id: checkId("id", id) };
    const result = await this.#onlyDatabase()
      .prepare(text)
      .run(args)
      .catch(sql.ignoreMissingTables);
    return result?.changes === 1;
  }
}

traceCallers(Jobs);

function addStatements(name: string, jobs: readonly NewJob[]): StatementInput[] {
  const encoded = jobs.map(encodeJob);
  const freed = jobs.map((job) => [job.key, statesThatFreeKey(job)] as const);
  const replacing = encoded.filter((_, at) => jobs[at]?.replace);
  const unlessEmpty = (text: string, parameter: string, list: readonly unknown[]) =>
    list.length === 0 ? [] : [{ sql: text, args: { name, [parameter]: JSON.stringify(list) } }];
  return [
    ...unlessEmpty(
      sql.SUPERSEDE,
      "keys",
      jobs.flatMap(({ key, replace }) => (replace ? [key] : [])),
    ),
    ...unlessEmpty(
      sql.FREE_KEYS,
      "keys",
      freed.filter(([, states]) => states.length > 0),
    ),
    ...unlessEmpty(sql.ADD, "jobs", encoded),
    ...unlessEmpty(sql.REPLACE, "jobs", replacing),
    ...unlessEmpty(
      sql.FIND_KEYS,
      "keys",
      jobs.flatMap(({ key }) => key ?? []),
    ),
  ];
}

function warnOfFailure(error: unknown, { id, database, name, attempt }: FailedAttempt): void {
  const [reason] = describeFailure(error).split("\n");
  const message = `attempt ${attempt} of job ${id} (${name}) in the database "${database}" failed: ${reason}`;
  process.emitWarning(terminalText(message), { type: "BalsaWarning", code: "BALSA_JOB_FAILED" });
}

function warn(error: Error, database: string | null): void {
  const action = database === null ? "list the databases" : `use the database "${database}"`;
  const message = `a job worker or schedule could not ${action}: ${messageOf(error)}`;
  process.emitWarning(terminalText(message), { type: "BalsaWarning", code: "BALSA_JOBS" });
}
