/**
 * What the statements of a migration say about its tables and foreign keys, without running them.
 */

import { controlOf } from "../../model/control-statement.ts";
import {
  foldCase,
  HEAD_TOKENS,
  isOperator,
  nameAt,
  placedStatements,
  type SplitStatement,
  tokenize,
  tokensOf,
  wordOf,
} from "../../model/tokenizer.ts";

/** The start of a statement that creates, drops or alters a schema object. */
export interface Head {
  readonly verb: string;
  readonly type: string;
  readonly isTemporary: boolean;
  readonly isUnique: boolean;
  /** Whether it has IF EXISTS or IF NOT EXISTS. */
  readonly isConditional: boolean;
  readonly name: string;
  /** The table of an index or trigger that is created, and otherwise `name`. */
  readonly table: string;
  /** The name to which a table is renamed. */
  readonly newName: string | null;
  /** The old and the new name of a column that is renamed. */
  readonly renamedColumn: readonly [string, string] | null;
  /** The names and operators that follow, in lower case. */
  readonly rest: readonly string[];
}

/** A statement of a migration. Names are in lower case. */
export interface MigrationStatement {
  readonly text: string;
  /** Its index among the statements, and its position in the file. */
  readonly at: number;
  readonly start: number;
  readonly head: Head | null;
  readonly write: Write | null;
}

/** A statement that writes rows. */
export interface Write {
  readonly table: string;
  /** Whether it is an INSERT that selects its rows FROM somewhere. */
  readonly isCopy: boolean;
  readonly isDelete: boolean;
  /** The columns that an INSERT lists or an UPDATE sets, or null if it does not name them. */
  readonly columns: readonly string[] | null;
}

const HEAD =
  /^(create|drop|alter) (temp |temporary |virtual |unique )?(table|view|index|trigger) (?:if (?:not )?exists )?/;
const CONSTRAINTS = ["constraint", "primary", "unique", "check", "foreign"];
const WRITES = ["with", "insert", "update", "delete", "replace"];

export function statementsOf(sql: string): MigrationStatement[] {
  return Array.from(placedStatements(sql, HEAD_TOKENS), ({ text, start }, at) => {
    return { text, at, start, head: headOf(text), write: writeOf(text) };
  });
}

function headOf(text: string): Head | null {
  const tokens = /^(?:create|drop|alter)\b/i.test(text) ? tokenize(text) : [];
  const start = tokens.slice(0, 6).map((token) => `${wordOf(text, token)} `);
  const [head, verb = "", kind, type = ""] = HEAD.exec(start.join("")) ?? [];
  if (head === undefined) return null;
  const words = tokens
    .slice(head.split(" ").length - 1)
    .map((token) => foldCase(nameAt(text, token) ?? text.slice(token.start, token.end)));
  const [name = "", ...rest] = withoutSchema(words);
  const hasParent = verb === "create" && (type === "index" || type === "trigger");
  const [table = ""] = hasParent ? withoutSchema(rest.slice(rest.indexOf("on") + 1)) : [name];
  const isRename = verb === "alter" && rest[0] === "rename";
  const [from = "", , to = ""] = rest.slice(-3);
  return {
    verb,
    type,
    isTemporary: kind?.startsWith("temp") === true,
    isUnique: kind === "unique ",
    isConditional: head.endsWith(" exists "),
    name,
    table,
    newName: isRename && rest.length === 3 ? to : null,
    renamedColumn: isRename && rest.length > 3 ? [from, to] : null,
    rest,
  };
}

function withoutSchema(words: readonly string[]): readonly string[] {
  return words[1] === "." ? words.slice(2) : words;
}

