/**
 * Computes log time on the leader: its wall clock, clamped to within a tolerance of the majority's
 * clocks.
 * Every message between nodes carries the sender's time, so a single wrong clock shifts log time by
 * at most the tolerance. Reads do not depend on this clock. The writer driver ensures that log time
 * never decreases.
 */

import { type Problem, problem } from "../../model/problems.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { NodeId } from "../../raft/entry.ts";
import { memberIds, quorumValue } from "../../raft/quorum.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

/**
 * The tolerated clock skew, which is well above normal network latency and the skew between
 * synchronized clocks.
 */
export const CLOCK_TOLERANCE_MS = 1_000;
const COMPARE_MS = 50;
/**
 * A peer's clock offset is estimated from its fastest message in the last two periods of this
 * length.
 */
const PERIOD_MS = 2_000;

/** A peer's highest recent offsets, which come from its fastest messages. */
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
  /**
   * Each peer's wall clock minus our monotonic clock. The value is kept after the peer disconnects.
   */
  readonly #offsets = new Map<NodeId, number>();
  readonly #recent = new Map<NodeId, RecentOffsets>();
  #compareAtMs = Number.NEGATIVE_INFINITY;
  /**
   * The majority's wall clock minus our monotonic clock. The value is not finite until the offset
   * is known.
   */
  #offset = Number.NaN;
  #isOff = false;

  constructor(parts: LogClockParts) {
    this.#parts = parts;
  }

  /**
   * Records the peer's wall clock time when it sent a message (0 if unknown). Latency makes that
   * clock appear to be behind.
   */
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

  /**
   * Reports members with skewed clocks. Only the leader can do this, because no other node hears
   * from every member.
   */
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

  /**
   * Returns the log time in milliseconds since the Unix epoch. `nowMs` is the current monotonic
   * time.
   */
  timeMs(nowMs: number): number {
    const ownMs = this.#parts.environment.wallMs();
    if (nowMs >= this.#compareAtMs) this.#compare(ownMs, nowMs);
    if (!Number.isFinite(this.#offset)) return ownMs;
    const majorityMs = Math.floor(nowMs + this.#offset);
    const leastMs = majorityMs - CLOCK_TOLERANCE_MS;
    return Math.min(Math.max(ownMs, leastMs), majorityMs + CLOCK_TOLERANCE_MS);
  }

  /**
   * Returns how many milliseconds this node's clock is ahead of the majority's (or the leader's, on
   * a follower), or NaN if unknown.
   * Message latency makes the other clock appear to be behind.
   */
  offsetMs(nowMs: number): number {
    const ownMs = this.#parts.environment.wallMs();
    const { role, leader } = this.#parts.raft.status();
    const others = role === "leader" ? this.#majority(ownMs, nowMs) : this.#offsets.get(leader);
    return ownMs - nowMs - (others ?? Number.NaN);
  }

  /**
   * Returns the offset of the latest time that a majority of clocks have reached, which a faulty
   * minority cannot advance.
   */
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
        "this node's clock differs from the majority's, so log time follows the majority; correct the clock";
      logger.warn({ offMs }, text);
    } else logger.info({ offMs }, "this node's clock is back in sync with the majority");
  }
}
