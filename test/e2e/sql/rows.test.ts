/** Tests raw rows in every read method, and `query()`, which accepts any statement. */

import { afterAll, beforeAll, expect, test } from "vitest";
import type { Database, Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { RunningCommand } from "../../cli/command.ts";

const JOIN = "SELECT u.id, u.name, p.id, p.name FROM u, p";
const COLUMNS = ["id", "name", "id", "name"];
const ROW = [1, "Ann", 7, "Hello"];

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  db = cluster.connect();
  await db.exec(`
    CREATE TABLE u (id, name); CREATE TABLE p (id, name);
    INSERT INTO u VALUES (1, 'Ann'); INSERT INTO p VALUES (7, 'Hello')`);
});

afterAll(() => cluster.stop());

test("every read method preserves duplicate column names in a join", async () => {
  const statement = db.prepare(JOIN).raw();
  expect(await statement.get()).toEqual(ROW);
  expect(await statement.all()).toEqual([ROW]);
  expect(await statement.query()).toMatchObject({ columns: COLUMNS, rows: [ROW] });
  const rows = statement.iterate();
  expect((await rows.next()).value).toEqual(ROW);
  expect(rows.columns).toEqual(COLUMNS);
  await rows.return?.();
  const [batched] = await db.batch([{ sql: JOIN }], { raw: true });
  expect(batched).toMatchObject({ columns: COLUMNS, rows: [ROW] });
  expect((await db.exec(`${JOIN}; SELECT 1`, { raw: true })).results[0]?.rows).toEqual([ROW]);
  for (const readOnly of [true, false]) {
    const inside = await db.transaction(
      async (tx) => [await tx.prepare(JOIN).raw().all(), await tx.prepare(JOIN).all()],
      { readOnly },
    );
    expect(inside).toEqual([[ROW], [{ id: 7, name: "Hello" }]]);
  }
});

test("query() executes any statement and returns its columns, rows and changes", async () => {
  const made = await db.prepare("CREATE TABLE made (id INTEGER PRIMARY KEY)").query();
  expect(made).toMatchObject({ columns: [], rows: [], changes: 0, node: null });
  const insert = db.prepare("INSERT INTO made VALUES (?) RETURNING id, id * 2 AS id").raw();
  const inserted = await insert.query(5);
  expect(inserted).toMatchObject({ columns: ["id", "id"], rows: [[5, 10]], changes: 1 });
  expect(inserted).toMatchObject({ lastInsertRowid: 5, node: null });
  expect(inserted.index).toBeGreaterThan(made.index);
  const read = await db.prepare("SELECT count(*) AS n FROM made").query();
  expect(read).toMatchObject({ rows: [{ n: 1 }], changes: 0, node: expect.any(Number) });
  await db.transaction(async (tx) => {
    const { rows } = await tx.prepare("DELETE FROM made RETURNING id").query();
    expect(rows).toEqual([{ id: 5 }]);
  });
});

test("every way of executing a statement reports its columns and their declared types", async () => {
  await db.exec("CREATE TABLE typed (at DATETIME); INSERT INTO typed VALUES (1)");
  const types = ["DATETIME", null];
  const columns = [
    { name: "day", column: "at", table: "typed", database: "main", type: "DATETIME" },
    { name: "1", column: null, table: null, database: null, type: null },
  ];
  const check = async (on: Database | Transaction, sql: string) => {
    expect(await on.prepare(sql).raw().columns()).toEqual(columns);
    expect((await on.prepare(sql).query()).types).toEqual(types);
    expect((await on.batch([{ sql }]))[0]?.types).toEqual(types);
    const rows = on.prepare(sql).iterate();
    await rows.next();
    expect([rows.columns, rows.types]).toEqual([["day", "1"], types]);
    await rows.return?.();
  };
  const read = "SELECT at AS day, 1 FROM typed";
  await db.transaction((tx) => check(tx, read), { readOnly: true });
  for (const sql of [read, "INSERT INTO typed VALUES (2) RETURNING at AS day, 1"]) {
    await check(db, sql);
    for (const locking of ["database", "rows"] as const) {
      await db.transaction((tx) => check(tx, sql), { locking, retries: 3 });
    }
  }
  await db.transaction(async (tx) => {
    await tx.exec("CREATE TABLE uncommitted (a BLOB)");
    expect(await tx.prepare("SELECT a FROM uncommitted").columns()).toMatchObject([
      { type: "BLOB" },
    ]);
  });
});

test("balsa sql shows duplicate column names and the rows of every statement in a script", async () => {
  const endpoints = ["--endpoints", cluster.endpoints.join(",")];
  const run = async (sql: string, ...more: string[]) => {
    const command = new RunningCommand(["sql", sql, ...endpoints, ...more]);
    await command.ended;
    return command.out;
  };
  expect(await run("SELECT 1 AS id, 2 AS id")).toBe("id  id\n1   2\n");
  expect(await run("SELECT 1 AS id, 2 AS id", "--json")).toBe('{"id":1,"id:1":2}\n');
  expect(await run("SELECT 1 AS a; SELECT 2 AS b")).toMatch(/^a\n1\nb\n2\nok: /);
  expect(await run("INSERT INTO made VALUES (6) RETURNING id AS x, id AS x")).toBe("x  x\n6  6\n");
});
