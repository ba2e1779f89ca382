/** What the statements of a migration say about its tables and foreign keys, without running them. */

import { controlOf } from "../model/control-statement.ts";
import {
  foldCase,
  isOperator,
  nameAt,
  type SplitStatement,
  splitStatements,
  wordOf,
} from "../model/tokenizer.ts";

/** A statement that creates, drops or renames a table or view. The names are in lower case. */
export interface TableChange {
  readonly removed: string | null;
  readonly added: string | null;
  readonly isTemporary: boolean;
  /** `table` or `view`. */
  readonly type: string;
}

const TABLE_STATEMENT =
  /^(create|drop|alter) (temp |temporary |virtual )?(table|view) (?:if (?:not )?exists )?/;
const WRITES = ["insert", "update", "delete", "replace", "with"];

export function tableChanges(sql: string): TableChange[] {
  return splitStatements(sql).flatMap(({ text, tokens }): TableChange[] => {
    const words = (from: number, count: number) =>
      tokens.slice(from, from + count).map((token) => `${wordOf(text, token)} `);
    const [head, verb, kind, type = ""] = TABLE_STATEMENT.exec(words(0, 6).join("")) ?? [];
    if (head === undefined) return [];
    const first = head.split(" ").length - 1;
    const at = isOperator(text, tokens[first + 1], ".") ? first + 2 : first;
    const nameOf = (index: number) => foldCase(nameAt(text, tokens[index]) ?? "");
    const isTemporary = kind?.startsWith("temp") === true;
    if (verb === "create") return [{ removed: null, added: nameOf(at), isTemporary, type }];
    if (verb === "drop") return [{ removed: nameOf(at), added: null, isTemporary, type }];
    if (words(at + 1, 2).join("") !== "rename to ") return [];
    return [{ removed: nameOf(at), added: nameOf(at + 3), isTemporary, type }];
  });
}

/**
 * Tells how a migration depends on `PRAGMA foreign_keys`.
 *
 * - `on`: it runs with foreign keys on.
 * - `off`: it runs with them off, and an action could otherwise change rows.
 * - `either`: it runs with them off, but has the same effect with them on, unless it then fails.
 */
export function keysOf(sql: string): "on" | "off" | "either" {
  let [isOff, hasOff, mayFireAction] = [false, false, false];
  for (const statement of splitStatements(sql)) {
    const control = controlOf(statement.text);
    if (control.kind === "keys") isOff = control.isOff;
    hasOff ||= isOff;
    if (!WRITES.includes(wordOf(statement.text, statement.tokens[0]) ?? "")) continue;
    // One request cannot have both, so a write that needs them on decides.
    if (!isOff) return "on";
    mayFireAction ||= changesRows(statement);
  }
  if (!hasOff) return "on";
  return mayFireAction ? "off" : "either";
}

function changesRows({ text, tokens }: SplitStatement): boolean {
  return tokens.some((token) =>
    ["update", "delete", "replace"].includes(wordOf(text, token) ?? ""),
  );
}
