/**
 * Handles a full disk, and a writer process that cannot start.
 * A leader refuses writes and hands the leadership to a follower that can take them. A follower leaves elections to the
 * others. Votes and reads go on. All of this ends with its cause.
 */

import type { Environment, FreeSpace, Logger, Timer } from "../ports/environment.ts";
import type { Log } from "../ports/log.ts";
import { NO_NODE, type NodeId } from "../raft/entry.ts";
import type { Failure } from "../sql/errors.ts";
import { type Problem, problem } from "../sql/problems.ts";
import { bestSuccessor } from "./consensus/handover.ts";
import type { RaftLoop } from "./consensus/raft-loop.ts";
import { noSpace } from "./unavailable-errors.ts";

export interface DiskSpaceParts {
  readonly id: NodeId;
  readonly dir: string;
  /** With less than this the disk counts as full. 0: only the errors of the log and the writer count. */
  readonly minFreeBytes: number;
  /** Half the time between two attempts to hand over. */
  readonly electionMs: number;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly log: Log;
  readonly space: FreeSpace | undefined;
  readonly raft: Pick<RaftLoop, "status" | "progress" | "step">;
  /** Whether this peer runs the cluster's machine version. */
  fits(peer: NodeId): boolean;
  /** Refuses the writes that have not started. */
  refuse(why: Failure): void;
}

/** The disk is nearly low below this many times the minimum. */
const NEARLY_LOW_FACTOR = 4;

export class DiskSpace {
  readonly #parts: DiskSpaceParts;
  readonly #monitor: SpaceMonitor | null;
  readonly #lowPeers = new Set<NodeId>();
  /** Why there is no writer process at the moment; null: there is one. */
  #writerFailure: Failure | null = null;
  #wasLow = false;
  #transferAtMs = Number.NEGATIVE_INFINITY;

  constructor(parts: DiskSpaceParts) {
    this.#parts = parts;
    const { environment, space, dir, minFreeBytes, log, logger } = parts;
    const checked = (): void => this.sweep();
    this.#monitor =
      space === undefined || minFreeBytes === 0
        ? null
        : new SpaceMonitor({ environment, space, dir, minFreeBytes, checked });
    log.onSpace = (isFull) => {
      const message = "the log finds no space for its next segment, or too many files are open";
      if (isFull) logger.warn({ dir }, message);
      this.sweep();
    };
  }

  get isLow(): boolean {
    return this.#monitor?.isLow === true || this.#parts.log.isFull || this.#writerFailure !== null;
  }

