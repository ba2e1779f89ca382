/** Tests that a long write runs in a side writer, and delays only its own database. */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, afterEach, beforeAll, beforeEach, expect, onTestFinished, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa } from "../../cli/in-process.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";
import {
  openFilesOf,
  parentOf,
  sideWritersOf,
  writerOf,
} from "../../support/clusters/process-tree.ts";

const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
const { openNode } = (await import(BUILT.href)) as typeof import("../../../src/embedded/index.ts");

const ROWS = 4_000_000;
const counting = (limit: string) =>
  `WITH RECURSIVE c(x) AS (VALUES (1) UNION ALL SELECT x + 1 FROM c ${limit}) SELECT count(*) FROM c`;
const LONG = `INSERT INTO t (n) ${counting(`LIMIT ${ROWS}`)}`;
const ENDLESS = `INSERT INTO t (n) ${counting("")}`;
const PATIENT = { deadlineMs: 120_000, idleMs: 60_000, totalMs: 120_000, longRunning: true };

let cluster: TestCluster;
let db: Database;
let busy: Database;
let other: Database;
let leader: NodeProcess;
let follower: NodeProcess;
let round = 0;
const frozen: number[] = [];

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  db = cluster.connect(PATIENT);
  await db.exec("CREATE TABLE t (n)");
});
afterAll(() => cluster.stop());

beforeEach(async () => {
  round += 1;
  leader = await cluster.ready();
  follower = cluster.nodes.find((node) => node !== leader) as NodeProcess;
  [busy, other] = [await created(`busy${round}`), await created(`other${round}`)];
});

afterEach(async () => {
  thaw();
  await cluster.assertIdentical();
  await expect.poll(() => cluster.nodes.flatMap(({ pid }) => sideWritersOf(pid))).toEqual([]);
  // A quarantine would hide a file that has gone wrong.
  expect((await db.status()).problems.filter(({ code }) => /^DATABASE_/.test(code))).toEqual([]);
});

async function created(name: string): Promise<Database> {
  await db.databases.create(name);
  await db.database(name).exec("CREATE TABLE t (n)");
  return db.database(name);
}

function sideWriterOn(pid: number | null): Promise<number> {
  return cluster.until("no side writer started", 60_000, async () => sideWritersOf(pid)[0] ?? null);
}

/** Pauses a node's next side writer, so that its long write lasts until `thaw`. */
async function freeze(pid: number | null): Promise<number> {
  const side = await sideWriterOn(pid);
  process.kill(side, "SIGSTOP");
  frozen.push(side);
  return side;
}

function thaw(): void {
  for (const pid of frozen.splice(0)) if (parentOf(pid) !== null) process.kill(pid, "SIGCONT");
}

const values = (of: Database) => of.prepare("SELECT n FROM t ORDER BY rowid").pluck().all();
const on = ({ id }: NodeProcess, { databaseName }: Database) =>
  cluster.connectTo(id).database(databaseName).with({ deadlineMs: 120_000 });

/** Uses a database in every way, and checks that a node serves the results itself. */
async function expectServed(database: Database, node: NodeProcess): Promise<void> {
  await database.exec("DELETE FROM t; INSERT INTO t VALUES (1)");
  await database.transaction((tx) => tx.exec("INSERT INTO t VALUES (2)"));
  const read = await on(node, database).prepare("SELECT sum(n) AS n FROM t").query();
  expect(read).toMatchObject({ node: node.id, rows: [{ n: 3 }] });
}

test("short writes start no side writer", async () => {
  await expectServed(busy, follower);
  await expectServed(other, leader);
  expect(cluster.nodes.flatMap(({ pid }) => sideWritersOf(pid))).toEqual([]);
});

