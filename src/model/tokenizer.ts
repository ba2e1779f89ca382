/** Splits SQL text into tokens and statements, exactly as SQLite does. */

import { BalsaError } from "./errors.ts";

export type TokenKind =
  /** An unquoted identifier or keyword. */
  | "word"
  /** An identifier quoted as "…", `…` or […]. */
  | "quoted"
  | "string"
  | "blob"
  | "number"
  | "parameter"
  | "operator"
  | "semicolon"
  /** An unclosed quote or an unknown character, which SQLite rejects. */
  | "illegal";

/** A token. Whitespace and comments do not produce tokens. */
export interface Token {
  readonly kind: TokenKind;
  readonly start: number;
  readonly end: number;
}

/** A vertical tab can continue a run of whitespace, but cannot start one. */
const SPACE = /[ \t\n\f\r][ \t\n\v\f\r]*|\uFEFF/y;
const NUMBER =
  /(?:0[xX][0-9a-fA-F][0-9a-fA-F_]*|(?:[0-9][0-9_]*(?:\.[0-9_]*)?|\.[0-9][0-9_]*)(?:[eE][+-]?[0-9][0-9_]*)?)/y;
const WORD = /[A-Za-z_\u0080-\uFFFF][A-Za-z0-9_$\u0080-\uFFFF]*/y;
const WORD_REST = /[A-Za-z0-9_$\u0080-\uFFFF]*/y;
const BLOB = /[xX]'[^']*'?/y;
const BLOB_VALID = /^[xX]'(?:[0-9a-fA-F]{2})*'$/;
const OPERATOR = /->>?|\|\||<<|>>|<=|>=|<>|==|!=/y;
const ILLEGAL_NUMBER_TAIL = /[A-Za-z0-9_$\u0080-\uFFFF]/;

const [HYPHEN, SLASH] = [0x2d, 0x2f];

function matchEnd(pattern: RegExp, text: string, at: number): number {
  pattern.lastIndex = at;
  return pattern.test(text) ? pattern.lastIndex : at;
}

/**
 * Returns the position after any whitespace and comments at `at`. An unclosed comment extends to
 * the end of the text.
 */
function skipTrivia(text: string, at: number): number {
  let position = at;
  for (;;) {
    // Fast path for the characters that cannot begin whitespace or a comment.
    const code = text.charCodeAt(position);
    if (code > 0x20 && code < 0x80 && code !== HYPHEN && code !== SLASH) return position;
    const afterSpace = matchEnd(SPACE, text, position);
    if (afterSpace > position) {
      position = afterSpace;
    } else if (text.startsWith("--", position)) {
      const end = text.indexOf("\n", position);
      position = end < 0 ? text.length : end;
    } else if (text.startsWith("/*", position) && position + 2 < text.length) {
      const end = text.indexOf("*/", position + 2);
      position = end < 0 ? text.length : end + 2;
    } else {
      return position;
    }
  }
}

/** Tokenizes a string, which does not have to be valid SQL. */
export function tokenize(text: string): Token[] {
  return [...tokensOf(text)];
}

/** Yields the tokens one at a time. An array of them can need 50 times the memory of the text. */
export function* tokensOf(text: string): Generator<Token, void> {
  for (let at = skipTrivia(text, 0); at < text.length; ) {
    const token = readToken(text, at);
    yield token;
    at = skipTrivia(text, token.end);
  }
}

function readToken(text: string, start: number): Token {
  const first = text.charAt(start);
  switch (first) {
    case ";":
      return { kind: "semicolon", start, end: start + 1 };
    case "(":
    case ")":
    case ",":
      return { kind: "operator", start, end: start + 1 };
    case "'":
      return readQuoted(text, start, "'", "string");
    case '"':
    case "`":
      return readQuoted(text, start, first, "quoted");
    case "[": {
      const close = text.indexOf("]", start);
      if (close < 0) return { kind: "illegal", start, end: text.length };
      return { kind: "quoted", start, end: close + 1 };
    }
    case "?": {
      const end = matchEnd(/[0-9]*/y, text, start + 1);
      return { kind: "parameter", start, end };
    }
    case ":":
    case "@":
    case "#":
    case "$": {
      const end = matchEnd(WORD_REST, text, start + 1);
      return { kind: end === start + 1 ? "illegal" : "parameter", start, end };
    }
    default:
      return readPlain(text, start);
  }
}

function readPlain(text: string, start: number): Token {
  const mayBeWord = text.charAt(start) >= "A";
  const blobEnd = mayBeWord ? matchEnd(BLOB, text, start) : start;
  if (blobEnd > start) {
    const kind = BLOB_VALID.test(text.slice(start, blobEnd)) ? "blob" : "illegal";
    return { kind, start, end: blobEnd };
  }
  const wordEnd = mayBeWord ? matchEnd(WORD, text, start) : start;
  if (wordEnd > start) return { kind: "word", start, end: wordEnd };
  const numberEnd = matchEnd(NUMBER, text, start);
  if (numberEnd > start) {
    if (!ILLEGAL_NUMBER_TAIL.test(text.charAt(numberEnd))) {
      return { kind: "number", start, end: numberEnd };
    }
    return { kind: "illegal", start, end: matchEnd(WORD_REST, text, numberEnd) };
  }
  const operatorEnd = matchEnd(OPERATOR, text, start);
  const end = operatorEnd > start ? operatorEnd : start + 1;
  const known = operatorEnd > start || "()*+,-./%=<>&|~".includes(text.charAt(start));
  return { kind: known ? "operator" : "illegal", start, end };
}

