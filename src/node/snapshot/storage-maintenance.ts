/**
 * Coordinates log compaction, snapshot catch-up, repair and vacuum. These tasks replace the
 * database file or truncate the log, so they must never run at the same time.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Engine } from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Log, LogHold } from "../../ports/log.ts";
import type { VacuumSink } from "../../ports/node-service.ts";
import type { Compactor, SnapshotFetcher } from "../../ports/snapshot.ts";
import type { SnapshotMark, SnapshotRequest } from "../../raft/effect.ts";
import type { LogIndex, NodeId, Term } from "../../raft/entry.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import { Compaction, type CompactionLimits } from "./compaction.ts";
import { SnapshotRestore } from "./snapshot-restore.ts";
import { Vacuum } from "./vacuum.ts";

export interface StorageMaintenanceParts {
  readonly limits: CompactionLimits;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly log: Log;
  readonly engine: Engine;
  readonly fetcher: SnapshotFetcher;
  readonly compactor: Compactor | undefined;
  readonly raft: Pick<RaftLoop, "status" | "progress" | "step">;
  readonly driver: WriterDriver;
  archiveHold(): LogHold | null;
  isDiskTight(): boolean;
  hasImages?(): boolean;
  /** Called after a snapshot from another node has replaced the database. */
  replaced(): void;
  /** Returns the reason that this node cannot be vacuumed now, or null if it can. */
  refuseVacuum(): Failure | null;
  /**
   * Pauses the application of log entries and prevents this node from becoming leader. Pass null to
   * resume.
   */
  pause(why: Failure | null): void;
  broken(error: Error): void;
}

/** Compaction takes about a millisecond, so it runs only on every other sweep. */
const SWEEPS_PER_COMPACTION = 2;
/**
 * A fetched snapshot may still be installed up to this many sweeps after Raft last requested it.
 */
const SWEEPS_BEHIND = 25;

export class StorageMaintenance {
  readonly #parts: StorageMaintenanceParts;
  readonly #compaction: Compaction;
  readonly #restore: SnapshotRestore;
  readonly #vacuum: Vacuum;
  #sweeps = 0;
  /** The sweep count when Raft last requested a snapshot. */
  #requestedAt = Number.NEGATIVE_INFINITY;

  constructor(parts: StorageMaintenanceParts) {
    const { environment, logger, log, engine, fetcher, compactor, raft, driver } = parts;
    const { limits, pause, broken, archiveHold, isDiskTight } = parts;
    this.#parts = parts;
    const wallMs = () => environment.wallMs();
    this.#compaction = new Compaction({
      log,
      logger,
      limits,
      raft,
      engine,
      wallMs,
      archiveHold,
      isDiskTight,
      hasImages: () => parts.hasImages?.() === true,
    });
    this.#restore = new SnapshotRestore({
      environment,
      logger,
      log,
      engine,
      fetcher,
      raft,
      driver,
      replaced: (mark) => {
        this.#compaction.replaced(mark.index);
        parts.replaced();
      },
      broken,
    });
    this.#vacuum = new Vacuum({
      logger,
      compactor,
      driver,
      refusal: () => this.#refuseVacuum(),
      pause,
    });
  }

  /**
   * Replaces a diverged database with a copy from one of these nodes. Log truncation is paused in
   * the meantime.
   */
  repair(sources: readonly NodeId[], atLeast: LogIndex): void {
    this.#vacuum.afterwards(() => this.#restore.repair(sources, atLeast));
  }

  vacuum(sink: VacuumSink): void {
    this.#vacuum.run(sink);
  }

  #refuseVacuum(): Failure | null {
    const isBehind = this.#sweeps - this.#requestedAt < SWEEPS_BEHIND;
    if (!this.#restore.isBusy && !isBehind) return this.#parts.refuseVacuum();
    return failure(
      "REFUSED",
      "this node is fetching a snapshot from another node: try again later",
    );
  }

  checkpointed(index: LogIndex): void {
    this.#compaction.checkpointed(index);
  }

  /** Advances a repair or compacts the log. Called periodically. */
  sweep(): void {
    this.#sweeps += 1;
    if (this.#vacuum.isInProgress) return;
    this.#restore.sweep();
    if (this.#restore.isRepairing) return;
    if (this.#sweeps % SWEEPS_PER_COMPACTION === 0) this.#compaction.run();
  }

  /** Handles a snapshot request, which Raft repeats for as long as it needs the snapshot. */
  catchUp(request: SnapshotRequest): void {
    this.#requestedAt = this.#sweeps;
    if (!this.#vacuum.isInProgress) this.#restore.catchUp(request);
  }

  install(snapshot: SnapshotMark): void {
    this.#restore.install(snapshot);
  }

  /** Returns the term of this entry, or null if it has been truncated from the log. */
  termAt(index: LogIndex): Term | null {
    const { log } = this.#parts;
    return index < log.firstIndex() - 1 ? null : log.term(index);
  }

  stop(): void {
    this.#restore.stop();
    this.#vacuum.stop();
  }
}
