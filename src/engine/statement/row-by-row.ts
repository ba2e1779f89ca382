/**
 * Detects multi-row inserts that call last_insert_rowid(). In SQLite, each row sees the rowid of the previous row.
 *
 * If the table has an INSERT trigger, SQLite evaluates all rows up front instead. Balsa's own triggers (max-rowid.ts) must not
 * have that effect, so tables that a trigger fills row by row are guarded differently, and all other cases are rejected.
 */

import { isOperator, nameAt, type Token, wordOf } from "../../model/tokenizer.ts";

/** Returns the tables that a trigger seems to fill row by row. buffered-inserts.ts refuses the cases that this misses. */
export function rowByRowTargets(text: string, tokens: readonly Token[]): string[] {
  const statements: (string | null)[][] = [[]];
  for (const [at, token] of tokens.entries()) {
    const isNextRow = beginsNextRow(text, tokens, at);
    if (token.kind === "semicolon") statements.push([]);
    else if (isOperator(text, tokens[at + 1], ".")) continue;
    else statements.at(-1)?.push(isNextRow ? "union" : nameAt(text, token));
  }
  return statements.flatMap((all) => {
    const into = all.indexOf("into");
    const [table, ...words] = all.slice(into + 1).filter((word) => word !== null);
    if (into < 0 || table === undefined || !words.includes("last_insert_rowid")) return [];
    const hasRows =
      words.includes("union") || (words.includes("from") && !words.includes("values"));
    // In these cases, SQLite evaluates all rows up front anyway.
    const isBuffered =
      words.includes("returning") ||
      words.some((word, at) => word === table && /^(from|join)$/.test(words[at - 1] ?? ""));
    return hasRows && !isBuffered ? [table] : [];
  });
}

/** Returns the table of an INSERT trigger, or null for other triggers. */
export function insertTriggerTable(text: string, tokens: readonly Token[]): string | null {
  const on = tokens.findIndex((token) => wordOf(text, token) === "on");
  if (wordOf(text, tokens[on - 1]) !== "insert") return null;
  return nameAt(text, tokens[isOperator(text, tokens[on + 2], ".") ? on + 3 : on + 1]);
}

/** Whether the tokens at this position are the `), (` between two rows of VALUES. */
export function beginsNextRow(text: string, tokens: readonly Token[], at: number): boolean {
  return [")", ",", "("].every((sign, next) => isOperator(text, tokens[at + next], sign));
}