test("other databases are served during a long write, which is listed and can be cancelled", async () => {
  await busy.exec("INSERT INTO t VALUES (7)");
  const writer = writerOf(leader.pid);
  const ended = busy.exec(ENDLESS).catch((error) => error.code);
  await sideWriterOn(leader.pid);
  await expectServed(other, leader);
  await expectServed(db, follower);
  await db.databases.create(`new${round}`);
  expect(await values(busy)).toEqual([7]);

  const [running] = await clientRequests(cluster);
  expect(running).toMatchObject({ state: "running", database: busy.databaseName });
  const waiting = cluster.connect().database(busy.databaseName);
  await expect(
    waiting.exec("INSERT INTO t VALUES (8)", { deadlineMs: 1_000 }),
  ).rejects.toMatchObject({
    code: "DEADLINE_EXCEEDED",
    outcome: "not-applied",
    message: expect.stringContaining(`${running?.id} has held its database`),
  });

  await cluster.admin.cancel(running?.id ?? "");
  expect(await ended).toBe("CANCELLED");
  await busy.exec("INSERT INTO t VALUES (9)");
  expect(await values(busy)).toEqual([7, 9]);
  expect(writerOf(leader.pid)).toBe(writer);
});

// The new node would first apply the long writes of all earlier tests, so this one comes early.
test("an embedded follower reads its own writes while it applies another database's long write", async () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-long-"));
  const listen = `127.0.0.1:${await freePorts(1)}`;
  const node = await openNode({ id: 9, dir, listen, join: true, logLevel: "error" });
  await cluster.admin.changeMembers({ steps: [{ kind: "add", id: 9, address: node.address }] });
  await cluster.voter(9);
  await node.db.ready();
  await expect.poll(() => sideWritersOf(process.pid)).toEqual([]);
  const local = ({ databaseName }: Database) =>
    node.local.database(databaseName).prepare("SELECT n FROM t").pluck().all();
  try {
    const long = node.db.database(busy.databaseName).exec(LONG, PATIENT);
    const seen = long.then(() => local(busy));
    await freeze(process.pid);
    await node.db.database(other.databaseName).exec("INSERT INTO t VALUES (1)");
    expect([local(other), local(busy)]).toEqual([[1], []]);
    await node.db.ready();
    await expect(node.barrier({ deadlineMs: 1_000 })).rejects.toMatchObject({
      code: "DEADLINE_EXCEEDED",
    });
    thaw();
    expect(await seen).toEqual([ROWS]);
  } finally {
    thaw();
    await cluster.admin.changeMembers({ steps: [{ kind: "remove", id: 9 }] });
    await node.close();
    rmSync(dir, { recursive: true });
  }
});

test("a long write stops at its deadline without any effect", async () => {
  const write = busy.exec(ENDLESS, { deadlineMs: 3_000, longRunning: false });
  await expect(write).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
  await expectServed(busy, leader);
});

test("a long write in main leaves the named databases alone, and later writes wait their turn", async () => {
  await db.exec("DELETE FROM t");
  const writes = [db.exec(LONG), db.exec("INSERT INTO t VALUES (1)")];
  await freeze(leader.pid);
  await expectServed(other, leader);
  thaw();
  await Promise.all(writes);
  expect(await values(db)).toEqual([ROWS, 1]);
});

test.each(["database", "rows"] as const)(
  "a transaction that locks the %s takes its earlier steps along to the side writer",
  async (locking) => {
    let attempts = 0;
    const result = busy.transaction(
      async (tx) => {
        attempts += 1;
        const insert =
          "INSERT INTO t VALUES (hex(randomblob(8)) || unixepoch('subsec')) RETURNING n";
        const first = await tx.prepare(insert).pluck().get();
        const undone = tx.transaction(async (inner) => {
          await inner.exec("INSERT INTO t VALUES ('undone')");
          throw new Error("undo it");
        });
        await expect(undone).rejects.toThrow("undo it");
        await tx.exec(LONG);
        return [first, ROWS, await tx.prepare(insert).pluck().get()];
      },
      { locking },
    );
    await freeze(leader.pid);
    await expectServed(other, leader);
    expect(await values(busy)).toEqual([]);
    thaw();
    expect(await result.then(() => values(busy))).toEqual(await result);
    expect(attempts).toBe(1);
  },
);

test("a transaction in main moves although its leader has had no other database's write", async () => {
  await follower.stop();
  follower.start();
  await cluster.ready();
  await cluster.admin.transferLeadership(follower.id);
  const result = db.transaction(async (tx) => {
    await tx.exec("DELETE FROM t");
    await tx.exec(LONG);
  });
  await freeze(follower.pid);
  await expectServed(other, follower);
  thaw();
  await result;
  expect(await values(db)).toEqual([ROWS]);
});

