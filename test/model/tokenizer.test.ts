/** Tests tokenizing, statement splitting and parameter detection, against SQLite where possible. */

import Database from "better-sqlite3";
import fc from "fast-check";
import { describe, expect, test } from "vitest";
import { shapeOf } from "../../src/engine/shared/statement/statement-shape.ts";
import { splitStatements, statementTexts, tokenize } from "../../src/model/tokenizer.ts";
import { cases } from "../support/runner/cases.ts";

const kinds = (text: string) =>
  tokenize(text).map(({ kind, start, end }) => [kind, text.slice(start, end)]);

test.each<[string, [string, string][]]>([
  [
    "SELECT 'it''s', \"a\"\"b\", `c`, [d e], x'0aFF', 1.5e-3, .5, 0x1F, 1_000 -- rest; of line",
    [
      ["word", "SELECT"],
      ["string", "'it''s'"],
      ["operator", ","],
      ["quoted", '"a""b"'],
      ["operator", ","],
      ["quoted", "`c`"],
      ["operator", ","],
      ["quoted", "[d e]"],
      ["operator", ","],
      ["blob", "x'0aFF'"],
      ["operator", ","],
      ["number", "1.5e-3"],
      ["operator", ","],
      ["number", ".5"],
      ["operator", ","],
      ["number", "0x1F"],
      ["operator", ","],
      ["number", "1_000"],
    ],
  ],
  [
    "?,?12,:a,@b,$c a->>'$.x'||b",
    [
      ["parameter", "?"],
      ["operator", ","],
      ["parameter", "?12"],
      ["operator", ","],
      ["parameter", ":a"],
      ["operator", ","],
      ["parameter", "@b"],
      ["operator", ","],
      ["parameter", "$c"],
      ["word", "a"],
      ["operator", "->>"],
      ["string", "'$.x'"],
      ["operator", "||"],
      ["word", "b"],
    ],
  ],
  ["/* a; */ ünïcode$1 /* open; ", [["word", "ünïcode$1"]]],
  [
    "1-2",
    [
      ["number", "1"],
      ["operator", "-"],
      ["number", "2"],
    ],
  ],
  ["'open; -- x", [["illegal", "'open; -- x"]]],
  ["x'0'", [["illegal", "x'0'"]]],
  ["12abc", [["illegal", "12abc"]]],
  ["\uFEFFSELECT", [["word", "SELECT"]]],
  [
    "/*",
    [
      ["operator", "/"],
      ["operator", "*"],
    ],
  ],
])("tokenize returns SQLite's tokens for %s", (text, expected) => {
  expect(kinds(text)).toStrictEqual(expected);
});

