/**
 * Reads the schema's CREATE statements for `.dump` and `.schema`, in a form that `balsa shell` and
 * sqlite3 both read as one statement each. The stored text cannot be trusted: SQLite keeps comments
 * and line breaks, and an imported file can have anything after the statement.
 */

import { isUtf8 } from "node:buffer";
import type { Value } from "../../client/index.ts";
import { placedStatements, tokenize } from "../../model/tokenizer.ts";
import { CliError, EXIT, type Output } from "../result.ts";

export interface Definition {
  /** What the statement creates, such as `table` or `unique index`. */
  readonly kind: string;
  readonly name: string;
  /** The statement, with a semicolon and a line break. */
  readonly sql: string;
}

export type Encoding = "UTF-8" | "UTF-16le" | "UTF-16be";

/** Runs a query, and returns its rows as arrays. */
export type RawQuery = (sql: string, args: Value[]) => Promise<readonly Value[][]>;

/** sqlite3 recognizes a trigger, whose body has semicolons, by these words. */
const START =
  /^create[ \t\r\n]+(table|virtual table|view|trigger|(?:unique )?index)(?![\w$\P{ASCII}])/iu;
const USE_EXPORT = "Use balsa export";

/**
 * Returns the user's objects in the order of their creation.
 *
 * @param filter an SQL condition
 * @param args the values of its parameters. If there are none, all objects are returned
 * @throws CliError for a definition that cannot be printed safely and exactly
 */
export async function readDefinitions(
  query: RawQuery,
  filter: string,
  args: readonly string[],
  output: Pick<Output, "err">,
): Promise<Definition[]> {
  const encoding = await encodingOf(query);
  const select = `SELECT CAST(name AS BLOB), CAST(sql AS BLOB) FROM sqlite_schema
    WHERE sql <> '' AND name NOT GLOB 'sqlite_*' AND ${args.length === 0 ? "1" : filter}`;
  const rows = (await query(select, [...args])) as [Buffer, Buffer][];
  return rows.map((row) => {
    const bytes = row.map((text) => toUtf8(text, encoding));
    // SQLite stops reading at NUL.
    const [name = "", stored = ""] = bytes.map((text) => text.toString().split("\0")[0]);
    const refuse = (why: string) =>
      new CliError(EXIT.failed, `${name} cannot be written as SQL: ${why}. ${USE_EXPORT}`);
    if (!bytes.every((text) => isUtf8(text))) throw refuse("its definition is not UTF-8");
    const kind = START.exec(stored)?.[1]?.toLowerCase();
    const statement = firstStatement(stored);
    if (kind === undefined || statement === null)
      throw refuse("its definition is not a plain CREATE statement");
    const sql = withoutTerminatorLines(statement);
    const warn = (what: string) => output.err(`warning: the definition of ${name} ${what}\n`);
    if (sql !== statement)
      warn("has a line that would end it in sqlite3, and now begins with /**/");
    if (tokenize(sql).some(({ start, end }) => sql.slice(start, end).includes("\r\n")))
      warn("has CR LF in quotes, which sqlite3 would read as LF; balsa shell keeps it");
    return { kind, name, sql };
  });
}

/**
 * Returns the first statement with its semicolon, which a trailing comment must not swallow.
 * Returns null if it is incomplete, or has a parameter, in which sqlite3 would ignore quotes.
 */
function firstStatement(stored: string): string | null {
  for (const text of [`${stored};`, `${stored}\n;`, `${stored}*/;`]) {
    const [first] = placedStatements(text);
    if (first?.end == null) continue;
    const isPlain = first.tokens.every(({ kind }) => kind !== "parameter" && kind !== "illegal");
    return isPlain ? `${text.slice(0, first.end)}\n` : null;
  }
  return null;
}

/**
 * sqlite3 ends a statement at a line that is only `/` or `go`, and would obey a dot command in the
 * next line. A comment in front prevents that.
 */
function withoutTerminatorLines(sql: string): string {
  const tokens = tokenize(sql);
  const starts = tokens.flatMap(({ start, end }, at) => {
    if (!/^(\/|go)$/i.test(sql.slice(start, end))) return [];
    const isLast = sql.slice(end, tokens[at + 1]?.start).includes("\n");
    return isLast && sql.slice(sql.lastIndexOf("\n", start), start).trim() === "" ? [start] : [];
  });
  return [0, ...starts].map((start, at) => sql.slice(start, starts[at])).join("/**/");
}

export async function encodingOf(query: RawQuery): Promise<Encoding> {
  return (await query("PRAGMA encoding", []))[0]?.[0] as Encoding;
}

/**
 * Converts stored text, which is UTF-16 in some imported files.
 * @throws CliError for invalid UTF-16
 */
export function toUtf8(bytes: Buffer, encoding: Encoding): Buffer {
  if (encoding === "UTF-8") return bytes;
  try {
    return Buffer.from(new TextDecoder(encoding, { fatal: true, ignoreBOM: true }).decode(bytes));
  } catch {
    throw new CliError(
      EXIT.failed,
      `text that is not valid UTF-16 cannot be written as SQL. ${USE_EXPORT}`,
    );
  }
}
