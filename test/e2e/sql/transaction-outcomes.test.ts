/**
 * Tests that a transaction reports its true outcome, whatever the caller does with the results or
 * after a failure.
 */

import { createClient } from "@libsql/client/http";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { SqlConnection } from "../../../src/client/adapter/sql-connection.ts";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  await cluster.ready();
  db = cluster.connect();
  await db.exec(`
    CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED)`);
});
beforeEach(() => db.exec("DELETE FROM child; DELETE FROM parent"));
afterAll(() => cluster.stop());

const parents = () => db.prepare("SELECT id FROM parent").raw().all();

test("the results of no-op statements are not shared between calls", async () => {
  const connection = new SqlConnection(db);
  const empty = { columns: [], types: [], rows: [], changes: 0, lastInsertRowid: 0 };
  for (let round = 0; round < 2; round += 1) {
    const begun = await connection.query("BEGIN");
    await connection.query("ROLLBACK");
    const saved = await db.transaction(async (tx) => {
      await tx.prepare("SAVEPOINT a").run();
      return tx.prepare("SAVEPOINT b").query();
    });
    for (const result of [begun, saved]) {
      expect(result).toEqual(empty);
      (result.rows as object[]).push({});
    }
  }
});

test("a transaction commits and reports its rowids even if its callback freezes the results", async () => {
  const results = await db.transaction(
    async (tx) => [
      Object.freeze(await tx.prepare("INSERT INTO parent VALUES (NULL)").run()),
      Object.freeze(await tx.prepare("INSERT INTO parent VALUES (NULL)").query()),
    ],
    { locking: "rows", retries: 3 },
  );
  expect(results.map(({ lastInsertRowid }) => [lastInsertRowid])).toEqual(await parents());
});

test("after a failed COMMIT, no statement takes effect until ROLLBACK", async () => {
  const connection = new SqlConnection(db);
  await connection.query("BEGIN");
  await connection.query("INSERT INTO child VALUES (1)");
  const aborted = { code: "TRANSACTION_ABORTED" };
  const sql = "INSERT INTO parent VALUES (1)";
  for (let round = 0; round < 2; round += 1) {
    await expect(connection.query("COMMIT")).rejects.toThrow("FOREIGN KEY");
    expect(connection.isInTransaction).toBe(true);
    await expect(connection.query(sql)).rejects.toMatchObject(aborted);
    await expect(connection.batch([{ sql }])).rejects.toMatchObject(aborted);
    await expect(connection.iterate(`${sql} RETURNING id`).next()).rejects.toMatchObject(aborted);
  }
  await connection.query("ROLLBACK");
  expect(await parents()).toEqual([]);
  await connection.query(sql);
  expect(await parents()).toEqual([[1]]);
});

test("ROLLBACK fails after a COMMIT whose outcome is unknown", async () => {
  const connection = new SqlConnection(db.with({ deadlineMs: 2_000 }));
  await connection.query("BEGIN");
  await connection.query("INSERT INTO parent VALUES (1)");
  cluster.node(1).signal("SIGSTOP");
  try {
    await expect(connection.query("COMMIT")).rejects.toMatchObject({ outcome: "unknown" });
    await expect(connection.query("ROLLBACK")).rejects.toMatchObject({ outcome: "unknown" });
  } finally {
    cluster.node(1).signal("SIGCONT");
  }
});

test.each([
  "INSERT INTO parent VALUES (1)",
  "WITH one AS (SELECT 1) INSERT INTO parent SELECT * FROM one RETURNING id",
  "PRAGMA user_version = 7",
])("a read-only libSQL batch is refused if its only statement is %s", async (sql) => {
  const client = createClient({ url: `http://${cluster.node(1).endpoint}` });
  await expect(client.batch([sql], "read")).rejects.toThrow();
  client.close();
  expect(await parents()).toEqual([]);
  expect(await db.prepare("PRAGMA user_version").get()).toEqual({ user_version: 0 });
});
