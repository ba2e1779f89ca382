/** An insert of several rows that calls last_insert_rowid() stores the same values as in SQLite. */

import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { leaderWithSchema } from "../../support/engine-harness.ts";

const SCHEMA = `
  CREATE TABLE source (id INTEGER PRIMARY KEY, u UNIQUE); INSERT INTO source VALUES (1, 1), (2, 2), (3, 3);
  CREATE TABLE start (a);
  CREATE VIEW rowids AS SELECT last_insert_rowid() AS v FROM source;`;
const TARGET = "CREATE TABLE target (v, day)";

const TARGETS = {
  "a plain table": TARGET,
  "a table that a trigger changes": `${TARGET}; CREATE TRIGGER clear AFTER DELETE ON start BEGIN DELETE FROM target; END`,
  "a table with a cascade": "CREATE TABLE target (v, day REFERENCES source ON UPDATE CASCADE)",
  "a table with an index on a date": `${TARGET}; CREATE INDEX days ON target(date(day))`,
  "a table with an INSERT trigger": `${TARGET}; CREATE TRIGGER own AFTER INSERT ON target BEGIN SELECT 1; END`,
};

const INTO = "INSERT INTO target(v)";
const ROW_BY_ROW = [
  `${INTO} VALUES (0), (last_insert_rowid()), (last_insert_rowid())`,
  `${INTO} SELECT last_insert_rowid() FROM source`,
  `${INTO} SELECT v FROM rowids`,
  `${INTO} SELECT last_insert_rowid() FROM source WHERE id IN (VALUES (1)) OR id > 1`,
  `${INTO} SELECT last_insert_rowid() FROM source WHERE id = 1 OR u = 2`,
  `${INTO} WITH unused AS (SELECT * FROM target) SELECT last_insert_rowid() FROM source`,
  "REPLACE INTO target(v) SELECT v FROM rowids",
  `WITH w AS (SELECT last_insert_rowid() FROM source) ${INTO} SELECT * FROM w`,
];
/** SQLite evaluates these up front, or they have only one row. */
const UP_FRONT = [
  `${INTO} SELECT last_insert_rowid()`,
  `${INTO} SELECT last_insert_rowid() FROM source WHERE id = 1`,
  `${INTO} SELECT last_insert_rowid() FROM source, target`,
  `${INTO} SELECT id FROM source`,
];

const inTrigger = (body: string) =>
  `CREATE TRIGGER fill AFTER INSERT ON start BEGIN ${body}; END; INSERT INTO start(rowid) VALUES (50)`;
const PLACES: { readonly [place: string]: (insert: string) => string } = {
  "in a script": (insert) => `INSERT INTO start(rowid) VALUES (50); ${insert}`,
  "in a trigger": inTrigger,
  "in a trigger after an UPDATE": (insert) =>
    inTrigger(`UPDATE target SET v = 9 WHERE rowid = 7; ${insert}`),
  "in a trigger after a DELETE": (insert) => inTrigger(`DELETE FROM target; ${insert}`),
};

describe.each(Object.entries(TARGETS))("an insert into %s", (_, target) => {
  test.each(Object.entries(PLACES))("the insert matches SQLite %s", (place, wrap) => {
    const schema = `${SCHEMA} ${target}; INSERT INTO target(rowid, v) VALUES (7, 0)`;
    const read = "SELECT rowid, v FROM target";
    for (const insert of [...ROW_BY_ROW, ...UP_FRONT]) {
      if (insert.startsWith("WITH") && place !== "in a script") continue;
      const leader = leaderWithSchema(schema);
      const plain = new Database(":memory:").exec(schema).exec(wrap(insert));
      leader.exec(wrap(insert));
      expect(leader.all(read), insert).toEqual(plain.prepare(read).all());
    }
  });
});
