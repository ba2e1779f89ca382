/**
 * Statements and schemas must be parsed in linear time. With a quadratic parser, these tests would
 * take minutes.
 */

import { expect, test } from "vitest";
import { kindOf } from "../../../../src/cli/commands/sql.ts";
import { classify } from "../../../../src/engine/shared/statement/statement-policy.ts";
import { shapeOf } from "../../../../src/engine/shared/statement/statement-shape.ts";
import { routeOf } from "../../../../src/model/statement-route.ts";
import { onlyStatement } from "../../../../src/model/tokenizer.ts";
import { failureOf, TestLeader } from "../../support/engine-harness.ts";

const WORDS = [
  ...["references ", "into x (", "create virtual ", "using ", "tokenize = ", "on conflict set "],
  ...["values (1),(", "'", '"', "`", "x'0", "/* ", "; end", "$a ", "pragma a  ", "        "],
];

test.each(WORDS)("SQL that repeats %j many times is parsed in linear time", (word) => {
  const many = word.repeat(10_000);
  const leader = new TestLeader();
  leader.run(`CREATE TABLE t (a /* ${many} */)`);
  leader.reopen();
  leader.run("INSERT INTO t VALUES (1)");
  for (const sql of [`REPLACE INTO t ${many}`, `CREATE TRIGGER ${many}`]) {
    expect(failureOf(leader.batch([{ sql }])).outcome).toBe("not-applied");
    expect(() => classify(shapeOf(onlyStatement(sql)), "read")).toThrow();
    expect(routeOf(sql)).toBe("write");
    expect(kindOf(sql)).not.toBe("nothing");
  }
});

test("dependencies between views are resolved regardless of the order in which the views were created", () => {
  const leader = new TestLeader();
  const views = Array.from({ length: 1_000 }, (_, at) => {
    return `CREATE VIEW v${at} AS SELECT * FROM ${at === 999 ? "f_data" : `v${at + 1}`};`;
  });
  leader.exec(`CREATE TABLE t (a); CREATE VIRTUAL TABLE f USING fts5(x); ${views.join("")}`);
  expect(leader.fail("INSERT INTO t SELECT id FROM v990").message).toContain("FTS5");
});

test("a script with 600 tables and 600 triggers finishes within the test timeout", () => {
  const leader = new TestLeader();
  const tables = Array.from({ length: 600 }, (_, at) => {
    return `CREATE TABLE t${at} (id INTEGER PRIMARY KEY, a REFERENCES t0 ON DELETE CASCADE);`;
  });
  const triggers = tables.map((_, at) => {
    return `CREATE TRIGGER r${at} AFTER DELETE ON t${at} BEGIN DELETE FROM t${at + 1}; END;`;
  });
  leader.exec(`${tables.join("")} INSERT INTO t599 VALUES (1, NULL); ${triggers.join("")}`);
  leader.commit();
  leader.reopen();
  expect(leader.run("INSERT INTO t599(a) VALUES (NULL)")).toMatchObject({ lastInsertRowid: 2 });
  expect(leader.fail("INSERT INTO t300(id) VALUES (9223372036854775807)").code).toBe("REFUSED");
});
