/** Tests which writes keep a rewind from finding the highest AUTOINCREMENT ids. */

import { expect, test } from "vitest";
import { filledAndReset, reachOf } from "../../src/recovery/hidden-ids.ts";

const TRIGGER =
  'CREATE TRIGGER a AFTER INSERT ON sale BEGIN INSERT INTO "Audit" VALUES (NULL); END';
const ADD = "INSERT INTO t (v) VALUES (1)";

test.each([
  [`${ADD}; DROP TABLE main.T`, ["t"]],
  [`${ADD}; ALTER TABLE t RENAME TO old; DROP TABLE old`, ["old"]],
  ["INSERT INTO t (v) SELECT v FROM u; DROP TABLE t", ["t"]],
  [`${ADD}; DELETE FROM t; DELETE FROM sqlite_sequence`, ["t", "audit"]],
  [`${ADD}; UPDATE sqlite_sequence SET seq = 0 WHERE name = 'T'`, ["t"]],
  ["INSERT INTO sale VALUES (1); DROP TABLE audit", ["audit"]],
  [`${ADD}; DROP TABLE audit`, []],
  [`DROP TABLE t; CREATE TABLE t (v); ${ADD}`, []],
  [`${ADD}; DELETE FROM sqlite_sequence WHERE name = 'u'`, []],
  [`${ADD}; UPDATE sqlite_sequence SET seq = max(seq, 5) WHERE lower(name) = 't'`, []],
  [
    "CREATE TABLE new (v); INSERT INTO new SELECT * FROM t; DROP TABLE t; ALTER TABLE new RENAME TO t; DROP TABLE t",
    [],
  ],
])("%s hides the ids of %j", (script, tables) => {
  const reach = reachOf([TRIGGER], (table) => [table]);
  expect(filledAndReset(script.split("; "), reach)).toEqual(tables);
});
