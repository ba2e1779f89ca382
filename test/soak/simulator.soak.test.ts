/** Runs the simulator with fresh seeds. */

import { test } from "vitest";
import { cases, seed } from "../support/runner/cases.ts";
import { runTestProgram } from "../support/runner/test-program.ts";

test("the simulator finds no invariant violations with fresh seeds", {
  timeout: 3_600_000,
}, async () => {
  const count = cases(2_000);
  await runTestProgram("test/sim/main.ts", ["--seeds", `${count}`, "--from", `${seed * count}`]);
});
