/**
 * Transfers leadership to another node, either on request or before this node stops.
 * The leader holds back new requests, lets open transactions finish, waits for all writes to
 * commit, and then asks a follower to take over.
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
  readonly writer: Pick<
    WriterLeader,
    "drain" | "abortTransactions" | "resumeExecuting" | "rejectWaiting"
  >;
  /** Returns the error that redirects waiting requests to the new leader. */
  notLeader(): Failure;
  /** Whether this peer's disk has free space. */
  hasSpace(peer: NodeId): boolean;
  /** Whether this peer is running the cluster's engine version. */
  runsClusterVersion(peer: NodeId): boolean;
}

/**
 * The outcome of a handover: `none` means that no node was eligible, and `late` means that no node
 * took over in time.
 */
export type HandoverEnd = "done" | "none" | "late";

/**
 * Returns the reachable voter with the longest log among those that satisfy `passes`, or NO_NODE if
 * there is none or this node is not the leader.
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

/** Draining and the election normally take tens of milliseconds. */
const HANDOVER_MS_MAX = 2_000;
/** A shutdown waits only this long for the successor, which may be stopping too. */
const SHUTDOWN_ELECTION_MS_MAX = 1_000;
/**
 * The transfer starts after this long even if a statement is still running, so that clients cannot
 * block it.
 */
export const DRAIN_MS_MAX = 1_000;
/** Open transactions are aborted a little earlier, which leaves time to roll them back. */
const TRANSACTIONS_MS_MAX = 950;

export class Handover {
  readonly #parts: HandoverParts;
  #done: ((end: HandoverEnd) => void) | null = null;
  #timers: Timer[] = [];

  constructor(parts: HandoverParts) {
    this.#parts = parts;
  }

  get isInProgress(): boolean {
    return this.#done !== null;
  }

  /**
   * Whether this node has stepped down but the new leader is not yet known. Requests wait until the
   * handover ends.
   */
  get isUndecided(): boolean {
    return this.#done !== null && this.#parts.raft.status().leader === NO_NODE;
  }

  /**
   * Starts a handover before shutdown. `done` is called once: when another node takes over, when
   * none is eligible, or on timeout. Open transactions may finish even if no node can take over.
   */
  start(done: () => void): void {
    this.#end("late");
    if (this.#parts.raft.status().role !== "leader") return this.#parts.environment.defer(done);
    this.#begin(NO_NODE, HANDOVER_MS_MAX, done, SHUTDOWN_ELECTION_MS_MAX);
  }

  /**
   * Transfers leadership to `target`, or to the best voter if it is NO_NODE. Must not be called
   * during another handover.
   */
  to(target: NodeId, timeoutMs: number, done: (end: HandoverEnd) => void): void {
    const { environment, writer } = this.#parts;
    if (this.#best(target) === NO_NODE) return environment.defer(() => done("none"));
    this.#begin(target, Math.min(timeoutMs, HANDOVER_MS_MAX), (end) => {
      // A shutdown may have begun another handover.
      if (end !== "done" && !this.isInProgress) writer.resumeExecuting();
      done(end);
    });
  }

  /**
   * Lets the open transactions finish as before a handover, but remains the leader, and does not
   * abort those that take longer.
   */
  finishTransactions(done: () => void): void {
    const { environment, writer } = this.#parts;
    if (this.isInProgress) return environment.defer(done);
    const resume = () => {
      if (!this.isInProgress) writer.resumeExecuting();
      done();
    };
    this.#done = resume;
    this.#timers = [environment.after(DRAIN_MS_MAX, () => this.#end("late"))];
    writer.drain(() => {
      if (this.#done === resume) this.#end("none");
    });
  }

  /** @param ms the limit for the whole handover, of which the election may take `electionMs` */
  #begin(target: NodeId, ms: number, done: (end: HandoverEnd) => void, electionMs = ms): void {
    const { environment, writer, raft } = this.#parts;
    const endAfter = (delayMs: number) => environment.after(delayMs, () => this.#end("late"));
    const transfer = () => {
      if (this.#done !== done) return;
      this.#timers.push(endAfter(electionMs));
      if (raft.status().role === "leader") this.#transfer(target);
    };
    this.#done = done;
    this.#timers = [
      environment.after(Math.min(TRANSACTIONS_MS_MAX, ms / 2), () => writer.abortTransactions()),
      environment.after(DRAIN_MS_MAX, transfer),
      endAfter(ms),
    ];
    writer.drain(transfer);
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

  /**
   * Returns the target if it is eligible. Without a target, picks the best voter, preferring those
   * with free disk space.
   */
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
    for (const timer of this.#timers) timer.cancel();
    if (done === null) return;
    const { raft, writer, environment, notLeader } = this.#parts;
    if (raft.status().role !== "leader") writer.rejectWaiting(notLeader());
    environment.defer(() => done(end));
  }
}
