/** Ctrl-C and other reasons to stop a command. */

import { Interrupted } from "./result.ts";

/** npm and make forward the Ctrl-C that the terminal sends too: signals within this time count as one. */
const SAME_SIGNAL_MS = 500;

/**
 * Calls `stop` at the first SIGINT, SIGTERM or SIGHUP and `abandon` at the second. Returns a function that stops
 * listening.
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
 * Aborted with the error when standard output takes no more, as after `| head`. A command that could print without end stops
 * then; all others finish their work.
 */
export const outputEnd = new AbortController();

/** Calls `stop` at the end of standard input, which also ends when the parent process does. */
export function onInputEnd(stop: (why: string) => void): void {
  const ended = () => stop("end of standard input");
  process.stdin.once("end", ended);
  process.stdin.once("error", ended);
  process.stdin.resume();
  process.stdin.unref();
}

/**
 * Runs a task that Ctrl-C aborts. `kept` tells the user what remains then. `undo` removes partial results after any failure.
 * SQLite's own steps cannot be interrupted: the task ends after the current one.
 */
export async function withInterrupt<T>(
  kept: string | (() => string),
  run: (signal: AbortSignal) => Promise<T>,
  undo = async (): Promise<void> => {},
): Promise<T> {
  const controller = new AbortController();
  const stop = () => controller.abort();
  const forget = onStopSignals(stop, stop);
  try {
    return await run(controller.signal);
  } catch (error) {
    await undo();
    if (!controller.signal.aborted) throw error;
    throw new Interrupted(typeof kept === "string" ? kept : kept());
  } finally {
    forget();
  }
}

/** Handles signals that arrived while SQLite blocked the thread. @throws CliError */
export async function checkInterrupt(signal: AbortSignal): Promise<void> {
  await new Promise((resolve) => setImmediate(resolve));
  if (signal.aborted) throw new Interrupted();
}

/** Stops waiting for a task that cannot be cancelled. @throws CliError */
export function untilInterrupt<T>(signal: AbortSignal, task: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const stop = () => reject(new Interrupted());
    if (signal.aborted) stop();
    signal.addEventListener("abort", stop);
    void task.then(resolve, reject).finally(() => signal.removeEventListener("abort", stop));
  });
}
