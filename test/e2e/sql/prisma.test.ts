/**
 * Calls the Prisma driver adapter the way Prisma does. The test of docs/guides/prisma.md uses
 * Prisma itself.
 */

import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";

type Connection = Awaited<ReturnType<PrismaBalsa["connect"]>>;

let cluster: TestCluster;
let prisma: Connection;

const query = (sql: string, args: readonly unknown[] = [], types: readonly string[] = []) => ({
  sql,
  args,
  argTypes: types.map((scalarType) => ({ scalarType })),
});

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  prisma = await new PrismaBalsa({ endpoints: cluster.endpoints }).connect();
});
afterAll(async () => {
  await prisma.dispose();
  await cluster.stop();
});

beforeEach(() =>
  prisma.executeScript(`
    PRAGMA foreign_keys = OFF; DROP TABLE IF EXISTS street; DROP TABLE IF EXISTS city;
    CREATE TABLE city (id INTEGER PRIMARY KEY, name TEXT NOT NULL, area REAL, note, UNIQUE (name, area));
    CREATE UNIQUE INDEX lower_note ON city (lower(note));
    CREATE TABLE street (city INTEGER REFERENCES city(id) ON DELETE RESTRICT)`),
);

describe("values", () => {
  it("the Prisma adapter stores values in the same way as Prisma's own SQLite adapters", async () => {
    const types = ["datetime", "datetime", "bigint", "decimal", "bytes", "string", "boolean"];
    const date = "2020-01-02T03:04:05.678Z";
    const args = [date, new Date(date), `${2n ** 62n}`, "12.50", "AP8=", "1", true];
    const sql = "SELECT ?1 AS a, ?2 AS b, ?3 AS c, ?4 AS d, ?5 AS e, ?6 AS f, ?7 AS g";
    const stored = "2020-01-02T03:04:05.678+00:00";
    expect(await prisma.queryRaw(query(sql, args, types))).toEqual({
      columnNames: ["a", "b", "c", "d", "e", "f", "g"],
      columnTypes: [7, 7, 1, 128, 13, 7, 128],
      rows: [[stored, stored, `${2n ** 62n}`, 12.5, Buffer.from([0, 255]), "1", 1]],
    });
  });

  it("a column without a declared type takes the type of its first non-null value", async () => {
    const typeOf = async (values: string) => {
      const { columnTypes } = await prisma.queryRaw(query(`SELECT * FROM (VALUES ${values})`));
      return columnTypes[0];
    };
    expect(await typeOf("(NULL), (1), (4611686018427387904), (2)")).toBe(1);
    expect(await typeOf("(NULL), ('x')")).toBe(7);
    expect(await typeOf("(NULL), (1.5)")).toBe(128);
    expect(await typeOf("(NULL)")).toBe(0);
  });
});

describe("errors", () => {
  it.each([
    [
      "INSERT INTO city VALUES (1, 'Faro', 3, 'b')",
      { kind: "UniqueConstraintViolation", constraint: { fields: ["id"] }, table: "city" },
    ],
    [
      "INSERT INTO city VALUES (2, 'Faro', 2, 'b')",
      { kind: "UniqueConstraintViolation", constraint: { fields: ["name", "area"] } },
    ],
    [
      "INSERT INTO city VALUES (2, 'Faro', 3, 'A')",
      { kind: "UniqueConstraintViolation", constraint: { fields: ["index 'lower_note'"] } },
    ],
    [
      "INSERT INTO city VALUES (2, NULL, 3, 'b')",
      { kind: "NullConstraintViolation", constraint: { fields: ["name"] } },
    ],
    ["INSERT INTO street VALUES (7)", { kind: "ForeignKeyConstraintViolation" }],
    ["DELETE FROM city", { kind: "ForeignKeyConstraintViolation" }],
    ["DELETE FROM missing", { kind: "TableDoesNotExist", table: "missing" }],
    ["SELECT missing FROM city", { kind: "ColumnNotFound", column: "missing" }],
    ["INSERT INTO city (missing) VALUES (1)", { kind: "ColumnNotFound", column: "missing" }],
    ["SELECT nothing(1)", { kind: "sqlite", originalCode: "SQLITE_ERROR" }],
  ])("Prisma can identify why `%s` failed", async (sql, cause) => {
    await prisma.executeScript(
      "INSERT INTO city VALUES (1, 'Faro', 2, 'a'); INSERT INTO street VALUES (1)",
    );
    const expected = { name: "DriverAdapterError", cause };
    await expect(prisma.queryRaw(query(sql))).rejects.toMatchObject(expected);
    const tx = await prisma.startTransaction();
    await expect(tx.executeRaw(query(sql))).rejects.toMatchObject(expected);
    await tx.rollback();
  });

  it("a transaction that cannot be replayed after a leader failure is reported to Prisma as retryable", async () => {
    const tx = await prisma.startTransaction();
    await tx.executeRaw(query("INSERT INTO city (name) VALUES ('Faro')"));
    // The client does not keep more statements than fit into a request.
    const large = query(`SELECT 1 -- ${"x".repeat(1_000_000)}`);
    for (let step = 0; step < 8; step += 1) await tx.queryRaw(large);
    (await cluster.killLeader()).start();
    await cluster.ready();
    const conflict = { code: "P2034", cause: { kind: "TransactionWriteConflict" } };
    await expect(tx.commit()).rejects.toMatchObject(conflict);
    await tx.rollback();
    expect((await prisma.queryRaw(query("SELECT * FROM city"))).rows).toEqual([]);
  });
});

it("Prisma transactions support savepoints, and a connection can be reopened", async () => {
  const insert = (id: number) => query(`INSERT INTO city (id, name) VALUES (${id}, 'city ${id}')`);
  const tx = await prisma.startTransaction();
  expect(await tx.executeRaw(insert(1))).toBe(1);
  await tx.createSavepoint("s1");
  await tx.executeRaw(insert(2));
  await tx.rollbackToSavepoint("s1");
  await tx.releaseSavepoint("s1");
  await tx.commit();
  const factory = new PrismaBalsa({ endpoints: cluster.endpoints });
  await (await factory.connect()).dispose();
  const again = await factory.connect();
  expect((await again.queryRaw(query("SELECT id FROM city"))).rows).toEqual([[1]]);
  await again.dispose();
});
