/**
 * Compares per-connection SQLite state with better-sqlite3, for every client that has the notion of
 * a connection.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate as nextTurn } from "node:timers/promises";
import { createClient } from "@libsql/client";
import Sqlite from "better-sqlite3";
import { sql as drizzleSql } from "drizzle-orm";
import knex from "knex";
import { Kysely, Migrator, sql } from "kysely";
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished, vi } from "vitest";
import { SqlConnection } from "../../../src/client/adapter/sql-connection.ts";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";

const SCHEMA = `
  DROP TABLE IF EXISTS item; DROP TABLE IF EXISTS post; DROP TABLE IF EXISTS tag; DROP TABLE IF EXISTS seen;
  CREATE TABLE post (id INTEGER PRIMARY KEY, title UNIQUE);
  CREATE TABLE item (id INTEGER PRIMARY KEY, post REFERENCES post ON DELETE CASCADE ON UPDATE CASCADE);
  CREATE TABLE tag (name PRIMARY KEY) WITHOUT ROWID;
  CREATE TABLE seen (value);
  INSERT INTO post VALUES (1, 'a'), (2, 'b'); INSERT INTO item VALUES (1, 1), (2, 2)`;
const [OFF, ON] = ["PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys = ON"];
const REBUILD = [
  "CREATE TABLE new_post (id INTEGER PRIMARY KEY, title DEFAULT 'none')",
  "INSERT INTO new_post SELECT * FROM post",
  "DROP TABLE post",
  "ALTER TABLE new_post RENAME TO post",
];
const DELETE = "DELETE FROM post WHERE id = 1";
const [LEGACY, CURRENT] = ["PRAGMA legacy_alter_table = ON", "PRAGMA legacy_alter_table = OFF"];
const DEFINITIONS = "SELECT sql FROM sqlite_schema WHERE name IN ('item', 'titles') ORDER BY name";
/** Shows which definitions follow a renamed table. */
const RENAMES = [
  ...["CREATE VIEW titles AS SELECT title FROM post", "ALTER TABLE post RENAME TO old_post"],
  ...[DEFINITIONS, "DROP VIEW titles", "ALTER TABLE old_post RENAME TO post"],
];
const VALUES = "SELECT last_insert_rowid(), changes()";
const NO_VALUE = /has no value here/;

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  db = cluster.connect();
});
afterAll(() => cluster.stop());
beforeEach(() => db.exec(SCHEMA));

const items = async () => (await db.prepare("SELECT id FROM item").all()).length;
const urlOf = (node: number) => `http://${cluster.endpoints[node]}`;
const newKysely = () => new Kysely({ dialect: new BalsaDialect({ database: db }) });

/** Executes a statement and returns its rows as arrays. */
type Run = (text: string) => Promise<unknown[][]>;

/**
 * Opens a libSQL stream that sends each request to a different node while no transaction is open.
 */
function libsqlStream(): Run {
  let baton: string | null = null;
  let node = 0;
  return async (text) => {
    if (baton?.startsWith("new.")) node = (node + 1) % 3;
    const body = JSON.stringify({ baton, requests: [{ type: "execute", stmt: { sql: text } }] });
    const headers = { "content-type": "application/json" };
    const response = await fetch(`${urlOf(node)}/v2/pipeline`, { method: "POST", headers, body });
    const answer = JSON.parse(await response.text());
    baton = answer.baton;
    const [{ error, response: done }] = answer.results;
    if (error !== undefined) throw new Error(error.message);
    return done.result.rows.map((row: { type: string; value: string }[]) =>
      row.map(({ type, value = null }) => (type === "integer" ? Number(value) : value)),
    );
  };
}

const listsOf = (rows: unknown) =>
  Array.isArray(rows) ? rows.map((row) => Object.values(row)) : [];

