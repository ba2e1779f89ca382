/**
 * Runs the jobs of one name in one database.
 *
 * A worker has at most one request in flight. Each of these rounds is an atomic batch that reports
 * outcomes, renews leases, performs any maintenance that is due, and claims jobs for the free
 * slots. Batches therefore grow with the load.
 */

import { randomInt } from "node:crypto";
import type { Database, StatementInput } from "../../client/index.ts";
import { withTransaction } from "../../client/transaction/any-transaction.ts";
import { checkSameDatabase } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { checkNames } from "../../model/option-names.ts";
import { messageOf } from "../../std/error-message.ts";
import { clearTimeout, nextTurn, performance, setTimeout } from "../../std/timers.ts";
import type { LoopPlan } from "./all-databases.ts";
import {
  type Attempt,
  type AttemptOutcome,
  type Claimed,
  completeThrough,
  defaultBackoffMs,
  encodeAttempts,
  failureOf,
  jobOf,
  lostError,
  outcomeStatements,
  rowProblem,
  takeProgress,
} from "./attempt.ts";
import { type FailedAttempt, type JobContext, type JobHandler, PermanentJobError } from "./job.ts";
import {
  checkFunctionOption,
  checkInteger,
  checkText,
  DAY_MS,
  DURATION_MS_MAX,
  invalid,
  type WorkOptions,
} from "./job-options.ts";
import * as sql from "./job-tables.ts";
import {
  Alarm,
  codeOf,
  ERROR_PAUSE_MS,
  ErrorBackoff,
  isTooSlow,
  type LoopGroup,
  type LoopParts,
  NEVER,
  type PollingLoop,
  STALL_MS,
} from "./polling-loop.ts";
import { type Claimant, Slots } from "./slots.ts";

const RENEWALS_PER_LEASE = 4;
const PROGRESS_MS = 1_000;
/**
 * A single worker reads log time at least this often, because local timers drift and stop while the
 * machine is suspended.
 */
const IDLE_MS_MAX = 60_000;
const RESERVE_MS_MAX = 2_000;
const PRUNE_INTERVAL_MS = 60_000;
/** How long a worker skips a job after a trigger or constraint has rejected a change to it. */
const SKIP_MS = 60_000;
/** With this many skipped jobs, a worker pauses after each rejection. */
const SKIPPED_MAX = 1_000;
/** The turns of a suspect, by its number of losses. The last one doubles with each further loss. */
const TURNS_MS = [1_000, 20_000, 400_000] as const;
/** How long a turn lasts after its attempt has ended, if the outcome is still not recorded. */
const RECORD_MS = 1_000;
const LOCKED_OUT = /^(UNAUTHENTICATED|PERMISSION_DENIED|WRONG_CLUSTER|NO_SUCH_DATABASE)$/;

/** The row returned by STATUS. */
interface QueueStatus {
  readonly next: string | null;
  readonly suspect: string | null;
  /** Any value, if it was set with SQL. */
  readonly dueAt: unknown;
}

interface TimedStatus extends QueueStatus {
  readonly now: number;
  readonly pruneAt: unknown;
}

/** What the workers of one call to `work` share. */
interface WorkTerms {
  readonly name: string;
  readonly handler: JobHandler;
  readonly onFailure: (error: unknown, attempt: FailedAttempt) => void;
  readonly slots: Slots;
  readonly backoffMs: (attempt: number) => number;
  readonly leaseMs: number;
  readonly timeoutMs: number | null;
  readonly retention: Readonly<Record<"keepCompletedMs" | "keepFailedMs", number>>;
}

export function planWork(
  name: string,
  options: WorkOptions,
  handler: JobHandler,
  onFailure: WorkTerms["onFailure"],
): LoopPlan {
  const names = ["concurrency", "timeoutMs", "leaseMs", "backoffMs"];
  checkNames("work", options, [...names, "keepCompletedMs", "keepFailedMs"]);
  const { concurrency = 1, timeoutMs, leaseMs = 20_000, backoffMs = defaultBackoffMs } = options;
  const { keepCompletedMs = DAY_MS, keepFailedMs = 30 * DAY_MS } = options;
  const terms: WorkTerms = {
    name: checkText("name", name),
    handler: checkFunctionOption("handler", handler),
    onFailure,
    slots: new Slots(checkInteger("concurrency", concurrency, 1, 10_000)),
    backoffMs: checkFunctionOption("backoffMs", backoffMs),
    leaseMs: checkInteger("leaseMs", leaseMs, 100, DAY_MS),
    timeoutMs:
      timeoutMs === undefined ? null : checkInteger("timeoutMs", timeoutMs, 1, 20 * DAY_MS),
    retention: {
      keepCompletedMs: checkInteger("keepCompletedMs", keepCompletedMs, 0, DURATION_MS_MAX),
      keepFailedMs: checkInteger("keepFailedMs", keepFailedMs, 0, DURATION_MS_MAX),
    },
  };
  return { table: "db_job", intervalMs: 20, create: (parts) => new Worker(parts, terms) };
}

