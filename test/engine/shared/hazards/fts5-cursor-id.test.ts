/**
 * The hidden column that is named after an FTS5 table holds a counter of the connection, so no
 * write may depend on it.
 */

import Database from "better-sqlite3";
import { expect, test } from "vitest";
import {
  expectSameOnFollowers,
  failureOf,
  leaderWithSchema,
} from "../../support/engine-harness.ts";

const SCHEMA = `
  CREATE VIRTUAL TABLE note USING fts5(body, number); INSERT INTO note VALUES ('green tea', 1), ('black tea', 2);
  CREATE TABLE hit (found, note); INSERT INTO hit VALUES ('<', 1);
  CREATE TABLE start (a)`;
const REFUSED = { code: "REFUSED", message: expect.stringContaining("hidden column") };

test.each([
  "INSERT INTO hit (found) SELECT note FROM note",
  "INSERT INTO hit (found) SELECT n.'NOTE' FROM note n WHERE note MATCH '*reads'",
  "INSERT INTO hit (found) SELECT 1 IS DISTINCT FROM note FROM note",
  "INSERT INTO hit (found) SELECT body FROM note WHERE note % 2",
  "INSERT INTO hit (found) SELECT hit.found FROM note LEFT JOIN hit USING (note)",
  "INSERT INTO hit (found) SELECT iif(number = 7, bm25(number), note + 0) FROM note('tea')",
  "INSERT INTO hit (found) SELECT bm25(number) FROM note('tea')",
  "INSERT INTO hit (found) SELECT highlight(note, 0, note, '') FROM note('tea')",
  "UPDATE note SET number = note",
  "CREATE TABLE copy AS SELECT note FROM note",
  "CREATE VIEW v AS SELECT note FROM note; CREATE TABLE copy AS VALUES (1 IN v)",
  "CREATE VIEW v AS SELECT note AS id FROM note; INSERT INTO hit (found) SELECT * FROM v",
  `CREATE TRIGGER g AFTER INSERT ON start BEGIN UPDATE hit SET found = (SELECT note FROM note); END;
   INSERT INTO start VALUES (1)`,
  "CREATE VIRTUAL TABLE copy USING fts5(note, content = note)",
  `CREATE VIEW v AS SELECT note.rowid AS rowid, note AS id FROM note, later;
   CREATE VIRTUAL TABLE copy USING fts5(id, content = v); CREATE TABLE later (a)`,
  "CREATE VIRTUAL TABLE copy USING fts5(body, con = 'note', content_r = [note])",
  "CREATE VIRTUAL TABLE copy USING fts5(id, content = v); CREATE VIEW v AS SELECT rowid AS rowid, note AS id FROM note",
])("a write that depends on the cursor id is refused: %s", (sql) => {
  expect(failureOf(leaderWithSchema(SCHEMA).script(sql))).toMatchObject(REFUSED);
});

test.each([
  "INSERT INTO hit (found) SELECT body FROM note WHERE note MATCH 'green' OR note MATCH 'black'",
  "INSERT INTO hit (found) SELECT body FROM note WHERE note = 'green' ORDER BY rank",
  "INSERT INTO hit SELECT bm25(note, 2.0), snippet(note, 0, '[', ']', '…', 3) FROM note('tea') ORDER BY bm25(note)",
  "INSERT INTO hit (found) SELECT highlight(n.note, 0, found, upper(found)) FROM hit, note n WHERE n.note MATCH 'tea'",
  "UPDATE note SET body = upper(body) WHERE note MATCH 'green'; INSERT INTO hit SELECT * FROM note",
  "UPDATE note SET number = 5 FROM hit WHERE hit.note = note.number; INSERT INTO hit SELECT * FROM note",
  "DELETE FROM note WHERE note MATCH 'black'; UPDATE hit SET found = note + (SELECT count(*) FROM note)",
  "CREATE VIEW v AS SELECT body, bm25(note) FROM note WHERE note MATCH 'tea'; INSERT INTO hit SELECT * FROM v",
  `CREATE VIEW v AS SELECT rowid AS rowid, body FROM note; CREATE VIRTUAL TABLE copy USING fts5(body, content = v);
   INSERT INTO hit (found) SELECT body FROM copy`,
])("an ordinary search in a write gives SQLite's result on every node: %s", (sql) => {
  const leader = leaderWithSchema(SCHEMA);
  leader.run("SELECT * FROM note('tea')");
  leader.exec(sql);
  const read = "SELECT * FROM hit";
  expect(leader.all(read)).toEqual(
    new Database(":memory:").exec(`${SCHEMA}; ${sql}`).prepare(read).all(),
  );
  expectSameOnFollowers(leader);
});

test("the cursor id can be read, but not in a request that writes", () => {
  const leader = leaderWithSchema(SCHEMA);
  const read = "SELECT note FROM note";
  expect(leader.run(read).rows).toHaveLength(2);
  expect(failureOf(leader.batch([{ sql: read }, { sql: "DELETE FROM hit" }])).code).toBe("REFUSED");
});

test("one statement writes one segment, as in SQLite", () => {
  const leader = leaderWithSchema(`
    CREATE VIRTUAL TABLE f USING fts5(body); INSERT INTO f (f, rank) VALUES ('automerge', 0);
    INSERT INTO f SELECT 'tea' FROM json_each('[${Array(10).fill(0)}]')`);
  expect(leader.all("SELECT count(DISTINCT segid) AS segments FROM f_idx")).toEqual([
    { segments: 1 },
  ]);
});
