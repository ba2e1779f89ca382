/** libSQL's ALTER TABLE … ALTER COLUMN … TO …, which rebuilds the table. */

import { expect, test } from "vitest";
import {
  expectSameOnFollowers,
  leaderWithSchema,
  onlyResult,
  resultsOf,
  type TestLeader,
} from "../../support/engine-harness.ts";

const SCHEMA = `
  CREATE TABLE post (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    "Title" text CHECK (length("Title") IN (1, 3)), -- a comment, with a comma
    parent REFERENCES post ON DELETE CASCADE,
    loud AS (upper("Title")),
    UNIQUE (parent, "Title") ON CONFLICT IGNORE);
  CREATE TABLE comment (post REFERENCES post ON DELETE CASCADE, n NOT NULL ON CONFLICT IGNORE, m);
  CREATE TABLE log (event);
  CREATE INDEX post_title ON post ("Title");
  CREATE VIEW titles AS SELECT "Title" FROM post;
  CREATE TRIGGER added AFTER INSERT ON post BEGIN INSERT INTO log VALUES ('added'); END;
  CREATE TRIGGER removed AFTER DELETE ON POST BEGIN INSERT INTO log VALUES ('removed'); END;
  CREATE TRIGGER commented AFTER INSERT ON comment BEGIN SELECT id FROM post; END;
  INSERT INTO post VALUES (1, 'a', 2), (2, 'b', NULL), (9, 'c', NULL);
  DELETE FROM post WHERE id = 9;
  INSERT INTO comment (rowid, post, n) VALUES (5, 1, '007'), (70, 2, 1.0);
  ALTER TABLE comment ADD COLUMN late DEFAULT 'old'`;
const CHANGE = `ALTER TABLE post ALTER COLUMN "title" TO "title" text NOT NULL DEFAULT 'none'`;

function rowsOf(leader: TestLeader) {
  return [
    ...["post", "log"].map((name) => leader.all(`SELECT rowid, * FROM ${name}`)),
    leader.all("SELECT rowid, *, typeof(n) FROM comment"),
    leader.all("SELECT * FROM titles ORDER BY 1"),
    leader.all("SELECT * FROM sqlite_sequence"),
    leader.all("SELECT name, iif(type = 'table', '', sql) FROM sqlite_schema ORDER BY name"),
  ];
}

const WAYS: { [way: string]: (leader: TestLeader) => void } = {
  "on its own": (leader) => expect(leader.run(CHANGE)).toMatchObject({ columns: [], changes: 0 }),
  "in a script": (leader) =>
    expect(resultsOf(leader.script(`${CHANGE}; ${CHANGE}`))).toHaveLength(2),
  "with foreign keys off": (leader) => leader.exec(`PRAGMA foreign_keys = OFF; ${CHANGE}`),
  "in a transaction": (leader) => {
    leader.transact("begin");
    expect(onlyResult(leader.step(`DESCRIBE ${CHANGE}`)).rows).toEqual([]);
    onlyResult(leader.step(CHANGE));
    leader.transact("commit");
  },
};

test.each(Object.keys(WAYS))(
  "ALTER COLUMN preserves rows, indexes, triggers and the sequence when it runs %s",
  (way) => {
    const leader = leaderWithSchema(SCHEMA);
    const before = rowsOf(leader);
    WAYS[way]?.(leader);
    expect(rowsOf(leader)).toEqual(before);
    expect(leader.all("INSERT INTO post DEFAULT VALUES RETURNING id, loud")).toEqual([
      { id: 10, loud: "NONE" },
    ]);
    expect(leader.fail("UPDATE post SET title = NULL").code).toBe("SQLITE_CONSTRAINT_NOTNULL");
    leader.run("DELETE FROM post WHERE id = 2");
    expect(leader.all("SELECT * FROM comment")).toEqual([]);
    expect(leader.all("PRAGMA integrity_check")).toEqual([{ integrity_check: "ok" }]);
    expectSameOnFollowers(leader);
  },
);

