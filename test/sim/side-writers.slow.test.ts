/** Runs the simulator with long writes, and checks that its runs reach the paths of a loan. */

import { expect, test } from "vitest";
import { Coverage, type Covered } from "./coverage.ts";
import { simulate } from "./run.ts";

const SEEDS = 12;
const REACHED: readonly Covered[] = [
  "writes moved",
  "later steps moved",
  "loans of main",
  "loans of named databases",
  "entries adopted",
  "entries applied aside",
  "loans inherited",
  "side writers crashed",
  "power cuts during a loan",
];

test("side writers break no rule of the simulator", { timeout: 170_000 }, () => {
  const coverage = new Coverage();
  for (let seed = 1; seed <= SEEDS; seed += 1) {
    const report = simulate({ seed, engine: "databases" });
    expect(report.error, `seed ${seed}`).toBe("");
    coverage.merge(report.coverage);
  }
  expect(REACHED.filter((name) => coverage.of(name) === 0)).toEqual([]);
});
