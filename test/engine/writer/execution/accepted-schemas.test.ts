/**
 * Whatever schema CREATE and ALTER accept, the file can be reopened, replicated, vacuumed, exported
 * and imported.
 */

import { copyFileSync } from "node:fs";
import fc from "fast-check";
import { expect, test } from "vitest";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";
import { checkSeed } from "../../../../src/engine/shared/copies/import-database.ts";
import { cases } from "../../../support/runner/cases.ts";
import {
  expectSameOnFollowers,
  freshPath,
  leaderWithSchema,
  type TestLeader,
} from "../../support/engine-harness.ts";

const SCHEMA =
  "CREATE TABLE t (a, b); INSERT INTO t VALUES (1, '2020-01-01'); CREATE TABLE u (a, b)";

function expectUsable(leader: TestLeader): void {
  expectSameOnFollowers(leader);
  leader.reopen();
  leader.core.close();
  const copy = freshPath();
  copyFileSync(leader.path, copy);
  // This checks the file's integrity and vacuums it, as an export and a restore do.
  makePlain(copy);
  try {
    checkSeed(copy, copy);
  } catch (error) {
    // As in SQLite, a default or view may name a function that does not exist. An import reports
    // that.
    if (!/no such function/.test(`${error}`)) throw error;
  }
}

test.each([
  'ALTER TABLE t ADD c CHECK (c IN ("open", "closed"))',
  'ALTER TABLE u ADD c AS ("open")',
  "ALTER TABLE u ADD c CHECK (c <> ?)",
  "ALTER TABLE u ADD c CHECK (missing(c))",
  "ALTER TABLE u ADD c AS (random())",
  "ALTER TABLE u ADD c AS (RAISE(IGNORE)) STORED",
])("ALTER TABLE fails where CREATE TABLE would: %s", (sql) => {
  const leader = leaderWithSchema(SCHEMA);
  const column = sql.slice(sql.indexOf("ADD") + 4);
  expect(leader.script(`CREATE TABLE v (a, ${column})`).kind).not.toBe("proposal");
  expect(leader.batch([{ sql, args: sql.includes("?") ? [1] : [] }]).kind).not.toBe("proposal");
});

const table = fc.constantFrom("t", "u", "v");
const column = fc.constantFrom("a", "b", "c", "open", "rowid", "true");
const expression = fc.constantFrom(
  ...`a|c|b + 1|"open"|"a"|true|rowid|t.a|main.u.a|date(b)|date('now')|CURRENT_DATE|random()|missing(a)|count(a)|(SELECT 1)|
    a COLLATE missing|a IN ("b", "x")|json_array(a)|a LIKE 'x'|a REGEXP 'x'|a MATCH 'x'|RAISE(IGNORE)|changes()`.split(
    "|",
  ),
);
const constraint = fc
  .tuple(
    fc.constantFrom(
      "CHECK (@ IS NOT 0)",
      "AS (@)",
      "AS (@) STORED",
      "DEFAULT (@)",
      "",
      "NOT NULL DEFAULT 1",
      "REFERENCES u (a)",
    ),
    expression,
  )
  .map(([form, value]) => form.replace("@", value));
const statement = fc
  .tuple(table, table, column, column, constraint, expression, fc.nat(9))
  .map(([one, other, name, newName, rule, value, kind]) => {
    const forms = [
      `CREATE TABLE ${one} (a, b, ${name}_ ${rule})`,
      `CREATE INDEX i_${name} ON ${one} (${value})`,
      `CREATE INDEX i_${name} ON ${one} (a) WHERE ${value}`,
      `ALTER TABLE ${one} ADD ${name} ${rule}`,
      `ALTER TABLE ${one} ADD ${name} ${rule}`,
      `ALTER TABLE ${one} ADD CONSTRAINT k_${name} CHECK (${value} IS NOT 0)`,
      `ALTER TABLE ${one} RENAME ${name} TO ${newName}`,
      `ALTER TABLE ${one} RENAME TO ${other}`,
      `ALTER TABLE ${one} DROP ${name}`,
      `INSERT INTO ${one} (a, b) VALUES (2, '2021-01-01')`,
    ];
    return forms[kind] as string;
  });

test("every accepted schema stays usable", () => {
  fc.assert(
    fc.property(fc.array(statement, { minLength: 1, maxLength: 12, size: "max" }), (statements) => {
      const leader = leaderWithSchema(SCHEMA);
      for (const sql of statements) if (leader.script(sql).kind === "broken") leader.reopen();
      expectUsable(leader);
    }),
    { numRuns: cases(100) },
  );
});
