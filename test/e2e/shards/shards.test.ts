/** Follows three secured shards with archives through their life. The tests run in order. */

import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createClient } from "@libsql/client/http";
import type { Database } from "balsa";
import { gather } from "balsa/gather";
import { Jobs } from "balsa/jobs";
import { connectShards, ShardAdmin } from "balsa/shards";
import { TestCluster } from "balsa/testing";
import { Agent, fetch } from "undici";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { hashToken } from "../../../src/tls/token.ts";
import { balsa } from "../../cli/in-process.ts";
import { cases } from "../../support/runner/cases.ts";
import { runTestProgram } from "../../support/runner/test-program.ts";
import { killMoverAt, LEDGER, LedgerLoad, ownersOf } from "./shard-harness.ts";

const NAMES = Array.from({ length: 8 }, (_, at) => `t${at}`);
const PATIENT = { deadlineMs: 60_000 };
const LONG = { maxPauseMs: 50_000 };
const home = mkdtempSync(join(tmpdir(), "balsa-shards-"));
const ca = join(home, "a/certs/ca.pem");
const started: TestCluster[] = [];
let [a, b, c] = [] as unknown as [TestCluster, TestCluster, TestCluster];
let admin: ShardAdmin;
let shards: Database;

const archiveOf = (name: string) => `file://${join(home, `${name}-archive`)}`;
const insert = (db: Database, n: number) => db.sql`INSERT INTO ledger (n) VALUES (${n})`.run();
const valuesIn = async (db: Database) => (await db.sql`SELECT n FROM ledger`.raw()).flat();
const total = (db: Database) =>
  gather(db, {
    prefix: "t",
    tables: { ledger: "SELECT n FROM ledger" },
    sql: "SELECT sum(n) AS n FROM ledger",
  });

async function start(name: string): Promise<TestCluster> {
  mkdirSync(new URL(archiveOf(name)));
  if (name !== "a") cpSync(join(home, "a/certs"), join(home, name, "certs"), { recursive: true });
  const cluster = await TestCluster.start({
    nodes: 1,
    tls: true,
    directConnections: true,
    dir: join(home, name),
    args: ["--archive", archiveOf(name)],
  });
  started.push(cluster);
  await cluster.ready();
  return cluster;
}

/** Starts a new cluster from a shard's archive. */
async function restore(name: string, index: number): Promise<TestCluster> {
  const node = `1=${join(home, `${name}2/node1`)}`;
  expect(
    await balsa("restore", archiveOf(name), "--index", `${index}`, "--node", node),
  ).toMatchObject({ code: 0 });
  return start(`${name}2`);
}

/** Copies the disk of shard c. @returns a function that puts the copy back */
async function snapshotOfC(): Promise<() => Promise<void>> {
  const snapshot = mkdtempSync(join(home, "snapshot-"));
  const node = c.node(1);
  await node.stop();
  cpSync(node.dir, snapshot, {
    recursive: true,
    filter: (path) => !path.endsWith(".seal"),
  });
  node.start();
  return async () => {
    await node.stop();
    removeDirectory(node.dir);
    cpSync(snapshot, node.dir, { recursive: true });
    // The archive would reveal the rollback.
    const archive = join(home, "c-archive");
    for (const name of readdirSync(archive)) removeDirectory(join(archive, name));
    node.start();
  };
}

async function archivedIndex(cluster: TestCluster): Promise<number> {
  const db = cluster.connect(PATIENT);
  const { index } = await db.exec(
    "CREATE TABLE IF NOT EXISTS mark (n); INSERT INTO mark VALUES (1)",
  );
  await db.archived(index);
  return index;
}

async function createOn(shard: string, name: string): Promise<Database> {
  await shards.databases.create(name);
  await shards.database(name).exec(LEDGER);
  await admin.move(name, shard, LONG);
  return shards.database(name);
}

function newClient(url = a.url): Database {
  const client = connectShards(url, PATIENT);
  onTestFinished(() => client.close());
  return client;
}

beforeAll(async () => {
  a = await start("a");
  [b, c] = await Promise.all([start("b"), start("c")]);
  admin = new ShardAdmin(a.url, PATIENT);
  shards = connectShards(a.url, PATIENT);
}, 120_000);

