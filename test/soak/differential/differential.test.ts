/** Runs random requests on both Balsa and plain SQLite, and compares the results one by one. */

import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { cases, seed } from "../../support/cases.ts";
import { runTestProgram } from "../../support/test-program.ts";
import { EXPLANATIONS } from "./explained.ts";
import { makePlan } from "./make-plan.ts";
import { play } from "./run.ts";
import { shrink } from "./shrink.ts";

test("random requests produce the same results and rows in Balsa as in plain SQLite", async () => {
  await runTestProgram("differential", ["--runs", `${cases(400)}`, "--seed", `${seed}`]);
}, 3_600_000);

test("a three-node cluster produces the same results and rows as plain SQLite", async () => {
  await runTestProgram("differential", [
    "--cluster",
    "--runs",
    `${cases(20)}`,
    "--seed",
    `${seed}`,
  ]);
}, 3_600_000);

test("a run with a mismatch is shrunk to the requests that cause the mismatch", () => {
  const plan = makePlan(2);
  // Only Balsa has this table.
  const odd = {
    kind: "read",
    statement: { sql: "SELECT name FROM sqlite_schema WHERE name = 'balsa_meta'" },
    isShared: false,
  } as const;
  const broken = { ...plan, steps: [...plan.steps.slice(0, 40), odd, ...plan.steps.slice(40)] };
  const report = play(broken);
  expect(report.kind).toBe("read");
  expect(shrink(broken, report).plan.steps).toStrictEqual([odd]);
}, 60_000);

test("every tolerated difference from SQLite is documented in docs/SQL.md", () => {
  const page = readFileSync(new URL("../../../docs/SQL.md", import.meta.url), "utf8");
  for (const { documented } of EXPLANATIONS) expect(page).toContain(documented);
});
