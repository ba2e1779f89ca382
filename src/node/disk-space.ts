/**
 * Handles a full, stalled or missing disk, and a writer process that cannot start (docs/decisions/full-disks.md).
 * A leader limits the database to what a majority can store, and hands the leadership to a follower with space. A follower
 * leaves elections to the others. Votes, reads and deletions go on. All of this ends with its cause.
 */

import type { Failure } from "../model/errors.ts";
import { NO_SPACE_LIMIT } from "../model/limits.ts";
import { type Problem, problem } from "../model/problems.ts";
import type { SpaceLimit } from "../ports/engine.ts";
import type { DataDisk, DiskUsage, Environment, Logger, Timer } from "../ports/environment.ts";
import type { Log } from "../ports/log.ts";
import type { DiskFacts } from "../ports/transport.ts";
import { NO_NODE, type NodeId } from "../raft/entry.ts";
import { memberIds, quorumValue, voterIds } from "../raft/quorum.ts";
import { bestSuccessor } from "./consensus/handover.ts";
import type { RaftLoop } from "./consensus/raft-loop.ts";
import { notServingProblem } from "./node-status.ts";
import { noSpace } from "./unavailable-errors.ts";

export interface DiskSpaceParts {
  readonly id: NodeId;
  readonly dir: string;
  /** Free space that new data must leave. 0: only the errors of the log and the writer count. */
  readonly minFreeBytes: number;
  /** Half the time between two attempts to hand over. */
  readonly electionMs: number;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly log: Log;
  readonly disk: DataDisk | undefined;
  readonly raft: Pick<RaftLoop, "status" | "progress" | "step">;
  isConnected(peer: NodeId): boolean;
  /** Whether this peer runs the cluster's engine version. */
  fits(peer: NodeId): boolean;
  /** Passes a changed limit to the writer. */
  limit(limit: SpaceLimit): void;
  /** Refuses the writes that have not started. */
  refuse(why: Failure): void;
}

const CHECK_MS = 250;
const TIGHT_CHECK_MS = 100;
/** The usable space in multiples of the minimum: the disk is full below the first, until it reaches the second. */
const FULL_FACTOR = 1.125;
const RECOVERY_FACTOR = 1.25;
/** A warning below this multiple: a write may be refused although a log segment is freed a moment later. */
const WARNING_FACTOR = 1.5;
/** Below this multiple of free space, the log is not kept for the archive. */
const NEARLY_LOW_FACTOR = 4;
/** The capacity of a voter that does not answer: lower than any other, so that it is part of no majority. */
const ABSENT = -1;
const FIX = "DELETE rows or DROP tables, delete other files on that disk, or enlarge it";

export class DiskSpace {
  readonly #parts: DiskSpaceParts;
  readonly #peers = new Map<NodeId, DiskFacts>();
  #usage: DiskUsage | null = null;
  /** Bytes of the database's pages that hold data; null until the writer reports them. */
  #usedBytes: number | null = null;
  #isFull = false;
  /** Why there is no writer process at the moment; null: there is one. */
  #writerFailure: Failure | null = null;
  #limit = NO_SPACE_LIMIT;
  #wasLow = false;
  #transferAtMs = Number.NEGATIVE_INFINITY;
  #timer: Timer | null = null;

  constructor(parts: DiskSpaceParts) {
    this.#parts = parts;
    parts.log.onSpace = (isFull) => {
      const message = "the log finds no space for its next segment, or too many files are open";
      if (isFull) parts.logger.warn({ dir: parts.dir }, message);
      this.#update();
    };
  }

  /** Another node should lead. */
  get isLow(): boolean {
    return this.#isFull || this.#parts.log.isFull || this.#writerFailure !== null;
  }

  /** Time to drop what is only kept for a backup, before writes are refused. */
  get isNearlyLow(): boolean {
    const free = this.#usage?.freeBytes ?? Number.POSITIVE_INFINITY;
    return this.isLow || free < NEARLY_LOW_FACTOR * this.#parts.minFreeBytes;
  }

  /** The log should be kept short. */
  get isTight(): boolean {
    return this.#usage?.isTight === true;
  }

