/** Output of commands: values, tables, JSON and log records. */

import { describe, expect, test } from "vitest";
import { cellText, jsonRow, jsonText } from "../../src/cli/cell.ts";
import { formatTable, padded, right } from "../../src/cli/table.ts";
import { formatLogRecord, parseLogRecord } from "../../src/server/logging/log-line.ts";

describe("values", () => {
  test("values are printed as SQL literals, with escaped control characters", () => {
    const values = [null, 1n, 2n ** 63n - 1n, 1.5, "é", "a\nb\u001b[1m", new Uint8Array([0, 255])];
    expect(values.map(cellText)).toEqual([
      "NULL",
      "1",
      "9223372036854775807",
      "1.5",
      "é",
      "a\\nb\\x1b[1m",
      "x'00ff'",
    ]);
  });

  test("JSON output preserves large integers, blobs and infinities", () => {
    expect(jsonText(2n ** 63n - 1n)).toBe("9223372036854775807");
    expect(jsonText(new Uint8Array([1, 2, 3]))).toBe('{"base64":"AQID"}');
    expect(JSON.parse(jsonText(Number.POSITIVE_INFINITY))).toBe(Number.POSITIVE_INFINITY);
    expect(JSON.parse(jsonText(Number.NEGATIVE_INFINITY))).toBe(Number.NEGATIVE_INFINITY);
    expect(jsonRow(['a"b', "n"], ["x\n", null])).toBe('{"a\\"b":"x\\n","n":null}');
    expect(jsonRow([], [])).toBe("{}");
    expect(jsonRow(["id", "id", "id"], [1n, 2n, 3n])).toBe('{"id":1,"id:1":2,"id:2":3}');
    expect(jsonRow(["a", "a", "a:1"], [1n, 2n, 3n])).toBe('{"a":1,"a:2":2,"a:1":3}');
  });
});

describe("tables", () => {
  test("table columns stay aligned when they contain wide and combining characters", () => {
    const columns = ["NAME", right("N"), "X"];
    const rows = [
      ["東京", "7", "a"],
      ["Sa\u0303o", "1234", ""],
    ];
    expect(formatTable(columns, rows).join("").split("\n")).toEqual([
      "NAME     N  X",
      "東京     7  a",
      "Sa\u0303o   1234",
      "",
    ]);
  });

  test.each([
    ["。ーＡ", 6],
    ["ｱ", 1],
    ["👨‍👩‍👧👍🏽🇪🇸❤️", 8],
    ["한".normalize("NFD"), 2],
  ])("%s occupies %i terminal columns", (text, width) => {
    expect(padded(text, 10)).toBe(text + " ".repeat(10 - width));
  });

  test("a table without rows shows its header", () => {
    expect(formatTable(["A", "B"], [])).toEqual(["A  B\n"]);
  });

  test("a cell cannot forge a row or a column", () => {
    expect(formatTable(["A"], [["a\nb\tc\u202e\n"]])).toEqual(["A\n", "a\\nb\\tc\\u202e\\n\n"]);
  });
});

describe("log records", () => {
  test("a log record is printed on a single line along with its fields", () => {
    const line =
      '{"level":"warn","time":1700000000123,"a":1,"b":"two words","error":{"d":[]},"msg":"hm"}';
    const record = parseLogRecord(line);
    expect(record).not.toBeNull();
    expect(record && formatLogRecord(record)).toBe(
      '[22:13:20.123] WARN: hm {"a":1,"b":"two words","error":{"d":[]}}\n',
    );
  });

  test("fields are printed unchanged unless they are hidden", () => {
    const fields = { pid: 7, name: "t", literal: "a\\nb", newline: "a\nb" };
    const record = { level: "info", time: 1, msg: "hm", node: 1 };
    expect(formatLogRecord(record, ["node"])).toBe("[00:00:00.001] INFO: hm\n");
    expect(formatLogRecord({ ...record, ...fields }, ["node"])).toBe(
      `[00:00:00.001] INFO: hm ${JSON.stringify(fields)}\n`,
    );
  });

  test.each(["", "plain", "{", '{"level":30,"time":1}', '{"level":"info"}', "{}", "null"])(
    "%j is not parsed as a log record",
    (line) => expect(parseLogRecord(line)).toBeNull(),
  );
});