/** `hasTransactions` is true if the client accepts BEGIN as a query. */
const CLIENTS: { name: string; hasTransactions: boolean; open: () => Run }[] = [
  {
    name: "SqlConnection",
    hasTransactions: true,
    open: () => {
      const connection = new SqlConnection(db);
      return async (text) => [...(await connection.queryRaw(text)).rows];
    },
  },
  { name: "a libSQL stream", hasTransactions: true, open: libsqlStream },
  {
    name: "Kysely",
    hasTransactions: false,
    open: () => {
      const kysely = newKysely();
      return async (text) => listsOf((await sql.raw(text).execute(kysely)).rows);
    },
  },
  {
    name: "Knex",
    hasTransactions: false,
    open: () => {
      const k = knex({ client: knexClient(db) });
      return async (text) => listsOf(await k.raw(text));
    },
  },
  {
    name: "Drizzle",
    hasTransactions: false,
    open: () => {
      const orm = drizzle(db);
      return async (text) => {
        const query = drizzleSql.raw(text);
        if (/^(SELECT|PRAGMA \w+$)/.test(text)) return orm.values(query);
        await orm.run(query);
        return [];
      };
    },
  },
];

const withValues = (...statements: string[]) => statements.flatMap((text) => [text, VALUES]);

const SCENARIOS: { [name: string]: readonly string[] } = {
  "a rebuild": [OFF, ...REBUILD, ON, "SELECT * FROM item", DELETE],
  "renames with legacy_alter_table": [
    ...[LEGACY, "PRAGMA legacy_alter_table", ...RENAMES, OFF, ...RENAMES, ON],
    ...[CURRENT, "PRAGMA legacy_alter_table", ...RENAMES],
  ],
  "writes with foreign keys off": [
    ...[OFF, "PRAGMA foreign_keys", "INSERT INTO item VALUES (3, 2), (4, 9)", DELETE],
    ...["UPDATE post SET id = 5", "REPLACE INTO post VALUES (6, 'b')", "SELECT * FROM item"],
    ...[ON, "PRAGMA foreign_keys", "INSERT INTO item VALUES (5, 9)"],
  ],
  "inserts of every kind": withValues(
    "INSERT INTO post VALUES (7, 'c')",
    "UPDATE post SET title = title || '!'",
    "INSERT INTO post VALUES (0, 'zero')",
    "INSERT INTO post VALUES (8, 'zero') ON CONFLICT DO UPDATE SET title = 'null'",
    "WITH n(id) AS (VALUES (20), (21)) INSERT INTO post(id) SELECT id FROM n",
    "INSERT INTO tag VALUES ('x')",
    "INSERT OR IGNORE INTO post VALUES (7, 'd')",
    "DELETE FROM item",
    "CREATE INDEX by_value ON seen(value)",
    "INSERT INTO seen VALUES (last_insert_rowid() || '/' || changes())",
    "SELECT * FROM seen",
  ),
  "statements that fail": withValues(
    "INSERT INTO post VALUES (7, 'c')",
    "INSERT INTO missing VALUES (1)",
    "INSERT INTO post VALUES (8, 'c')",
    "INSERT INTO post VALUES (9, 'd'), (10, 'c')",
    "INSERT INTO item VALUES (30, 99)",
  ),
  triggers: [
    `CREATE TRIGGER noted AFTER UPDATE ON post BEGIN
       INSERT INTO seen VALUES (changes());
       INSERT INTO seen VALUES (last_insert_rowid()), (last_insert_rowid()), (last_insert_rowid());
     END`,
    `CREATE TRIGGER tagged AFTER INSERT ON tag BEGIN
       INSERT INTO item(id) VALUES (last_insert_rowid() + 1), (last_insert_rowid() + 10);
     END`,
    ...withValues(
      "INSERT INTO post VALUES (7, 'c'), (8, 'd')",
      "UPDATE post SET title = 'e' WHERE id = 7",
    ),
    ...withValues("INSERT INTO tag VALUES ('x')", "SELECT * FROM seen"),
  ],
};

