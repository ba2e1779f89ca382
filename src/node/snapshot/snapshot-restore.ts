/**
 * Fetches a snapshot from another node and replaces this node's database with it.
 * During catch-up, the other nodes have truncated entries that this node needs, so its log is reset
 * to the snapshot. During a repair, the log is kept, and the files are swapped once the log has
 * reached the snapshot's index.
 * The steps are ordered so that a crash at any point is safe
 * (docs/decisions/consensus.md#snapshots).
 */

import type { Engine } from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { SnapshotFetcher } from "../../ports/snapshot.ts";
import type { SnapshotMark, SnapshotRequest } from "../../raft/effect.ts";
import type { Configuration, EntryId, LogIndex, NodeId } from "../../raft/entry.ts";
import { voterIds } from "../../raft/quorum.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import { holdsEntry } from "../consensus/restore-raft.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";

export interface SnapshotRestoreParts {
  readonly environment: Environment;
  readonly logger: Logger;
  readonly log: Log;
  readonly engine: Pick<Engine, "install" | "exchange">;
  readonly fetcher: SnapshotFetcher;
  readonly raft: Pick<RaftLoop, "status" | "step">;
  readonly driver: Pick<WriterDriver, "applicableIndex" | "suspend" | "resume">;
  /** Called after the database has been replaced. */
  replaced(mark: EntryId): void;
  broken(error: Error): void;
}

/**
 * A pending replacement of a diverged database with a copy from one of `sources`, at index
 * `atLeast` or later.
 */
interface Repair {
  readonly sources: readonly NodeId[];
  readonly atLeast: LogIndex;
  /** The fetched snapshot, once it has been verified and is durable. */
  ready: EntryId | null;
}

/**
 * Delay before a failed repair is retried. Catch-up needs no such delay because Raft repeats its
 * own requests.
 */
const RETRY_MS = 500;

export class SnapshotRestore {
  readonly #parts: SnapshotRestoreParts;
  #fetching: { readonly purpose: "catchUp" | "repair"; cancel(): void } | null = null;
  /** Failed attempts since the last success. Each attempt uses the next source. */
  #attempts = 0;
  #repair: Repair | null = null;
  #notBeforeMs = 0;
  #isReplacing = false;
  #stopped = false;

  constructor(parts: SnapshotRestoreParts) {
    this.#parts = parts;
  }

  get isRepairing(): boolean {
    return this.#repair !== null;
  }

  get isBusy(): boolean {
    return this.#repair !== null || this.#fetching !== null || this.#isReplacing;
  }

  stop(): void {
    this.#stopped = true;
    this.#repair = null;
    this.#cancelFetch();
  }

  // --- catch-up ----------------------------------------------------------------------------------

  /**
   * Fetches a snapshot for Raft, which repeats the request until it is satisfied. Catch-up takes
   * priority over a repair, because the repair depends on the same entries.
   */
  catchUp({ from: leader, index }: SnapshotRequest): void {
    if (this.#stopped || this.#isReplacing || this.#fetching?.purpose === "catchUp") return;
    this.#cancelFetch();
    const { raft, logger } = this.#parts;
    const { id, configuration } = raft.status();
    // Try the leader last, because it is the busiest node.
    const followers = voterIds(configuration).filter((voter) => voter !== id && voter !== leader);
    logger.info(
      { index },
      "this node needs log entries that have been truncated: fetching a snapshot",
    );
    this.#fetch("catchUp", [...followers, leader], index, (mark, stored) => {
      const snapshot = { ...mark, configuration: stored ?? raft.status().configuration };
      raft.step({ kind: "snapshotReady", snapshot });
    });
  }

  /**
   * Installs the fetched snapshot that Raft has accepted. If the node crashes after the log has
   * been reset, startup completes the installation.
   */
  install({ index, term }: SnapshotMark): void {
    const { log, engine } = this.#parts;
    const mark = { index, term };
    this.#replace(mark, (done) => log.restart(mark, () => engine.install(mark, done)));
  }

  // --- repair ------------------------------------------------------------------------------------

  /** Replaces the database with a copy from one of the given nodes, which are tried in order. */
  repair(sources: readonly NodeId[], atLeast: LogIndex): void {
    if (this.#isReplacing) return;
    if (this.#fetching?.purpose === "repair") this.#cancelFetch();
    this.#repair = { sources, atLeast, ready: null };
    this.#attempts = 0;
    this.#notBeforeMs = 0;
    this.sweep();
  }

  /** Performs the next step of a repair. Called periodically. */
  sweep(): void {
    const repair = this.#repair;
    if (repair === null || this.#isReplacing || this.#fetching !== null) return;
    const { environment, log, engine, driver, logger } = this.#parts;
    const mark = repair.ready;
    if (mark === null) {
      if (environment.monotonicMs() < this.#notBeforeMs) return;
      const index = Math.max(repair.atLeast, log.firstIndex() - 1);
      this.#fetch("repair", repair.sources, index, (fetched) => {
        repair.ready = fetched;
        this.sweep();
      });
    } else if (mark.index <= driver.applicableIndex) {
      if (holdsEntry(log, mark)) {
        return this.#replace(mark, (done) => engine.exchange(mark, done));
      }
      logger.warn({ ...mark }, "the snapshot does not match the log: fetching another one");
      repair.ready = null;
    }
  }

  // --- shared ------------------------------------------------------------------------------------

  #fetch(
    purpose: "catchUp" | "repair",
    sources: readonly NodeId[],
    atLeast: LogIndex,
    ready: (mark: EntryId, configuration: Configuration | null) => void,
  ): void {
    const { environment, logger, fetcher } = this.#parts;
    const source = sources[this.#attempts % sources.length];
    if (source === undefined) return;
    logger.info({ source, index: atLeast, purpose }, "fetching a snapshot");
    const running = fetcher.fetch(source, atLeast, {
      ready: ({ index, term }, configuration) => {
        if (this.#stopped) return;
        this.#fetching = null;
        this.#attempts = 0;
        logger.info({ source, index, term }, "received a snapshot");
        ready({ index, term }, configuration);
      },
      failed: (reason) => {
        this.#fetching = null;
        this.#attempts += 1;
        this.#notBeforeMs = environment.monotonicMs() + RETRY_MS;
        logger.warn({ source, reason }, "failed to fetch a snapshot");
      },
    });
    this.#fetching = { purpose, cancel: () => running.cancel() };
  }

  #cancelFetch(): void {
    this.#fetching?.cancel();
    this.#fetching = null;
    if (this.#repair !== null) this.#repair.ready = null;
  }

  /** Suspends the writer, runs the steps that replace the database, and resumes the writer. */
  #replace(mark: EntryId, steps: (done: (error: Error | null) => void) => void): void {
    const { logger, driver, replaced, broken } = this.#parts;
    this.#cancelFetch();
    this.#isReplacing = true;
    driver.suspend();
    steps((error) => {
      if (error !== null) {
        return broken(new Error(`the database cannot be replaced: ${error.message}`));
      }
      this.#isReplacing = false;
      this.#repair = null;
      logger.info({ ...mark }, "the database was replaced by a snapshot");
      driver.resume(mark.index);
      replaced(mark);
    });
  }
}
