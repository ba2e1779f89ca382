/**
 * Tests that failures of the store or the archiving nodes never leave a gap or corrupt a restore.
 */

import { test } from "vitest";
import { cases, seed } from "../support/runner/cases.ts";
import { expectRandomRun } from "./random-run.ts";

const seeds = Array.from({ length: cases(30) }, (_, at) => seed + at);

test.each(seeds)(
  "randomly chosen entries can be restored exactly after random failures (seed %i)",
  {
    timeout: 300_000,
  },
  (one) => expectRandomRun({ seed: one, restores: cases(50) }),
);
