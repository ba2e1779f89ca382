/**
 * The date, time and random functions match SQLite's, except that the log entry determines the
 * current time and the seed.
 */

import Database from "better-sqlite3";
import { afterAll, afterEach, beforeEach, describe, expect, test } from "vitest";
import { DeterministicFunctions } from "../../../../src/engine/writer/determinism/deterministic-functions.ts";
import { SeededRandom } from "../../../../src/engine/writer/determinism/seeded-random.ts";
import { writeSeed } from "../../../support/runner/random.ts";

const NOW_MS = Date.UTC(2024, 1, 29, 23, 59, 58, 987);
const NOW = "2024-02-29 23:59:58.987";

const stock = new Database(":memory:");
const fed = new Database(":memory:");
const functions = new DeterministicFunctions(fed);
for (const database of [stock, fed]) database.defaultSafeIntegers(true);
beforeEach(() => {
  functions.beginRequest(NOW_MS, writeSeed(1));
  functions.fixClock();
});
afterEach(() => functions.releaseClock());
afterAll(() => {
  stock.close();
  fed.close();
});

function ask(database: Database.Database, expression: string, args: unknown[] = []): unknown {
  return database.prepare(`SELECT ${expression}`).pluck().get(args);
}

describe("the current time is the entry's log time", () => {
  test.each<[string, unknown]>([
    ["date()", "2024-02-29"],
    ["time()", "23:59:58"],
    ["datetime()", "2024-02-29 23:59:58"],
    ["unixepoch()", 1_709_251_198n],
    ["date('now')", "2024-02-29"],
    ["date('NOW')", "2024-02-29"],
    ["datetime('now', '+1 second')", "2024-02-29 23:59:59"],
    ["datetime('now', 'localtime')", "2024-02-29 23:59:58"],
    ["datetime('now', 'utc', '+1 day')", "2024-03-01 23:59:58"],
    ["datetime('now', 'subsec')", NOW],
    ["datetime('subsec')", NOW],
    ["datetime('subsecond')", NOW],
    ["datetime('SubSec', '+1 day')", "2024-03-01 23:59:58.987"],
    ["unixepoch('subsec')", 1_709_251_198.987],
    ["unixepoch('now')", 1_709_251_198n],
    ["datetime('now', 'unixepoch')", null],
    ["strftime('%s')", "1709251198"],
    ["strftime('%Y-%m-%d', 'now')", "2024-02-29"],
    ["strftime('%f', 'now', '+0.013 seconds')", "59.000"],
    ["timediff('now', '2024-02-29')", "+0000-00-00 23:59:58.987"],
    ["timediff('2024-02-29', 'now')", "-0000-00-00 23:59:58.987"],
    ["CURRENT_TIMESTAMP", "2024-02-29 23:59:58"],
    ["CURRENT_DATE", "2024-02-29"],
    ["CURRENT_TIME", "23:59:58"],
    ["current_timestamp", "2024-02-29 23:59:58"],
  ])("%s is evaluated at the log time of the entry", (expression, expected) => {
    expect(ask(fed, expression)).toStrictEqual(expected);
  });

  test("julianday() of the current time is exact", () => {
    expect(ask(fed, "julianday()")).toBe(ask(stock, "julianday(?)", [NOW]));
    expect(ask(fed, "julianday('now')")).toBe(ask(stock, "julianday(?)", [NOW]));
  });

  test.each<[string, unknown]>([
    ["a blob", Buffer.from("now")],
    ["an uppercase blob", Buffer.from("NOW")],
    ["a string with an embedded NUL", "now\0and more"],
    ["a blob with an embedded NUL", Buffer.from("now\0\xff")],
    ["the blob 'subsec'", Buffer.from("subsec")],
  ])("a time value passed as %s does not read the system clock", (_spelling, value) => {
    expect(ask(fed, "date(?)", [value])).toBe("2024-02-29");
    expect(ask(fed, "strftime('%Y', ?)", [value])).toBe("2024");
    expect(ask(fed, "timediff(?, '2024-02-29')", [value])).toMatch(/^\+0000-00-00 23:59:58/);
  });

  test("the current time is the log time in triggers, defaults, views and CTEs", () => {
    fed.exec(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, at DEFAULT CURRENT_TIMESTAMP, d DEFAULT (date('now')));
      CREATE TABLE log (at, value);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN
        INSERT INTO log VALUES (datetime('now'), random());
      END;
      CREATE VIEW v AS SELECT time() AS at;
      INSERT INTO t DEFAULT VALUES;
    `);
    const all = fed.prepare(
      "WITH c AS (SELECT date() AS x) SELECT t.at AS a, d, log.at AS b, v.at AS c, x FROM t, log, v, c",
    );
    expect(all.get()).toStrictEqual({
      a: "2024-02-29 23:59:58",
      d: "2024-02-29",
      b: "2024-02-29 23:59:58",
      c: "23:59:58",
      x: "2024-02-29",
    });
  });
});

describe("random functions", () => {
  const roll = (count: number) =>
    Array.from({ length: count }, () => ask(fed, "random()") as bigint);

  test("random numbers repeat only when both the seed and the statement index are the same", () => {
    functions.beginRequest(NOW_MS, writeSeed(1));
    const first = roll(5);
    functions.beginRequest(NOW_MS, writeSeed(1));
    expect(roll(5)).toStrictEqual(first);
    functions.beginStatement(1);
    const second = roll(5);
    expect(second).not.toStrictEqual(first);
    functions.beginStatement(1);
    expect(roll(5)).toStrictEqual(second);
    for (const other of [0, 2, 2 ** 31]) {
      functions.beginRequest(NOW_MS, writeSeed(other));
      expect(roll(5)).not.toStrictEqual(first);
    }
  });

  test("random() returns a different value for every row", () => {
    const rows = fed
      .prepare(
        "WITH n(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM n WHERE i<1000) SELECT random() FROM n",
      )
      .pluck()
      .all();
    expect(new Set(rows).size).toBe(1000);
  });

  test("random bytes are the ChaCha20 keystream for the seed and match the test vector in RFC 8439, A.1", () => {
    functions.beginRequest(NOW_MS, writeSeed(0));
    expect([ask(fed, "hex(randomblob(7))"), ask(fed, "hex(randomblob(9))"), ...roll(1)]).toEqual([
      "76B8E0ADA0F13D",
      "90405D6AE55386BD28",
      0x1aed8da0b819d2bdn,
    ]);
  });

  test("random bytes never repeat within a statement, whatever sizes are requested", () => {
    functions.beginRequest(NOW_MS, writeSeed(1));
    const sizes = [500, 16, 513, 16, 4000, 496, 16, 16];
    const all = sizes.map((size) => `${ask(fed, `hex(randomblob(${size}))`)}`);
    const pieces = all.flatMap((hex) => hex.match(/.{16}/g) ?? []);
    expect(new Set(pieces).size).toBe(pieces.length);
  });

  test("each bit of a random number is set about half of the time", () => {
    const random = new SeededRandom(writeSeed(3), 5);
    const ones = Array.from({ length: 64 }, () => 0);
    for (let i = 0; i < 4000; i++) {
      let value = BigInt.asUintN(64, random.int64());
      for (let bit = 0; bit < 64; bit++, value >>= 1n) ones[bit]! += Number(value & 1n);
    }
    for (const count of ones) expect(Math.abs(count - 2000)).toBeLessThan(250);
  });

  test("a call with the wrong number of arguments raises SQLite's error", () => {
    for (const call of ["random(1)", "randomblob()"]) {
      expect(() => ask(fed, call), call).toThrow(expect.objectContaining({ code: "SQLITE_ERROR" }));
    }
  });

  test("randomblob() returns the same number of bytes as in SQLite", () => {
    for (const length of ["0", "-5", "NULL", "1", "17", "'3x'", "2.9", "x'34'", "'a'"]) {
      const call = `length(randomblob(${length}))`;
      expect(ask(fed, call), call).toBe(ask(stock, call));
    }
    // The call is rejected before any memory is allocated.
    expect(() => ask(fed, "randomblob(536870889)")).toThrow(/too big/);
  });
});
