import { expect, test } from "vitest";
import { type RunningRequest, reasonToStop } from "../../src/node/writer-driver/run-limits.ts";

const SHARED: RunningRequest = {
  ranMs: 0,
  isSlow: true,
  isDiscarded: false,
  isExpired: false,
  limit: { what: "write", ms: 30_000 },
  isImporting: false,
  ownLimit: undefined,
  isUntrusted: false,
  isMovable: true,
  hasSideWriter: true,
  isContended: false,
  blocksCommit: false,
};

test.each<[string, Partial<RunningRequest>, number, boolean]>([
  ["no other database is active", {}, 500, true],
  ["another database is active", { isContended: true }, 150, true],
  ["reads wait for earlier writes", { blocksCommit: true }, 150, true],
  ["all side writers are taken", { isContended: true, hasSideWriter: false }, 300, true],
  ["it cannot move, and reads wait for it", { isMovable: false, blocksCommit: true }, 500, false],
])("a slow write is interrupted in time if %s", (_when, state, ranMs, moves) => {
  expect(reasonToStop({ ...SHARED, ...state, ranMs: ranMs - 1 })).toBeNull();
  expect(reasonToStop({ ...SHARED, ...state, ranMs })).toEqual({ cause: "long_write", moves });
});

test.each<[string, Partial<RunningRequest>]>([
  ["has used little CPU time", { isSlow: false }],
  ["cannot move, and delays no commit", { isMovable: false }],
  ["is about to reach its database's limit", { ownLimit: { limitMs: 300, usedMs: 290 } }],
])("a write goes on if it %s", (_what, state) => {
  expect(reasonToStop({ ...SHARED, isContended: true, ranMs: 600, ...state })).toBeNull();
});

test("a write that is past its deadline is stopped instead of moved", () => {
  expect(reasonToStop({ ...SHARED, ranMs: 600, isExpired: true })).toMatchObject({
    cause: "deadline",
    error: { code: "DEADLINE_EXCEEDED" },
  });
});