const WITH_TRANSACTIONS: { [name: string]: readonly string[] } = {
  "commits and rollbacks": [
    ...withValues("INSERT INTO post VALUES (7, 'c')", "BEGIN", "UPDATE post SET title = id"),
    ...withValues("COMMIT", "BEGIN", "INSERT INTO item(post) VALUES (last_insert_rowid())"),
    ...withValues("INSERT INTO post VALUES (9, 'd'), (10, 'd')", "ROLLBACK"),
  ],
  "a transaction with foreign keys off": [
    OFF,
    "BEGIN",
    DELETE,
    ON,
    "PRAGMA foreign_keys",
    "COMMIT",
  ],
  "legacy_alter_table in and around transactions": [
    ...[OFF, LEGACY, "BEGIN", ...RENAMES, CURRENT, ...RENAMES, LEGACY, "COMMIT"],
    ...[...RENAMES, ON, "BEGIN", ...RENAMES, "COMMIT", CURRENT],
  ],
  "the pragma in a transaction": ["BEGIN", OFF, DELETE, "COMMIT", "PRAGMA foreign_keys"],
  "deferred keys": [
    ...["BEGIN", "PRAGMA defer_foreign_keys = ON", "INSERT INTO item VALUES (3, 9)"],
    ...["INSERT INTO post VALUES (9, 'c')", "COMMIT", "INSERT INTO item VALUES (4, 8)"],
    ...["PRAGMA defer_foreign_keys = ON", "BEGIN", "INSERT INTO item VALUES (4, 8)"],
    ...["COMMIT", "ROLLBACK"],
  ],
  "savepoints without BEGIN": [
    ...["SAVEPOINT a", DELETE, "ROLLBACK TO a", "SAVEPOINT b", "DELETE FROM item WHERE id = 2"],
    ...["RELEASE b", "RELEASE c", "RELEASE a", "ROLLBACK"],
  ],
};

function control(): Run {
  const database = new Sqlite(":memory:").exec(SCHEMA);
  return async (text) => {
    const statement = database.prepare<[], unknown[]>(text);
    if (statement.reader) return statement.raw().all();
    statement.run();
    return [];
  };
}

async function transcript(run: Run, statements: readonly string[]): Promise<unknown[]> {
  const lines: unknown[] = [];
  for (const text of [...statements, "SELECT * FROM item", ON]) {
    lines.push([text, await run(text).catch(() => "fails")]);
  }
  return lines;
}

describe.each(CLIENTS)("$name", ({ hasTransactions, open }) => {
  const scenarios = { ...SCENARIOS, ...(hasTransactions && WITH_TRANSACTIONS) };
  it.each(Object.entries(scenarios))("the results of %s match SQLite's", async (_, statements) => {
    expect(await transcript(open(), statements)).toEqual(await transcript(control(), statements));
  });
});

