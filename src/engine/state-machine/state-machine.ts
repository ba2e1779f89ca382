/**
 * The replicated state machine on one SQLite connection.
 *
 * The leader executes requests in an open transaction before they are logged, using `execute` and then `commit`. A follower
 * executes log entries with `apply`. Both paths produce the same data. The caller decides when to commit.
 */

import { BalsaError, type Failure, failure } from "../../model/errors.ts";
import type { KnownExtension } from "../../model/extension.ts";
import { DEFAULT_LIMITS, type Limits, NO_SPACE_LIMIT } from "../../model/limits.ts";
import { type AutoVacuum, LIBSQL_KEYS, type Setting } from "../../model/settings.ts";
import {
  ANONYMOUS,
  includesRole,
  permissionDenied,
  roleOf,
  userOfToken,
} from "../../model/users.ts";
import { withoutForeignKeys } from "../../model/write-action.ts";
import type {
  DigestMismatch,
  EngineState,
  ExecuteJob,
  ExecuteOutcome,
  Verdict,
} from "../../ports/engine.ts";
import type { Configuration, Entry, EntryId } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { invariant, unreachable } from "../../std/invariant.ts";
import { upgradeAdvice } from "../../std/upgrade-advice.ts";
import { decodeConfiguration, encodeConfiguration } from "../../wire/configuration-codec.ts";
import { OpenSessionResponseCodec } from "../../wire/generated/codecs.ts";
import type {
  Command,
  FailedStatement,
  Replay,
  WriteContext,
} from "../../wire/generated/messages.ts";
import {
  commitTimeOf,
  decodeCommand,
  encodeCommand,
  type LoggedAction,
} from "../../wire/log-codec.ts";
import {
  callNotAlone,
  containsCall,
  decodeCall,
  isCall,
  type ProcedureCall,
} from "../../wire/procedure-codec.ts";
import { decodeReplay } from "../../wire/replay-codec.ts";
import { NOT_APPLIED, SETTING_DONE } from "../../wire/result-codec.ts";
import { type BoundBatch, decodeBatch } from "../../wire/statement-codec.ts";
import { EngineFault, orCorruption, toStatementFailure } from "../engine-fault.ts";
import { NO_SEED } from "../execution/deterministic-functions.ts";
import { type Done, describe, type RequestOutcome } from "../execution/request-outcome.ts";
import type { StepOutcome } from "../execution/transaction-executor.ts";
import type { EngineSpace } from "../ipc/process-engines.ts";
import {
  findProcedure,
  type LoadedProcedures,
  NO_PROCEDURES,
} from "../procedure/procedure-module.ts";
import { checkRequest, UNBOUNDED } from "../statement/request-limits.ts";
import { digestOfSetting } from "./cluster-settings.ts";
import { compare, VerdictState } from "./majority-verdict.ts";
import { DEFAULT_SESSION_LIMITS, type SessionLimits } from "./sessions.ts";
import { type Checkpoint, NO_WAL, type WalSize } from "./wal-state.ts";
import { WriterConnection } from "./writer-connection.ts";

export interface StateMachineOptions {
  /** The database file, which is created if it is missing. Tests can use `:memory:`. */
  readonly path: string;
  readonly limits?: Limits;
  readonly sessionLimits?: SessionLimits;
  /** This build's engine version. If it is set and differs from the cluster's version, requests are rejected. */
  readonly engineVersion?: string | undefined;
  /** A description of this build for use in restores. If set, it is logged with the first SQL after each election. */
  readonly engine?: string | undefined;
  /** The auto-vacuum mode of a new file. It defaults to "none" and may differ between nodes. */
  readonly autoVacuum?: AutoVacuum;
  /** Disk space that writes must leave free. It may differ between nodes. The default of 0 disables the check. */
  readonly minFreeBytes?: number;
  /** Maximum number of cached prepared statements. It defaults to 500 and may differ between nodes. */
  readonly preparedStatements?: number;
  /** Extensions to load into the connection. None are loaded by default. */
  readonly extensions?: readonly KnownExtension[];
  /** Returns the procedures, which only a leader needs. There are none by default. */
  readonly procedures?: () => LoadedProcedures;
}

export interface Applied {
  /** The last committed entry. */
  readonly last: EntryId;
  readonly mismatch: DigestMismatch | null;
}

