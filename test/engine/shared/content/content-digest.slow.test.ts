/** Tests which differences between databases change the content digest. */

import { closeSync, openSync, rmSync, writeSync } from "node:fs";
import Database from "better-sqlite3";
import { expect, test, vi } from "vitest";
import {
  digestsOf,
  readContent,
  readFileContent,
  readTables,
  unreadable,
} from "../../../../src/engine/shared/content/content-digest.ts";
import { contentOf } from "../../support/agreement.ts";
import { freshPath, TestLeader } from "../../support/engine-harness.ts";

const SCHEMA = `
  CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v);
  CREATE TABLE w (a TEXT, b, PRIMARY KEY (a, b)) WITHOUT ROWID;
  CREATE VIRTUAL TABLE f USING fts5(text);
  CREATE VIRTUAL TABLE r USING rtree(id, x0, x1);
  CREATE TABLE balsa_meta (id);
`;
const ROWS = [
  "INSERT INTO t(v) VALUES (1), (2.0), ('3'), (x'04'), (NULL)",
  "INSERT INTO w VALUES ('b', 1), ('a', 2)",
  "INSERT INTO f VALUES ('hello world'), ('hello again')",
  "INSERT INTO r VALUES (1, 0, 1), (2, 5, 6)",
];

function fileWith(...statements: string[]): string {
  const path = freshPath();
  const database = new Database(path);
  database.pragma("synchronous = OFF");
  database.unsafeMode(true);
  for (const statement of [SCHEMA, ...statements]) database.exec(statement);
  database.close();
  return path;
}

const digestOf = (path: string) => readFileContent(path).digest;

test("the digest of known content is stable, because archives store it (increment ENGINE to change it)", () => {
  expect(digestOf(fileWith(...ROWS))).toMatchInlineSnapshot(
    `"433680ab21f32328f4033a6c46dd717a51b790ab3c9c75b68a7b1d498fdd5a3a"`,
  );
});

test.each([
  ["invalid UTF-8", "CAST(x'61ff' AS TEXT)", "c2bb8e9040e0d2e7"],
  ["a very large value", "zeroblob(17000000)", "2571f341bcdf11ed"],
])("the digest is stable for a table with %s between ordinary rows", (_, value, digest) => {
  const path = fileWith(
    "CREATE TABLE u (v, unused AS (1)); CREATE INDEX by_v ON u (v DESC)",
    `INSERT INTO u VALUES (-1), (9007199254740993), ('é'), (${value}), (0.5), ('z')`,
  );
  expect(digestOf(path).slice(0, 16)).toBe(digest);
});

test("page layout and Balsa's internal tables do not affect the content digest", () => {
  const plain = fileWith(...ROWS);
  const churned = fileWith(
    "CREATE TABLE gone AS WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i+1 FROM n WHERE i<999) SELECT * FROM n",
    ...ROWS.toReversed(),
    "DROP TABLE gone",
    "INSERT INTO f(f) VALUES ('optimize')",
    "INSERT INTO balsa_meta VALUES (7)",
  );
  expect(readFileContent(churned)).toStrictEqual(readFileContent(plain));
});

test.each([
  ["an extra row", "INSERT INTO t(v) VALUES (6)"],
  ["a different value", "UPDATE t SET v = 9 WHERE id = 1"],
  ["a different value type", "UPDATE t SET v = 1.0 WHERE id = 1"],
  ["text in place of a blob", "UPDATE t SET v = '\u0004' WHERE id = 4"],
  ["a different rowid", "UPDATE t SET id = 77 WHERE id = 5"],
  ["a different key in a WITHOUT ROWID table", "UPDATE w SET b = 3 WHERE a = 'a'"],
  ["a different AUTOINCREMENT counter", "INSERT INTO t(v) VALUES (1); DELETE FROM t WHERE id = 6"],
  ["different text in an FTS5 table", "UPDATE f SET text = 'other' WHERE rowid = 1"],
  ["a different box in an R*Tree", "UPDATE r SET x1 = 2 WHERE id = 1"],
  ["a different schema", "CREATE INDEX i ON t(v)"],
  ["a different user_version", "PRAGMA user_version = 3"],
])("%s changes the content digest", (_what, statement) => {
  expect(digestOf(fileWith(...ROWS, statement))).not.toBe(digestOf(fileWith(...ROWS)));
});

