/** Timers that repeat until they are cancelled together. */

import type { Environment, Timer } from "../../ports/environment.ts";

export class PeriodicTimers {
  readonly #environment: Pick<Environment, "after">;
  /** The next timer of each callback. */
  readonly #timers = new Map<() => void, Timer>();

  constructor(environment: Pick<Environment, "after">) {
    this.#environment = environment;
  }

  repeat(intervalMs: number, run: () => void): void {
    const timer = this.#environment.after(intervalMs, () => {
      this.repeat(intervalMs, run);
      run();
    });
    this.#timers.set(run, timer);
  }

  cancel(): void {
    for (const timer of this.#timers.values()) timer.cancel();
  }
}
