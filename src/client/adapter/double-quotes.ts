/**
 * Accepts strings in double quotes, as the `sqlite3` package does
 * (docs/decisions/clients.md#applications).
 *
 * The nodes reject such a string when they compile the statement. It is then sent again, in single
 * quotes.
 */

import { BalsaError, SqlError } from "../../model/errors.ts";
import {
  isOperator,
  quoteName,
  quoteText,
  type Token,
  tokenize,
  unquote,
  wordOf,
} from "../../model/tokenizer.ts";
import type { Row } from "../../model/value.ts";
import type { SqlConnection } from "./sql-connection.ts";

const UNRESOLVED = /no such column: "(.*)" - should this be a string literal in single-quotes\?$/s;
/** A statement that fails, so that its batch is rolled back. */
export const END_OF_TRIAL = "SELECT end_of_trial";
/** A view or trigger with double quotes. */
export const QUOTED_DEFINITION =
  /^create(?:\s|\/\*(?:[^*]|\*(?!\/))*\*\/|--.*\n)+(?:view|trigger)\b[^"]*"/i;

const RETURNS_ROWS = /^(?:select|with|values|insert|replace|update|delete)\b/i;

/** Returns a string in a form that `withOriginalNames` can tell from the application's own. */
function marked(text: string): string {
  return `(/**/${quoteText(text)})`;
}

/** Returns the name in double quotes that SQLite could not resolve, if that is the error. */
export function unresolvedName(error: unknown): string | undefined {
  return error instanceof SqlError ? UNRESOLVED.exec(error.message)?.[1] : undefined;
}

function replaced(sql: string, tokens: readonly Token[], text: string): string {
  return tokens.reduceRight(
    (all, { start, end }) => all.slice(0, start) + text + all.slice(end),
    sql,
  );
}

/**
 * @param run executes a statement. Its second argument lists the strings that have been requoted
 * @param check is called with each token before it is requoted
 */
export async function withQuotedStrings<T>(
  given: string,
  run: (sql: string, strings: readonly string[]) => Promise<T>,
  check?: (sql: string, token: Token) => void,
): Promise<T> {
  const strings: string[] = [];
  for (let sql = given, near = 0; ; ) {
    try {
      return await run(sql, strings);
    } catch (error) {
      const name = unresolvedName(error);
      const token =
        name === undefined
          ? undefined
          : await findString(sql, name, near, (text) => run(text, strings));
      if (name === undefined || token === undefined) throw error;
      check?.(sql, token);
      sql = replaced(sql, [token], RETURNS_ROWS.test(sql) ? marked(name) : quoteText(name));
      strings.push(name);
      near = token.start;
    }
  }
}

/**
 * Asks SQLite which use of a name it could not resolve. In backticks, the name fails too, but with
 * another message.
 */
async function findString(
  sql: string,
  name: string,
  near: number,
  run: (sql: string) => Promise<unknown>,
): Promise<Token | undefined> {
  const uses = tokenize(sql).filter(
    (token) => sql[token.start] === '"' && unquote(sql, token) === name,
  );
  if (uses.length === 1) return uses[0];
  // The next string is usually beside the previous one.
  for (const use of uses.toSorted(
    (one, other) => Math.abs(one.start - near) - Math.abs(other.start - near),
  )) {
    const trial = replaced(
      sql,
      uses.filter((other) => other !== use),
      `\`${name.replaceAll("`", "``")}\``,
    );
    const error = await run(trial).catch((thrown: unknown) => thrown);
    if (unresolvedName(error) === name) return use;
    if (error instanceof SqlError) continue;
    if (error instanceof Error) throw error;
    throw new BalsaError("INTERNAL", `the column ${name} was added while the statement ran`, {
      outcome: "unknown",
    });
  }
  return undefined;
}

/**
 * Restores the double quotes in the names of columns, which SQLite takes from the text of their
 * expressions.
 */
export function withOriginalNames(row: Row, strings: readonly string[]): Row {
  if (strings.length === 0) return row;
  const nameOf = (name: string) =>
    strings.reduce((all, text) => all.split(marked(text)).join(quoteName(text)), name);
  return Object.fromEntries(Object.entries(row).map(([name, value]) => [nameOf(name), value]));
}

/**
 * Requotes the strings of a new view or trigger. SQLite compiles its body only when it is used, so
 * a trial has to use it.
 *
 * @throws BalsaError REFUSED if such a string could later become the name of a column
 */
export async function requoteDefinition(connection: SqlConnection, given: string): Promise<string> {
  const use = await statementThatUses(connection, given);
  let latest = given;
  const trial = (sql: string) => {
    latest = sql;
    return connection.step(
      [sql, `EXPLAIN QUERY PLAN ${use}`, END_OF_TRIAL].map((text) => ({ sql: text })),
    );
  };
  await withQuotedStrings(given, trial, refuseFutureColumn).catch((error: unknown) => {
    if (!(error instanceof SqlError)) throw error;
    // The string is in another view or trigger.
    if (unresolvedName(error) !== undefined) latest = given;
  });
  return latest;
}

/**
 * SQLite resolves the names of a view or trigger at each use, so a string stays one only where no
 * table is in scope, or as the message of RAISE. A separator such as ", " is taken for a string.
 */
function refuseFutureColumn(sql: string, token: Token): void {
  const name = unquote(sql, token);
  const tokens = tokenize(sql);
  const words = tokens.map((one) => (one.kind === "semicolon" ? ";" : wordOf(sql, one)));
  const at = tokens.findIndex(({ start }) => start === token.start);
  const isJoined = [at - 1, at + 1].some((next) => isOperator(sql, tokens[next], "||"));
  const separator = isJoined ? /^[^\p{L}\p{N}_]*$/u : /^[\s,;:|./-]*$/;
  if (words[at - 4] === "raise" || separator.test(name)) return;
  // A trigger's WHEN clause and each statement of its body have separate scopes.
  const body = words[1] === "trigger" ? words.indexOf("begin") : -1;
  const start = at < body ? words.indexOf("when") : Math.max(body, words.lastIndexOf(";", at), 0);
  const end = at < body ? body : words.indexOf(";", at);
  const scope = words.slice(start, end < 0 ? undefined : end);
  if (!scope.some((word) => word === "from" || word === "update" || word === "conflict")) return;
  const message =
    `${quoteName(name)} is not a column yet, so its meaning in this ${words[1]} could change: ` +
    `write ${quoteText(name)} if it is a string, or add the column first`;
  throw new BalsaError("REFUSED", message);
}

/** Returns a statement that makes SQLite compile a view or trigger. */
export async function statementThatUses(connection: SqlConnection, sql: string): Promise<string> {
  const tokens = tokenize(sql);
  const words = tokens.map((token) => wordOf(sql, token));
  const nameAt = (at: number) => {
    const token = tokens[isOperator(sql, tokens[at + 1], ".") ? at + 2 : at];
    return token === undefined ? "" : unquote(sql, token);
  };
  if (words[1] === "view") return `SELECT * FROM ${quoteName(nameAt(words[2] === "if" ? 5 : 2))}`;
  const table = nameAt(words.indexOf("on") + 1);
  const event = words.find((word) => word === "insert" || word === "update" || word === "delete");
  if (event === "insert") return `INSERT INTO ${quoteName(table)} DEFAULT VALUES`;
  if (event === "delete") return `DELETE FROM ${quoteName(table)}`;
  const { rows } = await connection.queryRaw("SELECT name FROM pragma_table_info(?)", [table]);
  return `UPDATE ${quoteName(table)} SET ${rows.map(([name]) => `${quoteName(`${name}`)} = NULL`).join()}`;
}
