/** An interruptible sleep for the loops of workers and schedules. */

import { clearTimeout, setTimeout } from "../std/timers.ts";

/** How long a loop pauses after a database error. */
export const ERROR_PAUSE_MS = 1_000;

export class Alarm {
  #wake: () => void = () => {};

  /** Resolves after the delay, or when `wake` is called. Only one caller may sleep at a time. */
  sleep(delayMs: number): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, Math.max(1, Math.ceil(delayMs)));
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }

  wake(): void {
    this.#wake();
  }
}