test("an FTS5 index that does not match its content changes the content digest", () => {
  const external = [
    "CREATE TABLE c (id INTEGER PRIMARY KEY, text)",
    "CREATE VIRTUAL TABLE fc USING fts5(text, content = 'c', content_rowid = 'id')",
    "INSERT INTO c VALUES (1, 'hello')",
  ];
  const good = fileWith(...external, "INSERT INTO fc(rowid, text) VALUES (1, 'hello')");
  const bad = fileWith(...external, "INSERT INTO fc(rowid, text) VALUES (1, 'other')");
  expect(digestOf(bad)).not.toBe(digestOf(good));
});

test.each([
  ["a view", "v", "CREATE VIEW v AS SELECT id, text, random() AS r FROM c"],
  [
    "a view named like a shadow table",
    "fc_content",
    "CREATE VIEW fc_content AS SELECT id, text, random() AS r FROM c",
  ],
  ["a dropped table", "gone", ""],
])("the digest of an FTS5 table over %s depends only on stored values", (_what, content, view) => {
  const external = [
    "CREATE TABLE c (id INTEGER PRIMARY KEY, text); INSERT INTO c VALUES (1, 'hello')",
    view,
    `CREATE VIRTUAL TABLE fc USING fts5(text, r UNINDEXED, content = ${content}, content_rowid = id)`,
    "INSERT INTO fc(rowid, text) VALUES (1, 'hello')",
  ];
  const path = fileWith(...external);
  expect(digestOf(path)).toBe(digestOf(path));
  expect(differing(path, path)).toEqual([]);
  expect(digestOf(fileWith(...external, "UPDATE c SET text = 'x'"))).not.toBe(digestOf(path));
});

test("a virtual table that stores nothing does not change the digest", () => {
  const pages = "CREATE VIRTUAL TABLE pages USING dbstat";
  const churn = "INSERT INTO balsa_meta VALUES (zeroblob(9000))";
  expect(digestOf(fileWith(pages, churn))).toBe(digestOf(fileWith(pages)));
});

test("reading the content leaves no temporary tables", () => {
  const database = new Database(fileWith(...ROWS), { readonly: true });
  expect(readContent(database).digest).toBe(readContent(database).digest);
  expect(database.inTransaction).toBe(false);
  expect(database.prepare("SELECT count(*) AS n FROM sqlite_temp_schema").get()).toEqual({ n: 0 });
  database.close();
});

test("the digest covers tables with unusual names and with columns that shadow the rowid", () => {
  const odd =
    'CREATE TABLE "a""b" (rowid, _rowid_, oid); INSERT INTO "a""b" VALUES (2, 1, 1), (1, 2, 2)';
  const names = readFileContent(fileWith(odd)).tables.map(({ name, rows }) => [name, rows]);
  expect(names).toContainEqual(['a"b', 2]);
});

const beneath = (path: string) => new Map(contentOf(path).map((one) => [one.name, one.hash]));

function differing(left: string, right: string): string[] {
  const [a, b] = [beneath(left), beneath(right)];
  expect([...a.keys()]).toEqual([...b.keys()]);
  return [...a.keys()].filter((name) => a.get(name) !== b.get(name));
}

test("with the `beneath` option, the digest covers shadow tables, sessions and invalid UTF-8", () => {
  const own =
    "CREATE TABLE balsa_session (id, answers); INSERT INTO balsa_session VALUES (1, x'00')";
  const plain = fileWith(...ROWS, own);
  expect(differing(plain, fileWith(...ROWS, own))).toEqual([]);
  const cases: readonly [change: string, tables: string[]][] = [
    ["UPDATE balsa_session SET answers = x'01'", ["balsa_session"]],
    ["UPDATE r_node SET data = CAST(data || x'00' AS BLOB)", ["r_node"]],
    ["UPDATE f_docsize SET sz = x'09' WHERE id = 1", ["f_docsize"]],
  ];
  for (const [change, tables] of cases) {
    expect(differing(plain, fileWith(...ROWS, own, change)), change).toEqual(tables);
  }
  const text = (byte: string) => fileWith(`INSERT INTO t(v) VALUES (CAST(x'61${byte}' AS TEXT))`);
  expect(differing(text("ff"), text("fe"))).toEqual(["t"]);
});

