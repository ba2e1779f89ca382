/**
 * Schedules the automatic checks of planner statistics that the writer asks for
 * (docs/decisions/execution.md#planner-statistics).
 */

import { CATALOG, MAIN } from "../../model/databases.ts";
import type { Environment } from "../../ports/environment.ts";

/** The delay before each round of checks, which limits their cost for a busy database. */
const ROUND_MS = 2_000;
const ROUND_DATABASES_MAX = 32;

export class StatisticsChecks {
  readonly #clock: Pick<Environment, "monotonicMs">;
  readonly #write: (database: string, batch: Uint8Array) => void;
  readonly #due = new Map<string, Uint8Array>();
  #roundAtMs = 0;

  constructor(
    clock: Pick<Environment, "monotonicMs">,
    write: (database: string, batch: Uint8Array) => void,
  ) {
    this.#clock = clock;
    this.#write = write;
  }

  /** The catalog asks for the check of a main that the cluster has begun with. */
  add(database: string, batch: Uint8Array): void {
    if (this.#due.size === 0) this.#roundAtMs = this.#clock.monotonicMs() + ROUND_MS;
    this.#due.set(database === CATALOG ? MAIN : database, batch);
  }

  /** Must be called periodically. A check that fails is not repeated before further writes. */
  sweep(mayWrite: () => boolean): void {
    if (this.#due.size === 0) return;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs < this.#roundAtMs) return;
    this.#roundAtMs = nowMs + ROUND_MS;
    if (!mayWrite()) return;
    for (const [database, batch] of [...this.#due].slice(0, ROUND_DATABASES_MAX)) {
      this.#due.delete(database);
      this.#write(database, batch);
    }
  }
}
