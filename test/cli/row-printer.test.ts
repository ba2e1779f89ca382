/** The output formats of `balsa shell` and `balsa sql`. */

import { expect, test } from "vitest";
import { MODES, type Mode, RowPrinter } from "../../src/cli/row-printer.ts";
import type { Value } from "../../src/model/value.ts";
import { exactText, type Lines } from "../../src/std/terminal-text.ts";

const ROWS: readonly (readonly Value[])[] = [
  [1n, "東京"],
  [20n, null],
];

function print(mode: Mode, rows = ROWS, hasHeaders?: boolean): string {
  let text = "";
  const output = {
    data: (more: Lines) => {
      text += exactText(more);
    },
    err: () => {},
  };
  const printer = new RowPrinter(mode, output, hasHeaders);
  for (const row of rows) printer.add(["id", "name"], row);
  printer.end(["id", "name"]);
  return text;
}

const EXPECTED: { readonly [mode in Mode]: readonly string[] } = {
  box: [
    "┌────┬──────┐",
    "│ id │ name │",
    "├────┼──────┤",
    "│ 1  │ 東京 │",
    "│ 20 │ NULL │",
    "└────┴──────┘",
  ],
  column: ["id  name", "1   東京", "20  NULL"],
  csv: ["1,東京", "20,"],
  json: ['[{"id":1,"name":"東京"},', '{"id":20,"name":null}]'],
  jsonl: ['{"id":1,"name":"東京"}', '{"id":20,"name":null}'],
  line: ["  id = 1", "name = 東京", "", "  id = 20", "name = "],
  list: ["1|東京", "20|"],
  markdown: ["| id | name |", "|----|------|", "| 1  | 東京 |", "| 20 | NULL |"],
  table: [
    "+----+------+",
    "| id | name |",
    "+----+------+",
    "| 1  | 東京 |",
    "| 20 | NULL |",
    "+----+------+",
  ],
  tabs: ["1\t東京", "20\t"],
};

test.each(MODES)("results are printed in %s mode", (mode) => {
  expect(print(mode).split("\n")).toEqual([...EXPECTED[mode], ""]);
});

test("column names can be enabled for line-based formats and disabled for tables", () => {
  expect(print("csv", ROWS, true)).toBe("id,name\n1,東京\n20,\n");
  expect(print("table", [[1n, 2n]], false)).toBe("+---+---+\n| 1 | 2 |\n+---+---+\n");
});

test("CSV distinguishes the empty string from NULL", () => {
  expect(print("csv", [["", null]])).toBe('"",\n');
});

test("an empty result prints only the header in table mode and nothing in JSON mode", () => {
  expect(print("column", [])).toBe("id  name\n");
  expect(print("json", [])).toBe("");
});

test("a table prints all rows, including those after the rows used to measure column widths", () => {
  const rows = Array.from({ length: 1_200 }, (_, at) => [BigInt(at), "x"] as const);
  const lines = print("column", rows).split("\n");
  expect(lines).toHaveLength(1_202);
  expect(lines.at(-2)).toBe("1199  x");
});
