/** Tests which statements wait for each other, and which inserts reserve their rowids. */

import Database from "better-sqlite3";
import { beforeEach, expect, test } from "vitest";
import type { StatementWithArgs } from "../../../../src/model/statement.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { expectAgreement, leaderWith, TEXTS } from "../../support/agreement.ts";
import { TestLeader } from "../../support/engine-harness.ts";
import { RowClient } from "../../support/row-client.ts";

const SCHEMA = `
  CREATE TABLE user (id INTEGER PRIMARY KEY AUTOINCREMENT, email TEXT UNIQUE COLLATE NOCASE, n);
  CREATE TABLE post (id INTEGER PRIMARY KEY, author REFERENCES user ON DELETE CASCADE, n);
  CREATE INDEX by_author ON post (author);
  CREATE TABLE tag (name TEXT PRIMARY KEY, n);
  CREATE TABLE pair (a, b, code UNIQUE, n, PRIMARY KEY (a, b)) WITHOUT ROWID;
  CREATE TABLE audit (what);
  CREATE TRIGGER audited AFTER DELETE ON tag BEGIN INSERT INTO audit VALUES (old.name); END;
  CREATE VIEW named AS SELECT id, email FROM user;
  INSERT INTO user VALUES (1, 'a', 0), (2, 'b', 0);
  INSERT INTO post VALUES (1, 1, 0), (2, 2, 0);
  INSERT INTO tag VALUES ('x', 0), ('y', 0);
  INSERT INTO pair VALUES (1, 1, 'p', 0), (1, 2, 'q', 0);
`;

let leader: TestLeader;
beforeEach(() => {
  leader = new TestLeader();
  leader.exec(SCHEMA);
});

/** Turns the literals in braces into parameters. */
function withParameters(text: string): StatementWithArgs {
  const args = [...text.matchAll(/\{(.*?)\}/g)].map(([, value = ""]) => JSON.parse(value));
  return { sql: text.replace(/\{.*?\}/g, "?"), args };
}

/** Each first statement, the statements that must wait for it, and those that must not. */
const CASES: [string, string[], string[]][] = [
  [
    "SELECT * FROM user WHERE id = {1} LIMIT {1}",
    [
      "UPDATE user SET n = 1 WHERE id = 1",
      'UPDATE user SET n = 1 WHERE id = {"1"}',
      'UPDATE user SET n = 1 WHERE email = {"A"}',
      "UPDATE user SET n = 1 WHERE id IN ({2}, {1})",
      "UPDATE user SET n = 1 WHERE id = CASE WHEN {1} THEN 1 ELSE 2 END",
      "UPDATE user SET n = 1 WHERE id = {0} + 1",
      "UPDATE user SET n = 1 WHERE id BETWEEN 2 AND 3",
      "UPDATE user SET n = 1",
      "DELETE FROM user",
      "INSERT INTO user (email) VALUES ('a') ON CONFLICT DO UPDATE SET n = 1",
      "REPLACE INTO user (email) VALUES ('z'), ('a')",
      "INSERT INTO user (email) SELECT 'z'",
      "CREATE INDEX other ON tag (n)",
    ],
    [
      "UPDATE user SET n = n + {1} WHERE id = {2} RETURNING *",
      'UPDATE user SET email = {"z"} WHERE email = {"b"}',
      "UPDATE user SET n = 1 WHERE id IN ({2}, {3})",
      'INSERT INTO user (email) VALUES ({"y"}), ({"z"}) RETURNING id',
      "INSERT INTO user (email) VALUES ('b') ON CONFLICT DO UPDATE SET n = 1",
      "INSERT INTO post (author) VALUES ({1})",
      "DELETE FROM user WHERE id = 2",
      "DELETE FROM post",
    ],
  ],
  [
    "SELECT * FROM named WHERE email = 'new'",
    ["INSERT INTO user (email) VALUES ('NEW')", "UPDATE user SET email = 'new' WHERE id = 2"],
    ["INSERT INTO user (email) VALUES ('other')", "UPDATE user SET n = 1 WHERE id = 1"],
  ],
  [
    "SELECT * FROM post WHERE id = 9",
    ["INSERT INTO post (id) VALUES ({9})"],
    ["INSERT INTO post (id) VALUES ({8})"],
  ],
  [
    "SELECT count(*) FROM post WHERE author = {1}",
    ["INSERT INTO post (author) VALUES (1)", "DELETE FROM user WHERE id = 2"],
    ["INSERT INTO user (email) VALUES ('z')"],
  ],
  [
    "INSERT INTO post (author) VALUES ({2})",
    ["DELETE FROM user WHERE id = 2"],
    ["UPDATE user SET n = 1 WHERE id = 2"],
  ],
  ["SELECT count(*) FROM audit", ["DELETE FROM tag WHERE name = 'x'"], ["UPDATE tag SET n = 1"]],
  [
    'UPDATE tag SET n = 1 WHERE name = {"x"}',
    ["UPDATE tag SET n = 2 WHERE rowid = 1", "UPDATE tag SET n = 2 WHERE name >= 'y'"],
    ["UPDATE tag SET n = 2 WHERE name = 'y'", "INSERT INTO tag VALUES ('z', 0)"],
  ],
  [
    "SELECT * FROM pair WHERE a = {1} AND b = {1}",
    ["UPDATE pair SET n = 1 WHERE code = 'p'", "UPDATE pair SET n = 1 WHERE a = 1"],
    [
      "UPDATE pair SET n = 1 WHERE code = 'q'",
      "DELETE FROM pair WHERE a = {1} AND b = {2}",
      "INSERT INTO pair VALUES (2, 1, 'r', 0)",
    ],
  ],
];

