/**
 * Node's real timers and clock, for code that runs in the user's process.
 * Test runners can replace the global timers with fakes, which would stall every call. See
 * docs/decisions/clients.md#fake-timers.
 */

import timers from "node:timers";
import { scheduler } from "node:timers/promises";
import { runInThisContext } from "node:vm";

export { performance } from "node:perf_hooks";

/**
 * The real global object. Under Jest, `globalThis` is a sandbox, and only the sandbox's timers are
 * faked.
 */
const main: typeof globalThis = runInThisContext("globalThis");

/**
 * Detects the fake timers of Jest, Vitest, Sinon and node:test. Tracing wrappers do not count as
 * fakes.
 */
function areFake(owner: { readonly [name in "setTimeout" | "setImmediate"]: { name: string } }) {
  const isFake = (timer: { name: string }) => "clock" in timer || timer.name.startsWith("bound #");
  return isFake(owner.setTimeout) || isFake(owner.setImmediate);
}

/**
 * Whether the global timers may be fake. Always true under Jest, where fakes also stall connections
 * opened earlier.
 */
export function mayBeFaked(): boolean {
  return main !== globalThis || areFake(main);
}

const areReal = !areFake(timers);

/**
 * A fallback timer, used if fake timers were installed before this file was loaded. No fake patches
 * `scheduler`'s prototype.
 */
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

/** Cancels a timeout or an interval. */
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
