/**
 * What the statements of a migration say about its tables and foreign keys, without running them.
 */

import { controlOf } from "../../model/control-statement.ts";
import {
  foldCase,
  isOperator,
  nameAt,
  placedStatements,
  type SplitStatement,
  wordOf,
} from "../../model/tokenizer.ts";

/** The start of a statement that creates, drops or alters a schema object. */
interface Head {
  readonly verb: string;
  readonly type: string;
  readonly isTemporary: boolean;
  readonly name: string;
  /** The names and operators that follow, in lower case. */
  readonly rest: readonly string[];
}

const HEAD =
  /^(create|drop|alter) (temp |temporary |virtual |unique )?(table|view|index|trigger) (?:if (?:not )?exists )?/;
const CONSTRAINTS = ["constraint", "primary", "unique", "check", "foreign"];
const WRITES = ["insert", "update", "delete", "replace", "with"];

function headOf({ text, tokens }: SplitStatement): Head | null {
  const start = tokens.slice(0, 6).map((token) => `${wordOf(text, token)} `);
  const [head, verb = "", kind, type = ""] = HEAD.exec(start.join("")) ?? [];
  if (head === undefined) return null;
  const words = tokens
    .slice(head.split(" ").length - 1)
    .map((token) => foldCase(nameAt(text, token) ?? text.slice(token.start, token.end)));
  const [name = "", ...rest] = words[1] === "." ? words.slice(2) : words;
  return { verb, type, isTemporary: kind?.startsWith("temp") === true, name, rest };
}

/** Follows the tables and views that statements create. */
export class Schema {
  /**
   * The parts of each, such as `column a`, `index b` and `trigger c`. All names are in lower case.
   */
  readonly tables = new Map<string, Set<string>>();

  apply(sql: string): this {
    for (const statement of placedStatements(sql)) {
      const head = headOf(statement);
      if (head !== null && !head.isTemporary) this.#apply(head);
    }
    return this;
  }

  #apply({ verb, name, type, rest }: Head): void {
    const parts = this.tables.get(name);
    if (type === "index" || type === "trigger") {
      const table = rest[rest.indexOf("on") + 1] ?? "";
      if (verb === "create") this.tables.get(table)?.add(`${type} ${name}`);
      else for (const each of this.tables.values()) each.delete(`${type} ${name}`);
    } else if (verb === "drop") this.tables.delete(name);
    else if (verb === "create") {
      const columns = type === "table" ? columnsOf(rest) : [];
      this.tables.set(name, parts ?? new Set(columns.map((column) => `column ${column}`)));
    } else if (parts !== undefined) this.#alter(name, parts, rest);
  }

  #alter(table: string, parts: Set<string>, words: readonly string[]): void {
    const [action, first = "", second = "", third] = words.filter(
      (word, at) => at !== 1 || word !== "column",
    );
    if (action === "add" && !CONSTRAINTS.includes(first)) parts.add(`column ${first}`);
    else if (action === "drop") parts.delete(`column ${first}`);
    else if (action === "rename" && third === undefined) {
      this.tables.delete(table);
      this.tables.set(second, parts);
    } else if (action === "rename" && parts.delete(`column ${first}`)) parts.add(`column ${third}`);
  }
}

/** Returns the first word of each column definition in `(a TEXT, b, PRIMARY KEY (a))`. */
function columnsOf(words: readonly string[]): string[] {
  const columns: string[] = [];
  let depth = 0;
  for (const [at, word] of words.entries()) {
    if (word === "(") depth += 1;
    else if (word === ")") depth -= 1;
    if (depth === 0) break;
    const next = words[at + 1] ?? "";
    if (depth === 1 && (at === 0 || word === ",") && !CONSTRAINTS.includes(next))
      columns.push(next);
  }
  return columns;
}

/** Returns the temporary objects that the statements leave behind. */
export function temporaryObjects(sql: string): Pick<Head, "type" | "name">[] {
  const left = new Map<string, Head>();
  for (const head of Array.from(placedStatements(sql), headOf)) {
    if (head?.isTemporary === true) left.set(head.name, head);
    else if (head?.verb === "drop") left.delete(head.name);
  }
  return [...left.values()];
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
  for (const statement of placedStatements(sql)) {
    const control = controlOf(statement.text);
    if (control.kind === "keys") isOff = control.isOff;
    hasOff ||= isOff;
    if (!WRITES.includes(wordOf(statement.text, statement.tokens[0]) ?? "")) continue;
    // One request cannot have both, so a write that needs them on decides.
    if (!isOff) return "on";
    mayFireAction ||= deletesRows(statement);
  }
  if (!hasOff) return "on";
  return mayFireAction ? "off" : "either";
}

/** An update fires an action only if it changes a parent key, which migrations hardly do. */
function deletesRows({ text, tokens }: SplitStatement): boolean {
  return tokens.some((token, at) => {
    const word = wordOf(text, token);
    return word === "delete" || (word === "replace" && !isOperator(text, tokens[at + 1], "("));
  });
}