test.each(CASES)("only the conflicting statements wait for %s", (first, conflicting, others) => {
  const holder = new RowClient(leader);
  expect(holder.step("run", encodeBatch([withParameters(first)])).kind).toBe("provisional");
  const waits = (text: string) => {
    const other = new RowClient(leader);
    const { kind } = other.step("run", encodeBatch([withParameters(text)]));
    other.unlock();
    return kind === "blocked" || kind === "needsDatabase";
  };
  expect([...conflicting, ...others].filter(waits)).toEqual(conflicting);
  for (const text of conflicting) {
    const outcome = leader.batch([withParameters(text)], { id: 7 });
    expect(outcome, text).toMatchObject({ kind: "blocked", by: holder.id });
  }
  expect(holder.commit().kind).not.toBe("failure");
});

test("a plain read does not wait, and a write to a full-text table waits for its readers", () => {
  const texts = leaderWith(TEXTS);
  new RowClient(texts).run("SELECT * FROM f WHERE f MATCH 'word'");
  expect(texts.all("SELECT * FROM f")).toEqual([]);
  expect(texts.script("INSERT INTO f VALUES ('word')").kind).toBe("blocked");
});

const INSERTS: [table: string, rows: number, statement: StatementWithArgs][] = [
  ["user", 1, { sql: 'insert into "user" ("id", "n") values (null, ?) returning "id"', args: [7] }],
  [
    "user",
    1,
    { sql: "INSERT INTO `main`.`user` (`n`) VALUES (?) RETURNING `id` AS `id`", args: [7] },
  ],
  [
    "user",
    1,
    { sql: "INSERT INTO user AS u (n, id) VALUES (coalesce(?, 1), ?);", args: [7, null] },
  ],
  ["user", 1, { sql: "INSERT INTO user (id, n) VALUES (:id, :n)", args: { id: null, n: 7 } }],
  ["user", 1, { sql: "INSERT INTO user(n)VALUES(:n) ON CONFLICT DO NOTHING", args: { n: 7 } }],
  ["post", 1, { sql: "REPLACE INTO post VALUES (NULL, ?, ?)", args: [1, 7] }],
  [
    "post",
    3,
    { sql: "INSERT INTO post (n, author) VALUES (?, ?), (7, 1), (?, ?)", args: [7, 1, 7, 2] },
  ],
  ["post", 2, { sql: "INSERT INTO post (n, rowid) VALUES (?, NULL), (?, ?)", args: [7, 7, null] }],
  ["audit", 1, { sql: "INSERT INTO audit DEFAULT VALUES RETURNING rowid" }],
  ["audit", 1, { sql: "INSERT OR IGNORE INTO audit VALUES (?)", args: [7] }],
];

test.each(INSERTS)(
  "concurrent inserts into %s keep their rowids in any order of commits: %i of %j",
  (table, rows, statement) => {
    const before = Number(leader.all(`SELECT count(*) AS count FROM ${table}`)[0]?.["count"]);
    const open = [new RowClient(leader), new RowClient(leader)];
    const ids = open.map((transaction) => {
      expect(transaction.step("run", encodeBatch([statement])).kind).toBe("provisional");
      return transaction.run("SELECT last_insert_rowid() AS id").rows[0]?.["id"];
    });
    ids.push(leader.run(statement.sql, statement.args).lastInsertRowid);
    expect(ids).toEqual([1, 2, 3].map((count) => before + count * rows));
    for (const transaction of open.reverse()) expect(transaction.commit().kind).toBe("proposal");
    const added = leader.all(`SELECT * FROM ${table} WHERE rowid > ${before}`);
    expect(added.map(({ n = 7 }) => n)).toEqual(Array(3 * rows).fill(7));
    expectAgreement(leader);
  },
);

