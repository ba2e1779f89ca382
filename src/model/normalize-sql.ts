/** The text under which the statement statistics count a statement. */

import { type TokenKind, tokensOf } from "./tokenizer.ts";

/**
 * Stands for all statements that SQLite has not compiled. Their text is not kept, because a mistake
 * in quoting can make a value look like a name.
 */
export const INVALID_SQL = "(invalid or refused SQL)";

const LENGTH_MAX = 10_000;
const VALUE_KINDS: ReadonlySet<TokenKind> = new Set(["string", "blob", "number", "parameter"]);
const CONSTANTS = new Set(["null", "true", "false"]);
/** The words after which a sign belongs to a number. */
const BEFORE_SIGN = new Set("select and or not is between when then else limit offset".split(" "));
/** The words that end a GROUP BY or ORDER BY clause. */
const AFTER_ORDER = new Set("limit having select rows range groups".split(" "));
const SIZED_TYPE = /^(decimal|numeric|n?(var)?char)$/;
/** Knex writes an insert of several rows as a compound query. */
const REPEATED_SELECT = /(select (?:\? as [^ ,]+(?:, )?)+)(?: union all \1)+/gi;

/** The text of a statement, or of a part in parentheses. */
class Group {
  /** Whether a number here can be the position of a result column. */
  isInOrder = false;
  /** Whether the group has the size of a type, as in CAST(x AS DECIMAL(10, 2)). */
  isSize = false;
  /** The kind of the list that is being read, or null. */
  list: "in" | "values" | null = null;
  #text = "";
  #item = "";
  #items: Set<string> | null = null;

  add(text: string): void {
    if (this.list === null) this.#text += text;
    else this.#item += text;
  }

  endItem(): void {
    this.#items ??= new Set();
    this.#items.add(this.#item.trim());
    this.#item = "";
  }

  /** Adds each distinct item of the open list once. Returns the text so far. */
  endList(): string {
    if (this.list === null) return this.#text;
    this.endItem();
    const items = [...(this.#items ?? [])].join(", ");
    this.#text += this.list === "in" ? items || "?" : items && ` ${items}`;
    this.list = this.#items = null;
    return this.#text;
  }
}

/**
 * Replaces each value and parameter of one statement with `?`, and removes comments and the
 * repeated items of lists, so that `a IN (1, -2, :c)` becomes `a IN (?)`. The result is still SQL,
 * unless it is cut at 10,000 characters.
 */
export function normalizeSql(sql: string): string {
  const outer: Group[] = [];
  let group = new Group();
  /** The previous token, in lower case. */
  let previous = "";
  let [isAfterOperand, isAfterAs] = [false, false];
  /** What precedes the next token: a space, a sign or a semicolon. */
  let held = "";
  let sign = "";
  let position = 0;
  for (const { kind, start, end } of tokensOf(sql)) {
    if (kind === "illegal") return INVALID_SQL;
    const isSpaced = start > position && position > 0;
    position = end;
    const isValue = VALUE_KINDS.has(kind);
    let text = isValue ? "?" : sql.slice(start, end);
    const token = kind === "word" ? text.toLowerCase() : text;
    if (sign !== "" && kind === "number") sign = "";
    else if (isSpaced && sign === "") held += " ";
    if (kind === "semicolon") held += text;
    else if ((token === "-" || token === "+") && !isAfterOperand && sign === "") sign = token;
    else {
      const isTerm = group.isInOrder && (previous === "by" || previous === ",");
      if (kind === "number" && (group.isSize || (isTerm && end - start <= 2)))
        text = sql.slice(start, end);
      if (CONSTANTS.has(token) && previous !== "is" && previous !== "not") text = "?";
      if (kind === "word") enterClause(group, token);
      text = held + sign + text;
      held = sign = "";
      if (token === "(") {
        group.add(text);
        outer.push(group);
        group = new Group();
        if (previous === "in") group.list = "in";
        group.isSize = isAfterAs && SIZED_TYPE.test(previous);
      } else if (token === ")" && outer.length > 0) {
        const inner = group.endList();
        group = outer.pop() as Group;
        group.add(`${inner.trim()})`);
      } else if (token === "," && group.list !== null) group.endItem();
      else group.add(text);
      if (token === "values") group.list = "values";
    }
    isAfterAs = previous === "as";
    previous = token;
    isAfterOperand = kind === "operator" ? token === ")" : !BEFORE_SIGN.has(token);
  }
  if (outer.length > 0) return INVALID_SQL;
  const whole = group.endList();
  const text = whole.includes(" union all ") ? whole.replace(REPEATED_SELECT, "$1") : whole;
  return text.length > LENGTH_MAX ? `${text.slice(0, LENGTH_MAX)} …` : text;
}

function enterClause(group: Group, word: string): void {
  if (group.list === "values") group.endList();
  // The parentheses after IN contain a query.
  else if (word === "select" || word === "with" || word === "values") group.list = null;
  if (word === "by") group.isInOrder = true;
  else if (AFTER_ORDER.has(word)) group.isInOrder = false;
}
