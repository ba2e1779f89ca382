/**
 * The unmodified libSQL client, Drizzle with its libSQL driver, and Turso's serverless client,
 * against a three-node cluster.
 */

import { type Client, createClient } from "@libsql/client";
import { type Connection, connect } from "@tursodatabase/serverless";
import { count, eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/libsql";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { clusterFetch } from "../../../src/libsql/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

let cluster: TestCluster;
/** A client connected to a follower. */
let client: Client;
/** A client connected to the leader. */
let other: Client;
let followerUrl: string;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
});
afterAll(() => cluster?.stop());
beforeEach(async () => {
  const leader = await cluster.ready();
  followerUrl = `http://${cluster.node((leader.id % 3) + 1).endpoint}`;
  client = createClient({ url: followerUrl });
  other = createClient({ url: `http://${leader.endpoint}` });
  await client.executeMultiple(`
    DROP TABLE IF EXISTS book;
    DROP TABLE IF EXISTS author;
    CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
    CREATE TABLE book (id INTEGER PRIMARY KEY, author REFERENCES author ON DELETE CASCADE, title)`);
});

const countOf = async (table: string): Promise<unknown> => {
  return (await other.execute(`SELECT count(*) FROM ${table}`)).rows[0]?.[0];
};

describe("statements", () => {
  test("values of all types survive a round trip", async () => {
    const values = [null, 1.5, -7, 2n ** 40n, 'Zoë\n"', new Uint8Array([0, 255])];
    const { rows } = await client.execute({ sql: "SELECT ?, ?, ?, ?, ?, ?", args: values });
    const [row] = rows;
    const blob = new Uint8Array([0, 255]).buffer;
    expect([...Array(6).keys()].map((at) => row?.[at])).toEqual([
      null,
      1.5,
      -7,
      2 ** 40,
      'Zoë\n"',
      blob,
    ]);
  });

  test("named parameters work, and a number binds as REAL, as with a local file", async () => {
    const sql = "SELECT :a AS a, typeof($b) AS b, @c AS c";
    const { rows, columns } = await client.execute({ sql, args: { a: 1, b: 2, c: "three" } });
    expect(columns).toEqual(["a", "b", "c"]);
    expect(rows[0]).toMatchObject({ a: 1, b: "real", c: "three" });
  });

  test("integers beyond 2^53 are exact if the client asks for bigint", async () => {
    const exact = createClient({ url: `http://${cluster.endpoints[0]}`, intMode: "bigint" });
    const { rows } = await exact.execute("SELECT 9223372036854775807");
    expect(rows[0]?.[0]).toBe(2n ** 63n - 1n);
    exact.close();
  });

  test("infinite numbers are returned unchanged", async () => {
    const { rows } = await client.execute(
      'SELECT 9e999 AS a, -9e999 AS b, \'"type":"float"\' AS c',
    );
    expect(rows[0]).toMatchObject({ a: Infinity, b: -Infinity, c: '"type":"float"' });
  });

  test("a write returns its change count and rowid, and is immediately visible on every node", async () => {
    const { rowsAffected, lastInsertRowid } = await client.execute(
      "INSERT INTO author (name) VALUES ('Ada'), ('Eva')",
    );
    expect({ rowsAffected, lastInsertRowid }).toEqual({ rowsAffected: 2, lastInsertRowid: 2n });
    expect(await countOf("author")).toBe(2);
  });

  test("errors have SQLite's extended code and message", async () => {
    const insert = () => client.execute("INSERT INTO author (name) VALUES ('Ada')");
    await insert();
    await expect(insert()).rejects.toMatchObject({
      code: "SQLITE_CONSTRAINT_UNIQUE",
      message: "SQLITE_CONSTRAINT_UNIQUE: UNIQUE constraint failed: author.name",
    });
    await expect(client.execute("SELEC 1")).rejects.toMatchObject({ code: "SQLITE_ERROR" });
  });

  test("executeMultiple stops at the first error and rolls back a transaction that it began", async () => {
    const insert = (name: string) => `INSERT INTO author (name) VALUES ('${name}');`;
    const text = `${insert("Ada")} BEGIN; ${insert("Eva")} COMMIT; BEGIN; ${insert("Mia")}`;
    await expect(client.executeMultiple(`${text} ${insert("Ada")} COMMIT;`)).rejects.toMatchObject({
      code: "SQLITE_CONSTRAINT_UNIQUE",
    });
    const { rows } = await other.execute("SELECT name FROM author ORDER BY id");
    expect(rows.map((row) => row["name"])).toEqual(["Ada", "Eva"]);
  });

  test("executeMultiple limits each statement and the HTTP body, rather than the script", async () => {
    const padding = (mib: number) => `/*${" ".repeat(mib * 2 ** 20)}*/`;
    const insert = (mib: number) => `INSERT INTO book ${padding(mib)} DEFAULT VALUES;`;
    await client.executeMultiple(`BEGIN; ${insert(0)} ${padding(7)} ${insert(1)} COMMIT`);
    await expect(client.executeMultiple(insert(0) + insert(7))).rejects.toThrow("statementBytes");
    await expect(client.executeMultiple(insert(6) + insert(6))).rejects.toThrow("httpBodyBytes");
    expect(await countOf("book")).toBe(2);
  });
});

