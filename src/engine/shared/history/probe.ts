/**
 * Turns an UPDATE or DELETE into a query for the rows that it would have matched, if a mistake had
 * not deleted them (docs/decisions/undo.md#deleted-rows).
 */

import { nameAt, quoteName, tokenize, wordOf } from "../../../model/tokenizer.ts";

/** A token. A parameter is written as `@p` and its number, so that others can be left out. */
export interface Part {
  readonly text: string;
  /** In lower case, if it is an unquoted word. */
  readonly word: string | null;
  readonly name: string | null;
  /** The number of parentheses around it. */
  readonly depth: number;
}

/** An UPDATE or DELETE without its assignments, its order and its limit. */
export interface Selection {
  readonly table: string;
  readonly alias: string;
  /** The WITH clause. */
  readonly prefix: readonly Part[];
  /** The other tables of an `UPDATE … FROM`. */
  readonly joined: readonly Part[];
  readonly condition: readonly Part[];
}

const VERBS = ["insert", "replace", "select", "update", "delete"];
const ENDINGS = ["returning", "order", "limit"];

/** @param isTable whether a name is that of a table or view, whose `main.` is then removed */
export function partsOf(sql: string, isTable: (name: string) => boolean): Part[] {
  const numbers = new Map<string, number>();
  let [depth, count] = [0, 0];
  const parts = tokenize(sql).map((token): Part => {
    let text = sql.slice(token.start, token.end);
    if (token.kind === "parameter") {
      const number = (text[0] === "?" ? Number(text.slice(1)) : numbers.get(text)) || count + 1;
      numbers.set(text, number);
      [text, count] = [`@p${number}`, Math.max(count, number)];
    }
    depth -= Number(text === ")");
    const part = { text, word: wordOf(sql, token), name: nameAt(sql, token), depth };
    depth += Number(text === "(");
    return part;
  });
  const isSchema = (at: number) =>
    parts[at]?.name === "main" && parts[at + 1]?.text === "." && isTable(parts[at + 2]?.name ?? "");
  return parts.filter((_, at) => !isSchema(at) && !isSchema(at - 1));
}

export function sqlOf(parts: readonly Part[]): string {
  return parts.map(({ text }) => text).join(" ");
}

/** Returns the position of the first of some keywords outside of parentheses, or the length. */
export function positionOf(parts: readonly Part[], words: readonly string[], start = 0): number {
  const found = parts.findIndex(
    ({ word, text, depth }, at) =>
      at >= start &&
      depth === 0 &&
      words.includes(word ?? text) &&
      // FROM is also a part of the operator IS DISTINCT FROM.
      !["distinct", "."].includes(parts[at - 1]?.word ?? parts[at - 1]?.text ?? ""),
  );
  return found < 0 ? parts.length : found;
}

/** Returns null for any other statement than an UPDATE or DELETE. */
export function selectionOf(parts: readonly Part[]): Selection | null {
  const start = positionOf(parts, VERBS);
  const verb = parts[start]?.word;
  if (verb !== "update" && verb !== "delete") return null;
  const at = start + (verb === "delete" ? 2 : parts[start + 1]?.word === "or" ? 3 : 1);
  const end = positionOf(parts, [...ENDINGS, ";"], at + 1);
  const [from, where] = ["from", "where"].map((word) =>
    Math.min(positionOf(parts, [word], at + 1), end),
  ) as [number, number];
  return {
    table: parts[at]?.name ?? "",
    alias: quoteName(parts[parts[at + 1]?.word === "as" ? at + 2 : at]?.name ?? ""),
    prefix: withoutBatchLimits(parts.slice(0, start), parts),
    joined: withoutBatchLimits(parts.slice(from + 1, where), parts),
    condition: withoutBatchLimits(parts.slice(where + 1, end), parts),
  };
}

/**
 * A loop of `WHERE id IN (SELECT … LIMIT 100)` would have reached all rows, but the probe changes
 * none, and would find the same ones each time.
 *
 * @param statement keeps its limits if it may exclude their rows, as `NOT IN` does
 */
function withoutBatchLimits(parts: readonly Part[], statement: readonly Part[]): Part[] {
  const excludes = statement.some(
    ({ word }, at) => word === "except" || (word === "not" && statement[at + 1]?.word === "in"),
  );
  let skipped = Infinity;
  return parts.filter(({ word, depth }, at) => {
    // This selects a boundary, rather than a batch.
    const isKept = excludes || (parts[at + 1]?.text === "1" && parts[at + 2]?.word === "offset");
    if (depth < skipped) skipped = word === "limit" && !isKept ? depth : Infinity;
    return skipped === Infinity;
  });
}
