/**
 * The state machine of a real node: one writer process and a few reader processes on one data directory.
 *
 * The node's own process must never open the database file: closing it would release the POSIX locks of all its other users in
 * the process.
 */

import { join } from "node:path";
import type { KnownExtension } from "../model/extension.ts";
import { DEFAULT_LIMITS, type Limits } from "../model/limits.ts";
import type { AutoVacuum } from "../model/settings.ts";
import type { Engine, FileCheck, Readers, Writer, WriterEvents } from "../ports/engine.ts";
import type { Logger } from "../ports/environment.ts";
import type { Compactor, Completion, CopyChecker, SnapshotFiles } from "../ports/snapshot.ts";
import type { EntryId } from "../raft/entry.ts";
import { fileSize } from "../std/files.ts";
import { FileSeal } from "./data-dir/clean-shutdown-seal.ts";
import { ChildSupply, type ChildSupplyOptions } from "./ipc/child-supply.ts";
import { ReaderPool } from "./reader/reader-pool.ts";
import { SnapshotDirectory } from "./snapshot/snapshot-directory.ts";
import { ProcessSnapshotFiles } from "./snapshot/snapshot-files.ts";
import { contentCodec, verdictCodec } from "./state-machine/majority-verdict.ts";
import { WriterClient } from "./writer/writer-client.ts";

export interface ProcessEngineOptions {
  /** The data directory: holds `main.db` and `writer.lock`. Must exist. */
  readonly dir: string;
  readonly logger: Logger;
  readonly limits?: Limits;
  /** See StateMachineOptions. */
  readonly engineVersion?: string;
  /** See StateMachineOptions. */
  readonly engine?: string;
  /** Mode of a new database file. Default none. */
  readonly autoVacuum?: AutoVacuum;
  /** See StateMachineOptions. */
  readonly minFreeBytes?: number;
  /** Number of reader processes that always run. 1 to readersMax, default 1. */
  readonly readersMin?: number;
  /** Maximum number of reader processes. Default 4. */
  readonly readersMax?: number;
  /** A streamed read fails with SNAPSHOT_TOO_OLD after this time. Milliseconds, default 60,000. */
  readonly snapshotMsMax?: number;
  /** The same if streamed reads make the WAL grow to this size. Bytes, default 256 MiB. */
  readonly snapshotBytesMax?: number;
  /** Time that a new writer waits for the old one to exit. Milliseconds, default 10,000. */
  readonly lockWaitMs?: number;
  /** A busy writer checkpoints at this size of the WAL, or after 2 s at an eighth of it. Bytes, default 64 MiB. */
  readonly walBytesMax?: number;
  /** A copy for another node is deleted this long after its last use. Milliseconds, default 120,000. */
  readonly copyKeepMs?: number;
  /** Keep a spare process, to replace another one quickly. Default true. */
  readonly reserve?: boolean;
  /** Loaded by all processes that open the database. Default none. */
  readonly extensions?: readonly KnownExtension[];
  /** For tests: the program of the child processes. */
  readonly command?: readonly string[];
}

const MIB = 1024 * 1024;
/** Timeout for copying or checking a database, far more than a healthy disk needs. */
const SNAPSHOT_TASK_MS_MAX = 3_600_000;

/** The first process is the first writer. Readers start when it is ready. */
export class ProcessEngine implements Engine, Compactor {
  readonly verdicts = verdictCodec;
  readonly contents = contentCodec;
  readonly #supply: ChildSupply;
  readonly #pool: ReaderPool;
  readonly #directory: SnapshotDirectory;
  readonly #seal: FileSeal;
  readonly #logger: Logger;
  readonly #snapshots: ProcessSnapshotFiles;
  readonly #snapshotMsMax: number;
  readonly #snapshotBytesMax: number;
  /** Those that have not exited yet. */
  readonly #writers = new Set<WriterClient>();
  #onNoWriter: (() => void) | null = null;
  /** When readers began to prevent complete checkpoints; null while they do not. */
  #pinnedSinceMs: number | null = null;