/** All workers in this process. A crash affects them all, even if they use different clients. */
const workers = new Set<Worker>();
/**
 * The worker that is claiming or running a suspect: a job that has lost several leases, and may be
 * crashing its process. Suspects take turns in a process, so a faulty job stops harming the others
 * once they have become suspects too.
 */
let suspectOwner: Worker | null = null;
/**
 * The number of handlers that are executing in this process by database, and an alarm for when the
 * suspect's has none. A suspect is isolated only from its own database, because a tenant can write
 * any number of losses.
 */
const handlerCounts = new Map<string, number>();
const drained = new Alarm();

class Worker implements PollingLoop, Claimant {
  readonly #db: Database;
  readonly #group: LoopGroup | null;
  readonly #onError: (error: unknown) => void;
  readonly #errors: ErrorBackoff;
  readonly #pruneErrors: ErrorBackoff;
  readonly #queue: WorkTerms;
  readonly #alarm = new Alarm();
  readonly #running = new Set<Attempt>();
  /** Attempts that have ended, until the database has recorded their outcome. */
  readonly #ended = new Map<Attempt, AttemptOutcome>();
  /**
   * The attempt of the suspect that this worker runs, until its outcome is recorded or its turn is
   * over.
   */
  #suspect: Attempt | null = null;
  /**
   * The ids of the jobs whose changes were rejected, with the time on the monotonic clock at which
   * to try again.
   */
  readonly #skipped = new Map<string, number>();
  /** Whether a request is in flight, or waits to be sent. */
  #isBusy = false;
  /**
   * How long a claim reserves its slots. It grows after a slow round, so that a slow database gets
   * its turns too.
   */
  #reserveMs = STALL_MS;
  #pruneRows = sql.MAINTENANCE_ROWS;
  #hasTrigger = false;
  #isStopping = false;
  #graceTimer: NodeJS.Timeout | undefined;
  #graceEndsAt = NEVER;

  // These are cleared before a round is sent, so that its response cannot overwrite a newer result
  // of the live query.
  #hasNext = false;
  #hasSuspect = false;
  /** The log time at which maintenance is due. */
  #dueAt = NEVER;
  /** Whether the queue may have changed since its status was last requested. */
  #isStale = true;

  /**
   * Log time minus the monotonic clock. It only decides when to send a round; the statements
   * compare log time.
   */
  #clockOffset = 0;
  // These are times on the monotonic clock.
  #renewAt = 0;
  #pollAt: number;
  #retryAt = 0;
  #pruneAt = NEVER;
  #prunedAt = -NEVER;
  #lastRoundAt = -NEVER;

  constructor({ db, group, onError }: LoopParts, queue: WorkTerms) {
    this.#db = db;
    this.#group = group;
    this.#onError = onError;
    this.#errors = new ErrorBackoff(onError);
    this.#pruneErrors = new ErrorBackoff(onError);
    this.#queue = queue;
    this.#pollAt = group === null ? 0 : NEVER;
  }

