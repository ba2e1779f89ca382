/** Which batches run as a single transaction, and when their steps run. */

import { describe, expect, test } from "vitest";
import { completeTransaction, holds } from "../../src/libsql/conditions.ts";
import type { Condition, Step } from "../../src/libsql/protocol.ts";

const ok = (step: number): Condition => ({ type: "ok", step });
const not = (cond: Condition): Condition => ({ type: "not", cond });
const and = (...conds: Condition[]): Condition => ({ type: "and", conds });
const AUTOCOMMIT: Condition = { type: "is_autocommit" };

const step = (sql: string, condition: Condition | null = null): Step => {
  return { statement: { sql, args: [], wantsRows: true }, condition };
};
const found = (...steps: Step[]) =>
  completeTransaction(steps, 0, [])?.statements.map(({ sql }) => sql);

describe("an entire transaction", () => {
  const BEGIN = step("BEGIN IMMEDIATE");
  const INSERT = step("INSERT INTO a VALUES (1)", ok(0));
  const COMMIT = step("COMMIT", ok(1));
  const ROLLBACK = step("ROLLBACK", not(ok(2)));

  test("steps that each depend on the previous one form a single transaction", () => {
    const expected = ["INSERT INTO a VALUES (1)"];
    expect(found(BEGIN, INSERT, COMMIT, ROLLBACK)).toEqual(expected);
    const inside = (at: number) => and(ok(at), not(AUTOCOMMIT));
    const guarded = [step("INSERT INTO a VALUES (1)", inside(0)), step("COMMIT", inside(1))];
    expect(found(BEGIN, ...guarded, ROLLBACK, step("SELECT 1", AUTOCOMMIT))).toEqual(expected);
    const begun = step("ROLLBACK", and(ok(0), not(ok(2))));
    expect(found(BEGIN, INSERT, COMMIT, begun)).toEqual(expected);
  });

  test.each([
    ["a step runs after a failure", [BEGIN, step("SELECT 1"), COMMIT, ROLLBACK]],
    ["a step runs only after a failure", [BEGIN, step("SELECT 1", not(ok(0))), COMMIT, ROLLBACK]],
    ["COMMIT runs after a failure", [BEGIN, INSERT, step("COMMIT"), ROLLBACK]],
    ["nothing rolls back after a failure", [BEGIN, INSERT, COMMIT]],
    ["ROLLBACK always runs", [BEGIN, INSERT, COMMIT, step("ROLLBACK")]],
    ["it has no end", [BEGIN, INSERT]],
    ["it has a savepoint", [BEGIN, step("SAVEPOINT a", ok(0)), COMMIT, ROLLBACK]],
  ])("steps are executed one by one if %s", (_, steps) => {
    expect(found(...steps)).toBeUndefined();
  });
});

test("conditions combine the outcomes of earlier steps", () => {
  const error: Condition = { type: "error", step: 1 };
  const either: Condition = { type: "or", conds: [ok(1), error] };
  expect(holds(either, ["ok", "error"], true)).toBe(true);
  expect(holds(either, ["ok", "skipped"], true)).toBe(false);
  expect(holds(and(ok(0), not(error)), ["ok", "ok"], true)).toBe(true);
  expect(holds(AUTOCOMMIT, [], false)).toBe(false);
});
