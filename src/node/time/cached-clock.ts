/**
 * The monotonic clock, read once per turn of the event loop.
 * A single turn handles up to a hundred writes, each of which reads the time about five times.
 */

import type { Environment } from "../../ports/environment.ts";

export class CachedClock {
  readonly #environment: Environment;
  #nowMs = 0;
  #isKnown = false;

  constructor(environment: Environment) {
    this.#environment = environment;
  }

  /** Returns the time of the first call in this turn of the event loop. */
  nowMs(): number {
    if (!this.#isKnown) {
      this.#isKnown = true;
      this.#nowMs = this.#environment.monotonicMs();
      this.#environment.defer(this.#forget);
    }
    return this.#nowMs;
  }

  readonly #forget = (): void => {
    this.#isKnown = false;
  };
}
