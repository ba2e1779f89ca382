/**
 * The entry point for writes and interactive transactions: checks limits, sets deadlines and queues
 * them for the writer.
 */

import { databaseOfUser } from "../../model/database-tokens.ts";
import { CATALOG, databaseNameOf, isMain, MAIN } from "../../model/databases.ts";
import type { Failure } from "../../model/errors.ts";
import { parseSettingName } from "../../model/settings.ts";
import { ANONYMOUS } from "../../model/users.ts";
import type { Engine, Readers } from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type {
  BeginCall,
  BeginSink,
  ExecuteCall,
  ExecuteSink,
  RunningTransaction,
  RunningWrite,
  SetCall,
} from "../../ports/node-service.ts";
import type { LogReader } from "../../raft/effect.ts";
import type { AdmissionControl } from "../admission.ts";
import type { NodeConfig } from "../config.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import type { ReadGate } from "../read/read-gate.ts";
import { ReadTransaction } from "../read/read-transaction.ts";
import { NO_OWNER, type WriteOwner, WriteRequest } from "../writer-driver/write-request.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import type { WriterLeader } from "../writer-driver/writer-leader.ts";
import { LockingAdvice } from "./locking-advice.ts";
import { isUnwritten } from "./lost-lock.ts";
import { PeriodicWrite } from "./periodic-write.ts";
import { RowSteps } from "./row-steps.ts";
import { StatisticsChecks } from "./statistics-checks.ts";
import { LeaderTransaction } from "./transaction.ts";

export interface WritesParts {
  readonly config: NodeConfig;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly driver: WriterDriver;
  readonly admission: AdmissionControl;
  readonly metrics: NodeMetrics;
  readonly gate: Pick<ReadGate, "admit" | "barrier">;
  readonly readers: Readers;
  /** Returns the reason why this node cannot accept writes right now, or null if it can. */
  refuseWrite(): Failure | null;
  /** Returns the reason why this node cannot serve reads right now, or null if it can. */
  refuseRead(): Failure | null;
  /** See `DatabaseRepair.handleFailure`. */
  handleFailure?(why: Failure): Failure;
  readonly engine: Pick<Engine, "catalogChangeOf" | "takeCleanups" | "writtenDatabaseOf">;
  readonly log: LogReader;
  /** See `DatabaseRepair.refuseRepair`. */
  refuseRepair(name: string): Failure | null;
}

interface SettingChange extends SetCall {
  /** See `WriteRequest.isRevocation`. */
  readonly isRevocation?: boolean;
  /** See `Setting.isDated`. */
  readonly isDated?: boolean;
}

const DAY_MS = 86_400_000;
/** The errors that are due to a write itself, rather than to a failover or a dropped database. */
const STATEMENT_FAILURE = /^(SQLITE_|LIMIT_EXCEEDED|DEADLINE_EXCEEDED|REFUSED|PROCESS_CRASHED)/;
const NO_BYTES = new Uint8Array(0);

type FailureSink = Pick<ExecuteSink, "failed">;

export class Writes {
  readonly statisticsChecks: StatisticsChecks;
  readonly #periodic: PeriodicWrite;
  readonly #advice: LockingAdvice;
  readonly #parts: WritesParts;
  readonly #leader: WriterLeader;
  /** The statement statistics leave out the node's own writes. */
  readonly #ownWrites: WriteOwner;
  readonly #clientWrites: WriteOwner;
  #nextId = 0;

