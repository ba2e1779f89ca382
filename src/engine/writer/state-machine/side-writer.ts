/**
 * The engine of a side writer, which has borrowed the file of one database from the writer
 * (docs/decisions/databases.md#long-writes).
 *
 * On the leader, it executes one request or interactive transaction, which the writer has admitted.
 * On any node, it applies the entries that the writer has skipped. It never opens the catalog.
 */

import { dirname } from "node:path";
import { isMainId, MAIN } from "../../../model/databases.ts";
import { DEFAULT_LIMITS, NO_SPACE_LIMIT } from "../../../model/limits.ts";
import { DEFAULT_SETTINGS } from "../../../model/settings.ts";
import { aborted } from "../../../model/transaction-ends.ts";
import type { EngineState, ExecuteJob, ExecuteOutcome, LoanTerms } from "../../../ports/engine.ts";
import type { Entry, EntryId } from "../../../raft/entry.ts";
import { fileSize } from "../../../std/files.ts";
import { invariant } from "../../../std/invariant.ts";
import { decodeCommand } from "../../../wire/log-codec.ts";
import type { WriterEngine } from "../../shared/ipc/child-engines.ts";
import { NO_PROCEDURES } from "../../shared/ipc/procedure-code.ts";
import { DatabaseFault, faultOf } from "../../shared/sqlite/engine-fault.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import { databasePath } from "../../shared/tables/catalog.ts";
import { ChainJoiner } from "../database/chain-joiner.ts";
import { type LeaderParts, ReplicatedDatabase } from "../database/replicated-database.ts";
import { DEFAULT_SESSION_LIMITS } from "../database/sessions.ts";
import { type Checkpoint, NO_WAL, type WalSize } from "../database/wal-state.ts";
import { diverged, isShort, MISSING, requireIndex } from "../files/file-faults.ts";
import { transactionTimeout } from "./leader-jobs.ts";
import type { StateMachineOptions } from "./state-machine-options.ts";

const NOT_REPEATED: ExecuteOutcome = {
  kind: "aborted",
  failure: aborted("its earlier steps had other effects when a side writer repeated them"),
};

/** Throws DatabaseFault if the file fails, and any other error if the host does. */
export class SideWriter implements WriterEngine {
  readonly #options: StateMachineOptions;
  readonly #terms: LoanTerms;
  readonly #path: string;
  readonly #chains = new ChainJoiner();
  /** Null until the first call, so that a process whose node has exited never opens the file. */
  #database: ReplicatedDatabase | null = null;
  /** The earlier steps of the transaction that the next job continues. */
  #history: Uint8Array | null = null;
  #nowMs = (): number => 0;

  constructor(options: StateMachineOptions, terms: LoanTerms) {
    this.#options = options;
    this.#terms = terms;
    this.#path = databasePath(options.path, terms.id);
  }

  get state(): EngineState {
    const { applied = { index: 0, term: 0 }, timeMs = 0 } = this.#database ?? {};
    const ofCatalog = { configuration: null, settings: DEFAULT_SETTINGS, originIndex: 0 };
    return { appliedIndex: applied.index, appliedTerm: applied.term, timeMs, ...ofCatalog };
  }

  takeOver(history: Uint8Array): void {
    this.#history = Buffer.from(history);
  }

