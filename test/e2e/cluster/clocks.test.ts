/** Tests nodes with incorrect clocks and different time zones. */

import { Client, credentials } from "@grpc/grpc-js";
import { createClient } from "@libsql/client";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { ExecuteRequestCodec, QueryRequestCodec } from "../../../src/wire/generated/codecs.ts";
import { STATEMENT } from "../../../src/wire/generated/tags.ts";
import { encodeBatch, encodeStatement } from "../../../src/wire/statement-codec.ts";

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

function inZone(zone: string): void {
  vi.stubEnv("TZ", zone);
  onTestFinished(() => void vi.unstubAllEnvs());
}

test("'localtime' in SQL ignores the time zone of the node's process", async () => {
  inZone("UTC");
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

test("a caller outside UTC is refused wherever SQLite converts a local time, and only there", async () => {
  inZone("UTC");
  const inUtc = cluster.connect();
  inZone("Europe/London");
  const db = cluster.connect();
  await db.exec(`
    CREATE TABLE sale (n, at DEFAULT (time('12:00', 'LocalTime')));
    CREATE TABLE zone AS SELECT 'utc' AS name;
    CREATE VIEW noon AS SELECT time('12:00', name) AS at FROM zone;
    CREATE TRIGGER sold AFTER DELETE ON sale BEGIN SELECT * FROM noon; END`);
  const [insert, query] = ["INSERT INTO sale (n) VALUES (1)", "SELECT at FROM noon"];
  const calls = (on: typeof db) => [
    () => on.prepare(insert).run(),
    () => on.exec("DELETE FROM sale"),
    () => on.prepare("SELECT time('12:00', ?)").get("UTC"),
    () => on.transaction((tx) => tx.prepare(insert).run()),
    () => on.transaction((tx) => tx.prepare(insert).run(), { locking: "rows" }),
    () => on.transaction((tx) => tx.prepare(query).all(), { readOnly: true }),
    () => on.prepare(query).watch()[Symbol.asyncIterator]().next(),
  ];
  const refused = { code: "REFUSED", message: expect.stringContaining("TZ=UTC") };
  for (const [at, call] of calls(db).entries()) {
    await expect(call(), `${call}`).rejects.toMatchObject(refused);
    await calls(inUtc)[at]?.();
  }
  await db.exec("INSERT INTO sale VALUES ('localtime', datetime('now', '+09:00'))");
  expect(await db.prepare("SELECT count(*) FROM sale").pluck().get()).toBe(3);
  // A libSQL client states no zone, so that of its node counts.
  const libsql = createClient({ url: `http://${cluster.endpoints[0]}` });
  await expect(libsql.execute(query)).rejects.toThrow("TZ=UTC");
  await cluster.assertIdentical();
});

test("a plain gRPC caller gets a local time only if it says that it is in UTC", async () => {
  const sql = "SELECT time('12:00', 'localtime') AS at";
  const same = (bytes: Buffer) => bytes;
  const send = (client: Client, method: string, request: Uint8Array) =>
    client
      .makeServerStreamRequest(`/balsa.v1.Sql/${method}`, same, same, Buffer.from(request))
      .toArray()
      .then(String, String);
  const timeoutMs = 20_000;
  for (const endpoint of cluster.endpoints) {
    const client = new Client(endpoint, credentials.createInsecure());
    onTestFinished(() => client.close());
    for (const outsideUtc of [undefined, false]) {
      const write = ExecuteRequestCodec.encode({
        ...{ session: 0, sequence: 0, acknowledgedThrough: 0, timeoutMs, noForward: false },
        batch: encodeBatch([{ sql }]),
        writeOptions: outsideUtc === undefined ? undefined : { outsideUtc },
      });
      const field = Uint8Array.from(outsideUtc === undefined ? [] : [STATEMENT.outsideUtc, 0]);
      const read = QueryRequestCodec.encode({
        ...{ consistency: "linearizable", atLeast: 0, maxStalenessMs: 0, timeoutMs, window: 1 },
        statement: Buffer.concat([encodeStatement({ sql }), field]),
      });
      const expected = outsideUtc === false ? "12:00:00" : "sets outside_utc to false";
      expect(await send(client, "Execute", write)).toContain(expected);
      expect(await send(client, "Query", read)).toContain(expected);
    }
  }
});