/** Describes an entry that had different effects on this node than on the leader. */
interface Difference {
  readonly mismatch: DigestMismatch;
  /** Stores the entry's result. It is null if the entry was only partly applied and must be rolled back. */
  readonly keep: (() => void) | null;
}

/** Actions that change the state. */
type EffectiveAction = Exclude<LoggedAction, { readonly kind: "verdict" | "content" }>;

/** The effect of an entry on this node. */
type Effect = Pick<Done, "digest" | "wrote"> & { readonly result: Uint8Array };

/** Maximum length of a mismatch's `detail`, which nodes compare. */
const DETAIL_MAX = 500;
const NO_DELAY = (): number => 0;
const NONE_FAILED: readonly FailedStatement[] = [];
/** The response to a request that begins a transaction with a sequence number that has already been used. */
const ALREADY_ENDED: ExecuteOutcome = {
  kind: "failure",
  failure: failure(
    "SEQUENCE_EXPIRED",
    "this request is a late duplicate: the transaction with this sequence number has already ended",
    "unknown",
  ),
};

/** Throws EngineFault if the file or the host fails. The instance must not be used after that. */
export class StateMachine {
  readonly #options: StateMachineOptions;
  readonly #limits: Limits;
  readonly #sessionLimits: SessionLimits;
  #on: WriterConnection;
  readonly #verdicts = new VerdictState();
  #originIndex = 0;
  #applied: EntryId = { index: 0, term: 0 };
  #timeMs = 0;
  /** The log time of the current job (see `execute`). */
  #jobMs = 0;
  #delayMs = NO_DELAY;
  #nextSession = 1;
  /** The configuration that is stored in the file or will be stored by the next commit. */
  #configuration: Configuration | null = null;
  /** The open transaction contains requests that are not in the log yet. */
  #leading = false;
  /** Whether this writer produced the most recent SQL entry, in which case its engine is already recorded in the log. */
  #isEngineLogged = false;
  /** The reason that the open transaction was lost, or null if it is intact. */
  #broken: string | null = null;
  #spaceLimit = NO_SPACE_LIMIT;

  readonly space: EngineSpace = {
    setLimit: (limit) => {
      this.#spaceLimit = limit;
    },
    usedBytes: () => this.#on.space.usedBytes(),
    isWalTooLarge: () => this.#on.space.isWalTooLarge(),
  };

  /** Opens the file and takes it over from an earlier writer. */
  constructor(options: StateMachineOptions) {
    this.#options = options;
    this.#limits = options.limits ?? DEFAULT_LIMITS;
    this.#sessionLimits = options.sessionLimits ?? DEFAULT_SESSION_LIMITS;
    this.#on = this.#connect();
    this.#load();
  }

  get state(): EngineState {
    const { index, term } = this.#applied;
    return {
      appliedIndex: index,
      appliedTerm: term,
      timeMs: this.#timeMs,
      configuration: this.#configuration,
      settings: this.#on.settings.stored,
      originIndex: this.#originIndex,
      settled: this.#verdicts.applied,
    };
  }

  /**
   * Executes a job on the leader, beginning a transaction if none is open.
   * @param delayMs returns the time elapsed since the job's log time, which is added to the entry's commit time
   */
  execute(job: ExecuteJob, delayMs: () => number = NO_DELAY): ExecuteOutcome {
    this.#jobMs = job.timeMs;
    this.#delayMs = delayMs;
    // Log time never goes backward.
    const context = job.timeMs >= this.#timeMs ? job : { ...job, timeMs: this.#timeMs };
    const { action } = job;
    const denial = this.#denial(job);
    if (denial !== null) return { kind: "failure", failure: denial };
    if (action.kind === "setting") return this.#set(context, action.setting);
    const refusal = this.#on.settings.otherEngine(this.#options.engineVersion || null);
    if (refusal !== null) return { kind: "failure", failure: refusal };
    const isFirst = action.kind === "batch" || action.kind === "begin";
    if (isFirst && job.writeOptions?.foreignKeys === false) this.#on.settings.suspendKeys();
    if (isFirst) this.#on.requests.keys.user = job.user;
    const isEarly = this.#leading;
    this.#begin();
    this.#leading = true;
    switch (action.kind) {
      case "batch":
        return this.#deduplicate(context) ?? this.#executeBatch(context, action.batch);
      case "openSession":
        return this.#proposeSession(context);
      case "begin":
        return this.#beginTransaction(context, action.batch, isEarly);
      case "resolveTransaction":
        return this.#deduplicate(context) ?? this.#resolveTransaction(context);
      default:
        return this.#finishStep(this.#on.transactions.continue(action, context.timeMs));
    }
  }

