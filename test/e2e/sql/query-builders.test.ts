/** Tests Kysely on a cluster, and transactions that are controlled by SQL statements. */

import { type Generated, Kysely, Migrator, sql } from "kysely";
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import { SqlConnection } from "../../../src/client/adapter/sql-connection.ts";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  db = cluster.connect();
});
afterAll(() => cluster.stop());

const failure = new Error("changed my mind");

describe("Kysely", () => {
  interface Tables {
    shelf: { id: Generated<number>; name: string };
    book: { id: Generated<number>; title: string; shelf: number | null };
  }

  let kysely: Kysely<Tables>;
  const titles = async () => {
    const books = await kysely.selectFrom("book").select("title").orderBy("id").execute();
    return books.map(({ title }) => title);
  };

  beforeAll(async () => {
    kysely = new Kysely<Tables>({ dialect: new BalsaDialect({ database: db }) });
    const { schema } = kysely;
    await schema
      .createTable("shelf")
      .addColumn("id", "integer", (column) => column.primaryKey().autoIncrement())
      .addColumn("name", "text", (column) => column.notNull().unique())
      .execute();
    await schema
      .createTable("book")
      .addColumn("id", "integer", (column) => column.primaryKey())
      .addColumn("title", "text", (column) => column.notNull())
      .addColumn("shelf", "integer", (column) => column.references("shelf.id"))
      .execute();
  });
  beforeEach(() => db.exec("DELETE FROM book; DELETE FROM shelf; DELETE FROM sqlite_sequence"));

  it("a transaction left open by a raw BEGIN is rolled back when Kysely releases its connection", async () => {
    const leftOpen = kysely.connection().execute(async (connection) => {
      await sql`BEGIN`.execute(connection);
      await connection.insertInto("shelf").values({ name: "forgotten" }).execute();
    });
    await expect(leftOpen).rejects.toMatchObject({ code: "REFUSED" });
    // If the transaction were still open, this write would block until its idle timeout.
    await db.with({ deadlineMs: 3_000 }).prepare("INSERT INTO shelf (name) VALUES ('next')").run();
    expect(await kysely.selectFrom("shelf").select("name").execute()).toEqual([{ name: "next" }]);
  });

  it("a Kysely write that was not awaited does not take effect after a rollback", async () => {
    const late: unknown[] = [];
    const failed = kysely.transaction().execute(async (trx) => {
      for (const name of ["a", "b", "c"]) {
        const insert = trx.insertInto("shelf").values({ name }).execute();
        late.push(insert.catch(() => undefined));
      }
      throw failure;
    });
    await expect(failed).rejects.toBe(failure);
    await Promise.all(late);
    expect(await kysely.selectFrom("shelf").selectAll().execute()).toEqual([]);
  });

  it("Kysely can insert, select, update, join and delete rows", async () => {
    const { insertId } = await kysely
      .insertInto("shelf")
      .values({ name: "top" })
      .executeTakeFirstOrThrow();
    expect(insertId).toBe(1n);
    const books = ["b", "a"].map((title) => ({ title, shelf: 1 }));
    const ids = await kysely.insertInto("book").values(books).returning("id").execute();
    expect(ids).toEqual([{ id: 1 }, { id: 2 }]);
    await kysely.updateTable("book").set({ title: "c" }).where("id", "=", 1).execute();
    const joined = kysely.selectFrom("book").innerJoin("shelf", "shelf.id", "book.shelf");
    const rows = await joined.select(["title", "shelf.name as on"]).orderBy("title").execute();
    expect(rows).toEqual([
      { title: "a", on: "top" },
      { title: "c", on: "top" },
    ]);
    const gone = await kysely.deleteFrom("book").where("title", "=", "a").executeTakeFirst();
    expect(gone.numDeletedRows).toBe(1n);
  });

  it("Kysely rolls back a transaction that throws, and can roll back to a savepoint", async () => {
    const add = (on: Pick<Kysely<Tables>, "insertInto">, title: string) =>
      on.insertInto("book").values({ title }).execute();
    const failed = kysely.transaction().execute(async (trx) => {
      await add(trx, "lost");
      throw failure;
    });
    await expect(failed).rejects.toBe(failure);
    const trx = await kysely.startTransaction().execute();
    await add(trx, "kept");
    const inner = await trx.savepoint("before").execute();
    await add(inner, "undone");
    await inner.rollbackToSavepoint("before").execute();
    await trx.commit().execute();
    expect(await titles()).toEqual(["kept"]);
  });

  it("Kysely reports why a commit failed", async () => {
    await db.exec("CREATE TABLE loan (book REFERENCES book DEFERRABLE INITIALLY DEFERRED)");
    const failed = kysely.transaction().execute((trx) => {
      return sql`INSERT INTO loan VALUES (7)`.execute(trx);
    });
    await expect(failed).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" });
    await db.exec("DROP TABLE loan");
  });

  it("Kysely streams rows in chunks", async () => {
    const books = Array.from({ length: 25 }, (_, at) => ({ title: `${at}` }));
    await kysely.insertInto("book").values(books).execute();
    const found: string[] = [];
    for await (const { title } of kysely
      .selectFrom("book")
      .select("title")
      .orderBy("id")
      .stream(10)) {
      found.push(title);
    }
    expect(found).toEqual(books.map(({ title }) => title));
  });

  it("Kysely migrations run once when ten clients start them concurrently", async () => {
    const provider = {
      getMigrations: async () => ({
        one: {
          up: async (on: Kysely<unknown>) => void (await sql`CREATE TABLE log (n)`.execute(on)),
        },
        two: {
          up: async (on: Kysely<unknown>) =>
            void (await sql`INSERT INTO log VALUES (1)`.execute(on)),
        },
      }),
    };
    const results = await Promise.all(
      Array.from({ length: 10 }, () => {
        const own = new Kysely<unknown>({
          dialect: new BalsaDialect({ database: cluster.connect() }),
        });
        return new Migrator({ db: own, provider }).migrateToLatest();
      }),
    );
    expect(results.map(({ error }) => error)).toEqual(new Array(10).fill(undefined));
    expect(await db.prepare("SELECT count(*) AS n FROM log").get()).toEqual({ n: 1 });
    await db.exec("DROP TABLE log; DROP TABLE kysely_migration; DROP TABLE kysely_migration_lock");
  });

  it("Kysely lists the user's tables but not Balsa's internal tables", async () => {
    const tables = await kysely.introspection.getTables();
    expect(tables.map(({ name }) => name)).toEqual(["book", "shelf"]);
  });
});

