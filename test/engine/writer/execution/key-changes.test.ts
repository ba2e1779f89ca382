/** Tests which foreign keys are checked after a request that turns them off. */

import Database from "better-sqlite3";
import { afterEach, expect, test, vi } from "vitest";
import { Orphans } from "../../../../src/engine/writer/execution/orphans.ts";
import {
  expectSameOnFollowers,
  failureOf,
  NEW_CONNECTION,
  TestLeader,
} from "../../support/engine-harness.ts";

const OFF = "PRAGMA foreign_keys = OFF";
const ON = "PRAGMA foreign_keys = ON";
const rebuild = (table: string, columns: string, where = "1") => `
  CREATE TABLE next (${columns}); INSERT INTO next SELECT * FROM ${table} WHERE ${where};
  DROP TABLE ${table}; ALTER TABLE next RENAME TO ${table}`;
const PRODUCT = "id INTEGER PRIMARY KEY, code UNIQUE, name";
const SALE =
  "id INTEGER PRIMARY KEY, customer REFERENCES customer, code REFERENCES product(code), note";
/** With a write on either side of the pragma, SQLite keeps foreign keys on. */
const mixed = (sql: string) =>
  `INSERT INTO log VALUES (1); ${sql}; ${OFF}; INSERT INTO log VALUES (2)`;

function shop(): TestLeader {
  const leader = new TestLeader();
  leader.exec(`
    CREATE TABLE customer (id INTEGER PRIMARY KEY, name); CREATE TABLE product (${PRODUCT});
    CREATE TABLE Sale (${SALE}); CREATE TABLE log (n); CREATE INDEX by_name ON customer (name);
    INSERT INTO customer VALUES (1, 'a'), (2, 'b'); INSERT INTO product VALUES (1, 'x', ''), (2, 'y', '');
    INSERT INTO sale VALUES (1, 1, 'x', ''), (2, 2, 'y', '')`);
  return leader;
}

/** Returns the keys whose rows are read, once for each connection that reads them. */
function scansDuring(run: () => void): string[] {
  const count = vi.spyOn(Orphans.prototype, "count");
  count.mockClear();
  run();
  const keys = new Set(count.mock.calls.map(([key]) => key));
  return [...keys].map(({ child, from }) => `${child}.${from}`.toLowerCase()).sort();
}

afterEach(() => void vi.restoreAllMocks());

test.each<[string, string[]]>([
  ["CREATE TABLE flag (name)", []],
  ["ALTER TABLE sale ADD COLUMN more DEFAULT 1", []],
  ["ALTER TABLE sale ADD COLUMN seller REFERENCES customer", []],
  ["ALTER TABLE sale DROP COLUMN note; ALTER TABLE product RENAME code TO sku", []],
  ["ALTER TABLE customer RENAME TO client; CREATE INDEX by_note ON sale (note)", []],
  ["UPDATE sale SET note = (SELECT name FROM customer c WHERE c.id = sale.customer)", []],
  [
    "UPDATE customer SET name = replace(name, 'a', 'c'); INSERT INTO product (code) VALUES ('z')",
    [],
  ],
  ["DELETE FROM sale WHERE id = 1; DROP TABLE log", []],
  [rebuild("product", PRODUCT), ["sale.code"]],
  [rebuild("sale", SALE), ["sale.code", "sale.customer"]],
])(
  "a request with foreign keys off checks only the keys that it affects, once (%#)",
  (sql, keys) => {
    const leader = shop();
    expect(scansDuring(() => leader.exec(`${OFF}; ${sql}; ${ON}`))).toEqual(keys);
    expectSameOnFollowers(leader);
  },
);

test.each<[string, string[]]>([
  ["UPDATE sale SET customer = 1", []],
  [rebuild("sale", SALE), []],
  [rebuild("product", PRODUCT), ["sale.code"]],
  [`PRAGMA defer_foreign_keys = ON; ${rebuild("product", PRODUCT)}`, ["sale.code"]],
])("the writes that SQLite has checked are not checked again (%#)", (sql, keys) => {
  const leader = shop();
  expect(scansDuring(() => leader.exec(mixed(sql)))).toEqual(keys);
  expect(scansDuring(() => expectSameOnFollowers(leader))).toEqual([]);
});

const manyWrites = Array.from({ length: 120 }, (_, n) => `INSERT INTO log VALUES (${n})`).join(";");

