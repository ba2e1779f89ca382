/**
 * The writer's connection to the database file, and the objects that use it. The whole connection
 * is replaced after any failure that may have changed its state. Readers use separate connections
 * (see read-executor.ts).
 */

import { existsSync } from "node:fs";
import Database from "better-sqlite3";
import type { KnownExtension } from "../../../model/extension.ts";
import type { Limits } from "../../../model/limits.ts";
import type { AutoVacuum } from "../../../model/settings.ts";
import type { SpaceLimit } from "../../../ports/engine.ts";
import { fileSize } from "../../../std/files.ts";
import { withDatabaseFile } from "../../shared/sqlite/database-file.ts";
import { EngineFault, WalDamaged } from "../../shared/sqlite/engine-fault.ts";
import { loadExtensions } from "../../shared/sqlite/extension-files.ts";
import { CACHE_KIB } from "../../shared/sqlite/open-files.ts";
import {
  checkWal,
  createWithChecksums,
  hasChecksums,
  openConnection,
} from "../../shared/sqlite/page-checksums.ts";
import {
  checkSchemaDeclared,
  undeclaredNames,
} from "../../shared/statement/nondeterministic-names.ts";
import { ActiveSettings } from "../../shared/tables/cluster-settings.ts";
import { MetaTable, prepareFile } from "../../shared/tables/meta-table.ts";
import { DeterministicFunctions } from "../determinism/deterministic-functions.ts";
import { RequestExecutor } from "../execution/request-executor.ts";
import { LockPlanner } from "../locks/batch-locks.ts";
import { SpaceGuard } from "../request/space-guard.ts";
import { AppliedTransactionExecutor } from "../transaction/applied-transaction.ts";
import { ContinuingBatchExecutor } from "../transaction/continuing-batch.ts";
import { HeldTransactionExecutor } from "../transaction/held-transaction.ts";
import { OpenTransaction } from "../transaction/open-transaction.ts";
import { StatisticsRefresher } from "../transaction/planner-statistics.ts";
import { ProcedureTransactionExecutor } from "../transaction/procedure-transaction.ts";
import { RepeatedTransactionExecutor } from "../transaction/repeated-transaction.ts";
import { StepRecorder } from "../transaction/step-recorder.ts";
import { type SessionLimits, Sessions } from "./sessions.ts";
import { WalState } from "./wal-state.ts";

/** The lock is held for a long time only when another writer is shutting down. */
const BUSY_TIMEOUT_MS = 1000;
const PREPARED_STATEMENTS = 500;

const PRAGMAS = [
  "journal_mode = WAL",
  "synchronous = NORMAL",
  "wal_autocheckpoint = 0",
  // A reader with an old snapshot makes the WAL grow. When SQLite restarts the WAL, it truncates it
  // to twice its usual size.
  "journal_size_limit = 134217728",
  "foreign_keys = ON",
  "trusted_schema = ON",
  // Large sorts and savepoints spill to files in the data directory, so that memory use stays
  // bounded.
  "temp_store = FILE",
];

/**
 * Thousands of named databases can be open, so each gets a small cache, and SQLite checkpoints its
 * WAL at 4 MiB.
 */
const NAMED_PRAGMAS = [
  `cache_size = -${CACHE_KIB}`,
  "wal_autocheckpoint = 1000",
  "journal_size_limit = 8388608",
];

export interface WriterConnectionOptions {
  readonly path: string;
  /** The path of the link main.db. */
  readonly mainPath: string;
  /** Whether the connection always stays open, with a large cache and background checkpoints. */
  readonly isResident: boolean;
  readonly limits: Limits;
  readonly sessionLimits: SessionLimits;
  readonly preparedStatements?: number;
  readonly extensions?: readonly KnownExtension[];
  readonly autoVacuum?: AutoVacuum;
  /** Whether a new file gets page checksums, as it does by default. */
  readonly addsChecksums?: boolean;
  readonly minFreeBytes?: number;
  /** Whether no member runs release 0.4.0. A file with page checksums shows that too. */
  isUpgraded?(): boolean;
  spaceLimit(): SpaceLimit;
}

export class WriterConnection {
  readonly database: Database.Database;
  readonly hasChecksums: boolean;
  readonly meta: MetaTable;
  readonly settings: ActiveSettings;
  readonly sessions: Sessions;
  readonly functions: DeterministicFunctions;
  readonly requests: RequestExecutor;
  readonly held: HeldTransactionExecutor;
  /** Executes the transactions that lock rows. */
  readonly repeated: RepeatedTransactionExecutor;
  readonly procedure: ProcedureTransactionExecutor;
  readonly continuingBatch: ContinuingBatchExecutor;
  readonly applied: AppliedTransactionExecutor;
  readonly refresher: StatisticsRefresher;
  readonly planner: LockPlanner;
  readonly wal: WalState;
  readonly space: SpaceGuard;

