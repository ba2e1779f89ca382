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
  /** The same with literals as parameters. */
  readonly input: StatementWithArgs;
  readonly effect: StatementEffect;
  /** Position in the file, from 1. */
  readonly number: number;
  /** Line of its first word, from 1. */
  readonly line: number;
  /** Position after it in the file. */
  readonly endByte: number;
  /** Estimated size in a request. */
  readonly bytes: number;
  /** It follows a `PRAGMA foreign_keys = OFF`. Set by `balsa load`. */
  readonly isKeysOff?: boolean;
}

/**
 * Decides whether statements can be reordered. `rows` inserts literals; `schema` does not depend on rows;
 * `trigger` affects later rows; `other` may depend on anything before it.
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

/** Amount of text that is split at a time. */
const PIECE_CHARACTERS = 256 * 1024;
/** Longest statement; otherwise an unclosed quote would read the whole file into memory. */
const STATEMENT_CHARACTERS_MAX = 64 * 1024 * 1024;
/** A statement with more tokens has many rows. */
const TOKENS_OF_ROW_MAX = 1_000;
const LITERAL_CHARACTERS_MAX = 4 * 1024;
/** An integer that a JavaScript number represents exactly. */
const INTEGER = /^[0-9]{1,15}$/;
/** Overhead of a statement and of a parameter in a request. */
const STATEMENT_BYTES = 32;
const VALUE_BYTES = 12;

/** @throws CliError for text that is not UTF-8, and for a statement without an end */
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
    // An incomplete statement is scanned again from its start, so wait until the text has doubled.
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
      `the statement after line ${line} has no end; check for an unclosed quote`,
    );
  }
  text += decode();
  // An open comment would swallow the semicolon.
  const isInComment = tokenize(`${text}\n;`).at(-1)?.end !== text.length + 2;
  yield* take(!isInComment);
  if (isInComment) throw new CliError(EXIT.failed, `a comment after line ${line} has no end`);
}

function countLines(text: string, from: number, to: number): number {
  let count = 0;
  for (let at = text.indexOf("\n", from); at >= 0 && at < to; at = text.indexOf("\n", at + 1)) {
    count += 1;
  }
  return count;
}

/** The tables of `db.blob` may exist already: the first row that refers to a blob creates them. */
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

/** Classifies a statement, and replaces the literals of its rows by parameters. */
export function toInput({
  text,
  tokens,
}: SplitStatement): Pick<FileStatement, "input" | "effect" | "bytes"> {
  const is = (word: string) => (token: Token) =>
    token.end - token.start === word.length && nameOf(text, token) === word;
  let effect = effectOf(text);
  // A parameter of its own would get the value of a literal.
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
 * Replaces literals by parameters, so that nodes prepare one text for many rows, and values can be longer than a statement. REAL
 * literals stay, to be parsed by SQLite. In a statement with many rows only long literals are replaced.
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
    if (!(depth === 1 ? isWholeValue(text, tokens, index) : isCastValue(text, tokens, index)))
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

/** Whether a literal is a row's value, perhaps with a sign: SQLite accepts parameters only in some other places. */
function isWholeValue(text: string, tokens: readonly Token[], at: number): boolean {
  const is = (index: number, ...signs: readonly string[]) =>
    signs.some((sign) => isOperator(text, tokens[index], sign));
  const before = is(at - 1, "-", "+") ? at - 2 : at - 1;
  return is(before, "(", ",") && is(at + 1, ")", ",");
}

/** `CAST(literal AS …)`, which is how a dump writes text with unusual bytes. */
function isCastValue(text: string, tokens: readonly Token[], at: number): boolean {
  const is = (token: Token | undefined, word: string) =>
    token?.kind === "word" && nameOf(text, token) === word;
  return is(tokens[at - 2], "cast") && is(tokens[at + 1], "as");
}