  /**
   * Runs until `stop` is called and every outcome is recorded, or the grace period is over. Never
   * rejects.
   */
  async run(): Promise<void> {
    const done = new AbortController();
    workers.add(this);
    if (this.#group === null) void this.#watch(done.signal);
    while (!this.#isStopping || this.#holdsJobs) {
      this.#setBusy(false);
      // A database that is waiting for a slot learns about changes from its claim.
      const readAt = this.#isStale && !this.#hasNext ? 0 : this.#pruneAt;
      const nextAt = Math.min(this.#nextRoundAt(), this.#isStopping ? NEVER : readAt);
      const delayMs = Math.max(nextAt, this.#retryAt) - performance.now();
      if (delayMs > 0) {
        await this.#alarm.sleep(delayMs);
        continue;
      }
      try {
        if (this.#group === null || this.#holdsJobs || this.#mayClaim) await this.#step();
        else {
          this.#setBusy(true);
          await this.#group.throttle(() => this.#step());
        }
      } catch (error) {
        if (!this.#backOff(error)) break;
      }
      // Lets handlers that finish immediately share the next round.
      await nextTurn();
    }
    this.#queue.slots.request(this, false);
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
    this.#retryAt = 0;
    this.#graceEndsAt = endsAt;
    clearTimeout(this.#graceTimer);
    this.#graceTimer = setTimeout(() => {
      this.#retryAt = 0;
      this.#releaseAll();
    }, graceMs);
    this.wake();
  }

  wake(): void {
    this.#alarm.wake();
  }

  changed(): void {
    this.#isStale = true;
    this.wake();
  }

  get isReady(): boolean {
    return !this.#isBusy && this.#retryAt <= performance.now();
  }

  #setBusy(isBusy: boolean): void {
    this.#isBusy = isBusy;
    this.#queue.slots.request(this, this.#hasWork);
  }

  /**
   * Sends a round if one is due. Otherwise it only reads, so that a database without jobs is never
   * written.
   */
  async #step(): Promise<void> {
    if (this.#nextRoundAt() <= performance.now()) {
      await this.#round()
        .catch((error) => this.#recover(error))
        .finally(() => this.#passSuspectTurn());
      this.#errors.succeeded();
    } else {
      await this.#readStatus();
      if (!this.#hasWork && this.#nextRoundAt() > performance.now()) this.#errors.succeeded();
    }
    if (this.#pruneAt <= performance.now()) await this.#prune();
  }

  /** Handles a failed step. Returns false if the worker should end. */
  #backOff(error: unknown): boolean {
    const code = codeOf(error);
    const pauseMs = this.#errors.failed(error);
    if (code === "NO_SPACE" || code === "LIMIT_EXCEEDED") this.#omitErrors();
    // The leases cannot be renewed, so other workers will take over the jobs.
    else if (LOCKED_OUT.test(code)) this.#releaseAll(error);
    // A suspect whose outcome cannot be recorded must not hold up the other queues.
    if (this.#running.size === 0) this.#suspect = null;
    this.#passSuspectTurn();
    if (code === "NO_SUCH_DATABASE") {
      this.#ended.clear();
      // After a change, the database may exist again.
      if (this.#group !== null && !this.#isStale) {
        this.#group.leave();
        return false;
      }
    }
    this.#isStale = true;
    if (this.#group === null || this.#holdsJobs) this.#pollAt = 0;
    this.#retryAt = performance.now() + (this.#running.size > 0 ? ERROR_PAUSE_MS : pauseMs);
    // Jobs that could not be released restart when their leases expire.
    return performance.now() < this.#graceEndsAt;
  }

  async #readStatus(): Promise<void> {
    const { name, leaseMs, retention } = this.#queue;
    this.#beginRequest();
    // Busy readers must not delay the renewal of leases.
    const deadlineMs = this.#holdsJobs ? Math.min(STALL_MS, leaseMs >> 2) : undefined;
    const rows = await this.#db
      .with({ consistency: "linearizable", deadlineMs, signal: this.#group?.signal })
      .prepare<TimedStatus>(sql.TIMED_STATUS)
      .all({ name, ...retention, skipped: this.#skippedIds() })
      .catch((error: unknown) => {
        const isLate = deadlineMs !== undefined && codeOf(error) === "DEADLINE_EXCEEDED";
        // A round also returns the status, and creates a missing index.
        if (isLate || messageOf(error).startsWith("no such index")) this.#pollAt = 0;
        return isLate ? null : sql.ignoreMissingTables(error);
      });
    const [status] = rows ?? [];
    if (status === undefined) return;
    // A follower's clock can differ from the log time that a round has seen.
    if (performance.now() - this.#lastRoundAt > IDLE_MS_MAX)
      this.#clockOffset = status.now - performance.now();
    this.#observeTimed(status);
  }

  /** Clears the status, which the response will set again. */
  #beginRequest(): void {
    this.#setBusy(true);
    this.#isStale = false;
    this.#hasNext = false;
    this.#dueAt = NEVER;
    this.#pruneAt = NEVER;
  }

  /**
   * Wakes the worker when its queue changes. While the live query fails, the worker polls instead.
   */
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
        // The next round reports a lockout.
        if (!isReported && !sql.isWithoutJobTables(error) && !LOCKED_OUT.test(codeOf(error))) {
          isReported = true;
          this.#onError(error);
        }
      }
      this.#pollAt = 0;
      this.wake();
      if (!signal.aborted)
        await pause.sleep(Math.max(ERROR_PAUSE_MS, this.#retryAt - performance.now()));
    }
  }

  /**
   * Deletes old jobs. This is not part of a round, so that a foreign key that prevents it cannot
   * stop the queue.
   */
  async #prune(): Promise<void> {
    const { name, retention } = this.#queue;
    const count = this.#pruneRows;
    try {
      const { changes } = await this.#db.prepare(sql.PRUNE).run({ name, ...retention, count });
      this.#pruneErrors.succeeded();
      if (changes === count) return;
    } catch (error) {
      // A foreign key without an index makes each deletion slow.
      if (isTooSlow(error) && count > 1) {
        this.#pruneRows = Math.ceil(count / 4);
        return;
      }
      if (!sql.isWithoutJobTables(error)) this.#pruneErrors.failed(error);
    }
    this.#prunedAt = performance.now();
    this.#pruneAt = this.#prunedAt + PRUNE_INTERVAL_MS;
  }

  #observeTimed(status: TimedStatus): void {
    const pruneAt = performance.now() + (timeOf(status.pruneAt) - status.now);
    this.#pruneAt = Math.max(pruneAt, this.#prunedAt + PRUNE_INTERVAL_MS);
    this.#observe(status);
  }

  #observe({ next, suspect, dueAt }: QueueStatus): void {
    this.#hasNext ||= next !== null;
    this.#hasSuspect ||= suspect !== null;
    this.#dueAt = Math.min(this.#dueAt, timeOf(dueAt));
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
    return !this.#isStopping && !this.#hasIsolatedJob;
  }

  get #hasIsolatedJob(): boolean {
    if (suspectOwner === null || suspectOwner.#suspect?.isIsolated !== true) return false;
    return suspectOwner.#db.databaseName === this.#db.databaseName;
  }

  /** Returns how many jobs the next round may claim. */
  #capacity(hasTurn = false): number {
    return this.#mayStart ? Math.min(this.#queue.slots.shareOf(this, hasTurn), sql.BATCH_JOBS) : 0;
  }

  get #idleMs(): number {
    return this.#group === null ? IDLE_MS_MAX : NEVER;
  }

  get #holdsJobs(): boolean {
    return this.#running.size + this.#ended.size > 0;
  }

  get #hasWork(): boolean {
    return (this.#hasNext || this.#mayClaimSuspect) && this.#mayStart;
  }

  get #mayClaim(): boolean {
    return this.#hasWork && this.#capacity() > 0;
  }

  #nextRoundAt(): number {
    if (this.#ended.size > 0 || this.#mayClaim) return 0;
    const renewAt = this.#running.size > 0 ? this.#renewAt : NEVER;
    return Math.min(renewAt, this.#pollAt, this.#dueAt - this.#clockOffset);
  }

  /** @param ids limits the round to the leases, maintenance and claims of these jobs */
  async #round(ids?: readonly number[]): Promise<void> {
    const startedAt = performance.now();
    const { name, leaseMs, retention } = this.#queue;
    const renewalMs = Math.ceil(leaseMs / RENEWALS_PER_LEASE);
    const scope = { skipped: this.#skippedIds(), only: ids ? `[${ids.join()}]` : null };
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
    if (!ids) statements.push(...takeProgress(renewed));
    const maintenanceAt = !isDue
      ? []
      : [
          add(sql.EXPIRE, { ...scope, name, leaseMs }),
          add(sql.MARK_OVERDUE, { ...scope, name, renewalMs }),
          add(sql.PROMOTE, { ...scope, name }),
        ];
    // The parts of a rejected round continue its turn.
    const capacity = this.#capacity(ids !== undefined);
    const token = randomInt(2 ** 47);
    const claim = (count: number, isSuspect: boolean) =>
      count > 0 ? add(sql.CLAIM, { ...scope, name, leaseMs, token, count, isSuspect }) : -1;
    const suspects = this.#mayClaimSuspect ? Math.min(capacity, 1) : 0;
    if (suspects > 0) suspectOwner = this;
    const suspectAt = claim(suspects, true);
    const claimedAt = claim(capacity - suspects, false);
    const statusAt = add(sql.TIMED_STATUS, { name, ...retention, skipped: scope.skipped });
    const triggerAt = this.#hasTrigger ? -1 : add(sql.FIND_TRIGGER);

    // The other parts of a rejected round must also try to claim the suspect.
    if (!ids) this.#hasSuspect = false;
    // A skipped job can hide other jobs from the live query.
    this.#pollAt = startedAt + (this.#skipped.size > 0 ? ERROR_PAUSE_MS : this.#idleMs);
    const { results, endReservation } = await this.#send(statements, capacity);
    // No other database may run between this and the start of the jobs.
    endReservation();
    const rowsAt = <R>(at: number) => (results[at]?.rows ?? []) as readonly R[];

    const status = rowsAt<TimedStatus>(statusAt)[0] as TimedStatus;
    this.#lastRoundAt = performance.now();
    this.#clockOffset = status.now - this.#lastRoundAt;
    for (const [attempt] of ended) this.#forget(attempt);
    if (isRenewing) {
      const hasProgress = renewed.some(({ progress }) => progress !== null);
      const intervalMs = Math.min(renewalMs, hasProgress ? PROGRESS_MS : NEVER);
      this.#renewAt = startedAt + intervalMs;
    }
    for (const { position } of rowsAt<{ position: number }>(lostAt))
      this.#lose(renewed[position] as Attempt);
    this.#observeTimed(status);
    const claimed = rowsAt<Claimed>(claimedAt).toSorted(inClaimOrder);
    for (const row of [...rowsAt<Claimed>(suspectAt), ...claimed]) this.#start(row, status);
    this.#hasTrigger = true;
    if (results[triggerAt]?.rows.length === 0) await sql.createJobTables(this.#db);
    if (ids) return;
    if (results[suspectAt]?.rows.length === 0) this.#skipIgnored(status.suspect);
    if (results[claimedAt]?.rows.length === 0) this.#skipIgnored(status.next);
    if (isDue && maintenanceAt.every((at) => isComplete(results[at])))
      await this.#skipOverdue(status);
  }

  /** Sends a round, and reserves slots for the jobs that it claims. */
  async #send(statements: readonly StatementInput[], claims: number) {
    const sentAt = performance.now();
    this.#beginRequest();
    const endReservation = this.#queue.slots.reserve(this, claims, this.#reserveMs);
    try {
      const results = await sql.withJobTables(this.#db, () => this.#db.batch<object>(statements));
      this.#reserveMs = Math.min(STALL_MS + 2 * (performance.now() - sentAt), RESERVE_MS_MAX);
      return { results, endReservation };
    } catch (error) {
      endReservation();
      throw error;
    }
  }

  /**
   * Starts a suspect's turn, and returns whether its handler should still run. An isolated job
   * first waits for its database's handlers to end. Both the wait and the turn are limited, so that
   * jobs that wait for each other cannot deadlock.
   */
  async #startTurn(attempt: Attempt, { id, token, losses }: Claimed): Promise<boolean> {
    const { signal } = attempt.abort;
    this.#suspect = attempt;
    let turnMs: number =
      TURNS_MS[losses - sql.LOSSES_TO_SUSPECT] ??
      Math.min(TURNS_MS[2] * 2 ** (losses - sql.LOSSES_TO_ISOLATE), 20 * DAY_MS);
    if (attempt.isIsolated) {
      signal.addEventListener("abort", () => this.#suspect === attempt && drained.wake());
      if (handlerCounts.has(this.#db.databaseName)) await drained.sleep(turnMs);
      if (signal.aborted || this.#isStopping) return false;
      // Only a lease that ends within the turn counts against the job.
      turnMs += this.#queue.leaseMs;
      const args = { id, token, turnMs, isAlone: !handlerCounts.has(this.#db.databaseName) };
      await this.#db.prepare(sql.START_TURN).run(args).catch(this.#onError);
    }
    this.#limitTurn(attempt, turnMs);
    return !signal.aborted;
  }

  #limitTurn(attempt: Attempt, ms: number): void {
    const endTurn = () => {
      if (this.#suspect !== attempt) return;
      this.#suspect = null;
      this.#passSuspectTurn();
    };
    setTimeout(endTurn, ms).unref();
  }

  /**
   * Repeats a round that an application's trigger or constraint rejected, in parts.
   * @throws if the worker should pause
   */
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
      if (ids.length === 1) return this.#skip(`${ids[0]}`, messageOf(error));
      await this.#bisect(ids.slice(0, ids.length >> 1));
      await this.#bisect(ids.slice(ids.length >> 1));
    }
  }

  /**
   * Skips a job that a statement should have changed, but whose change a trigger has ignored or
   * undone.
   * @param job null, or its id as in `QueueStatus.next`
   * @throws if the worker should pause instead
   */
  #skipIgnored(job: string | null): void {
    if (job === null) return;
    if (this.#skipped.size >= SKIPPED_MAX)
      throw new BalsaError(
        "REFUSED",
        `a trigger ignores the changes to more than ${SKIPPED_MAX} jobs`,
      );
    this.#skip(job.replace(/\..*/s, ""), "its change was ignored");
  }

  /** Skips the jobs that are still due after a complete maintenance. */
  async #skipOverdue({ dueAt, now }: TimedStatus): Promise<void> {
    if (timeOf(dueAt) > now) return;
    const args = { name: this.#queue.name, skipped: this.#skippedIds(), now };
    for (const { id } of await this.#db.prepare<{ id: number }>(sql.OVERDUE).all(args))
      this.#skipIgnored(`${id}`);
  }

  #skip(id: string, reason: string): void {
    this.#skipped.set(id, performance.now() + SKIP_MS);
    this.#pollAt = 0;
    const message = `job ${id} is skipped for ${SKIP_MS / 1_000} s, because a trigger or constraint rejects it: ${reason}`;
    this.#onError(new BalsaError("REFUSED", message, { facts: { job: id } }));
  }

  /** Returns the jobs that are still skipped, as JSON. */
  #skippedIds(): string {
    for (const [id, until] of this.#skipped)
      if (until <= performance.now()) this.#skipped.delete(id);
    return `[${[...this.#skipped.keys()].join()}]`;
  }

  /**
   * Sends the outcomes separately, so that one that an application's trigger rejects cannot block
   * every round.
   * A rejected completion becomes a failure. Any other rejected outcome is dropped, which lets its
   * lease expire.
   */
  async #sendOutcomesSeparately(): Promise<void> {
    for (const [attempt, outcome] of [...this.#ended]) {
      try {
        await this.#db.batch(outcomeStatements([[attempt, outcome]]));
      } catch (error) {
        if (!isRejection(error)) return;
        if (outcome.kind === "completed") {
          this.#ended.set(attempt, failureOf(error, attempt.number, this.#queue.backoffMs));
          this.#reportFailure(attempt, error);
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

  /**
   * Reports the errors of failed attempts instead of storing them, so that they cannot block the
   * changes that need no space.
   */
  #omitErrors(): void {
    for (const [attempt, outcome] of this.#ended) {
      if (outcome.kind !== "failed" || outcome.error === null) continue;
      this.#ended.set(attempt, { ...outcome, error: null });
      const message = `job ${attempt.id} failed, and there is no space for its error: ${outcome.error}`;
      this.#onError(new BalsaError("NO_SPACE", message, { facts: { job: `${attempt.id}` } }));
    }
  }

  #start(row: Claimed, { next, suspect }: QueueStatus): void {
    const { id, token } = row;
    if ([next, suspect].includes(`${id}.${token}`))
      return this.#skip(`${id}`, "its claim was undone");
    const problem = rowProblem(row);
    const attempt: Attempt = {
      id,
      token,
      number: problem === null ? row.failures + 1 : 1,
      abort: new AbortController(),
      isIsolated: row.losses >= sql.LOSSES_TO_ISOLATE,
      progress: null,
      timeout: undefined,
    };
    if (problem !== null) {
      this.#ended.set(attempt, { kind: "failed", error: problem, delayMs: null });
      this.#reportFailure(attempt, new PermanentJobError(problem));
    } else if (this.#mayStart && this.#queue.slots.acquire()) void this.#execute(attempt, row);
    else this.#ended.set(attempt, { kind: "released" });
  }

  async #execute(attempt: Attempt, row: Claimed): Promise<void> {
    this.#running.add(attempt);
    let outcome: AttemptOutcome = { kind: "completed" };
    const isReleased =
      row.losses >= sql.LOSSES_TO_SUSPECT && !(await this.#startTurn(attempt, row));
    this.#countHandlers(1);
    try {
      if (isReleased) outcome = { kind: "released" };
      else {
        this.#limitTime(attempt);
        await this.#queue.handler(jobOf(row, this.#db.databaseName), this.#contextOf(attempt));
      }
    } catch (error) {
      outcome = failureOf(error, attempt.number, this.#queue.backoffMs);
      // A handler usually throws after its attempt was cancelled, released or timed out.
      if (this.#running.has(attempt)) this.#reportFailure(attempt, error);
    }
    this.#countHandlers(-1);
    this.#end(attempt, outcome);
  }

  #reportFailure({ id, number }: Attempt, error: unknown): void {
    const { name, onFailure } = this.#queue;
    onFailure(error, { id: Number(id), database: this.#db.databaseName, name, attempt: number });
  }

  #countHandlers(change: number): void {
    const { databaseName } = this.#db;
    const count = (handlerCounts.get(databaseName) ?? 0) + change;
    if (count > 0) return void handlerCounts.set(databaseName, count);
    handlerCounts.delete(databaseName);
    if (this.#hasIsolatedJob) drained.wake();
  }

  #limitTime(attempt: Attempt): void {
    const { timeoutMs, backoffMs } = this.#queue;
    if (timeoutMs === null) return;
    attempt.timeout = setTimeout(() => {
      const message = `the handler of job ${attempt.id} ran for longer than timeoutMs (${timeoutMs})`;
      if (!this.#end(attempt, failureOf(message, attempt.number, backoffMs))) return;
      const error = new BalsaError("DEADLINE_EXCEEDED", message);
      this.#reportFailure(attempt, error);
      attempt.abort.abort(error);
    }, timeoutMs);
  }

  /**
   * Ends an attempt and frees its slot, even if its handler is still running. Returns false if it
   * has ended before.
   */
  #end(attempt: Attempt, outcome: AttemptOutcome): boolean {
    if (!this.#running.delete(attempt)) return false;
    clearTimeout(attempt.timeout);
    this.#ended.set(attempt, outcome);
    if (attempt === this.#suspect) this.#limitTurn(attempt, RECORD_MS);
    this.#queue.slots.release();
    this.wake();
    return true;
  }

  #lose(attempt: Attempt): void {
    if (this.#end(attempt, { kind: "released" })) attempt.abort.abort(lostError(attempt));
  }

  #contextOf(attempt: Attempt): JobContext {
    return {
      // Node creates the signal on first use, which takes longer than an empty job.
      get signal() {
        return attempt.abort.signal;
      },
      complete: async (tx) => {
        // The table may not have the attempt's outcome yet, because the transaction holds its lock.
        if (!this.#running.has(attempt)) throw lostError(attempt);
        // A function needs none of Balsa's adapters here. Knex's transaction is a function too.
        if (typeof tx === "function" && !("raw" in tx)) return await completeThrough(tx, attempt);
        const { changes } = await withTransaction(tx, async (own) => {
          checkSameDatabase("the job", this.#db.databaseName, own.databaseName);
          return await own.prepare(sql.COMPLETE).run({ attempts: encodeAttempts([attempt]) });
        });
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

  #releaseAll(reason: unknown = new BalsaError("CANCELLED", "the worker is shutting down")): void {
    for (const attempt of [...this.#running])
      if (this.#end(attempt, { kind: "released" })) attempt.abort.abort(reason);
    this.wake();
  }
}

/** Whether a maintenance statement has stayed below its limit on rows. */
function isComplete(result: { readonly changes: number } | undefined): boolean {
  return (result?.changes ?? 0) < sql.MAINTENANCE_ROWS;
}

/** Converts a stored time. Text is never due, since SQLite sorts it after all numbers. */
function timeOf(value: unknown): number {
  return typeof value === "number" || typeof value === "bigint" ? Number(value) : NEVER;
}

function inClaimOrder(a: Claimed, b: Claimed): number {
  return Number(b.priority) - Number(a.priority) || Number(a.id) - Number(b.id);
}

/** Whether the data caused the error, so that sending the same statements again would not help. */
function isRejection(error: unknown): boolean {
  return /^SQLITE_(CONSTRAINT|ERROR|MISMATCH|TOOBIG)/.test(codeOf(error));
}