  /** Rechecks the role and token, which may be revoked while a request is waiting, but never during an open transaction. */
  #denial({ user, token, action, timeMs }: ExecuteJob): Failure | null {
    if (user === ANONYMOUS || this.#on.transactions.isOpen) return null;
    const needed = action.kind === "setting" ? "admin" : "write";
    const { users } = this.#on.settings.current;
    const role = roleOf(users, user);
    if (role !== null && token !== undefined && userOfToken(users, token, timeMs) !== user) {
      return failure(
        "UNAUTHENTICATED",
        "the token was removed or expired while the request waited",
      );
    }
    return role !== null && includesRole(role, needed) ? null : permissionDenied(user, needed);
  }

  #executeBatch(context: WriteContext, batch: Uint8Array): ExecuteOutcome {
    if (isCall(batch)) return this.#executeCall(context, batch);
    let replay: Replay | null;
    try {
      replay = decodeReplay(batch);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    if (replay !== null) return this.#finishStep(this.#on.transactions.repeat(context, replay));
    const outcome = this.#runBatch(context, batch, this.#limits, null);
    if (outcome.kind === "broken") {
      this.#broken = outcome.failure.message;
      return { kind: "broken", failure: outcome.failure };
    }
    if (outcome.kind === "failure") {
      if (outcome.needsOwnTransaction) return { kind: "needsOwnTransaction" };
      return { kind: "failure", failure: outcome.failure };
    }
    const { result, digest, wrote, failed = NONE_FAILED, libsqlKeys } = outcome;
    if (libsqlKeys !== undefined) {
      return this.#set(context, { name: LIBSQL_KEYS + context.user, value: libsqlKeys });
    }
    if (!wrote) return { kind: "answer", result, index: 0 };
    const action: LoggedAction = { kind: "batch", batch, failed };
    return this.#propose(this.#executedCommand(context, digest, action), result);
  }

