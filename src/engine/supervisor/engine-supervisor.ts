/**
 * The production engine: one writer process and a few reader processes that share a data directory.
 *
 * The node's own process must never open the database file, because closing it would release every
 * POSIX lock that the process holds on that file.
 */

import { join } from "node:path";
import { FEED_PRAGMAS } from "../../model/changes.ts";
import { UntrustedDatabases } from "../../model/database-limits.ts";
import { CATALOG } from "../../model/databases.ts";
import type { KnownExtension } from "../../model/extension.ts";
import { DEFAULT_LIMITS, type Limits } from "../../model/limits.ts";
import type { AutoVacuum } from "../../model/settings.ts";
import type {
  DatabaseSize,
  Engine,
  FeedUsage,
  FileCheck,
  LoanTerms,
  Readers,
  Writer,
  WriterEvents,
} from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import type {
  Compacted,
  Compactor,
  Completion,
  ContentReader,
  CopyChecker,
  DamageReporter,
  DatabaseChecker,
  SnapshotFiles,
} from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import { catalogChangeOf, encodeCatalogChange } from "../../wire/catalog-codec.ts";
import { readCommitTime, writtenDatabaseOf } from "../../wire/log-codec.ts";
import { encodeScript } from "../../wire/statement-codec.ts";
import { FileSeal } from "../shared/data-dir/clean-shutdown-seal.ts";
import { totalBytes } from "../shared/data-dir/file-stamps.ts";
import { SnapshotDirectory } from "../shared/data-dir/snapshot-directory.ts";
import { contentCodec, verdictCodec } from "../shared/ipc/node-actions.ts";
import { openLimits } from "../shared/sqlite/open-files.ts";
import { databasesDirectory } from "../shared/tables/catalog.ts";
import { ChildSupply, type ChildSupplyOptions } from "./children/child-supply.ts";
import { ReaderPool } from "./readers/reader-pool.ts";
import { ProcessSnapshotFiles } from "./snapshots/snapshot-files.ts";
import { WriterClient } from "./writer-client.ts";

export interface EngineSupervisorOptions {
  /**
   * The data directory, which contains `catalog.db`, `databases` and `writer.lock`. It must already
   * exist.
   */
  readonly dir: string;
  readonly logger: Logger;
  readonly limits?: Limits;
  /** See StateMachineOptions. */
  readonly engineVersion?: string;
  /** See StateMachineOptions. */
  readonly engine?: string;
  /** The auto-vacuum mode of a new database file. Defaults to "none". */
  readonly autoVacuum?: AutoVacuum;
  /** See StateMachineOptions. */
  readonly minFreeBytes?: number;
  /** Minimum number of reader processes, from 1 to `readersMax`. Defaults to 1. */
  readonly readersMin?: number;
  /** Maximum number of reader processes. Defaults to 4. */
  readonly readersMax?: number;
  /** Maximum memory of all reader processes together, in bytes. Unlimited by default. */
  readonly readersMemoryBytes?: number;
  /** Milliseconds after which a streamed read fails with SNAPSHOT_TOO_OLD. Defaults to 60,000. */
  readonly snapshotMsMax?: number;
  /**
   * Streamed reads fail with SNAPSHOT_TOO_OLD if they cause the WAL to grow to this size in bytes.
   * Defaults to 256 MiB.
   */
  readonly snapshotBytesMax?: number;
  /** How long a new writer waits for the old one to exit, in milliseconds. Defaults to 10,000. */
  readonly lockWaitMs?: number;
  /**
   * A busy writer checkpoints when the WAL reaches this many bytes, or an eighth of that after 2 s.
   * Defaults to 64 MiB.
   */
  readonly walBytesMax?: number;
  /**
   * How long a copy made for another node is kept after its last use, in milliseconds. Defaults to
   * 120,000.
   */
  readonly copyKeepMs?: number;
  /** Whether the writer and the readers report each statement's samples. Defaults to false. */
  readonly measuresStatements?: boolean;
  /** Whether to keep a spare process, so that a child can be replaced quickly. Defaults to true. */
  readonly reserve?: boolean;
  /** Extensions to load in every process that opens the database. None are loaded by default. */
  readonly extensions?: readonly KnownExtension[];
  /** Returns the procedure code for a new writer. There are no procedures by default. */
  readonly procedures?: ChildSupplyOptions["procedures"];
  /** Called when a writer cannot import that code. */
  readonly proceduresFailed?: (error: string) => void;
  /** Overrides the command that starts child processes in tests. */
  readonly command?: readonly string[];
}

