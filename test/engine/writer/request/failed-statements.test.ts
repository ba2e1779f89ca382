/**
 * A failed statement leaves no changes, even where SQLite itself would leave some. Every kind of
 * write is combined with every kind of failure on a later row, and is executed on its own, in a
 * script, in a batch that continues on error, and in a transaction.
 */

import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { encodeBatch, encodeScript } from "../../../../src/wire/statement-codec.ts";
import { stride } from "../../../support/runner/cases.ts";
import { expectSameOnFollowers, TestLeader } from "../../support/engine-harness.ts";

const SCHEMA = `
  CREATE TABLE source (id INTEGER PRIMARY KEY, number INTEGER, json TEXT, bytes INTEGER);
  CREATE TABLE target (id INTEGER PRIMARY KEY, mail UNIQUE, value, CHECK (value IS NOT 'text'));
  CREATE INDEX target_value ON target(value);
  CREATE TABLE strict_target (id INTEGER PRIMARY KEY, mail TEXT UNIQUE, value INTEGER) STRICT;
  CREATE TABLE keyed (id PRIMARY KEY, mail UNIQUE, value INTEGER) WITHOUT ROWID;`;
const TABLES = ["target", "strict_target", "keyed"];
const ROWS = `
  DELETE FROM source;
  INSERT INTO source VALUES (1, 1, '1', 1), (2, 2, '2', 1), (3, 3, '3', 1);
  ${TABLES.map(
    (table) => `DELETE FROM ${table};
    INSERT INTO ${table} VALUES (1, 'a', 1), (2, 'b', 2), (3, 'c', 3), (11, 'd', 4);`,
  ).join("")}`;
/** Makes every expression in `FAILING` fail on the third row of `source`. */
const BREAK =
  "UPDATE source SET number = -9223372036854775808, json = '{bad', bytes = 2000000000 WHERE id = 3";

/** Expressions over a row of `source` that fail on the third row. */
const FAILING = {
  "an overflow": "abs(source.number)",
  "malformed JSON": "json_extract(source.json, '$')",
  "a value that is too large": "length(hex(zeroblob(source.bytes)))",
  "a JSON table": "(SELECT value FROM json_each(source.json))",
};
const INSERTS = ["INSERT", "INSERT OR IGNORE", "INSERT OR FAIL", "INSERT OR REPLACE", "REPLACE"];
const UPDATES = ["UPDATE", "UPDATE OR IGNORE", "UPDATE OR FAIL", "UPDATE OR REPLACE"];

function* statements(): Generator<string> {
  for (const table of TABLES) {
    for (const failing of Object.values(FAILING)) {
      const rows = `SELECT id, 'b' || id, ${failing} FROM source`;
      for (const verb of INSERTS) yield `${verb} INTO ${table} ${rows}`;
      yield `INSERT INTO ${table} ${rows} WHERE true ON CONFLICT (id) DO UPDATE SET value = 9`;
      yield `INSERT INTO ${table} SELECT id + 20, id + 20, ${failing} FROM source RETURNING id`;
      for (const verb of UPDATES) {
        yield `${verb} ${table} SET mail = 'c', value = ${failing} FROM source WHERE source.id = ${table}.id`;
      }
      yield `DELETE FROM ${table} WHERE (SELECT ${failing} FROM source WHERE source.id = ${table}.id) > 0`;
    }
    // Insert text into an INTEGER PRIMARY KEY, a typed column and a column with a CHECK constraint.
    const wrong = table === "keyed" ? "abs(-9223372036854775807 - 1)" : "'text'";
    for (const verb of INSERTS) {
      if (verb === "INSERT OR IGNORE" && table === "target") continue;
      yield `${verb} INTO ${table} VALUES (1, 'b', 5), (21, 'y', 6), (22, 'z', ${wrong})`;
      if (table === "strict_target" && verb !== "INSERT OR IGNORE")
        yield `${verb} INTO ${table} VALUES (1, 'b', 'text')`;
    }
    if (table !== "keyed") {
      yield `REPLACE INTO ${table} VALUES (2, 'x', 5), (3, 'y', 6), ('x', 'z', 7)`;
      yield `UPDATE OR REPLACE ${table} SET id = CASE id WHEN 1 THEN 2 ELSE 'x' END, mail = 'd'`;
    }
  }
}

/** If any of these objects exists, Balsa uses a different code path for all writes. */
const SIDE_EFFECTS = `
  CREATE TABLE child (id REFERENCES target(id) ON DELETE CASCADE);
  CREATE TRIGGER copied AFTER INSERT ON keyed WHEN new.id > 11 BEGIN
    INSERT INTO source(id) VALUES (new.id + 100);
  END;
  CREATE VIRTUAL TABLE text USING fts5(words)`;

