/**
 * Tests the option `localReads`: node 3 of a cluster runs in this process, and serves the reads of
 * `node.db`.
 */

import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import type { EmbeddedNode } from "../../../src/embedded/index.ts";
import { removeDatabaseFiles } from "../../../src/engine/shared/data-dir/pack.ts";
import { networkOf, TestCluster } from "../../../src/testing/cluster.ts";
import { LINKS_FILE } from "../../../src/testing/node-preload.ts";
import { balsa } from "../../cli/in-process.ts";
import { filesOf } from "../../engine/support/named-harness.ts";
import { untilDropped } from "../../support/clusters/log-compaction.ts";
import { Load } from "../../support/histories/load.ts";
import { isSoak } from "../../support/runner/cases.ts";

const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
const { openNode } = (await import(BUILT.href)) as typeof import("../../../src/embedded/index.ts");

const WAIT = { timeout: 60_000 };
const STALE_MS = 100;
const COUNTER = "CREATE TABLE counter (n); INSERT INTO counter VALUES (0)";
/** Enough that the load does not outrun a snapshot, which takes seconds on a busy machine. */
const TAIL_ENTRIES = 1_000;

let cluster: TestCluster;
let node: EmbeddedNode;
let remote: Database;
let session: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({
    args: [
      "--log-tail-entries",
      `${TAIL_ENTRIES}`,
      "--log-hold-bytes",
      "4096",
      "--log-level",
      "debug",
      "--log-format",
      "json",
    ],
  });
  const { dir, endpoint: listen } = cluster.node(3);
  await cluster.node(3).stop();
  const network = networkOf(cluster);
  const links = JSON.parse(
    readFileSync(`${network.environment(3, "", null)[LINKS_FILE]}`, "utf8"),
  )[3];
  const viaLink = (endpoint: string) => endpoint.replace(/\d+$/, (port) => links[port] ?? port);
  const peers = new Map(cluster.nodes.map(({ id, endpoint }) => [id, viaLink(endpoint)]));
  node = await openNode({ id: 3, dir, listen, peers, localReads: true, logLevel: "silent" });
  await network.listening(3, true);
  await node.db.ready();
  remote = cluster.connect({ deadlineMs: WAIT.timeout });
  session = node.db.with({ consistency: "session" });
}, 120_000);

afterAll(async () => {
  await node?.close();
  await cluster?.stop();
});

const lead = (id: number) => vi.waitFor(() => cluster.admin.transferLeadership(id), WAIT);

/**
 * Runs a read until it completes within one turn of the event loop, which only a local read can.
 */
function locally<T>(read: () => Promise<T>): Promise<T> {
  const turn = () =>
    new Promise<never>((_, reject) => setImmediate(reject, new Error("the read was not local")));
  return vi.waitFor(() => Promise.race([turn(), read()]), WAIT);
}

const servesLocally = (name: string) => locally(() => session.database(name).sql`SELECT 1`.get());

test("a local read returns what the cluster returns, and local times in its own zone", async () => {
  vi.stubEnv("TZ", "Asia/Tokyo");
  onTestFinished(() => void vi.unstubAllEnvs());
  await node.db.exec("CREATE TABLE t (n UNIQUE)");
  for (const sql of [
    "SELECT 9007199254740993 AS big, 1.0 AS real, x'00ff' AS bytes",
    "SELECT name, date() > '2020' AS has_clock FROM sqlite_schema",
    "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 30) SELECT i, hex(zeroblob(9000)) AS wide FROM n",
  ]) {
    const statement = (db: Database) => db.with({ integers: "bigint" }).prepare(sql);
    expect(await locally(() => statement(session).all())).toEqual(await statement(remote).all());
    expect(await locally(() => statement(session).get())).toEqual(await statement(remote).get());
  }
  const sql = "SELECT datetime(0, 'unixepoch', 'localtime')";
  const epoch = node.local.prepare(sql).pluck();
  const fromClient = await locally(() => session.prepare(sql).pluck().get());
  expect([epoch.get(), ...epoch.iterate(), fromClient]).toEqual(
    Array(3).fill("1970-01-01 09:00:00"),
  );
  await expect(session.sql`SELECT * FROM balsa_meta`.all()).rejects.toMatchObject({
    code: "REFUSED",
  });
  await expect(session.sql`SELECT * FROM missing`.all()).rejects.toThrow("no such table");
});

test("a loop of local reads lets the event loop turn", async () => {
  await servesLocally("main");
  let hasTurned = false;
  setImmediate(() => {
    hasTurned = true;
  });
  for (let reads = 0; reads < 5_000 && !hasTurned; reads += 1) await session.sql`SELECT 1`.get();
  expect(hasTurned).toBe(true);
});

test.for([
  ["an error", (db: Database, n: number) => db.sql`INSERT INTO t VALUES (${n})`.run()],
  [
    "a rolled-back transaction with row locks",
    (db: Database) =>
      db.transaction(async (tx) => Promise.reject(await tx.sql`SELECT * FROM t`.all()), {
        locking: "rows",
      }),
  ],
] as const)(
  "a session read on a lagging node sees the row that %s has revealed",
  async ([what, reveal]) => {
    await lead(1);
    await node.db.exec("DELETE FROM t");
    await servesLocally("main");
    onTestFinished(() => cluster.heal());
    await cluster.cut({ to: 3 });
    await remote.sql`INSERT INTO t VALUES (${what.length})`.run();
    await expect(reveal(session, what.length)).rejects.toBeDefined();
    expect(await session.sql`SELECT n FROM t`.all()).toEqual([{ n: what.length }]);
  },
);

