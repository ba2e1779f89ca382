/** Reports log time that is ahead of the clocks. It never runs back, so it stands still after a clock was set back. */

import { type Problem, problem } from "../model/problems.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import type { LogReader } from "../raft/effect.ts";
import { readCommitTime } from "../wire/log-codec.ts";

/** Several times what log time may differ from the clocks of a majority. */
const AHEAD_MS_MAX = 5_000;
/** Entries without a time, such as those of elections, that are skipped at the end of the log. */
const SKIPPED_MAX = 16;

interface CheckedNode {
  status(): Pick<LocalStatus, "role" | "appliedIndex">;
  gauges(): { readonly clockOffsetMs: number };
}

export class LogTimeCheck {
  readonly #log: LogReader;
  /** The last entry that was read, and the log time there. */
  #index = 0;
  #timeMs = 0;

  constructor(log: LogReader) {
    this.#log = log;
  }

  /** Only the leader reports it, by the clocks of a majority. */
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
    const message = `log time is ${time}, ${seconds} s ahead of the clocks: writes get that time as 'now' and in the backup`;
    const fix = `set the clocks if they are behind; otherwise it ends at ${time}, and until then restore with --index, not --at`;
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
      // A log that cannot be read is reported as a problem of the disk.
    }
    return this.#timeMs;
  }
}
