/**
 * Checks that every command was proposed by a leader running the engine version in force at its log
 * index. Only commands that set the version are exempt.
 */

import { ENGINE_VERSION } from "../../../src/model/settings.ts";
import type { Effects } from "../../../src/raft/effect.ts";
import type { Entry, Term } from "../../../src/raft/entry.ts";
import { decodeCommand } from "../../../src/wire/log-codec.ts";
import type { Checker, NodeView } from "./view.ts";
import { demand } from "./violation.ts";

export class EngineVersionRule implements Checker {
  readonly #ranBy = new Map<Term, string>();
  #inForce = "";
  /** The number of version changes. */
  changes = 0;

  stepped({ engineVersion }: NodeView, { changed }: Effects): void {
    if (changed?.role === "leader") this.#ranBy.set(changed.currentTerm, engineVersion);
  }

  /** Must be called in log order. */
  committed({ index, term, kind, payload }: Entry): void {
    if (kind !== "command") return;
    const { action } = decodeCommand(payload);
    // Majority verdicts and content check results are not executed, so their leader may run a
    // different version.
    if (action.kind === "verdict" || action.kind === "content") return;
    if (action.kind === "setting" && action.setting.name === ENGINE_VERSION) {
      if (action.setting.value !== this.#inForce) this.changes += 1;
      this.#inForce = action.setting.value;
      return;
    }
    const ranBy = this.#ranBy.get(term);
    const isFit = this.#inForce === "" || ranBy === this.#inForce;
    demand(isFit, "only the cluster's engine version executes", () => {
      return `entry ${index} of term ${term} was executed by ${ranBy}, in force is ${this.#inForce}`;
    });
  }
}
