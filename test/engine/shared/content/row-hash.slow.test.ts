/** Tests that hooks.c encodes rows for the content digest exactly as earlier releases did. */

import { createHash } from "node:crypto";
import Database from "better-sqlite3";
import fc from "fast-check";
import { expect, onTestFinished, test } from "vitest";
import { readContent, readTables } from "../../../../src/engine/shared/content/content-digest.ts";
import { RowHash, Scanner } from "../../../../src/engine/shared/content/row-hash.ts";
import { cases } from "../../../support/runner/cases.ts";
import { DIGEST_CASES, digestOfScripts } from "../../support/digest-cases.ts";

type Value = null | bigint | number | Uint8Array | { text: Uint8Array };

/** The reference implementation of the encoding. */
function hashOf(rows: readonly (readonly Value[])[]): string {
  const hash = createHash("sha256");
  const put = (kind: number, bytes: Uint8Array, length = bytes.length) => {
    const head = Buffer.alloc(5, kind);
    head.writeUInt32LE(length, 1);
    hash.update(head).update(bytes);
  };
  for (const row of rows) {
    put(0, Buffer.alloc(0), row.length);
    for (const value of row) {
      const number = Buffer.alloc(8);
      if (value === null) put(1, Buffer.alloc(0));
      else if (typeof value === "bigint") put(2, number, number.writeBigInt64LE(value));
      else if (typeof value === "number") put(3, number, number.writeDoubleLE(value));
      else if ("text" in value) put(4, value.text);
      else put(5, value);
    }
  }
  return hash.digest("hex");
}

function open(script: string): Database.Database {
  const database = new Database(":memory:").exec(script);
  onTestFinished(() => void database.close());
  return database;
}

test.each(Object.entries(DIGEST_CASES))(
  "the digest equals that of 0.3.0 for %s",
  { timeout: 120_000 },
  (_, [expected, ...scripts]) => {
    expect(digestOfScripts(scripts, (database) => readContent(database).digest)).toBe(expected);
  },
);

test("a table of random values has the hash of the reference implementation", () => {
  const text = fc.string({ unit: "binary" }).map((string) => Buffer.from(string));
  const value = fc.oneof(
    fc.constant(null),
    fc.bigInt(-(2n ** 63n), 2n ** 63n - 1n),
    fc.double({ noNaN: true }),
    fc.uint8Array(),
    fc.record({ text }),
    fc.record({ text: fc.uint8Array({ maxLength: 2 }) }),
  );
  const database = open("CREATE TABLE t (a, b)");
  const property = fc.property(fc.array(fc.tuple(value, value), { size: "medium" }), (rows) => {
    database.exec("DELETE FROM t");
    for (const row of rows) {
      const given = row.map((one) =>
        typeof one === "object" && one !== null && "text" in one ? one.text : one,
      );
      const sql = row.map((one, at) => (one === given[at] ? "?" : "CAST(? AS TEXT)"));
      database.prepare(`INSERT INTO t VALUES (${sql})`).run(given);
    }
    const hash = hashOf(rows.map((row, at) => [BigInt(at + 1), ...row]));
    expect(readContent(database).tables).toEqual([{ name: "t", rows: rows.length, hash }]);
  });
  fc.assert(property, { numRuns: cases(1_000) });
});

test("invalid UTF-8 in a virtual table counts as the text that JavaScript decodes", () => {
  const edges = Buffer.from("417f808f909fa0bdbfc1c2dfe0e1edeff0f1f4f5", "hex");
  let texts = [Buffer.alloc(0)];
  for (let length = 1; length <= 4; length += 1)
    texts = texts.flatMap((text) => [...edges].map((byte) => Buffer.from([...text, byte])));
  // ASCII is skipped in words, so each position in a word needs a case.
  for (let at = 0; at < 30; at += 1) texts.push(Buffer.alloc(30, "a").fill(0x80, at, at + 1));
  const database = open("CREATE TABLE t (a)");
  const insert = database.prepare("INSERT INTO t VALUES (CAST(? AS TEXT))");
  for (const text of texts) insert.run(text);
  const sum = new RowHash(new Scanner(database));
  sum.addSelect("SELECT a FROM t");
  const decoded = texts.map((text) => [{ text: Buffer.from(text.toString()) }]);
  expect(sum.finish().hash).toBe(hashOf(decoded));
}, 120_000);

test("a wide row is hashed in batches of about one value", () => {
  const database = open("");
  const sizes: number[] = [];
  const selects = [`SELECT ${Array(20).fill("zeroblob(100000)")}`];
  new Scanner(database).run({ mode: "plain", selects }, (bytes) => sizes.push(bytes.length));
  expect(sizes).toEqual([100_010, ...Array(19).fill(100_005)]);
});

test("the fastest mode refuses a large value before SQLite loads it", () => {
  const database = open("CREATE TABLE t AS SELECT zeroblob(17000000) AS a");
  // Only the result's length is small, so only SQLite's own limit can refuse the row.
  const scan = { mode: "small", selects: ["SELECT substr(a, 1, 1) FROM t"] } as const;
  expect(new Scanner(database).run(scan, () => {})).toBe(false);
  expect(database.prepare("SELECT a FROM t").pluck().get()).toHaveLength(17_000_000);
});

test("progress is reported within a table, and an error in it leaves no scan open", () => {
  const database = open(`CREATE TABLE t AS
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 99999) SELECT i FROM n`);
  const progress = (_table: string, rows: number) => {
    if (rows > 5_000 && rows < 10_000) throw new Error("cancelled");
  };
  expect(() => [...readTables(database, { progress })]).toThrow("cancelled");
  // An open scan would lock the table.
  database.exec("DROP TABLE t");
});

test("a view cannot call the functions of a scan", () => {
  const database = open("CREATE VIEW v AS SELECT balsa_scan_open(0, 'SELECT 1')");
  readContent(database);
  expect(() => database.prepare("SELECT * FROM v").get()).toThrow("unsafe use");
});
