/** Runs `make grown` at a small size, where its times say nothing. */

import { expect, test } from "vitest";
import { STEPS } from "../grown/steps.ts";
import { runTestProgram } from "../support/runner/test-program.ts";

test("make grown completes every step, and loses no acknowledged write", async () => {
  const output = await runTestProgram("test/grown/main.ts", ["--size", "10MB"]);
  for (const name of Object.keys(STEPS)) expect(output).toMatch(new RegExp(`^${name} .* MB`, "m"));
  expect(output).toMatch(/all nodes have all [1-9]\d* acknowledged writes/);
}, 300_000);
