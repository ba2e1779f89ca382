/** The real clock, random numbers and timers. The simulator has its own. */

import { randomBytes } from "node:crypto";
import { performance } from "node:perf_hooks";
import { SEED_BYTES } from "../../model/limits.ts";
import type { Environment } from "../../ports/environment.ts";

/** Each write takes a seed, so they are generated in bulk. */
const SEEDS_AT_ONCE = 256;
let seeds: Buffer = Buffer.alloc(0);
let taken = 0;

export const realEnvironment: Environment = {
  monotonicMs: () => performance.now(),
  wallMs: () => Date.now(),
  random: () => Math.random(),
  seed() {
    if (taken === seeds.length) [seeds, taken] = [randomBytes(SEEDS_AT_ONCE * SEED_BYTES), 0];
    taken += SEED_BYTES;
    return seeds.subarray(taken - SEED_BYTES, taken);
  },
  after(delayMs, run) {
    const timer = setTimeout(run, delayMs);
    return { cancel: () => clearTimeout(timer) };
  },
  defer(run) {
    setImmediate(run);
  },
};
