/**
 * Inserts of several rows that call last_insert_rowid(): in SQLite, each row sees the rowid of the row before it.
 *
 * If the table has an INSERT trigger, SQLite evaluates all rows first instead. Balsa's own triggers (max-rowid.ts) must not cause
 * that: a table that a trigger fills in this way gets others, and what remains is refused.
 */

import { anyName, isOperator, type Token, wordOf } from "../../model/tokenizer.ts";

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

/** `), (` between two rows of VALUES. */
export function beginsNextRow(text: string, tokens: readonly Token[], at: number): boolean {
  return [")", ",", "("].every((sign, next) => isOperator(text, tokens[at + next], sign));
}