describe("a libSQL client that opens a stream for each statement", () => {
  it("a table rebuild preserves the child rows, even inside a transaction", async () => {
    const client = createClient({ url: urlOf(0) });
    for (const text of [OFF, ...REBUILD, ON]) await client.execute(text);
    const tx = await client.transaction("write");
    for (const text of [OFF, ...REBUILD, ON]) await tx.execute(text);
    await tx.commit();
    await client.batch([OFF, ...REBUILD, ON], "write");
    await client.migrate(REBUILD);
    expect(await items()).toBe(2);
    await client.execute(DELETE);
    expect(await items()).toBe(1);
  });

  it("while foreign keys are off, every node refuses a statement whose foreign key actions would change rows", async () => {
    const [one, other] = [createClient({ url: urlOf(0) }), createClient({ url: urlOf(1) })];
    await one.execute(OFF);
    for (const text of [
      DELETE,
      "REPLACE INTO post VALUES (3, 'a')",
      "UPDATE post SET id = id + 5",
    ]) {
      await expect(other.execute(text)).rejects.toThrow(/send PRAGMA foreign_keys = ON first/);
      await expect(other.batch([text], "write")).rejects.toThrow(/foreign_keys = ON/);
    }
    await other.batch(
      ["INSERT INTO post VALUES (3, 'c')", "DELETE FROM post WHERE id = 3"],
      "write",
    );
    expect(await items()).toBe(2);
    // Clients that have a connection, or cannot send the pragma, are not affected.
    await db.prepare("DELETE FROM post WHERE id = 2").run();
    await one.execute(ON);
    await other.execute(DELETE);
    expect(await items()).toBe(0);
  });

  it("PRAGMA foreign_keys shows the value that was set on an earlier stream", async () => {
    const client = createClient({ url: urlOf(0) });
    const read = "PRAGMA foreign_keys";
    for (const [pragma, value] of [
      [OFF, 0],
      [ON, 1],
    ] as const) {
      await client.execute(pragma);
      const tx = await client.transaction("write");
      const results = [await tx.execute(read)];
      await tx.commit();
      results.push(await client.execute(read), ...(await client.batch([read, "SELECT 1 WHERE 0"])));
      expect(results.flatMap(({ rows }) => rows.map((row) => row[0]))).toEqual([
        value,
        value,
        value,
      ]);
    }
    await expect(client.execute("SELECT * FROM pragma_foreign_keys")).rejects.toThrow(/use PRAGMA/);
  });

  it("a temporary table does not affect which statements of a script have foreign keys enabled", async () => {
    const client = createClient({ url: urlOf(0) });
    await client.executeMultiple(`${OFF}; CREATE TEMP TABLE t (a); ${ON}; ${DELETE}`);
    expect(await items()).toBe(1);
    await client.executeMultiple(
      `BEGIN; ${OFF}; CREATE TEMP TABLE t (a); DELETE FROM post; COMMIT`,
    );
    expect(await items()).toBe(0);
  });

  it("last_insert_rowid() works within a script, and is refused on a new stream", async () => {
    const client = createClient({ url: urlOf(0) });
    await client.executeMultiple(
      "INSERT INTO post(id) VALUES (7); INSERT INTO seen VALUES (last_insert_rowid())",
    );
    expect(await db.prepare("SELECT value FROM seen").raw().all()).toEqual([[7]]);
    for (const text of [VALUES, "INSERT INTO seen VALUES (changes())"]) {
      await expect(client.execute(text)).rejects.toThrow(NO_VALUE);
    }
  });

  it("a temporary table works within a script, and a SAVEPOINT without BEGIN is refused", async () => {
    const client = createClient({ url: urlOf(0) });
    await client.executeMultiple(
      "CREATE TEMP TABLE t AS SELECT 5 AS n; INSERT INTO seen SELECT n FROM t",
    );
    expect(await db.prepare("SELECT value FROM seen").raw().all()).toEqual([[5]]);
    await expect(client.execute("SAVEPOINT a")).rejects.toThrow(/send BEGIN first/);
  });
});

it("without a connection, reads of last_insert_rowid(), changes() and total_changes() are refused", async () => {
  await expect(db.prepare("SELECT last_insert_rowid()").get()).rejects.toThrow(NO_VALUE);
  await expect(db.prepare("SELECT changes()").get()).rejects.toThrow(NO_VALUE);
  await expect(db.prepare("SELECT total_changes()").get()).rejects.toThrow(/use changes\(\)/);
});

it.each(["database", "rows"] as const)(
  "a transaction that locks the %s cannot drop a table whose children remain",
  async (locking) => {
    const dropping = db.transaction((tx) => tx.transaction((inner) => inner.exec(REBUILD[2]!)), {
      locking,
    });
    await expect(dropping).rejects.toThrow("would leave rows of item without a parent");
    expect(await db.sql`SELECT * FROM item JOIN post ON post.id = post`.all()).toHaveLength(2);
  },
);

it("concurrent callers of one Kysely instance get either their own rowid or an error", async () => {
  const kysely = newKysely();
  const insert = async (id: number) => {
    await sql`INSERT INTO post(id) VALUES (${id})`.execute(kysely);
    return (await sql<{ id: number }>`SELECT last_insert_rowid() AS id`.execute(kysely)).rows[0]
      ?.id;
  };
  for (const one of await Promise.allSettled([insert(10), insert(11), insert(12)])) {
    expect(one).toMatchObject({ reason: { message: expect.stringMatching(NO_VALUE) } });
  }
  expect(await insert(13)).toBe(13);
});

it("Kysely's Migrator keeps foreign keys off, and two instances apply a migration once", async () => {
  const up = vi.fn(async (kysely: Kysely<unknown>) => {
    for (const text of [OFF, DELETE, ...REBUILD, ON]) await sql.raw(text).execute(kysely);
  });
  const provider = { getMigrations: async () => ({ rebuild: { up } }) };
  const migrate = () => new Migrator({ db: newKysely(), provider }).migrateToLatest();
  for (const { error } of await Promise.all([migrate(), migrate()])) expect(error).toBeUndefined();
  expect(up).toHaveBeenCalledOnce();
  expect(await items()).toBe(2);
});