test("local reads follow a database that is restored from a copy, dropped and created again", async () => {
  const [own, other] = [session.database("shop"), remote.database("shop")];
  const count = () => locally(() => own.sql`SELECT n FROM counter`.get());
  const run = async (...args: string[]) =>
    expect(await balsa(...args, "--endpoints", cluster.endpoints.join())).toMatchObject({
      code: 0,
    });
  const copy = join(cluster.dir, "copy.db");
  await node.db.databases.create("shop");
  await other.exec(COUNTER);
  await run("export", copy, "--database", "shop");
  await own.exec("UPDATE counter SET n = 1");
  expect(await count()).toEqual({ n: 1 });
  await run("database", "import", "shop", copy, "--replace", "--yes");
  await node.barrier();
  expect(await count()).toEqual({ n: 0 });
  await node.db.databases.drop("shop");
  await expect(own.sql`SELECT 1`.get()).rejects.toMatchObject({ code: "NO_SUCH_DATABASE" });
  await node.db.databases.create("shop");
  expect(await locally(() => own.sql`SELECT * FROM sqlite_schema`.all())).toEqual([]);
});

test.for([
  ["has a token that can write", (name: string) => cluster.admin.addDatabaseToken(name, "write")],
  ["is untrusted", (name: string) => remote.databases.setLimits(name, { untrusted: true })],
] as const)("a database that %s is read in the cluster", async ([, distrust]) => {
  await node.db.databases.create("tenant");
  const tenant = session.database("tenant").with({ deadlineMs: 500 });
  await tenant.exec(
    "CREATE VIEW endless AS WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n FROM c) SELECT max(n) FROM c",
    { deadlineMs: WAIT.timeout },
  );
  await servesLocally("tenant");
  await distrust("tenant");
  await node.barrier();
  // This read would block the thread forever if it were local.
  await expect(tenant.sql`SELECT * FROM endless`.all()).rejects.toMatchObject({
    code: "DEADLINE_EXCEEDED",
  });
  await remote.databases.drop("tenant");
});

/**
 * Checks session and stale reads against a counter that another client increments.
 * @returns the violations
 */
async function checkWeakReads(name: string, signal: AbortSignal): Promise<string[]> {
  const violations: string[] = [];
  const written: { n: number; atMs: number }[] = [];
  const check = async (options: Parameters<Database["with"]>[0], least: number) => {
    const read = session.with(options).database(name).sql<{ n: number }>`SELECT n FROM counter`;
    const { n = least } = (await read.get().catch(() => undefined)) ?? {};
    if (n < least) violations.push(`${JSON.stringify(options)} read ${n} after ${least}`);
    return n;
  };
  for (let n = 1, seen = 0; !signal.aborted; n += 1) {
    const { index } = await remote.database(name).sql`UPDATE counter SET n = ${n}`.run();
    written.push({ n, atMs: performance.now() });
    const old = written.findLast(({ atMs }) => atMs < performance.now() - STALE_MS);
    await check({ consistency: "stale", maxStalenessMs: STALE_MS }, old?.n ?? 0);
    seen = await (n % 5 === 0 ? check({ atLeast: index }, n) : check({}, seen));
  }
  return violations;
}

test("each consistency level holds under partitions, a snapshot, a vacuum and a repair", {
  timeout: 600_000,
}, async () => {
  await node.db.databases.create("busy");
  await node.db.database("busy").exec(COUNTER);
  const connect = ({ only }: { only?: number }) =>
    (only ? node.db : remote).with({ deadlineMs: 1_000 }).database("busy");
  const load = new Load({ ids: [3], connect }, { clients: 6, keys: 3, paceMs: 5 });
  await load.start();
  const stop = new AbortController();
  const violations = checkWeakReads("busy", stop.signal);
  onTestFinished(() => Promise.resolve(stop.abort()).then(() => load.stop()));
  const { dir } = cluster.node(3);
  const recovers = async () => {
    await node.barrier({ deadlineMs: WAIT.timeout });
    await servesLocally("busy");
    await load.progress(200);
  };
  for (let round = 0; round < (isSoak ? 5 : 1); round += 1) {
    for (const leader of [1, 3]) {
      await lead(leader);
      await servesLocally("busy");
      await cluster.partition([[1, 2], [3]]);
      await load.progress(200);
      if (leader === 1) {
        const { index } = await remote.exec("DELETE FROM t");
        await Promise.all(
          Array.from({ length: 2 * TAIL_ENTRIES }, () => remote.exec("DELETE FROM t")),
        );
        await untilDropped(index, () => cluster.node(1).logTail(1_000));
      }
      await cluster.heal();
      await recovers();
    }
    await lead(1);
    await vi.waitFor(() => cluster.admin.vacuum(3), WAIT);
    await recovers();
    const file = `${filesOf(join(cluster.node(1).dir, "main.db")).get("busy")}`.replace(
      cluster.node(1).dir,
      dir,
    );
    removeDatabaseFiles(file);
    await vi.waitFor(() => statSync(file), WAIT);
    await recovers();
  }
  stop.abort();
  await load.stop();
  await load.readAll();
  load.expectLinearizable();
  expect(await violations).toEqual([]);
});
