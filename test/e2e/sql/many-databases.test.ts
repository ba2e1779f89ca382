/** `migrateAll` and `gather`, which visit all databases of a cluster. */

import { createHash } from "node:crypto";
import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { Prng } from "../../sim/prng.ts";

// The worker thread of `gather` cannot load TypeScript.
const built = (name: string) =>
  import(new URL(`../../../dist/${name}/index.js`, import.meta.url).href);
const { BalsaError, connect } = (await built(
  "client",
)) as typeof import("../../../src/client/index.ts");
const { migrateAll } = (await built(
  "toolkit/migrate",
)) as typeof import("../../../src/toolkit/migrate/index.ts");
const { gather } = (await built(
  "toolkit/gather",
)) as typeof import("../../../src/toolkit/gather/index.ts");

let cluster: TestCluster;
let db: ReturnType<typeof connect>;
let folder = "";

beforeAll(async () => {
  folder = mkdtempSync(join(tmpdir(), "balsa-migrations-"));
  writeFileSync(join(folder, "0001_t.sql"), "CREATE TABLE t (n)");
  writeFileSync(join(folder, "0002_u.sql"), "CREATE TABLE u (n)");
  cluster = await TestCluster.start({ nodes: 1 });
  db = connect(cluster.url, { deadlineMs: 60_000 });
});

afterAll(async () => {
  await db.close();
  await cluster.stop();
  removeDirectory(folder);
});

async function create(...names: string[]): Promise<void> {
  await Promise.all(names.map((name) => db.databases.create(name)));
}

const tablesOf = async (name: string) =>
  (
    await db.database(name).sql`SELECT name FROM sqlite_schema WHERE name IN ('t', 'u')`.raw()
  ).flat();

describe("migrateAll", () => {
  test("migrateAll reports its progress, continues after a failure, and resumes", async () => {
    await create("m-a", "m-b", "m-c", "other");
    await db.database("m-b").exec("CREATE TABLE u (old)");
    const onProgress = vi.fn();
    const error = expect.objectContaining({
      message: expect.stringMatching(/0002_u.sql:1: table u already exists/),
    });
    expect(await migrateAll(db, folder, { prefix: "m-", baseline: "none", onProgress })).toEqual({
      applied: ["m-a", "m-c"],
      failed: [{ database: "m-b", error }],
    });
    expect(onProgress.mock.calls.flat()).toEqual([
      { database: "m-a", migrations: ["0001_t", "0002_u"], error: null, done: 1, total: 3 },
      { database: "m-b", migrations: ["0001_t"], error, done: 2, total: 3 },
      { database: "m-c", migrations: ["0001_t", "0002_u"], error: null, done: 3, total: 3 },
    ]);
    await db.database("m-b").exec("DROP TABLE u");
    expect(await migrateAll(db, folder, { prefix: "m-" })).toEqual({
      applied: ["m-b"],
      failed: [],
    });
    expect(await Promise.all(["m-b", "other", "main"].map(tablesOf))).toEqual([["t", "u"], [], []]);
  });

  test("records that a tenant has forged neither hang nor end migrateAll", async () => {
    await create("f-collation", "f-date", "f-trigger", "f-z");
    const table = "CREATE TABLE db_migration (name TEXT COLLATE RTRIM, checksum, applied_at)";
    await db
      .database("f-collation")
      .exec(
        `${table}; INSERT INTO db_migration VALUES ('0001_t ', '', 'x'), ('0001_t.sql ', '', 'x')`,
      );
    const hash = createHash("sha256").update("CREATE TABLE t (n)").digest("hex");
    await db
      .database("f-date")
      .exec(`CREATE TABLE __drizzle_migrations AS SELECT '${hash}' AS hash, 'x' AS created_at`);
    await db.database("f-trigger").exec(`${table};
      CREATE TRIGGER forget BEFORE INSERT ON db_migration BEGIN SELECT raise(IGNORE); END`);
    const error = { message: expect.stringContaining("does not list it") };
    expect(await migrateAll(db, folder, { prefix: "f-" })).toMatchObject({
      applied: ["f-date", "f-z"],
      failed: [
        { database: "f-collation", error: { message: expect.stringContaining("may replace") } },
        { database: "f-trigger", error },
      ],
    });
  });

  test("migrateAll includes a database that is created while it runs", async () => {
    await create("n-b", "n-c");
    let created: Promise<void> | undefined;
    const onProgress = () => {
      created ??= create("n-a");
    };
    const { applied } = await migrateAll(db, folder, { prefix: "n-", onProgress });
    expect(applied).toEqual(["n-b", "n-c", "n-a"]);
    await created;
  });

  test("a database that is dropped during migrateAll is not a failure", async () => {
    await create("d-a", "d-b", "d-c");
    let dropped: Promise<void> | undefined;
    const onProgress = () => {
      dropped ??= db.databases.drop("d-b");
    };
    expect(await migrateAll(db, folder, { prefix: "d-", onProgress })).toEqual({
      applied: ["d-a", "d-c"],
      failed: [],
    });
    await dropped;
  });

  test("an error that affects all databases ends migrateAll", async () => {
    await create("s-a", "s-b");
    const stop = new AbortController();
    const client = db.with({ signal: stop.signal });
    const stopped = migrateAll(client, folder, { prefix: "s-", onProgress: () => stop.abort() });
    await expect(stopped).rejects.toMatchObject({ code: "CANCELLED" });
    expect(await Promise.all(["s-a", "s-b"].map(tablesOf))).toEqual([["t", "u"], []]);
  });
});

