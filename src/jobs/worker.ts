/**
 * Runs the jobs of one name.
 *
 * A worker has at most one request in flight. Each of these rounds is an atomic batch that reports outcomes, renews leases,
 * performs any maintenance that is due, and claims jobs for the free slots. Batches therefore grow with the load.
 */

import { randomInt } from "node:crypto";
import { inspect } from "node:util";
import type { Database, StatementInput } from "../client/index.ts";
import { BalsaError } from "../model/errors.ts";
import { checkNames } from "../model/option-names.ts";
import { backoffMs } from "../std/backoff.ts";
import { clearTimeout, nextTurn, performance, setTimeout } from "../std/timers.ts";
import { Alarm, ERROR_PAUSE_MS } from "./alarm.ts";
import type { Job, JobContext, JobHandler } from "./job.ts";
import {
  checkFunctionOption,
  checkInteger,
  checkText,
  checkTransaction,
  DAY_MS,
  DURATION_MS_MAX,
  invalid,
  type WorkOptions,
} from "./job-options.ts";
import * as sql from "./job-tables.ts";

const RENEWALS_PER_LEASE = 4;
const PROGRESS_MS = 1_000;
/** Keeps a round within the limit on statements per batch. */
const PROGRESS_JOBS_MAX = 5_000;
/** An idle worker reads log time at least this often, because local timers drift and stop while the machine is suspended. */
const IDLE_MS_MAX = 60_000;
const PRUNE_INTERVAL_MS = 60_000;
const ERROR_LENGTH_MAX = 2_000;
const LOCKED_OUT = /^(UNAUTHENTICATED|PERMISSION_DENIED|WRONG_CLUSTER|NO_SUCH_DATABASE)$/;
const NEVER = Number.POSITIVE_INFINITY;

/** A row returned by CLAIM. */
interface Claimed extends Omit<Job<string>, "attempt" | "runAt"> {
  readonly runAt: number;
  readonly failures: number;
  readonly priority: number;
  readonly losses: number;
  readonly token: number;
}

/** The row returned by STATUS. */
interface QueueStatus {
  readonly next: string | null;
  readonly suspect: string | null;
  readonly dueAt: number | null;
}

type AttemptOutcome =
  | { readonly kind: "completed" | "released" }
  /** `error` is null if the disk has no space for it. */
  | { readonly kind: "failed"; readonly error: string | null; readonly delayMs: number };

interface Attempt {
  readonly id: number;
  readonly token: number;
  /** The same as `Job.attempt`. */
  readonly number: number;
  readonly abort: AbortController;
  /** Progress that has not been sent yet. */
  progress: number | null;
}

/** All workers in this process. A crash affects them all, even if they use different clients. */
const workers = new Set<Worker>();
/**
 * The worker that is claiming or running a suspect: a job that has lost several leases, and may be crashing its process.
 * Suspects take turns in a process, so a faulty job stops harming the others once they have become suspects too.
 */
let suspectOwner: Worker | null = null;

export class Worker {
  readonly #db: Database;
  readonly #handler: JobHandler;
  readonly #concurrency: number;
  readonly #backoffMs: (attempt: number) => number;
  readonly #queue: Readonly<
    { name: string } & Record<"leaseMs" | "keepCompletedMs" | "keepFailedMs", number>
  >;
  readonly #alarm = new Alarm();
  readonly #running = new Set<Attempt>();
  /** Attempts that have ended, until the database has recorded their outcome. */
  readonly #ended = new Map<Attempt, AttemptOutcome>();
  /** The attempt of the suspect that this worker runs, until its outcome is recorded or its turn is over. */
  #suspect: Attempt | null = null;
  #isStopping = false;
  #graceTimer: NodeJS.Timeout | undefined;
  #graceEndsAt = NEVER;

  // These are cleared before a round is sent, so that its response cannot overwrite a newer result of the live query.
  #hasNext = true;
  #hasSuspect = false;
  /** The log time at which maintenance is due. */
  #dueAt = 0;