function writeOf(text: string): Write | null {
  if (!WRITES.includes(foldCase(/^\w*/.exec(text)?.[0] ?? ""))) return null;
  /** The tokens from the verb on, until the rows begin. */
  const words: string[] = [];
  let [depth, hasFrom] = [0, false];
  for (const token of tokensOf(text)) {
    const word = depth === 0 ? (wordOf(text, token) ?? "") : "";
    depth += Number(isOperator(text, token, "(")) - Number(isOperator(text, token, ")"));
    if (words.length === 0 && WRITES.indexOf(word) <= 0) continue;
    hasFrom = word === "from" && words[0] !== "delete" && words.at(-1) !== "distinct";
    if (hasFrom || word === "values" || word === "where") break;
    words.push(nameAt(text, token) ?? text.charAt(token.start));
  }
  const [verb] = words;
  const at = (words[1] === "or" ? 3 : 1) + (verb === "update" ? 0 : 1);
  const [table, ...rest] = withoutSchema(words.slice(at));
  if (table === undefined) return null;
  const isAssigned = (_: string, at: number) =>
    rest[at + 1] === "=" && /^(?:set|,)$/.test(rest[at - 1] ?? "");
  if (verb === "update")
    return { table, isCopy: false, isDelete: false, columns: rest.filter(isAssigned) };
  return {
    table,
    isCopy: hasFrom,
    isDelete: verb === "delete",
    columns: rest[0] === "(" ? columnsOf(rest) : null,
  };
}

/** Returns all keywords and identifiers in some SQL, in lower case. */
export function namesIn(sql: string): Set<string> {
  const names = new Set<string>();
  for (const token of tokensOf(sql))
    if (token.kind === "word" || token.kind === "quoted") names.add(nameAt(sql, token) ?? "");
  return names;
}

/** Identifies a schema object. Triggers can have the names of tables. */
export function keyOf({ type, name }: Head): string {
  return `${type} ${name}`;
}

/** Follows the tables and views that statements create. */
export class Schema {
  /**
   * The parts of each, such as `column a`, `index b` and `trigger c`. All names are in lower case.
   */
  readonly tables = new Map<string, Set<string>>();

  apply(sql: string): this {
    for (const { head } of statementsOf(sql)) if (head?.isTemporary === false) this.#apply(head);
    return this;
  }

  #apply(head: Head): void {
    const { verb, name, type, table, rest } = head;
    const parts = this.tables.get(name);
    if (type === "index" || type === "trigger") {
      if (verb === "create") this.tables.get(table)?.add(`${type} ${name}`);
      else for (const each of this.tables.values()) each.delete(`${type} ${name}`);
    } else if (verb === "drop") this.tables.delete(name);
    else if (verb === "create") {
      const columns = type === "table" ? columnsOf(rest) : [];
      this.tables.set(name, parts ?? new Set(columns.map((column) => `column ${column}`)));
    } else if (parts !== undefined) this.#alter(head, parts);
  }

  #alter({ name, newName, renamedColumn, rest }: Head, parts: Set<string>): void {
    const [action, first = ""] = rest.filter((word, at) => at !== 1 || word !== "column");
    if (action === "add" && !CONSTRAINTS.includes(first)) parts.add(`column ${first}`);
    else if (action === "drop") parts.delete(`column ${first}`);
    else if (newName !== null) {
      this.tables.delete(name);
      this.tables.set(newName, parts);
    } else if (renamedColumn !== null && parts.delete(`column ${renamedColumn[0]}`))
      parts.add(`column ${renamedColumn[1]}`);
  }
}

/** Returns the names of the columns in `(a TEXT, b, PRIMARY KEY (a))`. */
function columnsOf(words: readonly string[]): string[] {
  const names: string[] = [];
  let depth = 0;
  for (const [at, word] of words.entries()) {
    depth += Number(word === "(") - Number(word === ")");
    if (depth === 0) break;
    if (depth === 1 && (at === 0 || word === ",")) names.push(words[at + 1] ?? "");
  }
  return names.filter((name) => !CONSTRAINTS.includes(name));
}

/** Returns the temporary objects that the statements leave behind. */
export function temporaryObjects(sql: string): Pick<Head, "type" | "name">[] {
  const left = new Map<string, Head>();
  for (const { head } of statementsOf(sql)) {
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
export function keysOf(sql: string, startsOff: boolean): "on" | "off" | "either" {
  let [isOff, hasOff, mayFireAction] = [startsOff, startsOff, false];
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
