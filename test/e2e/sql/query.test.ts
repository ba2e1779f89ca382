/** Tests the `sql` tag and `close`, using a connection URL with TLS and a token. */

import { runInNewContext } from "node:vm";
import { afterAll, beforeAll, expect, test } from "vitest";
import { connect, type Database } from "../../../src/client/index.ts";
import { record, TestCluster } from "../../../src/testing/index.ts";
import { recordingOf } from "../../../src/testing/recorded-database.ts";

let cluster: TestCluster;
let url: URL;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1, tls: true });
  await cluster.admin.addUser("app", "write");
  url = new URL(cluster.url);
  url.password = await cluster.admin.addToken("app");
  for (const name of ["tls.cert", "tls.key"]) url.searchParams.delete(name);
  url.searchParams.set("deadlineMs", "60000");
  await cluster.connect().exec("CREATE TABLE t (id INTEGER PRIMARY KEY, a)");
  db = connect(url);
});

afterAll(async () => {
  await db?.close();
  await cluster?.stop();
});

test("templates bind their values in all methods, in batches and in transactions", async () => {
  const { sql } = db;
  const a = "'); DROP TABLE t; --";
  const insert = (id: number) => sql`INSERT INTO t VALUES (${id}, ${a})`;
  expect(await insert(1).run()).toMatchObject({ changes: 1 });
  await db.batch([insert(2), insert(3)]);
  await db.transaction((tx) => tx.sql`${insert(4)}`);
  const query = sql`SELECT id FROM t WHERE a = ${a} ${sql`AND id IN ${[2, 4]}`} ORDER BY id`;
  expect(await query.all()).toEqual([{ id: 2 }, { id: 4 }]);
  expect(await query.raw().get()).toEqual([2]);
  expect(await query.columns()).toMatchObject([{ name: "id" }]);
  const ids = [];
  for await (const { id } of query.iterate()) ids.push(id);
  expect(ids).toEqual([2, 4]);
  await expect(sql`SELECT ${{ a: 1 } as never}`.get()).rejects.toThrow(/unsupported type/);
  expect(() => query.all(1 as never)).toThrow(/takes no arguments/);
});

test("an awaited template is executed once, and is recorded", async () => {
  const recorded = record(db);
  const insert = recorded.sql`INSERT INTO t (a) VALUES (${"awaited"})`;
  expect([await insert, await insert]).toEqual([[], []]);
  expect(await db.sql`SELECT a FROM t WHERE a = ${"awaited"}`).toEqual([{ a: "awaited" }]);
  expect(recordingOf(recorded)?.operations).toHaveLength(1);
});

test("exec() explains that it does not accept parameters", async () => {
  const message = /exec does not accept parameters: use prepare/;
  for (const args of [[5, "x"], 5, { id: 5 }] as never[]) {
    await expect(db.exec("DELETE FROM t WHERE id = :id", args)).rejects.toThrow(message);
    await expect(db.transaction((tx) => tx.exec("SELECT :id", args))).rejects.toThrow(message);
  }
});

test("$1 and $2 are bound by number in reads, writes, batches and transactions", async () => {
  await db.exec("CREATE TABLE account (id INTEGER PRIMARY KEY, balance)");
  const sql = "INSERT INTO account (balance, id) VALUES ($2, $1)";
  // Repeating a statement makes it eligible for the fast path.
  for (const id of [1, 2, 3]) await db.prepare(sql).run(id, 50);
  await db.batch([{ sql, args: [4, 50] }]);
  await db.transaction((tx) => tx.prepare(sql).run([5, 50]));
  const count = db.prepare("SELECT count(*) AS n FROM account WHERE balance = $2 AND id <= $1");
  expect(await count.get(5, 50)).toEqual({ n: 5 });
});

test("objects and byte arrays from another realm can be bound", async () => {
  const args = runInNewContext("({ bytes: new Uint8Array([7]) })");
  expect(await db.prepare("SELECT :bytes").raw().get(args)).toEqual([Buffer.from([7])]);
  for (const source of ["new Uint8Array(2)", "new ArrayBuffer(2)", "[new Uint8Array(2)]"]) {
    expect(await db.blob.write("realm", runInNewContext(source))).toMatchObject({ size: 2 });
  }
});

test("close() waits for pending writes, transactions and blob transfers", async () => {
  const bytes = Buffer.alloc(3_000_000, 7);
  await db.blob.write("old", bytes);
  const own = connect(url);
  const work = Promise.all([
    own.blob.read("old").then((read) => read?.length),
    own.blob.createReadStream("old").reduce((size, piece) => size + piece.length, 0),
    own.blob.write("new", bytes).then(({ size }) => size),
    own.transaction(async (tx) => {
      for (let step = 0; step < 2; step += 1) await tx.sql`INSERT INTO t (a) VALUES ('closing')`;
    }),
    ...Array.from({ length: 20 }, () => own.sql`INSERT INTO t (a) VALUES ('closing')`.run()),
  ]);
  await own.close();
  expect((await work).slice(0, 3)).toEqual([bytes.length, bytes.length, bytes.length]);
  expect(await db.sql`SELECT count(*) AS n FROM t WHERE a = 'closing'`.get()).toEqual({ n: 22 });
});