  /** Sent to the peers with each message. */
  get facts(): DiskFacts {
    const { log } = this.#parts;
    const capacityBytes = log.isFull ? 0 : this.#usage?.capacityBytes;
    return { lowSpace: this.isLow, capacityBytes, logWrites: log.writes };
  }

  /** Why the writer is down, or null if it is running. */
  get unavailableReason(): string | null {
    return this.#writerFailure?.message ?? null;
  }

  problems(): Problem[] {
    const { id, dir, log, raft } = this.#parts;
    if (log.missingFile !== null) {
      const why = `${log.missingFile} was deleted, moved or replaced, or its volume was unmounted`;
      const fix = `stop node ${id}, mount or move ${dir} back, and start it; if that is lost, ${this.#afterLoss()}`;
      return [
        problem("DIRECTORY_MISSING", `node ${id} has stopped voting and serving: ${why}`, fix),
      ];
    }
    const problems = this.#spaceProblems();
    // Writes also wait while the log has no space for its next segment.
    if (raft.status().isStalled && !log.isFull) {
      const message = `the disk of node ${id} does not complete writes to ${dir}, so the node cannot vote, lead or acknowledge`;
      const fix =
        "check the disk or volume, and what else uses it; the node continues when its writes complete";
      problems.push(problem("DISK_STALLED", message, fix));
    }
    // A writer that lacks space is part of DISK_FULL: the node still serves stale reads.
    const why = this.#writerFailure;
    if (why !== null && why.code !== "NO_SPACE") problems.push(notServingProblem(id, why.message));
    return problems;
  }

