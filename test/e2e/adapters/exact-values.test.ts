/** Tests that the ORMs neither round an integer nor turn a column into a string. */

import { relations } from "drizzle-orm";
import { integer, numeric, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { EntitySchema } from "typeorm";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { clear } from "../../compat/clear.ts";
import { fileOf, installOrms, prismaClient, TOOLS, type Tool } from "./tools.ts";

const LARGE = 2n ** 53n + 1n;
const COUPON =
  "CREATE TABLE Coupon (id INTEGER PRIMARY KEY, expires DATETIME, issued DATETIME DEFAULT CURRENT_TIMESTAMP, price DECIMAL)";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  [cluster] = await Promise.all([TestCluster.start({ nodes: 1 }), installOrms()]);
  db = cluster.connect();
}, 600_000);
afterAll(() => cluster.stop());
beforeEach(() => clear(db).then(() => {}));

describe("an integer beyond 2^53", () => {
  beforeEach(async () => {
    await db.exec(`CREATE TABLE node (id INTEGER PRIMARY KEY, parent INTEGER, note TEXT, size NUMERIC);
      INSERT INTO node VALUES (${LARGE}, ${LARGE}, '[ ${LARGE}, "a" ]', ${LARGE})`);
  });

  test("stays exact in Drizzle's columns, nested rows and results of inserts", async () => {
    const node = sqliteTable("node", {
      ...{ id: integer().primaryKey(), parent: integer(), note: text() },
      size: numeric({ mode: "number" }),
    });
    const links = relations(node, ({ one, many }) => ({
      up: one(node, { fields: [node.parent], references: [node.id], relationName: "tree" }),
      down: many(node, { relationName: "tree" }),
    }));
    const orm = drizzle(db, { schema: { node, links } });
    const row = { id: LARGE, parent: LARGE, note: `[ ${LARGE}, "a" ]`, size: LARGE };
    const nested = () => orm.query.node.findFirst({ with: { down: { with: { up: true } } } });
    const tree = { ...row, down: [{ ...row, up: row }] };
    expect([await orm.select().from(node), await nested()]).toEqual([[row], tree]);
    expect(await orm.batch([nested()])).toEqual([tree]);
    await orm.insert(node).values({});
    expect((await orm.insert(node).values({})).lastInsertRowid).toBe(LARGE + 2n);
  });

  test("stays exact in TypeORM's entities and generated ids", async () => {
    const columns = {
      id: { type: Number, primary: true, generated: true },
      note: { type: String },
    } as const;
    const entities = [new EntitySchema({ name: "node", columns })];
    const source = await new BalsaDataSource(cluster.url, { entities }).initialize();
    onTestFinished(() => source.destroy());
    const { identifiers } = await source.manager.insert("node", [{ note: "a" }, { note: "b" }]);
    expect(identifiers).toEqual([{ id: LARGE + 1n }, { id: LARGE + 2n }]);
    await source.manager.save("node", { id: LARGE + 2n, note: "c" });
    expect(await source.manager.findBy("node", { note: "c" })).toEqual([
      { id: LARGE + 2n, note: "c" },
    ]);
  });

  test("stays exact in sqlite3's parameters and lastID", async () => {
    const file = new sqlite3.Database(fileOf(cluster.url));
    const lastID = await new Promise((resolve) => {
      file.run("INSERT INTO node (id) VALUES (?)", LARGE + 2n, function () {
        file.close(() => resolve(this.lastID));
      });
    });
    expect(lastID).toBe(LARGE + 2n);
  });

  test("stays exact in Prisma's Decimal and raw results, and fails in an Int", async () => {
    await db.exec(COUPON);
    const prisma = await prismaClient(cluster.url);
    const { price } = await prisma.coupon.create({ data: { id: 1, price: `${LARGE}` } });
    const [{ id, size }] = await prisma.$queryRaw`SELECT id, size FROM node`;
    expect([price.toFixed(), id, size.toFixed()]).toEqual([`${LARGE}`, LARGE, `${LARGE}`]);
    await db.exec(`UPDATE Coupon SET id = ${LARGE}`);
    await expect(prisma.coupon.findMany()).rejects.toThrow(`${LARGE}`);
  });
});

test.each([
  'CREATE VIEW contact AS SELECT "email" AS address FROM person',
  'CREATE TRIGGER copy AFTER INSERT ON person BEGIN INSERT INTO log SELECT "email" FROM person; END',
  'CREATE TRIGGER copy AFTER INSERT ON person BEGIN UPDATE person SET id = "email"; END',
])("sqlite3 refuses to turn a missing column into a string: %s", async (definition) => {
  await db.exec("CREATE TABLE person (id); CREATE TABLE log (line)");
  const { send } = await (TOOLS["sqlite3"] as (url: string) => Tool)(cluster.url);
  await expect(send(definition)).rejects.toThrow("write 'email' if it is a string");
  await send("ALTER TABLE person ADD email");
  await send(definition);
});

test("sqlite3 accepts a trigger's string in double quotes where no column can have that name", async () => {
  await db.exec("CREATE TABLE person (id); CREATE TABLE log (line)");
  const { send } = await (TOOLS["sqlite3"] as (url: string) => Tool)(cluster.url);
  await send(`CREATE TRIGGER note AFTER UPDATE ON person WHEN new.id <> "quiet" BEGIN
    INSERT INTO log VALUES ("changed"); SELECT RAISE(ABORT, "taken") FROM person WHERE id = 3; END`);
  await db.exec("INSERT INTO person VALUES (1); UPDATE person SET id = 2");
  await expect(send("UPDATE person SET id = 3")).rejects.toThrow("taken");
  expect(await db.prepare("SELECT line FROM log").pluck().all()).toEqual(["changed"]);
});
