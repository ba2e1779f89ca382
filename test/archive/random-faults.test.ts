/** No failure of the store or of the nodes that archive leaves a gap, or makes a restore wrong. */

import { test } from "vitest";
import { cases, seed } from "../support/cases.ts";
import { expectRandomRun } from "./random-run.ts";

const seeds = Array.from({ length: cases(30) }, (_, at) => seed + at);

test.each(seeds)(
  "after random failures, random moments are restored as they were (seed %i)",
  {
    timeout: 300_000,
  },
  (one) => expectRandomRun({ seed: one, restores: cases(50) }),
);