  /** Log time minus the monotonic clock. It only decides when to send a round; the statements compare log time. */
  #clockOffset = 0;
  // These are times on the monotonic clock.
  #renewAt = 0;
  #pollAt = 0;

  constructor(db: Database, name: string, options: WorkOptions, handler: JobHandler) {
    const names = ["concurrency", "leaseMs", "backoffMs", "keepCompletedMs", "keepFailedMs"];
    checkNames("work", options, names);
    const { concurrency = 1, leaseMs = 20_000, backoffMs = defaultBackoffMs } = options;
    const { keepCompletedMs = DAY_MS, keepFailedMs = 30 * DAY_MS } = options;
    this.#db = db;
    this.#handler = checkFunctionOption("handler", handler);
    this.#concurrency = checkInteger("concurrency", concurrency, 1, 10_000);
    this.#backoffMs = checkFunctionOption("backoffMs", backoffMs);
    this.#queue = {
      name: checkText("name", name),
      leaseMs: checkInteger("leaseMs", leaseMs, 100, DAY_MS),
      keepCompletedMs: checkInteger("keepCompletedMs", keepCompletedMs, 0, DURATION_MS_MAX),
      keepFailedMs: checkInteger("keepFailedMs", keepFailedMs, 0, DURATION_MS_MAX),
    };
  }

  /** Runs until `stop` is called and every outcome is recorded, or the grace period is over. Never rejects. */
  async run(onError: (error: unknown) => void): Promise<void> {
    const done = new AbortController();
    workers.add(this);
    void this.#watch(done.signal, onError);
    void this.#prune(done.signal, onError);
    while (!this.#isStopping || this.#running.size + this.#ended.size > 0) {
      const delayMs = this.#nextRoundAt() - performance.now();
      if (delayMs > 0) {
        await this.#alarm.sleep(delayMs);
        continue;
      }
      try {
        await this.#round().finally(() => this.#passSuspectTurn());
      } catch (error) {
        onError(error);
        if (isRejection(error)) await this.#sendOutcomesSeparately();
        else if (codeOf(error) === "NO_SPACE") this.#omitErrors(onError);
        // The leases cannot be renewed, so other workers will take over the jobs.
        else if (LOCKED_OUT.test(codeOf(error))) this.#releaseAll(error);
        // Jobs that could not be released restart when their leases expire.
        if (performance.now() >= this.#graceEndsAt) break;
        this.#pollAt = 0;
        await this.#alarm.sleep(ERROR_PAUSE_MS);
      }
      // Lets handlers that finish immediately share the next round.
      await nextTurn();
    }
    this.#releaseAll();
    clearTimeout(this.#graceTimer);
    done.abort();
    workers.delete(this);
    this.#suspect = null;
    this.#passSuspectTurn();
  }

  /** Stops claiming jobs, and releases those that are still running after `graceMs`. */
  stop(graceMs: number): void {
    const endsAt = performance.now() + graceMs;
    if (!workers.has(this) || endsAt >= this.#graceEndsAt) return;
    this.#isStopping = true;
    this.#graceEndsAt = endsAt;
    clearTimeout(this.#graceTimer);
    this.#graceTimer = setTimeout(() => this.#releaseAll(), graceMs);
    this.wake();
  }

  wake(): void {
    this.#alarm.wake();
  }

  /** Wakes the worker when its queue changes. While the live query fails, the worker polls instead. */
  async #watch(signal: AbortSignal, onError: (error: unknown) => void): Promise<void> {
    const status = this.#db.prepare<QueueStatus>(sql.STATUS).with({ signal });
    const pause = new Alarm();
    signal.addEventListener("abort", () => pause.wake());
    let isReported = false;
    while (!signal.aborted) {
      try {
        for await (const { rows } of status.watch({ name: this.#queue.name })) {
          isReported = false;
          this.#observe(rows[0] as QueueStatus);
        }
      } catch (error) {
        if (signal.aborted) return;
        if (!isReported && !sql.isWithoutJobTables(error)) {
          isReported = true;
          onError(error);
        }
      }
      this.#pollAt = 0;
      this.wake();
      if (!signal.aborted) await pause.sleep(ERROR_PAUSE_MS);
    }
  }

  /** Deletes old jobs. This is not part of a round, so that a foreign key that prevents it cannot stop the queue. */
  async #prune(signal: AbortSignal, onError: (error: unknown) => void): Promise<void> {
    const { name, keepCompletedMs, keepFailedMs } = this.#queue;
    const prune = this.#db.prepare(sql.PRUNE).with({ signal });
    const pause = new Alarm();
    signal.addEventListener("abort", () => pause.wake());
    while (!signal.aborted) {
      try {
        const { changes } = await prune.run({ name, keepCompletedMs, keepFailedMs });
        if (changes === sql.MAINTENANCE_ROWS) continue;
      } catch (error) {
        if (!signal.aborted && !sql.isWithoutJobTables(error)) onError(error);
      }
      if (!signal.aborted) await pause.sleep(PRUNE_INTERVAL_MS);
    }
  }

  #observe({ next, suspect, dueAt }: QueueStatus): void {
    this.#hasNext ||= next !== null;
    this.#hasSuspect ||= suspect !== null;
    this.#dueAt = Math.min(this.#dueAt, dueAt ?? NEVER);
    this.wake();
  }

  get #mayClaimSuspect(): boolean {
    return this.#hasSuspect && suspectOwner === null;
  }

  /** Lets the other workers in this process claim a suspect, unless this one is running one. */
  #passSuspectTurn(): void {
    if (suspectOwner !== this || this.#suspect !== null) return;
    suspectOwner = null;
    for (const worker of workers) worker.wake();
  }

  /** Returns how many jobs the next round may claim. */
  #capacity(): number {
    return this.#isStopping ? 0 : Math.min(this.#concurrency - this.#running.size, sql.BATCH_JOBS);
  }

  #nextRoundAt(): number {
    const hasWork = this.#hasNext || this.#mayClaimSuspect;
    if (this.#ended.size > 0 || (hasWork && this.#capacity() > 0)) return 0;
    const renewAt = this.#running.size > 0 ? this.#renewAt : NEVER;
    return Math.min(renewAt, this.#pollAt, this.#dueAt - this.#clockOffset);
  }

  async #round(): Promise<void> {
    const startedAt = performance.now();
    const { name, leaseMs } = this.#queue;
    const renewalMs = Math.ceil(leaseMs / RENEWALS_PER_LEASE);
    const ended = [...this.#ended].slice(0, sql.BATCH_JOBS);
    const statements = outcomeStatements(ended);
    const add = (sql: string, args: StatementInput["args"] = []) =>
      statements.push({ sql, args }) - 1;

    // Leases are renewed before any are expired, so a worker never expires its own.
    const isDue = startedAt >= Math.min(this.#pollAt, this.#dueAt - this.#clockOffset);
    const isRenewing = isDue || startedAt >= this.#renewAt;
    const renewed = isRenewing ? [...this.#running, ...this.#ended.keys()] : [];
    let lostAt = -1;
    if (renewed.length > 0) {
      const attempts = encodeAttempts(renewed);
      add(sql.RENEW, { attempts, leaseMs });
      lostAt = add(sql.LOST, { attempts });
    }
    const reporting = renewed
      .filter(({ progress }) => progress !== null)
      .slice(0, PROGRESS_JOBS_MAX);
    for (const attempt of reporting) {
      const { id, token, progress } = attempt;
      add(sql.PROGRESS, { id, token, progress });
      attempt.progress = null;
    }
    if (isDue) {
      add(sql.EXPIRE, { name });
      add(sql.MARK_OVERDUE, { name, renewalMs });
      add(sql.PROMOTE, { name });
    }
    const capacity = this.#capacity();
    const token = randomInt(2 ** 47);
    const claim = (count: number, isSuspect: boolean) =>
      count > 0 ? add(sql.CLAIM, { name, leaseMs, token, count, isSuspect }) : -1;
    const suspects = this.#mayClaimSuspect ? Math.min(capacity, 1) : 0;
    if (suspects > 0) suspectOwner = this;
    const suspectAt = claim(suspects, true);
    const claimedAt = claim(capacity - suspects, false);
    const statusAt = add(sql.STATUS, { name });
    const timeAt = add(sql.LOG_TIME);

    this.#hasNext = false;
    this.#hasSuspect = false;
    this.#dueAt = NEVER;
    this.#pollAt = startedAt + IDLE_MS_MAX;
    const results = await sql.withJobTables(this.#db, () => this.#db.batch<object>(statements));
    const rowsAt = <R>(at: number) => (results[at]?.rows ?? []) as readonly R[];

    for (const { now } of rowsAt<{ now: number }>(timeAt)) {
      this.#clockOffset = now - performance.now();
    }
    for (const [attempt] of ended) {
      this.#ended.delete(attempt);
      if (attempt === this.#suspect) this.#suspect = null;
    }
    if (isRenewing) {
      const hasProgress = renewed.some(({ progress }) => progress !== null);
      const intervalMs = Math.min(renewalMs, hasProgress ? PROGRESS_MS : NEVER);
      this.#renewAt = startedAt + intervalMs;
    }
    for (const { position } of rowsAt<{ position: number }>(lostAt)) {
      const attempt = renewed[position] as Attempt;
      if (this.#running.has(attempt)) attempt.abort.abort(lostError(attempt));
    }
    for (const status of rowsAt<QueueStatus>(statusAt)) this.#observe(status);
    for (const row of rowsAt<Claimed>(suspectAt)) this.#startSuspect(row);
    const claimed = rowsAt<Claimed>(claimedAt);
    for (const row of claimed.toSorted((a, b) => b.priority - a.priority || a.id - b.id)) {
      this.#start(row);
    }
  }

  /** A turn lasts at most 1 s, 20 s and then 400 s, so a healthy long job delays the others little, and never indefinitely. */
  #startSuspect(row: Claimed): void {
    const attempt = this.#start(row);
    this.#suspect = attempt;
    const endTurn = () => {
      if (this.#suspect !== attempt) return;
      this.#suspect = null;
      this.#passSuspectTurn();
    };
    setTimeout(endTurn, 1_000 * 20 ** (row.losses - sql.LOSSES_TO_SUSPECT)).unref();
  }

  /**
   * Sends the outcomes separately, so that one that an application's trigger rejects cannot block every round.
   * A rejected completion becomes a failure. Any other rejected outcome is dropped, which lets its lease expire.
   */
  async #sendOutcomesSeparately(): Promise<void> {
    for (const [attempt, outcome] of [...this.#ended]) {
      try {
        await this.#db.batch(outcomeStatements([[attempt, outcome]]));
      } catch (error) {
        if (!isRejection(error)) return;
        if (outcome.kind === "completed") {
          this.#ended.set(attempt, this.#failure(error, attempt.number));
          continue;
        }
      }
      this.#ended.delete(attempt);
    }
  }

  /** Reports the errors of failed attempts instead of storing them, so that they cannot block the changes that need no space. */
  #omitErrors(onError: (error: unknown) => void): void {
    for (const [attempt, outcome] of this.#ended) {
      if (outcome.kind !== "failed" || outcome.error === null) continue;
      this.#ended.set(attempt, { ...outcome, error: null });
      const message = `job ${attempt.id} failed, and the disk has no space for its error: ${outcome.error}`;
      onError(new BalsaError("NO_SPACE", message, { facts: { job: `${attempt.id}` } }));
    }
  }

  #start(row: Claimed): Attempt {
    const { id, token } = row;
    const attempt: Attempt = {
      id,
      token,
      number: row.failures + 1,
      abort: new AbortController(),
      progress: null,
    };
    if (this.#isStopping) this.#ended.set(attempt, { kind: "released" });
    else void this.#execute(attempt, row);
    return attempt;
  }

  async #execute(attempt: Attempt, row: Claimed): Promise<void> {
    this.#running.add(attempt);
    let outcome: AttemptOutcome = { kind: "completed" };
    try {
      await this.#handler(jobOf(row), this.#contextOf(attempt));
    } catch (error) {
      outcome = this.#failure(error, attempt.number);
    }
    if (this.#running.delete(attempt)) this.#ended.set(attempt, outcome);
    this.wake();
  }

  #contextOf(attempt: Attempt): JobContext {
    return {
      // Node creates the signal on first use, which takes longer than an empty job.
      get signal() {
        return attempt.abort.signal;
      },
      complete: async (tx) => {
        if (typeof tx === "function") return await completeThrough(tx, attempt);
        const statement = checkTransaction(tx, this.#db).prepare(sql.COMPLETE);
        const { changes } = await statement.run({ attempts: encodeAttempts([attempt]) });
        if (changes === 0) throw lostError(attempt);
      },
      progress: (fraction) => {
        if (typeof fraction !== "number" || !(fraction >= 0 && fraction <= 1)) {
          throw invalid("progress", "must be a number from 0 to 1");
        }
        attempt.progress = fraction;
        this.#renewAt = Math.min(this.#renewAt, performance.now() + PROGRESS_MS);
        this.wake();
      },
    };
  }

  #failure(thrown: unknown, attempt: number): AttemptOutcome {
    let error = describe(thrown);
    let delayMs: number;
    try {
      const given = Math.min(Math.round(this.#backoffMs(attempt)), DURATION_MS_MAX);
      delayMs = checkInteger("backoffMs", given, 0, DURATION_MS_MAX);
    } catch (backoffError) {
      error += `\nThe default backoff was used because of ${describe(backoffError)}`;
      delayMs = Math.round(defaultBackoffMs(attempt));
    }
    return { kind: "failed", error, delayMs };
  }

  #releaseAll(reason: unknown = new BalsaError("CANCELLED", "the worker is shutting down")): void {
    const attempts = [...this.#running];
    this.#running.clear();
    for (const attempt of attempts) {
      this.#ended.set(attempt, { kind: "released" });
      attempt.abort.abort(reason);
    }
    this.wake();
  }
}

function defaultBackoffMs(attempt: number): number {
  return backoffMs(1_000, attempt - 1, 3_600_000) * (0.75 + Math.random() / 4);
}

function jobOf({ id, name, payload, key, failures, maxAttempts, runAt }: Claimed): Job {
  const attempt = failures + 1;
  return {
    id,
    name,
    payload: JSON.parse(payload),
    key,
    attempt,
    maxAttempts,
    runAt: new Date(runAt),
  };
}

/** Returns the stack and causes of an error. The round trip through UTF-8 replaces unpaired surrogates. */
function describe(thrown: unknown): string {
  const text = typeof thrown === "string" && thrown !== "" ? thrown : inspect(thrown);
  return Buffer.from(text.slice(0, ERROR_LENGTH_MAX)).toString();
}

/** Whether the data caused the error, so that sending the same statements again would not help. */
function isRejection(error: unknown): boolean {
  return /^SQLITE_(CONSTRAINT|ERROR|MISMATCH|TOOBIG)/.test(codeOf(error));
}

function codeOf(error: unknown): string {
  return (error as { code?: string }).code ?? "";
}

function lostError({ id }: Attempt): BalsaError {
  const message = `this attempt no longer holds job ${id}: the job has finished or was cancelled, or its lease expired`;
  return new BalsaError("CANCELLED", message, { facts: { job: `${id}` } });
}

async function completeThrough(run: (sql: string) => unknown, attempt: Attempt): Promise<void> {
  try {
    await run(sql.completeOrFail(attempt.id, attempt.token));
  } catch (error) {
    // ORMs wrap the database's error in different ways.
    throw sql.NOT_HELD.test(inspect(error)) ? lostError(attempt) : error;
  }
}

function encodeAttempts(attempts: readonly Attempt[]): string {
  return JSON.stringify(attempts.map(({ id, token }) => [id, token]));
}

/** The statements are fenced, so they can be sent again after an error. */
function outcomeStatements(ended: readonly [Attempt, AttemptOutcome][]): StatementInput[] {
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