test.each([
  "UPDATE sale SET customer = 9",
  "UPDATE sale SET note = 1, 'CODE' = 9",
  "WITH n AS (SELECT 9) UPDATE sale SET ([customer], note) = (9, 9)",
  "INSERT INTO sale (id) VALUES (1) ON CONFLICT DO UPDATE SET customer = 9",
  "UPDATE customer SET rowid = 9 WHERE id = 1",
  "UPDATE product SET code = 'z' WHERE id = 1",
  "REPLACE INTO product VALUES (1, 'z', '')",
  "DELETE FROM customer",
  "DELETE FROM customer WHERE id = 1; ALTER TABLE customer RENAME TO a; ALTER TABLE a RENAME TO b",
  "CREATE TRIGGER t AFTER INSERT ON log BEGIN UPDATE sale SET code = 9; END; INSERT INTO log VALUES (1); DROP TRIGGER t",
  "ALTER TABLE sale ADD COLUMN seller DEFAULT 9 REFERENCES customer",
  "ALTER TABLE sale ADD COLUMN seller AS (id + 8) REFERENCES customer",
  "ALTER TABLE sale ALTER COLUMN note TO note REFERENCES customer",
  "CREATE TABLE w (id PRIMARY KEY REFERENCES customer) WITHOUT ROWID; INSERT INTO w VALUES (9)",
  "CREATE TABLE odd (name REFERENCES customer(name))",
  "DROP TABLE customer",
  rebuild("product", PRODUCT, "id = 1"),
  rebuild("product", "id INTEGER PRIMARY KEY, code, name"),
  `DELETE FROM product; ${manyWrites}`,
])("a request with foreign keys off fails if it breaks a key (%#)", (sql) => {
  const leader = shop();
  expect(failureOf(leader.script(`${OFF}; ${sql}; ${ON}`)).code).toBe(
    "SQLITE_CONSTRAINT_FOREIGNKEY",
  );
});

test.each([
  ["c (n, p AS (n) REFERENCES customer)", "UPDATE c SET n = 9"],
  ["c (n INTEGER PRIMARY KEY REFERENCES customer)", "UPDATE c SET rowid = 9"],
])("an update fails if it breaks the key of %s without naming its column", (table, sql) => {
  const leader = shop();
  leader.exec(`CREATE TABLE ${table}; INSERT INTO c (n) VALUES (1)`);
  expect(failureOf(leader.script(`${OFF}; ${sql}`)).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
});

test("an edit of the schema fails if it adds a key that rows violate", () => {
  const leader = shop();
  leader.set("allow_writable_schema", "on");
  const edit = `UPDATE sqlite_schema SET sql = replace(sql, 'note', 'note REFERENCES customer') WHERE name = 'Sale'`;
  const failure = failureOf(leader.script(`${OFF}; PRAGMA writable_schema = ON; ${edit}`));
  expect(failure.code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
});

test("old orphans may be copied, even if the write that left them is not committed yet", () => {
  const leader = shop();
  leader.commit();
  leader.connection = { ...NEW_CONNECTION, keys: "off" };
  leader.exec(rebuild("product", PRODUCT, "id = 1"));
  leader.connection = null;
  leader.exec(mixed(rebuild("product", PRODUCT)));
  leader.exec(`${OFF}; ${rebuild("sale", SALE)}`);
  leader.exec(
    `${OFF}; CREATE TABLE moved (${SALE}); INSERT INTO moved SELECT * FROM sale; DROP TABLE sale`,
  );
  leader.exec(`${OFF}; ALTER TABLE moved RENAME TO sale; UPDATE sale SET customer = 1`);
  const failure = failureOf(leader.script(mixed(rebuild("product", PRODUCT, "0"))));
  expect(failure.code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  expectSameOnFollowers(leader);
});

test("a key has as many orphans as PRAGMA foreign_key_check finds, for any affinity and collation", () => {
  const values = ["1", "1.0", "'1'", "'1.0'", "'01'", "1.5", "'a'", "'A'", "'a '", "x'61'", "NULL"];
  const types = ["", "INTEGER", "INT", "TEXT", "REAL", "TEXT COLLATE NOCASE", "COLLATE RTRIM"];
  const shapes = [
    (type: string) => [`(k ${type} PRIMARY KEY)`, "p"],
    (type: string) => [`(k ${type} UNIQUE)`, "p(K)"],
    (type: string) => [`(k ${type}, PRIMARY KEY (k COLLATE NOCASE)) WITHOUT ROWID`, "p"],
  ];
  for (const [parent, target] of shapes.flatMap((shape) => types.map(shape))) {
    const database = new Database(":memory:").defaultSafeIntegers();
    database.exec(`${OFF}; CREATE TABLE p ${parent}; INSERT INTO p VALUES (1)`);
    if (!parent?.includes("INTEGER")) database.exec("INSERT INTO p VALUES ('a')");
    for (const [at, type] of types.entries())
      database.exec(
        `CREATE TABLE c${at} (k ${type} REFERENCES ${target}); INSERT INTO c${at} VALUES (${values.join("), (")})`,
      );
    database.exec(`
      CREATE TABLE pair (a, b, PRIMARY KEY (b, a)); INSERT INTO pair VALUES (1, 2);
      CREATE TABLE two (x, y, FOREIGN KEY (x, y) REFERENCES pair); INSERT INTO two VALUES (2, 1), (2, 1), (1, 2), (9, NULL)`);
    const orphans = new Orphans(database);
    const check = database.prepare("SELECT count(*) FROM pragma_foreign_key_check(?)").pluck();
    for (const key of orphans.keys)
      expect(orphans.count(key), `${parent} ${key.child}`).toBe(Number(check.get(key.child)));
    database.close();
  }
});