afterAll(async () => {
  await Promise.all([admin?.close(), shards?.close()]);
  await Promise.all(started.map((cluster) => cluster.stop()));
  removeDirectory(home);
});

test("a cluster joins with its databases, unless one of their names is taken", async () => {
  for (const cluster of [a, b]) await cluster.connect(PATIENT).databases.create("old");
  await expect(shards.database("old").ready()).rejects.toThrow("balsa shards add");
  await expect(admin.add("b", b.endpoints)).rejects.toThrow("add that cluster first");
  await admin.add("a", a.endpoints);
  await expect(admin.add("b", a.endpoints)).rejects.toThrow("the same cluster");
  await expect(admin.add("b", b.endpoints)).rejects.toThrow("drop old");
  await b.connect(PATIENT).databases.drop("old");
  await admin.add("b", b.endpoints);
  expect(await shards.databases.list()).toEqual(["old"]);
});

test("names are unique across shards, and one shard alone neither creates nor gathers", async () => {
  await shards.database("old").exec(`${LEDGER}; INSERT INTO ledger (n) VALUES (1)`);
  for (const name of NAMES) await shards.databases.create(name, { from: "old" });
  const racing = await Promise.allSettled(
    [shards, newClient()].map(({ databases }) => databases.create("race")),
  );
  expect(racing.map(({ status }) => status).sort()).toEqual(["fulfilled", "rejected"]);
  await expect(insert(shards.database("unknown"), 1)).rejects.toMatchObject({
    code: "NO_SUCH_DATABASE",
  });
  await expect(b.connect(PATIENT).databases.create("old")).rejects.toThrow("connectShards");
  await expect(total(a.connect(PATIENT))).rejects.toThrow("connectShards");
  expect(await total(shards)).toEqual([{ n: NAMES.length }]);
  expect((await balsa("database", "list", "--prefix", "t", "--url", a.url)).out).toBe(
    `${NAMES.join("\n")}\n`,
  );
});

test("a rebalance moves what its dry run lists, while gather counts each database once", async () => {
  await admin.move("old", "a");
  await admin.add("c", c.endpoints);
  const plan = await admin.rebalance({ dryRun: true });
  expect(new Set(plan.moved.map(({ to }) => to))).toEqual(new Set("c"));
  const totals: Promise<unknown>[] = [];
  const onProgress = ({ step }: { step: string }) =>
    /release|activate/.test(step) && totals.push(total(shards));
  expect(await admin.rebalance({ ...LONG, onProgress })).toEqual(plan);
  expect(await Promise.all(totals)).toEqual(totals.map(() => [{ n: NAMES.length }]));
  expect((await admin.rebalance()).moved).toEqual([]);
});

test("live queries and job workers follow a database there and back", async () => {
  const db = await createOn("a", "live");
  const jobs = new Jobs<{ append: number }>(db);
  const worker = jobs.work("append", {}, async ({ payload }) => void (await insert(db, payload)));
  const everywhere = new Jobs<{ relay: number }>(newClient(), { databases: { prefix: "live" } });
  everywhere.work("relay", {}, ({ payload }) => jobs.add("append", payload));
  const watch = newClient()
    .database("live")
    .with({ consistency: "stale" })
    .prepare("SELECT max(n) AS n FROM ledger")
    .watch();
  await watch.next();
  for (const [n, shard] of ["c", "a"].entries()) {
    let rows: unknown;
    void watch.next().then(({ value }) => {
      rows = value?.rows;
    });
    await admin.move("live", shard, LONG);
    await everywhere.database("live").add("relay", n);
    // Without a notification, the watch would run again only after 30 s.
    await expect.poll(() => rows, { timeout: 20_000 }).toEqual([{ n }]);
  }
  await everywhere.stop();
  await worker.stop();
});

test("pipelined writes keep their order through moves", async () => {
  const db = await createOn("a", "pipeline");
  const writes: Promise<unknown>[] = [];
  const timer = setInterval(
    () => writes.length < 15_000 && writes.push(insert(db, writes.length)),
    cases(4, 15),
  );
  onTestFinished(() => clearInterval(timer));
  for (const shard of ["b", "c", "a"]) await admin.move("pipeline", shard, LONG);
  clearInterval(timer);
  await Promise.all(writes);
  expect(await valuesIn(db)).toEqual([...writes.keys()]);
});