  #executeCall(context: WriteContext, batch: Uint8Array): ExecuteOutcome {
    let call: ProcedureCall;
    try {
      call = decodeCall(batch);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    const found = findProcedure(this.#options.procedures?.() ?? NO_PROCEDURES, call.name);
    if (typeof found !== "function") return { kind: "failure", failure: found };
    return this.#finishStep(this.#on.transactions.call(context, call, found));
  }

  /** Builds the log entry for SQL that was just executed. */
  #executedCommand(context: WriteContext, digest: number, action: LoggedAction): Command {
    const seed = this.#on.functions.logRequest(context.timeMs);
    const endMs = Math.max(this.#jobMs + this.#delayMs(), lastNowOf(context.timeMs, action));
    const commitMs = endMs > context.timeMs ? endMs : undefined;
    // The entry must record that foreign keys were off even if an earlier request turned them off.
    const logged = this.#on.settings.areKeysSuspended
      ? { ...context, writeOptions: withoutForeignKeys(context.writeOptions) }
      : context;
    const command = commandOf(logged, digest, action, seed, commitMs);
    if (this.#isEngineLogged) return command;
    this.#isEngineLogged = true;
    const { engine } = this.#options;
    return engine === undefined ? command : { ...command, engine };
  }

  /** Changes a setting. Pragma settings are changed between transactions and apply from the next transaction on. */
  #set(context: WriteContext, setting: Setting): ExecuteOutcome {
    if (this.#on.settings.has(setting)) return { kind: "answer", result: SETTING_DONE, index: 0 };
    const problem = this.#on.settings.set(setting);
    if (problem !== null) return { kind: "failure", failure: failure("REFUSED", problem) };
    this.#begin();
    this.#leading = true;
    const command = commandOf(context, digestOfSetting(setting), { kind: "setting", setting });
    return this.#propose(command, SETTING_DONE);
  }

  #propose(command: Command, result: Uint8Array): ExecuteOutcome {
    this.#timeMs = commitTimeOf(command);
    const nowMs = lastNowOf(command.timeMs, command.action);
    if (nowMs > command.timeMs) this.#on.functions.latestNowMs = nowMs;
    if (command.session !== 0) this.#on.sessions.remember(command, result, 0);
    const payload = encodeCommand(command);
    const warning = this.#on.requests.dropped.takeWarning();
    if (warning === null) return { kind: "proposal", payload, result };
    return { kind: "proposal", payload, result, warning };
  }

  /**
   * Returns the response for a duplicate write or a write that fails the session checks, or null if the write must be
   * executed.
   */
  #deduplicate(context: WriteContext): ExecuteOutcome | null {
    invariant(!this.#on.transactions.isOpen, "writes must wait for the open transaction");
    if (context.session === 0) return null;
    try {
      const known = this.#on.sessions.admit(context);
      return known && { kind: "answer", result: known.result, index: known.index };
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
  }

  /**
   * Commits the leader's executed requests in SQLite. They must all be in the log, which ends at `last`. `committed` is called
   * before an interactive transaction resumes, which is the only time when a checkpoint is possible.
   */
  commit(last: EntryId, committed = (): void => {}): void {
    invariant(last.index >= this.#applied.index, "the applied index must not decrease");
    const interrupted = this.#on.transactions.interrupt();
    this.#begin();
    this.#on.sessions.logged(last.index);
    this.#commit(last);
    committed();
    if (interrupted === null) return;
    this.#begin();
    this.#leading = true;
    this.#on.transactions.resume(interrupted);
  }

  /** Returns the tables that may have changed since the last call, or null if any table may have. Call it after a commit. */
  takeWrittenTables(): string[] | null {
    return this.#on.requests.written.take();
  }

  /** Stores the cluster membership in the file, because the log entries that contain it may be compacted. */
  configure(configuration: Configuration): void {
    this.#configuration = configuration;
    this.#on.meta.configure(encodeConfiguration(configuration));
  }

  /** Registers a verdict, which then governs how the entries it covers are applied (majority-verdict.ts). */
  settle(verdict: Verdict): void {
    this.#verdicts.begin(verdict);
  }

  /** Applies entries on a follower in a single transaction. Entries covered by a verdict are committed one at a time. */
  apply(entries: readonly Entry[]): Applied {
    invariant(!this.#leading, "entries must not be applied during a leader transaction");
    this.#on.requests.keys.user = null;
    // Every leader starts its term by applying an entry, so the engine is logged again after each election.
    this.#isEngineLogged = false;
    const { from, to } = this.#verdicts.rangeIn(entries);
    let applied: Applied = { last: this.#applied, mismatch: null };
    if (from > 0) applied = this.#applyTogether(entries.slice(0, from));
    for (let at = from; at < to && applied.mismatch === null; at += 1) {
      applied = this.#applyUnderVerdict(entries[at] as Entry);
    }
    if (to < entries.length && applied.mismatch === null) {
      applied = this.#applyTogether(entries.slice(to));
    }
    return applied;
  }

  /**
   * Applies an entry regardless of its digest, except that the verdict's first entry must match the verdict. If the entry fails
   * on this node, it only advances the log time, and the connection is replaced.
   */
  #applyUnderVerdict(entry: Entry): Applied {
    const { index, term } = entry;
    const verdict = this.#verdicts.at(index);
    const problem = this.#verdicts.problem(index);
    if (problem !== null) return { last: this.#applied, mismatch: problem };
    const difference = entry.kind === "command" ? this.#applyEntry(entry, this.#applied) : null;
    const found = difference?.mismatch ?? null;
    if (found?.isUnknown === true) return { last: this.#applied, mismatch: found };
    const isFirst = index === verdict.index;
    const mismatch = isFirst ? compare(verdict, found) : null;
    if (mismatch !== null || difference?.keep === null) {
      this.#rollback();
      this.#reopen();
      if (mismatch !== null) return { last: this.#applied, mismatch };
      this.#timeMs = Math.max(this.#timeMs, commitTimeOf(decodeCommand(entry.payload)));
    } else difference?.keep();
    this.#begin();
    if (isFirst) this.#on.meta.setVerdict(verdict);
    this.#commit({ index, term });
    if (isFirst) this.#verdicts.applied = verdict;
    return { last: this.#applied, mismatch: null };
  }

  #applyTogether(entries: readonly Entry[]): Applied {
    let last = this.#applied;
    for (const entry of entries) {
      if (entry.index !== last.index + 1) {
        throw new EngineFault(`entry ${entry.index} does not follow ${last.index}`);
      }
      const difference = entry.kind === "command" ? this.#applyEntry(entry, last) : null;
      if (difference !== null) return this.#applyBefore(entries, entry, difference.mismatch);
      last = { index: entry.index, term: entry.term };
    }
    this.#begin();
    this.#commit(last);
    return { last, mismatch: null };
  }

  /** Applies the entry that follows `before`. Returns null if it had the same effects as on the leader. */
  #applyEntry(entry: Entry, before: EntryId): Difference | null {
    let command: Command;
    try {
      command = decodeCommand(entry.payload);
    } catch (error) {
      return unknownEntry(entry, messageOf(error));
    }
    const { action } = command;
    const foreignKeys = command.writeOptions?.foreignKeys ?? true;
    // SQLite changes these pragmas only between transactions.
    const isApart = !foreignKeys || action.kind === "setting";
    if (isApart && this.#on.database.inTransaction) this.#commit(before);
    if (!foreignKeys) this.#on.settings.suspendKeys();
    const problem = action.kind === "setting" ? this.#on.settings.set(action.setting) : null;
    if (problem !== null) return unknownEntry(entry, upgradeAdvice(problem));
    this.#begin();
    const difference = this.#applyCommand(entry, command);
    if (!foreignKeys && difference === null) this.#commit({ index: entry.index, term: entry.term });
    return difference;
  }

  /** Returns 0 while a transaction is open. */
  walSize(): WalSize {
    return this.#on.database.inTransaction ? NO_WAL : this.#on.wal.size();
  }

  /** Copies as much of the WAL as readers allow into the database file, and syncs it. Returns null if a transaction is open. */
  checkpoint(): Checkpoint | null {
    const { database, wal, space } = this.#on;
    if (database.inTransaction) return null;
    const isTooLarge = space.isWalTooLarge();
    if (isTooLarge) {
      wal.checkSameFiles();
      wal.trim();
    }
    const checkpoint = wal.checkpoint();
    if (checkpoint.complete && isTooLarge) wal.truncateUnlessRead();
    return checkpoint;
  }

  /** Does nothing while a transaction is open. @throws FileChanged if another program has written to the file */
  detectChange(): void {
    // When the disk is full, SQLite discards its cache, which changes the data version just like an external write.
    if (this.#on.database.inTransaction || this.#broken !== null) return;
    this.#on.wal.checkSameFiles();
    this.#on.meta.checkUnchanged();
  }

  /** Rolls back any open transaction and copies the whole WAL into the file. Returns false if a reader blocked it. */
  emptyWal(): boolean {
    this.#rollback();
    return this.#on.wal.empty();
  }

  /** Rolls back an open transaction, checkpoints, and closes the file. */
  close(): void {
    if (!this.#on.database.open) return;
    this.#rollback();
    this.#on.database.close();
  }

  // --- the transaction ----------------------------------------------------------------------------------------

  #begin(): void {
    if (this.#broken !== null) throw new EngineFault(`the transaction was lost: ${this.#broken}`);
    if (this.#on.requests.isOpen || this.#on.database.inTransaction) return;
    // If SQLite had ended the transaction, the state in memory would be wrong.
    invariant(!this.#leading, "the leader transaction must stay open until it is committed");
    this.#on.meta.begin(this.#applied.index);
  }

  #rollback(): void {
    this.#on.requests.transactionEnded();
    if (this.#on.database.inTransaction) this.#on.database.exec("ROLLBACK");
    this.#on.settings.resumeKeys();
  }

  #commit(last: EntryId): void {
    this.#on.requests.transactionEnded();
    this.#on.space.beforeCommit();
    this.#on.sessions.flush();
    const state = { applied: last, timeMs: this.#timeMs, nextSession: this.#nextSession };
    this.#on.meta.commit(state, this.#on.settings.unsaved());
    this.#on.settings.committed();
    this.#on.sessions.committed();
    this.#on.settings.resumeKeys();
    this.#applied = last;
    this.#leading = false;
  }

  #load(): void {
    const { applied, timeMs, nextSession, configuration, settings, ...rest } = this.#on.meta.read();
    this.#originIndex = rest.originIndex;
    this.#verdicts.applied = rest.settled;
    this.#on.settings.load(settings);
    this.#configuration = configuration === null ? null : decodeConfiguration(configuration);
    this.#on.meta.claim(this.#on.database);
    this.#applied = applied;
    this.#timeMs = timeMs;
    this.#on.functions.latestNowMs = timeMs;
    this.#nextSession = nextSession;
    this.#on.sessions.load(applied.index);
  }

  // --- requests -----------------------------------------------------------------------------------------------

  /** On a follower, `expected` lists the statements that failed on the leader. On the leader, it is null. */
  #runBatch(
    context: WriteContext,
    encoded: Uint8Array,
    limits: Limits,
    expected: readonly FailedStatement[] | null,
  ): RequestOutcome {
    this.#on.functions.beginRequest(context.timeMs, context.seed);
    const resultBytesMax = this.#resultBytesMax(context.session, limits);
    const fast = this.#on.requests.runFast(encoded, limits, resultBytesMax);
    if (fast !== null) return fast;
    const bounds = { limits, resultBytesMax };
    const { length } = encoded;
    let batch: BoundBatch;
    try {
      batch = decodeBatch(encoded);
      if (expected === null && containsCall(encoded)) throw callNotAlone();
      if (batch.onError === "continue") checkRequest(batch, length, limits);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0), guarded: false };
    }
    if (batch.onError === "stop") return this.#on.requests.run(batch, length, bounds);
    return this.#on.transactions.runBatch(batch, length, bounds, expected);
  }

  #resultBytesMax(session: number, { resultBytes }: Limits): number {
    const { rememberedBytes } = this.#sessionLimits;
    return session === 0 ? resultBytes : Math.min(resultBytes, rememberedBytes);
  }

  #beginTransaction(context: WriteContext, batch: Uint8Array, isEarly: boolean): ExecuteOutcome {
    const known = this.#deduplicate(context);
    if (known?.kind === "answer") return ALREADY_ENDED;
    return known ?? this.#finishStep(this.#on.transactions.begin(context, batch, isEarly));
  }

  /**
   * Logs an entry that makes every node reject a late commit. The transaction has no stored result, so it cannot have
   * committed.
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
    const { context, digest, transaction } = outcome;
    const action: LoggedAction = { kind: "transaction", ...transaction };
    return this.#propose(this.#executedCommand(context, digest, action), transaction.result);
  }

  #proposeSession(context: WriteContext): ExecuteOutcome {
    const seed = this.#nextSession === 1 ? context.seed : NO_SEED;
    const { result, digest } = this.#openSession(context);
    const payload = encodeCommand(commandOf(context, digest, { kind: "openSession" }, seed));
    return { kind: "proposal", payload, result };
  }

  #openSession(context: WriteContext): { readonly result: Buffer; readonly digest: number } {
    const { timeMs, seed, user } = context;
    // The first ID is random, because clients of an earlier cluster at the same addresses may still be using their IDs.
    const id =
      this.#nextSession === 1
        ? 1 + (Buffer.concat([seed], 4).readUInt32LE() >>> 2)
        : this.#nextSession;
    this.#nextSession = id + 1;
    this.#timeMs = timeMs;
    this.#on.sessions.open(id, timeMs, user);
    // The node fills in the index, which is not known yet.
    return { result: OpenSessionResponseCodec.encode({ session: id, index: 0 }), digest: id >>> 0 };
  }

  #applyCommand(entry: Entry, command: Command): Difference | null {
    const { index } = entry;
    const { session, timeMs, digest, action } = command;
    const differs = (found: number, words: string, result?: Uint8Array): Difference => ({
      mismatch: { index, expected: digest, found, detail: words.slice(0, DETAIL_MAX) },
      keep: result === undefined ? null : () => this.#keep(index, command, result),
    });
    if (action.kind === "verdict") {
      const mismatch = this.#verdicts.check(action.verdict, index);
      return mismatch && { mismatch, keep: null };
    }
    if (action.kind === "content") return null;
    if (timeMs < this.#timeMs) return differs(0, `log time runs back from ${this.#timeMs}`);
    if (session !== 0) {
      const detail = this.#admissionProblem(command);
      if (detail !== null) return differs(0, detail);
    }
    const effect = orCorruption(() => this.#effectOf(command, action));
    if (typeof effect === "string") return undecodableBatch(entry, action) ?? differs(0, effect);
    const { digest: found, result, wrote } = effect;
    if (!wrote) return differs(found, "it wrote nothing", result);
    if (found !== digest) return differs(found, "other effects", result);
    this.#keep(index, command, result);
    return null;
  }

  #keep(index: number, command: Command, result: Uint8Array): void {
    this.#timeMs = commitTimeOf(command);
    this.#on.functions.latestNowMs = this.#timeMs;
    if (command.session !== 0) this.#on.sessions.remember(command, result, index);
  }

  /** Executes the action and returns its effect, or a string that describes why it failed. */
  #effectOf(command: Command, action: EffectiveAction): Effect | string {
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
        const outcome = this.#on.transactions.replay(command, action, UNBOUNDED);
        if ("difference" in outcome) return outcome.difference;
        return { digest: outcome.digest, result: action.result, wrote: true };
      }
      case "openSession":
        return { ...this.#openSession(command), wrote: true };
      case "resolveTransaction":
        return { digest: 0, result: NOT_APPLIED, wrote: true };
      case "setting":
        return { digest: digestOfSetting(action.setting), result: SETTING_DONE, wrote: true };
      default:
        return unreachable(action);
    }
  }

  /**
   * Returns the reason why this node would have rejected a write that the leader accepted. Any such reason indicates
   * divergence.
   */
  #admissionProblem(command: Command): string | null {
    try {
      const known = this.#on.sessions.admit(command);
      return known === null ? null : "it was applied before";
    } catch (error) {
      return describe(toStatementFailure(error, 0));
    }
  }

  /**
   * Undoes an entry that diverged. It cannot be undone in isolation, so the whole transaction is rolled back, the connection is
   * replaced, and the preceding entries are reapplied.
   */
  #applyBefore(entries: readonly Entry[], differing: Entry, mismatch: DigestMismatch): Applied {
    this.#rollback();
    this.#reopen();
    // Some entries may already be committed, such as those that precede a setting.
    const { index: from } = this.#applied;
    const before = entries.filter(({ index }) => index > from && index < differing.index);
    if (before.length === 0) return { last: this.#applied, mismatch };
    const { last, mismatch: earlier } = this.#applyTogether(before);
    return { last, mismatch: earlier ?? mismatch };
  }

  // --- the connection -----------------------------------------------------------------------------------------

  #reopen(): void {
    this.detectChange();
    // Preserve the configuration, which may not have been stored yet and will not be sent again.
    const configuration = this.#configuration;
    // An in-memory database would be lost if its connection were closed.
    if (this.#options.path !== ":memory:") {
      this.#on.database.close();
      this.#on = this.#connect();
    }
    this.#load();
    if (configuration !== null) this.configure(configuration);
  }

  #connect(): WriterConnection {
    const given = { limits: this.#limits, sessionLimits: this.#sessionLimits };
    const spaceLimit = () => (this.#leading ? this.#spaceLimit : null);
    return new WriterConnection({ ...this.#options, ...given, spaceLimit });
  }
}

/** Builds a command field by field, because object spreads are slow in V8 and accounted for a sixth of the writer's time. */
function commandOf(
  context: WriteContext,
  digest: number,
  action: LoggedAction,
  seed = NO_SEED,
  commitMs?: number,
): Command {
  return {
    timeMs: context.timeMs,
    commitMs,
    seed,
    session: context.session,
    sequence: context.sequence,
    acknowledgedThrough: context.acknowledgedThrough,
    user: context.user,
    writeOptions: context.writeOptions,
    digest,
    action,
  };
}

/** Builds the mismatch for an entry that this build cannot decode. */
function unknownEntry({ index }: Entry, detail: string): Difference {
  return { mismatch: { index, expected: 0, found: 0, detail, isUnknown: true }, keep: null };
}

/** Batches are decoded only when they run, so an unknown value in a batch first shows up as a failed statement. */
function undecodableBatch(entry: Entry, action: LoggedAction): Difference | null {
  try {
    if (action.kind === "batch") decodeBatch(action.batch);
    if (action.kind === "transaction") for (const { batch } of action.steps) decodeBatch(batch);
    return null;
  } catch (error) {
    return unknownEntry(entry, upgradeAdvice(messageOf(error)));
  }
}

/** Returns the latest value of 'now' in an entry. A transaction's log time is its start time, so its steps may be later. */
function lastNowOf(timeMs: number, action: LoggedAction): number {
  if (action.kind !== "transaction") return timeMs;
  return action.steps.reduce((latest, step) => Math.max(latest, step.timeMs), timeMs);
}
