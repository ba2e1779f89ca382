/** Tests that the ORMs neither round an integer nor turn a column into a string. */

import { createClient } from "@libsql/client";
import { relations, sql } from "drizzle-orm";
import { integer, numeric, sqliteTable, text } from "drizzle-orm/sqlite-core";
import knex from "knex";
import { EntitySchema } from "typeorm";
import { beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { clusterFetch } from "../../../src/libsql/index.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { PAIRS } from "./drivers.ts";
import { COUPON, cluster, db } from "./orm-cluster.ts";
import { fileOf, prismaClient, sequelizeOn, TOOLS, type Tool } from "./tools.ts";

const LARGE = 2n ** 53n + 1n;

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

  const parent = () => db.prepare("SELECT parent FROM node").pluck().get();

  test("stays exact in Knex's increment and decrement", async () => {
    const k = knex({ client: knexClient(cluster.url) });
    onTestFinished(() => k.destroy());
    await k("node").increment("parent", 2);
    expect(await parent()).toBe(LARGE + 2n);
    await k("node").decrement("parent", 10);
    expect(await parent()).toBe(Number(LARGE - 8n));
    await k("node").increment("parent", LARGE as never);
    expect(await parent()).toBe(2n * LARGE - 8n);
  });

  test("stays exact when Drizzle adds a number to it", async () => {
    const node = sqliteTable("node", { parent: integer() });
    const orm = drizzle(db);
    const add = () => orm.update(node).set({ parent: sql`${node.parent} + ${2}` });
    await add();
    await orm.batch([add()]);
    expect(await parent()).toBe(LARGE + 4n);
  });

  const pairs = PAIRS.filter(({ name }) => /knex|kysely|drizzle|typeorm|sqlite3/.test(name));
  test.each(pairs)("stays exact in the arithmetic of an assignment with $name", async (pair) => {
    const driver = await pair.balsa(cluster.endpoints);
    onTestFinished(async () => void (await driver.close()));
    const set = "note = ?, parent = coalesce(parent, ?) * ? - ?, size = (? + node.size)";
    await driver.run(`UPDATE node SET ${set} WHERE id > ?`, ["a", 0, 3, 2 ** 32, 2 ** 33, 1]);
    const upsert = `INSERT INTO node (id) VALUES (${LARGE}) ON CONFLICT DO UPDATE SET size = size + ?`;
    await driver.run(upsert, [2 ** 33]);
    expect(await db.prepare("SELECT note, parent, size FROM node").raw().get()).toEqual([
      ...["a", LARGE * 3n - 2n ** 32n, LARGE + 2n ** 34n],
    ]);
  });

  test.each<[string, number[]]>([
    [
      `INSERT INTO node (id, parent) VALUES (${LARGE}, ?) ON CONFLICT DO UPDATE SET parent = parent + excluded.parent`,
      [2],
    ],
    ["-- credit\nUPDATE node SET parent = parent + ? RETURNING ? + 1", [2, 1]],
    ["UPDATE node SET parent = parent + ? - ?", [1e16 + 2, 1e16]],
    ["UPDATE node SET parent = max(parent + ?, 0) WHERE id / 3 > ?", [2, 1]],
    ["UPDATE node SET note = note IS DISTINCT FROM ?, parent = ifnull(parent, 0) - -?", [1, 2]],
    ["WITH v AS (SELECT ? FROM node) UPDATE node SET size = abs(?), parent=?+parent;", [5, 7, 2]],
    [
      `INSERT INTO node (id, parent) SELECT ${LARGE}, ? FROM node WHERE true
        ON CONFLICT (id) DO UPDATE SET parent = "node"."parent" + "excluded"."parent" * ?
        ON CONFLICT DO NOTHING`,
      [1, 2],
    ],
  ])("stays exact in %s", async (text, values) => {
    const k = knex({ client: knexClient(cluster.url) });
    onTestFinished(() => k.destroy());
    await k.raw(text, values);
    expect(await parent()).toBe(LARGE + 2n);
  });

  test("stays exact in libSQL's batches, and with named and numbered parameters", async () => {
    const fetch = clusterFetch(cluster.url);
    onTestFinished(() => fetch.close());
    const client = createClient({ url: "http://balsa", fetch });
    const add = (amount: string) => `UPDATE node SET parent = parent + ${amount}`;
    await client.execute({ sql: add(":n"), args: { n: 2 } });
    await client.execute({ sql: add("?1"), args: [2] });
    await client.batch([{ sql: add("?"), args: [2] }], "write");
    expect(await parent()).toBe(LARGE + 6n);
  });

  test("is an exact id in Sequelize's bulkCreate", async () => {
    const sequelize = await sequelizeOn(cluster.url);
    const options = { tableName: "node", timestamps: false };
    const nodes = sequelize.define("node", { note: sequelize.Sequelize.TEXT }, options);
    const created: { id: unknown }[] = await nodes.bulkCreate([{ note: "a" }, { note: "b" }]);
    expect(created.map(({ id }) => id)).toEqual([LARGE + 1n, LARGE + 2n]);
  });

  test("can be assigned in a row value", async () => {
    const row = sql`UPDATE node SET (note, parent) = (max('a', 'b'), ${2} + 1)`;
    await drizzle(db).run(row);
    expect(await parent()).toBe(3);
  });

  test("stays exact in TypeORM's aggregates", async () => {
    const columns = { id: { type: Number, primary: true } } as const;
    const entities = [new EntitySchema({ name: "node", columns })];
    const source = await new BalsaDataSource(cluster.url, { entities }).initialize();
    onTestFinished(() => source.destroy());
    const nodes = source.getRepository<{ id: number }>("node");
    await nodes.insert({ id: 2 });
    const results = [nodes.sum("id"), nodes.maximum("id"), nodes.minimum("id")];
    expect(await Promise.all(results)).toEqual([LARGE + 2n, LARGE, 2]);
    expect(await nodes.sum("id", { id: 3 })).toBe(null);
  });

  test("stays exact in Sequelize's aggregates", async () => {
    const sequelize = await sequelizeOn(cluster.url);
    const { BIGINT } = sequelize.Sequelize;
    const options = { tableName: "node", timestamps: false };
    const nodes = sequelize.define("node", { parent: BIGINT }, options);
    await db.exec("INSERT INTO node (parent) VALUES (2)");
    const results = [nodes.sum("parent"), nodes.max("parent"), nodes.min("parent"), nodes.count()];
    expect(await Promise.all(results)).toEqual([LARGE + 2n, LARGE, 2, 2]);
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
  ...["n + ?", "? - n * 2", "(n + ?)", "-n * ?", "n / ?", "(n + ?) / 2", "n / 2 + ?", "t + ?"],
  ...["n + ? || 'x'", "n + ? > 8", "?", "(?)", "n + ? IS NULL", "NULL + ?", "r * ?", "n % 4 + ?"],
  ...["CASE WHEN n THEN n + ? END", "(SELECT n + ?) / 2", "n + ? -- note\n", "NOT n - ?"],
  ...[
    "(SELECT DISTINCT -n + ?)",
    "n + CASE t WHEN ? THEN 1 ELSE 2 END",
    "n * 1.0 + ?",
    "n + ? >= 9",
  ],
  ...["(SELECT count(*) OVER () + ?)", "r * 1e18 + ?", "coalesce(n + ?, 0) * 2", "n + ? << 1"],
])("an assignment of %s to small values stores what better-sqlite3 does", async (expression) => {
  const stored = async (config: knex.Knex.Config) => {
    const k = knex({ ...config, useNullAsDefault: true });
    onTestFinished(() => k.destroy());
    await k.raw("CREATE TABLE v (n INTEGER, r REAL, t TEXT, untyped)");
    await k.raw("INSERT INTO v VALUES (7, 0.1, '5', NULL)");
    await k.raw(`UPDATE v SET t = ${expression}, untyped = ${expression}`, [2, 2]);
    return k.raw("SELECT t, quote(untyped) FROM v");
  };
  expect(await stored({ client: knexClient(cluster.url) })).toEqual(
    await stored({ client: "better-sqlite3", connection: { filename: ":memory:" } }),
  );
});

describe("a write with other arithmetic", () => {
  const SMALL = "(1, 10, 3, 1, 5)";
  const WITH_NULL = "(1, NULL, 1, 1, 5), (2, 100, 1, 1, 5), (3, 100, 1, 1, 5)";
  const MIXED = `(1, 10, 1, 1, 5), (2, ${LARGE + 1000n}, 1, 1, 5)`;
  const HUGE = "(1, 5e15, 1, 1, 5), (2, 5e15, 1, 1, 5)";
  const set = (assignments: string) => `UPDATE a SET ${assignments}`;

  test.each<[string, string]>([
    [set("n = CASE WHEN m > ? THEN end - start ELSE 0 END"), SMALL],
    [set("n = n + CASE WHEN a.end > ? THEN a.end - a.start ELSE 0 END"), SMALL],
    [set("n = ? * CASE WHEN end IS NULL THEN 0 ELSE end - start END"), SMALL],
    [set("n = n + CASE WHEN m > ? THEN end ELSE start END"), SMALL],
    [set("n = end - start * ?"), SMALL],
    [set("n = m * ? * 100."), SMALL],
    [set("n = n * 1e-1 * ? + 1.5e+1"), SMALL],
    [set(`n = ? + '{"a":2}' ->> 'a'`), SMALL],
    [set("n = ? + x'31'"), SMALL],
    [set("n = max('5', ?) + 1, m = (SELECT -?), start = NOT -?"), SMALL],
    ["INSERT INTO a (n) SELECT n + m FROM a WHERE id < ? UNION SELECT 4 ORDER BY n + m", SMALL],
    ["INSERT INTO a (n) SELECT ? * row_number() OVER (ORDER BY id) + m FROM a", SMALL],
    ["INSERT INTO a (n) SELECT DISTINCT n + ? FROM a", MIXED],
    ["INSERT INTO a (n, m) VALUES ((SELECT max(n) FROM a) + ?, ? / 100)", MIXED],
    [set("n = CAST(n + ? AS INTEGER)"), MIXED],
    [set("n = n + CASE id WHEN ? THEN ? ELSE 0 END"), MIXED],
    [set("n = n + (SELECT m * ? FROM a WHERE id = ?)"), MIXED],
    [set("n = n + (SELECT coalesce(max(m), ?) FROM a WHERE id = 7)"), MIXED],
    [set("n = n - (SELECT min(n) FROM a), m = ?"), MIXED],
    [set("n = n + ? * v.d FROM (SELECT abs(-1) AS d) AS v"), MIXED],
    [set("n = (SELECT sum(n * ? * 500) FROM a) WHERE id = 1"), HUGE],
    [set("n = n + (SELECT count(*) FROM a WHERE m = 1) * ?, m = 0"), WITH_NULL],
    [set("n = (SELECT count(*) FROM a WHERE m = 1) * ? + n, m = 0"), WITH_NULL],
    [set("n = coalesce((SELECT sum(m) FROM a), 0) + n, m = ?"), WITH_NULL],
    [set("n = n + (SELECT sum(m) FROM a), m = ?"), WITH_NULL],
    [
      set("n = (SELECT sum(m) FROM a) * ? + (SELECT n FROM a b WHERE b.id = a.id), m = 0"),
      WITH_NULL,
    ],
  ])("stores what better-sqlite3 does: %s", async (statement, rows) => {
    const stored = async (config: knex.Knex.Config) => {
      const k = knex({ ...config, useNullAsDefault: true });
      onTestFinished(() => k.destroy());
      await k.raw("CREATE TABLE a (id INTEGER PRIMARY KEY, n INTEGER, m INTEGER, start, end)");
      await k.raw(`INSERT INTO a VALUES ${rows}`);
      await k.raw(statement, Array(statement.split("?").length - 1).fill(2));
      return k.raw("SELECT quote(n), quote(m), quote(start) FROM a ORDER BY id");
    };
    expect(await stored({ client: knexClient(cluster.url) })).toEqual(
      await stored({ client: "better-sqlite3", connection: { filename: ":memory:" } }),
    );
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
