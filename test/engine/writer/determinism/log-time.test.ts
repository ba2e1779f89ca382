/**
 * Tests log time, the value of 'now' in a write, across leader changes and restarts. See also
 * node/log-clock.test.ts.
 */

import { describe, expect, test } from "vitest";
import { readCommitTime } from "../../../../src/wire/log-codec.ts";
import {
  divergenceIn,
  expectSameOnFollowers,
  openCore,
  TestLeader,
} from "../../support/engine-harness.ts";

function leaderWith(schema: string): TestLeader {
  const leader = new TestLeader();
  leader.exec(schema);
  return leader;
}

describe("log time", () => {
  const HOUR_MS = 3_600_000;

  test("log time never runs backwards within a term, after a leader change or after a restart", () => {
    const leader = leaderWith("CREATE TABLE t (at, ms)");
    const insert = "INSERT INTO t VALUES (unixepoch(), strftime('%f', 'now')) RETURNING at";
    const at = () => Number(leader.all(insert)[0]?.["at"]);
    const start = at();
    leader.timeMs -= HOUR_MS;
    expect(at()).toBe(start);
    leader.commit();
    leader.reopen();
    expect(at()).toBe(start);
    leader.openSession(leader.timeMs);
    leader.transact("begin");
    leader.step(insert);
    leader.transact("commit");
    expect(at()).toBe(start);
    leader.timeMs += 2 * HOUR_MS;
    expect(at()).toBe(start + HOUR_MS / 1000);
    // The next leader used to be a follower.
    const next = openCore({ path: leader.follower() });
    expect(next.state.timeMs).toBe(leader.core.state.timeMs);
  });

  test("each step of a transaction has its own timestamp, and later writes never get an earlier one", () => {
    const leader = leaderWith("CREATE TABLE t (at DEFAULT (unixepoch()))");
    const insert = "INSERT INTO t DEFAULT VALUES";
    leader.transact("begin");
    leader.step(insert);
    leader.timeMs += HOUR_MS;
    leader.step(insert);
    leader.transact("commit");
    leader.timeMs -= HOUR_MS;
    leader.run(insert);
    const seconds = leader.all("SELECT at - (SELECT min(at) FROM t) AS s FROM t");
    expect(seconds).toEqual([{ s: 0 }, { s: 3600 }, { s: 3600 }]);
    expectSameOnFollowers(leader);
  });

  test("a transaction is stamped with its commit time, even if it was idle after its last step", () => {
    const leader = leaderWith("CREATE TABLE t (at)");
    leader.transact("begin");
    leader.step("INSERT INTO t VALUES (1)");
    leader.timeMs += 3_000;
    leader.transact("commit");
    expect(readCommitTime(leader.log.at(-1)?.payload ?? Buffer.alloc(0))).toBe(leader.timeMs);
    leader.commit();
    expect(openCore({ path: leader.follower() }).state.timeMs).toBe(leader.timeMs);
  });

  test("an entry with an earlier log time is not applied", () => {
    const leader = leaderWith("CREATE TABLE t (at)");
    leader.run("INSERT INTO t VALUES (unixepoch())");
    const early = new TestLeader();
    early.timeMs = leader.timeMs - HOUR_MS;
    early.exec("CREATE TABLE t (at)");
    const [entry] = early.log;
    if (entry === undefined) throw new Error("no entry");
    expect(divergenceIn([...leader.log, { ...entry, index: 3 }])).toMatchObject({
      index: 3,
      detail: expect.stringMatching(/log time runs back/),
    });
  });
});
