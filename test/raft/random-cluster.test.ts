/** Tests the consensus core under random schedules. Each run is reproducible from its seed. */

import { expect, test } from "vitest";
import { cases } from "../support/runner/cases.ts";
import { RandomCluster } from "./random-cluster.ts";

const SEEDS = cases(400);
const STEPS = 8_000;
const STEPS_TO_SETTLE = 200_000;

test(`${SEEDS} random schedules preserve all invariants, and make progress once the faults stop`, {
  timeout: 60_000,
}, () => {
  const totals = {
    ...{ committed: 0, reads: 0, elections: 0 },
    ...{ crashes: 0, snapshots: 0, changes: 0, joint: 0 },
  };
  for (let seed = 1; seed <= SEEDS; seed++) {
    const cluster = new RandomCluster(seed, seed % 2 === 0 ? 3 : 5, 2);
    try {
      for (let at = 0; at < STEPS; at++) cluster.step();
      cluster.settle(STEPS_TO_SETTLE);
    } catch (error) {
      throw new Error(`seed ${seed}: ${(error as Error).message}`, { cause: error });
    }
    for (const key of Object.keys(totals) as (keyof typeof totals)[]) {
      totals[key] += cluster.counts[key];
    }
  }
  // The schedules must exercise all of these events.
  for (const count of Object.values(totals)) expect(count).toBeGreaterThan(SEEDS);
});