it("a transaction with foreign keys off can rebuild a table and preserve its child rows", async () => {
  const other = cluster.connect();
  await other.exec(`
    CREATE TABLE port (id INTEGER PRIMARY KEY, name);
    CREATE TABLE ship (port REFERENCES port(id) ON DELETE CASCADE);
    INSERT INTO port VALUES (1, 'Faro'), (2, 'Sines'); INSERT INTO ship VALUES (1), (2)`);
  const connection = new SqlConnection(db);
  await connection.query("PRAGMA foreign_keys = OFF");
  await connection.query("BEGIN TRANSACTION");
  // Another client's write waits for the transaction, and then runs with foreign keys on.
  const waiting = other.prepare("DELETE FROM port WHERE name = 'Sines'").run();
  for (const sql of [
    "CREATE TABLE temporary_port (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
    "INSERT INTO temporary_port SELECT id, name FROM port",
    "DROP TABLE port",
    "ALTER TABLE temporary_port RENAME TO port",
    "COMMIT",
    "PRAGMA foreign_keys = ON",
  ]) {
    await connection.query(sql);
  }
  await waiting;
  expect((await connection.queryRaw("SELECT port FROM ship")).rows).toEqual([[1]]);
  const orphan = connection.query("INSERT INTO ship VALUES (2)");
  await expect(orphan).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" });
});
