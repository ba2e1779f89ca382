/**
 * The read gate for an application that reads this node's files itself
 * (docs/decisions/reads.md#local-reads).
 */

import type { Failure } from "../../model/errors.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { ReadGate, Waiter } from "./read-gate.ts";
import type { ReadsParts } from "./reads.ts";

export type Freshness = Parameters<ReadGate["admit"]>[0] & Pick<Waiter, "database">;

/** The state of the files when a request passed the gate. */
export interface LocalAdmission {
  readonly applied: LogIndex;
  /** The databases that may lack entries up to `applied`, because a side writer has them. */
  readonly behind: readonly string[];
  /** The maximum age of the data, or -1 if it is unknown. */
  readonly lagMs: number;
}

interface Parts extends Pick<ReadsParts, "environment" | "gate" | "refuseRead" | "handleFailure"> {
  readonly driver: Pick<LocalAdmission, "applied" | "behind">;
}

export class LocalGate {
  /** Called when all earlier admissions end, which is before any file is replaced. */
  onRevoked = (): void => {};
  readonly #parts: Parts;
  #isOpen = false;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /**
   * Calls `done` when the files are fresh enough, or with null if they are not within `timeoutMs`.
   */
  admit(
    freshness: Freshness,
    timeoutMs: number,
    done: (admission: LocalAdmission | null) => void,
  ): void {
    const { environment, gate, driver } = this.#parts;
    if (!this.#isServing) return done(null);
    gate.admit(freshness, {
      deadlineAtMs: environment.monotonicMs() + timeoutMs,
      database: freshness.database,
      cancelled: false,
      admit: (lagMs) => {
        const { applied, behind } = driver;
        done(this.#isServing ? { applied, behind, lagMs } : null);
      },
      refuse: () => done(null),
    });
  }

  /** Reports the error of a read, so that a damaged file is repaired. */
  failed(why: Failure): void {
    if (this.#isServing) this.#parts.handleFailure?.(why);
  }

  /**
   * Call this when the node's availability changes.
   * @param isOpen whether the files are in place and have been checked
   */
  update(isOpen = this.#isOpen): void {
    this.#isOpen = isOpen;
    if (!this.#isServing) this.onRevoked();
  }

  get #isServing(): boolean {
    return this.#isOpen && this.#parts.refuseRead() === null;
  }
}