test("changing one byte in the middle of a very large value changes the digest", () => {
  const large = (byte: string) => {
    return fileWith(
      "INSERT INTO t(v) VALUES (zeroblob(9000000)), ('small')",
      `UPDATE t SET v = CAST(v || x'${byte}' || zeroblob(9000000) AS BLOB) WHERE id = 1`,
      "CREATE TABLE x (k TEXT COLLATE NOCASE PRIMARY KEY, v) WITHOUT ROWID",
      `INSERT INTO x VALUES ('k', CAST(zeroblob(17000000) || x'${byte}' AS TEXT))`,
    );
  };
  expect(differing(large("01"), large("01"))).toEqual([]);
  expect(differing(large("01"), large("02"))).toEqual(["t", "x"]);
});

test("a corrupt table is reported and the other tables are still read", () => {
  const path = fileWith(...ROWS);
  const database = new Database(path);
  const page = database
    .prepare("SELECT rootpage FROM sqlite_schema WHERE name = 't'")
    .pluck()
    .get();
  database.close();
  const file = openSync(path, "r+");
  writeSync(file, Buffer.from([0xff]), 0, 1, (Number(page) - 1) * 4_096);
  closeSync(file);
  const found = beneath(path);
  expect(found.get("t")).toBe("unreadable: SQLITE_CORRUPT");
  expect(found.get("w")).toMatch(/^[0-9a-f]{64}$/);
});

test("a node's content digest equals that of an exported file", () => {
  const session = "CREATE TABLE balsa_session (id); INSERT INTO balsa_session VALUES (1)";
  const own = digestsOf(contentOf(fileWith(...ROWS, session)));
  const plain = fileWith(...ROWS);
  expect(own.content).toBe(digestOf(plain));
  expect(own.all).not.toBe(digestsOf(contentOf(plain)).all);
});

test.each([
  ["a value's type", "UPDATE t SET v = x'33' WHERE id = 3", ["t"]],
  ["the last bit of a real", "UPDATE t SET v = 2.0000000000000004 WHERE id = 2", ["t"]],
  ["a stored generated column", "UPDATE g SET a = 2", ["g"]],
  ["the rowid of a table without a primary key", "UPDATE g SET rowid = 7", ["g"]],
  ["a key in a WITHOUT ROWID table", "UPDATE w SET b = 3 WHERE a = 'b'", ["w"]],
  ["an AUTOINCREMENT counter", "UPDATE sqlite_sequence SET seq = 77", ["sqlite_sequence"]],
  ["the statistics", "UPDATE sqlite_stat1 SET stat = '9' WHERE tbl = 't'", ["sqlite_stat1"]],
  [
    "the FTS5 structure record",
    "UPDATE f_data SET block = block || x'00' WHERE id = 10",
    ["f_data"],
  ],
])("a difference in %s is treated as corruption", (_what, change, tables) => {
  const more = ["CREATE TABLE g (a, b AS (a || '!') STORED); INSERT INTO g VALUES (1)", "ANALYZE"];
  expect(differing(fileWith(...ROWS, ...more), fileWith(...ROWS, ...more, change))).toEqual(tables);
});

test("FTS5's configuration change counter does not affect the digest", () => {
  const counter =
    "UPDATE f_data SET block = CAST(x'00000009' || substr(block, 5) AS BLOB) WHERE id = 10";
  expect(differing(fileWith(...ROWS), fileWith(...ROWS, counter))).toEqual([]);
});

test.each([1_000, 2_000])(
  "the digest covers the last column of a table with %i columns",
  (count) => {
    const columns = Array.from({ length: count }, (_, at) => `c${at}`).join(", ");
    const last = `c${count - 1}`;
    const wide = [
      `CREATE TABLE wide (${columns}); CREATE TABLE keyed (${columns}, PRIMARY KEY (c1)) WITHOUT ROWID`,
      ...["wide", "keyed"].map((table) => {
        return `INSERT INTO ${table}(c0, c1, ${last}) VALUES ('a', 1, 'z'), (CAST(x'ff61' AS TEXT), 2, x'00')`;
      }),
    ];
    const changed = (table: string) => `UPDATE ${table} SET ${last} = x'01' WHERE c1 = 2`;
    expect(differing(fileWith(...wide), fileWith(...wide, changed("wide")))).toEqual(["wide"]);
    expect(differing(fileWith(...wide), fileWith(...wide, changed("keyed")))).toEqual(["keyed"]);
  },
);