const MIB = 1024 * 1024;

/**
 * Starts and supervises the child processes that run SQLite: first the writer, then the readers.
 */
export class EngineSupervisor implements Engine, Compactor {
  readonly verdicts = verdictCodec;
  readonly catalogChangeOf = catalogChangeOf;
  readonly writtenDatabaseOf = writtenDatabaseOf;
  readonly readCommitTime = readCommitTime;
  readonly contents = contentCodec;
  readonly untrusted = new UntrustedDatabases();
  readonly #supply: ChildSupply;
  readonly #pool: ReaderPool;
  readonly #directory: SnapshotDirectory;
  readonly #seal: FileSeal;
  readonly #logger: Logger;
  readonly #proceduresFailed: EngineSupervisorOptions["proceduresFailed"];
  readonly #snapshots: ProcessSnapshotFiles;
  readonly #memoryBytes: number;
  readonly #snapshotMsMax: number;
  readonly #snapshotBytesMax: number;
  /** Writers that have not exited yet. */
  readonly #writers = new Set<WriterClient>();
  readonly #sideWriters = new Set<WriterClient>();
  #onNoWriter: (() => void) | null = null;
  /** When readers started blocking complete checkpoints, or null if they are not blocking them. */
  #pinnedSinceMs: number | null = null;
  /** The size of all databases, which the writer reports every second. */
  #databaseBytes = 0;
  largest: readonly DatabaseSize[] = [];
  hasNamed = false;
  feeds: FeedUsage | undefined;
  #cleanups: [string, Uint8Array][] = [];
  #allowsChecksums = true;
  /** The ids of the quarantined databases, as of the writer's last report. */
  #quarantined = "";

