/** Streaming reader for the statements of an SQL file, with their line numbers. */

import type { StatementWithArgs } from "../model/statement.ts";
import {
  isOperator,
  nameOf,
  type PlacedStatement,
  placedStatements,
  type SplitStatement,
  type Token,
  tokenize,
} from "../model/tokenizer.ts";
import { CliError, EXIT } from "./result.ts";

export interface FileStatement {
  readonly text: string;
  /** The statement with its literals replaced by parameters. */
  readonly input: StatementWithArgs;
  readonly effect: StatementEffect;
  /** The statement's number in the file, starting at 1. */
  readonly number: number;
  /** The 1-based number of the line on which the statement starts. */
  readonly line: number;
  /** Byte offset of the end of the statement. */
  readonly endByte: number;
  /** Estimated size in a request. */
  readonly bytes: number;
  /** Whether `PRAGMA foreign_keys = OFF` is in effect. Set by `balsa load`. */
  readonly isKeysOff?: boolean;
}

/**
 * A statement's effect, which determines whether it can be reordered. `rows` inserts literals,
 * `schema` does not depend on rows, `trigger` affects later rows, and `other` may depend on
 * anything before it.
 */
export type StatementEffect = "rows" | "schema" | "trigger" | "other";

const NAME = /(?:"(?:[^"]|"")*"|'(?:[^']|'')*'|`[^`]*`|\[[^\]]*\]|[^\s("'`[]+)/.source;
const ROWS = new RegExp(
  `^(?:insert(?:\\s+or\\s+\\w+)?|replace)\\s+into\\s+${NAME}\\s*(?:\\([^)]*\\)\\s*)?values\\b`,
  "i",
);
const TRIGGER = /^create\s+trigger\b/i;
const SCHEMA =
  /^(?:create\s+(?:(?:unique\s+)?index|view|table(?![^(]*\sas\s))|pragma|(?:delete\s+from|insert\s+into)\s+"?sqlite_sequence)\b/i;

function effectOf(text: string): StatementEffect {
  if (SCHEMA.test(text)) return "schema";
  if (ROWS.test(text)) return "rows";
  return TRIGGER.test(text) ? "trigger" : "other";
}

/** How much text to accumulate before splitting it into statements. */
const PIECE_CHARACTERS = 256 * 1024;
/**
 * Maximum statement length. Without it, an unclosed quote would pull the whole file into memory.
 */
const STATEMENT_CHARACTERS_MAX = 64 * 1024 * 1024;
/** A statement with more tokens than this is treated as a multi-row insert. */
const TOKENS_OF_ROW_MAX = 1_000;
const LITERAL_CHARACTERS_MAX = 4 * 1024;
/** Matches integers that a JavaScript number can represent exactly. */
const INTEGER = /^[0-9]{1,15}$/;
/** Per-statement and per-parameter overhead in a request. */
const STATEMENT_BYTES = 32;
const VALUE_BYTES = 12;

/**
 * Yields the statements of an SQL file.
 * @throws CliError for invalid UTF-8 or an unterminated statement
 */
export async function* readStatements(
  source: AsyncIterable<Uint8Array>,
): AsyncGenerator<FileStatement, void> {
  const decoder = new TextDecoder("utf-8", { fatal: true });
  let text = "";
  let line = 1;
  let number = 0;
  let endByte = 0;
  let enough = PIECE_CHARACTERS;
  const take = function* (isEnd: boolean): Generator<FileStatement, void> {
    let at = 0;
    for (const placed of placedStatements(text)) {
      if (placed.end === null && !isEnd) break;
      line += countLines(text, at, placed.start);
      number += 1;
      const end = placed.end ?? text.length;
      endByte += Buffer.byteLength(text.slice(at, end));
      yield toStatement(placed, number, line, endByte);
      line += countLines(text, placed.start, end);
      at = end;
    }
    text = text.slice(at);
    // An incomplete statement is rescanned from the beginning, so wait until the text has doubled
    // in length.
    enough = Math.max(PIECE_CHARACTERS, 2 * text.length);
  };
  const decode = (piece?: Uint8Array): string => {
    try {
      return decoder.decode(piece, { stream: piece !== undefined });
    } catch (error) {
      throw new CliError(EXIT.failed, `the text after line ${line} is not UTF-8`, error);
    }
  };
  for await (const piece of source) {
    text += decode(piece);
    if (text.length < enough) continue;
    yield* take(false);
    if (text.length < STATEMENT_CHARACTERS_MAX) continue;
    throw new CliError(
      EXIT.failed,
      `the statement after line ${line} is not terminated; check for an unclosed quote`,
    );
  }
  text += decode();
  // An unterminated comment would swallow the semicolon.
  const isInComment = tokenize(`${text}\n;`).at(-1)?.end !== text.length + 2;
  yield* take(!isInComment);
  if (isInComment)
    throw new CliError(EXIT.failed, `a comment after line ${line} is not terminated`);
}

function countLines(text: string, from: number, to: number): number {
  let count = 0;
  for (let at = text.indexOf("\n", from); at >= 0 && at < to; at = text.indexOf("\n", at + 1)) {
    count += 1;
  }
  return count;
}

/**
 * The `db.blob` tables may already exist, because the first row that references a blob creates
 * them.
 */
const BLOB_TABLE = /^create (table|(unique )?index|trigger|view)(?= "?db_blob)/i;

function toStatement(
  { text: written, tokens }: PlacedStatement,
  number: number,
  line: number,
  endByte: number,
): FileStatement {
  const text = written.replace(BLOB_TABLE, "$& IF NOT EXISTS");
  const { input, effect, bytes } = toInput({ text, tokens });
  return { text, input, effect, number, line, endByte, bytes };
}

/** Classifies a statement and replaces the literals in its rows with parameters. */
export function toInput({
  text,
  tokens,
}: SplitStatement): Pick<FileStatement, "input" | "effect" | "bytes"> {
  const is = (word: string) => (token: Token) =>
    token.end - token.start === word.length && nameOf(text, token) === word;
  let effect = effectOf(text);
  // An existing parameter would be bound to the value of a replaced literal.
  if (effect === "rows" && (tokens.some(is("select")) || tokens.some(isParameter)))
    effect = "other";
  const values = effect === "rows" ? tokens.slice(tokens.findIndex(is("values"))) : [];
  const { sql, args } = bindLiterals(text, values);
  const bytes = args.reduce(
    (sum: number, arg) => sum + (typeof arg === "number" ? 8 : arg.length),
    0,
  );
  const size = STATEMENT_BYTES + Buffer.byteLength(sql) + bytes + VALUE_BYTES * args.length;
  return { input: { sql, args }, effect, bytes: size };
}

function isParameter({ kind }: Token): boolean {
  return kind === "parameter";
}

/**
 * Replaces literals with parameters, so that nodes can reuse one prepared statement for many rows
 * and values can exceed the statement size limit. REAL literals are left for SQLite to parse. In a
 * multi-row insert, only long literals are replaced.
 */
function bindLiterals(text: string, tokens: readonly Token[]) {
  const shortest = tokens.length > TOKENS_OF_ROW_MAX ? LITERAL_CHARACTERS_MAX : 0;
  const parts: string[] = [];
  const args: (string | number | Buffer)[] = [];
  let at = 0;
  let depth = 0;
  for (const [index, { kind, start, end }] of tokens.entries()) {
    if (kind === "operator") {
      const sign = text.slice(start, end);
      if (sign === "(") depth += 1;
      if (sign === ")") depth -= 1;
    }
    if (end - start <= shortest) continue;
    if (!(depth === 1 ? isColumnValue(text, tokens, index) : isCastValue(text, tokens, index)))
      continue;
    const literal = text.slice(start, end);
    if (kind === "string") args.push(literal.slice(1, -1).replaceAll("''", "'"));
    else if (kind === "blob") args.push(Buffer.from(literal.slice(2, -1), "hex"));
    else if (kind === "number" && INTEGER.test(literal)) args.push(Number(literal));
    else continue;
    parts.push(text.slice(at, start));
    at = end;
  }
  return { sql: [...parts, text.slice(at)].join("?"), args };
}

/**
 * Returns whether a literal, optionally signed, is an entire column value. SQLite does not accept
 * parameters everywhere.
 */
function isColumnValue(text: string, tokens: readonly Token[], at: number): boolean {
  const is = (index: number, ...signs: readonly string[]) =>
    signs.some((sign) => isOperator(text, tokens[index], sign));
  const before = is(at - 1, "-", "+") ? at - 2 : at - 1;
  return is(before, "(", ",") && is(at + 1, ")", ",");
}

/**
 * Returns whether a literal is inside `CAST(… AS …)`, which dumps use for text with unusual bytes.
 */
function isCastValue(text: string, tokens: readonly Token[], at: number): boolean {
  const is = (token: Token | undefined, word: string) =>
    token?.kind === "word" && nameOf(text, token) === word;
  return is(tokens[at - 2], "cast") && is(tokens[at + 1], "as");
}
