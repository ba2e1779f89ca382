/**
 * Extracts the parts of a statement that Balsa needs: its verb, parameters, names and target
 * tables.
 */

import { SqlError } from "../../../model/errors.ts";
import { type Pragma, parsePragma } from "../../../model/pragma.ts";
import {
  isOperator,
  nameAt,
  nameOf,
  type SplitStatement,
  type Token,
  wordOf,
} from "../../../model/tokenizer.ts";

/** A statement's parameters as SQLite numbers them. */
export interface ParameterList {
  /** The highest index, which is the number of values to bind. */
  readonly count: number;
  /**
   * Parameter names without their prefix, stored at index − 1. The entry is null for a plain `?` or
   * an unused index.
   */
  readonly names: readonly (string | null)[];
  /** The positions in `names` that the statement skips, as it does with `?2` alone. */
  readonly unused: ReadonlySet<number>;
  /** Whether every parameter is a plain `?`, so that the values can be bound unchanged. */
  readonly plain: boolean;
}

export const DEFINING_VERBS = new Set<string | null>(["alter", "create", "drop"]);
export const SCHEMA_VERBS = new Set([...DEFINING_VERBS, "analyze", "reindex"]);
/** Verbs for which better-sqlite3 returns the number of changed rows. */
export const COUNTED_VERBS = new Set<string | null>(["insert", "replace", "update", "delete"]);

/** A summary of a statement's text. All names are lowercase. */
export interface StatementShape {
  readonly text: string;
  /** The first word of the statement, skipping any EXPLAIN prefix. */
  readonly verb: string | null;
  readonly explain: boolean;
  readonly changesSchema: boolean;
  readonly pragma: Pragma | null;
  readonly parameters: ParameterList;
  /** All words, including keywords and quoted identifiers. */
  readonly names: ReadonlySet<string>;
  /** Names that are followed by a parenthesis. */
  readonly functions: ReadonlySet<string>;
  /** Names after COLLATE. */
  readonly collations: ReadonlySet<string | null>;
  /** String literals, which SQLite also accepts as names. */
  readonly strings: ReadonlySet<string>;
  /** Whether the statement uses the temp schema. */
  readonly temporary: boolean;
  readonly createsIndex: boolean;
  /** The target table of an INSERT or REPLACE, even after WITH, or null for other statements. */
  readonly insertTarget: string | null;
  /** The target table of an INSERT, REPLACE or UPDATE, or null for other statements. */
  readonly target: string | null;
  /** Tables in `x IN name`, which reads all columns. */
  readonly wholeTables: ReadonlySet<string | null>;
  /** Whether the statement uses `*` to select all columns. */
  readonly allColumns: boolean;
  /**
   * Whether it sends a full-text command that may change connection state: INSERT INTO f(f) or
   * INSERT INTO f(f, rank).
   */
  readonly sendsFtsCommand: boolean;
  /** See `usesReplace`. */
  readonly usesReplace: boolean;
}

/**
 * @throws SqlError for an illegal token or a malformed pragma, because SQLite must never run text
 *   that Balsa cannot parse
 */
