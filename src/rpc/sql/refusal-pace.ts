/**
 * Throttles streams whose requests were refused because of overload. Clients retry immediately, so
 * a flood of refusals could saturate the CPU. A throttled stream is not read for a while, which
 * pushes the backlog back to the sender. The rate is measured across all of the node's streams.
 */

import type { StreamBounds } from "./stream-bounds.ts";

export class RefusalPace {
  readonly #perSecond: number;
  readonly #restMs: number;
  #untilMs = 0;

  constructor({ refusalsPerSecond, restMs }: Pick<StreamBounds, "refusalsPerSecond" | "restMs">) {
    this.#perSecond = refusalsPerSecond;
    this.#restMs = restMs;
  }

  /**
   * Records refused requests on a stream.
   * @returns how long to pause the stream, in milliseconds
   */
  rest(refused: number, nowMs = performance.now()): number {
    const fromMs = Math.max(this.#untilMs, nowMs);
    const untilMs = fromMs + (refused * 1_000) / this.#perSecond;
    this.#untilMs = Math.min(untilMs, nowMs + this.#restMs);
    return this.#untilMs - nowMs;
  }
}
