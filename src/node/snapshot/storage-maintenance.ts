/**
 * Coordinates what replaces the database file or truncates the log, so that these tasks never run at the same time:
 * log compaction, catch-up and repair by a snapshot, and vacuum.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Engine } from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Log, LogHold } from "../../ports/log.ts";
import type { VacuumSink } from "../../ports/node-service.ts";
import type { Compactor, SnapshotFetcher } from "../../ports/snapshot.ts";
import type { SnapshotMark, SnapshotRequest } from "../../raft/effect.ts";
import type { EntryId, LogIndex, NodeId, Term } from "../../raft/entry.ts";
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
  /** A snapshot of another node has replaced the database. */
  replaced(mark: EntryId): void;
  /** @returns why this node's database cannot be compacted now; null: it can */
  refuseVacuum(): Failure | null;
  /** Nothing is applied for this reason, and the node must not lead; null ends it. */
  pause(why: Failure | null): void;
  broken(error: Error): void;
}

/** Compaction takes about a millisecond, so it runs in every fifth sweep only. */
const SWEEPS_PER_COMPACTION = 5;
/** A fetched snapshot may still be installed this many sweeps after Raft's last request. */
const SWEEPS_BEHIND = 50;

export class StorageMaintenance {
  readonly #parts: StorageMaintenanceParts;
  readonly #compaction: Compaction;
  readonly #restore: SnapshotRestore;
  readonly #vacuum: Vacuum;
  #sweeps = 0;
  /** The sweep of Raft's last request for a snapshot. */
  #requestedAt = Number.NEGATIVE_INFINITY;

  constructor(parts: StorageMaintenanceParts) {
    const { environment, logger, log, engine, fetcher, compactor, raft, driver } = parts;
    const { limits, pause, broken, archiveHold, isDiskTight } = parts;
    this.#parts = parts;
    this.#compaction = new Compaction({ log, logger, limits, raft, archiveHold, isDiskTight });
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
        parts.replaced(mark);
      },
      broken,
    });
    this.#vacuum = new Vacuum({
      logger,
      engine,
      compactor,
      driver,
      refusal: () => this.#refuseVacuum(),
      pause,
      replaced: (mark) => this.#compaction.replaced(mark.index),
      broken,
    });
  }

  /** Replaces a diverged database by that of one of these nodes. Until then the log is not truncated. */
  repair(sources: readonly NodeId[], atLeast: LogIndex): void {
    this.#vacuum.afterwards(() => this.#restore.repair(sources, atLeast));
  }

  vacuum(sink: VacuumSink): void {
    this.#vacuum.run(sink);
  }

  #refuseVacuum(): Failure | null {
    const isBehind = this.#sweeps - this.#requestedAt < SWEEPS_BEHIND;
    if (!this.#restore.isBusy && !isBehind) return this.#parts.refuseVacuum();
    return failure("REFUSED", "this node is taking over another node's database: try again later");
  }

  checkpointed(index: LogIndex): void {
    this.#compaction.checkpointed(index);
  }

  /** Called regularly. */
  sweep(): void {
    this.#sweeps += 1;
    if (this.#vacuum.isUnderWay) return;
    this.#restore.sweep();
    if (this.#restore.isRepairing) return;
    if (this.#sweeps % SWEEPS_PER_COMPACTION === 0) this.#compaction.run();
  }

  /** Raft needs a snapshot. It repeats the request while the need lasts. */
  catchUp(request: SnapshotRequest): void {
    this.#requestedAt = this.#sweeps;
    if (!this.#vacuum.isUnderWay) this.#restore.catchUp(request);
  }

  install(snapshot: SnapshotMark): void {
    this.#restore.install(snapshot);
  }

  /** @returns null if the log no longer holds this entry's term */
  termAt(index: LogIndex): Term | null {
    const { log } = this.#parts;
    return index < log.firstIndex() - 1 ? null : log.term(index);
  }

  stop(): void {
    this.#restore.stop();
    this.#vacuum.stop();
  }
}
