/** Tests that the ORMs neither round an integer nor compare dates by their spelling. */

import { relations } from "drizzle-orm";
import { integer, numeric, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { EntitySchema } from "typeorm";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { DateColumns } from "../../../src/toolkit/adapters/prisma/date-columns.ts";
import { withDateComparisons } from "../../../src/toolkit/adapters/prisma/date-comparisons.ts";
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

describe("Prisma's dates", () => {
  const at = (hour: number) => new Date(Date.UTC(2026, 0, 5, hour));
  /** The row with the id N expires at N o'clock. */
  const ROWS = `INSERT INTO Coupon (id, expires) VALUES (1, '2026-01-05T01:00:00.000+00:00'),
    (2, ${at(2).getTime()}), (3, '2026-01-05 03:00:00'), (4, '2026-01-05T04:00:00.000Z'),
    (5, ${at(5).getTime()}), (6, '2026-01-05 06:00:00'), (7, NULL)`;

  test.each(
    ["id", "expires", "price, expires"].flatMap((key) => [
      [key, "before"],
      [key, "after"],
    ]),
  )("compare as instants, with an index on (%s) and rows from %s connecting", async (key, when) => {
    const prisma = await prismaClient(cluster.url);
    if (key === "id" && when === "after") await prisma.$connect();
    await db.exec(`${COUPON}; CREATE INDEX by_key ON Coupon (${key})`);
    if (when === "after") await prisma.$connect();
    await db.exec(ROWS);
    const ids = (rows: { id: number }[]) => rows.map(({ id }) => id).join("");
    const find = async (query: object) => ids(await prisma.coupon.findMany(query));
    const where = (expires: unknown) => find({ where: { expires }, orderBy: { id: "asc" } });
    for (let hour = 1; hour <= 6; hour += 1) {
      const filters = ["lt", "lte", "equals", "gte", "gt"].map((name) =>
        where({ [name]: at(hour) }),
      );
      const [less, more] = ["123456".slice(0, hour - 1), "123456".slice(hour)];
      expect(await Promise.all(filters)).toEqual([less, less + hour, `${hour}`, hour + more, more]);
    }
    const some = [at(2), at(3), at(4)];
    expect(await where({ in: some })).toBe("234");
    expect(await where({ notIn: some })).toBe("156");
    expect(await where({ not: at(3) })).toBe("12456");
    expect(await find({ orderBy: { expires: "desc" } })).toBe("6543217");
    expect(await find({ orderBy: { expires: "asc" }, cursor: { id: 3 }, take: 3 })).toBe("345");
    const ends = await prisma.coupon.aggregate({
      _min: { expires: true },
      _max: { expires: true },
    });
    expect(ends).toEqual({ _min: { expires: at(1) }, _max: { expires: at(6) } });
    const raw = prisma.$queryRaw`SELECT id FROM Coupon c WHERE c.expires BETWEEN ${at(2)} AND ${at(5)}
      AND ${at(5)} > expires ORDER BY id`;
    expect(ids(await raw)).toBe("234");
    await prisma.coupon.updateMany({
      where: { expires: at(2) },
      data: { issued: at(0), expires: at(9) },
    });
    expect(await prisma.coupon.deleteMany({ where: { expires: { lt: at(6) } } })).toEqual({
      count: 4,
    });
  });

  test.each([
    [`${at(1).getTime()}`, at(2).getTime()],
    ["'2026-01-05T01:00:00.000+00:00'", "2026-01-05T02:00:00.000+00:00"],
  ])("are written in the format of the existing %s", async (existing, expected) => {
    await db.exec(`${COUPON}; INSERT INTO Coupon (id, expires) VALUES (1, ${existing})`);
    await (await prismaClient(cluster.url)).coupon.create({ data: { id: 2, expires: at(2) } });
    expect(await db.prepare("SELECT expires FROM Coupon WHERE id = 2").pluck().get()).toBe(
      expected,
    );
  });

  test.each([`${at(3).getTime()}`, "'2026-01-05 03:00:00'"])(
    "sort as instants when %s joins an indexed column of ISO text",
    async (other) => {
      await db.exec(`${COUPON}; CREATE INDEX by_date ON Coupon (expires)`);
      await db.exec("INSERT INTO Coupon (id, expires) VALUES (1, '2026-01-05T01:00:00.000+00:00')");
      const prisma = await prismaClient(cluster.url);
      const latest = async () =>
        (await prisma.coupon.findFirst({ orderBy: { expires: "desc" } })).id;
      expect(await latest()).toBe(1);
      await db.exec(`INSERT INTO Coupon (id, expires) VALUES (3, ${other})`);
      expect(await latest()).toBe(3);
    },
  );

  test.each(["<", ">", "="])("still use an index for %s", async (operator) => {
    await db.exec(
      `${COUPON}; CREATE INDEX by_date ON Coupon (expires); INSERT INTO Coupon (expires) VALUES (1)`,
    );
    const dates = new DateColumns(db);
    await dates.refresh();
    const order = operator === "=" ? "" : "ORDER BY Coupon.expires LIMIT 9";
    const given = {
      sql: `SELECT * FROM Coupon WHERE Coupon.expires ${operator} ? ${order}`,
      args: [at(1)],
    };
    const { sql, args } = withDateComparisons(given, dates, true);
    const plan = await db.prepare(`EXPLAIN QUERY PLAN ${sql}`).all(args as string[]);
    const steps = plan.filter(({ parent }) => parent === 0).map(({ detail }) => detail);
    expect(steps.join()).toMatch(/SEARCH Coupon USING INDEX|MULTI-INDEX OR/);
    expect(steps.join()).not.toMatch(/SCAN|TEMP B-TREE/);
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