test("a table rebuild keeps its child rows, and a failed transaction leaves nothing", async () => {
  await busy.exec(`CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE);
    INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)`);
  const rebuild = (isFailing: boolean) =>
    busy.transaction(
      async (tx) => {
        await tx.exec("CREATE TABLE new (id INTEGER PRIMARY KEY, n)");
        await tx.exec(`INSERT INTO new SELECT id, (${counting(`LIMIT ${ROWS}`)}) FROM parent`);
        await tx.exec("DROP TABLE parent; ALTER TABLE new RENAME TO parent");
        if (isFailing) throw new Error("changed my mind");
      },
      { foreignKeys: false },
    );
  await expect(rebuild(true)).rejects.toThrow("changed my mind");
  await rebuild(false);
  expect(await busy.prepare("SELECT * FROM child JOIN parent USING (id)").all()).toEqual([
    { id: 1, n: ROWS },
  ]);
});

test("a long check of the foreign keys at a commit moves to a side writer too", async () => {
  await busy.exec(`CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (a REFERENCES parent, b REFERENCES parent, c REFERENCES parent)`);
  await busy.exec(`INSERT INTO child
    WITH RECURSIVE c(x) AS (VALUES (1) UNION ALL SELECT x FROM c LIMIT 3000000) SELECT x, x, x FROM c`);
  await expect.poll(() => sideWritersOf(leader.pid)).toEqual([]);
  const rebuild = `CREATE TABLE new (id INTEGER PRIMARY KEY, n); INSERT INTO new SELECT id, 5 FROM parent;
    DROP TABLE parent; ALTER TABLE new RENAME TO parent`;
  const rebuilt = busy.transaction((tx) => tx.exec(rebuild), { foreignKeys: false });
  await freeze(leader.pid);
  await expectServed(other, leader);
  thaw();
  await rebuilt;
  expect(await busy.prepare("SELECT n FROM parent").pluck().all()).toEqual([5]);
});

test("a follower serves other databases while it applies a long write, and never an old result", async () => {
  await busy.exec("INSERT INTO t VALUES (1)");
  const watched = on(follower, busy).prepare("SELECT count(*) FROM t").pluck().watch();
  expect((await watched.next()).value?.rows).toEqual([1]);
  await Promise.all([busy.exec(LONG), freeze(follower.pid)]);
  await expectServed(other, follower);
  expect((await watched.next()).value?.rows).toEqual([2]);
  await watched.return?.();
  await busy.exec("INSERT INTO t VALUES (2)");
  expect(await values(on(follower, busy).with({ consistency: "stale" }))).toEqual([1]);
  expect(await values(on(follower, busy))).toEqual([1, ROWS, 2]);
  const fresh = on(follower, busy).with({ consistency: "stale", maxStalenessMs: 60_000 });
  expect(await values(fresh)).toEqual([1, ROWS, 2]);
  const { nodes } = await db.status();
  expect(nodes.find(({ status }) => status?.id === follower.id)?.status?.longWrite).toBeDefined();
});

test("a follower's file catches up although its database is written all the time", async () => {
  await Promise.all([busy.exec(LONG), freeze(follower.pid)]);
  thaw();
  await cluster.until("the file was not returned", 60_000, async () => {
    await Promise.all([1, 2, 3].map((n) => busy.prepare("INSERT INTO t VALUES (?)").run(n)));
    return sideWritersOf(follower.pid).length === 0 || null;
  });
  await expectServed(busy, follower);
});

test("an export avoids a follower that applies a long write, or else waits for it", async () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-long-"));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const followers = cluster.nodes.filter((node) => node !== leader);
  await Promise.all([busy.exec(LONG), ...followers.map(({ pid }) => freeze(pid))]);
  const exported = async (name: string, ...flags: string[]) => {
    const where = ["--database", busy.databaseName, "--endpoints", cluster.endpoints.join()];
    expect(await balsa("export", join(dir, name), ...where, ...flags)).toMatchObject({ code: 0 });
    const file = new Sqlite(join(dir, name));
    onTestFinished(() => void file.close());
    return file.prepare("SELECT n FROM t").pluck().all();
  };
  const waiting = exported("follower.db", "--node", `${follower.id}`);
  expect(await exported("any.db")).toEqual([ROWS]);
  thaw();
  expect(await waiting).toEqual([ROWS]);
});

