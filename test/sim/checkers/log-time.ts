/** Checks that the commit times of the log's entries never decrease. */

import type { Entry } from "../../../src/raft/entry.ts";
import { readCommitTime } from "../../../src/wire/log-codec.ts";
import { demand } from "./violation.ts";

export class LogTime {
  #timeMs = 0;

  committed({ index, kind, payload }: Entry): void {
    const timeMs = kind === "command" ? readCommitTime(payload) : 0;
    if (timeMs === 0) return;
    demand(timeMs >= this.#timeMs, "log time never decreases", () => {
      return `entry ${index} is ${this.#timeMs - timeMs} ms older than an earlier one`;
    });
    this.#timeMs = timeMs;
  }
}
