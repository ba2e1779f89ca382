/** Named databases on real nodes, through the client. */

import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { processesOf } from "../../../cluster/bench/processes.ts";
import { connect, type Database } from "../../../src/client/index.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { fileSize } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { filesOf } from "../../engine/support/named-harness.ts";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.exec("CREATE TABLE t (n)");
});
afterAll(() => cluster.stop());

async function created(name: string): Promise<Database> {
  await db.databases.create(name);
  await db.database(name).exec("CREATE TABLE t (n)");
  return db.database(name);
}

/** Returns a follower that has applied all writes. */
async function followerOf() {
  const leader = await cluster.ready();
  await cluster.caughtUp();
  return cluster.node((leader.id % 3) + 1);
}

const valuesIn = async (view: Database) =>
  (await view.sql`SELECT n FROM t ORDER BY n`.raw()).flat();

test("every kind of request reaches its own database", async () => {
  const acme = await created("acme");
  await acme.sql`INSERT INTO t VALUES (1)`;
  await acme.batch([{ sql: "INSERT INTO t VALUES (2)" }]);
  await acme.transaction(async (tx) => void (await tx.sql`INSERT INTO t VALUES (3)`));
  await acme.transaction(async (tx) => void (await tx.sql`INSERT INTO t VALUES (4)`), {
    locking: "rows",
  });
  await acme.transaction(async (tx) => void (await tx.sql`INSERT INTO t VALUES (5)`), {
    foreignKeys: false,
  });
  await acme.blob.write("logo", Buffer.of(1));
  await new Jobs(acme).add("mail", null);
  const counted = await acme.transaction((tx) => tx.prepare("SELECT count(*) AS n FROM t").get(), {
    readOnly: true,
  });
  expect(counted).toEqual({ n: 5 });
  for (const endpoint of cluster.endpoints) {
    const own = connect(`balsa://${endpoint}/acme?discover=false`);
    expect(await valuesIn(own)).toEqual([1, 2, 3, 4, 5]);
    expect(await own.blob.read("logo")).toEqual(Buffer.of(1));
    expect(await own.database("main").sql`SELECT name FROM sqlite_schema`).toEqual([{ name: "t" }]);
    await own.close();
  }
  expect(await valuesIn(db)).toEqual([]);
});

test("a batch refuses the queries of another database", async () => {
  const other = await created("other");
  const query = other.sql`INSERT INTO t VALUES (1)`;
  const error = { code: "INVALID_ARGUMENT", message: expect.stringContaining('"other"') };
  await expect(db.batch([query.raw()])).rejects.toMatchObject(error);
  await expect(db.transaction((tx) => tx.batch([query]))).rejects.toMatchObject(error);
  await other.transaction((tx) => tx.batch([query]));
  expect([await valuesIn(db), await valuesIn(other)]).toEqual([[], [1]]);
});

test("the list has the named databases in alphabetical order", async () => {
  for (const name of ["list-b", "list-a"]) await db.databases.create(name);
  expect(await db.database("list-b").databases.list({ prefix: "list-" })).toEqual([
    "list-a",
    "list-b",
  ]);
  expect(await db.databases.list()).not.toContain("main");
});

test("an unknown database is an error for reads, writes and transactions", async () => {
  const unknown = db.database("unknown");
  const error = { code: "NO_SUCH_DATABASE", facts: { database: "unknown" } };
  await expect(valuesIn(unknown)).rejects.toMatchObject(error);
  await expect(unknown.exec("INSERT INTO t VALUES (1)")).rejects.toMatchObject(error);
  for (const options of [{}, { readOnly: true }, { locking: "rows" }] as const) {
    await expect(
      unknown.transaction((tx) => tx.prepare("SELECT 1").get(), options),
    ).rejects.toMatchObject(error);
  }
  expect(await valuesIn(db)).toEqual([]);
});

