/** SQLite accepts `""` as a name, so it must not be mistaken for a missing name. */

import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { expectSameOnFollowers, leaderWithSchema } from "../../support/engine-harness.ts";

const ROW = "(last_insert_rowid())";

const schemaWith = (table: string, trigger: string) => `
  CREATE TABLE ${table} (id INTEGER PRIMARY KEY, previous);
  CREATE TABLE s (a);
  CREATE TRIGGER ${trigger} AFTER INSERT ON s BEGIN
    INSERT INTO ${table}(previous) VALUES ${ROW}, ${ROW}, ${ROW};
  END`;

test("a trigger stores the same rows as SQLite in a table with an empty name", () => {
  const schema = schemaWith('""', "g");
  const [write, read] = ["INSERT INTO s(rowid, a) VALUES (50, 1)", 'SELECT * FROM ""'];
  const plain = new Database(":memory:");
  const expected = plain.exec(schema).exec(write).prepare(read).all();
  plain.close();
  const leader = leaderWithSchema(schema);
  leader.run(write);
  expect(leader.run(read).rows).toEqual(expected);
  expectSameOnFollowers(leader);
});
