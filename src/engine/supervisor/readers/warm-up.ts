/**
 * Detects that a reader is busy opening databases rather than running queries.
 * More readers would not help then, on this node or another, because each would have to open all of
 * them too.
 */

import { IDLE_SECONDS } from "../../shared/sqlite/open-files.ts";

/** A reader may close a database that it has not used for this long. */
const PERIOD_MS = 1_000 * IDLE_SECONDS;
/** The weight of a query in the moving average. */
const WEIGHT = 1 / 32;
/**
 * Opening costs about ten short queries, so it takes most of the time if it precedes this part of
 * them.
 */
const COLD_PART_MIN = 1 / 10;
/** A reader that has been silent for this long is running a slow query. */
const SILENT_MS = 200;

export class WarmUp {
  /** The databases that were used in this period and in the one before it. */
  #used = new Set<string>();
  #earlier = new Set<string>();
  #renewAtMs = 0;
  #coldPart = 0;
  #answeredAtMs = 0;

  answered(database: string, wasSlow: boolean, nowMs: number): void {
    if (nowMs >= this.#renewAtMs) {
      this.#earlier = nowMs < this.#renewAtMs + PERIOD_MS ? this.#used : new Set();
      this.#used = new Set();
      this.#renewAtMs = nowMs + PERIOD_MS;
    }
    const isNew = !this.#used.has(database);
    if (isNew) this.#used.add(database);
    const wasCold = isNew && !wasSlow && !this.#earlier.has(database);
    this.#coldPart += (Number(wasCold) - this.#coldPart) * WEIGHT;
    this.#answeredAtMs = nowMs;
  }

  isInProgress(nowMs: number): boolean {
    return this.#coldPart >= COLD_PART_MIN && nowMs - this.#answeredAtMs < SILENT_MS;
  }
}
