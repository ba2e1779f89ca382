/** The formats of results in `balsa shell` and `balsa sql`. */

import { expect, test } from "vitest";
import { MODES, type Mode, RowPrinter } from "../../src/cli/row-printer.ts";
import type { Value } from "../../src/model/value.ts";

const ROWS: readonly (readonly Value[])[] = [
  [1, "東京"],
  [20, null],
];

function print(mode: Mode, rows = ROWS, hasTitles?: boolean): string {
  let text = "";
  const output = {
    out: (more: string) => {
      text += more;
    },
    err: () => {},
  };
  const printer = new RowPrinter(mode, output, hasTitles);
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

test.each(MODES)("results are printed in the mode %s", (mode) => {
  expect(print(mode).split("\n")).toEqual([...EXPECTED[mode], ""]);
});

test("the names of columns can be added to lines, and left out of tables", () => {
  expect(print("csv", ROWS, true)).toBe("id,name\n1,東京\n20,\n");
  expect(print("table", [[1, 2]], false)).toBe("+---+---+\n| 1 | 2 |\n+---+---+\n");
});

test("an empty text differs from NULL in CSV", () => {
  expect(print("csv", [["", null]])).toBe('"",\n');
});

test("a result without rows shows its columns as a table, and nothing as JSON", () => {
  expect(print("column", [])).toBe("id  name\n");
  expect(print("json", [])).toBe("");
});

test("a table with more rows than are measured is printed completely", () => {
  const rows = Array.from({ length: 1_200 }, (_, at) => [at, "x"] as const);
  const lines = print("column", rows).split("\n");
  expect(lines).toHaveLength(1_202);
  expect(lines.at(-2)).toBe("1199  x");
});