  /** @throws EngineFault if the file cannot be opened, or is not a database. */
  constructor(options: WriterConnectionOptions) {
    this.database = openWriterConnection(options.path, options);
    if (!options.isResident) for (const pragma of NAMED_PRAGMAS) this.database.pragma(pragma);
    this.hasChecksums = hasChecksums(this.database);
    this.meta = new MetaTable(this.database);
    this.settings = new ActiveSettings(this.database);
    this.sessions = new Sessions(this.database, options.sessionLimits);
    this.functions = new DeterministicFunctions(this.database);
    const { path, mainPath, minFreeBytes = 0, extensions = [], spaceLimit: limit } = options;
    this.space = new SpaceGuard(this.database, { path, mainPath, minFreeBytes, limit });
    const flush = () => this.sessions.flush();
    this.requests = new RequestExecutor(this.database, {
      functions: this.functions,
      flush,
      settings: this.settings,
      space: this.space,
      preparedStatements: options.preparedStatements ?? PREPARED_STATEMENTS,
      undeclared: undeclaredNames(extensions),
      mayFollow: () => this.hasChecksums || options.isUpgraded?.() === true,
      withCommitted: (use) => withDatabaseFile(path, { extensions, readonly: true }, use),
    });
    const { requests, functions } = this;
    const { limits } = options;
    const parts = { requests, functions, limits, flush };
    const transaction = new OpenTransaction(this.database, parts);
    const recorder = new StepRecorder(parts, transaction);
    this.held = new HeldTransactionExecutor(parts, transaction, recorder);
    this.repeated = new RepeatedTransactionExecutor(parts, transaction, recorder, this.held);
    this.procedure = new ProcedureTransactionExecutor(parts, transaction, recorder);
    this.continuingBatch = new ContinuingBatchExecutor(parts, transaction);
    this.applied = new AppliedTransactionExecutor(parts, transaction);
    this.refresher = new StatisticsRefresher(this.database, parts, transaction, recorder);
    this.planner = new LockPlanner(this.database, requests, limits);
    this.wal = new WalState(this.database, options.path);
  }

  /**
   * Checkpoints the file, and frees the space of its WAL if the disk needs it.
   * @returns whether everything was copied
   */
  checkpoint(): boolean {
    const { wal, space } = this;
    const isTooLarge = space.isWalTooLarge();
    if (isTooLarge) {
      wal.checkSameFiles();
      wal.trim();
    }
    const { complete } = wal.checkpoint();
    if (complete && isTooLarge) wal.truncateUnlessRead();
    return complete;
  }

  /** See `OpenFiles.used`. */
  size(): { fileBytes: number; statements: number } {
    const fileBytes = this.space.measuredBytes || fileSize(this.database.name);
    return { fileBytes, statements: this.requests.statements.count };
  }
}

/**
 * Opens the writer's connection. `autoVacuum` and `addsChecksums` apply only to a new file.
 *
 * @throws EngineFault if the file cannot be opened, or is not a database.
 */
export function openWriterConnection(
  path: string,
  options: {
    readonly autoVacuum?: AutoVacuum | undefined;
    readonly addsChecksums?: boolean | undefined;
    readonly extensions?: readonly KnownExtension[] | undefined;
  } = {},
): Database.Database {
  const { autoVacuum = "none", addsChecksums = true, extensions = [] } = options;
  try {
    const exists = existsSync(path) && fileSize(path) > 0;
    const open = addsChecksums && !exists ? createWithChecksums : openConnection;
    const database = open(path, { timeout: BUSY_TIMEOUT_MS });
    if (exists && !checkWal(database)) {
      database.close();
      throw new WalDamaged();
    }
    loadExtensions(database, extensions);
    const undeclared = undeclaredNames(extensions);
    if (undeclared !== null) checkSchemaDeclared(database, undeclared);
    database.defaultSafeIntegers(true);
    // Set auto_vacuum first, because the mode is fixed once the first page is written.
    const isNew = database.pragma("page_count", { simple: true }) === 0n;
    if (isNew) database.pragma(`auto_vacuum = ${autoVacuum}`);
    for (const pragma of PRAGMAS) database.pragma(pragma);
    prepareFile(database);
    return database;
  } catch (error) {
    if (error instanceof WalDamaged) throw error;
    const reason = error instanceof Error ? error.message : String(error);
    // Include the code, which the node uses to recognize a full disk.
    const code = error instanceof Database.SqliteError ? ` (${error.code})` : "";
    throw new EngineFault(`cannot open ${path}: ${reason}${code}`, { cause: error });
  }
}
