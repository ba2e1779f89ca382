/**
 * Delivers Raft's ticks and runs the node's sweep from one timer, because wake-ups are most of what
 * an idle node costs.
 *
 * The timer fires only when a tick can have an effect. The ticks in between are delivered before
 * the next message or read.
 */

import type { Environment, Timer } from "../../ports/environment.ts";

/** The minimum interval between sweeps. The timer also fires at least this often. */
const SWEEP_MS = 200;

export interface TickTimerParts {
  readonly environment: Pick<Environment, "after" | "monotonicMs">;
  readonly tickMs: number;
  /** Returns how many ticks may pass before the timer must fire, which is at least one. */
  ticksUntilDue(): number;
  tick(): void;
  /** @param lateMs the longest delay of the timer since the previous sweep */
  sweep(lateMs: number): void;
}

export class TickTimer {
  readonly #parts: TickTimerParts;
  #sinceSweepMs = 0;
  #lateMs = 0;
  #timer: Timer | null = null;
  #nextTickAtMs = 0;
  /**
   * The ticks left until the timer fires. No more are delivered, so that a paused process does not
   * blame its peers.
   */
  #ticksLeft = 0;

  constructor(parts: TickTimerParts) {
    this.#parts = parts;
  }

  start(): void {
    const { environment, tickMs, ticksUntilDue } = this.#parts;
    this.#ticksLeft = Math.min(ticksUntilDue(), Math.ceil(SWEEP_MS / tickMs));
    this.#nextTickAtMs = environment.monotonicMs() + tickMs;
    const delayMs = this.#ticksLeft * tickMs;
    const dueAtMs = this.#nextTickAtMs - tickMs + delayMs;
    this.#timer = environment.after(delayMs, () => this.#fire(delayMs, dueAtMs));
  }

  /**
   * Delivers the ticks that have elapsed, so that they are not counted against a timeout that the
   * next input resets.
   */
  catchUp(): void {
    const { environment, tickMs, tick } = this.#parts;
    const nowMs = environment.monotonicMs();
    for (; this.#ticksLeft > 0 && this.#nextTickAtMs <= nowMs; this.#ticksLeft -= 1) {
      this.#nextTickAtMs += tickMs;
      tick();
    }
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  #fire(delayMs: number, dueAtMs: number): void {
    const { environment, tick, sweep } = this.#parts;
    this.#lateMs = Math.max(this.#lateMs, environment.monotonicMs() - dueAtMs);
    for (; this.#ticksLeft > 0; this.#ticksLeft -= 1) tick();
    this.#sinceSweepMs += delayMs;
    if (this.#timer !== null && this.#sinceSweepMs >= SWEEP_MS) {
      this.#sinceSweepMs = 0;
      sweep(this.#lateMs);
      this.#lateMs = 0;
    }
    if (this.#timer !== null) this.start();
  }
}
