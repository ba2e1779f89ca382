/**
 * Runs one scenario through every adapter and its original driver, and compares results, errors and
 * stored rows.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import knex from "knex";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { clear } from "../../compat/clear.ts";
import { storedRows } from "../../support/data/stored-rows.ts";
import { type Driver, originals, PAIRS, type Pair } from "./drivers.ts";

type Step =
  | readonly [method: "all" | "run", sql: string, args?: readonly unknown[]]
  | readonly [method: "transaction", statements: readonly string[]];

const TYPES = [
  ...["INTEGER", "INT", "TINYINT", "BIGINT", "REAL", "FLOAT", "DOUBLE", "NUMERIC", "DECIMAL"],
  ...["DECIMAL(10,2)", "BOOLEAN", "TEXT", "VARCHAR(20)", "CLOB", "BLOB", "JSON", "JSONB", "DATE"],
  ...["TIME", "DATETIME", "TIMESTAMP", ""],
];
const COLUMNS = TYPES.map((type, at) => `c${at} ${type}`).join(", ");

const VALUES = [
  ...[null, 0, -0, 42, -1.5, 2 ** 31, 1_700_000_000_000, 1e300, Number.NaN, 7n, true, false],
  ...["", "42", "Évora 🌳", new Date("2020-01-02T03:04:05.678Z"), undefined],
];

const REBUILD = [
  "CREATE TABLE new_town (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, people DEFAULT 0)",
  "INSERT INTO new_town (id, name) SELECT id, name FROM town",
  "DROP TABLE town",
  "ALTER TABLE new_town RENAME TO town",
];

const SCENARIO: readonly Step[] = [
  ["run", `CREATE TABLE every (id INTEGER PRIMARY KEY, ${COLUMNS})`],
  ...VALUES.flatMap((value, id): Step[] => [
    [
      "run",
      `INSERT INTO every VALUES (${id + 1}, ${TYPES.map(() => "?")})`,
      TYPES.map(() => value),
    ],
    ["all", `SELECT * FROM every WHERE id = ${id + 1}`],
    ["all", "SELECT typeof(?) AS type, 1999 / ? AS price", [value, value]],
  ]),
  ["all", "SELECT id FROM every WHERE c11 = ? ORDER BY id LIMIT ?", [42, 5]],
  ["all", "SELECT count(*) AS n FROM every WHERE c19 < ? AND id = 16", [new Date("2021-01-01")]],
  ["all", "SELECT * FROM every WHERE id = 0"],
  ["all", "UPDATE every SET c0 = ? WHERE id = 4 RETURNING c0, c10, c19, c0 + 1 AS next", [5]],
  ["all", "INSERT INTO every (c14) VALUES (?) RETURNING c14", [Buffer.from([0, 255])]],
  ["run", "INSERT INTO every (id, c3) VALUES (100, ?)", [2n ** 62n + 1n]],
  ["all", "SELECT CAST(c3 AS TEXT) AS digits FROM every WHERE id = 100"],

  ["run", "PRAGMA foreign_keys = ON"],
  [
    "run",
    "CREATE TABLE town (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE CHECK (name <> ''))",
  ],
  ["run", "CREATE TABLE street (town REFERENCES town ON DELETE CASCADE, name TEXT)"],
  ["run", "INSERT INTO town (name) VALUES (?), (?), (?)", ["Faro", "Porto", "Beja"]],
  ["run", "INSERT OR IGNORE INTO town (name) VALUES ('Faro')"],
  ["run", "INSERT INTO street VALUES (1, 'a'), (1, 'b'), (2, 'c'), (3, 'd')"],
  ["run", "UPDATE street SET name = upper(name) WHERE town = ?", [1]],
  ["run", "DELETE FROM town WHERE name = 'Beja'"],

  ["run", "INSERT INTO town VALUES (1, 'Braga')"],
  ["run", "INSERT INTO town (name) VALUES ('Faro')"],
  ["run", "INSERT INTO town (name) VALUES (NULL)"],
  ["run", "INSERT INTO town (name) VALUES ('')"],
  ["run", "INSERT INTO town VALUES ('x', 'Braga')"],
  ["run", "INSERT INTO street VALUES (9, 'e')"],
  ["all", "SELECT * FROM nowhere"],
  ["all", "SELECT nothing_here FROM town"],
  ["all", "SELECT FROM town"],

  [
    "transaction",
    [
      "INSERT INTO town (name) VALUES ('Tomar')",
      "INSERT INTO street VALUES (last_insert_rowid(), 'f')",
    ],
  ],
  ["transaction", ["DELETE FROM street", "INSERT INTO town (name) VALUES ('Faro')"]],

  ["run", "PRAGMA foreign_keys = OFF"],
  ...REBUILD.map((sql): Step => ["run", sql]),
  ["transaction", REBUILD],
  ["run", "PRAGMA foreign_keys = ON"],
  ["run", "DELETE FROM town WHERE name = 'Porto'"],
  ["all", "SELECT town.name, street.name AS street FROM town JOIN street ON town = id ORDER BY 2"],
];

/**
 * The fields an application uses to distinguish errors. The libSQL client puts the extended code in
 * one of two fields.
 */
