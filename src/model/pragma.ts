/** The pragma parser, shared by clients and nodes. */

import { SqlError } from "./errors.ts";
import { foldCase, isOperator, nameAt, type Token, unquote } from "./tokenizer.ts";

/** `PRAGMA [schema.]name [= value | (value)]`. Names are in lower case. */
export interface Pragma {
  readonly schema: "main" | "temp" | null;
  readonly name: string;
  /** The value without quotes, in its original case. */
  readonly value: string | null;
  /**
   * Whether the value is a number: `integrity_check(5)` limits the errors, but
   * `integrity_check('5')` names a table.
   */
  readonly isNumber: boolean;
}

export const LEGACY_ALTER = "legacy_alter_table";

/**
 * Parses the tokens after the word PRAGMA.
 * @throws SqlError for a syntax error, with the same message as SQLite
 */
export function parsePragma(text: string, tokens: readonly Token[]): Pragma {
  let at = 0;
  const fail = (): never => {
    const token = tokens[at];
    const near = token && `near "${text.slice(token.start, token.end)}": syntax error`;
    throw new SqlError("SQLITE_ERROR", near ?? "incomplete input");
  };
  const accept = (...operators: string[]): boolean => {
    const isFound = operators.some((operator) => isOperator(text, tokens[at], operator));
    if (isFound) at += 1;
    return isFound;
  };
  const readName = (): string => {
    if (nameAt(text, tokens[at]) === null) fail();
    return unquote(text, tokens[at++] as Token);
  };
  const readValue = (): string => {
    if (nameAt(text, tokens[at]) !== null) return readName();
    const sign = accept("-") ? "-" : "";
    if (sign === "") accept("+");
    const token = tokens[at];
    if (token?.kind !== "number" || unquote(text, token).includes("_")) return fail();
    at += 1;
    return sign + unquote(text, token);
  };
  const first = foldCase(readName());
  const [schema, name] = accept(".") ? [first, foldCase(readName())] : [null, first];
  let value: string | null = null;
  if (accept("=", "==")) value = readValue();
  else if (accept("(")) {
    value = readValue();
    if (!accept(")")) fail();
  }
  if (at < tokens.length) fail();
  if (schema !== null && schema !== "main" && schema !== "temp") {
    throw new SqlError("SQLITE_ERROR", `unknown database ${schema}`);
  }
  return { schema, name, value, isNumber: tokens.some(({ kind }) => kind === "number") };
}

const SWITCH_VALUES: { readonly [word: string]: "on" | "off" } = {
  on: "on",
  yes: "on",
  true: "on",
  "1": "on",
  off: "off",
  no: "off",
  false: "off",
  "0": "off",
};

/** Returns the value of an on/off pragma, or undefined if the value is not recognized. */
export function switchValueOf({ value }: Pragma): "on" | "off" | undefined {
  const word = foldCase(value ?? "");
  return Object.hasOwn(SWITCH_VALUES, word) ? SWITCH_VALUES[word] : undefined;
}

/**
 * An internal pragma that fails if the open transaction has left new rows without a parent since
 * its last use. A dry run needs it, because it never reaches the check before the commit.
 */
export const CHECK_ORPHANS = "check_new_orphans";

/** The procedure that the log entry of `PRAGMA optimize` names. */
export const OPTIMIZE_PROCEDURE = "PRAGMA optimize";
