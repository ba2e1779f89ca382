/**
 * The real clock, random number source and timers. The simulator provides its own implementation.
 */

import { randomBytes } from "node:crypto";
import { performance } from "node:perf_hooks";
import { SEED_BYTES } from "../../model/limits.ts";
import type { Environment } from "../../ports/environment.ts";

/** Every write needs a random seed, so seeds are generated in batches. */
const SEED_BATCH_SIZE = 256;
let seeds: Buffer = Buffer.alloc(0);
let taken = 0;

export const realEnvironment: Environment = {
  monotonicMs: () => performance.now(),
  wallMs: () => Date.now(),
  random: () => Math.random(),
  seed() {
    if (taken === seeds.length) [seeds, taken] = [randomBytes(SEED_BATCH_SIZE * SEED_BYTES), 0];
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