function classOf(error: unknown): object {
  const { name, code, extendedCode, errno, cause } = error as Record<string, unknown>;
  const prisma = name === "DriverAdapterError" ? cause : undefined;
  return { name, code: extendedCode ?? code, errno, prisma };
}

async function outcomes(driver: Driver, { unsendable = [] }: Pair): Promise<object[]> {
  const seen: object[] = [];
  for (const step of SCENARIO) {
    if (step[2]?.some((value) => unsendable.some((other) => Object.is(value, other)))) continue;
    const result =
      step[0] === "transaction" ? driver.transaction(step[1]) : driver[step[0]](step[1], step[2]);
    const outcome = await result.catch((error: unknown) => ({ error: classOf(error) }));
    seen.push({ step: `${step[1]} ${step[2]?.[0]}`, outcome });
  }
  await driver.close();
  return seen;
}

let cluster: TestCluster;

// The first run compiles the sqlite3 package.
beforeAll(async () => {
  await originals();
  cluster = await TestCluster.start({ nodes: 1 });
  await cluster.ready();
}, 600_000);
beforeEach(() => clear(cluster.connect()));
afterAll(() => cluster?.stop());

test.each(PAIRS)("$name returns the same results as its original driver", async (pair) => {
  const path = join(cluster.dir, `${PAIRS.indexOf(pair)}.db`);
  const expected = await outcomes(await pair.original(path), pair);
  expect.soft(await outcomes(await pair.balsa(cluster.endpoints), pair)).toEqual(expected);

  const file = new Sqlite(path);
  const stored = await storedRows(file).finally(() => file.close());
  expect(stored["street"]).toHaveLength(3);
  expect(await storedRows(cluster.connect())).toEqual(stored);
});

const CONCURRENT = [
  ["PRAGMA foreign_keys = OFF", "DELETE FROM p WHERE id = 1", "PRAGMA foreign_keys = ON"],
  ["DELETE FROM p WHERE id = 2", "PRAGMA foreign_keys = OFF", "DELETE FROM p WHERE id = 3"],
  ["PRAGMA foreign_keys = ON", "PRAGMA foreign_keys = OFF", "DELETE FROM p WHERE id = 4"],
  ["PRAGMA foreign_keys = ON", "DELETE FROM p WHERE id = 5", "SELECT * FROM c"],
  ["INSERT INTO p VALUES (6)", "SELECT * FROM p", "DELETE FROM p", "SELECT * FROM p"],
  ["SELECT * FROM c", "DELETE FROM c", "INSERT INTO c VALUES (NULL)", "SELECT * FROM c"],
];

