/**
 * Log time on a leader: its wall clock, kept within a tolerance of a majority's clocks.
 * Each message between nodes carries its sender's clock, so one wrong clock moves log time by at most the tolerance.
 * Reads do not depend on it. The writer driver makes sure that log time never decreases.
 */

import { type Problem, problem } from "../../model/problems.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { NodeId } from "../../raft/entry.ts";
import { memberIds, quorumValue } from "../../raft/quorum.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

/** Far more than synchronized clocks differ, or messages take. */
export const CLOCK_TOLERANCE_MS = 1_000;
const COMPARE_MS = 50;
/** A peer's clock is judged by its fastest message in the last two periods of this length. */
const PERIOD_MS = 2_000;

/** The highest offsets of a peer, which are those of its fastest messages. */
interface RecentOffsets {
  sinceMs: number;
  current: number;
  previous: number;
}

export interface LogClockParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly raft: Pick<RaftLoop, "status">;
}

export class LogClock {
  readonly #parts: LogClockParts;
  /** By peer: its wall clock minus our monotonic clock. Kept when the peer is gone. */
  readonly #offsets = new Map<NodeId, number>();
  readonly #recent = new Map<NodeId, RecentOffsets>();
  #compareAtMs = Number.NEGATIVE_INFINITY;
  /** The majority's wall clock minus our monotonic clock; not finite until it is known. */
  #offset = Number.NaN;
  #isOff = false;

  constructor(parts: LogClockParts) {
    this.#parts = parts;
  }

  /** `clockMs`: the peer's wall clock when it sent; 0: unknown. A slow message makes it seem behind. */
  peerReported(peer: NodeId, clockMs: number, nowMs: number): void {
    if (clockMs <= 0) return;
    const offset = clockMs - nowMs;
    this.#offsets.set(peer, offset);
    const recent = this.#recent.get(peer);
    if (recent !== undefined && nowMs - recent.sinceMs < PERIOD_MS) {
      recent.current = Math.max(recent.current, offset);
    } else {
      const previous = recent?.current ?? offset;
      this.#recent.set(peer, { sinceMs: nowMs, current: offset, previous });
    }
  }

  /** Only the leader receives the clocks of all members, so it reports every wrong one. */
  problems(nowMs: number): Problem[] {
    const { id, raft, environment } = this.#parts;
    const { role, configuration } = raft.status();
    if (role !== "leader") return [];
    const offsets = new Map([[id, environment.wallMs() - nowMs]]);
    for (const [peer, { sinceMs, current, previous }] of this.#recent) {
      if (nowMs - sinceMs < 2 * PERIOD_MS) offsets.set(peer, Math.max(current, previous));
    }
    const unknown = Number.NEGATIVE_INFINITY;
    const majority = quorumValue(configuration, (voter) => offsets.get(voter) ?? unknown);
    return memberIds(configuration).flatMap((member) => {
      const offMs = (offsets.get(member) ?? Number.NaN) - majority;
      if (!Number.isFinite(offMs) || Math.abs(offMs) <= CLOCK_TOLERANCE_MS) return [];
      const how = `${(Math.abs(offMs) / 1_000).toFixed(1)} s ${offMs > 0 ? "ahead of" : "behind"}`;
      const message = `the clock of node ${member} is ${how} the other nodes' clocks`;
      return problem("CLOCK_SKEW", message, "run NTP on all machines: timedatectl set-ntp true");
    });
  }

  /** Milliseconds since 1970. `nowMs`: the monotonic clock. */
  timeMs(nowMs: number): number {
    const ownMs = this.#parts.environment.wallMs();
    if (nowMs >= this.#compareAtMs) this.#compare(ownMs, nowMs);
    if (!Number.isFinite(this.#offset)) return ownMs;
    const majorityMs = Math.floor(nowMs + this.#offset);
    const leastMs = majorityMs - CLOCK_TOLERANCE_MS;
    return Math.min(Math.max(ownMs, leastMs), majorityMs + CLOCK_TOLERANCE_MS);
  }

  /**
   * This node's clock minus a majority's; of a follower, minus its leader's. Milliseconds; NaN: unknown.
   * A message takes time, which makes the other clock seem behind.
   */
  offsetMs(nowMs: number): number {
    const ownMs = this.#parts.environment.wallMs();
    const { role, leader } = this.#parts.raft.status();
    const others = role === "leader" ? this.#majority(ownMs, nowMs) : this.#offsets.get(leader);
    return ownMs - nowMs - (others ?? Number.NaN);
  }

  /** The latest time that the clocks of a majority have reached: a minority of wrong clocks cannot advance it. */
  #majority(ownMs: number, nowMs: number): number {
    const { id, raft } = this.#parts;
    const offsetOf = (voter: NodeId) =>
      voter === id ? ownMs - nowMs : (this.#offsets.get(voter) ?? Number.NEGATIVE_INFINITY);
    return quorumValue(raft.status().configuration, offsetOf);
  }

  #compare(ownMs: number, nowMs: number): void {
    this.#compareAtMs = nowMs + COMPARE_MS;
    const { logger } = this.#parts;
    this.#offset = this.#majority(ownMs, nowMs);
    const offMs = Math.round(ownMs - nowMs - this.#offset);
    const isOff = Number.isFinite(offMs) && Math.abs(offMs) > CLOCK_TOLERANCE_MS;
    if (isOff === this.#isOff) return;
    this.#isOff = isOff;
    if (isOff) {
      const text =
        "this node's clock differs from a majority's: log time follows theirs; set the clock";
      logger.warn({ offMs }, text);
    } else logger.info({ offMs }, "this node's clock agrees with a majority's again");
  }
}
