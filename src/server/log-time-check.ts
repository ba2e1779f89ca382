/**
 * Detects when log time is ahead of the nodes' clocks. Log time never decreases, so it stalls after
 * a clock is set back.
 */

import { type Problem, problem } from "../model/problems.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import type { LogReader } from "../raft/effect.ts";
import { readCommitTime } from "../wire/log-codec.ts";

/**
 * The reporting threshold, which is several times the normal skew between log time and the
 * majority's clocks.
 */
const AHEAD_MS_MAX = 5_000;
/**
 * Maximum number of trailing entries to skip because they have no timestamp, such as election
 * no-ops.
 */
const SKIPPED_MAX = 16;

interface CheckedNode {
  status(): Pick<LocalStatus, "role" | "appliedIndex">;
  gauges(): { readonly clockOffsetMs: number };
}

export class LogTimeCheck {
  readonly #log: LogReader;
  /** The index of the last entry read, and the log time at that entry. */
  #index = 0;
  #timeMs = 0;

  constructor(log: LogReader) {
    this.#log = log;
  }

  /** Compares log time with the majority's clocks. Only the leader reports a problem. */
  problems(node: CheckedNode, wallMs = Date.now()): Problem[] {
    const { role, appliedIndex } = node.status();
    if (role !== "leader") return [];
    const clockMs = wallMs - (node.gauges().clockOffsetMs || 0);
    const timeMs = this.#timeAt(appliedIndex);
    if (timeMs - clockMs <= AHEAD_MS_MAX) return [];
    const [time, seconds] = [
      new Date(timeMs).toISOString(),
      Math.round((timeMs - clockMs) / 1_000),
    ];
    const message = `log time is ${time}, ${seconds} s ahead of the clocks: writes use that time for 'now' and in the backup`;
    const fix = `correct the clocks if they are behind; otherwise, restore with --index instead of --at until ${time}`;
    return [problem("LOG_TIME_AHEAD", message, fix)];
  }

  #timeAt(last: number): number {
    const first = Math.max(this.#index + 1, this.#log.firstIndex(), last - SKIPPED_MAX);
    try {
      for (let index = last; index >= first; index -= 1) {
        const [entry] = this.#log.entries(index, index + 1, 1);
        const timeMs = entry?.kind === "command" ? readCommitTime(entry.payload) : 0;
        this.#timeMs = Math.max(this.#timeMs, timeMs);
        if (timeMs > 0) break;
      }
      this.#index = last;
    } catch {
      // An unreadable log is reported separately, as a disk problem.
    }
    return this.#timeMs;
  }
}