  constructor(options: EngineSupervisorOptions) {
    this.#supply = new ChildSupply(supplyOptions(options));
    this.#directory = new SnapshotDirectory(options.dir);
    this.#snapshotMsMax = options.snapshotMsMax ?? 60_000;
    this.#snapshotBytesMax = options.snapshotBytesMax ?? 256 * MIB;
    this.#snapshots = new ProcessSnapshotFiles({
      directory: this.#directory,
      supply: this.#supply,
      logger: options.logger,
      keepMs: options.copyKeepMs ?? 120_000,
      databaseBytes: () => this.#databaseBytes,
      allowsChecksums: () => this.#allowsChecksums,
    });
    const path = join(options.dir, "main.db");
    this.#seal = new FileSeal(path);
    this.#logger = options.logger;
    this.#proceduresFailed = options.proceduresFailed;
    const { pendingReads, memoryBytes } = options.limits ?? DEFAULT_LIMITS;
    this.#memoryBytes = memoryBytes;
    this.#pool = new ReaderPool({
      supply: this.#supply,
      untrusted: this.untrusted,
      readersMin: options.readersMin ?? 1,
      readersMax: options.readersMax ?? 4,
      waitingMax: pendingReads,
      memoryBytes,
      totalMemoryBytes: options.readersMemoryBytes ?? Number.POSITIVE_INFINITY,
      snapshotMsMax: this.#snapshotMsMax,
      databaseBytes: () => this.#databaseBytes,
    });
  }

  allowChecksums(isAllowed: boolean): void {
    if (isAllowed === this.#allowsChecksums) return;
    this.#allowsChecksums = isAllowed;
    this.#snapshots.forgetCopies();
    for (const writer of this.#writers) writer.allowChecksums(isAllowed);
  }

  takeCleanups(): [string, Uint8Array][] {
    return this.#cleanups.splice(0);
  }

  /** Process ID of the spare process, or 0 if there is none. */
  get reservePid(): number {
    return this.#supply.reservePid;
  }

  /** Process ID of the newest writer, or 0 if there is none. */
  get writerPid(): number {
    return [...this.#writers].at(-1)?.pid ?? 0;
  }

  get readers(): Readers & Pick<ReaderPool, "pids" | "restarts"> {
    return this.#pool;
  }

  get snapshots(): SnapshotFiles & ContentReader & CopyChecker & DamageReporter & DatabaseChecker {
    return this.#snapshots;
  }

  /**
   * Completes a snapshot installation that a crash interrupted, and removes stale files. Call this
   * before opening a writer. `base` is the last entry compacted from the log. `holds` returns
   * whether an entry is in the log or is `base`.
   */
  async finishInstall(base: EntryId, holds: (mark: EntryId) => boolean): Promise<void> {
    await this.#directory.recover(base, holds);
    await this.#snapshots.load();
  }

  /**
   * Checks whether catalog.db has changed since a node closed it. Call this before opening a
   * writer.
   */
  checkFile(): FileCheck {
    return this.#seal.check();
  }

  /** Like `checkFile`, for the files of the databases. */
  hasChangedDatabase(): boolean {
    return this.#seal.hasChanged();
  }

  /**
   * Checks catalog.db and returns its last applied entry. Call this before opening a writer.
   * @throws Error if the check fails
   */
  inspectFile(): Promise<EntryId> {
    return this.#snapshots.inspect();
  }

  /** Accepts all files in their current state. */
  async acceptFile(): Promise<void> {
    await this.#snapshots.accept();
    this.#seal.forget();
  }

  compact(done: Completion<Compacted>): { cancel(): void } {
    let copying: { cancel(): void } | null = null;
    let isCancelled = false;
    // A killed writer may still finish a commit, which the copy must include.
    this.#whenNoWriter(() => {
      copying = this.#snapshots.compact((error, compacted) => {
        this.#databaseBytes = compacted?.after ?? this.#databaseBytes;
        done(error, compacted);
      });
      if (isCancelled) copying.cancel();
    });
    return {
      cancel: () => {
        isCancelled = true;
        copying?.cancel();
      },
    };
  }

  install(mark: EntryId, done: (error: Error | null) => void): void {
    this.#swap(() => this.#directory.install(mark), done);
  }

  exchange(mark: EntryId, done: (error: Error | null) => void): void {
    this.#swap(() => this.#directory.exchange(mark), done);
  }

  #swap(replace: () => Promise<void>, done: (error: Error | null) => void): void {
    const swap = (): void => {
      const finish = (error: Error | null): void => {
        this.#snapshots.resume();
        this.#databaseBytes = totalBytes(databasesDirectory(this.#directory.database));
        setImmediate(() => done(error));
      };
      replace().then(() => finish(null), finish);
    };
    // A process that still had the old file open would restore its WAL.
    this.#pool.suspend(() => this.#snapshots.suspend(() => this.#whenNoWriter(swap)));
  }

  /** Stops the snapshot tasks. Call this after the writers and readers have been closed. */
  close(done: () => void): void {
    this.#snapshots.close(done);
  }

  #whenNoWriter(then: () => void): void {
    this.#onNoWriter = then;
    this.#checkNoWriter();
  }

  #checkNoWriter(): void {
    if (this.#writers.size + this.#sideWriters.size > 0) return;
    const then = this.#onNoWriter;
    this.#onNoWriter = null;
    then?.();
  }

  openSideWriter(terms: LoanTerms, events: WriterEvents): Writer & Pick<WriterClient, "pid"> {
    const writer: WriterClient = new WriterClient(this.#supply, this.#memoryBytes, {
      ...events,
      pinned() {},
      copierFailed() {},
      unsealed() {},
      exited: (reason) => {
        this.#sideWriters.delete(writer);
        events.exited(reason);
        this.#checkNoWriter();
      },
    });
    this.#sideWriters.add(writer);
    writer.startAsSideWriter(terms);
    return writer;
  }

  openWriter(events: WriterEvents, isAfterCrash = false): Writer & Pick<WriterClient, "pid"> {
    const writer: WriterClient = new WriterClient(this.#supply, this.#memoryBytes, {
      ready: (state) => {
        // Do not start readers on a file that another program has modified.
        if (state.changed === undefined) this.#pool.start();
        if (!this.#allowsChecksums) writer.allowChecksums(false);
        events.ready(state);
      },
      executed: (id, outcome, samples) => events.executed(id, outcome, samples),
      applied: (last, mismatch) => events.applied(last, mismatch),
      committed: (last) => events.committed(last),
      loans: (report) => events.loans?.(report),
      reclaimed: (id) => events.reclaimed?.(id),
      recovered: (next) => events.recovered?.(next),
      health: (health) => {
        const quarantined = health.quarantined.map(({ id }) => id).join();
        // A copy may be of a file that has turned out to be wrong, or has been repaired since.
        if (quarantined !== this.#quarantined) this.#snapshots.forgetCopies();
        this.#quarantined = quarantined;
        events.health?.(health);
      },
      trust: (changes) => this.untrusted.update(changes),
      using: (id) => events.using?.(id),
      tablesWritten: (tables) => events.tablesWritten?.(tables),
      settings: (settings) => events.settings(settings),
      checkpointed: (index) => {
        this.#pinnedSinceMs = null;
        events.checkpointed(index);
      },
      changed: (what) => events.changed(what),
      memoryUsed: (bytes) => events.memoryUsed(bytes),
      applying: (index, leaderMs) => events.applying?.(index, leaderMs),
      committing: () => events.committing?.(),
      spaceUsed: (bytes) => events.spaceUsed(bytes),
      namedUsage: ({
        diskBytes,
        largest = [],
        pinned,
        abandoned = [],
        hasNamed = false,
        feeds,
      }) => {
        this.hasNamed = hasNamed;
        this.feeds = feeds;
        this.#cleanups = [];
        for (const name of abandoned)
          this.#cleanups.push([CATALOG, encodeCatalogChange({ verb: "drop", name })]);
        for (const [name, bytesMax] of feeds?.due ?? [])
          this.#cleanups.push([name, encodeScript(`PRAGMA ${FEED_PRAGMAS.expire}(${bytesMax})`)]);
        this.largest = largest;
        this.#databaseBytes = diskBytes;
        this.#pool.endTokenReads(pinned);
        this.#pool.closeDropped();
      },
      proceduresLoaded: (error) => {
        if (error !== null) this.#proceduresFailed?.(error);
        events.proceduresLoaded?.(error);
      },
      copierFailed: (why) => {
        this.#logger.warn(
          { why },
          "background checkpointing failed, so writes will wait for checkpoints",
        );
      },
      unsealed: (why) => {
        const lost =
          "cannot seal catalog.db, so the next start will not detect changes made by other programs";
        this.#logger.warn({ why }, lost);
      },
      pinned: (bytes) => this.#pinned(writer, bytes),
      exited: (reason) => {
        this.#writers.delete(writer);
        events.exited(reason);
        this.#checkNoWriter();
      },
    });
    this.#writers.add(writer);
    writer.start(isAfterCrash);
    return writer;
  }

  /**
   * Aborts streamed reads that block complete checkpoints for too long. Overlapping reads could
   * block them indefinitely.
   */
  #pinned(writer: WriterClient, bytes: number): void {
    // Computing a digest also holds a snapshot, so aborting the streams would not help.
    if (this.#snapshots.isDigesting) return;
    const nowMs = performance.now();
    this.#pinnedSinceMs ??= nowMs;
    const isOld = nowMs - this.#pinnedSinceMs > this.#snapshotMsMax;
    if (!isOld && bytes <= this.#snapshotBytesMax) return;
    this.#pinnedSinceMs = nowMs;
    this.#pool.releaseSnapshots();
    writer.checkpoint();
  }
}

function supplyOptions(options: EngineSupervisorOptions): ChildSupplyOptions {
  const { dir, limits, engineVersion, autoVacuum, lockWaitMs, walBytesMax, command, logger } =
    options;
  const given = {
    dir,
    limits: limits ?? DEFAULT_LIMITS,
    engineVersion,
    engine: options.engine,
    autoVacuum: autoVacuum ?? "none",
    minFreeBytes: options.minFreeBytes ?? 0,
    openLimits: openLimits(),
    readersMax: options.readersMax,
    measuresStatements: options.measuresStatements,
    lockWaitMs: lockWaitMs ?? 10_000,
    walBytesMax: walBytesMax ?? 64 * MIB,
    extensions: options.extensions ?? [],
  };
  const reserve = options.reserve ?? true;
  return { given, reserve, logger, command, procedures: options.procedures };
}
