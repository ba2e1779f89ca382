/**
 * Tests that random schemas and requests produce the same content on the leader and the followers.
 * The short run is in engine/writer/determinism/generated-sql.slow.test.ts.
 */

import { expect, test } from "vitest";
import { seed } from "../../support/runner/cases.ts";
import { runTestProgram } from "../../support/runner/test-program.ts";
import { makePlan } from "./make-plan.ts";
import { play, shorten } from "./run.ts";

test("leaders and followers hold the same content after random requests", async () => {
  await runTestProgram("test/soak/determinism/main.ts", [
    "--runs",
    "500",
    "--seed",
    `${seed * 1_000}`,
  ]);
}, 3_600_000);

test("the same seed produces the same plan", () => {
  expect(makePlan(5)).toStrictEqual(makePlan(5));
  expect(makePlan(5)).not.toStrictEqual(makePlan(6));
});

test("a failing plan is shrunk to the steps that cause the failure", () => {
  const plan = makePlan(3);
  const odd = {
    kind: "request",
    // This statement has an unbound parameter, which the generator never produces.
    statements: [{ sql: "INSERT INTO sink(a) VALUES (?)", args: [] }],
    session: false,
    continuesOnError: false,
    dtMs: 0,
    covers: [],
  } as const;
  const broken = { ...plan, steps: [...plan.steps.slice(0, 20), odd, ...plan.steps.slice(20)] };
  expect(play(broken).failure).toMatch(/^InvalidRequest/);
  const short = shorten(broken, 60, (failure) => failure.startsWith("InvalidRequest"));
  // Only the statement and the creation of its table remain.
  expect(short.steps).toHaveLength(2);
  expect(short.steps[1]).toStrictEqual(odd);
}, 60_000);