describe("batches", () => {
  test("a drizzle-kit migration can change a column while the index on a parent key is temporarily dropped", async () => {
    const index = "CREATE UNIQUE INDEX tag_name ON tag (name)";
    await client.executeMultiple(`
      CREATE TABLE tag (name text, color text); ${index};
      CREATE TABLE tagged (tag REFERENCES tag (name) ON DELETE CASCADE);
      INSERT INTO tag VALUES ('a', 'red'); INSERT INTO tagged VALUES ('a')`);
    const change = `ALTER TABLE tag ALTER COLUMN "color" TO "color" text NOT NULL DEFAULT 'grey'`;
    await client.migrate(["DROP INDEX tag_name", change, index]);
    await client.execute("INSERT INTO tag (name) VALUES ('b')");
    const { rows, columnTypes } = await other.execute("SELECT color FROM tag");
    expect([rows, columnTypes]).toEqual([[{ color: "red" }, { color: "grey" }], ["TEXT"]]);
    expect(await countOf("tagged")).toBe(1);
  });

  test("a batch is atomic and returns a result for each statement", async () => {
    const sql = "INSERT INTO author (name) VALUES (?)";
    const results = await client.batch(
      [{ sql, args: ["Ada"] }, "SELECT name FROM author"],
      "write",
    );
    expect(results[1]?.rows[0]).toMatchObject({ name: "Ada" });
    const failed = client.batch(
      [{ sql, args: ["Eva"] }, { sql, args: ["Ada"] }, "SELECT 1"],
      "write",
    );
    await expect(failed).rejects.toMatchObject({
      statementIndex: 1,
      code: "SQLITE_CONSTRAINT_UNIQUE",
    });
    expect(await countOf("author")).toBe(1);
  });

  test("a batch of reads sees one snapshot, and cannot write", async () => {
    const results = await client.batch(["SELECT 1", "SELECT count(*) FROM author"], "read");
    expect(results.map(({ rows }) => rows[0]?.[0])).toEqual([1, 0]);
    const write = client.batch(["INSERT INTO author (name) VALUES ('Ada')", "SELECT 1"], "read");
    await expect(write).rejects.toMatchObject({ statementIndex: 0 });
    expect(await countOf("author")).toBe(0);
  });

  test("migrate rebuilds a table and keeps its child rows", async () => {
    await client.batch(
      ["INSERT INTO author VALUES (1, 'Ada')", "INSERT INTO book VALUES (1, 1, 'Notes')"],
      "write",
    );
    const rebuild = [
      "CREATE TABLE author_new (id INTEGER PRIMARY KEY, name TEXT, born INTEGER)",
      "INSERT INTO author_new (id, name) SELECT id, name FROM author",
      "DROP TABLE author",
      "ALTER TABLE author_new RENAME TO author",
    ];
    await client.migrate(rebuild);
    expect(await countOf("book")).toBe(1);
    const orphan = client.execute("INSERT INTO book (author) VALUES (2)");
    await expect(orphan).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" });
  });
});

describe("transactions", () => {
  test("a transaction's writes are visible only to itself, and other writes wait for it", async () => {
    const tx = await client.transaction("write");
    await tx.execute("INSERT INTO author (name) VALUES ('Ada')");
    const waiting = other.execute("INSERT INTO author (name) VALUES ('Eva')");
    expect(await countOf("author")).toBe(0);
    expect((await tx.execute("SELECT count(*) FROM author")).rows[0]?.[0]).toBe(1);
    await tx.commit();
    expect((await waiting).lastInsertRowid).toBe(2n);
  });

  test("a failed statement has no effect, and its transaction continues", async () => {
    const tx = await client.transaction("write");
    await tx.execute("INSERT INTO author VALUES (1, 'Ada')");
    const failed = tx.execute("INSERT INTO author VALUES (2, 'Eva'), (3, 'Ada')");
    await expect(failed).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_UNIQUE" });
    await tx.execute("INSERT INTO author VALUES (4, 'Mia')");
    await tx.commit();
    expect(await countOf("author")).toBe(2);
  });

  test("a rolled-back transaction has no effect", async () => {
    const tx = await client.transaction("write");
    await tx.batch([
      "INSERT INTO author VALUES (1, 'Ada')",
      "INSERT INTO author VALUES (2, 'Eva')",
    ]);
    await tx.rollback();
    expect(await countOf("author")).toBe(0);
  });

  test("a read transaction sees one snapshot and does not block writes", async () => {
    const tx = await client.transaction("read");
    const read = async () => (await tx.execute("SELECT count(*) FROM author")).rows[0]?.[0];
    expect(await read()).toBe(0);
    await other.execute("INSERT INTO author VALUES (1, 'Ada')");
    expect(await read()).toBe(0);
    await tx.commit();
  });

  test("an abandoned transaction is rolled back and rejects further statements", async () => {
    const tx = await client.transaction("write");
    await tx.execute("INSERT INTO author VALUES (1, 'lost')");
    await other.execute("INSERT INTO author VALUES (1, 'Ada')");
    const late = tx.execute("INSERT INTO author VALUES (2, 'late')");
    await expect(late).rejects.toMatchObject({ code: "TRANSACTION_TIMEOUT" });
    await expect(tx.execute("INSERT INTO author VALUES (2, 'late')")).rejects.toMatchObject({
      code: "TRANSACTION_ABORTED",
    });
    await tx.rollback();
    const { rows } = await other.execute("SELECT name FROM author");
    expect(rows.map((row) => row["name"])).toEqual(["Ada"]);
  });
});