test("a tenant's token and URLs keep working, until the token is revoked on the new shard", async () => {
  await createOn("a", "acme");
  const token = await a.admin.addDatabaseToken("acme", "write");
  const tenant = a.connect({ ...PATIENT, tls: { ca }, token, database: "acme" });
  await killMoverAt("activate", a.url, "acme", "b");
  await tenant.archived((await insert(tenant, 1)).index);
  const dispatcher = new Agent({ connect: { ca: readFileSync(ca) } });
  const libsql = createClient({
    url: `https://${a.endpoints[0]}/db/acme/`,
    authToken: token,
    fetch: async (request: Request) =>
      fetch(request.url, {
        method: request.method,
        headers: [...request.headers],
        body: await request.text(),
        dispatcher,
      }),
  });
  await libsql.execute("INSERT INTO ledger (n) VALUES (2)");
  expect(await valuesIn(tenant.with({ consistency: "session" }))).toEqual([1, 2]);
  await b.admin.removeToken(hashToken(token));
  await expect(insert(tenant, 3)).rejects.toMatchObject({ code: "UNAUTHENTICATED" });
});

test("a name that was dropped after a move can be used again", async () => {
  const other = newClient().database("acme");
  await admin.move("acme", null, LONG);
  await admin.move("acme", (await admin.abort("acme")) === "a" ? "b" : "a", LONG);
  await other.ready();
  await shards.databases.drop("acme");
  await expect(other.ready()).rejects.toMatchObject({ code: "NO_SUCH_DATABASE" });
  await shards.databases.create("acme");
  await other.exec(LEDGER);
  expect(await valuesIn(shards.database("acme"))).toEqual([]);
});

test("a move is refused if the target lacks a user, and is rolled back if it is cancelled", async () => {
  await a.admin.addUser("ada", "write");
  await expect(admin.move("old", "b")).rejects.toThrow("balsa user add ada --role write");
  await a.admin.removeUser("ada");
  const stop = new AbortController();
  const move = admin.move("old", "b", {
    signal: stop.signal,
    onProgress: ({ step }) => step === "catch-up" && stop.abort(),
  });
  await expect(move).rejects.toMatchObject({ code: "CANCELLED" });
  expect(await admin.status()).toMatchObject({ moves: [], problems: [] });
  expect(await ownersOf(admin, "old")).toEqual(["a"]);
});

test.for(["a", "b"] as const)(
  "while shard %s is down, the others serve, and gather names it",
  async (name) => {
    await admin.move("t0", name, LONG);
    await admin.move("acme", "c", LONG);
    const client = newClient();
    await client.ready();
    const node = { a, b }[name].node(1);
    await node.kill();
    onTestFinished(() => node.start());
    expect(await insert(client.database("acme"), 1)).toMatchObject({ changes: 1 });
    await expect(total(client.with({ deadlineMs: 3_000 }))).rejects.toMatchObject({
      message: expect.stringContaining(`shard "${name}"`),
      facts: { shard: name },
    });
  },
);

test("the source keeps its copy if the target returns from a disk snapshot", async () => {
  const rollBack = await snapshotOfC();
  await killMoverAt("activate", a.url, "old", "c");
  await rollBack();
  await expect(admin.abort("old")).rejects.toThrow("balsa shards replace c=");
  expect((await admin.status()).problems).toEqual([
    expect.stringContaining('has lost the database "old"'),
  ]);
  await admin.replace({ c: c.endpoints });
  expect(await ownersOf(admin, "old")).toEqual(["a"]);
});

test("an idle client cannot activate an outdated copy that a disk snapshot has brought back", async () => {
  const db = await createOn("a", "stale");
  await killMoverAt("activate", a.url, "stale", "c");
  const rollBack = await snapshotOfC();
  await admin.abort("stale");
  const idle = a.connect({ ...PATIENT, database: "stale" });
  await idle.ready();
  await killMoverAt("record", a.url, "stale", "b");
  await rollBack();
  await admin.replace({ c: c.endpoints });
  await insert(idle, 1);
  expect([await ownersOf(admin, "stale"), await valuesIn(db)]).toEqual([["b"], [1]]);
});

