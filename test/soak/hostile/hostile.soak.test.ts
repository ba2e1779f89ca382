/** Sends hostile SQL to a real cluster while a legitimate client keeps working. */

import { test } from "vitest";
import { seed } from "../../support/runner/cases.ts";
import { runTestProgram } from "../../support/runner/test-program.ts";

test("hostile requests do not stop a node or cause a write to be lost", {
  timeout: 1_200_000,
}, async () => {
  await runTestProgram("test/soak/hostile/main.ts", ["--minutes", "3", "--seed", `${seed}`]);
});
