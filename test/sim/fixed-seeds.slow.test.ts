/**
 * Runs the simulator with a fixed set of seeds on every change. `make sim SEED=7` reproduces one
 * seed and prints the node logs.
 */

import { expect, test } from "vitest";
import { fixedSeeds } from "../support/runner/failed-seeds.ts";
import { simulate } from "./run.ts";

const RUN_BY_SIM_TEST = [8];
const seeds = fixedSeeds("simulator", 10).filter((seed) => !RUN_BY_SIM_TEST.includes(seed));

test.each(seeds)("the simulator finds no violation with seed %i", (seed) => {
  expect(simulate({ seed }).error).toBe("");
});

test.each(fixedSeeds("databases", 0))("nor with named databases and seed %i", (seed) => {
  expect(simulate({ seed, engine: "databases" }).error).toBe("");
});

test.each(fixedSeeds("main", 0))("nor with a broken main and seed %i", (seed) => {
  expect(simulate({ seed, engine: "main" }).error).toBe("");
});