  /** Only a majority of the other voters can readmit a node with an empty directory. */
  #afterLoss(): string {
    const { id, raft } = this.#parts;
    const { configuration } = raft.status();
    const restore = "restore a backup (balsa restore or balsa import)";
    if (quorumValue(configuration, (voter) => (voter === id ? 0 : 1)) === 1) {
      return `start it with an empty one while a majority has the data; otherwise see balsa recover --help, or ${restore}`;
    }
    return memberIds(configuration).some((member) => member !== id)
      ? `too few voters are left: run balsa recover on another node, or ${restore}`
      : `${restore}: no other node has the data`;
  }

  #spaceProblems(): Problem[] {
    if (this.#isFull || this.#parts.log.isFull || this.#writerFailure?.code === "NO_SPACE") {
      return [problem("DISK_FULL", this.#describe(), FIX)];
    }
    if (!this.#isBelow(WARNING_FACTOR)) return [];
    const message = `the disk of node ${this.#parts.id} is nearly full: ${this.#describeUsage()}`;
    return [problem("DISK_SPACE_LOW", message, FIX)];
  }

  /** Checks that the log is still on disk and measures the space: now, and then regularly. */
  start(): void {
    const { disk, log, raft, environment } = this.#parts;
    if (!log.checkFiles()) return;
    const usage = disk?.measure() ?? null;
    this.#usage = usage;
    this.#isFull =
      usage?.capacityBytes === 0 || this.#isBelow(this.#isFull ? RECOVERY_FACTOR : FULL_FACTOR);
    if (log.isFull) {
      // Until the log stalls, its active segment has space for deletions.
      if (raft.status().isStalled) disk?.releaseReserve();
    } else if (usage !== null && usage.missingBytes > 0 && this.#writerFailure === null) {
      disk?.fillReserve(usage);
    }
    this.#timer = environment.after(this.isTight ? TIGHT_CHECK_MS : CHECK_MS, () => this.start());
    this.#update();
  }

  stop(): void {
    this.#timer?.cancel();
  }

  /** Each message of a peer reports its disk. */
  peerReported(peer: NodeId, facts: DiskFacts): void {
    const before = this.#peers.get(peer);
    this.#peers.set(peer, facts);
    if (before?.capacityBytes !== facts.capacityBytes) this.#updateLimit();
  }

  hasSpace(peer: NodeId): boolean {
    return this.#peers.get(peer)?.lowSpace !== true;
  }

  spaceUsed(bytes: number): void {
    this.#usedBytes = bytes;
  }

  /** `why`: the writer process cannot run; null: it runs again. */
  writerPaused(why: Failure | null): void {
    this.#writerFailure = why;
    const refusal = this.refusal();
    if (refusal !== null) this.#parts.refuse(refusal);
    this.#update();
  }

  /** @returns why this node takes no writes at all; null: the writer decides for each write. */
  refusal(): Failure | null {
    const why = this.#writerFailure;
    if (why?.code !== "NO_SPACE") return why;
    return noSpace(this.#describe(), { node: String(this.#parts.id) });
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

  /** Whether the usable space, with the database's free pages, is below this multiple of the minimum. */
  #isBelow(factor: number): boolean {
    if (this.#usage === null) return false;
    const { freeBytes, missingBytes } = this.#usage;
    return freeBytes - missingBytes + this.#freePageBytes() < factor * this.#parts.minFreeBytes;
  }

  /** Negative while the WAL has pages for which the file must grow. */
  #freePageBytes(): number {
    const fileBytes = this.#usage?.fileBytes ?? 0;
    return fileBytes - (this.#usedBytes ?? fileBytes);
  }

  #describe(): string {
    const { id, dir } = this.#parts;
    return this.#isFull
      ? `the disk of node ${id} is full: ${this.#describeUsage()}`
      : `node ${id} finds no space in ${dir}, or cannot open another file or start a process: see its log`;
  }

  #describeUsage(): string {
    const { dir, minFreeBytes } = this.#parts;
    const mib = (bytes: number) => `${Math.max(0, Math.floor(bytes / 2 ** 20))} MiB`;
    const free = `${mib(this.#usage?.freeBytes ?? 0)} are free in ${dir} and ${mib(this.#freePageBytes())} inside the database`;
    return `${free}, and new data must leave ${mib(minFreeBytes)} (--min-free-bytes)`;
  }

  /** Reports changes, and retries to hand the leadership over. */
  #update(): void {
    const { logger, dir, disk } = this.#parts;
    // The entry that the writer failed on may be committed, and nothing can be deleted before it is applied.
    if (this.#writerFailure?.code === "NO_SPACE") disk?.releaseReserve();
    this.#updateLimit();
    const isLow = this.isLow;
    if (isLow && !this.#wasLow) {
      logger.warn(
        { dir },
        `this node refuses writes for now: ${this.refusal()?.message ?? this.#describe()}`,
      );
    } else if (this.#wasLow && !isLow) logger.info({ dir }, "this node takes writes again");
    this.#wasLow = isLow;
    if (isLow) this.#handOver();
  }

  #updateLimit(): void {
    const limit = this.#parts.log.isFull
      ? { bytes: 0, reason: this.#describeLog() }
      : this.#majorityLimit();
    if (limit.bytes === this.#limit.bytes && limit.reason === this.#limit.reason) return;
    this.#limit = limit;
    this.#parts.limit(limit);
  }

  #describeLog(): string {
    return `the disk of node ${this.#parts.id} is full, or the node cannot open another file`;
  }

  /** The most that the followers of some majority can store. Followers keep it too, for their first writes as leaders. */
  #majorityLimit(): SpaceLimit {
    const { id, raft, isConnected } = this.#parts;
    const { configuration } = raft.status();
    const capacityOf = (voter: NodeId): number => {
      if (voter === id) return NO_SPACE_LIMIT.bytes;
      const reported = this.#peers.get(voter)?.capacityBytes ?? NO_SPACE_LIMIT.bytes;
      return isConnected(voter) ? reported : ABSENT;
    };
    const bytes = quorumValue(configuration, capacityOf);
    if (bytes === ABSENT || bytes >= NO_SPACE_LIMIT.bytes) return NO_SPACE_LIMIT;
    const full = voterIds(configuration).filter(
      (voter) => capacityOf(voter) !== ABSENT && capacityOf(voter) <= bytes,
    );
    const disks =
      full.length === 1
        ? `the disk of node ${full[0]} is`
        : `the disks of nodes ${full.join(" and ")} are`;
    return { bytes, reason: `${disks} full, so that no majority can store it` };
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
