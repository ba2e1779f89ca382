/** Reading and writing CSV compatibly with spreadsheets and the sqlite3 shell. */

import fc from "fast-check";
import { expect, test, vi } from "vitest";
import { type CsvRecord, readCsv } from "../../src/cli/csv.ts";
import { RowPrinter } from "../../src/cli/row-printer.ts";
import type { Value } from "../../src/model/value.ts";
import { exactText, type Lines } from "../../src/std/terminal-text.ts";

/** Parses the input one byte at a time, to exercise every chunk boundary. */
async function read(input: string | Buffer): Promise<CsvRecord[]> {
  const chunks = [...Buffer.from(input)].map((byte) => Buffer.of(byte));
  const records: CsvRecord[] = [];
  for await (const record of readCsv(chunks, "t.csv")) records.push(record);
  return records;
}

const fieldsOf = async (text: string) => (await read(text)).map(({ fields }) => fields);

function write(rows: Value[][], err = (_: Lines) => {}): string {
  let text = "";
  new RowPrinter("csv", { data: (more) => (text += exactText(more)), err }).all(["a"], rows);
  return text;
}

test("records survive a round trip through the writer and the reader", async () => {
  const field = fc.option(fc.string({ unit: fc.constantFrom(...'a,"\r\n é😀\0\uFEFF') }));
  const records = fc.array(fc.array(field, { minLength: 1, maxLength: 3 }), { maxLength: 4 });
  await fc.assert(
    fc.asyncProperty(records, async (rows) => {
      expect(await fieldsOf(write(rows))).toEqual(rows);
    }),
  );
});

test("the writer distinguishes NULL from the empty string and keeps blobs and large integers", () => {
  const row = [null, "", 2n ** 63n - 1n, Uint8Array.of(0, 255)];
  expect(write([row, [null]])).toBe(`,"",9223372036854775807,x'00ff'\n\n`);
  expect(write(new Array(1_001).fill([1n]))).toBe("1\n".repeat(1_001));
});

test("the writer warns once if text may have lost invalid UTF-8", () => {
  const err = vi.fn();
  write([["é"]], err);
  expect(err).not.toHaveBeenCalled();
  write(new Array(1_001).fill(["a\uFFFD"]), err);
  expect(err.mock.calls).toEqual([[expect.stringContaining("U+FFFD")]]);
});

test("the reader accepts a BOM, mixed line endings, ragged rows and a missing final newline", async () => {
  expect(await fieldsOf('\uFEFF"a",b\r\n1,"x\r\ny"\n\n5" disk\r\n2,')).toEqual([
    ["a", "b"],
    ["1", "x\r\ny"],
    [null],
    ['5" disk'],
    ["2", null],
  ]);
});

test("the reader distinguishes NULL from the empty string, also after a BOM", async () => {
  expect(await fieldsOf('\uFEFF"",,"""",\r\n,""\r\n""')).toEqual([
    ["", null, '"', null],
    [null, ""],
    [""],
  ]);
});

test("each record reports the line on which it starts", async () => {
  expect((await read('"a\r\nb"\r\n\nc')).map(({ line }) => line)).toEqual([1, 3, 4]);
});

test.each(['a\n"b" c\n', 'a\n"b\nc\n', "a\nb\rc\n"])(
  "%j is rejected with its line number",
  async (text) => {
    await expect(read(text)).rejects.toThrow(/line 2: a quote .* doubled, .* LF or CR LF/);
  },
);

test("invalid UTF-8 is rejected with its line number", async () => {
  const latin1 = Buffer.from("a\nb\né\n", "latin1");
  await expect(read(latin1)).rejects.toThrow("line 3 of t.csv is not UTF-8");
});