it("PRAGMA defer_foreign_keys applies to the transaction that Kysely begins next", async () => {
  const kysely = newKysely();
  await sql`PRAGMA defer_foreign_keys = ON`.execute(kysely);
  await kysely.transaction().execute(async (trx) => {
    await sql`INSERT INTO item VALUES (3, 9)`.execute(trx);
    await sql`INSERT INTO post(id) VALUES (9)`.execute(trx);
  });
  expect(await items()).toBe(3);
});

it("Kysely refuses a BEGIN whose transaction would end with its query", async () => {
  await expect(sql`BEGIN`.execute(newKysely())).rejects.toThrow(/use db.transaction\(\)/);
});

it.each(["database", "rows"] as const)(
  "Drizzle reports the last rowid after a batch and after a transaction with %s locking",
  async (locking) => {
    const orm = drizzle(db);
    const update = drizzleSql`UPDATE item SET post = 1`;
    await orm.batch([orm.run(drizzleSql`INSERT INTO post(id) VALUES (7)`)]);
    expect((await orm.run(update)).lastInsertRowid).toBe(7);
    await orm.transaction(
      async (tx) => {
        expect((await tx.run(update)).lastInsertRowid).toBe(7);
        await tx.run(drizzleSql`INSERT INTO post(id) VALUES (last_insert_rowid() + 1)`);
      },
      { locking },
    );
    expect((await orm.run(update)).lastInsertRowid).toBe(8);
  },
);

it("a rebuild of a parent and child table that needs foreign keys both off and on is refused and changes nothing", async () => {
  const rebuild = `${OFF}; CREATE TABLE new_post (id INTEGER PRIMARY KEY, title);
    CREATE TABLE new_item (id, post REFERENCES post); INSERT INTO new_post SELECT * FROM post; DROP TABLE post;
    INSERT INTO new_item SELECT * FROM item; DROP TABLE item;
    ALTER TABLE new_post RENAME TO post; ALTER TABLE new_item RENAME TO item; ${ON}; UPDATE post SET title = id`;
  await expect(db.exec(rebuild)).rejects.toMatchObject({ code: "REFUSED" });
  expect(await items()).toBe(2);
});

