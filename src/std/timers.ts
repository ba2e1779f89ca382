/**
 * Node's own timers and clock, for code that runs in the user's process. Fake timers of a test runner replace the global ones,
 * which would stop every call. See docs/decisions/fake-timers.md.
 */

import timers from "node:timers";
import { scheduler } from "node:timers/promises";
import { runInThisContext } from "node:vm";

export { performance } from "node:perf_hooks";

/** Under jest, `globalThis` is that of a sandbox, and only that one is faked. */
const main: typeof globalThis = runInThisContext("globalThis");

/** Recognizes those of jest, vitest and sinon, and those of node:test. A wrapper for tracing is not fake. */
function areFake(owner: { readonly [name in "setTimeout" | "setImmediate"]: { name: string } }) {
  const isFake = (timer: { name: string }) => "clock" in timer || timer.name.startsWith("bound #");
  return isFake(owner.setTimeout) || isFake(owner.setImmediate);
}

/** Whether the global timers are fake. Always true in jest, whose fakes would also stop connections that are open by then. */
export function mayBeFaked(): boolean {
  return main !== globalThis || areFake(main);
}

const areReal = !areFake(timers);

/** For fake timers that were installed before this file was loaded. None of them replaces the prototype of `scheduler`. */
class SchedulerTimer {
  readonly #run: () => void;
  readonly #delayMs: number;
  #stop = new AbortController();
  #ref = true;

  constructor(run: () => void, delayMs: number) {
    this.#run = run;
    this.#delayMs = delayMs;
    this.refresh();
  }

  refresh(): this {
    this.close();
    this.#stop = new AbortController();
    const { signal } = this.#stop;
    const { wait } = Object.getPrototypeOf(scheduler);
    const run = () => signal.aborted || this.#run();
    wait.call(scheduler, this.#delayMs, { signal, ref: this.#ref }).then(run, () => {});
    return this;
  }

  unref(): this {
    this.#ref = false;
    return this.refresh();
  }

  close(): void {
    this.#stop.abort();
  }
}

export const setTimeout: (run: () => void, delayMs: number) => NodeJS.Timeout = areReal
  ? timers.setTimeout
  : (run, delayMs) => new SchedulerTimer(run, delayMs) as unknown as NodeJS.Timeout;

export function setInterval(run: () => void, delayMs: number): NodeJS.Timeout {
  const timer = setTimeout(() => {
    timer.refresh();
    run();
  }, delayMs);
  return timer;
}

/** Also ends an interval. */
export const clearTimeout: (timer: NodeJS.Timeout | undefined) => void = areReal
  ? timers.clearTimeout
  : (timer) => timer?.close();

export const setImmediate: <A extends unknown[]>(run: (...args: A) => void, ...args: A) => void =
  areReal ? timers.setImmediate : (run, ...args) => void scheduler.yield().then(() => run(...args));

export const { queueMicrotask } = main;
export const { nextTick } = main.process;

export function sleep(delayMs: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, delayMs));
}

/** Resolves in the next turn of the event loop. */
export function nextTurn(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}
