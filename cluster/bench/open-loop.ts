/** Calls at a fixed rate, whether or not the earlier ones have returned. */

import { setTimeout as sleep } from "node:timers/promises";
import { quantile, rounded } from "./measure.ts";

export interface Waits {
  readonly calls: number;
  readonly failures: number;
  readonly p99Ms: number;
  readonly longestMs: number;
  readonly firstError?: string;
}

/**
 * Calls until the signal aborts, and waits for the calls under way. A wait runs from the scheduled
 * time, so it includes a stall of this process. The waits of failed calls count too.
 */
export async function openLoop(
  perSecond: number,
  signal: AbortSignal,
  call: () => Promise<unknown>,
): Promise<Waits> {
  const waits: number[] = [];
  const errors: string[] = [];
  const timed = async (dueAt: number) => {
    await call().catch((error: unknown) => errors.push(String(error)));
    waits.push(performance.now() - dueAt);
  };
  const calls: Promise<void>[] = [];
  let dueAt = performance.now();
  do {
    await sleep(Math.max(0, dueAt - performance.now()));
    for (; dueAt <= performance.now(); dueAt += 1_000 / perSecond) calls.push(timed(dueAt));
  } while (!signal.aborted);
  await Promise.all(calls);
  waits.sort((a, b) => a - b);
  return {
    calls: calls.length,
    failures: errors.length,
    p99Ms: rounded(quantile(waits, 0.99)),
    longestMs: rounded(quantile(waits, 1)),
    ...(errors[0] === undefined ? {} : { firstError: errors[0] }),
  };
}
