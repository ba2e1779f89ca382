/** Tests Knex on a cluster. */

import knex, { type Knex } from "knex";
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";

let cluster: TestCluster;
let k: Knex;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  k = knex({ client: knexClient(cluster.connect()) });
});
afterAll(() => cluster.stop());

beforeEach(async () => {
  const db = cluster.connect();
  const tables = await db
    .prepare<{ name: string }>(
      "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'",
    )
    .all();
  const drops = tables.map(({ name }) => `DROP TABLE "${name}";`);
  if (drops.length > 0) await db.exec(`PRAGMA foreign_keys = OFF; ${drops.join("")}`);
  await k.schema.createTable("shelf", (table) => {
    table.increments("id");
    table.string("name").notNullable().unique();
    table.string("color");
  });
  await k.schema.createTable("book", (table) => {
    table.increments("id");
    table.string("title");
    table.integer("shelf").references("shelf.id").onDelete("CASCADE");
    table.datetime("bought");
  });
});

const failure = new Error("changed my mind");
const titles = (): Promise<string[]> => k("book").orderBy("id").pluck("title");

describe("queries", () => {
  it("Knex can insert, select, update, join and delete rows", async () => {
    expect(await k("shelf").insert({ name: "top" })).toEqual([1]);
    const bought = new Date(86_400_000);
    const books = [{ title: "b", shelf: 1, bought }, { title: "a" }];
    expect(await k("book").insert(books, ["id", "title"])).toEqual([
      { id: 1, title: "b" },
      { id: 2, title: "a" },
    ]);
    expect(await k("book").where({ id: 1 }).update({ title: "c" })).toBe(1);
    expect(await k("book").where({ id: 2 }).update({ title: "d" }, "title")).toEqual([
      { title: "d" },
    ]);
    const joined = k("book").join("shelf", "shelf.id", "book.shelf");
    expect(await joined.first("title", "name", "bought")).toEqual({
      title: "c",
      name: "top",
      bought: 86_400_000,
    });
    expect(await k("book").where({ title: "d" }).del()).toBe(1);
    expect(await k.raw("SELECT count(*) AS n FROM book WHERE id = ?", [1])).toEqual([{ n: 1 }]);
    const again = k("shelf").insert({ name: "top" });
    await expect(again).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_UNIQUE" });
  });

  it("Knex streams rows, and an error ends the stream", async () => {
    const names = Array.from({ length: 250 }, (_, at) => ({ title: `${at}` }));
    await k.batchInsert("book", names, 100);
    const found: string[] = [];
    for await (const { title } of k("book").orderBy("id").stream()) found.push(title);
    expect(found).toEqual(names.map(({ title }) => title));
    const failing = async () => {
      for await (const _ of k("missing").stream()) expect.unreachable();
    };
    await expect(failing()).rejects.toMatchObject({ code: "SQLITE_ERROR" });
  });

  it("Knex refuses a raw BEGIN and options that have no effect", async () => {
    for (const sql of ["BEGIN", "SAVEPOINT a"]) {
      await expect(k.raw(sql)).rejects.toMatchObject({ code: "REFUSED" });
    }
    const client = knexClient(cluster.connect());
    expect(() => knex({ client, connection: { filename: "x.db" } })).toThrow('"connection"');
    expect(() => knex({ client, pool: { max: 5 } })).toThrow('"pool"');
  });
});

