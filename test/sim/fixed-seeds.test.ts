/** The simulator's seeds for every change. `make sim SEED=7` repeats one with the log of its nodes. */

import { expect, test } from "vitest";
import { fixedSeeds } from "../support/failed-seeds.ts";
import { simulate } from "./run.ts";

test.each(fixedSeeds("simulator", 100))("the simulator finds no fault with seed %i", (seed) => {
  expect(simulate({ seed }).error).toBe("");
});