test("a new leader serves other databases at once, and the busy one when it has caught up", async () => {
  await Promise.all([busy.exec(LONG), freeze(follower.pid)]);
  await cluster.admin.transferLeadership(follower.id);
  await expectServed(other, follower);
  const early = on(follower, busy).exec("INSERT INTO t VALUES (0)", { deadlineMs: 1_000 });
  await expect(early).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
  const [read, write] = [
    values(on(follower, busy)),
    busy.exec("INSERT INTO t SELECT n + 1 FROM t"),
  ];
  thaw();
  await write;
  expect((await read)[0]).toBe(ROWS);
  expect(await values(busy)).toEqual([ROWS, ROWS + 1]);
});

test("a follower gives up the long write of a database that is dropped", async () => {
  await Promise.all([busy.exec(LONG), freeze(follower.pid)]);
  await db.databases.drop(busy.databaseName);
  await created(busy.databaseName);
  await cluster.admin.transferLeadership(follower.id);
  await expectServed(other, follower);
  expect(await values(on(follower, busy))).toEqual([]);
  await expect.poll(() => sideWritersOf(follower.pid)).toEqual([]);
});

test("a write that finds all side writers taken waits, and names one of their writes", async () => {
  const stop = new AbortController();
  const ended: Promise<unknown>[] = [];
  for (let count = 1; count <= 4; count += 1) {
    const each = await created(`taken${count}`);
    ended.push(each.exec(ENDLESS, { signal: stop.signal }).catch(() => {}));
    await expect.poll(() => sideWritersOf(leader.pid)).toHaveLength(count);
    for (const pid of sideWritersOf(leader.pid)) process.kill(pid, "SIGSTOP");
  }
  frozen.push(...sideWritersOf(leader.pid));
  const fifth = busy.exec(LONG);
  await expectServed(other, leader);
  await expect
    .poll(() => clientRequests(cluster))
    .toContainEqual(
      expect.objectContaining({ database: busy.databaseName, blockedBy: expect.any(String) }),
    );
  expect(sideWritersOf(leader.pid)).toHaveLength(4);
  thaw();
  stop.abort();
  await Promise.all([fifth, ...ended]);
  expect(await values(busy)).toEqual([ROWS]);
});

test.each([
  ["its side writer", async (_node: NodeProcess, side: number) => process.kill(side, "SIGKILL")],
  ["its writer", async ({ pid }: NodeProcess) => process.kill(writerOf(pid), "SIGKILL")],
  [
    "its node",
    (node: NodeProcess) =>
      node
        .kill()
        .then(thaw)
        .then(() => node.start()),
  ],
  ["its node cleanly", (node: NodeProcess) => node.stop().then(() => node.start())],
])("a long write takes effect once if the leader and a follower lose %s", async (_what, end) => {
  const write = busy.exec(LONG);
  await end(leader, await freeze(leader.pid));
  await write;
  leader = await cluster.ready();
  await cluster.assertIdentical();
  follower = cluster.nodes.find((node) => node !== leader) as NodeProcess;
  const [side] = await Promise.all([freeze(follower.pid), busy.exec(LONG)]);
  await busy.exec("INSERT INTO t VALUES (1)");
  await end(follower, side);
  await cluster.assertIdentical();
  const own = on(follower, busy).with({ consistency: "stale" });
  expect(await values(own)).toEqual([ROWS, ROWS, 1]);
});

test("a restarted node opens no file until an orphaned side writer has exited", async () => {
  const [side] = await Promise.all([freeze(follower.pid), busy.exec(LONG)]);
  await follower.kill();
  follower.start();
  await cluster.until("the writer did not wait for the orphan", 60_000, async () => {
    return isWaitingForSideWriters(writerOf(follower.pid)) || null;
  });
  expect(parentOf(side)).not.toBeNull();
  thaw();
  expect(await values(on(follower, busy))).toEqual([ROWS]);
});

function isWaitingForSideWriters(writer: number): boolean {
  const files = openFilesOf(writer);
  expect(files.filter((path) => path.endsWith(".db"))).toEqual([]);
  return files.some((path) => path.endsWith("side-writers.lock"));
}
