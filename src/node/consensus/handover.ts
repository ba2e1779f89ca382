/**
 * Transfers leadership to another node, either on request or before this node stops.
 * The leader stops executing new requests, waits for earlier ones to commit, and then asks a follower to take over.
 * If no follower takes over in time, this node remains the leader.
 */

import type { Failure } from "../../model/errors.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import type { RaftStatus } from "../../raft/effect.ts";
import { NO_NODE, type NodeId } from "../../raft/entry.ts";
import type { ProgressView } from "../../raft/progress.ts";
import type { WriterLeader } from "../writer-driver/writer-leader.ts";
import type { RaftLoop } from "./raft-loop.ts";

export interface HandoverParts {
  readonly environment: Environment;
  readonly raft: Pick<RaftLoop, "status" | "progress" | "step">;
  readonly writer: Pick<WriterLeader, "drain" | "resumeExecuting" | "rejectWaiting">;
  /** Returns the error that redirects waiting requests to the new leader. */
  notLeader(): Failure;
  /** Whether this peer's disk has free space. */
  hasSpace(peer: NodeId): boolean;
  /** Whether this peer is running the cluster's engine version. */
  runsClusterVersion(peer: NodeId): boolean;
}

/** The outcome of a handover: `none` means that no node was eligible, and `late` means that no node took over in time. */
export type HandoverEnd = "done" | "none" | "late";

/**
 * Returns the reachable voter with the longest log among those that satisfy `passes`, or NO_NODE if there is none or this node is
 * not the leader.
 */
export function bestSuccessor(
  { id, role, configuration }: RaftStatus,
  progress: readonly ProgressView[],
  passes: (peer: NodeId) => boolean,
): NodeId {
  if (role !== "leader") return NO_NODE;
  let best: ProgressView | null = null;
  for (const peer of progress) {
    if (peer.id === id || !peer.isReachable || !configuration.voters.includes(peer.id)) continue;
    if (!passes(peer.id)) continue;
    if (best === null || peer.matchIndex > best.matchIndex) best = peer;
  }
  return best?.id ?? NO_NODE;
}

/** Draining and the election normally take tens of milliseconds. This limit prevents a slow disk from delaying shutdown. */
const HANDOVER_MS_MAX = 1_000;
/** A requested transfer starts after this long even if a statement is still running, so that clients cannot block it. */
const DRAIN_MS_MAX = 1_000;

export class Handover {
  readonly #parts: HandoverParts;
  #done: ((end: HandoverEnd) => void) | null = null;
  #timer: Timer | null = null;

  constructor(parts: HandoverParts) {
    this.#parts = parts;
  }

  get isInProgress(): boolean {
    return this.#done !== null;
  }

  /** Whether this node has stepped down but the new leader is not yet known. Requests wait until the handover ends. */
  get isUndecided(): boolean {
    return this.#done !== null && this.#parts.raft.status().leader === NO_NODE;
  }

  /**
   * Starts a handover before shutdown. `done` is called once: when another node takes over, when none is eligible, or on timeout.
   */
  start(done: () => void): void {
    this.#end("late");
    this.#begin(NO_NODE, HANDOVER_MS_MAX, () => done());
  }

  /** Transfers leadership to `target`, or to the best voter if it is NO_NODE. Must not be called during another handover. */
  to(target: NodeId, timeoutMs: number, done: (end: HandoverEnd) => void): void {
    this.#begin(target, Math.min(timeoutMs, HANDOVER_MS_MAX + DRAIN_MS_MAX), (end) => {
      drainTimer.cancel();
      if (end !== "done") this.#parts.writer.resumeExecuting();
      done(end);
    });
    const drainTimer = this.#parts.environment.after(DRAIN_MS_MAX, () => {
      if (this.isInProgress && this.#parts.raft.status().role === "leader") this.#transfer(target);
    });
  }

  #begin(target: NodeId, ms: number, done: (end: HandoverEnd) => void): void {
    const { environment, writer } = this.#parts;
    this.#done = done;
    this.#timer = environment.after(ms, () => this.#end("late"));
    if (this.#best(target) === NO_NODE) return this.#end("none");
    writer.drain(() => {
      if (this.#done === done) this.#transfer(target);
    });
  }

  #transfer(target: NodeId): void {
    // An explicit target was already found to be reachable when the handover began.
    const to = target === NO_NODE ? this.#best(NO_NODE) : target;
    if (to === NO_NODE) this.#end("none");
    else this.#parts.raft.step({ kind: "transferLeadership", to });
  }

  changed(status: RaftStatus): void {
    if (status.role !== "leader" && status.leader !== NO_NODE) this.#end("done");
  }

  /** Returns the target if it is eligible. Without a target, picks the best voter, preferring those with free disk space. */
  #best(target: NodeId): NodeId {
    const { raft, hasSpace, runsClusterVersion } = this.#parts;
    const among = (passes: (peer: NodeId) => boolean) =>
      bestSuccessor(
        raft.status(),
        raft.progress(),
        (peer) => runsClusterVersion(peer) && passes(peer),
      );
    if (target !== NO_NODE) return among((peer) => peer === target);
    const best = among(hasSpace);
    return best === NO_NODE ? among(() => true) : best;
  }

  #end(end: HandoverEnd): void {
    const done = this.#done;
    this.#done = null;
    this.#timer?.cancel();
    if (done === null) return;
    const { raft, writer, environment, notLeader } = this.#parts;
    if (raft.status().role !== "leader") writer.rejectWaiting(notLeader());
    environment.defer(() => done(end));
  }
}