  constructor(options: ProcessEngineOptions) {
    this.#supply = new ChildSupply(supplyOptions(options));
    this.#directory = new SnapshotDirectory(options.dir);
    this.#snapshotMsMax = options.snapshotMsMax ?? 60_000;
    this.#snapshotBytesMax = options.snapshotBytesMax ?? 256 * MIB;
    this.#snapshots = new ProcessSnapshotFiles({
      directory: this.#directory,
      supply: this.#supply,
      logger: options.logger,
      keepMs: options.copyKeepMs ?? 120_000,
      taskMsMax: SNAPSHOT_TASK_MS_MAX,
    });
    const path = join(options.dir, "main.db");
    this.#seal = new FileSeal(path);
    this.#logger = options.logger;
    const { pendingReads, memoryBytes } = options.limits ?? DEFAULT_LIMITS;
    this.#pool = new ReaderPool({
      supply: this.#supply,
      readersMin: options.readersMin ?? 1,
      readersMax: options.readersMax ?? 4,
      waitingMax: pendingReads,
      memoryBytes,
      snapshotMsMax: this.#snapshotMsMax,
      databaseBytes: () => fileSize(path) + fileSize(`${path}-wal`),
    });
  }

  /** Process id of the spare process; 0 if there is none. */
  get reservePid(): number {
    return this.#supply.reservePid;
  }

  /** Process id of the newest writer; 0 if there is none. */
  get writerPid(): number {
    return [...this.#writers].at(-1)?.pid ?? 0;
  }

  get readers(): Readers & Pick<ReaderPool, "pids" | "restarts"> {
    return this.#pool;
  }

  get snapshots(): SnapshotFiles & CopyChecker {
    return this.#snapshots;
  }

  /**
   * Finishes the installation of a snapshot that a crash has interrupted, and removes old files. Call it before the first writer.
   * `base`: the last entry that the log has dropped. `holds`: whether an entry is in the log, or is `base`.
   */
  async recover(base: EntryId, holds: (mark: EntryId) => boolean): Promise<void> {
    await this.#directory.recover(base, holds);
    await this.#snapshots.load();
  }

  /** Whether the database file was changed since a node closed it. Call it before the first writer. */
  checkFile(): FileCheck {
    return this.#seal.check();
  }

  /** Checks the file, and returns its last applied entry. Call it before the first writer. @throws Error with the problem */
  inspectFile(): Promise<EntryId> {
    return this.#snapshots.inspect();
  }

  /** Accepts the file as it is now. */
  acceptFile(): void {
    this.#seal.forget();
  }

  compact(done: Completion<EntryId>): { cancel(): void } {
    let copying: { cancel(): void } | null = null;
    let isCancelled = false;
    // A writer that was killed may still commit, and the copy must contain that.
    this.#whenNoWriter(() => {
      copying = this.#snapshots.compact(done);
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
        setImmediate(() => done(error));
      };
      replace().then(() => finish(null), finish);
    };
    // A process that still had the old file open would restore its WAL.
    this.#pool.suspend(() => this.#snapshots.suspend(() => this.#whenNoWriter(swap)));
  }

  /** Ends the snapshot tasks. Call it after writers and readers were closed. */
  close(done: () => void): void {
    this.#snapshots.close(done);
  }

  #whenNoWriter(then: () => void): void {
    if (this.#writers.size === 0) then();
    else this.#onNoWriter = then;
  }

  openWriter(events: WriterEvents): Writer & Pick<WriterClient, "pid"> {
    const writer: WriterClient = new WriterClient(this.#supply, {
      ready: (state) => {
        // A file that another program has changed is not read.
        if (state.changed === undefined) this.#pool.start();
        events.ready(state);
      },
      executed: (id, outcome) => events.executed(id, outcome),
      applied: (last, mismatch) => events.applied(last, mismatch),
      committed: (last) => events.committed(last),
      settings: (settings) => events.settings(settings),
      checkpointed: (index) => {
        this.#pinnedSinceMs = null;
        events.checkpointed(index);
      },
      changed: (what) => events.changed(what),
      memoryUsed: (bytes) => events.memoryUsed(bytes),
      spaceUsed: (bytes) => events.spaceUsed(bytes),
      copierFailed: (why) => {
        this.#logger.warn({ why }, "the writer copies its WAL by itself: writes wait for it");
      },
      unsealed: (why) => {
        const lost = "main.db has no seal: the next start cannot tell whether it was changed";
        this.#logger.warn({ why }, lost);
      },
      pinned: (bytes) => this.#pinned(writer, bytes),
      exited: (reason) => {
        this.#writers.delete(writer);
        events.exited(reason);
        if (this.#writers.size > 0) return;
        const then = this.#onNoWriter;
        this.#onNoWriter = null;
        then?.();
      },
    });
    this.#writers.add(writer);
    writer.start();
    return writer;
  }

  /** Ends streamed reads that prevent complete checkpoints for too long: overlapping ones could do so for ever. */
  #pinned(writer: WriterClient, bytes: number): void {
    // A digest holds a snapshot too, so ending the streams would not help.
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

function supplyOptions(options: ProcessEngineOptions): ChildSupplyOptions {
  const { dir, limits, engineVersion, autoVacuum, lockWaitMs, walBytesMax, command, logger } =
    options;
  const given = {
    dir,
    limits: limits ?? DEFAULT_LIMITS,
    engineVersion: engineVersion ?? "",
    engine: options.engine ?? "",
    autoVacuum: autoVacuum ?? "none",
    minFreeBytes: options.minFreeBytes ?? 0,
    lockWaitMs: lockWaitMs ?? 10_000,
    walBytesMax: walBytesMax ?? 64 * MIB,
    extensions: options.extensions ?? [],
  };
  const reserve = options.reserve ?? true;
  return { given, reserve, logger, ...(command === undefined ? {} : { command }) };
}
