/**
 * Drizzle and Kysely as a service uses them: with live queries, and with an instance for each
 * customer's database.
 */

import { eq, relations, sql } from "drizzle-orm";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import {
  CamelCasePlugin,
  Kysely,
  sql as kyselySql,
  Migrator,
  ParseJSONResultsPlugin,
} from "kysely";
import { afterAll, beforeAll, beforeEach, expect, expectTypeOf, test } from "vitest";
import {
  type Database,
  findDatabaseError,
  type OrmWatchOptions,
  type OrmWatchResult,
  SqlError,
} from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle, watch } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { BalsaDialect, watch as watchKysely } from "../../../src/toolkit/adapters/kysely/index.ts";
import { migrate } from "../../../src/toolkit/migrate/index.ts";

const ticket = sqliteTable("ticket", {
  id: integer().primaryKey(),
  dueAt: integer({ mode: "timestamp" }),
  tags: text({ mode: "json" }).$type<string[]>(),
});
const note = sqliteTable("note", { id: integer().primaryKey(), ticketId: integer() });
const schema = {
  ticket,
  note,
  ofTicket: relations(ticket, ({ many }) => ({ notes: many(note) })),
  ofNote: relations(note, ({ one }) => ({
    on: one(ticket, { fields: [note.ticketId], references: [ticket.id] }),
  })),
};

let cluster: TestCluster;
let db: Database;
const orm = (client = db) => drizzle({ client, schema, casing: "snake_case" });
const kysely = (database = db) =>
  new Kysely<{ ticket: { id: number; dueAt: number; tags: string[] } }>({
    dialect: new BalsaDialect({ database }),
    plugins: [new CamelCasePlugin()],
  });

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  db = cluster.connect().database("acme");
  await db.databases.create("acme");
  await db.exec(
    "CREATE TABLE ticket (id INTEGER PRIMARY KEY, due_at, tags); CREATE TABLE note (id INTEGER PRIMARY KEY, ticket_id)",
  );
});
beforeEach(() => db.exec("DELETE FROM ticket; DELETE FROM note"));
afterAll(() => cluster.stop());

/**
 * Compares a watch with executing its query, before and after a write, and returns the last rows.
 */
async function follow<T>(
  live: AsyncIterableIterator<OrmWatchResult<T>>,
  execute: () => PromiseLike<unknown>,
): Promise<T> {
  await db.exec("DELETE FROM ticket; DELETE FROM note");
  expect((await live.next()).value.rows).toStrictEqual(await execute());
  const next = live.next();
  const { index } = await db.exec(
    `INSERT INTO ticket VALUES (1, 60, '["a"]'), (2, 1, '[]'); INSERT INTO note VALUES (7, 1)`,
  );
  const { value } = await next;
  expect(value.rows).toStrictEqual(await execute());
  expect(value.index).toBeGreaterThanOrEqual(index);
  await live.return?.();
  return value.rows;
}

test("a watched Drizzle query yields what awaiting it returns", async () => {
  const related = orm().query.ticket.findMany({ with: { notes: true }, where: eq(ticket.id, 1) });
  const rows = await follow(watch(related), () => related);
  expectTypeOf(rows).toEqualTypeOf(await related);
  expect(rows).toEqual([
    { id: 1, dueAt: new Date(60_000), tags: ["a"], notes: [{ id: 7, ticketId: 1 }] },
  ]);
  for (const query of [
    orm().select().from(ticket).leftJoin(note, eq(note.ticketId, ticket.id)),
    orm().query.ticket.findFirst(),
    orm().$count(ticket),
    orm().all(sql`SELECT *, 1 << 60 AS large FROM ticket`),
  ])
    await follow(watch(query), () => query);
});

test("a watched Kysely query yields what executing it returns, after the plugins of the instance and the query", async () => {
  const query = kysely()
    .selectFrom("ticket")
    .select(["dueAt", "tags"])
    .where("dueAt", ">", 1)
    .withPlugin(new ParseJSONResultsPlugin());
  const rows = await follow(watchKysely(query), () => query.execute());
  expectTypeOf(rows).toEqualTypeOf<{ dueAt: number; tags: string[] }[]>();
  expect(rows).toEqual([{ dueAt: 60, tags: ["a"] }]);
  const raw = kysely()
    .selectFrom(kyselySql<{ id: number }>`(SELECT id << 60 AS id FROM ticket)`.as("found"))
    .selectAll();
  expectTypeOf(await follow(watchKysely(raw), () => raw.execute())).toEqualTypeOf<
    { id: number }[]
  >();
});

