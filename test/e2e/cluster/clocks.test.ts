/** Tests nodes with incorrect clocks and different time zones. */

import { afterAll, beforeAll, expect, test } from "vitest";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

const HOUR_S = 3_600;
let cluster: TestCluster;

beforeAll(async () => {
  // Use direct connections, because a plain NodeProcess bypasses the proxies.
  cluster = await TestCluster.start({ directConnections: true, env: { TZ: "Asia/Kolkata" } });
});

afterAll(() => cluster?.stop());

/** Returns a copy of the node whose wall clock is off by `offMs`, with a log of its own. */
function withClock({ options }: NodeProcess, offMs: number): NodeProcess {
  const source = `const now = Date.now; Date.now = () => now() + ${offMs};`;
  const preload = `--import=data:text/javascript,${encodeURIComponent(source)}`;
  const log = `${options.dir}${offMs}.log`;
  return new NodeProcess({ ...options, log, env: { ...options.env, NODE_OPTIONS: preload } });
}

test.each([
  ["ahead", 2 * HOUR_S],
  ["behind", -2 * HOUR_S],
])(
  "a leader whose clock is two hours %s does not shift log time or expire sessions",
  async (_how, offS) => {
    const db = cluster.connect();
    await db.exec("CREATE TABLE IF NOT EXISTS times (at INTEGER, r)");
    const insert = db.prepare("INSERT INTO times VALUES (unixepoch(), ?) RETURNING at");
    await cluster.node(3).stop();
    await insert.get("right");
    const led = withClock(cluster.node(3), offS * 1_000);
    cluster.nodes[2] = led;
    led.start();
    await cluster.ready();
    await cluster.caughtUp();
    await cluster.until("node 3 does not lead", 30_000, async () => {
      if ((await cluster.leader()) === led) return true;
      await cluster.admin.transferLeadership(led.id);
      return null;
    });
    const row = await insert.get("wrong");
    const offFromTruth = Math.abs(Number(row?.["at"]) - Date.now() / 1000);
    expect(offFromTruth).toBeLessThan(HOUR_S);
    expect(led.logTail(200)).toMatch(/clock differs from the majority/);
    const rows = await db.prepare("SELECT at FROM times ORDER BY rowid").all();
    const times = rows.map(({ at: time }) => Number(time));
    expect(times).toEqual([...times].sort((a, b) => a - b));
  },
);

test("'localtime' in SQL ignores the time zone of the node's process", async () => {
  const local =
    "datetime('now', 'localtime') = datetime('now') AND time('12:00', 'localtime', 'utc') = '12:00:00'";
  const db = cluster.connect();
  await db.exec("CREATE TABLE t (same, DEFAULTED DEFAULT (time('12:00', 'localtime')))");
  await db.prepare(`INSERT INTO t(same) VALUES (${local})`).run();
  const row = { same: 1, DEFAULTED: "12:00:00" };
  expect(await db.prepare("SELECT * FROM t").get()).toEqual(row);
  for (const { id } of cluster.nodes) {
    const read = "SELECT time('12:00', 'localtime') AS noon";
    expect(await cluster.connectTo(id).prepare(read).get()).toEqual({ noon: "12:00:00" });
  }
});