export function shapeOf({ text, tokens }: SplitStatement): StatementShape {
  const names = new Set<string>();
  const functions = new Set<string>();
  const strings = new Set<string>();
  const collations = new Set<string | null>();
  tokens.forEach((token, index) => {
    if (token.kind === "word" || token.kind === "quoted") {
      const name = nameOf(text, token);
      names.add(name);
      if (isOperator(text, tokens[index + 1], "(")) functions.add(name);
      if (name === "collate") collations.add(nameAt(text, tokens[index + 1]));
    } else if (token.kind === "string") strings.add(nameOf(text, token));
    else if (token.kind === "illegal") {
      const found = text.slice(token.start, token.end);
      throw new SqlError("SQLITE_ERROR", `unrecognized token: "${found}"`);
    }
  });
  let at = 0;
  const wordAt = (index: number) => wordOf(text, tokens[index]);
  const explain = wordAt(0) === "explain";
  if (explain) at = wordAt(1) === "query" ? 3 : 1;
  const verb = wordAt(at);
  const insertTarget = insertTargetOf(text, tokens, at);
  return {
    text,
    verb,
    explain,
    changesSchema: SCHEMA_VERBS.has(verb) && !explain,
    pragma: verb === "pragma" ? parsePragma(text, tokens.slice(at + 1)) : null,
    parameters: parametersOf(text, tokens),
    names,
    functions,
    collations,
    strings,
    temporary: isTemporary(text, tokens, at),
    createsIndex: verb === "create" && (wordAt(at + 1) === "index" || wordAt(at + 1) === "unique"),
    insertTarget,
    target: insertTarget ?? updateTargetOf(text, tokens, at),
    wholeTables: wholeTables(text, tokens),
    allColumns: tokens.some((_, index) => isColumnsStar(text, tokens, index)),
    sendsFtsCommand: sendsFtsCommand(text, tokens),
    usesReplace: names.has("replace") && usesReplace(text, tokens),
  };
}

/** Keywords that precede the name of a table, view, index or trigger. */
const BEFORE_OBJECT = new Set<string | null>(
  "analyze exists from index into join reindex table trigger update view".split(" "),
);

/**
 * Detects CREATE TEMP, ANALYZE temp and objects qualified with `temp.`, but not columns of a table
 * or alias named temp.
 */
function isTemporary(text: string, tokens: readonly Token[], at: number): boolean {
  const verb = wordOf(text, tokens[at]);
  if (verb === "create") {
    const second = wordOf(text, tokens[at + 1]);
    if (second === "temp" || second === "temporary") return true;
  }
  if (verb === "analyze" && nameAt(text, tokens[at + 1]) === "temp") return true;
  return tokens.some((token, index) => {
    if (nameAt(text, token) !== "temp" || !isOperator(text, tokens[index + 1], ".")) return false;
    if (nameAt(text, tokens[index + 2])?.startsWith("sqlite_")) return true;
    const isComparison = wordOf(text, tokens[index - 2]) === "distinct";
    return !isComparison && BEFORE_OBJECT.has(wordOf(text, tokens[index - 1]));
  });
}

function insertTargetOf(text: string, tokens: readonly Token[], at: number): string | null {
  let position = at;
  if (wordOf(text, tokens[at]) === "with") {
    // Match the keyword INTO, but not a quoted name.
    const into = tokens.findIndex((token) => wordOf(text, token) === "into");
    position = into - (wordOf(text, tokens[into - 2]) === "or" ? 3 : 1);
  }
  const verb = wordOf(text, tokens[position]);
  if (verb !== "insert" && verb !== "replace") return null;
  position++;
  if (wordOf(text, tokens[position]) === "or") position += 2;
  if (wordOf(text, tokens[position]) !== "into") return null;
  position++;
  if (isOperator(text, tokens[position + 1], ".")) position += 2;
  return nameAt(text, tokens[position]);
}

function updateTargetOf(text: string, tokens: readonly Token[], at: number): string | null {
  let position = at;
  if (wordOf(text, tokens[at]) === "with") {
    position = tokens.findIndex((token) => wordOf(text, token) === "update");
  }
  if (wordOf(text, tokens[position]) !== "update") return null;
  position++;
  if (wordOf(text, tokens[position]) === "or") position += 2;
  if (isOperator(text, tokens[position + 1], ".")) position += 2;
  return nameAt(text, tokens[position]);
}

/** Collects the tables used in `x IN name` and `x IN schema.name`. */
function wholeTables(text: string, tokens: readonly Token[]): ReadonlySet<string | null> {
  const names = new Set<string | null>();
  tokens.forEach((token, index) => {
    if (wordOf(text, token) !== "in") return;
    const at = isOperator(text, tokens[index + 2], ".") ? index + 3 : index + 1;
    names.add(nameAt(text, tokens[at]));
  });
  return names;
}