  constructor(parts: WritesParts) {
    const { config, environment, driver, admission, metrics } = parts;
    this.#parts = parts;
    this.#leader = driver.leader;
    this.#advice = new LockingAdvice(parts);
    this.#ownWrites = {
      answered: ({ bytes, startedAtMs, call }, error) => {
        admission.leaveWrite(bytes, call.user);
        metrics.wrote(
          startedAtMs,
          error,
          call.action.kind === "batch" ? databaseNameOf(call) : null,
        );
      },
      cancelled: (request, error) => this.#leader.cancel(request, error),
      disconnected: (request) => this.#leader.disconnected(request),
    };
    this.#clientWrites = {
      ...this.#ownWrites,
      answered: (request, error) => {
        this.#ownWrites.answered(request, error);
        if (request.call.action.kind === "batch") this.#record(request, error);
      },
    };
    const write = (call: ExecuteCall) => this.#executeOwn(call);
    this.#periodic = new PeriodicWrite({ config, environment, write });
    this.statisticsChecks = new StatisticsChecks(environment, (...args) => this.followUp(...args));
  }

  /** Makes the leader's own writes. Must be called periodically. */
  sweep(): void {
    this.statisticsChecks.sweep(() => this.#parts.refuseWrite() === null);
    this.#periodic.sweep();
    for (const cleanup of this.#parts.engine.takeCleanups?.() ?? []) this.followUp(...cleanup);
  }

  /**
   * Queues a batch that the writer has asked for, ahead of any write that is sent after the current
   * response.
   */
  followUp(database: string, batch: Uint8Array): void {
    const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0, timeoutMs: 0 };
    const action = { kind: "batch", batch } as const;
    const failed = ({ code, message: reason }: Failure) => {
      if (!STATEMENT_FAILURE.test(code)) return;
      const what = "background maintenance failed, such as a refresh of the planner's statistics";
      this.#parts.logger.warn({ database, code, reason }, what);
    };
    this.#executeOwn({ ...numbers, action, user: ANONYMOUS, writeOptions: { database } }, failed);
  }

  /** Executes a write of the node itself, and ignores its result. */
  #executeOwn(call: ExecuteCall, failed: ExecuteSink["failed"] = () => {}): void {
    if (this.#parts.refuseWrite() === null)
      this.execute(call, { done() {}, failed }, this.#ownWrites);
  }

  execute(call: ExecuteCall, sink: ExecuteSink, owner = this.#clientWrites): RunningWrite {
    const deadlineAtMs = this.#deadlineAtMs(call.timeoutMs);
    const joined =
      this.#leader.joinableIn(databaseNameOf(call))?.join(call, deadlineAtMs, sink) ?? null;
    if (joined !== null) return joined;
    const rejected = this.#rejectBlocked(call, sink);
    if (rejected !== null) return rejected;
    const { admission, environment, metrics, refuseWrite } = this.#parts;
    const request = new WriteRequest(this.#newId(), call, deadlineAtMs, sink, owner);
    request.startedAtMs = metrics.nowMs();
    const overload = admission.enterWrite(request.bytes, call.user);
    const refusal = refuseWrite() ?? overload ?? this.#routeCatalogChange(request);
    if (refusal === null) this.#leader.submit(request);
    else environment.defer(() => request.fail(refusal));
    return request;
  }

  /** Adds an answered write or step to the statistics. See `StatementRecorder.record`. */
  #record(request: WriteRequest, failure: Failure | null): string | null {
    const { metrics } = this.#parts;
    const { call, database, cost, startedAtMs } = request;
    if (failure !== null) this.#leader.activity.measureRunning(request);
    const bytes = "batch" in call.action ? call.action.batch : NO_BYTES;
    const durationMs = metrics.nowMs() - startedAtMs;
    const finished = { kind: "batch", bytes, database, cost, durationMs, failure } as const;
    return metrics.statements?.record(finished) ?? null;
  }

  /**
   * Rejects a request without counting it, if too many are already waiting for a transaction.
   * @returns the handle of the rejected request, or null if it may be queued
   */
  #rejectBlocked(call: ExecuteCall | BeginCall, sink: FailureSink): RunningTransaction | null {
    const { admission, environment, metrics } = this.#parts;
    const full = this.#leader.isLocked(databaseNameOf(call)) ? admission.halfFull(call.user) : null;
    if (full === null) return null;
    metrics.answered("write", full);
    const reject = (each: FailureSink): RunningTransaction => {
      environment.defer(() => each.failed(full));
      return { cancel() {}, keepAlive() {}, step: (_step, stepSink) => reject(stepSink) };
    };
    return reject(sink);
  }

  /**
   * Makes a change to the catalog wait for the lock of the database that it concerns.
   * @returns why it is refused, or null
   */
  #routeCatalogChange(request: WriteRequest): Failure | null {
    const { action, user, session } = request.call;
    const isForCatalog =
      request.database === CATALOG || (request.database === MAIN && session === 0);
    // The writer denies a token for one database, which must learn nothing about the others.
    if (!isForCatalog || action.kind !== "batch" || databaseOfUser(user) !== null) return null;
    const change = this.#parts.engine.catalogChangeOf(action.batch);
    if (change === null) return null;
    request.database = change.name;
    request.isUrgent = true;
    return change.verb === "repair" ? this.#parts.refuseRepair(change.name) : null;
  }

  /**
   * Changes a setting, and responds once this node has applied it. The caller must have checked
   * that this node is the leader.
   */
  set(change: SettingChange, sink: ExecuteSink): void {
    const { name: fullName, value, timeoutMs, user, token, isRevocation = false } = change;
    const { database, name } = parseSettingName(fullName);
    const writeOptions = isMain(database) ? undefined : { database };
    const noSession = { session: 0, sequence: 0, acknowledgedThrough: 0 };
    const setting = { name, value, ...(change.isDated === true && { isDated: true }) };
    const action = { kind: "setting", setting } as const;
    const call = { ...noSession, action, timeoutMs, user, token, writeOptions };
    const deadlineAtMs = this.#deadlineAtMs(timeoutMs);
    const done = (result: Uint8Array, index: number) => {
      // The change is committed, so it has succeeded even if this node cannot apply it.
      const respond = () => sink.done(result, index);
      const waiter = { admit: respond, refuse: respond, deadlineAtMs, cancelled: false };
      this.#parts.gate.admit({ consistency: "session", atLeast: index, maxStalenessMs: 0 }, waiter);
    };
    const failed = (why: Failure) => sink.failed(why);
    const request = new WriteRequest(this.#newId(), call, deadlineAtMs, { done, failed }, NO_OWNER);
    request.isRevocation = isRevocation;
    request.startedAtMs = this.#parts.metrics.nowMs();
    this.#leader.submit(request);
  }

  begin(call: BeginCall, sink: BeginSink): RunningTransaction {
    if (call.readOnly) return this.#beginReadOnly(call, sink);
    // A replay may be waiting for its own earlier attempt, which it ends.
    const rejected = call.isReplay === true ? null : this.#rejectBlocked(call, sink);
    if (rejected !== null) return rejected;
    const { config, environment, admission, gate, metrics, refuseWrite } = this.#parts;
    const longMs = call.writeOptions?.longRunning === true ? Math.min(call.totalMs, DAY_MS) : 0;
    const nextId = () => this.#newId();
    const locksRows = call.locksRows === true && call.writeOptions?.foreignKeys !== false;
    const fellBack = (name: string) => this.#advice.fellBack(name);
    const rows = locksRows ? new RowSteps(this.#leader, nextId, fellBack) : null;
    const database = databaseNameOf(call);
    if (rows === null && this.#leader.isLocked(database)) this.#advice.waited(database);
    const transaction: LeaderTransaction = new LeaderTransaction(
      call,
      this.#deadlineAtMs(call.timeoutMs),
      sink,
      {
        id: config.id,
        environment,
        leader: rows ?? this.#leader,
        admission,
        gate,
        metrics,
        idleMs: capped(call.idleMs, config.transactionIdleMs),
        totalMs: Math.max(capped(call.totalMs, config.transactionTotalMs), longMs),
        bytesMax: config.limits.transactionBytes,
        writeDeadlineMs: Math.max(config.writeDeadlineMs, longMs),
        nextId,
        lastProposed: () => this.#leader.lastProposed,
        isUnwritten: (gap) => isUnwritten(this.#parts.log, this.#parts.engine, gap),
        record: (request, error) => this.#record(request, error),
        blockingMs: (idleMs): number =>
          this.#leader.activity.blocking.blockingMs(transaction, idleMs, false),
        ended: () => rows?.ended(),
      },
    );
    transaction.start(refuseWrite());
    return transaction;
  }

  #beginReadOnly(call: BeginCall, sink: BeginSink): RunningTransaction {
    const { config, environment, driver, admission, metrics, gate, readers } = this.#parts;
    const { readDeadlineMs } = config;
    const timeoutMs = call.timeoutMs > 0 ? call.timeoutMs : readDeadlineMs;
    const deadlineAtMs = environment.monotonicMs() + timeoutMs;
    const explaining: BeginSink = {
      opened: (...args) => sink.opened(...args),
      failed: (why) => sink.failed(this.#parts.handleFailure?.(why) ?? why),
    };
    const transaction = new ReadTransaction(deadlineAtMs, explaining, {
      id: config.id,
      environment,
      user: call.user,
      database: call.writeOptions?.database,
      databaseToken: databaseOfUser(call.user) === null ? undefined : call.token,
      clientAddress: call.clientAddress,
      readers,
      driver,
      admission,
      metrics,
      idleMs: capped(call.idleMs, config.transactionIdleMs),
      totalMs: capped(call.totalMs, config.transactionTotalMs),
      readDeadlineMs,
    });
    const overload = transaction.enter();
    const refusal = this.#parts.refuseRead() ?? overload;
    const query = { ...call, statement: new Uint8Array(0), timeoutMs, window: 1 };
    if (refusal === null) gate.admit(query, transaction);
    else environment.defer(() => transaction.refuse(refusal));
    return transaction;
  }

  #newId(): number {
    this.#nextId += 1;
    return this.#nextId;
  }

  #deadlineAtMs(timeoutMs: number): number {
    const nowMs = this.#parts.metrics.nowMs();
    return nowMs + (timeoutMs > 0 ? timeoutMs : this.#parts.config.writeDeadlineMs);
  }
}

/** Caps a requested duration at `max`. A value of zero selects the maximum. */
function capped(requested: number, max: number): number {
  return requested > 0 ? Math.min(requested, max) : max;
}
