/** Tests that text from users cannot control the terminal, and that data in a pipe stays exact. */

import { afterEach, expect, test } from "vitest";
import { openOutput } from "../../src/cli/output.ts";
import { CliError, EXIT } from "../../src/cli/result.ts";
import { MODES, RowPrinter } from "../../src/cli/row-printer.ts";

const HOSTILE = "\x1b]52;c;aGk=\x07 \x9b2J \r \b \x7f \u202e";
const ESCAPED = "\\u001b]52;c;aGk=\\u0007 \\u009b2J \\u000d \\u0008 \\u007f \\u202e";
const { isTTY } = process.stdout;

afterEach(() => {
  process.stdout.isTTY = isTTY;
});

function open({ isJson = false, isTerminal = false }) {
  process.stdout.isTTY = isTerminal;
  const printed: string[] = [];
  const add = (text: string) => void printed.push(text);
  const output = openOutput({ out: add, err: add }, { isJson, isTerminal, onShow() {} });
  return { output, printed };
}

test("messages and errors are escaped even in a pipe, except for tabs and line ends", () => {
  const { output, printed } = open({});
  output.out(`${HOSTILE}\té\r\n`);
  output.err(HOSTILE);
  output.error(new Error(HOSTILE));
  expect(printed).toEqual([`${ESCAPED}\té\r\n`, ESCAPED, `balsa: ${ESCAPED}\n`]);
});

test("a string is one line, and only an array has several", () => {
  const { output, printed } = open({});
  output.out("a\nb\n");
  output.err(["a\r\nb\n", ["c\u2028\n"]]);
  output.error(new Error("a\nb\n"), "\nhint");
  output.error(new CliError(EXIT.failed, ["a\nb\n", "c"]));
  expect(printed).toEqual([
    "a\\nb\n",
    "a\\u000d\\nb\nc\\u2028\n",
    "balsa: a\\nb\\n\nhint\n",
    "balsa: a\\nb\nc\n",
  ]);
});

test.each(MODES.filter((mode) => mode !== "csv"))(
  "a value cannot forge a row on a terminal in the mode %s",
  (mode) => {
    const { output, printed } = open({ isTerminal: true });
    new RowPrinter(mode, output, true).all(["a\nb"], [["a\nb"]]);
    expect(printed.join("")).not.toContain("a\nb");
  },
);

test("escaped JSON has the same value", () => {
  const { output, printed } = open({ isJson: true });
  output.out(JSON.stringify({ notice: `\\${HOSTILE}` }));
  output.err(`\\${HOSTILE}`);
  for (const line of printed) expect(JSON.parse(line)).toEqual({ notice: `\\${HOSTILE}` });
  expect(printed.join("").trim()).toMatch(/^[ -~]+$/);
});

test.each(MODES)("values and column names in the mode %s are escaped on a terminal", (mode) => {
  const { output, printed } = open({ isTerminal: true });
  new RowPrinter(mode, output, true).all([HOSTILE], [[HOSTILE]]);
  expect(printed.join("")).toMatch(/^[ -~\t\n─-┼]+$/);
});

test.each(["csv", "list", "tabs", "line"] as const)("%s output to a pipe is exact", (mode) => {
  const { output, printed } = open({});
  new RowPrinter(mode, output).all(["a"], [[`${HOSTILE}\na`]]);
  expect(printed.join("")).toContain(`${HOSTILE}\na`);
});