/**
 * Whether a statement or trigger contains a full-text command, which is an INSERT into the column
 * named after the table. The 'delete' command, which triggers use for external content, is excluded
 * because it does not change connection state.
 */
export function sendsFtsCommand(text: string, tokens: readonly Token[]): boolean {
  return tokens.some((token, index) => {
    if (wordOf(text, token) !== "into") return false;
    const table = isOperator(text, tokens[index + 2], ".") ? index + 3 : index + 1;
    const own = nameAt(text, tokens[table]);
    // INTO t AS name (…)
    const at = wordOf(text, tokens[table + 1]) === "as" ? table + 2 : table;
    if (!isOperator(text, tokens[at + 1], "(")) return false;
    // Stop at the end of the name list. Otherwise, text with many open parentheses would take
    // quadratic time.
    const names: (string | null)[] = [];
    for (let next = at + 2; nameAt(text, tokens[next]) !== null; next += 2) {
      names.push(nameAt(text, tokens[next]));
      if (!isOperator(text, tokens[next + 1], ",")) break;
    }
    if (!names.includes(own)) return false;
    return names[0] !== own || !onlyDeletes(text, tokens, at + 2 * names.length + 2);
  });
}

/**
 * Whether each row of the VALUES or SELECT at this position has the literal 'delete' as its first
 * value.
 */
function onlyDeletes(text: string, tokens: readonly Token[], start: number): boolean {
  let [depth, isValues] = [0, false];
  for (let at = start; at < tokens.length; at++) {
    const token = tokens[at];
    const word = wordOf(text, token);
    if (word === "into" || token?.kind === "semicolon") break;
    depth += Number(isOperator(text, token, "(")) - Number(isOperator(text, token, ")"));
    if (depth !== 0) continue;
    if (word === "select" || word === "values") isValues = word === "values";
    else if (!isValues || !isOperator(text, token, ",")) continue;
    const first = at + (isValues || wordOf(text, tokens[at + 1]) === "distinct" ? 2 : 1);
    const isLiteral = tokens[first]?.kind === "string" && nameAt(text, tokens[first]) === "delete";
    const isEntireValue =
      isOperator(text, tokens[first + 1], ",") || wordOf(text, tokens[first + 1]) === "as";
    if (!isLiteral || !isEntireValue) return false;
  }
  return true;
}

const BEFORE_STAR = new Set<string | null>(["select", "all", "distinct", "returning"]);

function isColumnsStar(text: string, tokens: readonly Token[], index: number): boolean {
  if (!isOperator(text, tokens[index], "*")) return false;
  const before = tokens[index - 1];
  if (isOperator(text, before, ".") || isOperator(text, before, ",")) return true;
  return BEFORE_STAR.has(wordOf(text, before));
}

/** Numbers the parameters as SQLite does in sqlite3ExprAssignVarNumber. */
function parametersOf(text: string, tokens: readonly Token[]): ParameterList {
  const names: (string | null)[] = [];
  const indexes = new Map<string, number>();
  const unused = new Set<number>();
  let plain = true;
  for (const token of tokens) {
    if (token.kind !== "parameter") continue;
    const name = text.slice(token.start, token.end);
    if (name === "?") {
      names.push(null);
    } else if (name.startsWith("?")) {
      plain = false;
      const index = Number(name.slice(1));
      // SQLite rejects an out-of-range index when it compiles the statement.
      if (index < 1 || index > 32_766) continue;
      while (names.length < index) unused.add(names.push(null) - 1);
      unused.delete(index - 1);
      names[index - 1] ??= name.slice(1);
    } else {
      plain = false;
      if (indexes.has(name)) continue;
      names.push(name.slice(1));
      indexes.set(name, names.length);
    }
  }
  return { count: names.length, names, unused, plain };
}

/** Whether the text has the keyword REPLACE, and not just the function of that name. */
export function usesReplace(text: string, tokens: readonly Token[]): boolean {
  return tokens.some(
    (token, at) => wordOf(text, token) === "replace" && !isOperator(text, tokens[at + 1], "("),
  );
}
