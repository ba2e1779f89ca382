/**
 * Handles a full, stalled or missing disk, and a writer process that cannot start
 * (docs/decisions/nodes.md#full-disks). The leader limits the database to what a majority can
 * store. If its own disk is full, it transfers leadership to a follower with free space. A follower
 * with a full disk avoids starting elections. Voting, reads and deletions continue to work. Normal
 * operation resumes as soon as the cause is resolved.
 */

import type { Failure } from "../model/errors.ts";
import { NO_SPACE_LIMIT } from "../model/limits.ts";
import { type Problem, problem } from "../model/problems.ts";
import type { DatabaseSize, SpaceLimit } from "../ports/engine.ts";
import type { DataDisk, DiskUsage, Environment, Logger, Timer } from "../ports/environment.ts";
import type { Log } from "../ports/log.ts";
import type { DiskFacts } from "../ports/transport.ts";
import { NO_NODE, type NodeId } from "../raft/entry.ts";
import { memberIds, quorumValue, voterIds } from "../raft/quorum.ts";
import { alignedDelayMs } from "../std/aligned-interval.ts";
import { formatBytes } from "../std/format-bytes.ts";
import { bestSuccessor } from "./consensus/handover.ts";
import type { RaftLoop } from "./consensus/raft-loop.ts";
import { notServingProblem } from "./node-status.ts";
import { noSpace } from "./unavailable-errors.ts";

export interface DiskSpaceParts {
  readonly id: NodeId;
  readonly dir: string;
  /**
   * Free space that must remain after new data is written. With 0, only errors from the log and the
   * writer are considered.
   */
  readonly minFreeBytes: number;
  /** The election timeout. Handover attempts are two election timeouts apart. */
  readonly electionMs: number;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly log: Log;
  readonly disk: DataDisk | undefined;
  readonly raft: Pick<RaftLoop, "status" | "progress" | "step">;
  isConnected(peer: NodeId): boolean;
  /** Whether this peer is running the cluster's engine version. */
  runsClusterVersion(peer: NodeId): boolean;
  largest(): readonly DatabaseSize[];
  /** Passes a changed limit to the writer. */
  limit(limit: SpaceLimit): void;
  /** Rejects the writes that have not started yet. */
  refuse(why: Failure): void;
}

const CHECK_MS = 250;
const TIGHT_CHECK_MS = 100;
/** Applies while space is ample and nothing has been written since the last check. */
const IDLE_CHECK_MS = 1_000;
/**
 * The disk is considered full from when usable space drops below the first multiple of the minimum
 * until it reaches the second.
 */
const FULL_FACTOR = 1.125;
const RECOVERY_FACTOR = 1.25;
/**
 * Below this multiple, a warning is reported, since a write may be rejected just before a log
 * segment is freed.
 */
const WARNING_FACTOR = 1.5;
/** When free space is below this multiple, log entries are no longer retained for the archive. */
const NEARLY_LOW_FACTOR = 4;
/**
 * The capacity assigned to an unreachable voter. It is lower than any real capacity, so it never
 * counts toward a majority.
 */
const ABSENT = -1;
const FIX = "DELETE rows or DROP tables, remove other files from the disk, or enlarge the disk";

export class DiskSpace {
  readonly #parts: DiskSpaceParts;
  readonly #peers = new Map<NodeId, DiskFacts>();
  #usage: DiskUsage | null = null;
  /** Size of the database pages that are in use, or null until the writer reports it. */
  #usedBytes: number | null = null;
  #isFull = false;
  /** Why the writer process is down, or null if it is running. */
  #writerFailure: Failure | null = null;
  #limit = NO_SPACE_LIMIT;
  #wasLow = false;
  #transferAtMs = Number.NEGATIVE_INFINITY;
  #checkedIndex = -1;
  #timer: Timer | null = null;

  constructor(parts: DiskSpaceParts) {
    this.#parts = parts;
    parts.log.onSpace = (isFull) => {
      const message =
        "cannot create the next log segment: the disk is full or too many files are open";
      if (isFull) parts.logger.warn({ dir: parts.dir }, message);
      this.#update();
    };
  }

