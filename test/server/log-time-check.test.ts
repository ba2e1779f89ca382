import { expect, test } from "vitest";
import type { Entry } from "../../src/raft/entry.ts";
import { LogTimeCheck } from "../../src/server/log-time-check.ts";
import { TestLeader } from "../engine/support/engine-harness.ts";

test("log time is reported as ahead until the clock has caught up, even after an election", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a)");
  const noop: Entry = { index: 2, term: 2, kind: "noop", payload: new Uint8Array(0) };
  const log = [...leader.log, noop];
  const check = new LogTimeCheck({
    firstIndex: () => 1,
    lastIndex: () => log.length,
    term: () => 1,
    entries: (from, to) => log.slice(from - 1, to - 1),
  });
  const node = {
    status: () => ({ role: "leader" as const, appliedIndex: 2 }),
    gauges: () => ({ clockOffsetMs: 0 }),
  };
  expect(check.problems(node, leader.timeMs - 3_600_000)).toMatchObject([
    { code: "LOG_TIME_AHEAD", message: expect.stringContaining("3600 s ahead") },
  ]);
  expect(check.problems(node, leader.timeMs - 60_000)).toHaveLength(1);
  expect(check.problems(node, leader.timeMs - 1_000)).toEqual([]);
});
