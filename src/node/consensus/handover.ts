/**
 * Hands the leadership to another node, on request or before this node stops.
 * This node executes no new requests, waits until the earlier ones are committed, and then has a follower take over.
 * If no follower does so in time, this node continues to lead.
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
  /** Refers the waiting requests to the new leader. */
  notLeader(): Failure;
  /** Whether this peer's disk has free space. */
  hasSpace(peer: NodeId): boolean;
  /** Whether this peer runs the cluster's engine version. */
  fits(peer: NodeId): boolean;
}

/** `none`: no node could take over. `late`: none did in time. */
export type HandoverEnd = "done" | "none" | "late";

/** The reachable voter with the longest log among those that pass; NO_NODE if this node does not lead. */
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

/** Draining and the election take some ten milliseconds; a slow disk must not delay a stop for long. */
const HANDOVER_MS_MAX = 1_000;
/** On request, the transfer begins after this time even if a statement still runs: no client may block it. */
const DRAIN_MS_MAX = 1_000;

export class Handover {
  readonly #parts: HandoverParts;
  #done: ((end: HandoverEnd) => void) | null = null;
  #timer: Timer | null = null;

  constructor(parts: HandoverParts) {
    this.#parts = parts;
  }

  get isUnderWay(): boolean {
    return this.#done !== null;
  }

  /** This node leads no more, and the next leader is not known yet: requests wait for it until the handover ends. */
  get isUndecided(): boolean {
    return this.#done !== null && this.#parts.raft.status().leader === NO_NODE;
  }

  /** `done` runs once: when another node leads, when no node could, or after a timeout. */
  start(done: () => void): void {
    this.#end("late");
    this.#begin(NO_NODE, HANDOVER_MS_MAX, () => done());
  }

  /** Hands over to this voter, or to the best one (NO_NODE). Must not be called while a handover is under way. */
  to(target: NodeId, timeoutMs: number, done: (end: HandoverEnd) => void): void {
    this.#begin(target, Math.min(timeoutMs, HANDOVER_MS_MAX + DRAIN_MS_MAX), (end) => {
      drainTimer.cancel();
      if (end !== "done") this.#parts.writer.resumeExecuting();
      done(end);
    });
    const drainTimer = this.#parts.environment.after(DRAIN_MS_MAX, () => {
      if (this.isUnderWay && this.#parts.raft.status().role === "leader") this.#transfer(target);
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
    // A named target was reachable when the handover began.
    const to = target === NO_NODE ? this.#best(NO_NODE) : target;
    if (to === NO_NODE) this.#end("none");
    else this.#parts.raft.step({ kind: "transferLeadership", to });
  }

  changed(status: RaftStatus): void {
    if (status.role !== "leader" && status.leader !== NO_NODE) this.#end("done");
  }

  /** The target if it can lead; without a target the best voter, preferably one with free disk space. */
  #best(target: NodeId): NodeId {
    const { raft, hasSpace, fits } = this.#parts;
    const among = (passes: (peer: NodeId) => boolean) =>
      bestSuccessor(raft.status(), raft.progress(), (peer) => fits(peer) && passes(peer));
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
