/** Prints the rows of EXPLAIN QUERY PLAN as a tree, as sqlite3 does. */

import { tokenize, wordOf } from "../model/tokenizer.ts";
import type { Value } from "../model/value.ts";
import type { Lines } from "../std/terminal-text.ts";
import { cellText } from "./cell.ts";

export function isQueryPlan(sql: string): boolean {
  if (!/explain/i.test(sql)) return false;
  const words = tokenize(sql).slice(0, 3);
  return words.map((token) => wordOf(sql, token)).join(" ") === "explain query plan";
}

/**
 * Formats a query plan. Each row holds an id, the parent's id, an unused value and the description.
 */
export function queryPlanText(rows: readonly (readonly Value[])[]): Lines {
  const below = (parent: number, indent: string): Lines => {
    const children = rows.filter((row) => Number(row[1]) === parent && Number(row[0]) > parent);
    return children.map(([id, , , detail = null], at) => {
      const [branch, more] = at === children.length - 1 ? ["`--", "   "] : ["|--", "|  "];
      return [`${indent}${branch}${cellText(detail)}\n`, below(Number(id), indent + more)];
    });
  };
  return rows.length === 0 ? "" : ["QUERY PLAN\n", below(0, "")];
}