  /**
   * Whether this node is low on space or its writer is down, in which case another node should be
   * the leader.
   */
  get isLow(): boolean {
    return this.#isFull || this.#parts.log.isFull || this.#writerFailure !== null;
  }

  /**
   * Whether data retained only for backups should be dropped now, before writes have to be
   * rejected.
   */
  get isNearlyLow(): boolean {
    const free = this.#usage?.freeBytes ?? Number.POSITIVE_INFINITY;
    return this.isLow || free < NEARLY_LOW_FACTOR * this.#parts.minFreeBytes;
  }

  /** Whether the log should be kept short to save space. */
  get isTight(): boolean {
    return this.#usage?.isTight === true;
  }

  /** The disk state that is sent to peers with each message. */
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
      const fix = `stop node ${id}, remount ${dir} or move it back, and restart; if the data is lost, ${this.#afterLoss()}`;
      return [
        problem("DIRECTORY_MISSING", `node ${id} has stopped voting and serving: ${why}`, fix),
      ];
    }
    const problems = this.#spaceProblems();
    // Writes also wait while the log has no space for its next segment.
    if (raft.status().isStalled && !log.isFull) {
      const message = `writes to ${dir} on node ${id} are not completing, so the node cannot vote or acknowledge entries`;
      const fix =
        "check the disk or volume and any other processes that use it; the node resumes when its writes complete";
      problems.push(problem("DISK_STALLED", message, fix));
    }
    // A writer that is out of space is reported as DISK_FULL instead, because the node still serves
    // stale reads.
    const why = this.#writerFailure;
    if (why !== null && why.code !== "NO_SPACE") problems.push(notServingProblem(id, why.message));
    return problems;
  }

  /**
   * Describes how to recover from a lost data directory. An empty node can only be readmitted by a
   * majority of the voters.
   */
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

  /** Only problems name databases, because a tenant's token never sees them. */
  #spaceProblems(): Problem[] {
    const sizes = this.#parts.largest().map(({ name, bytes }) => `${name} (${formatBytes(bytes)})`);
    const largest = sizes.length === 0 ? "" : `; the largest databases are ${sizes.join(", ")}`;
    if (this.#isFull || this.#parts.log.isFull || this.#writerFailure?.code === "NO_SPACE") {
      return [problem("DISK_FULL", this.#describe() + largest, FIX)];
    }
    if (!this.#isBelow(WARNING_FACTOR)) return [];
    const message = `the disk of node ${this.#parts.id} is nearly full: ${this.#describeUsage()}`;
    return [problem("DISK_SPACE_LOW", message + largest, FIX)];
  }

  /**
   * Checks that the log is still on disk and measures free space, immediately and then
   * periodically.
   */
  start(): void {
    const { disk, log, raft, environment } = this.#parts;
    if (!log.checkFiles()) return;
    const usage = disk?.measure() ?? null;
    this.#usage = usage;
    this.#isFull =
      usage?.capacityBytes === 0 || this.#isBelow(this.#isFull ? RECOVERY_FACTOR : FULL_FACTOR);
    if (log.isFull) {
      // Until the log stalls, its active segment still has enough space to record deletions.
      if (raft.status().isStalled) disk?.releaseReserve();
    } else if (usage !== null && usage.missingBytes > 0 && this.#writerFailure === null) {
      disk?.fillReserve(usage);
    }
    const isIdle = log.lastIndex() === this.#checkedIndex && !this.isNearlyLow;
    this.#checkedIndex = log.lastIndex();
    const delayMs = isIdle ? alignedDelayMs(environment.wallMs(), IDLE_CHECK_MS) : CHECK_MS;
    this.#timer = environment.after(this.isTight ? TIGHT_CHECK_MS : delayMs, () => this.start());
    this.#update();
  }

  stop(): void {
    this.#timer?.cancel();
  }

  /** Records the disk state that a peer includes in each message. */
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

  /**
   * Called with the reason when the writer process cannot run, and with null once it is running
   * again.
   */
  writerPaused(why: Failure | null): void {
    this.#writerFailure = why;
    const refusal = this.refusal();
    if (refusal !== null) this.#parts.refuse(refusal);
    this.#update();
  }

  /**
   * Returns the error with which to reject all writes, or null if the writer should decide case by
   * case.
   */
  refusal(): Failure | null {
    const why = this.#writerFailure;
    if (why?.code !== "NO_SPACE") return why;
    return noSpace(this.#describe(), { node: String(this.#parts.id) });
  }

  /**
   * Whether this node may start an election after the leader `dead` has died. A node with a full
   * disk defers to any voter that may have space. Elections triggered by the timeout skip this
   * check, because any leader is better than none.
   */
  mayLead(dead: NodeId): boolean {
    if (!this.isLow) return true;
    const { id, raft, runsClusterVersion } = this.#parts;
    return !raft
      .status()
      .configuration.voters.some(
        (voter) =>
          voter !== id && voter !== dead && this.hasSpace(voter) && runsClusterVersion(voter),
      );
  }

  /**
   * Whether the usable space, including the database's free pages, is below this multiple of the
   * minimum.
   */
  #isBelow(factor: number): boolean {
    if (this.#usage === null) return false;
    const { freeBytes, missingBytes } = this.#usage;
    return freeBytes - missingBytes + this.#freePageBytes() < factor * this.#parts.minFreeBytes;
  }

  /**
   * Returns the total size of the file's free pages. The result is negative while the WAL has pages
   * that will grow the file.
   */
  #freePageBytes(): number {
    const fileBytes = this.#usage?.fileBytes ?? 0;
    return fileBytes - (this.#usedBytes ?? fileBytes);
  }

  #describe(): string {
    const { id, dir } = this.#parts;
    return this.#isFull
      ? `the disk of node ${id} is full: ${this.#describeUsage()}`
      : `node ${id} is out of space in ${dir}, or cannot open another file or start a process: see its log`;
  }

  #describeUsage(): string {
    const { dir, minFreeBytes } = this.#parts;
    const [outside, inside] = [this.#usage?.freeBytes ?? 0, this.#freePageBytes()].map(formatBytes);
    const free = `${outside} are free in ${dir} and ${inside} inside the database`;
    return `${free}, but at least ${formatBytes(minFreeBytes)} must remain free (--min-free-bytes)`;
  }

  /** Logs state changes and retries the leadership transfer if necessary. */
  #update(): void {
    const { logger, dir, disk } = this.#parts;
    // The entry that the writer failed on may already be committed, and no data can be deleted
    // until it has been applied.
    if (this.#writerFailure?.code === "NO_SPACE") disk?.releaseReserve();
    this.#updateLimit();
    const isLow = this.isLow;
    if (isLow && !this.#wasLow) {
      logger.warn(
        { dir },
        `this node is temporarily rejecting writes: ${this.refusal()?.message ?? this.#describe()}`,
      );
    } else if (this.#wasLow && !isLow) logger.info({ dir }, "this node is accepting writes again");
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

  /**
   * Returns the largest database size that a majority of the nodes can store. Followers also track
   * this limit, so that it applies immediately if they become leader.
   */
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
    return { bytes, reason: `${disks} full, so a majority cannot store the write` };
  }

  #handOver(): void {
    const { raft, environment, electionMs, logger, runsClusterVersion } = this.#parts;
    const nowMs = environment.monotonicMs();
    if (nowMs - this.#transferAtMs < 2 * electionMs) return;
    const passes = (peer: NodeId) => this.hasSpace(peer) && runsClusterVersion(peer);
    const to = bestSuccessor(raft.status(), raft.progress(), passes);
    if (to === NO_NODE) return;
    this.#transferAtMs = nowMs;
    logger.info({ to }, "transferring leadership to a node that can accept writes");
    raft.step({ kind: "transferLeadership", to });
  }
}