// The sqlite3 package and the libSQL client do not guarantee any order.
test.each(PAIRS.filter(({ name }) => !/sqlite3|libSQL/.test(name)))(
  "concurrent calls through $name take effect in the order they were issued",
  async (pair) => {
    const observe = async (driver: Driver, isConcurrent = true) => {
      await driver.transaction([
        "CREATE TABLE p (id INTEGER PRIMARY KEY)",
        "CREATE TABLE c (p INTEGER REFERENCES p ON DELETE CASCADE)",
        "INSERT INTO p VALUES (1), (2), (3), (4), (5)",
        "INSERT INTO c SELECT id FROM p",
      ]);
      const send = (sql: string) =>
        sql.startsWith("SELECT") ? driver.all(sql) : driver.run(sql).then(() => sql);
      const seen: unknown[] = [];
      for (const calls of CONCURRENT) {
        if (isConcurrent) seen.push(...(await Promise.all(calls.map(send))));
        else for (const sql of calls) seen.push(await send(sql));
      }
      await driver.close();
      return seen;
    };
    // On a file, TypeORM's own order depends on which statements it has cached.
    const expected = await observe(await pair.original(":memory:"), pair.name !== "balsa/typeorm");
    expect(await observe(await pair.balsa(cluster.endpoints))).toEqual(expected);
  },
);

test("a read awaited by a transaction does not wait for a write that is blocked by the transaction", async () => {
  const k = knex({ client: knexClient(cluster.connect()) });
  await k.raw("CREATE TABLE t (n)");
  const asOtherRequest = AsyncLocalStorage.snapshot();
  const trx = await k.transaction();
  await trx("t").insert({ n: 1 });
  const blocked = k("t").insert({ n: 2 }).then();
  await trx("t").insert({ n: 3 });
  expect(await asOtherRequest(() => k("t").then())).toEqual([]);
  await trx.commit();
  expect(await k("t").pluck("n")).toEqual([1, 3, 2]);
  await blocked;
});

test("a TypeORM statement joins a BEGIN that was not awaited", async () => {
  const source = await new BalsaDataSource({ endpoints: cluster.endpoints }).initialize();
  const calls = ["CREATE TABLE t (n)", "BEGIN", "INSERT INTO t VALUES (1)", "ROLLBACK"];
  await source.query(calls.shift() as string);
  await Promise.all(calls.map((sql) => source.query(sql)));
  expect(await source.query("SELECT * FROM t").finally(() => source.destroy())).toEqual([]);
});

test("the adapters use the names that libraries check to detect the original drivers", () => {
  expect(knex({ client: knexClient(cluster.connect()) }).client.driverName).toBe("better-sqlite3");
  expect(new BalsaDataSource({ endpoints: cluster.endpoints }).constructor.name).toBe("DataSource");
});

test("Objection recognizes constraint errors from balsa/knex", async () => {
  const { Model } = (await originals())("objection");
  const k = knex({ client: knexClient(cluster.connect()) });
  await k.raw(
    "CREATE TABLE person (id INTEGER PRIMARY KEY, name NOT NULL UNIQUE CHECK (name <> ''), boss REFERENCES person)",
  );
  class Person extends Model {
    static tableName = "person";
  }
  const insert = (row: object) =>
    Person["query"](k)
      .insert(row)
      .catch(({ name }: Error) => name);
  await insert({ name: "Ada" });
  const rows = [{ name: "Ada" }, { name: null }, { name: "" }, { name: "Eva", boss: 9 }];
  expect(await Promise.all(rows.map(insert))).toEqual(
    ["Unique", "NotNull", "Check", "ForeignKey"].map((kind) => `${kind}ViolationError`),
  );
});

test("every adapter rejects an unknown option", () => {
  const [database, { endpoints }, unknown] = [cluster.connect(), cluster, { wal: true } as object];
  const calls = [
    () => drizzle(database, unknown),
    () => new BalsaDialect({ database, ...unknown }),
    () => new PrismaBalsa({ endpoints }, unknown),
    () => new BalsaDataSource({ endpoints }, unknown),
    () => sqlite3.useCluster("app.db", { endpoints, ...unknown }),
  ];
  for (const call of calls) expect(call).toThrow('unknown option "wal"');
  expect(() => new PrismaBalsa({ endpoints }, { timestampFormat: "unixepoch" as never })).toThrow(
    "unixepoch-ms",
  );
});
