/**
 * Generates a test file for a user's test runner, which checks that Balsa works while all timers
 * are faked.
 */

const RUNNERS = {
  vitest: `
    import { afterAll, beforeAll, test, vi } from "vitest";
    const fake = () => vi.useFakeTimers({ now: 0 });
    const advance = () => vi.advanceTimersByTime(86_400_000);
    const timeout = 200_000;`,
  jest: `
    import { jest } from "@jest/globals";
    const fake = () => jest.useFakeTimers({ now: 0 });
    const advance = () => jest.advanceTimersByTime(86_400_000);
    const timeout = 200_000;`,
  node: `
    import { after as afterAll, before as beforeAll, mock, test } from "node:test";
    const fake = () => mock.timers.enable({ now: 0 });
    const advance = () => mock.timers.tick(86_400_000);
    const timeout = {};`,
};

/**
 * @param when whether the timers are faked before Balsa is imported, or after a client has
 *   connected
 */
export function fakeTimersProgram(runner: keyof typeof RUNNERS, when: "before" | "after"): string {
  return `${RUNNERS[runner]}
    import assert from "node:assert";
    let connect, cluster;
    beforeAll(async () => {
      ${when === "before" ? "fake();" : ""}
      ({ connect } = await import("balsa"));
      const { TestCluster } = await import("balsa/testing");
      cluster = await TestCluster.start();
    }, timeout);
    afterAll(() => cluster.stop(), timeout);
    test("works", async () => {
      const db = connect(cluster.url, { deadlineMs: 60_000 });
      await db.exec("CREATE TABLE t (a)");
      ${when === "after" ? "fake();" : ""}
      const args = await new Response('{ "a": 1 }').json();
      const write = db.prepare("INSERT INTO t VALUES (:a)").run(args);
      advance();
      await write;
      const again = { locking: "rows", retries: 9 };
      const killed = await cluster.killLeader();
      await db.transaction((tx) => tx.sql\`INSERT INTO t VALUES (\${Date.now()})\`, again);
      await killed.start();
      await cluster.assertIdentical();
      assert.equal((await db.sql\`SELECT a FROM t\`).length, 2);
      await cluster.reset();
      await db.exec("CREATE TABLE t (a)");
      await db.close();
      await cluster.stopNodes();
      const late = connect(cluster.url, { deadlineMs: 50 });
      await assert.rejects(late.ready(), { code: "DEADLINE_EXCEEDED" });
      await late.close();
    }, timeout);`;
}