  /** Time to drop what is only kept for a backup, before writes are refused. */
  get isNearlyLow(): boolean {
    const free = this.#monitor?.bytes ?? null;
    return this.isLow || (free !== null && free < NEARLY_LOW_FACTOR * this.#parts.minFreeBytes);
  }

  /** For the node's status; empty while the writer works. */
  get unavailableReason(): string {
    return this.#writerFailure?.message ?? "";
  }

  problems(): Problem[] {
    const refusal = this.refusal();
    if (refusal?.code !== "NO_SPACE") return [];
    return [
      problem("DISK_FULL", refusal.message, "delete other files on that disk, or enlarge it"),
    ];
  }

  start(): void {
    this.#monitor?.start();
  }

  stop(): void {
    this.#monitor?.stop();
  }

  /** Each message of a peer reports its disk. */
  peerReported(peer: NodeId, isLow: boolean): void {
    if (isLow) this.#lowPeers.add(peer);
    else this.#lowPeers.delete(peer);
  }

  hasSpace(peer: NodeId): boolean {
    return !this.#lowPeers.has(peer);
  }

  /** `why`: the writer process cannot run; null: it runs again. */
  writerPaused(why: Failure | null): void {
    this.#writerFailure = why;
    this.sweep();
  }

  /** @returns why this node takes no writes; null: it does. */
  refusal(): Failure | null {
    if (!this.isLow) return null;
    const why = this.#writerFailure;
    if (why !== null && why.code !== "NO_SPACE") return why;
    const { id, dir, minFreeBytes } = this.#parts;
    const free = this.#monitor?.bytes ?? null;
    const facts: Record<string, string> = { node: String(id), minFreeBytes: String(minFreeBytes) };
    if (free !== null) facts["freeBytes"] = String(free);
    const message =
      this.#monitor?.isLow === true
        ? `the disk of node ${id} is full, or nearly: free some in ${dir}`
        : `node ${id} finds no space in ${dir}, or cannot open another file or start a process: see its log`;
    return noSpace(message, facts);
  }

  /**
   * Whether this node may start an election after the death of `dead`. With a full disk it may not while another voter
   * may have space. The election timeout does not ask: then any leader is better than none.
   */
  mayLead(dead: NodeId): boolean {
    if (!this.isLow) return true;
    const { id, raft, fits } = this.#parts;
    return !raft
      .status()
      .configuration.voters.some(
        (voter) => voter !== id && voter !== dead && this.hasSpace(voter) && fits(voter),
      );
  }

  /** Called regularly: reports changes, and retries to hand the leadership over. */
  sweep(): void {
    const isLow = this.isLow;
    if (isLow !== this.#wasLow) this.#changed(isLow);
    if (isLow) this.#handOver();
  }

  #changed(isLow: boolean): void {
    this.#wasLow = isLow;
    const { logger, dir, minFreeBytes, refuse } = this.#parts;
    const facts = { dir, freeBytes: this.#monitor?.bytes ?? null, minFreeBytes };
    const refusal = this.refusal();
    if (refusal === null) return logger.info(facts, "this node takes writes again");
    logger.warn(facts, `this node takes no writes for now: ${refusal.message}`);
    refuse(refusal);
  }

  #handOver(): void {
    const { raft, environment, electionMs, logger, fits } = this.#parts;
    const nowMs = environment.monotonicMs();
    if (nowMs - this.#transferAtMs < 2 * electionMs) return;
    const passes = (peer: NodeId) => this.hasSpace(peer) && fits(peer);
    const to = bestSuccessor(raft.status(), raft.progress(), passes);
    if (to === NO_NODE) return;
    this.#transferAtMs = nowMs;
    logger.info({ to }, "handing the leadership to a node that can take writes");
    raft.step({ kind: "transferLeadership", to });
  }
}

export interface SpaceMonitorParts {
  readonly environment: Environment;
  readonly space: FreeSpace;
  readonly dir: string;
  readonly minFreeBytes: number;
  /** Called after each check. */
  checked(): void;
}

const CHECK_MS = 1_000;
/** Hysteresis: the disk has space again from this many times the minimum on. */
const RECOVERY_FACTOR = 1.125;

/** Compares the free disk space with the minimum once a second. */
export class SpaceMonitor {
  readonly #parts: SpaceMonitorParts;
  #timer: Timer | null = null;
  #isLow = false;
  #bytes: number | null = null;
  #stopped = false;

  constructor(parts: SpaceMonitorParts) {
    this.#parts = parts;
  }

  get isLow(): boolean {
    return this.#isLow;
  }

  /** Free bytes at the last check; null: unknown. */
  get bytes(): number | null {
    return this.#bytes;
  }

  start(): void {
    const { space, dir, minFreeBytes, environment, checked } = this.#parts;
    space.freeBytes(dir, (bytes) => {
      if (this.#stopped) return;
      this.#bytes = bytes;
      const mark = this.#isLow ? RECOVERY_FACTOR * minFreeBytes : minFreeBytes;
      // Unknown free space refuses nothing: a write that finds no space reports it.
      this.#isLow = bytes !== null && bytes < mark;
      checked();
      this.#timer = environment.after(CHECK_MS, () => this.start());
    });
  }

  stop(): void {
    this.#stopped = true;
    this.#timer?.cancel();
  }
}