describe("Drizzle", () => {
  const author = sqliteTable("author", {
    id: integer("id").primaryKey(),
    name: text("name").notNull(),
  });
  const failure = new Error("changed my mind");

  test("Drizzle creates, reads, updates and deletes rows, including in a batch", async () => {
    const db = drizzle(client);
    expect(await db.insert(author).values({ name: "Ada" }).returning()).toEqual([
      { id: 1, name: "Ada" },
    ]);
    await db.update(author).set({ name: "Eva" }).where(eq(author.id, 1));
    const [inserted, found] = await db.batch([
      db.insert(author).values({ id: 7, name: "Mia" }),
      db.select().from(author).orderBy(author.id),
    ]);
    expect(inserted.rowsAffected).toBe(1);
    expect(found).toEqual([
      { id: 1, name: "Eva" },
      { id: 7, name: "Mia" },
    ]);
    await db.delete(author);
    expect(await db.select({ n: count() }).from(author)).toEqual([{ n: 0 }]);
  });

  test("Drizzle rolls back a transaction that throws, whether or not it is nested", async () => {
    const db = drizzle(client);
    const failed = db.transaction(async (tx) => {
      await tx.insert(author).values({ name: "lost" });
      throw failure;
    });
    await expect(failed).rejects.toBe(failure);
    await db.transaction(async (tx) => {
      await tx.insert(author).values({ name: "kept" });
      const nested = tx.transaction(async (inner) => {
        await inner.insert(author).values({ name: "undone" });
        throw failure;
      });
      await expect(nested).rejects.toBe(failure);
    });
    expect((await db.select().from(author)).map(({ name }) => name)).toEqual(["kept"]);
  });
});

describe("@tursodatabase/serverless", () => {
  let db: Connection;

  beforeEach(async () => {
    db = connect({ url: followerUrl });
    await db.exec(
      "DROP TABLE IF EXISTS city; CREATE TABLE city (id INTEGER PRIMARY KEY, name TEXT UNIQUE)",
    );
  });

  const names = async () => {
    const rows = await db.all("SELECT name FROM city ORDER BY id");
    return rows.map((row: { name: string }) => row.name);
  };

  test("prepared statements write rows and read them back with their columns", async () => {
    const insert = await db.prepare("INSERT INTO city (name) VALUES (?)");
    expect(await insert.run(["Lisboa"])).toMatchObject({ changes: 1, lastInsertRowid: 1 });
    await expect(insert.run(["Lisboa"])).rejects.toMatchObject({
      code: "SQLITE_CONSTRAINT_UNIQUE",
    });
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
    expect(await names()).toEqual(["Porto", "Faro"]);
  });
});

test("with clusterFetch, no write fails, is lost or is duplicated when the leader is killed twice", async () => {
  const fetch = clusterFetch({ endpoints: cluster.endpoints, deadlineMs: 60_000 });
  const own = createClient({ url: "http://balsa", fetch });
  let next = 0;
  let isOver = false;
  onTestFinished(() => {
    isOver = true;
    return fetch.close();
  });
  await own.execute("CREATE TABLE done (n INTEGER)");
  const write = async () => {
    while (!isOver) {
      const n = next++;
      const insert = { sql: "INSERT INTO done VALUES (?)", args: [n] };
      if (n % 2 === 0) await own.execute(insert);
      else await own.batch([insert, "DELETE FROM done WHERE n < 0"], "write");
    }
  };
  const writers = Promise.all(Array.from({ length: 8 }, write));
  for (let kills = 0; kills < 2; kills += 1) {
    const least = next + 50;
    await cluster.until("the writers have stopped", 60_000, async () => next >= least || null);
    const killed = await cluster.killLeader();
    killed.start();
    await cluster.voter(killed.id);
  }
  isOver = true;
  await writers;
  const { rows } = await own.execute("SELECT count(*), count(DISTINCT n), max(n) FROM done");
  expect([rows[0]?.[0], rows[0]?.[1], rows[0]?.[2]]).toEqual([next, next, next - 1]);
});
