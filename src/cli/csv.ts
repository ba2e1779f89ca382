/**
 * Streaming CSV reader that accepts the same files as the sqlite3 shell, but rejects malformed
 * quoting.
 */

import { pipeline } from "node:stream";
import { decodeUtf8 } from "../std/utf8.ts";
import { CliError, EXIT } from "./result.ts";

export interface CsvRecord {
  /** The 1-based number of the line on which the record starts. */
  readonly line: number;
  /** An empty field without quotes is null, as in PostgreSQL. */
  readonly fields: readonly (string | null)[];
}

type Chunks = AsyncIterable<Buffer> | Iterable<Buffer>;

/**
 * Yields the records of a UTF-8 file.
 * @throws Error for invalid UTF-8 or malformed quoting, with the line number
 */
export async function* readCsv(
  chunks: Chunks,
  file: string,
  delimiter = ",",
): AsyncGenerator<CsvRecord, void> {
  const { parse } = await import("csv-parse");
  // csv-parse's own line counter counts a quoted CRLF twice.
  let line = 1;
  let isMalformed = false;
  const parser = parse({
    bom: true,
    delimiter,
    raw: true,
    record_delimiter: ["\r\n", "\n"],
    relax_column_count: true,
    relax_quotes: true,
    // A stream error for an unclosed quote would discard the buffered records, which the line count
    // needs.
    skip_records_with_error: true,
  }).on("skip", () => {
    isMalformed = true;
  });
  for await (const { record, raw } of pipeline(decode(chunks, file), parser, () => {})) {
    const fields = fieldsOf(record, raw);
    if (fields === null) throw malformed(file, line);
    yield { line, fields };
    line += record.join("").split("\n").length;
  }
  if (isMalformed) throw malformed(file, line);
}

/**
 * Compares parsed values with their text to find the quoted ones. Returns null if the quoting is
 * malformed: `relax_quotes` is required for `5" disk`, but would import `"a"b` with a wrong value.
 */
function fieldsOf(values: readonly string[], raw: string): (string | null)[] | null {
  const fields: (string | null)[] = [];
  let at = 0;
  for (const value of values) {
    const isQuoted = raw[at] === '"';
    const text = isQuoted ? `"${value.replaceAll('"', '""')}"` : value;
    if (isQuoted ? !raw.startsWith(text, at) : value.includes("\r")) return null;
    fields.push(text === "" ? null : value);
    at += text.length + 1;
  }
  return fields;
}

function malformed(file: string, line: number): CliError {
  const rules = "a quote inside a field must be doubled, and a line must end with LF or CR LF";
  return new CliError(EXIT.failed, `${file}: line ${line}: ${rules}`);
}

/** Decodes whole lines at a time, because csv-parse would silently replace invalid UTF-8. */
async function* decode(chunks: Chunks, file: string): AsyncGenerator<string, void> {
  let rest = Buffer.alloc(0);
  let line = 1;
  for await (const chunk of chunks) {
    const bytes = Buffer.concat([rest, chunk]);
    const end = bytes.lastIndexOf("\n") + 1;
    const text = decodeUtf8(bytes.subarray(0, end), file, line);
    line += text.split("\n").length - 1;
    rest = bytes.subarray(end);
    yield text;
  }
  yield decodeUtf8(rest, file, line);
}
