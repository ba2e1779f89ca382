/** Stops a replay before it executes SQL that the cluster has executed with another engine, which may store other values. */

import type { Entry, LogIndex } from "../raft/entry.ts";
import { BalsaError } from "../sql/errors.ts";
import { MACHINE_VERSION } from "../sql/settings.ts";
import { decodeCommand } from "../wire/log-codec.ts";
import type { BaseManifest } from "./base-copy.ts";
import type { RestorePlan } from "./coverage.ts";
import { type Engine, engineDifferences } from "./engine.ts";

/**
 * The log records each change of the machine version. A change of the platform or the extensions shows only in the next copy, so
 * an entry needs those of the copies on both sides.
 */
export class EngineGuard {
  readonly #own: Engine;
  readonly #isAllowed: boolean;
  /** The last copy before the next entry, and all later ones. */
  #copies: readonly BaseManifest[];
  #machineVersion: string;
  #isCompared = false;
  /** Describes the first entry that was admitted despite another engine; null: none was. */
  warning: string | null = null;

  constructor({ base, copies: { manifests } }: RestorePlan, own: Engine, isAllowed: boolean) {
    this.#own = own;
    this.#isAllowed = isAllowed;
    this.#copies = manifests.slice(manifests.indexOf(base));
    this.#machineVersion = base.machineVersion;
  }

  /** Call it with all entries in order, before they are applied. @throws BalsaError REFUSED */
  admit(entries: readonly Entry[]): void {
    for (const { index, kind, payload } of entries) {
      if (kind !== "command" || this.warning !== null) continue;
      while (index > (this.#copies[1]?.index ?? index)) {
        this.#copies = this.#copies.slice(1);
        this.#isCompared = false;
      }
      const { action } = decodeCommand(payload);
      if (action.kind === "setting" && action.setting.name === MACHINE_VERSION) {
        this.#machineVersion = action.setting.value;
        this.#isCompared = false;
      }
      const isSql = action.kind === "batch" || action.kind === "transaction";
      if (isSql && !this.#isCompared) this.#compare(index);
    }
  }

  #compare(index: LogIndex): void {
    this.#isCompared = true;
    const [before = [], after = []] = this.#copies.slice(0, 2).map((copy) => {
      return engineDifferences({ ...copy, machineVersion: this.#machineVersion }, this.#own);
    });
    if (before.length === 0 && after.length === 0) return;
    const text =
      before.length > 0
        ? `the cluster executed entry ${index} with another engine: this program has ${before.join("; ")}`
        : `the cluster changed its engine somewhere between the entries ${index} and ${this.#copies[1]?.index}: ` +
          `this program has ${after.join("; ")}`;
    if (this.#isAllowed) {
      this.warning = `${text}. Stored values may differ from the cluster's`;
      return;
    }
    throw new BalsaError(
      "REFUSED",
      `${text}. Stored values could differ unnoticed. Restore with the cluster's version and --extension files, or only up to ` +
        `--index ${index - 1}, or accept the risk with --allow-other-engine (openArchive: allowOtherEngine)`,
    );
  }
}
