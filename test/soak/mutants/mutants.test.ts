/** Mutation tests: the unit tests must fail when a guard is removed. */

import { test } from "vitest";
import { runTestProgram } from "../../support/test-program.ts";

test("the unit tests detect every missing guard", { timeout: 7_200_000 }, async () => {
  await runTestProgram("mutants");
});
