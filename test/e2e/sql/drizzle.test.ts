/** Tests the `balsa/drizzle` driver on a cluster. */

import { asc, count, DrizzleQueryError, eq, relations, sql } from "drizzle-orm";
import { blob, integer, real, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { afterAll, beforeAll, beforeEach, expect, expectTypeOf, test } from "vitest";
import type { Database, RunResult } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { type DrizzleDatabase, drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";

const crew = sqliteTable("crew", {
  id: integer("id").primaryKey({ autoIncrement: true }),
  name: text("name").notNull().unique(),
});
const task = sqliteTable("task", {
  id: integer("id").primaryKey(),
  name: text("name").notNull(),
  crew: integer("crew").references(() => crew.id),
});
const sample = sqliteTable("sample", {
  when: integer("when", { mode: "timestamp" }),
  whenMs: integer("when_ms", { mode: "timestamp_ms" }),
  isGood: integer("is_good", { mode: "boolean" }),
  json: text("json", { mode: "json" }),
  bytes: blob("bytes", { mode: "buffer" }),
  big: blob("big", { mode: "bigint" }),
  jsonBytes: blob("json_bytes", { mode: "json" }),
  ratio: real("ratio"),
});
const schema = {
  crew,
  task,
  ofCrew: relations(crew, ({ many }) => ({ tasks: many(task) })),
  ofTask: relations(task, ({ one }) => ({
    by: one(crew, { fields: [task.crew], references: [crew.id] }),
  })),
};
const failure = new Error("changed my mind");

let cluster: TestCluster;
let db: Database;
let orm: DrizzleDatabase<typeof schema>;
const names = async () => (await orm.select().from(crew).orderBy(crew.id)).map(({ name }) => name);

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  db = cluster.connect();
  orm = drizzle(db, { schema });
  await db.exec(`
    CREATE TABLE crew (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE);
    CREATE TABLE task (id INTEGER PRIMARY KEY, name TEXT NOT NULL, crew INTEGER REFERENCES crew(id));
    CREATE TABLE sample ("when" INTEGER, when_ms INTEGER, is_good INTEGER, json TEXT, bytes BLOB, big BLOB,
      json_bytes BLOB, ratio REAL)`);
});
beforeEach(() =>
  db.exec("DELETE FROM task; DELETE FROM crew; DELETE FROM sqlite_sequence; DELETE FROM sample"),
);
afterAll(() => cluster.stop());

test("Drizzle can insert, select, update, join and delete rows", async () => {
  expect(await orm.insert(crew).values({ name: "Ada" }).returning()).toEqual([
    { id: 1, name: "Ada" },
  ]);
  const added = await orm.insert(task).values({ id: 7, name: "sails", crew: 1 });
  expectTypeOf(added).toEqualTypeOf<RunResult>();
  expect(added).toEqual({ changes: 1, lastInsertRowid: 7, index: expect.any(Number) });
  await orm.update(crew).set({ name: "Eva" }).where(eq(crew.id, 1));
  // Both tables have the columns id and name.
  const joined = await orm.select().from(task).innerJoin(crew, eq(task.crew, crew.id));
  expect(joined).toEqual([
    { task: { id: 7, name: "sails", crew: 1 }, crew: { id: 1, name: "Eva" } },
  ]);
  expect(await orm.query.crew.findFirst({ with: { tasks: true } })).toEqual({
    ...{ id: 1, name: "Eva", tasks: [{ id: 7, name: "sails", crew: 1 }] },
  });
  expect(await orm.query.task.findMany({ columns: { id: true }, with: { by: true } })).toEqual([
    { id: 7, by: { id: 1, name: "Eva" } },
  ]);
  expect(await orm.$count(task)).toBe(1);
  await orm.delete(task).where(eq(task.id, 7));
  expect(await orm.select().from(task)).toEqual([]);
  expect(await orm.select().from(task).get()).toBeUndefined();
});

test("Drizzle reads back the values it wrote in every column mode", async () => {
  const row = {
    when: new Date(86_400_000),
    whenMs: new Date(86_400_001),
    isGood: true,
    json: { list: [1, null] },
    bytes: Buffer.from([0, 255]),
    big: 2n ** 70n,
    jsonBytes: ["ä"],
    ratio: 0.5,
  };
  // Drizzle receives timestamps as numbers, regardless of the client's integer mode.
  for (const integers of ["auto", "bigint"] as const) {
    const own = drizzle(db.with({ integers, raw: true }));
    const [inserted] = await own.insert(sample).values(row).returning();
    expect(inserted).toEqual(row);
    const [[first] = []] = await own.batch([own.select().from(sample)]);
    expect(first).toEqual(row);
  }
});

