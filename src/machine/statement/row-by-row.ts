/**
 * Inserts of several rows that call last_insert_rowid(): in SQLite, each row sees the rowid of the row before it.
 *
 * If the table has an INSERT trigger, SQLite evaluates all rows first instead. Balsa's own triggers (max-rowid.ts) must not cause
 * that: a table that a trigger fills in this way gets others, and what remains is refused.
 */

import { BalsaError } from "../../sql/errors.ts";
import { anyName, isOperator, type Token, tokenize, wordOf } from "../../sql/tokenizer.ts";
import type { PreparedStatement } from "./prepared-statement.ts";
import type { SchemaFacts } from "./schema-facts.ts";

/** The tables into which a statement, or the body of a trigger, inserts in this way. */
export function rowByRowTargets(text: string, tokens: readonly Token[]): string[] {
  const statements: string[][] = [[]];
  for (const [at, token] of tokens.entries()) {
    const isNextRow = beginsNextRow(text, tokens, at);
    if (token.kind === "semicolon") statements.push([]);
    else if (isOperator(text, tokens[at + 1], ".")) continue;
    else statements.at(-1)?.push(isNextRow ? "union" : anyName(text, token));
  }
  return statements.flatMap((all) => {
    const into = all.indexOf("into");
    const [table, ...words] = all.slice(into + 1).filter((word) => word !== "");
    if (into < 0 || table === undefined || !words.includes("last_insert_rowid")) return [];
    const hasRows =
      words.includes("union") || (words.includes("from") && !words.includes("values"));
    // With these, SQLite itself evaluates all rows first.
    const isBuffered =
      words.includes("returning") ||
      words.some((word, at) => word === table && /^(from|join)$/.test(words[at - 1] ?? ""));
    return hasRows && !isBuffered ? [table] : [];
  });
}

/** The table of an INSERT trigger; null for other triggers. */
export function insertTriggerTable(text: string, tokens: readonly Token[]): string | null {
  const on = tokens.findIndex((token) => wordOf(text, token) === "on");
  if (wordOf(text, tokens[on - 1]) !== "insert") return null;
  return anyName(text, tokens[isOperator(text, tokens[on + 2], ".") ? on + 3 : on + 1]);
}

/** `triggers`: names of those that the statement may fire. @throws BalsaError REFUSED */
export function refuseBufferedRows(
  { shape, givesRowids }: PreparedStatement,
  facts: SchemaFacts,
  triggers: readonly string[],
): void {
  const { insertTarget, functions, names, text } = shape;
  if (insertTarget !== null && functions.has("last_insert_rowid")) {
    const hasGuard =
      givesRowids || facts.guardedTables.has(insertTarget) || facts.storedDates.has(insertTarget);
    const isChanged = hasGuard && !facts.insertTriggerTables.has(insertTarget);
    if (isChanged && rowByRowTargets(text, tokenize(text)).length > 0) throw refused(insertTarget);
  }
  for (const trigger of triggers) {
    for (const table of facts.rowByRowWriters.get(trigger) ?? []) {
      // REPLACE removes rows without the DELETE trigger on which the guard of such a table relies.
      if (facts.replaces || names.has("replace") || facts.storedDates.has(table))
        throw refused(table);
    }
  }
}

function refused(table: string): BalsaError {
  const message =
    `an insert of several rows into ${table} calls last_insert_rowid(), which SQLite would change after each row, but Balsa ` +
    "cannot here: use (SELECT max(rowid) FROM …) or a parameter, or insert one row at a time";
  return new BalsaError("REFUSED", message);
}

/** Whether SQLite would find a missing parent before it inserts the row. With Balsa's triggers, it finds that afterwards. */
export function checksKeysFirst({ shape }: PreparedStatement, facts: SchemaFacts): boolean {
  const { insertTarget, names, text } = shape;
  if (insertTarget === null || facts.insertTriggerTables.has(insertTarget)) return false;
  if (["select", "replace", "conflict", "returning"].some((word) => names.has(word))) return false;
  const tokens = tokenize(text);
  return !tokens.some((_, at) => beginsNextRow(text, tokens, at));
}

/** `), (` between two rows of VALUES. */
function beginsNextRow(text: string, tokens: readonly Token[], at: number): boolean {
  return [")", ",", "("].every((sign, next) => isOperator(text, tokens[at + next], sign));
}