describe("the order of calls that are not awaited", () => {
  const append = (value: string) => `INSERT INTO seen VALUES ('${value}')`;
  const seen = async () => (await db.prepare("SELECT value FROM seen").raw().all()).flat();

  it("writes and transactions do not overtake a write that needs foreign keys off", async () => {
    const keysOff = (value: string) =>
      db.exec(`${OFF}; ${DELETE}; ${append(value)}; ${ON}; SELECT 1`);
    await db.exec("DELETE FROM item");
    await Promise.all([
      keysOff("a"),
      db.exec(append("b")),
      keysOff("c"),
      db.exec(append("d")),
      db.transaction((tx) => tx.exec(append("e"))),
    ]);
    expect(await seen()).toEqual([..."abcde"]);
  });

  it("a transaction does not overtake a write that is queued behind a long-running write", async () => {
    const long = `INSERT INTO seen WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 3000000)
      SELECT 'b' FROM r ORDER BY n DESC LIMIT 1`;
    await Promise.all([
      db.exec(append("a")),
      db.exec(long, { deadlineMs: 60_000 }),
      db.exec(append("c"), { deadlineMs: 60_000 }),
      db.transaction((tx) => tx.exec(append("d")), { deadlineMs: 60_000 }),
    ]);
    expect(await seen()).toEqual([..."abcd"]);
  });

  it("another request's read does not wait for a write that is blocked by a transaction", async () => {
    const kysely = newKysely();
    const asOtherRequest = AsyncLocalStorage.snapshot();
    const transaction = await kysely.startTransaction().execute();
    await sql.raw(append("a")).execute(transaction);
    const blocked = sql.raw(append("b")).execute(kysely);
    await nextTurn();
    await asOtherRequest(() => sql`SELECT * FROM post`.execute(kysely));
    await transaction.commit().execute();
    await blocked;
    expect(await seen()).toEqual([..."ab"]);
  });

  it("a write that forces a writer restart does not abort a transaction queued behind it", async () => {
    const failing = db
      .exec("INSERT OR ROLLBACK INTO post VALUES (1, 'c')")
      .catch(({ code }) => code);
    const [code] = await Promise.all([failing, db.transaction((tx) => tx.exec(append("a")))]);
    expect([code, await seen()]).toEqual(["SQLITE_CONSTRAINT_PRIMARYKEY", ["a"]]);
  });

  it("later Knex writes, transactions and reads run after a transaction that is slow to start", async () => {
    const k = knex({ client: knexClient(db) });
    const slowly = (value: string) =>
      k.transaction(async (trx) => {
        await db.prepare("SELECT 1").with({ consistency: "stale" }).get();
        await trx.raw(append(value));
      });
    const fast = (value: string) => k.transaction((trx) => trx.raw(append(value)));
    const calls = [slowly("a"), fast("b"), slowly("c"), k.raw(append("d")).then(), slowly("e")];
    const results = await Promise.all([...calls, k("seen").pluck("value")]);
    expect(results.at(-1)).toEqual([..."abcde"]);
  });

  it("a Knex read sees the preceding write while another transaction is open", async () => {
    const k = knex({ client: knexClient(db) });
    const trx = await k.transaction();
    await trx.raw(append("a"));
    const both = Promise.all([k.raw(append("b")), k("seen").pluck("value")]);
    await db.prepare("SELECT 1").with({ consistency: "stale" }).get();
    await trx.commit();
    expect((await both)[1]).toEqual([..."ab"]);
  });

  it("a Knex stream does not see a write that is issued after it", async () => {
    const k = knex({ client: knexClient(db) });
    const [rows] = await Promise.all([k("item").stream().toArray(), k("item").del()]);
    expect(rows).toHaveLength(2);
  });

  it("Knex's destroy() waits for a pending transaction and a pending write", async () => {
    const k = knex({ client: knexClient(cluster.connect()) });
    const calls = [k.transaction((trx) => trx.raw(append("a"))), k.raw(append("b"))];
    await Promise.all([...calls.map((call) => call.then()), k.destroy()]);
    expect(await seen()).toEqual([..."ab"]);
  });

  it("a script run through the Prisma adapter uses its connection's foreign_keys setting", async () => {
    const prisma = await new PrismaBalsa({ endpoints: cluster.endpoints }).connect();
    onTestFinished(() => prisma.dispose());
    await prisma.executeRaw({ sql: OFF, args: [], argTypes: [] });
    await prisma.executeScript(DELETE);
    expect(await items()).toBe(2);
  });

  it("a Kysely stream sees the preceding write but not the following one", async () => {
    const kysely = new Kysely<{ seen: { value: string } }>({
      dialect: new BalsaDialect({ database: db }),
    });
    const stream = async () => {
      const values = [];
      for await (const { value } of kysely.selectFrom("seen").selectAll().stream())
        values.push(value);
      return values;
    };
    const insert = kysely.insertInto("seen").values({ value: "a" }).execute();
    const [, values] = await Promise.all([insert, stream(), kysely.deleteFrom("seen").execute()]);
    expect(values).toEqual(["a"]);
  });
});

it("without a connection, legacy_alter_table applies within a script that sets it back", async () => {
  const rename = [OFF, LEGACY, "ALTER TABLE post RENAME TO old_post", CURRENT];
  await expect(db.prepare(LEGACY).run()).rejects.toThrow("set it back");
  await expect(db.exec(rename.slice(0, -1).join(";"))).rejects.toThrow("set it back");
  await expect(createClient({ url: urlOf(0) }).execute(LEGACY)).rejects.toThrow("set it back");
  await expect(db.exec(rename.join(";"))).rejects.toThrow("more rows of item have no parent");
  const refill = [
    "CREATE TABLE post (id INTEGER PRIMARY KEY); INSERT INTO post SELECT id FROM old_post",
    "DROP TABLE old_post",
  ];
  await db.exec([...rename, ...refill].join(";"));
  expect(await db.prepare(DEFINITIONS).pluck().get()).toContain("REFERENCES post ");
  expect(await items()).toBe(2);
  await cluster.assertIdentical();
});
