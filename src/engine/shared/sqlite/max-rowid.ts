/**
 * Rejects rows that have the largest possible rowid, 2^63 − 1.
 *
 * If a table contains such a row, SQLite picks random rowids for new rows, and these would differ
 * between nodes. Unlike random(), that source of randomness cannot be replaced. The update hook
 * reports the row even if it exists only briefly.
 */

import { BalsaError } from "../../../model/errors.ts";
import { EVENT, type Hooks } from "./hooks.ts";

export const ROWID_MAX = 2n ** 63n - 1n;

/** A single statement could use up the rowids after this one. */
export const NEAR_END = ROWID_MAX - 2n ** 32n;

export class MaxRowidGuard {
  readonly #hooks: Hooks;

  constructor(hooks: Hooks) {
    this.#hooks = hooks;
  }

  /**
   * Returns an error if the collected events include the largest rowid. The request must then be
   * rolled back.
   */
  takeRefusal(): BalsaError | null {
    if (!this.#hooks.take(EVENT.wroteLargestRowid)) return null;
    const message =
      `a row would have the largest rowid, ${ROWID_MAX}: SQLite would then choose random rowids, which differ between ` +
      "nodes; use a smaller one";
    return new BalsaError("REFUSED", message);
  }

  /** @throws the result of `takeRefusal`, if there is one */
  check(): void {
    const refusal = this.takeRefusal();
    if (refusal !== null) throw refusal;
  }
}
