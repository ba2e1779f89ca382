/**
 * Determines the seed and the number of cases for randomized tests.
 *
 * By default, they run a fixed tenth of their cases. `make soak` sets BALSA_SOAK=1 to run all
 * cases, and picks a new BALSA_SEED. No test gets a seed from anywhere else.
 */

import fc from "fast-check";

export const isSoak = process.env["BALSA_SOAK"] === "1";

export const seed = Number(process.env["BALSA_SEED"] || 1);

/** Returns `all` under `make soak`, and `few` otherwise. */
export function cases(all: number, few = Math.ceil(all / 10)): number {
  return isSoak ? all : few;
}

/** Returns the step size for a loop over all cases, which is 1 under `make soak`. */
export function stride(step: number): number {
  return isSoak ? 1 : step;
}

fc.configureGlobal({ numRuns: cases(100), seed });
