/**
 * Finds the parts of a statement that select the rows which it overwrites or deletes, so that a
 * query can show what it would have matched without a mistake
 * (docs/decisions/undo.md#rows-that-a-later-statement-has-missed).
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

/** Returns the verb of a statement that writes rows, its table, and their positions. */
export function writeOf(parts: readonly Part[]) {
  const start = positionOf(parts, VERBS);
  const verb = parts[start]?.word;
  if (verb == null || verb === "select") return null;
  const next = start + (parts[start + 1]?.word === "or" ? 3 : 1) + Number(verb !== "update");
  const at = parts[next + 1]?.text === "." ? next + 2 : next;
  return { verb, table: parts[at]?.name ?? "", start, at };
}

/** Returns the names that are in the place of a table which is read. It may include others. */
export function tablesReadBy(parts: readonly Part[]): string[] {
  const first = parts.findIndex(
    ({ word }, at) => word === "from" || (word === "in" && parts[at + 1]?.text !== "("),
  );
  const isTable = (at: number) =>
    /^(from|join|in|[,(.])$/.test(parts[at - 1]?.word ?? parts[at - 1]?.text ?? "") &&
    parts[at + 1]?.text !== ".";
  return parts.flatMap(({ name }, at) => (first >= 0 && at > first && isTable(at) && name) || []);
}

/** Whether an INSERT or REPLACE has a clause with which it can overwrite rows. */
export function mayOverwrite(parts: readonly Part[]): boolean {
  return parts.some(
    ({ word }, at) =>
      (word === "replace" && parts[at + 1]?.text !== "(") ||
      (word === "update" && parts[at - 1]?.word === "do"),
  );
}

/** Returns null for any other statement than an UPDATE or DELETE. */
export function selectionOf(parts: readonly Part[]): Selection | null {
  const write = writeOf(parts);
  if (write?.verb !== "update" && write?.verb !== "delete") return null;
  const { table, start, at } = write;
  const end = positionOf(parts, [...ENDINGS, ";"], at + 1);
  const [from, where] = ["from", "where"].map((word) =>
    Math.min(positionOf(parts, [word], at + 1), end),
  ) as [number, number];
  return {
    table,
    alias: quoteName(parts[parts[at + 1]?.word === "as" ? at + 2 : at]?.name ?? ""),
    prefix: withoutBatchLimits(parts.slice(0, start), parts),
    joined: withoutBatchLimits(parts.slice(from + 1, where), parts),
    condition: withoutBatchLimits(parts.slice(where + 1, end), parts),
  };
}

/**
 * A loop of `WHERE id IN (SELECT … LIMIT 100)` would have reached all rows, but the probe changes
 * none, and would find the same ones each time. An offset stays, because no batch gets before it.
 *
 * @param statement keeps its limits if it may exclude their rows, as `NOT IN` does
 */
function withoutBatchLimits(parts: readonly Part[], statement: readonly Part[]): Part[] {
  const excludes = statement.some(
    ({ word }, at) => word === "except" || (word === "not" && statement[at + 1]?.word === "in"),
  );
  const result = [...parts];
  for (let at = excludes ? -1 : result.length - 1; at >= 0; at -= 1) {
    const limit = result[at] as Part;
    if (limit.word !== "limit") continue;
    const endOf = (start: number) => {
      const isEnd = ({ word, text, depth }: Part) =>
        depth < limit.depth || (depth === limit.depth && (word === "offset" || text === ","));
      const length = result.slice(start).findIndex(isEnd);
      return length < 0 ? result.length : start + length;
    };
    // In `LIMIT a, b`, the count comes second.
    const start = result[endOf(at)]?.text === "," ? endOf(at) + 1 : at + 1;
    result.splice(start, endOf(start) - start, { ...limit, text: "-1", word: null, name: null });
  }
  return result;
}
