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
import { messageOf } from "../std/error-message.ts";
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
/** How long a worker skips a job after a trigger or constraint has rejected a change to it. */
const SKIP_MS = 60_000;
/** With this many skipped jobs, a worker pauses after each rejection. */
const SKIPPED_MAX = 1_000;
/** The turns of a suspect, by its number of losses. The last one doubles with each further loss. */
const TURNS_MS = [1_000, 20_000, 400_000] as const;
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
  /** Whether the process starts no other job during this attempt's turn. */
  readonly isIsolated: boolean;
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
/** The number of handlers that are executing in this process, and an alarm for when it reaches zero. */
let handlerCount = 0;
const drained = new Alarm();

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
  /** The ids of the jobs whose changes were rejected, with the time on the monotonic clock at which to try again. */
  readonly #skipped = new Map<number, number>();
  #onError: (error: unknown) => void = () => {};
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
    this.#onError = onError;
    void this.#watch(done.signal);
    void this.#prune(done.signal);
    while (!this.#isStopping || this.#running.size + this.#ended.size > 0) {
      const delayMs = this.#nextRoundAt() - performance.now();
      if (delayMs > 0) {
        await this.#alarm.sleep(delayMs);
        continue;
      }
      try {
        await this.#round()
          .catch((error) => this.#recover(error))
          .finally(() => this.#passSuspectTurn());
      } catch (error) {
        onError(error);
        if (codeOf(error) === "NO_SPACE") this.#omitErrors();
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
  async #watch(signal: AbortSignal): Promise<void> {
    const status = this.#db.prepare<QueueStatus>(sql.STATUS).with({ signal });
    const pause = new Alarm();
    signal.addEventListener("abort", () => pause.wake());
    let isReported = false;
    while (!signal.aborted) {
      try {
        for await (const { rows } of status.watch({ name: this.#queue.name, skipped: "[]" })) {
          isReported = false;
          this.#observe(rows[0] as QueueStatus);
        }
      } catch (error) {
        if (signal.aborted) return;
        if (!isReported && !sql.isWithoutJobTables(error)) {
          isReported = true;
          this.#onError(error);
        }
      }
      this.#pollAt = 0;
      this.wake();
      if (!signal.aborted) await pause.sleep(ERROR_PAUSE_MS);
    }
  }

  /** Deletes old jobs. This is not part of a round, so that a foreign key that prevents it cannot stop the queue. */
  async #prune(signal: AbortSignal): Promise<void> {
    const { name, keepCompletedMs, keepFailedMs } = this.#queue;
    const prune = this.#db.prepare(sql.PRUNE).with({ signal });
    const pause = new Alarm();
    signal.addEventListener("abort", () => pause.wake());
    while (!signal.aborted) {
      try {
        const { changes } = await prune.run({ name, keepCompletedMs, keepFailedMs });
        if (changes === sql.MAINTENANCE_ROWS) continue;
      } catch (error) {
        if (!signal.aborted && !sql.isWithoutJobTables(error)) this.#onError(error);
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

  get #mayStart(): boolean {
    const suspect = suspectOwner === null ? null : suspectOwner.#suspect;
    return !this.#isStopping && suspect?.isIsolated !== true;
  }

  /** Returns how many jobs the next round may claim. */
  #capacity(): number {
    return this.#mayStart ? Math.min(this.#concurrency - this.#running.size, sql.BATCH_JOBS) : 0;
  }

  #nextRoundAt(): number {
    const hasWork = this.#hasNext || this.#mayClaimSuspect;
    if (this.#ended.size > 0 || (hasWork && this.#capacity() > 0)) return 0;
    const renewAt = this.#running.size > 0 ? this.#renewAt : NEVER;
    return Math.min(renewAt, this.#pollAt, this.#dueAt - this.#clockOffset);
  }

  /** @param ids limits the round to the leases, maintenance and claims of these jobs */
  async #round(ids?: readonly number[]): Promise<void> {
    const startedAt = performance.now();
    const { name, leaseMs } = this.#queue;
    const renewalMs = Math.ceil(leaseMs / RENEWALS_PER_LEASE);
    const skipped = this.#skippedIds();
    const scope = { skipped, only: ids ? JSON.stringify(ids) : null };
    const ended = ids ? [] : [...this.#ended].slice(0, sql.BATCH_JOBS);
    const statements = outcomeStatements(ended);
    const add = (sql: string, args: StatementInput["args"] = []) =>
      statements.push({ sql, args }) - 1;

    // Leases are renewed before any are expired, so a worker never expires its own.
    const isDue =
      ids !== undefined || startedAt >= Math.min(this.#pollAt, this.#dueAt - this.#clockOffset);
    const isRenewing = isDue || startedAt >= this.#renewAt;
    const renewed = isRenewing ? [...this.#running, ...this.#ended.keys()] : [];
    let lostAt = -1;
    if (renewed.length > 0) {
      const attempts = encodeAttempts(renewed);
      add(sql.RENEW, { ...scope, attempts, leaseMs });
      lostAt = add(sql.LOST, { attempts });
    }
    const reporting = renewed
      .filter(({ progress }) => progress !== null)
      .slice(0, ids ? 0 : PROGRESS_JOBS_MAX);
    for (const attempt of reporting) {
      const { id, token, progress } = attempt;
      add(sql.PROGRESS, { id, token, progress });
      attempt.progress = null;
    }
    if (isDue) {
      add(sql.EXPIRE, { ...scope, name, leaseMs });
      add(sql.MARK_OVERDUE, { ...scope, name, renewalMs });
      add(sql.PROMOTE, { ...scope, name });
    }
    const capacity = this.#capacity();
    const token = randomInt(2 ** 47);
    const claim = (count: number, isSuspect: boolean) =>
      count > 0 ? add(sql.CLAIM, { ...scope, name, leaseMs, token, count, isSuspect }) : -1;
    const suspects = this.#mayClaimSuspect ? Math.min(capacity, 1) : 0;
    if (suspects > 0) suspectOwner = this;
    const suspectAt = claim(suspects, true);
    const claimedAt = claim(capacity - suspects, false);
    const statusAt = add(sql.STATUS, { name, skipped });
    const timeAt = add(sql.LOG_TIME);

    this.#hasNext = false;
    // The other parts of a rejected round must also try to claim the suspect.
    if (!ids) this.#hasSuspect = false;
    this.#dueAt = NEVER;
    // A skipped job can hide other jobs from the live query.
    this.#pollAt = startedAt + (this.#skipped.size > 0 ? ERROR_PAUSE_MS : IDLE_MS_MAX);
    const results = await sql.withJobTables(this.#db, () => this.#db.batch<object>(statements));
    const rowsAt = <R>(at: number) => (results[at]?.rows ?? []) as readonly R[];

    this.#clockOffset = (rowsAt(timeAt)[0] as { now: number }).now - performance.now();
    for (const [attempt] of ended) this.#forget(attempt);
    if (isRenewing) {
      const hasProgress = renewed.some(({ progress }) => progress !== null);
      const intervalMs = Math.min(renewalMs, hasProgress ? PROGRESS_MS : NEVER);
      this.#renewAt = startedAt + intervalMs;
    }
    for (const { position } of rowsAt<{ position: number }>(lostAt)) {
      const attempt = renewed[position] as Attempt;
      if (this.#running.has(attempt)) attempt.abort.abort(lostError(attempt));
    }
    const status = rowsAt<QueueStatus>(statusAt)[0] as QueueStatus;
    this.#observe(status);
    if (!ids) this.#skipIgnored(results[suspectAt]?.rows, status.suspect);
    if (!ids) this.#skipIgnored(results[claimedAt]?.rows, status.next);
    for (const row of rowsAt<Claimed>(suspectAt)) this.#start(row);
    const claimed = rowsAt<Claimed>(claimedAt);
    for (const row of claimed.toSorted((a, b) => b.priority - a.priority || a.id - b.id))
      this.#start(row);
  }

  /**
   * Starts a suspect's turn, and returns whether its handler should still run. An isolated job first waits for the other
   * handlers to end. Both the wait and the turn are limited, so that jobs that wait for each other cannot deadlock.
   */
  async #startTurn(attempt: Attempt, { id, token, losses }: Claimed): Promise<boolean> {
    const { signal } = attempt.abort;
    this.#suspect = attempt;
    let turnMs: number =
      TURNS_MS[losses - sql.LOSSES_TO_SUSPECT] ??
      Math.min(TURNS_MS[2] * 2 ** (losses - sql.LOSSES_TO_ISOLATE), 20 * DAY_MS);
    if (attempt.isIsolated) {
      signal.addEventListener("abort", () => this.#suspect === attempt && drained.wake());
      if (handlerCount > 0) await drained.sleep(turnMs);
      if (signal.aborted || this.#isStopping) return false;
      // Only a lease that ends within the turn counts against the job.
      turnMs += this.#queue.leaseMs;
      const args = { id, token, turnMs, isAlone: handlerCount === 0 };
      await this.#db.prepare(sql.START_TURN).run(args).catch(this.#onError);
    }
    const endTurn = () => {
      if (this.#suspect !== attempt) return;
      this.#suspect = null;
      this.#passSuspectTurn();
    };
    setTimeout(endTurn, turnMs).unref();
    return !signal.aborted;
  }

  /** Repeats a round that an application's trigger or constraint rejected, in parts. @throws if the worker should pause */
  async #recover(error: unknown): Promise<void> {
    if (!isRejection(error)) throw error;
    await this.#sendOutcomesSeparately();
    this.#passSuspectTurn();
    // This fails if no particular job is the cause.
    await this.#round([]);
    const args = { name: this.#queue.name, skipped: this.#skippedIds() };
    const found = await this.#db.prepare<{ id: number }>(sql.CANDIDATES).all(args);
    await this.#bisect([...new Set([...this.#running, ...found].map(({ id }) => id))]);
    if (this.#skipped.size >= SKIPPED_MAX) throw error;
    this.#onError(error);
  }

  /** Runs rounds for ever fewer of these jobs, until each job has been changed or skipped. */
  async #bisect(ids: readonly number[]): Promise<void> {
    try {
      await this.#round(ids).finally(() => this.#passSuspectTurn());
    } catch (error) {
      if (!isRejection(error) || ids.length === 0) throw error;
      if (ids.length === 1) return this.#skip(ids[0] as number, messageOf(error));
      await this.#bisect(ids.slice(0, ids.length >> 1));
      await this.#bisect(ids.slice(ids.length >> 1));
    }
  }

  /** A claim that returned nothing although a job is waiting has met a trigger with `raise(IGNORE)`. */
  #skipIgnored(claimed: readonly object[] | undefined, first: string | null): void {
    if (claimed?.length === 0 && first !== null)
      this.#skip(Number.parseInt(first, 10), "its claim was ignored");
  }

  #skip(id: number, reason: string): void {
    this.#skipped.set(id, performance.now() + SKIP_MS);
    this.#pollAt = 0;
    const message = `job ${id} is skipped for ${SKIP_MS / 1_000} s, because a trigger or constraint rejects it: ${reason}`;
    this.#onError(new BalsaError("REFUSED", message, { facts: { job: `${id}` } }));
  }

  /** Returns the jobs that are still skipped, as JSON. */
  #skippedIds(): string {
    for (const [id, until] of this.#skipped)
      if (until <= performance.now()) this.#skipped.delete(id);
    return JSON.stringify([...this.#skipped.keys()]);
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
      this.#forget(attempt);
    }
  }

  #forget(attempt: Attempt): void {
    this.#ended.delete(attempt);
    if (attempt === this.#suspect) this.#suspect = null;
  }

  /** Reports the errors of failed attempts instead of storing them, so that they cannot block the changes that need no space. */
  #omitErrors(): void {
    for (const [attempt, outcome] of this.#ended) {
      if (outcome.kind !== "failed" || outcome.error === null) continue;
      this.#ended.set(attempt, { ...outcome, error: null });
      const message = `job ${attempt.id} failed, and the disk has no space for its error: ${outcome.error}`;
      this.#onError(new BalsaError("NO_SPACE", message, { facts: { job: `${attempt.id}` } }));
    }
  }

  #start(row: Claimed): void {
    const { id, token } = row;
    const attempt: Attempt = {
      id,
      token,
      number: row.failures + 1,
      abort: new AbortController(),
      isIsolated: row.losses >= sql.LOSSES_TO_ISOLATE,
      progress: null,
    };
    if (this.#mayStart) void this.#execute(attempt, row);
    else this.#ended.set(attempt, { kind: "released" });
  }

  async #execute(attempt: Attempt, row: Claimed): Promise<void> {
    this.#running.add(attempt);
    let outcome: AttemptOutcome = { kind: "completed" };
    const isReleased =
      row.losses >= sql.LOSSES_TO_SUSPECT && !(await this.#startTurn(attempt, row));
    handlerCount += 1;
    try {
      if (isReleased) outcome = { kind: "released" };
      else await this.#handler(jobOf(row), this.#contextOf(attempt));
    } catch (error) {
      outcome = this.#failure(error, attempt.number);
    }
    handlerCount -= 1;
    if (handlerCount === 0) drained.wake();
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
