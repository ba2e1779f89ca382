/**
 * One file of the state machine, which is a database or the catalog: its connection, sessions and
 * settings.
 *
 * A write depends on one database and changes only that database, so its file can be committed and
 * recovered on its own. state-machine.ts decides when to commit, and in which order.
 */

import { CATALOG } from "../../../model/databases.ts";
import { BalsaError, failure, toFailure } from "../../../model/errors.ts";
import { ENTRY_BYTES_MAX, entryTooLarge, type Limits } from "../../../model/limits.ts";
import {
  AUTO_ANALYZE,
  type ClusterSettings,
  isOfDatabase,
  isSwitchOn,
  LIBSQL_KEYS,
  type Setting,
} from "../../../model/settings.ts";
import {
  batchBytes,
  isStep,
  type RowsAction,
  type WriteAction,
  withoutForeignKeys,
} from "../../../model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome, Verdict } from "../../../ports/engine.ts";
import type { Entry, EntryId } from "../../../raft/entry.ts";
import { messageOf } from "../../../std/error-message.ts";
import { invariant, unreachable } from "../../../std/invariant.ts";
import { upgradeAdvice } from "../../../std/upgrade-advice.ts";
import { decodeCatalogChange, isCatalogChange } from "../../../wire/catalog-codec.ts";
import { NO_BYTES } from "../../../wire/codec.ts";
import { OpenSessionResponseCodec } from "../../../wire/generated/codecs.ts";
import type {
  CatalogAction,
  CatalogChange,
  Command,
  FailedStatement,
  WriteContext,
} from "../../../wire/generated/messages.ts";
import {
  commitTimeOf,
  decodeCommand,
  encodeCommand,
  type LoggedAction,
  partCountOf,
} from "../../../wire/log-codec.ts";
import {
  callNotAlone,
  containsCall,
  decodeCall,
  isCall,
  type ProcedureCall,
} from "../../../wire/procedure-codec.ts";
import { bulkChangesOf, NOT_APPLIED, SETTING_DONE } from "../../../wire/result-codec.ts";
import { type BoundBatch, decodeBatch } from "../../../wire/statement-codec.ts";
import { EngineFault, orCorruption, toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import { localTime } from "../../shared/sqlite/local-time.ts";
import { checkRequest, UNBOUNDED } from "../../shared/statement/request-limits.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import { digestOfSetting } from "../../shared/tables/cluster-settings.ts";
import type { StoredMeta } from "../../shared/tables/meta-table.ts";
import { TokenTable } from "../../shared/tables/token-table.ts";
import { NO_SEED } from "../determinism/deterministic-functions.ts";
import type { RowLocks } from "../locks/row-locks.ts";
import { findProcedure, type LoadedProcedures } from "../procedure/procedure-module.ts";
import { loggedBatch } from "../request/logged-batch.ts";
import { type Done, describe, type RequestOutcome } from "../request/request-outcome.ts";
import { AUTOMATIC_OPTIMIZE, OPTIMIZE, optimizeKindOf } from "../request/statistics-demand.ts";
import {
  decodeHistory,
  type InterruptedTransaction,
  type UncommittedWrites,
} from "../transaction/held-transaction.ts";
import type { StepOutcome } from "../transaction/step-recorder.ts";
import { ChainJoiner, indexBefore, stepsOf, type WholeEntry } from "./chain-joiner.ts";
import {
  commandOf,
  createdMsOf,
  type Difference,
  lastNowOf,
  needsOwnTransaction,
  undecodableBatch,
  unknownEntry,
} from "./commands.ts";
import { isFinal, OVERTAKEN, type SessionLimits } from "./sessions.ts";
import { SpaceReclaimer } from "./space-reclaimer.ts";
import { WriterConnection, type WriterConnectionOptions } from "./writer-connection.ts";

/** What a database needs from the state machine in order to execute a job on the leader. */
export interface LeaderParts {
  procedures(): LoadedProcedures;
  /** Returns the current log time, which advances while the job runs. */
  nowMs(): number;
  /** Returns for how long the job has run. */
  elapsedMs(): number;
  /** Returns the description of the engine if the next SQL entry must record it. */
  takeEngine(): string | undefined;
}

export interface ReplicatedDatabaseParts {
  readonly leader: LeaderParts;
  /** The database's id. It is absent for the catalog. */
  readonly id?: number;
  /**
   * Called before an entry is applied, with the time that it took on its leader, and with zeros
   * afterward.
   */
  readonly applying?: ((index: number, id: number, leaderMs: number) => void) | undefined;
  /** Returns the databases. It is present only for the catalog. */
  named?(): {
    plan(change: CatalogChange, context: WriteContext): CatalogAction | null;
    change(action: CatalogAction, timeMs: number): void;
    apply(action: CatalogAction, timeMs: number): string | null;
  };
}

/** Actions that change a database. */
export type DatabaseAction = Exclude<
  LoggedAction,
  { readonly kind: "verdict" | "content" | "part" }
>;

/** The effect of an entry on this node. */
type Effect = Pick<Done, "digest" | "wrote"> & { readonly result: Uint8Array };

/** Maximum length of a mismatch's `detail`, which nodes compare. */
const DETAIL_MAX = 500;
/** A refresh of the statistics logs the result of its request, which must therefore be small. */
const OPTIMIZE_RESULT_BYTES_MAX = 1024;
/** A shorter write does not log how long it has run, which keeps its entry small. */
const LOGGED_RUN_MS_MIN = 100;
const NONE_FAILED: readonly FailedStatement[] = [];
/**
 * The response to a request that begins a transaction with a sequence number that has already been
 * used.
 */
const ALREADY_ENDED: ExecuteOutcome = {
  kind: "failure",
  failure: failure(
    "SEQUENCE_EXPIRED",
    "this request is a late duplicate: the transaction with this sequence number has already ended",
    "unknown",
  ),
};

const SETTING_LENGTH_MAX = 512;
const SETTING_TOO_LONG: ExecuteOutcome = {
  kind: "failure",
  failure: failure(
    "INVALID_ARGUMENT",
    `a setting's name and value can have at most ${SETTING_LENGTH_MAX} characters together`,
  ),
};

const NO_SQL: ExecuteOutcome = {
  kind: "failure",
  failure: failure("REFUSED", `"${CATALOG}" stands for the list of databases, and runs no SQL`),
};

/** Throws EngineFault if the file or the host fails. The instance must not be used after that. */
export class ReplicatedDatabase {
  readonly connection: WriterConnection;
  /** Only the catalog has tokens. */
  readonly tokens: TokenTable;
  /** Null for main and the catalog. */
  readonly #reclaimer: SpaceReclaimer | null;
  readonly #limits: Limits;
  readonly #sessionLimits: SessionLimits;
  readonly #parts: ReplicatedDatabaseParts;
  /** The last entry before the file's last commit. */
  applied: EntryId = { index: 0, term: 0 };
  /** The log time of the last entry. */
  timeMs = 0;
  /** The last verdict under which the file has applied entries. */
  settled: Verdict | null = null;
  /** The encoded commands in the open transaction that this node has executed as leader. */
  proposals: Uint8Array[] = [];
  /**
   * How long the steps of the interactive transaction have run, or undefined if none is open or
   * that is not measured.
   */
  runMs: number | undefined;
  #nextSession = 1;
  #isBegun = false;
  /** The reason that the open transaction was lost, or null if it is intact. */
  #broken: string | null = null;

  /** Opens the file. Call `load` next. */
  constructor(options: WriterConnectionOptions, parts: ReplicatedDatabaseParts) {
    const isNamed = parts.id !== undefined && !options.isResident;
    const isIncremental = isNamed && options.autoVacuum !== "full";
    this.connection = new WriterConnection(
      isIncremental ? { ...options, autoVacuum: "incremental" } : options,
    );
    this.#reclaimer = isNamed ? new SpaceReclaimer(this.connection) : null;
    const { database, settings } = this.connection;
    this.tokens = new TokenTable({ database, settings, begin: () => this.begin() });
    this.#limits = options.limits;
    this.#sessionLimits = options.sessionLimits;
    this.#parts = parts;
  }

  /** Reads the committed state, discarding the state in memory. */
  load(): StoredMeta {
    const { meta, settings, functions, sessions } = this.connection;
    const stored = meta.read();
    settings.load(stored.settings);
    this.applied = stored.applied;
    this.timeMs = stored.timeMs;
    this.settled = stored.settled;
    functions.latestNowMs = stored.timeMs;
    this.#nextSession = stored.nextSession;
    sessions.load(stored.applied.index);
    this.connection.requests.statistics.opened(stored.applied.index);
    this.#isBegun = false;
    return stored;
  }

  /** The database's id, or undefined for the catalog. */
  get id(): number | undefined {
    return this.#parts.id;
  }

  /** The settings in the open transaction. */
  get settings(): ClusterSettings {
    return this.connection.settings.current;
  }

  get hasProposals(): boolean {
    return this.proposals.length > 0;
  }

  /** Whether an interactive transaction is open. */
  get isHeld(): boolean {
    return this.connection.held.isOpen;
  }

  // --- the SQLite transaction --------------------------------------------------------------------

  /** Begins a transaction unless one is open. */
  begin(): void {
    const { requests, database, meta } = this.connection;
    if (this.#broken !== null) throw new EngineFault(`the transaction was lost: ${this.#broken}`);
    if (requests.isOpen || database.inTransaction) return;
    // If SQLite had ended the transaction, the state in memory would be wrong.
    invariant(!this.#isBegun, "a transaction must stay open until it is committed");
    meta.begin(this.applied.index);
    this.#isBegun = true;
  }

  /**
   * Commits the executed and applied entries. They must all be in the log, which ends at `last`.
   */
  commit(last: EntryId): void {
    const { requests, space, sessions, meta, settings } = this.connection;
    this.begin();
    sessions.logged(last.index);
    requests.transactionEnded();
    space.mode = "measure";
    space.beforeCommit();
    sessions.flush();
    const state = { applied: last, timeMs: this.timeMs, nextSession: this.#nextSession };
    meta.commit(state, settings.unsaved());
    settings.committed();
    sessions.committed();
    settings.resumeKeys();
    this.applied = last;
    this.proposals = [];
    this.#isBegun = false;
    this.#reclaimer?.committed();
  }

  /**
   * Rolls back the open transaction, if any. The state in memory is outdated until `load` is
   * called.
   */
  rollback(): void {
    const { requests, database, settings } = this.connection;
    requests.transactionEnded();
    if (database.inTransaction) database.exec("ROLLBACK");
    settings.resumeKeys();
  }

  /** Reruns an interactive transaction that was interrupted by a commit. */
  resume(interrupted: InterruptedTransaction): void {
    this.begin();
    this.connection.space.mode = "enforce";
    this.connection.requests.quota.clear();
    localTime.refuse(interrupted.context.writeOptions?.outsideUtc === true);
    this.connection.held.resume(interrupted);
  }

  /**
   * Repeats the steps of an interactive transaction that another connection has begun.
   * @returns false if they have other effects now
   */
  takeOver(history: Uint8Array): boolean {
    const mark = decodeHistory(history);
    this.connection.space.mode = "enforce";
    this.connection.requests.quota.startWrite();
    this.#beginFor(mark.context, true);
    return this.connection.held.takeOver(mark);
  }

  /**
   * Executes the proposals of an earlier connection again.
   * @throws EngineFault if one has other effects now
   */
  reexecute(proposals: readonly Uint8Array[]): void {
    // Index 0 marks a result as not yet logged.
    const entries = proposals.map(
      (payload): Entry => ({ index: 0, term: 0, kind: "command", payload }),
    );
    for (const entry of new ChainJoiner().commands(entries)) {
      const command = decodeCommand(entry.payload);
      const difference = this.apply(entry, command, command.action as DatabaseAction);
      if (difference !== null)
        throw new EngineFault(`a write cannot be repeated: ${difference.mismatch.detail}`);
    }
    this.proposals.push(...proposals);
  }

  /** Stores the verdict in the open transaction. */
  setVerdict(verdict: Verdict): void {
    this.begin();
    this.connection.meta.setVerdict(verdict);
    this.settled = verdict;
  }

  /**
   * Does nothing while a transaction is open.
   * @throws FileChanged if another program has written to the file
   */
  detectChange(): void {
    const { database, wal, meta } = this.connection;
    // When the disk is full, SQLite discards its cache, which changes the data version just like an
    // external write.
    if (database.inTransaction || this.#broken !== null) return;
    wal.checkSameFiles();
    meta.checkUnchanged();
    this.#reclaimer?.run();
  }

  /** Rolls back an open transaction, checkpoints, and closes the file. */
  close(): void {
    if (!this.connection.database.open) return;
    this.rollback();
    this.connection.database.close();
  }

  // --- executing requests on the leader ----------------------------------------------------------

  /**
   * Executes a job, beginning a transaction if none is open.
   * @param context the job, with a log time that does not precede any earlier entry
   * @param isEarly whether a step of a transaction would delay the COMMIT of writes to other
   *   databases
   * @param locks undefined unless the database has a transaction that locks rows, or a waiter
   */
  execute(context: ExecuteJob, isEarly: boolean, locks?: RowLocks): ExecuteOutcome {
    const { action } = context;
    this.connection.space.mode = action.kind === "setting" ? "measure" : "enforce";
    if (!isStep(action)) this.connection.requests.quota.startWrite();
    if (action.kind === "setting") {
      if (this.#parts.id === undefined || isOfDatabase(action.setting.name))
        return this.#set(context, action.setting);
      const message =
        "this setting applies to the whole cluster: change it without naming a database";
      return { kind: "failure", failure: failure("REFUSED", message) };
    }
    if (this.#parts.id === undefined && runsSql(action)) return NO_SQL;
    const { held } = this.connection;
    const blocked = action.kind === "begin" && locks?.admitHolder(context.lockOwner ?? context.id);
    if (blocked) return blocked;
    const isFirst = action.kind === "batch" || action.kind === "begin" || action.kind === "rows";
    this.#beginFor(context, isFirst);
    const uncommitted = this.hasProposals ? "here" : isEarly ? "elsewhere" : "none";
    switch (action.kind) {
      case "batch":
        return (
          this.#deduplicate(context) ??
          this.#endTurn(context, this.#executeBatch(context, action.batch, locks))
        );
      case "openSession":
        return this.#proposeSession(context);
      case "begin":
        return this.#beginTransaction(context, action.batch, uncommitted, locks);
      case "rows":
        invariant(locks !== undefined, "a transaction that locks rows has a lock table");
        return this.#stepWithRowLocks(context, action, locks);
      case "resolveTransaction":
        return this.#deduplicate(context) ?? this.#resolveTransaction(context);
      default: {
        const step =
          locks !== undefined && action.kind === "run"
            ? { ...action, batch: locks.avoidReserved(this.connection, action.batch) }
            : action;
        const outcome = this.#finishStep(held.continue(step, context.timeMs, uncommitted));
        return held.isOpen ? outcome : this.#endTurn(context, outcome);
      }
    }
  }

  /** @param isFirst false for the later steps of an interactive transaction */
  #beginFor({ writeOptions, user }: WriteContext, isFirst: boolean): void {
    const { settings, requests } = this.connection;
    if (isFirst && writeOptions?.foreignKeys === false) settings.suspendKeys();
    if (isFirst) requests.validateFor(user, this.hasProposals);
    localTime.refuse(writeOptions?.outsideUtc === true);
    this.begin();
  }

  /**
   * Lets the session's next write run if this one has no entry, and its client will not resend it.
   */
  #endTurn(context: WriteContext, outcome: ExecuteOutcome): ExecuteOutcome {
    if (outcome.kind === "answer" || (outcome.kind === "failure" && isFinal(outcome.failure)))
      this.connection.sessions.endUnlogged(context);
    return outcome;
  }

  /** Discards the effects of a write that would take effect after a later one of its session. */
  #discardOvertaken(): ExecuteOutcome {
    this.#broken = OVERTAKEN.message;
    return { kind: "broken", failure: OVERTAKEN };
  }

  #executeBatch(context: ExecuteJob, given: Uint8Array, locks?: RowLocks): ExecuteOutcome {
    if (isCall(given)) return this.#executeCall(context, given, locks);
    if (isCatalogChange(given)) return this.#changeCatalog(context, given);
    const batch = locks === undefined ? given : locks.admit(this.connection, context.id, given);
    if ("kind" in batch) return batch;
    const outcome = this.#runBatch(context, batch, this.#limits, null);
    if (outcome.kind === "broken") {
      this.#broken = outcome.failure.message;
      return { kind: "broken", failure: outcome.failure };
    }
    if (outcome.kind === "failure") {
      if (outcome.retry === "needsSteps")
        return this.#finishStep(this.connection.refresher.runDeletion(context, batch));
      if (outcome.retry !== undefined) return { kind: outcome.retry };
      return { kind: "failure", failure: outcome.failure };
    }
    const { result, digest, wrote, failed = NONE_FAILED, libsqlKeys, executed } = outcome;
    if (libsqlKeys !== undefined) {
      return this.#set(context, { name: LIBSQL_KEYS + context.user, value: libsqlKeys });
    }
    if (!wrote) return this.#optimize(context, outcome) ?? { kind: "answer", result, index: 0 };
    if (this.connection.sessions.isOvertaken(context)) return this.#discardOvertaken();
    const [logged, changes] = [loggedBatch(batch, executed), bulkChangesOf(result)];
    const action: LoggedAction = { kind: "batch", batch: logged, failed, changes };
    return this.#propose(this.#executedCommand(context, digest, action), result);
  }

  /** Completes a batch that has not written. Returns null unless it has statistics to refresh. */
  #optimize(context: ExecuteJob, { result, executed }: Done): ExecuteOutcome | null {
    const kinds = executed?.steps.map((step) => step && optimizeKindOf(step.classified)) ?? [];
    const isAutomatic = !kinds.includes("explicit");
    const isOn = kinds.includes("automatic") && isSwitchOn(this.settings, AUTO_ANALYZE);
    if ((isAutomatic && !isOn) || result.length > OPTIMIZE_RESULT_BYTES_MAX) return null;
    this.connection.requests.statistics.isRequested = false;
    const outcome = statementMeter.ignore(() =>
      this.connection.refresher.run(context, Buffer.from(result), isAutomatic),
    );
    return outcome && this.#finishStep(outcome);
  }

  #executeCall(context: ExecuteJob, batch: Uint8Array, locks?: RowLocks): ExecuteOutcome {
    let call: ProcedureCall;
    try {
      call = decodeCall(batch);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    const found = findProcedure(this.#parts.leader.procedures(), call.name);
    if (typeof found !== "function") return { kind: "failure", failure: found };
    const run = (admit?: (batch: Uint8Array) => Uint8Array) =>
      this.connection.procedure.run(context, call, found, admit);
    return this.#finishStep(locks?.call(this.connection, context.id, run) ?? run());
  }

  #changeCatalog(context: WriteContext, batch: Uint8Array): ExecuteOutcome {
    const named = this.#parts.named?.();
    let action: CatalogAction | null;
    try {
      if (named === undefined)
        throw new BalsaError(
          "REFUSED",
          `databases are created and dropped through the database "${CATALOG}"`,
        );
      action = named.plan(decodeCatalogChange(batch), context);
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    if (action === null) return { kind: "answer", result: SETTING_DONE, index: 0 };
    named.change(action, context.timeMs);
    const command = commandOf(context, 0, { kind: "catalog", ...action });
    return this.#propose(command, SETTING_DONE);
  }

  /** Builds the log entry for SQL that was just executed. */
  #executedCommand(context: WriteContext, digest: number, action: LoggedAction): Command {
    const seed = this.connection.functions.logRequest(context.timeMs);
    const endMs = Math.max(this.#parts.leader.nowMs(), lastNowOf(context.timeMs, action));
    const commitMs = endMs > context.timeMs ? endMs : undefined;
    // The entry must record that foreign keys were off even if an earlier request turned them off.
    const logged = this.connection.settings.areKeysSuspended
      ? { ...context, writeOptions: withoutForeignKeys(context.writeOptions) }
      : context;
    const command = commandOf(logged, digest, action, seed, commitMs);
    if (this.connection.requests.quota.hasTokenChangedSchema)
      Object.assign(command, { untrusted: true });
    // The commit time also includes the time for which the job has waited.
    const runMs = (this.runMs ?? 0) + (commitMs === undefined ? 0 : this.#parts.leader.elapsedMs());
    if (this.runMs !== undefined || runMs >= LOGGED_RUN_MS_MIN)
      Object.assign(command, { runMs: Math.ceil(runMs) });
    const engine = this.#parts.leader.takeEngine();
    return engine === undefined ? command : { ...command, engine };
  }

  /**
   * Changes a setting. Pragma settings are changed between transactions and apply from the next
   * transaction on.
   */
  #set(context: WriteContext, setting: Setting): ExecuteOutcome {
    if (setting.name.length + setting.value.length > SETTING_LENGTH_MAX) return SETTING_TOO_LONG;
    const store = this.#storeOf(setting);
    if (store.has(setting)) return { kind: "answer", result: SETTING_DONE, index: 0 };
    const problem = store.set(setting, createdMsOf(setting, context));
    if (problem instanceof BalsaError) return { kind: "failure", failure: toFailure(problem) };
    if (problem !== null) return { kind: "failure", failure: failure("REFUSED", problem) };
    this.begin();
    const command = commandOf(context, digestOfSetting(setting), { kind: "setting", setting });
    return this.#propose(command, SETTING_DONE);
  }

  #storeOf(setting: Setting) {
    return this.tokens.handles(setting) ? this.tokens : this.connection.settings;
  }

  #encode(command: Command): Buffer {
    const { id } = this.#parts;
    // The command is extended in place, because a spread is slow.
    if (id !== undefined) Object.assign(command, { database: id });
    const payload = encodeCommand(command);
    this.proposals.push(payload);
    return payload;
  }

  #propose(command: Command, result: Uint8Array): ExecuteOutcome {
    const payload = this.#encode(command);
    if (payload.length > ENTRY_BYTES_MAX) {
      // The write has left its savepoint, so only a new connection can undo it.
      const tooLarge = toFailure(entryTooLarge(payload.length));
      this.#broken = tooLarge.message;
      return { kind: "broken", failure: tooLarge };
    }
    this.timeMs = commitTimeOf(command);
    const nowMs = lastNowOf(command.timeMs, command.action);
    if (nowMs > command.timeMs) this.connection.functions.latestNowMs = nowMs;
    if (command.session !== 0) this.connection.sessions.remember(command, result, 0);
    const { merges, statistics } = this.connection.requests;
    const followUp = merges.takeDue() ?? (statistics.takeRequest() ? OPTIMIZE : null);
    const proposal = { kind: "proposal", payload, result } as const;
    if (followUp !== null) Object.assign(proposal, { followUp });
    if (statistics.takeDue() && isSwitchOn(this.settings, AUTO_ANALYZE))
      Object.assign(proposal, { statisticsCheck: AUTOMATIC_OPTIMIZE });
    return proposal;
  }

  /**
   * Returns the response for a duplicate write or a write that fails the session checks, or null if
   * the write must be executed.
   */
  #deduplicate(context: WriteContext): ExecuteOutcome | null {
    invariant(!this.connection.held.isOpen, "writes must wait for the open transaction");
    if (context.session === 0) return null;
    try {
      const known = this.connection.sessions.admit(context);
      return known && { kind: "answer", result: known.result, index: known.index };
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
  }

  /**
   * On a follower, `expected` lists the statements that failed on the leader. On the leader, it is
   * null.
   */
  #runBatch(
    context: WriteContext,
    encoded: Uint8Array,
    limits: Limits,
    expected: readonly FailedStatement[] | null,
  ): RequestOutcome {
    this.connection.functions.beginRequest(context.timeMs, context.seed);
    const resultBytesMax = this.#resultBytesMax(context.session, limits);
    const fast = this.connection.requests.runFast(encoded, limits, resultBytesMax);
    if (fast !== null) return fast;
    const bounds = { limits, resultBytesMax };
    const { length } = encoded;
    let batch: BoundBatch;
    try {
      batch = decodeBatch(encoded, limits);
      if (expected === null && containsCall(encoded)) throw callNotAlone();
      if (batch.onError === "continue") checkRequest(batch, length, limits);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0), guarded: false };
    }
    if (batch.onError === "stop") return this.connection.requests.run(batch, length, bounds);
    return this.connection.continuingBatch.run(batch, length, bounds, expected);
  }

  #resultBytesMax(session: number, { resultBytes }: Limits): number {
    const { rememberedBytes } = this.#sessionLimits;
    return session === 0 ? resultBytes : Math.min(resultBytes, rememberedBytes);
  }

  #beginTransaction(
    context: ExecuteJob,
    batch: Uint8Array,
    uncommitted: UncommittedWrites,
    locks?: RowLocks,
  ): ExecuteOutcome {
    const refusal = this.#refuseEnded(context);
    if (refusal !== null) return refusal;
    if (locks === undefined || context.lockOwner === undefined)
      return this.#finishStep(this.connection.held.begin(context, batch, uncommitted));
    if (uncommitted === "here") return { kind: "needsCommit" };
    return this.#finishStep(locks.escalate(this.connection, context));
  }

  #stepWithRowLocks(context: ExecuteJob, action: RowsAction, locks: RowLocks): ExecuteOutcome {
    // Between two steps, a lookup of the outcome may have excluded the commit.
    return (
      this.#refuseEnded(context) ?? this.#finishStep(locks.step(this.connection, context, action))
    );
  }

  /** Returns null if a transaction with this session and sequence number may still commit. */
  #refuseEnded(context: WriteContext): ExecuteOutcome | null {
    const known = this.#deduplicate(context);
    return known?.kind === "answer" ? ALREADY_ENDED : known;
  }

  /**
   * Logs an entry that makes every node reject a late commit. The transaction has no stored result,
   * so it cannot have committed.
   */
  #resolveTransaction(context: WriteContext): ExecuteOutcome {
    if (context.session === 0) {
      const message = "only the outcome of a write with a session can be requested";
      const failure = toStatementFailure(new BalsaError("INVALID_ARGUMENT", message), 0);
      return { kind: "failure", failure };
    }
    return this.#propose(commandOf(context, 0, { kind: "resolveTransaction" }), NOT_APPLIED);
  }

  #finishStep(outcome: StepOutcome): ExecuteOutcome {
    if (outcome.kind === "broken") this.#broken = outcome.failure.message;
    if (outcome.kind !== "committed") return outcome;
    const { context, digest, transaction, parts } = outcome;
    // A resent procedure call is logged even if it only reads.
    const isOvertaken =
      this.connection.sessions.isOvertaken(context) &&
      (parts.length > 0 || transaction.steps.some(({ batch }) => batch.length > 0));
    if (isOvertaken) return this.#discardOvertaken();
    // Other nodes need the result only to store it in the session.
    const result = context.session === 0 ? NO_BYTES : transaction.result;
    const action: LoggedAction = { kind: "transaction", ...transaction, result };
    const command = this.#executedCommand(context, digest, action);
    if (parts.length === 0) return this.#propose(command, transaction.result);
    this.proposals.push(...parts);
    const proposal = this.#propose(command, transaction.result);
    // The steps in the parts may have read a later time than the others.
    this.connection.functions.latestNowMs = this.timeMs;
    return proposal.kind === "proposal" ? { ...proposal, parts } : proposal;
  }

  #proposeSession(context: WriteContext): ExecuteOutcome {
    const seed = this.#nextSession === 1 ? context.seed : NO_SEED;
    const { result, digest } = this.#openSession(context);
    const payload = this.#encode(commandOf(context, digest, { kind: "openSession" }, seed));
    return { kind: "proposal", payload, result };
  }

  #openSession(context: WriteContext): { readonly result: Buffer; readonly digest: number } {
    const { timeMs, seed, user } = context;
    // The first ID is random, because clients of an earlier cluster at the same addresses may still
    // be using their IDs.
    const id =
      this.#nextSession === 1
        ? 1 + (Buffer.concat([seed], 4).readUInt32LE() >>> 2)
        : this.#nextSession;
    this.#nextSession = id + 1;
    this.timeMs = timeMs;
    this.connection.sessions.open(id, timeMs, user);
    // The node fills in the index, which is not known yet.
    return { result: OpenSessionResponseCodec.encode({ session: id, index: 0 }), digest: id >>> 0 };
  }

  // --- applying entries --------------------------------------------------------------------------

  /**
   * Applies an entry, beginning a transaction if none is open. If `needsOwnTransaction(command)`,
   * none may be open.
   * @returns null if the entry had the same effects as on the leader
   */
  apply(entry: WholeEntry, command: Command, action: DatabaseAction): Difference | null {
    const { settings, requests } = this.connection;
    const { index } = entry;
    const { session, timeMs, digest } = command;
    requests.skipValidation();
    localTime.refuse(false);
    this.connection.space.mode = "measure";
    if (command.writeOptions?.foreignKeys === false) settings.suspendKeys();
    const problem =
      action.kind === "setting"
        ? this.#storeOf(action.setting).set(action.setting, createdMsOf(action.setting, command))
        : null;
    if (problem !== null) return unknownEntry(entry, upgradeAdvice(messageOf(problem)));
    this.begin();
    const differs = (found: number, words: string, result?: Uint8Array): Difference => ({
      mismatch: { index, expected: digest, found, detail: words.slice(0, DETAIL_MAX) },
      keep: result === undefined ? null : () => this.#keep(index, command, result),
    });
    if (timeMs < this.timeMs) return differs(0, `log time runs back from ${this.timeMs}`);
    if (session !== 0) {
      const detail = this.#admissionProblem(command);
      if (detail !== null) return differs(0, detail);
    }
    const effect = orCorruption(() => this.#reportedEffectOf(entry, command, action));
    if (typeof effect === "string") return undecodableBatch(entry, action) ?? differs(0, effect);
    const { digest: found, result, wrote } = effect;
    if (!wrote) return differs(found, "it wrote nothing", result);
    if (found !== digest && requests.tracker?.changesDigests !== true)
      return differs(found, "other effects", result);
    this.#keep(index, command, result);
    return null;
  }

  /** Like `apply`, for an entry that the file may have already. It commits as needed. */
  redo(entry: WholeEntry, command: Command): Difference | null {
    const { index, term } = entry;
    const { action } = command;
    if (index <= this.applied.index || !changesDatabase(action)) return null;
    // The term of the preceding entry is unknown, but only that of the catalog is ever used.
    if (needsOwnTransaction(command)) this.commit({ index: indexBefore(entry), term });
    const difference = this.apply(entry, command, action);
    if (difference === null && needsOwnTransaction(command)) this.commit({ index, term });
    return difference;
  }

  #keep(index: number, command: Command, result: Uint8Array): void {
    this.timeMs = commitTimeOf(command);
    this.connection.functions.latestNowMs = this.timeMs;
    if (command.session !== 0) this.connection.sessions.remember(command, result, index);
  }

  #reportedEffectOf(entry: WholeEntry, command: Command, action: DatabaseAction): Effect | string {
    const { index } = entry;
    if (index === 0) return this.#effectOf(entry, command, action);
    const { applying, id = 0 } = this.#parts;
    applying?.(index, id, command.runMs ?? commitTimeOf(command) - command.timeMs);
    try {
      return this.#effectOf(entry, command, action);
    } finally {
      applying?.(0, 0, 0);
    }
  }

  /** Executes the action and returns its effect, or a string that describes why it failed. */
  #effectOf(entry: WholeEntry, command: Command, action: DatabaseAction): Effect | string {
    switch (action.kind) {
      case "batch": {
        const outcome = this.#runBatch(command, action.batch, UNBOUNDED, action.failed);
        if (outcome.kind === "broken" && outcome.exhausted) {
          const { code, message } = outcome.failure;
          throw new EngineFault(message, { code });
        }
        return outcome.kind === "done" ? outcome : describe(outcome.failure);
      }
      case "transaction": {
        if (partCountOf(action) !== (entry.parts?.length ?? 0)) return "its parts are missing";
        const outcome = this.connection.applied.apply(command, action, stepsOf(entry, action));
        if ("difference" in outcome) return outcome.difference;
        return { digest: outcome.digest, result: action.result, wrote: true };
      }
      case "openSession":
        return { ...this.#openSession(command), wrote: true };
      case "resolveTransaction":
        return { digest: 0, result: NOT_APPLIED, wrote: true };
      case "catalog": {
        const named = this.#parts.named?.();
        if (named === undefined) return "only the catalog lists databases";
        return (
          named.apply(action, command.timeMs) ?? { digest: 0, result: SETTING_DONE, wrote: true }
        );
      }
      case "setting":
        return { digest: digestOfSetting(action.setting), result: SETTING_DONE, wrote: true };
      default:
        return unreachable(action);
    }
  }

  /**
   * Returns the reason why this node would have rejected a write that the leader accepted. Any such
   * reason indicates divergence.
   */
  #admissionProblem(command: Command): string | null {
    try {
      const known = this.connection.sessions.admit(command);
      return known === null ? null : "it was applied before";
    } catch (error) {
      return describe(toStatementFailure(error, 0));
    }
  }
}

function changesDatabase(action: LoggedAction): action is DatabaseAction {
  return action.kind !== "verdict" && action.kind !== "content" && action.kind !== "part";
}

function runsSql(action: WriteAction): boolean {
  if (action.kind === "batch") return !isCatalogChange(action.batch);
  return batchBytes(action) > 0 || action.kind === "run" || action.kind === "rows";
}