test("for raw SQL, Drizzle's all() and get() return objects, values() returns arrays, and run() returns changes", async () => {
  const changes = await orm.run(sql`INSERT INTO crew (name) VALUES (${"Ada"}), ('Eva')`);
  expect(changes).toMatchObject({ changes: 2, lastInsertRowid: 2 });
  const query = sql`SELECT id, name FROM crew ORDER BY id`;
  const rows = [
    { id: 1, name: "Ada" },
    { id: 2, name: "Eva" },
  ];
  expect(await orm.all(query)).toEqual(rows);
  expect(await orm.get(query)).toEqual(rows[0]);
  expect(await orm.values(query)).toEqual([
    [1, "Ada"],
    [2, "Eva"],
  ]);
  const both = [orm.all(query), orm.get(query), orm.values(query)] as const;
  expect(await orm.batch(both)).toEqual(await Promise.all(both));
});

test("a Drizzle prepared statement can be run repeatedly with different values", async () => {
  await orm.insert(crew).values([{ name: "Ada" }, { name: "Eva" }]);
  const byName = orm
    .select()
    .from(crew)
    .where(eq(crew.name, sql.placeholder("name")))
    .prepare();
  expect(await byName.get({ name: "Eva" })).toEqual({ id: 2, name: "Eva" });
  expect(await byName.all({ name: "Ada" })).toEqual([{ id: 1, name: "Ada" }]);
});

test("a Drizzle batch returns a result for each query, and is rolled back if any query fails", async () => {
  const [inserted, returned, found, first] = await orm.batch([
    orm.insert(crew).values({ name: "Ada" }),
    orm.insert(crew).values({ name: "Eva" }).returning({ id: crew.id }),
    orm.select({ n: count() }).from(crew),
    orm.query.crew.findFirst({ orderBy: asc(crew.id) }),
  ]);
  expect(inserted.changes).toBe(1);
  expect([returned, found, first]).toEqual([[{ id: 2 }], [{ n: 2 }], { id: 1, name: "Ada" }]);
  const failed = orm.batch([
    orm.insert(crew).values({ name: "Ida" }),
    orm.insert(crew).values({ name: "Ada" }),
  ]);
  await expect(failed).rejects.toMatchObject({
    params: ["Ada"],
    cause: { code: "SQLITE_CONSTRAINT_UNIQUE" },
  });
  expect(await names()).toEqual(["Ada", "Eva"]);
});

test("a failed Drizzle query has SQLite's extended code in its cause", async () => {
  const orphan = orm.insert(task).values({ name: "sails", crew: 9 });
  const error = await orphan.then(
    () => null,
    (reason: unknown) => reason,
  );
  expect(error).toBeInstanceOf(DrizzleQueryError);
  expect(error).toMatchObject({ cause: { code: "SQLITE_CONSTRAINT_FOREIGNKEY" } });
});

test("Drizzle rolls back a transaction that throws, whether or not it is nested", async () => {
  const failed = orm.transaction(async (tx) => {
    await tx.insert(crew).values({ name: "lost" });
    expect(await tx.$count(crew)).toBe(1);
    throw failure;
  });
  await expect(failed).rejects.toBe(failure);
  const result = await orm.transaction(
    async (tx) => {
      await tx.insert(crew).values({ name: "kept" });
      const nested = tx.transaction(async (inner) => {
        await inner.insert(crew).values({ name: "undone" });
        inner.rollback();
      });
      await expect(nested).rejects.toThrow("Rollback");
      return tx.transaction(async (inner) => inner.query.crew.findMany());
    },
    { behavior: "immediate" },
  );
  expect(result).toEqual([{ id: expect.any(Number), name: "kept" }]);
  expect(await names()).toEqual(["kept"]);
});

test("two concurrent Drizzle transactions do not see each other's uncommitted changes", async () => {
  const add = (name: string) =>
    orm.transaction(async (tx) => {
      const before = await tx.$count(crew);
      await tx.insert(crew).values({ name });
      return [before, await tx.$count(crew)];
    });
  expect((await Promise.all([add("Ada"), add("Eva")])).sort()).toEqual([
    [0, 1],
    [1, 2],
  ]);
});

test("Drizzle writes fail immediately if they bypass the open transaction or use one that has ended", async () => {
  let late: () => PromiseLike<unknown> = async () => {};
  await orm.transaction(async (tx) => {
    late = () => tx.insert(crew).values({ name: "late" });
    const beside = orm.insert(crew).values({ name: "beside" });
    await expect(beside).rejects.toMatchObject({ cause: { code: "NESTED_CALL" } });
    const batch = orm.batch([orm.insert(crew).values({ name: "beside" })]);
    await expect(batch).rejects.toMatchObject({ cause: { code: "NESTED_CALL" } });
    await expect(orm.transaction(async () => {})).rejects.toMatchObject({ code: "NESTED_CALL" });
  });
  await expect(late()).rejects.toMatchObject({ cause: { message: /the transaction has ended/ } });
  expect(await names()).toEqual([]);
});