test.for<[string, (on: Database, options?: OrmWatchOptions) => AsyncIterableIterator<unknown>]>([
  ["Drizzle", (on, options) => watch(orm(on).$count(ticket), options)],
  ["Kysely", (on, options) => watchKysely(kysely(on).selectFrom("ticket").selectAll(), options)],
])("a pending %s watch ends with return(), its signal or its client", async ([, open]) => {
  for (const hasResult of [false, true]) {
    const stop = new AbortController();
    const [returned, aborted] = [open(db), open(db, { signal: stop.signal })];
    if (hasResult) await Promise.all([returned.next(), aborted.next()]);
    const ends = Promise.allSettled([returned.next(), aborted.next(), returned.return?.()]);
    stop.abort();
    const done = { value: { done: true } };
    expect(await ends).toMatchObject([
      done,
      { reason: { name: "BalsaError", code: "CANCELLED" } },
      done,
    ]);
  }
  const own = cluster.connect({ database: "acme" });
  const live = open(own);
  await live.next();
  const next = live.next();
  await own.close();
  expect(await next).toMatchObject({ done: true });
  await expect(open(db.database("missing")).next()).rejects.toMatchObject({
    code: "NO_SUCH_DATABASE",
  });
});

test("writes, queries of a transaction, promises and changed queries cannot be watched", async () => {
  const fails = (live: AsyncIterator<unknown>, code = "REFUSED") =>
    expect(live.next()).rejects.toMatchObject({ code });
  await fails(watch(orm().insert(note).values({})));
  await fails(watch(orm().insert(note).values({}).returning()));
  await fails(watchKysely(kysely().deleteFrom("ticket")));
  await orm().transaction((tx) => fails(watch(tx.select().from(note))));
  await kysely()
    .transaction()
    .execute((trx) => fails(watchKysely(trx.selectFrom("ticket").selectAll())));
  await fails(watch(orm().select().from(note).all()), "INVALID_ARGUMENT");
  const query = orm().select().from(note);
  const live = watch(query);
  expect((await live.next()).value.rows).toEqual([]);
  void query.leftJoin(ticket, eq(note.ticketId, ticket.id));
  await orm().insert(note).values({});
  await fails(live, "INVALID_ARGUMENT");
});

test("findDatabaseError finds the same error with and without an ORM", async () => {
  const twice = "INSERT INTO note (id) VALUES (1), (1)";
  for (const run of [
    () => db.exec(twice),
    () => orm().run(twice),
    () => kyselySql.raw(twice).execute(kysely()),
  ]) {
    const found = await run().then(() => null, findDatabaseError);
    expect(found).toBeInstanceOf(SqlError);
    expect(found?.code).toBe("SQLITE_CONSTRAINT_PRIMARYKEY");
  }
  const cycle = new Error("mine");
  cycle.cause = cycle;
  expect([cycle, null, "text"].map(findDatabaseError)).toEqual([null, null, null]);
});

test("Drizzle and Kysely bind a boolean as 0 or 1", async () => {
  expect(await orm().values(sql`SELECT ${true}, ${false}`)).toEqual([[1, 0]]);
  expect((await kyselySql`SELECT ${true} AS a`.execute(kysely())).rows).toEqual([{ a: 1 }]);
});

test("migrate explains what to pass instead of an ORM", async () => {
  for (const wrong of [orm(), kysely()])
    await expect(migrate(wrong as never, "drizzle")).rejects.toThrow("orm.$client");
});

test("Kysely's Migrator runs once in each customer's database, even if two instances start at once", async () => {
  await db.databases.create("bolt");
  const up = (on: Kysely<unknown>) =>
    on.schema.createTable("added").addColumn("a", "text").execute();
  const provider = { getMigrations: async () => ({ first: { up } }) };
  const runs = await Promise.all(
    ["acme", "bolt", "acme", "bolt"].map((name) =>
      new Migrator({ db: kysely(db.database(name)), provider }).migrateToLatest(),
    ),
  );
  expect(runs.flatMap(({ error, results }) => error ?? results)).toMatchObject([
    { status: "Success" },
    { status: "Success" },
  ]);
});