test("the rows of one insert get consecutive rowids, beyond a gap that is too small", () => {
  const [first, second] = [new RowClient(leader), new RowClient(leader)];
  for (const transaction of [first, second]) transaction.run("INSERT INTO post (n) VALUES (1)");
  first.unlock();
  const { rows } = leader.run("INSERT INTO post (n) VALUES (1), (2) RETURNING id");
  expect(rows).toEqual([{ id: 5 }, { id: 6 }]);
});

test("a reserved rowid is neither one that AUTOINCREMENT has used nor one that its batch names", () => {
  leader.run("DELETE FROM user WHERE id = 2");
  const transaction = new RowClient(leader);
  const batch = ["(id) VALUES (3)", "(n) VALUES (1)"].map((rest) => ({
    sql: `REPLACE INTO user ${rest}`,
  }));
  transaction.step("run", encodeBatch(batch));
  transaction.commit();
  expect(leader.all("SELECT id FROM user ORDER BY id")).toEqual([{ id: 1 }, { id: 3 }, { id: 4 }]);
});

test.each([
  "INSERT INTO post (n) SELECT 1",
  "INSERT INTO post (n) VALUES (1) UNION ALL SELECT 2",
  "INSERT INTO post (id) VALUES (nullif(1, 1))",
  "INSERT INTO post (id) VALUES (NULL), (3)",
  "WITH one AS (SELECT 1) INSERT INTO post (n) VALUES (1)",
  "INSERT INTO post (id) VALUES (3)",
])("%s waits for a transaction that has reserved the next rowid", (sql) => {
  new RowClient(leader).run("INSERT INTO post (n) VALUES (1)");
  expect([new RowClient(leader).send(sql).kind, leader.batch([{ sql }]).kind]).toEqual([
    "blocked",
    "blocked",
  ]);
});

test.each([
  ["post", "INSERT INTO post (id) VALUES (100)"],
  ["post", "UPDATE post SET id = 100 WHERE id = 1"],
  ["post", "DELETE FROM post WHERE id = 2"],
  ["post", "DELETE FROM user WHERE id = 2"],
  ["user", "UPDATE sqlite_sequence SET seq = 900"],
  ["user", "INSERT INTO audit VALUES (900)"],
])("an insert into %s gets SQLite's rowid in a batch that begins with %s", (table, first) => {
  const trigger = `CREATE TRIGGER skip AFTER INSERT ON audit
    BEGIN UPDATE sqlite_sequence SET seq = new.what; END`;
  const insert = `INSERT INTO ${table} (n) VALUES (7)`;
  const query = `SELECT id FROM ${table} WHERE n = 7`;
  const plain = new Database(":memory:");
  plain.exec([SCHEMA, trigger, first, insert].join(";"));
  leader.exec(trigger);
  const transaction = new RowClient(leader);
  transaction.step("run", encodeBatch([{ sql: first }, { sql: insert }]));
  transaction.commit();
  expect(leader.all(query)).toEqual(plain.prepare(query).all());
});

test.each(["table_info(post)", "index_list(post)", "foreign_key_list(post)", "foreign_keys"])(
  "PRAGMA %s runs beside another transaction, as Sequelize needs",
  (pragma) => {
    new RowClient(leader).run("UPDATE post SET n = 1 WHERE id = 1");
    expect(new RowClient(leader).run(`PRAGMA ${pragma}`).rows).not.toEqual([]);
  },
);

test("a BEFORE trigger sees no rowid, as on SQLite", () => {
  leader.exec(`CREATE TRIGGER seen BEFORE INSERT ON post
    BEGIN INSERT INTO audit VALUES (new.id); END`);
  const transaction = new RowClient(leader);
  transaction.run("INSERT INTO post (n) VALUES (1)");
  transaction.commit();
  expect(leader.all("SELECT what FROM audit")).toEqual([{ what: -1 }]);
});

test.each(["PRAGMA user_version", "INSERT INTO missing VALUES (1)"])(
  "%s depends on the schema, so it needs the lock of the database",
  (sql) => {
    const transaction = new RowClient(leader);
    transaction.run("SELECT * FROM post WHERE id = 1");
    expect(transaction.send(sql)).toEqual({ kind: "needsDatabase", reason: "statement" });
  },
);