describe("splitting", () => {
  const split = (text: string) => splitStatements(text).map((statement) => statement.text);

  test.each<[string, string[]]>([
    ["a; b ;; ; c", ["a", "b", "c"]],
    ["  ; /* only */ -- comments\n", []],
    ["a /* ; */ ';' \";\" [;] `;`; b", ["a /* ; */ ';' \";\" [;] `;`", "b"]],
    [
      "CREATE TRIGGER x AFTER INSERT ON t BEGIN UPDATE t SET a = CASE WHEN 1 THEN 2 END; SELECT 1; END; b",
      [
        "CREATE TRIGGER x AFTER INSERT ON t BEGIN UPDATE t SET a = CASE WHEN 1 THEN 2 END; SELECT 1; END",
        "b",
      ],
    ],
    [
      "create temp /* ; */ trigger if not exists begin after delete on t begin select 1; end; b",
      [
        "create temp /* ; */ trigger if not exists begin after delete on t begin select 1; end",
        "b",
      ],
    ],
    [
      "EXPLAIN QUERY PLAN CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END; b",
      ["EXPLAIN QUERY PLAN CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END", "b"],
    ],
    ["CREATE TABLE trigger_(a); SELECT 1", ["CREATE TABLE trigger_(a)", "SELECT 1"]],
  ])("the script %j is split into its statements", (text, expected) => {
    expect(split(text)).toStrictEqual(expected);
  });

  const piece = fc.constantFrom(
    "SELECT",
    "1",
    "'a;b'",
    '"c;d"',
    "[e;f]",
    "`g;h`",
    "x'00'",
    "/* ; */",
    "-- ;\n",
    "?1",
    ":name",
    "CASE",
    "END",
    "BEGIN",
    "\n",
    "é",
    "->",
  );
  const statement = fc.array(piece, { minLength: 1, maxLength: 12 }).map((all) => all.join(" "));

  test("statements that are joined and split again are unchanged", () => {
    fc.assert(
      fc.property(fc.array(statement, { maxLength: 6 }), (statements) => {
        const once = split(statements.join("\n;"));
        expect(split(once.join("\n;\n"))).toStrictEqual(once);
      }),
    );
  });

  test("tokens are non-empty, in order and never overlap", () => {
    const anything = fc.oneof(
      fc.string({ maxLength: 60 }),
      fc.array(piece, { maxLength: 10 }).map((all) => all.join("")),
      fc
        .array(fc.constantFrom("'", '"', "[", "]", "`", "/", "*", "-", ";", "x", "\n", "0", "."))
        .map((all) => all.join("")),
    );
    fc.assert(
      fc.property(anything, (text) => {
        let at = 0;
        for (const { start, end } of tokenize(text)) {
          expect(start).toBeGreaterThanOrEqual(at);
          expect(end).toBeGreaterThan(start);
          at = end;
        }
        expect(at).toBeLessThanOrEqual(text.length);
      }),
      { numRuns: cases(1000) },
    );
  });

  test("SQLite compiles each piece of a split script as a single statement", () => {
    const database = new Database(":memory:");
    database.exec("CREATE TABLE t(a, b)");
    const real = fc.constantFrom(
      "SELECT 1",
      "SELECT ';' AS \";\", [a] FROM t -- ;\n",
      "INSERT INTO t VALUES (x'3b', '/*') /* ; */",
      "CREATE TRIGGER i AFTER INSERT ON t BEGIN SELECT CASE WHEN 1 THEN ';' END; DELETE FROM t; END",
      "SELECT a->>'$;' FROM t",
      'CREATE TABLE "end"("begin")',
      "DELETE FROM t WHERE a = 1.5e3 AND b <> `b`",
    );
    fc.assert(
      fc.property(fc.array(real, { minLength: 1, maxLength: 5 }), (statements) => {
        const found = split(statements.join(";"));
        expect(found).toHaveLength(statements.length);
        for (const text of found) expect(() => database.prepare(text)).not.toThrow();
      }),
    );
    database.close();
  });
});

describe("parameters", () => {
  const parametersOf = (text: string) => {
    const [statement] = splitStatements(text);
    if (statement === undefined) throw new Error("no statement");
    return shapeOf(statement).parameters;
  };

  test.each([
    ["?, ?", [null, null]],
    ["?2, ?", [null, "2", null]],
    ["?, ?1", ["1"]],
    [":a, :b, :a", ["a", "b"]],
    [":a, @a, $a", ["a", "a", "a"]],
    [":a, ?3, ?", ["a", null, "3", null]],
    ["1", []],
    ["':a', \"?\", [?2], /* ? */ 1 -- ?", []],
  ])("the parameters of SELECT %s are numbered and named as in SQLite", (text, names) => {
    expect(parametersOf(`SELECT ${text}`)).toMatchObject({ names });
  });

  test("the tokenizer and SQLite count the same number of parameters", () => {
    const database = new Database(":memory:");
    const parameter = fc.constantFrom("?", "?1", "?3", "?7", ":a", ":b", "@a", "$c", "'?'");
    fc.assert(
      fc.property(fc.array(parameter, { minLength: 1, maxLength: 8 }), (parameters) => {
        const text = `SELECT ${parameters.join(", ")}`;
        const { count, names } = parametersOf(text);
        const statement = database.prepare(text);
        const plain = names.filter((name) => name === null).map(() => 1);
        const named = Object.fromEntries(
          names.filter((name) => name !== null).map((name) => [name, 1]),
        );
        expect(names).toHaveLength(count);
        expect(() => statement.get(plain, named)).not.toThrow();
      }),
    );
    database.close();
  });
});

test("a script is split at the same places if its tokens are not kept", () => {
  const trigger = `CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN ${"SELECT CASE WHEN 1 THEN 2 END; ".repeat(5)}END`;
  const insert = `INSERT INTO t VALUES ${"(';'), ".repeat(20)}(1)`;
  expect(statementTexts(`${trigger}; ${insert}; -- ;\nEND`)).toEqual([trigger, insert, "END"]);
});