test("a watch follows its database, and ends when the database is dropped", async () => {
  const watched = await created("watched");
  const watch = watched.sql`SELECT n FROM t`.raw().watch();
  expect((await watch.next()).value.rows).toEqual([]);
  for (const n of [1, 2]) {
    const next = watch.next();
    await watched.sql`REPLACE INTO t (rowid, n) VALUES (1, ${n})`;
    expect((await next).value.rows).toEqual([[n]]);
  }
  const ended = expect(watch.next()).rejects.toMatchObject({ code: "NO_SUCH_DATABASE" });
  await db.databases.drop("watched");
  await ended;
  await expect(watched.exec("INSERT INTO t VALUES (1)")).rejects.toMatchObject({
    code: "NO_SUCH_DATABASE",
  });
  expect(await valuesIn(await created("watched"))).toEqual([]);
}, 25_000);

test("writes to several databases take effect exactly once when the leader is killed", async () => {
  const views = await Promise.all(["a", "b", "c"].map(created));
  const all = Array.from({ length: 90 }, (_, n) => n);
  const leader = await cluster.leader();
  const write = async (view: Database, at: number) => {
    for (const n of all) {
      if (at === 0 && n === 30) void leader.kill();
      await view.sql`INSERT INTO t VALUES (${n})`;
    }
  };
  await Promise.all(views.map(write));
  leader.start();
  await cluster.ready();
  const restarted = cluster.connect({ endpoints: [leader.endpoint], discover: false });
  for (const name of ["a", "b", "c"]) expect(await valuesIn(restarted.database(name))).toEqual(all);
});

test.runIf(process.platform === "linux")(
  "no process keeps the file of a dropped database open",
  async () => {
    const leader = await cluster.ready();
    await valuesIn(await created("dropped"));
    const file = filesOf(join(leader.dir, "main.db")).get("dropped") as string;
    const isOpenIn = ({ pid }: { pid: number }) =>
      spawnSync("ls", ["-l", `/proc/${pid}/fd`]).stdout.includes(file);
    const holders = () => processesOf(leader.pid ?? 0).filter(isOpenIn).length;
    expect(holders()).toBe(2);
    await db.databases.drop("dropped");
    await expect.poll(holders, { timeout: 30_000 }).toBe(0);
  },
);

test("a vacuum returns the free space of a named database", async () => {
  const large = await created("large");
  // The writer returns free pages by itself, so this leaves pages that are nearly empty.
  await large.exec(`CREATE TABLE sparse AS WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2000)
    SELECT zeroblob(3000) AS data FROM c; UPDATE sparse SET data = 1`);
  await cluster.caughtUp();
  const follower = await followerOf();
  const sizeOf = async () => {
    const { nodes } = await db.status();
    return nodes.find(({ status }) => status?.id === follower.id)?.status?.databaseBytes ?? 0;
  };
  // The size is reported once a second, and the WALs of earlier tests can be as large as this
  // database.
  const files = [...filesOf(join(follower.dir, "main.db")).values()];
  const onDisk = () =>
    files.reduce((sum, file) => sum + fileSize(file) + fileSize(`${file}-wal`), 0);
  await expect.poll(async () => onDisk() - (await sizeOf())).toBeLessThan(1e5);
  const { before, after } = await cluster.admin.vacuum(follower.id);
  expect(before - after).toBeGreaterThan(7e6);
  await large.exec("INSERT INTO t VALUES (2)");
  await cluster.assertIdentical();
});

test("a node fetches a named database again that was changed while the node was stopped", async () => {
  await created("changed");
  const follower = await followerOf();
  await follower.stop();
  const file = filesOf(join(follower.dir, "main.db")).get("changed") as string;
  withDatabaseFile(file, {}, (database) => database.exec("INSERT INTO t VALUES (666)"));
  follower.start();
  const own = cluster.connect({
    endpoints: [follower.endpoint],
    discover: false,
    deadlineMs: 60_000,
  });
  expect(await valuesIn(own.database("changed"))).toEqual([]);
  expect(follower.logTail(200)).toContain("quarantined a database");
});
