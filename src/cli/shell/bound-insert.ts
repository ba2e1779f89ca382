/** Recognizes an INSERT of literal rows, and replaces its literals with parameters. */

import { DEFAULT_LIMITS } from "../../model/limits.ts";
import { isOperator, nameOf, type SplitStatement, type Token } from "../../model/tokenizer.ts";

export interface BoundInsert {
  readonly sql: string;
  readonly args: readonly (string | number | Buffer)[];
}

const NAME = /(?:"(?:[^"]|"")*"|'(?:[^']|'')*'|`[^`]*`|\[[^\]]*\]|[^\s("'`[]+)/.source;
const ROWS = new RegExp(
  `^(?:insert(?:\\s+or\\s+\\w+)?|replace)\\s+into\\s+${NAME}\\s*(?:\\([^)]*\\)\\s*)?values\\b`,
  "i",
);

/** A statement with more tokens than this is treated as a multi-row insert. */
const TOKENS_OF_ROW_MAX = 1_000;
const LITERAL_CHARACTERS_MAX = 4 * 1024;
/** Matches integers that a JavaScript number can represent exactly. */
const INTEGER = /^[0-9]{1,15}$/;

/** Returns null unless the statement is an `INSERT … VALUES` without subqueries. */
export function boundInsert({ text, tokens }: SplitStatement): BoundInsert | null {
  const is = (word: string) => (token: Token) =>
    token.end - token.start === word.length && nameOf(text, token) === word;
  // An existing parameter would be bound to the value of a replaced literal.
  if (!ROWS.test(text) || tokens.some(is("select")) || tokens.some(isParameter)) return null;
  return bindLiterals(text, tokens.slice(tokens.findIndex(is("values"))));
}

function isParameter({ kind }: Token): boolean {
  return kind === "parameter";
}

/**
 * Replaces literals with parameters, so that nodes can reuse one prepared statement for many rows,
 * and a blob takes half the space. REAL literals are left for SQLite to parse. In a multi-row
 * insert, only long literals are replaced.
 */
function bindLiterals(text: string, tokens: readonly Token[]): BoundInsert {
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
    if (kind === "string") {
      const value = literal.slice(1, -1).replaceAll("''", "'");
      // A text between the limits for a value and for a statement fits only as a literal.
      if (Buffer.byteLength(value) > DEFAULT_LIMITS.valueBytes) continue;
      args.push(value);
    } else if (kind === "blob") args.push(Buffer.from(literal.slice(2, -1), "hex"));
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