test("with foreign keys off, ALTER COLUMN does not need the unique index on a parent key", () => {
  const index = "CREATE UNIQUE INDEX i ON p (k)";
  const leader =
    leaderWithSchema(`CREATE TABLE p (k, v); ${index}; CREATE TABLE c (k REFERENCES p (k));
    INSERT INTO p VALUES (1, 1); INSERT INTO c VALUES (1)`);
  leader.exec(
    `PRAGMA foreign_keys = OFF; DROP INDEX i; ALTER TABLE p ALTER COLUMN v TO v TEXT; ${index}`,
  );
  expect(leader.all("SELECT v FROM p JOIN c USING (k)")).toEqual([{ v: "1" }]);
});

test("ALTER COLUMN preserves rowids, existing default values and last_insert_rowid()", () => {
  const leader = leaderWithSchema(SCHEMA);
  const before = rowsOf(leader);
  const script = `INSERT INTO log (rowid) VALUES (44); DELETE FROM log WHERE rowid = 44;
    ALTER TABLE main.comment ALTER COLUMN late TO late DEFAULT 'new';
    SELECT last_insert_rowid() AS id, changes() AS n`;
  expect(resultsOf(leader.script(script))[3]?.rows).toEqual([{ id: 44, n: 1 }]);
  expect(rowsOf(leader)).toEqual(before);
});

test.each([
  ["(k TEXT PRIMARY KEY) WITHOUT ROWID", "k INT PRIMARY KEY"],
  ["(k TEXT PRIMARY KEY)", "k INTEGER PRIMARY KEY"],
  ["(rowid ANY, k TEXT) STRICT", "k INTEGER"],
])(
  "ALTER COLUMN on a table %s converts values as if they were inserted into %s",
  (table, definition) => {
    const leader = leaderWithSchema(`CREATE TABLE t ${table}; INSERT INTO t (k) VALUES ('12')`);
    leader.run(`ALTER TABLE t ALTER COLUMN k TO ${definition}`);
    expect(leader.all("SELECT k FROM t")).toEqual([{ k: 12 }]);
  },
);

test.each([
  [
    "comment ALTER COLUMN m TO m NOT NULL ON CONFLICT IGNORE",
    /NOT NULL constraint failed: comment.m/,
  ],
  ["comment ALTER COLUMN n TO n INTEGER", /would change a stored value/],
  ["comment ALTER COLUMN n TO n REFERENCES post", /FOREIGN KEY constraint failed/],
  ["post ALTER COLUMN id TO id integer NOT NULL", /cannot add or remove PRIMARY KEY/],
  ["post ALTER COLUMN loud TO loud text", /cannot add or remove GENERATED/],
  ["post ALTER COLUMN title TO name text", /use RENAME COLUMN/],
  ["post ALTER COLUMN title TO title text, more", /syntax error/],
  ["post ALTER COLUMN title TO title text) STRICT", /syntax error/],
  ["post ALTER COLUMN title TO title DEFAULT (sqlite_version())", /not allowed/],
  ["post ALTER COLUMN missing TO missing", /no such column/],
  ["missing ALTER COLUMN a TO a", /no such table/],
  ["titles ALTER COLUMN title TO title", /not an ordinary table/],
  ["sqlite_sequence ALTER COLUMN seq TO seq text", /reserved for internal use/],
  ["'balsa_meta' ALTER COLUMN settings TO settings", /reserved/],
])("ALTER TABLE %s fails and changes nothing", (rest, message) => {
  const leader = leaderWithSchema(SCHEMA);
  const state = () => [rowsOf(leader), leader.all("SELECT sql FROM sqlite_schema")];
  const before = state();
  expect(leader.fail(`ALTER TABLE ${rest}`).message).toMatch(message);
  expect(state()).toEqual(before);
});
