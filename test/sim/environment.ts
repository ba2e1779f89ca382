/**
 * Clocks, timers and random values of one simulated process.
 *
 * Its timers die with the process and are suspended while it is paused. The monotonic clock runs
 * slightly fast or slow, and may stop during a pause. The wall clock is inaccurate and can jump.
 */

import type { Environment, Logger, Timer } from "../../src/ports/environment.ts";
import { writeSeed } from "../support/runner/random.ts";
import type { Prng } from "./prng.ts";
import type { Scheduler } from "./scheduler.ts";

/**
 * Time passes before any timer fires, as in Node. A shorter delay could be lost to rounding and
 * stop the virtual clock.
 */
const DELAY_MS_MIN = 1e-6;

export class SimEnvironment implements Environment {
  alive = true;
  /** The error of the wall clock. */
  wallOffsetMs = 0;
  readonly #scheduler: Scheduler;
  readonly #random: Prng;
  /** The timers that came due while the process was paused, or null while it is running. */
  #held: (() => void)[] | null = null;
  /**
   * The monotonic clock read `#baseMs` when the true time was `#sinceMs`, and has run at `#rate`
   * since then.
   */
  #rate = 1;
  #baseMs = 0;
  #sinceMs = 0;
  #isFrozen = false;

  constructor(scheduler: Scheduler, random: Prng) {
    this.#scheduler = scheduler;
    this.#random = random;
  }

  /** Sets the clock's speed, where 1 is exact. Pending timers keep their deadlines. */
  drift(rate: number): void {
    this.#baseMs = this.monotonicMs();
    this.#sinceMs = this.#scheduler.nowMs;
    this.#rate = rate;
  }

  monotonicMs(): number {
    if (this.#isFrozen) return this.#baseMs;
    return this.#baseMs + (this.#scheduler.nowMs - this.#sinceMs) * this.#rate;
  }

  wallMs(): number {
    return Math.floor(1_700_000_000_000 + this.#scheduler.nowMs + this.wallOffsetMs);
  }

  random(): number {
    return this.#random.next();
  }

  seed(): Uint8Array {
    return writeSeed(this.random() * 2 ** 32);
  }

  after(delayMs: number, run: () => void): Timer {
    return new SimTimer(this, this.#scheduler, Math.max(delayMs / this.#rate, DELAY_MS_MIN), run);
  }

  defer(run: () => void): void {
    this.#scheduler.after(0, () => this.run(run));
  }

  /** Runs `work` now if the process is running, later if it is paused, and never if it is dead. */
  run(work: () => void): void {
    if (!this.alive) return;
    if (this.#held === null) work();
    else this.#held.push(work);
  }

  pause(): void {
    this.#held ??= [];
  }

  /** Stops the monotonic clock until `resume`. By that clock, pending timers then fire early. */
  freeze(): void {
    this.drift(this.#rate);
    this.#isFrozen = true;
  }

  resume(): void {
    this.drift(this.#rate);
    this.#isFrozen = false;
    const held = this.#held ?? [];
    this.#held = null;
    for (const work of held) this.#scheduler.after(0, () => this.run(work));
  }
}

class SimTimer implements Timer {
  #work: (() => void) | null;

  constructor(
    environment: SimEnvironment,
    scheduler: Scheduler,
    delayMs: number,
    work: () => void,
  ) {
    this.#work = work;
    scheduler.after(delayMs, () => {
      if (this.#work !== null) environment.run(() => this.#work?.());
    });
  }

  cancel(): void {
    this.#work = null;
  }
}

/** Keeps the last log lines for the report of a failed seed. */
export class SimLogger implements Logger {
  readonly #lines: string[];
  readonly #label: () => string;

  constructor(lines: string[], label: () => string) {
    this.#lines = lines;
    this.#label = label;
  }

  debug(): void {}

  info(facts: object, message: string): void {
    this.#line(facts, message);
  }

  warn(facts: object, message: string): void {
    this.#line(facts, message);
  }

  error(facts: object, message: string): void {
    this.#line(facts, message);
  }

  #line(facts: object, message: string): void {
    this.#lines.push(`${this.#label()} ${message} ${JSON.stringify(facts)}`);
    if (this.#lines.length > 2_000) this.#lines.splice(0, 1_000);
  }
}