/** Reads a quoted token, in which a doubled quote stands for a literal one. */
function readQuoted(text: string, start: number, quote: string, kind: TokenKind): Token {
  for (let at = start + 1; ; at += 2) {
    at = text.indexOf(quote, at);
    if (at < 0) return { kind: "illegal", start, end: text.length };
    if (text.charAt(at + 1) !== quote) return { kind, start, end: at + 1 };
  }
}

/** Returns the name in an identifier or string, unquoted and in lower case. */
export function nameOf(text: string, token: Token): string {
  return foldCase(unquote(text, token));
}

/** The text of a token, without the quotes of an identifier or string. */
export function unquote(text: string, token: Token): string {
  const raw = text.slice(token.start, token.end);
  if (token.kind !== "quoted" && token.kind !== "string") return raw;
  const quote = raw.charAt(0);
  const inner = raw.slice(1, -1);
  return quote === "[" ? inner : inner.replaceAll(quote + quote, quote);
}

/** Returns `name` as a quoted identifier. */
export function quoteName(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

/** Returns `text` as an SQL string literal. */
export function quoteText(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}

/** Returns an unquoted word in lower case, or null for any other token. */
export function wordOf(text: string, token: Token | undefined): string | null {
  return token?.kind === "word" ? nameOf(text, token) : null;
}

/**
 * Returns the name in a word, quoted identifier or string, or null for other tokens. SQLite accepts
 * an empty name.
 */
export function nameAt(text: string, token: Token | undefined): string | null {
  const isName = token?.kind === "word" || token?.kind === "quoted" || token?.kind === "string";
  return isName ? nameOf(text, token) : null;
}

export function isOperator(text: string, token: Token | undefined, operator: string): boolean {
  return token?.kind === "operator" && text.slice(token.start, token.end) === operator;
}

/** Converts a name to lower case. Like SQLite, it folds only ASCII letters. */
export function foldCase(name: string): string {
  return name.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());
}

export interface SplitStatement {
  /** The text from the statement's first token to its last, without the semicolon. */
  readonly text: string;
  readonly tokens: readonly Token[];
}

/** Splits a script into statements, omitting those that are empty or contain only comments. */
export function splitStatements(text: string): SplitStatement[] {
  return [...placedStatements(text)];
}

/**
 * Splits a script into statements.
 * @throws BalsaError INVALID_ARGUMENT for a NUL character, at which SQLite would stop
 */
export function scriptStatements(text: string): SplitStatement[] {
  if (text.includes("\0")) {
    throw new BalsaError("INVALID_ARGUMENT", "the statement contains a NUL character");
  }
  return splitStatements(text);
}

/** @throws BalsaError INVALID_ARGUMENT unless the text is exactly one statement */
export function onlyStatement(text: string): SplitStatement {
  const [first, second] = scriptStatements(text);
  if (first === undefined) {
    const what = text.trim() === "" ? "is empty" : "contains only comments";
    throw new BalsaError("INVALID_ARGUMENT", `the statement ${what}`);
  }
  if (second === undefined) return first;
  const message =
    "the text contains more than one statement; send them one by one, as a batch, or as a script, such as with exec()";
  throw new BalsaError("INVALID_ARGUMENT", message);
}

export interface PlacedStatement extends SplitStatement {
  /** The position of the statement's first token in the script. */
  readonly start: number;
  /**
   * The position after the statement's semicolon, or null if it has none and may therefore be
   * incomplete.
   */
  readonly end: number | null;
}

/**
 * Splits a script at semicolons. CREATE TRIGGER ends only at the semicolon that follows `; END`.
 * @param tokensMax a longer statement keeps only its first tokens and its last two
 */
export function* placedStatements(
  text: string,
  tokensMax = Infinity,
): Generator<PlacedStatement, void> {
  let tokens: Token[] = [];
  for (const token of tokensOf(text)) {
    const ends =
      token.kind === "semicolon" && !(isTrigger(text, tokens) && !isClosed(text, tokens));
    if (!ends) {
      if (tokens.length === tokensMax) tokens[tokensMax - 2] = tokens.pop() as Token;
      tokens.push(token);
    } else if (tokens.length > 0) {
      yield { ...cut(text, tokens), end: token.end };
      tokens = [];
    }
  }
  if (tokens.length > 0) yield { ...cut(text, tokens), end: null };
}

/** Enough tokens to recognize a trigger, a pragma or a transaction's BEGIN. */
export const HEAD_TOKENS = 16;

/** Splits a script of any size into the texts of its statements, without keeping their tokens. */
export function statementTexts(script: string): string[] {
  return Array.from(placedStatements(script, HEAD_TOKENS), ({ text }) => text);
}

/** Makes the positions of the tokens relative to the statement's text. */
function cut(text: string, tokens: readonly Token[]): Omit<PlacedStatement, "end"> {
  const start = tokens[0]?.start ?? 0;
  const end = tokens.at(-1)?.end ?? start;
  const moved = tokens.map((token) => ({
    kind: token.kind,
    start: token.start - start,
    end: token.end - start,
  }));
  return { text: text.slice(start, end), tokens: moved, start };
}

/** Whether the tokens start with [EXPLAIN [QUERY PLAN]] CREATE [TEMP | TEMPORARY] TRIGGER. */
function isTrigger(text: string, tokens: readonly Token[]): boolean {
  let at = 0;
  const next = () => wordOf(text, tokens[at]);
  if (next() === "explain") {
    at++;
    if (next() === "query") at += 2;
  }
  if (next() !== "create") return false;
  at++;
  if (next() === "temp" || next() === "temporary") at++;
  return next() === "trigger";
}

/** Whether the tokens end in `; END`. */
function isClosed(text: string, tokens: readonly Token[]): boolean {
  return tokens.at(-2)?.kind === "semicolon" && wordOf(text, tokens.at(-1)) === "end";
}
