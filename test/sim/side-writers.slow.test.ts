/** Runs the simulator with long writes, and checks that its runs reach the paths of a loan. */

import { expect, test } from "vitest";
import { Coverage, type Covered } from "./coverage.ts";
import { simulate } from "./run.ts";

const SEEDS = Array.from({ length: 12 }, (_each, at) => at + 1);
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

const coverage = new Coverage();

test.each(SEEDS)("side writers break no rule of the simulator with seed %i", (seed) => {
  const report = simulate({ seed, engine: "databases" });
  expect(report.error).toBe("");
  coverage.merge(report.coverage);
});

test("these seeds reach the paths of a loan", () => {
  expect(REACHED.filter((name) => coverage.of(name) === 0)).toEqual([]);
});