test("a shard is drained under load and removed, and idle clients find its databases afterwards", async () => {
  const load = new LedgerLoad(await createOn("c", "busy"));
  const idle = [newClient().database("acme"), a.connect({ ...PATIENT, database: "acme" })];
  for (const shard of ["a", "c"]) await admin.move("acme", shard, LONG);
  for (const db of idle) await db.ready();
  await expect(admin.remove("c")).rejects.toThrow("not drained");
  await admin.drain("c", LONG);
  await expect(admin.move("old", "c")).rejects.toThrow("is drained");
  await admin.remove("c");
  await load.finish();
  await c.stopNodes();
  for (const db of idle) expect(await valuesIn(db)).toEqual([1, 1]);
});

test("a shard that is restored to before two moves neither owns what left nor loses what arrived", async () => {
  for (const name of ["acme", "old", "live"]) await admin.move(name, "b", LONG);
  const index = await archivedIndex(b);
  for (const name of ["acme", "old"]) {
    await admin.move(name, "a", LONG);
    await insert(shards.database(name), 2);
  }
  await killMoverAt("activate", a.url, "old", "b");
  const restored = await restore("b", index);
  const replace = () => admin.replace({ b: restored.endpoints });
  await expect(replace()).rejects.toThrow("still running");
  await b.stopNodes();
  for (const name of ["acme", "old"]) {
    await expect(replace()).rejects.toThrow(`"${name}" is on shards a and b`);
    expect(
      await balsa("database", "drop", name, "--this-cluster", "--yes", "--url", restored.url),
    ).toMatchObject({ code: 0 });
  }
  await replace();
  expect(await valuesIn(a.connect({ ...PATIENT, database: "live" }))).toEqual([0, 1]);
  expect(await admin.status()).toMatchObject({ moves: [], problems: [] });
  expect(await valuesIn(shards.database("acme"))).toEqual([1, 1, 2]);
  expect(await valuesIn(shards.database("old"))).toEqual([1, 2]);
  expect(await total(shards)).toEqual([{ n: NAMES.length }]);
});

test("a restored copy of the first shard does not lead to the other shards until it replaces the original", async () => {
  await admin.move("acme", "b", LONG);
  const copy = await restore("a", await archivedIndex(a));
  await expect(insert(copy.connect({ ...PATIENT, database: "acme" }), 3)).rejects.toMatchObject({
    code: "DATABASE_MOVED",
  });
  const client = newClient(copy.url);
  await expect(insert(client.database("acme"), 3)).rejects.toThrow("restored copy");
  await a.stopNodes();
  expect(await balsa("shards", "replace", `a=${copy.endpoints}`, "--url", copy.url)).toMatchObject({
    code: 0,
  });
  expect(await valuesIn(client.database("acme"))).toEqual([1, 1, 2]);
  expect(await total(client)).toEqual([{ n: NAMES.length }]);
});

test("the databases of a shard that is gone for good are reported, and not left out of a total", async () => {
  const [lost, first] = started.slice(-2) as [TestCluster, TestCluster];
  await killMoverAt("release", first.url, "acme", "a");
  await killMoverAt("clean-up", first.url, "old", "b");
  await newClient(first.url).databases.drop("old");
  await lost.stopNodes();
  expect(await balsa("shards", "replace", "b=gone", "--url", first.url)).toMatchObject({
    code: 1,
    err: expect.stringContaining('"t0" is on no shard'),
  });
  const { err } = await balsa("shards", "status", "--url", first.url);
  const [, id = ""] = /copy of "acme".* resolve (\w+)/.exec(err) ?? [];
  expect(await balsa("shards", "resolve", id, "use", "--url", first.url)).toMatchObject({
    code: 0,
  });
  expect(await newClient(first.url).databases.list()).not.toContain("old");
  expect(await valuesIn(newClient(first.url).database("acme"))).toEqual([1, 1, 2]);
  await expect(total(newClient(first.url))).rejects.toMatchObject({ code: "NO_SUCH_DATABASE" });
});

// The demo needs nine nodes. faults.test.ts also kills leaders during moves.
test("the demo loses and duplicates nothing", { timeout: 300_000 }, async () => {
  const output = await runTestProgram("cluster/demo/shards.ts", ["8"]);
  expect(output).toMatch(/node (\d) has taken over from node (?!\1)/);
  expect(output).toContain('"lost":0,"duplicated":0,"failed":0,"equal":true');
});
