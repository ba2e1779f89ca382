/** Runs random requests on both Balsa and plain SQLite, and compares the results one by one. */

import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { isSoak, seed } from "../../support/runner/cases.ts";
import { FAILED_SEEDS } from "../../support/runner/failed-seeds.ts";
import { runTestProgram } from "../../support/runner/test-program.ts";
import type { Part, Step } from "../determinism/plan.ts";
import { playOnCluster } from "./cluster.ts";
import { EXPLANATIONS } from "./explained.ts";
import { makePlan } from "./make-plan.ts";
import { play, run } from "./run.ts";
import { shrink } from "./shrink.ts";

const SHORT_RUN_STEPS = 80;

// The short run without a cluster is in engine/writer/determinism/generated-sql.slow.test.ts.
if (isSoak) {
  test("random requests produce the same results and rows in Balsa as in plain SQLite", async () => {
    await runTestProgram("test/soak/differential/main.ts", [
      "--runs",
      "200",
      "--seed",
      `${seed * 1_000}`,
    ]);
  }, 3_600_000);

  test("a three-node cluster produces the same results and rows as plain SQLite", async () => {
    await runTestProgram("test/soak/differential/main.ts", [
      "--cluster",
      "--runs",
      "6",
      "--seed",
      `${seed}`,
    ]);
  }, 3_600_000);
} else {
  test("a three-node cluster produces the same results and rows as plain SQLite in a short run", async () => {
    const plan = makePlan(seed);
    const report = await playOnCluster({ ...plan, steps: plan.steps.slice(0, SHORT_RUN_STEPS) });
    expect(report.failure).toBeNull();
  });
}

test.each(FAILED_SEEDS.differential)(
  "the run with seed %i, which once failed, matches plain SQLite",
  (failed) => {
    expect(run(failed).failure).toBeNull();
  },
);

const script = (sql: string): Step => ({ kind: "script", sql, covers: [] });
const part = (...texts: string[]): Part => ({
  kind: "run",
  statements: texts.map((sql) => ({ sql })),
  covers: [],
});
const rolledBack = (...parts: Part[]): Step => ({ kind: "transaction", parts, commits: false });

const SCHEMA = `CREATE TABLE t (a, b); CREATE INDEX by_a ON t (a); CREATE INDEX by_b ON t (b); ANALYZE;
  WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 99) INSERT INTO t SELECT 1, -i FROM n;
  CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('one')`;
/** The order of the rows shows which index was chosen. */
const PLANNED = "SELECT group_concat(rowid) FROM t WHERE a = 1 AND b BETWEEN -5 AND -1";
const FAILING = "INSERT INTO t (rowid) VALUES (1)";
const SECURE_DELETE = "INSERT INTO f (f, rank) VALUES ('secure-delete', 1)";

test.for<[string, Step[]]>([
  ["ANALYZE is rolled back", [script(`ANALYZE; ${FAILING}`), script(PLANNED)]],
  ["ANALYZE is rolled back to a savepoint", [rolledBack(part("ANALYZE", FAILING), part(PLANNED))]],
  ["secure-delete is rolled back", [rolledBack(part(SECURE_DELETE)), script("DELETE FROM f")]],
  [
    "ALTER TABLE flushes the buffer of FTS5",
    [
      rolledBack(
        part("INSERT INTO f VALUES ('two')"),
        part("ALTER TABLE t ADD CONSTRAINT c CHECK (a > 0)"),
      ),
    ],
  ],
])("the reference agrees with Balsa after %s", ([, steps]) => {
  expect(play({ seed: 1, steps: [script(SCHEMA), ...steps] }).failure).toBeNull();
});

if (isSoak) {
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
}

test("every tolerated difference from SQLite is documented in docs/SQL.md", () => {
  const page = readFileSync(new URL("../../../docs/SQL.md", import.meta.url), "utf8");
  for (const { documented } of EXPLANATIONS) expect(page).toContain(documented);
});
