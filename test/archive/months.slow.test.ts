import { test } from "vitest";
import { DirectoryStore } from "../../src/archive/directory-store.ts";
import { cases, seed } from "../support/runner/cases.ts";
import { MemoryStore } from "./memory-store.ts";
import { expectMonths } from "./months-run.ts";

test.each(Array.from({ length: cases(40, 2) }, (_, at) => seed + at))(
  "over months, each moment restores exactly, or is reported as lost after a loss (seed %i)",
  { timeout: 900_000 },
  (one) =>
    expectMonths(one, (dir) => (one % 5 === 0 ? new DirectoryStore(dir) : new MemoryStore())),
);