test("the scan continues past keys with invalid UTF-8, for any collation and sort order", () => {
  const text = "CAST(unhex(printf('61ff%06x', i)) AS TEXT)";
  const many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)";
  const path = fileWith(
    `CREATE TABLE a (k PRIMARY KEY, v) WITHOUT ROWID;
     CREATE TABLE b (x TEXT COLLATE NOCASE, y REAL, z BLOB, PRIMARY KEY (x, y DESC, z)) WITHOUT ROWID;
     CREATE TABLE c (x, y, PRIMARY KEY (x DESC, y DESC)) WITHOUT ROWID`,
    `INSERT INTO a ${many} SELECT CASE i % 3 WHEN 0 THEN i WHEN 1 THEN ${text} ELSE randomblob(9) END, i FROM n`,
    `INSERT INTO b ${many} SELECT ${text}, i % 7 / 2.0, randomblob(3) FROM n`,
    `INSERT INTO c ${many} SELECT i % 5, ${text} FROM n`,
  );
  const rows = new Map(contentOf(path).map((table) => [table.name, table.rows]));
  expect(["a", "b", "c"].map((name) => rows.get(name))).toEqual([300, 300, 300]);
});

test("an out-of-memory error is not reported as corruption", () => {
  const error = new Database.SqliteError("out of memory", "SQLITE_NOMEM");
  expect(() => unreadable("t", error)).toThrow(error);
});

function digestAfter(encoding: string, ...statements: readonly string[]): string {
  const path = freshPath();
  const database = new Database(path);
  try {
    database.pragma(`encoding = '${encoding}'`);
    for (const sql of statements) database.exec(sql);
    return readContent(database).digest;
  } finally {
    database.close();
    rmSync(path);
  }
}

test.each([
  [
    "the rows after a row that contains U+FFFD",
    "INSERT INTO w VALUES ('user-1', 1), ('user-2', '\uFFFD'), ('user-3', 1)",
    "UPDATE w SET v = 2 WHERE k = 'user-3'",
  ],
  [
    "a large value",
    "INSERT INTO w VALUES ('user-1', zeroblob(17000000))",
    "UPDATE w SET v = randomblob(17000000)",
  ],
])("the digest of a UTF-16 database covers %s", (_what, rows, change) => {
  const table = "CREATE TABLE w (k TEXT PRIMARY KEY, v) WITHOUT ROWID";
  const before = digestAfter("UTF-16le", table, rows);
  expect(digestAfter("UTF-16le", table, rows, change)).not.toBe(before);
});

function nodeDigest(path: string): string {
  const database = new Database(path, { readonly: true });
  try {
    return digestsOf([...readTables(database, { beneath: true })]).all;
  } finally {
    database.close();
  }
}

test.each(["USING fts5(x)", "USING /* full text */ fts5(x)"])(
  "restarting before an FTS5 rebuild does not change a node's digest (%s)",
  (using) => {
    const leader = new TestLeader();
    leader.exec(`CREATE VIRTUAL TABLE f ${using}`);
    for (const n of [3, 5]) leader.run(`INSERT INTO f(f, rank) VALUES ('automerge', ${n})`);
    leader.run("INSERT INTO f VALUES ('a b')");
    leader.run("INSERT INTO f VALUES ('c')");
    leader.commit();
    leader.reopen();
    leader.run("INSERT INTO f(f) VALUES ('rebuild')");
    leader.commit();
    expect(nodeDigest(leader.follower(() => 1))).toBe(nodeDigest(leader.path));
  },
);

test("a digest compiles no views, which a tenant can make arbitrarily costly", () => {
  const database = new Database(":memory:");
  database.exec("CREATE TABLE t (n PRIMARY KEY) WITHOUT ROWID; CREATE VIEW v AS SELECT * FROM t");
  const prepare = vi.spyOn(database, "prepare");
  expect(readContent(database).tables).toMatchObject([{ name: "t" }]);
  expect(prepare.mock.calls.join()).not.toContain("table_list");
  database.close();
});
