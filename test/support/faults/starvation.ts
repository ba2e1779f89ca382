/**
 * Simulates a machine with ten times more runnable processes than cores, without using any CPU
 * time.
 */

import { childrenOf } from "../clusters/process-tree.ts";

const SLICE_MS = 20;
const SHARE = 0.1;
/** New children are found this often. */
const SLICES_PER_SCAN = 5;

/**
 * Lets each of these processes and their children run in a random tenth of all time slices.
 * @returns a function that ends it
 */
export function starve(parents: readonly number[], random: () => number): () => void {
  let pids: number[] = [];
  let slices = 0;
  const timer = setInterval(() => {
    if (slices % SLICES_PER_SCAN === 0) pids = parents.flatMap((pid) => [pid, ...childrenOf(pid)]);
    slices += 1;
    for (const pid of pids) signal(pid, random() < SHARE ? "SIGCONT" : "SIGSTOP");
  }, SLICE_MS);
  return () => {
    clearInterval(timer);
    for (const pid of pids) signal(pid, "SIGCONT");
  };
}

function signal(pid: number, name: NodeJS.Signals): void {
  try {
    process.kill(pid, name);
  } catch {
    // The process has exited.
  }
}
