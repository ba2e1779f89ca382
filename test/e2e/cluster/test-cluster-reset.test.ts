/**
 * Tests `TestCluster.reset`, and the helpers right after a fault. All tests share one cluster, as
 * an app's tests would.
 */

import { PassThrough } from "node:stream";
import { Kysely, sql } from "kysely";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { connect, type Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  // These variables belong to the app and must not be passed on to the nodes.
  vi.stubEnv("BALSA_ARCHIVE", "nowhere://backup");
  vi.stubEnv("NODE_OPTIONS", "--require ./missing.cjs");
  cluster = await TestCluster.start({ tls: true });
  db = cluster.connect({ deadlineMs: 60_000 });
});

afterEach(() => void vi.useRealTimers());

afterAll(async () => {
  vi.unstubAllEnvs();
  await cluster.stop();
});

async function resetAndCheck(): Promise<void> {
  await cluster.reset();
  const { nodes } = await cluster.status();
  expect(nodes.map(({ status }) => status?.id)).toEqual([1, 2, 3]);
  const { members } = await cluster.admin.leader();
  expect(members.map(({ id, role }) => `${role} ${id}`)).toEqual(["voter 1", "voter 2", "voter 3"]);
  for (const { id } of cluster.nodes) {
    const stale = cluster.connectTo(id).with({ consistency: "stale" });
    const schema = "SELECT name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'";
    expect(await stale.prepare(schema).all()).toEqual([]);
  }
}

test("reset() removes every kind of schema object and clears the values in the database header", async () => {
  await db.exec(`
    CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, b REFERENCES b ON DELETE RESTRICT, self REFERENCES a);
    CREATE TABLE b (id INTEGER PRIMARY KEY, a NOT NULL REFERENCES a DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO b VALUES (1, 7); INSERT INTO a VALUES (7, 1, 7);
    CREATE INDEX b_a ON b(a);
    CREATE TRIGGER keep BEFORE DELETE ON a BEGIN SELECT RAISE(ABORT, 'never'); END;
    CREATE TABLE "odd ""name""; --" (k PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE gone (x); CREATE VIEW broken AS SELECT x FROM gone; DROP TABLE gone;
    create  virtual table words USING fts5(self, content=a);
    CREATE VIRTUAL TABLE vocabulary USING fts5vocab(words, row);
    CREATE VIRTUAL TABLE box USING rtree(id, x0, x1);
    INSERT INTO sqlite_sequence(name, seq) VALUES ('later', 50);
    ANALYZE; PRAGMA user_version = 4; PRAGMA application_id = 5`);
  await db.blob.write("picture", Buffer.from("bytes"));
  await resetAndCheck();
  expect(await db.prepare("SELECT * FROM sqlite_sequence").all()).toEqual([]);
  expect(await db.prepare("PRAGMA user_version").raw().get()).toEqual([0]);
  expect(await db.prepare("PRAGMA application_id").raw().get()).toEqual([0]);
  expect(await db.blob.write("picture", Buffer.from("new"))).toMatchObject({ id: 1 });
});

test("reset() removes users, tokens and settings", async () => {
  const { admin } = cluster;
  await admin.addUser("app", "write");
  await Promise.all([admin.addToken("app"), admin.addToken("admin")]);
  await Promise.all([admin.set("foreign_keys", "off"), admin.set("recursive_triggers", "on")]);
  await resetAndCheck();
  expect(await admin.users()).toEqual([{ name: "admin", role: "admin", tokens: [] }]);
  expect((await admin.leader()).settings).toEqual([]);
});

test.for(["database", "rows"] as const)(
  "a transaction with %s locking that is open during reset() never takes effect",
  async (locking) => {
    let resume = () => {};
    let ended: Promise<unknown> = Promise.resolve();
    await db.exec("CREATE TABLE t (a)");
    await new Promise<void>((opened) => {
      ended = db.transaction(
        async (tx) => {
          await tx.prepare("INSERT INTO t VALUES (1)").run();
          await new Promise<void>((resolve) => {
            resume = resolve;
            opened();
          });
        },
        { locking, retries: 3, idleMs: 30_000 },
      );
    });
    await resetAndCheck();
    await db.exec("CREATE TABLE t (a)");
    resume();
    await expect(ended).rejects.toMatchObject({ code: "CANCELLED" });
    expect(await db.prepare("SELECT a FROM t").all()).toEqual([]);
    await db.exec("DROP TABLE t");
  },
);

test("an adapter's transaction that is still unused when reset() is called does not block later writes", async () => {
  const kysely = new Kysely({ dialect: new BalsaDialect({ database: cluster.connect() }) });
  const old = await kysely.startTransaction().execute();
  await resetAndCheck();
  await expect(sql`CREATE TABLE old (a)`.execute(old)).rejects.toMatchObject({ code: "CANCELLED" });
  await sql`CREATE TABLE t (a)`.execute(kysely);
  expect(await clientRequests(cluster)).toEqual([]);
  await old.rollback().execute();
  await db.exec("DROP TABLE t");
});

test("reset() cancels an upload and a staged blob, so the next test can reuse their ids", async () => {
  const db = cluster.connect();
  const source = new PassThrough();
  const upload = db.blob.write("old", source);
  const staged = await db.blob.stage("staged", Buffer.from("old"));
  await resetAndCheck();
  const next = [
    await db.blob.stage("a", Buffer.from("a")),
    await db.blob.stage("b", Buffer.from("b")),
  ];
  source.end("old");
  await expect(upload).rejects.toMatchObject({ code: "CANCELLED" });
  await expect(staged.publish()).rejects.toMatchObject({ code: "CANCELLED" });
  for (const blob of next) await blob.publish();
  expect(`${await db.blob.read("a")}${await db.blob.read("b")}`).toBe("ab");
  await resetAndCheck();
});

test("reset() heals all faults and cancels the pending calls of the app's own client", async () => {
  const service = connect(cluster.url, { deadlineMs: 600_000 });
  onTestFinished(() => service.close());
  await service.exec("CREATE TABLE t (a)");
  await cluster.slow({ delayMs: 60_000 });
  await cluster.partition([[1], [2], [3]]);
  await cluster.node(1).kill();
  cluster.node(2).signal("SIGSTOP");
  const writeForever = async () => {
    for (;;) await service.exec("CREATE TABLE IF NOT EXISTS late (a); INSERT INTO late VALUES (1)");
  };
  const failed = expect(writeForever()).rejects.toMatchObject({ code: "CANCELLED" });
  await resetAndCheck();
  await failed;
  await service.exec("CREATE TABLE late (a)");
});

test("the helpers work with fake timers right after a fault or membership change, and reset() undoes the changes", async () => {
  vi.useFakeTimers();
  const killed = await cluster.killLeader();
  await cluster.caughtUp();
  await expect(cluster.assertIdentical()).rejects.toThrow(`node ${killed.id} cannot be compared`);
  killed.start();
  await cluster.assertIdentical();

  const isolated = await cluster.leader();
  await cluster.partition([[isolated.id]]);
  expect(await cluster.leader()).not.toBe(isolated);
  expect(await cluster.ready()).not.toBe(isolated);
  await cluster.heal();
  await cluster.assertIdentical();

  await cluster.add();
  await cluster.remove((await cluster.leader()).id);
  await cluster.caughtUp();
  await cluster.assertIdentical();
  await resetAndCheck();
  expect((await cluster.add()).id).toBe(4);
  await cluster.assertIdentical();
});
