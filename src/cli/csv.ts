/** Reads and writes CSV as RFC 4180 describes it. */

const NEEDS_QUOTES = /^$|[",\r\n]/;

/** Null is an empty field, and an empty text is `""`. */
export function csvLine(fields: readonly (string | null)[]): string {
  const quoted = fields.map((field) =>
    field !== null && NEEDS_QUOTES.test(field) ? `"${field.replaceAll('"', '""')}"` : field,
  );
  return `${quoted.join(",")}\n`;
}

/** One field, quoted or not, and what ends it. */
const FIELD = /(?:"((?:[^"]|"")*)"|([^",\r\n][^,\r\n]*)?)(,|\r?\n|$)/y;

/** Records with their first line, from 1. @throws Error that names the line of a field with wrong quotes */
export function* parseCsv(text: string): Generator<{ line: number; fields: string[] }, void> {
  let line = 1;
  let at = text.startsWith("\uFEFF") ? 1 : 0;
  while (at < text.length) {
    const start = line;
    const fields: string[] = [];
    for (let end = ","; end === ","; ) {
      FIELD.lastIndex = at;
      const found = FIELD.exec(text);
      if (found === null) throw new Error(`line ${line}: a quote inside a field must be doubled`);
      const [all, quoted, plain = "", ending = ""] = found;
      fields.push(quoted === undefined ? plain : quoted.replaceAll('""', '"'));
      line += all.split("\n").length - 1;
      at = FIELD.lastIndex;
      end = ending;
    }
    yield { line: start, fields };
  }
}
