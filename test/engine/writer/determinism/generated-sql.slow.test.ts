/**
 * Runs the two SQL generators in test/soak with fixed seeds. Use `make differential REPRODUCE=7` to
 * minimize a failing run.
 */

import { expect, test } from "vitest";
import { run as compareNodes } from "../../../soak/determinism/run.ts";
import { run as compareWithSqlite } from "../../../soak/differential/run.ts";
import { fixedSeeds } from "../../../support/runner/failed-seeds.ts";

// test/soak/differential runs the seeds that have failed.
test.each([1, 2, 3, 4, 5])(
  "Balsa returns the same results as plain SQLite with seed %i",
  (seed) => {
    expect(compareWithSqlite(seed).failure).toBeNull();
  },
);

test.each(fixedSeeds("determinism", 1))("followers match their leader with seed %i", (seed) => {
  expect(compareNodes(seed).failure).toBeNull();
});