describe("gather", () => {
  const names = Array.from({ length: 40 }, (_, at) => `g-${at}`);
  const reference = new Sqlite(":memory:").defaultSafeIntegers();
  const tables = { sale: "SELECT * FROM sale", product: "SELECT id, name FROM product" };
  const VALUES = [
    "NULL",
    "1",
    "1.0",
    "'1'",
    "2.5",
    "-9e999",
    "9007199254740993",
    "''",
    "'é'",
    "x''",
    "x'00ff'",
  ];

  beforeAll(async () => {
    await create(...names);
    const random = new Prng(1, "gather");
    reference.exec(
      "CREATE TABLE sale (database, id, product, price, value); CREATE TABLE product (database, id, name)",
    );
    for (const [at, name] of names.entries()) {
      // The first database is empty, and the second needs several parts.
      const sales = Array.from({ length: [0, 20_000][at] ?? at }, (_, id) => {
        return `(${id}, ${random.below(3)}, nullif(${random.below(50)}, 0), ${random.pick(VALUES)})`;
      });
      const rows = { sale: sales, product: [`(1, 'tea')`, `(2, '${name}')`] };
      await db
        .database(name)
        .exec("CREATE TABLE sale (id, product, price, value); CREATE TABLE product (id, name)");
      for (const [table, values] of Object.entries(rows)) {
        if (values.length === 0) continue;
        await db.database(name).exec(`INSERT INTO ${table} VALUES ${values.join()}`);
        reference.exec(`INSERT INTO ${table} SELECT '${name}', * FROM (VALUES ${values.join()})`);
      }
    }
  });

  test.each([
    "SELECT *, typeof(value) AS type FROM sale ORDER BY database, id",
    "SELECT product, avg(price), count(DISTINCT value), count(price), sum(price) / 2 FROM sale GROUP BY 1 ORDER BY 1",
    "SELECT DISTINCT quote(value) AS value FROM sale ORDER BY 1",
    "SELECT database, rank() OVER (ORDER BY sum(price)) AS place FROM sale GROUP BY 1 ORDER BY 1",
    "SELECT name, count(*) FROM sale JOIN product p ON (p.database, p.id) = (sale.database, product) GROUP BY 1 ORDER BY 1",
  ])("gather returns the same as one file with all rows: %s", async (sql) => {
    const expected = reference.prepare(sql).all();
    const exact = db.with({ integers: "bigint" });
    expect(await gather(exact, { prefix: "g-", tables, sql })).toEqual(expected);
    if (sql.includes("JOIN")) return;
    expect(await gather(exact, { prefix: "g-", tables: { sale: tables.sale }, sql })).toEqual(
      expected,
    );
  });

  test("gathered columns compare as in their tables, and keep their values", async () => {
    await create("c-a", "c-b");
    for (const [name, email] of [
      ["c-a", "ana@x"],
      ["c-b", "ANA@x"],
    ] as const) {
      await db.database(name).exec(`CREATE TABLE t (email TEXT COLLATE NOCASE, age INT, zip TEXT);
        INSERT INTO t VALUES ('${email}', 30, '007')`);
    }
    const queries = {
      t: { sql: "SELECT * FROM t WHERE age > ?; -- adults", args: [17] },
      u: "SELECT age AS v FROM t UNION ALL SELECT zip FROM t",
      p: "PRAGMA user_version",
    };
    const sql = `SELECT count(DISTINCT email) AS emails, sum(age = '30') AS ages, sum(zip < 1) AS zips,
      (SELECT max(v) FROM u) AS v FROM t`;
    expect(await gather(db, { prefix: "c-", tables: queries, sql })).toEqual([
      { emails: 1, ages: 2, zips: 2, v: "007" },
    ]);
  });

  test("gather reads a database again if its snapshot was taken away", async () => {
    const tooOld = new BalsaError("SNAPSHOT_TOO_OLD", "the stream was not read");
    const spy = vi.spyOn(Object.getPrototypeOf(db), "transaction").mockRejectedValueOnce(tooOld);
    const sql = "SELECT count(*) AS n FROM product";
    const rows = await gather(db, { prefix: "g-14", tables, sql });
    expect([rows, spy.mock.calls.length]).toEqual([[{ n: 2 }], 2]);
    spy.mockRestore();
  });

  test("gather binds parameters and returns integers as the client does", async () => {
    const options = {
      prefix: "g-",
      tables: { t: { sql: "SELECT name FROM product WHERE id = ?", args: [1] } },
      sql: {
        sql: "SELECT count(*) / :n AS part, 9007199254740993 AS large FROM t",
        args: { n: 3 },
      },
    };
    expect(await gather(db, options)).toEqual([{ part: 13, large: 9007199254740993n }]);
    await expect(gather(db.with({ integers: "number" }), options)).rejects.toThrow("too large");
  });

  test("the tables of one database come from one snapshot", async () => {
    await create("x");
    const x = db.database("x");
    await x.exec("CREATE TABLE t (n); INSERT INTO t VALUES (0)");
    const stop = new AbortController();
    const writing = (async () => {
      while (!stop.signal.aborted) await x.exec("UPDATE t SET n = n + 1");
    })();
    const slow =
      "SELECT n, (WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 500000) SELECT max(i) FROM c)";
    const both = { a: `${slow} FROM t`, b: `${slow} FROM t`, c: "SELECT n FROM t" };
    const sql = "SELECT a.n = b.n AND b.n = c.n AS same FROM a, b, c";
    const rows = await gather(db, { prefix: "x", tables: both, sql }).finally(() => stop.abort());
    await writing;
    expect(rows).toEqual([{ same: 1 }]);
  });

  test("gather fails instead of returning an incomplete or misaligned result", async () => {
    await create("e-a", "e-b");
    await db
      .database("e-a")
      .exec("CREATE TABLE t (a, b); CREATE TABLE u (a); INSERT INTO t VALUES (1, 2)");
    await db.database("e-b").exec("CREATE TABLE t (b, a)");
    const run = (t: string, sql = "SELECT * FROM t", prefix = "e-") =>
      gather(db, { prefix, tables: { t }, sql });
    await expect(run("SELECT * FROM u")).rejects.toMatchObject({
      code: "SQLITE_ERROR",
      message: 'database "e-b": no such table: u',
      facts: { database: "e-b" },
    });
    await expect(run("SELECT * FROM t")).rejects.toThrow("name the columns");
    await expect(run("SELECT a AS Database FROM t")).rejects.toThrow("two columns named");
    await expect(run("DELETE FROM t RETURNING a")).rejects.toThrow("does not write");
    await expect(run("SELECT a FROM t", "SELECT b FROM t")).rejects.toMatchObject({
      code: "SQLITE_ERROR",
    });
    await expect(run("SELECT 1", "SELECT 1", "none")).rejects.toMatchObject({
      code: "NO_SUCH_DATABASE",
    });
    const endless =
      "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n FROM c) SELECT zeroblob(1e5) AS a FROM c";
    await expect(
      gather(db, { prefix: "e-a", tables: { endless }, sql: "SELECT 1", bytesPerDatabase: 1e6 }),
    ).rejects.toMatchObject({ facts: { limit: "bytesPerDatabase", database: "e-a" } });
    expect(await run("SELECT a FROM t")).toEqual([{ database: "e-a", a: 1 }]);
  });

  test("gather leaves out a database that was dropped after it was listed, and stops when its signal aborts", async () => {
    await create("z-a");
    const [client, { databases }] = [db.with({}), db];
    vi.spyOn(client, "databases", "get").mockReturnValue(databases);
    const stop = new AbortController();
    const options = { tables: { t: "SELECT 1 AS n" }, sql: "SELECT * FROM t", signal: stop.signal };
    const list = vi.spyOn(databases, "list").mockResolvedValueOnce(["z-a", "z-dropped"]);
    expect(await gather(client, options)).toEqual([{ database: "z-a", n: 1 }]);
    list.mockImplementation(async () => {
      setImmediate(() => stop.abort());
      return ["z-a"];
    });
    await expect(gather(client, options)).rejects.toMatchObject({ code: "CANCELLED" });
  });
});