function open(schema: string): TestLeader {
  const leader = new TestLeader();
  leader.exec(schema);
  leader.exec(`${ROWS}; ${BREAK}`);
  leader.commit();
  return leader;
}

function checkIntegrity(path: string): void {
  const database = new Database(path, { readonly: true });
  try {
    expect(database.pragma("integrity_check", { simple: true })).toBe("ok");
  } finally {
    database.close();
  }
}

const WAYS: { readonly [way: string]: (leader: TestLeader, sql: string) => ExecuteOutcome } = {
  "on its own, after the same SQL has succeeded": (leader, sql) => {
    leader.exec(ROWS);
    leader.execute(encodeBatch([{ sql }]));
    leader.exec(`${ROWS}; ${BREAK}`);
    return leader.execute(encodeBatch([{ sql }]));
  },
  "in a script": (leader, sql) => leader.execute(encodeScript(`SELECT 1; ${sql}`)),
  "in a batch that continues on error": (leader, sql) => {
    const outcome = leader.execute(
      encodeBatch([{ sql }, { sql: "UPDATE source SET number = number" }], undefined, "continue"),
    );
    expect(outcome.kind, sql).toBe("proposal");
    return { kind: "failure" } as ExecuteOutcome;
  },
  "in a transaction that catches the error": (leader, sql) => {
    leader.transact("begin");
    const outcome = leader.step(sql);
    leader.step("UPDATE source SET number = number");
    expect(leader.transact("commit").kind, sql).toBe("proposal");
    return outcome;
  },
};

describe.each([
  ["in a plain schema", SCHEMA],
  ["in a schema with cascades, triggers and FTS5", `${SCHEMA} ${SIDE_EFFECTS}`],
])("a statement that fails on a later row %s", (_where, schema) => {
  test.each(Object.keys(WAYS))("the statement leaves no changes when it runs %s", (way) => {
    const first = Object.keys(WAYS).indexOf(way) % stride(3);
    const leader = open(schema);
    const before = readFileContent(leader.path);
    // Each mode runs a third of the statements, so any three consecutive modes cover them all.
    const some = [...statements()].filter((_sql, at) => at % stride(3) === first);
    for (const sql of some) {
      const outcome = WAYS[way]?.(leader, sql);
      expect(outcome?.kind, sql).toBe("failure");
      leader.commit();
      expect(readFileContent(leader.path), sql).toStrictEqual(before);
    }
    expect(some.length).toBeGreaterThan(50);
    checkIntegrity(leader.path);
    expect(readFileContent(leader.follower(() => 7))).toStrictEqual(before);
  });
});

test("changes() counts the rows before RAISE(FAIL), even if the insert has not run before", () => {
  const schema = `
    CREATE TABLE t (a); CREATE TABLE seen (changes);
    CREATE TRIGGER stops BEFORE INSERT ON t WHEN new.a = 2 BEGIN SELECT RAISE(FAIL, 'stop'); END`;
  const insert = "INSERT INTO t VALUES (1), (2)";
  const record = "INSERT INTO seen VALUES (changes())";
  const plain = new Database(":memory:").exec(schema);
  expect(() => plain.exec(insert)).toThrow("stop");
  expect(plain.exec(record).prepare("SELECT * FROM seen").all()).toEqual([{ changes: 1 }]);

  const leader = new TestLeader();
  leader.exec(schema);
  leader.commit();
  leader.transact("begin");
  leader.transact({ kind: "run", batch: encodeBatch([{ sql: "SELECT 1" }, { sql: insert }]) });
  leader.step(record);
  leader.transact("commit");
  leader.commit();
  expect(leader.all("SELECT * FROM seen")).toEqual([{ changes: 1 }]);
});

