/** Handles Ctrl-C and the other events that stop a command. */

import type { RetryClock } from "../archive/retrying-store.ts";
import { sleep } from "../std/timers.ts";
import { Interrupted } from "./result.ts";

/**
 * Signals within this interval count as one, because npm and make forward the Ctrl-C that the
 * terminal also sends.
 */
const SAME_SIGNAL_MS = 500;

/**
 * Calls `stop` on the first SIGINT, SIGTERM or SIGHUP, and `abandon` on the second. Returns a
 * function that removes the listeners.
 */
export function onStopSignals(stop: (why: string) => void, abandon: () => void): () => void {
  let firstAt: number | null = null;
  const onSignal = (signal: string) => {
    const now = performance.now();
    if (firstAt === null) {
      firstAt = now;
      stop(signal);
    } else if (now - firstAt > SAME_SIGNAL_MS) {
      abandon();
    }
  };
  const signals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;
  for (const signal of signals) process.on(signal, onSignal);
  return () => {
    for (const signal of signals) process.off(signal, onSignal);
  };
}

/**
 * Aborted with the write error when stdout is closed, e.g. by `| head`. Commands with unbounded
 * output stop at that point, and all others finish their work.
 */
export const outputEnd = new AbortController();

/** Calls `stop` when stdin closes, which also happens when the parent process exits. */
export function onInputEnd(stop: (why: string) => void): void {
  const ended = () => stop("end of standard input");
  process.stdin.once("end", ended);
  process.stdin.once("error", ended);
  process.stdin.resume();
  process.stdin.unref();
}

/** The signals of the tasks that `withInterrupt` is running. */
const running = new Set<AbortSignal>();

/** Lets Ctrl-C end the wait for an archive's store, which is opened before the task begins. */
export const INTERRUPTIBLE_CLOCK: RetryClock = {
  nowMs: () => performance.now(),
  async pause(ms) {
    await sleep(ms);
    for (const signal of running) signal.throwIfAborted();
  },
};

/**
 * Runs a task that Ctrl-C can abort. `kept` describes the state left behind by an interruption, and
 * `undo` removes partial results after any failure. SQLite calls cannot be interrupted, so the task
 * stops after the current one.
 */
export async function withInterrupt<T>(
  kept: string | (() => string),
  run: (signal: AbortSignal) => Promise<T>,
  undo = async (): Promise<void> => {},
): Promise<T> {
  const controller = new AbortController();
  const stop = () => controller.abort();
  const unsubscribe = onStopSignals(stop, stop);
  running.add(controller.signal);
  try {
    return await run(controller.signal);
  } catch (error) {
    await undo();
    if (!controller.signal.aborted) throw error;
    throw new Interrupted(typeof kept === "string" ? kept : kept());
  } finally {
    running.delete(controller.signal);
    unsubscribe();
  }
}

/**
 * Waits for a task that cannot be cancelled, but stops waiting on an interrupt.
 * @throws Interrupted
 */
export function untilInterrupt<T>(signal: AbortSignal, task: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const stop = () => reject(new Interrupted());
    if (signal.aborted) stop();
    signal.addEventListener("abort", stop);
    void task.then(resolve, reject).finally(() => signal.removeEventListener("abort", stop));
  });
}
