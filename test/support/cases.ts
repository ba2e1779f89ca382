/**
 * The number of cases of random tests, and their seed.
 *
 * By default they run a tenth of their cases, always the same ones. `make soak` sets BALSA_SOAK=1 for all cases, and a new
 * BALSA_SEED. No test takes a seed from anywhere else.
 */

import fc from "fast-check";

export const isSoak = process.env["BALSA_SOAK"] === "1";

export const seed = Number(process.env["BALSA_SEED"] || 1);

export function cases(all: number): number {
  return isSoak ? all : Math.ceil(all / 10);
}

/** The step of a loop over all cases: 1 in `make soak`. */
export function stride(step: number): number {
  return isSoak ? 1 : step;
}

fc.configureGlobal({ numRuns: cases(100), seed });
