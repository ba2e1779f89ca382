/**
 * The node's one periodic timer. It delivers Raft's ticks and runs periodic tasks with as few wake-ups as possible, because
 * wake-ups are most of what an idle node costs.
 *
 * The timer fires only when a tick can have an effect. The ticks in between are delivered late, but before any other input.
 */

import type { Environment, Timer } from "../../ports/environment.ts";

export interface PeriodicTask {
  /** The task runs when the timer next fires after this interval. */
  readonly intervalMs: number;
  run(): void;
}

export interface TickTimerParts {
  readonly environment: Pick<Environment, "after" | "monotonicMs">;
  readonly tickMs: number;
  readonly tasks: readonly PeriodicTask[];
  /** Returns how many ticks may pass before the timer must fire, which is at least one. */
  ticksUntilDue(): number;
  tick(): void;
}

export class TickTimer {
  readonly #parts: TickTimerParts;
  /** The time that has been counted toward each task's next run. */
  readonly #waitedMs = new Map<PeriodicTask, number>();
  readonly #ticksMax: number;
  #timer: Timer | null = null;
  #nextTickAtMs = 0;
  /** The ticks left until the timer fires. No more are delivered, so that a paused process does not blame its peers. */
  #ticksLeft = 0;

  constructor(parts: TickTimerParts) {
    this.#parts = parts;
    const shortestMs = Math.min(...parts.tasks.map(({ intervalMs }) => intervalMs));
    this.#ticksMax = Math.ceil(shortestMs / parts.tickMs);
  }

  start(): void {
    const { environment, tickMs, ticksUntilDue } = this.#parts;
    this.#ticksLeft = Math.min(ticksUntilDue(), this.#ticksMax);
    this.#nextTickAtMs = environment.monotonicMs() + tickMs;
    const delayMs = this.#ticksLeft * tickMs;
    this.#timer = environment.after(delayMs, () => this.#fire(delayMs));
  }

  /** Delivers the ticks that have elapsed, so that they are not counted against a timeout that the next input resets. */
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

  #fire(delayMs: number): void {
    const { tasks, tick } = this.#parts;
    for (; this.#ticksLeft > 0; this.#ticksLeft -= 1) tick();
    for (const task of tasks) {
      const waitedMs = (this.#waitedMs.get(task) ?? 0) + delayMs;
      const isDue = waitedMs >= task.intervalMs;
      this.#waitedMs.set(task, isDue ? 0 : waitedMs);
      if (isDue && this.#timer !== null) task.run();
    }
    if (this.#timer !== null) this.start();
  }
}