describe("transactions", () => {
  const add = (on: Knex, title: string) => on("book").insert({ title });

  it("Knex rolls back a transaction that throws, whether or not it is nested", async () => {
    const failed = k.transaction(async (trx) => {
      await add(trx, "lost");
      throw failure;
    });
    await expect(failed).rejects.toBe(failure);
    await k.transaction(async (trx) => {
      await add(trx, "kept");
      const nested = trx.transaction(async (inner) => {
        await add(inner, "undone");
        throw failure;
      });
      await expect(nested).rejects.toBe(failure);
    });
    const trx = await k.transaction();
    await add(trx, "also kept");
    await trx.commit();
    expect(await titles()).toEqual(["kept", "also kept"]);
  });

  it("a write that was not awaited does not survive the rollback of its Knex transaction", async () => {
    for (const turns of [0, 1, 2, 5, 20]) {
      const trx = await k.transaction();
      const insert = trx("book")
        .insert({ title: `after ${turns}` })
        .then(String, String);
      for (let turn = 0; turn < turns; turn += 1) await null;
      await trx.rollback();
      await insert;
    }
    expect(await titles()).toEqual([]);
  });

  it("a query that bypasses the open Knex transaction fails immediately instead of waiting for it", async () => {
    for (const wrong of [
      () => add(k, "outside"),
      () => k.transaction((other) => add(other, "outside")),
    ]) {
      const failed = k.transaction(async (trx) => {
        await add(trx, "inside");
        await wrong();
      });
      await expect(failed).rejects.toMatchObject({ code: "NESTED_CALL" });
    }
    expect(await titles()).toEqual([]);
  });

  it("Knex's commit() rejects if the commit fails", async () => {
    const trx = await k.transaction();
    await add(trx, "lost");
    await trx.raw("INSERT OR ROLLBACK INTO book (rowid) SELECT rowid FROM book").catch(() => {});
    await expect(trx.commit()).rejects.toMatchObject({ code: "TRANSACTION_ABORTED" });
    expect(await titles()).toEqual([]);
    const failed = k.transaction((other) => other("book").insert({ title: "orphan", shelf: 9 }));
    await expect(failed).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" });
  });

  it("a read-only Knex transaction does not block other writes", async () => {
    const trx = await k.transaction({ readOnly: true });
    expect(await trx("book").pluck("title")).toEqual([]);
    await add(k, "meanwhile");
    expect(await trx("book").pluck("title")).toEqual([]);
    await expect(add(trx, "refused")).rejects.toMatchObject({ code: "REFUSED" });
    await trx.rollback();
    expect(await titles()).toEqual(["meanwhile"]);
  });
});

describe("schema changes", () => {
  const kept = [{ title: "a", shelf: 1 }];
  const books = () => k("book").select("title", "shelf");
  const orphan = () => expect(k("book").insert({ shelf: 99 })).rejects.toThrow("FOREIGN KEY");

  beforeEach(async () => {
    await k("shelf").insert({ name: "top", color: "red" });
    await k("book").insert({ title: "a", shelf: 1 });
  });

  it("Knex rebuilds a table and preserves the rows that reference it", async () => {
    await k.schema.alterTable("shelf", (table) => {
      table.dropColumn("color");
    });
    await orphan();
    await k.schema.alterTable("shelf", (table) => {
      table.setNullable("name");
    });
    await orphan();
    expect(await k("shelf")).toEqual([{ id: 1, name: "top" }]);
    expect(await books()).toEqual(kept);
    const { name } = await k("shelf").columnInfo();
    expect(name).toMatchObject({ nullable: true });
  });

  it("Knex rebuilds a table in a transaction and preserves the rows that reference it", async () => {
    const change = (trx: Knex) =>
      trx.schema.alterTable("shelf", (table) => {
        table.dropColumn("color");
      });
    await k.transaction(change);
    expect(await k("shelf").columnInfo()).not.toHaveProperty("color");
    expect(await books()).toEqual(kept);
  });

  const migrations: { readonly [name: string]: Knex.Migration } = {
    one: {
      up: async (trx) => {
        await trx.schema.alterTable("shelf", (table) => {
          table.dropColumn("color");
        });
        await trx("book").insert({ title: "once" });
      },
      down: (trx) =>
        trx.schema.alterTable("shelf", (table) => {
          table.dropColumn("name");
        }),
    },
  };
  const migrationSource: Knex.MigrationSource<string> = {
    getMigrations: async () => Object.keys(migrations),
    getMigrationName: (name) => name,
    getMigration: async (name) => migrations[name]!,
  };

  it("Knex migrations run once and preserve referencing rows, both when applied and when rolled back", async () => {
    // Knex creates its tables without a lock.
    await k.migrate.list({ migrationSource });
    const runs = Array.from({ length: 5 }, async () => {
      const own = knex({ client: knexClient(cluster.connect()) });
      const [, done] = await own.migrate.latest({ migrationSource });
      await own.destroy();
      return done;
    });
    expect((await Promise.all(runs)).flat()).toEqual(["one"]);
    expect(await books()).toEqual([...kept, { title: "once", shelf: null }]);
    await k.migrate.rollback({ migrationSource });
    expect(await k("shelf")).toEqual([{ id: 1 }]);
    expect(await titles()).toEqual(["a", "once"]);
  });
});

it("Knex's destroy() closes the client", async () => {
  const db = cluster.connect();
  const own = knex({ client: knexClient(db) });
  await own.raw("SELECT 1");
  await own.destroy();
  await expect(db.ready()).rejects.toMatchObject({ code: "CLOSED" });
  await expect(own.raw("SELECT 1")).rejects.toMatchObject({ code: "CLOSED" });
});