  execute(job: ExecuteJob, delayMs = (): number => 0): ExecuteOutcome {
    const { watch } = this.#options;
    const { limits = {} } = this.#terms;
    const { writeMs = Number.POSITIVE_INFINITY } = limits;
    const history = this.#history;
    this.#history = null;
    this.#nowMs = () => job.timeMs + delayMs();
    return this.#use((database) => {
      const { runMs = 0, connection } = database;
      const timeout = transactionTimeout(job, runMs, writeMs);
      if (timeout !== null) return { kind: "aborted", failure: timeout };
      watch?.start(job.id, connection.functions.hooks.handle, writeMs, runMs);
      try {
        connection.requests.quota.set(limits, job.user);
        if (history !== null && !statementMeter.ignore(() => database.takeOver(history)))
          return NOT_REPEATED;
        const outcome = database.execute(job, false);
        database.runMs = database.isHeld && watch ? runMs + watch.elapsedMs() : undefined;
        return outcome;
      } finally {
        watch?.finish();
      }
    });
  }

  /** Commits the executed request, whose entry has the commit time `timeMs`. */
  commit(last: EntryId, committed = (): void => {}, timeMs = 0): void {
    this.#use((database) => {
      invariant(database.hasProposals, "a side writer commits only its own request");
      database.timeMs = Math.max(database.timeMs, timeMs);
      database.commit(last);
    });
    committed();
  }

  /** Applies those of the entries that belong to its database, and that the file lacks. */
  apply(entries: readonly Entry[]): { readonly last: EntryId; readonly mismatch: null } {
    return this.#use((database) => {
      invariant(!database.hasProposals && !database.isHeld, "no request is open");
      const whole = this.#chains.join(entries);
      for (const entry of whole) {
        const command = entry.kind === "command" ? decodeCommand(entry.payload) : null;
        const difference =
          command?.database === this.#terms.id ? database.redo(entry, command) : null;
        if (difference !== null) throw diverged(difference.mismatch);
      }
      const { index, term } = whole.at(-1) ?? database.applied;
      if (database.applied.index < index) database.commit({ index, term });
      return { last: { index, term }, mismatch: null };
    });
  }

  unlock(): void {}

  configure(): void {}

  walSize(): WalSize {
    return this.#isIdle ? this.#use(({ connection }) => connection.wal.size()) : NO_WAL;
  }

  checkpoint(): Checkpoint | null {
    return this.#isIdle ? this.#use(({ connection }) => connection.wal.checkpoint()) : null;
  }

  detectChange(): void {
    if (this.#isIdle) this.#use((database) => database.detectChange());
  }

  /** Empties the WAL, which would otherwise delay the writer, and so all databases. */
  shutDown(): boolean {
    return this.#use((database) => {
      database.rollback();
      return database.connection.wal.empty();
    });
  }

  close(): void {
    this.#database?.close();
  }

  get #isIdle(): boolean {
    return this.#database?.connection.database.inTransaction === false;
  }

  #use<T>(use: (database: ReplicatedDatabase) => T): T {
    try {
      return use(this.#database ?? this.#open());
    } catch (error) {
      const isLow = () => this.#database?.connection.space.isAmple() === false;
      const fault = faultOf(error, () => isShort(dirname(this.#options.path)) || isLow());
      throw fault === null ? error : new DatabaseFault(fault);
    }
  }

  #open(): ReplicatedDatabase {
    const options = this.#options;
    const { limits = DEFAULT_LIMITS, sessionLimits = DEFAULT_SESSION_LIMITS, watch } = options;
    const { id, name, atLeast, spaceLimit = NO_SPACE_LIMIT } = this.#terms;
    if (fileSize(this.#path) === 0) throw new DatabaseFault(MISSING);
    const leader: LeaderParts = {
      procedures: () => options.procedures?.() ?? NO_PROCEDURES,
      nowMs: () => this.#nowMs(),
      elapsedMs: () => watch?.elapsedMs() ?? 0,
      takeEngine: () => undefined,
    };
    const file = { path: this.#path, mainPath: options.path, isResident: isMainId(id) };
    const database = new ReplicatedDatabase(
      { ...options, ...file, limits, sessionLimits, spaceLimit: () => spaceLimit },
      { leader, id, applying: options.applying },
    );
    this.#database = database;
    // Reads wait for the commit, so it must not include a checkpoint.
    database.connection.database.exec("PRAGMA wal_autocheckpoint = 0; PRAGMA cache_size = -16000");
    database.connection.requests.keys.databaseName = name === MAIN ? null : name;
    database.load();
    requireIndex(database.applied.index, atLeast);
    return database;
  }
}