describe("a write to a table that a trigger changes stops at the same row as in SQLite", () => {
  const rows = (third: string) =>
    `INTO t(a) SELECT iif(value = 3, ${third}, 1) FROM json_each('[1, 2, 3]')`;
  const badJson = rows("json('{' || value)");

  test.each([
    ["a UNIQUE", `INSERT OR ROLLBACK ${badJson}`],
    ["a UNIQUE ON CONFLICT ROLLBACK", `INSERT ${badJson}`],
    ["a UNIQUE", `INSERT ${badJson}`],
    ["a", `INSERT ${rows("RAISE(IGNORE)")}`],
    ["a UNIQUE ON CONFLICT ROLLBACK", `INSERT ${rows("RAISE(ABORT, 'three')")}`],
    ["a", `INSERT ${rows("RAISE(ABORT, 'three')")}`],
    ["a", "UPDATE t SET day = '2020-01-01' WHERE iif(a = 8, RAISE(IGNORE), 1)"],
  ])("with the column %s, a trigger runs %s", (column, body) => {
    const schema = `
      CREATE TABLE t (${column}, day); CREATE INDEX by_day ON t (date(day)); INSERT INTO t(a) VALUES (7), (8), (9);
      CREATE TABLE start (a); CREATE TRIGGER fills AFTER INSERT ON start BEGIN ${body}; END`;
    const [write, read] = ["INSERT INTO start VALUES (1)", "SELECT * FROM t"];
    const plain = new Database(":memory:").exec(`${schema}; BEGIN`);
    let expected: object = { kind: "answer" };
    try {
      plain.exec(write);
    } catch (error) {
      const { code } = error as { code: string };
      expected = { kind: plain.inTransaction ? "failure" : "broken", failure: { code } };
    }
    const leader = open(SCHEMA + schema);
    leader.transact("begin");
    expect(leader.step(write)).toMatchObject(expected);
    if (!plain.inTransaction) return;
    leader.transact("commit");
    expect(leader.all(read)).toStrictEqual(plain.prepare(read).all());
  });
});

describe("an exhausted AUTOINCREMENT is not reported as a full disk, even if SQLite has rolled back its cause", () => {
  const schema = `
    CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a CHECK (a IS NOT NULL OR id <> 9223372036854775807));
    INSERT INTO t(a) VALUES (1);
    CREATE TABLE sets_sequence (a);
    CREATE TRIGGER sets AFTER INSERT ON sets_sequence BEGIN UPDATE sqlite_sequence SET seq = 9223372036854775807; END`;
  const insert = "INSERT OR REPLACE INTO t(a) VALUES (2), (3), (4)";
  const full = {
    kind: "broken",
    failure: { code: "SQLITE_FULL", message: expect.stringContaining("AUTOINCREMENT") },
  };

  describe.each([
    "INSERT INTO t(id) VALUES (9223372036854775806)",
    "UPDATE t SET id = 9223372036854775805",
    "UPDATE sqlite_sequence SET seq = 9223372036854775807",
    "UPDATE sqlite_sequence SET seq = 9223372036854775806",
    "INSERT OR IGNORE INTO t VALUES (9223372036854775807, NULL)",
    "INSERT INTO sets_sequence VALUES (1)",
  ])("after %s", (cause) => {
    test("in the same transaction", () => {
      expect(() => new Database(":memory:").exec(`${schema}; BEGIN; ${cause}; ${insert}`)).toThrow(
        "disk is full",
      );
      const leader = open(SCHEMA + schema);
      leader.transact("begin");
      leader.step(cause);
      expect(leader.step(insert)).toMatchObject(full);
    });

    test("in an earlier request of the same commit", () => {
      const leader = open(SCHEMA + schema);
      leader.run(cause);
      expect(leader.batch([{ sql: insert }])).toMatchObject(full);
    });
  });

  test("a row of sqlite_sequence may name any table, and hold any value", () => {
    const leader = open(`${SCHEMA}${schema}`);
    const add = "INSERT INTO sqlite_sequence VALUES (?, ?)";
    leader.run(add, ["keyed", 1]);
    for (const name of ["missing", 7, null]) leader.run(add, [name, "text"]);
    leader.run("UPDATE sqlite_sequence SET seq = 9223372036854775807 WHERE name = 't'");
    leader.run("UPDATE sqlite_sequence SET seq = 5 WHERE name = 't'");
    leader.run("INSERT INTO t(a) VALUES (2)");
    expectSameOnFollowers(leader);
    expect(leader.batch([{ sql: "UPDATE t SET id = 9223372036854775806 WHERE a = 2" }]).kind).toBe(
      "proposal",
    );
    expect(leader.batch([{ sql: insert }])).toMatchObject(full);
  });

  test("in the same statement", () => {
    const sql = "INSERT INTO t VALUES (9223372036854775806, 1), (NULL, 2), (NULL, 3)";
    expect(open(SCHEMA + schema).batch([{ sql }])).toMatchObject(full);
  });

  test("after the fast path has ignored a row", () => {
    const leader = open(SCHEMA + schema);
    for (const id of [5n, 6n, 2n ** 63n - 1n])
      leader.run("INSERT OR IGNORE INTO t VALUES (?, NULL)", [id]);
    expect(leader.batch([{ sql: insert }])).toMatchObject(full);
  });

  test("on the fast path", () => {
    const leader = open(SCHEMA + schema);
    const sql = "INSERT INTO t(id) VALUES (?)";
    leader.run(sql, [5]);
    leader.run("UPDATE sqlite_sequence SET seq = 9223372036854775807");
    expect(leader.batch([{ sql, args: [null] }])).toMatchObject(full);
  });
});
