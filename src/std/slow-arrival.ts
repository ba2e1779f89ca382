/**
 * Detects a message that is arriving slowly, so that its sender and its receiver do not mistake the
 * wait for silence. See docs/decisions/network.md#slow-networks.
 */

import { performance } from "./timers.ts";

/**
 * Minimum interval between reports of progress. It is well below the default election timeout and
 * `silenceMs`.
 */
export const PROGRESS_MS = 100;

export class SlowArrival {
  readonly #progressed: () => void;
  /** When the wait began or was last reported, or null if no bytes have arrived since `reset`. */
  #sinceMs: number | null = null;

  /**
   * @param progressed called for as long as bytes keep arriving without a `reset`, at most once per
   *   `PROGRESS_MS`
   */
  constructor(progressed: () => void) {
    this.#progressed = progressed;
  }

  /** Records that bytes have arrived. */
  received(): void {
    const nowMs = performance.now();
    this.#sinceMs ??= nowMs;
    if (nowMs - this.#sinceMs < PROGRESS_MS) return;
    this.#sinceMs = nowMs;
    this.#progressed();
  }

  /** Records that the message is complete. */
  reset(): void {
    this.#sinceMs = null;
  }
}
