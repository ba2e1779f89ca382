/** The unmodified @tursodatabase/serverless client against a three-node cluster. */

import { type Connection, connect } from "@tursodatabase/serverless";
import { afterAll, beforeAll, expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";

let cluster: TestCluster;
let db: Connection;

beforeAll(async () => {
  cluster = await TestCluster.start();
  const { id } = await cluster.ready();
  const follower = cluster.nodes.find((node) => node.id !== id);
  db = connect({ url: `http://${follower?.endpoint}` });
  await db.exec(
    "CREATE TABLE city (id INTEGER PRIMARY KEY, name TEXT UNIQUE); CREATE TABLE other (n)",
  );
});
afterAll(() => cluster?.stop());

const names = async () => {
  const rows = await db.all("SELECT name FROM city ORDER BY id");
  return rows.map((row: { name: string }) => row.name);
};

test("prepared statements write rows and read them back with their columns", async () => {
  const insert = await db.prepare("INSERT INTO city (name) VALUES (?)");
  expect(await insert.run(["Lisboa"])).toMatchObject({ changes: 1, lastInsertRowid: 1 });
  await expect(insert.run(["Lisboa"])).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_UNIQUE" });
  const select = await db.prepare("SELECT id, name FROM city WHERE name = ?");
  expect(select.columns().map(({ name }: { name: string }) => name)).toEqual(["id", "name"]);
  expect(await select.get(["Lisboa"])).toMatchObject({ id: 1, name: "Lisboa" });
});

test("a transaction is atomic and is rolled back if its callback throws", async () => {
  const add = db.transaction(async (...added: string[]) => {
    for (const name of added) await db.run("INSERT INTO city (name) VALUES (?)", [name]);
  });
  await add("Porto", "Faro");
  expect(db.inTransaction).toBe(false);
  await expect(add("Braga", "Faro")).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_UNIQUE" });
  expect(db.inTransaction).toBe(false);
  expect(await names()).toEqual(["Lisboa", "Porto", "Faro"]);
});
