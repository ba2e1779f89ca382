/** Finds the columns that each date parameter of a statement is written to or may meet. */

import { types } from "node:util";
import type { DateColumn } from "./date-columns.ts";
import { type DateStatement, words } from "./date-statement.ts";

export type DateTarget =
  | { readonly kind: "write"; readonly column: DateColumn }
  | {
      readonly kind: "meet";
      readonly columns: readonly DateColumn[];
      /** Whether a date function also receives the date, through its alias. */
      readonly isParsed?: boolean;
    };

/** An expression between commas, logical operators or clauses. */
interface Term {
  readonly columns: DateColumn[];
  /** The dates that have no target yet. */
  readonly dates: Date[];
  isComparison: boolean;
  /** Whether it subtracts values, or takes the least or greatest. */
  isComputed: boolean;
  /** Whether it has a name that may stand for a date parameter, outside any date function. */
  hasDerived: boolean;
  awaitsAnd: boolean;
  /** Whether it has a value that is no stored date, such as another column or NULL. */
  hasOther: boolean;
  /** The column that receives its value, which is undefined if that is not a date column. */
  written: { readonly column: DateColumn | undefined } | null;
}

/** The statement, a parenthesis or a CASE. */
interface Level {
  /** The token before it. */
  readonly call: string;
  /** The place in the list of values that an INSERT writes, or null outside that list. */
  place: number | null;
  term: Term;
}

export const SEPARATORS = words(
  ", and or when then else select from where set group having order limit returning values on join union intersect except ;",
);
export const COMPARISONS = words("< <= > >= = == <> != between in is");
export const DATE_FUNCTIONS = words("date time datetime julianday unixepoch strftime timediff");
const OUTPUTS = words("select returning");
const KEYS = words("order group");

/** A date has no target if it meets no date column, like the argument of a date function. */
export function targetsOf(statement: DateStatement): Map<unknown, DateTarget> {
  const targets = new Map<unknown, DateTarget>();
  /** The columns whose counterpart is unknown, and so may be a date from a subquery or an alias. */
  const loose: DateColumn[] = [];
  const inserted = statement.insertedColumns();
  const levels: Level[] = [{ call: "", place: null, term: newTerm() }];
  let isInValues = false;

  const endTerm = (level: Level, end: number) => {
    const { columns, dates, isComparison, isComputed, hasDerived, hasOther, written } = level.term;
    const outer = levels.at(-2)?.term;
    const assign = (target: DateTarget) => {
      for (const date of dates) targets.set(date, target);
    };
    const clause = statement.clauses[end - 1] ?? "";
    level.term = newTerm();
    if (isComputed && columns.length > 0) assign({ kind: "meet", columns });
    if (isComparison) {
      if (dates.length === 0 && hasDerived) loose.push(...columns);
      if (columns.length > 0 || !hasOther)
        assign({ kind: "meet", columns: columns.length > 0 ? columns : loose });
    } else if (written !== null || level.place !== null) {
      const column = written === null ? inserted?.[level.place ?? 0] : written.column;
      if (column === undefined) return;
      if (dates.length === 0) loose.push(column);
      assign({ kind: "write", column });
    } else if (outer !== undefined) {
      const isParsed = DATE_FUNCTIONS.has(level.call);
      outer.hasOther ||= hasOther || isParsed;
      if (isParsed) return;
      outer.hasDerived ||= hasDerived;
      outer.isComputed ||= level.call === "min" || level.call === "max";
      outer.columns.push(...columns);
      outer.dates.push(...dates);
    } else if (KEYS.has(clause)) assign({ kind: "meet", columns });
    else if (!OUTPUTS.has(clause) || statement.isAliasInUse(end - 1)) {
      loose.push(...columns);
      assign({ kind: "meet", columns: loose });
    }
  };

  for (let at = 0; at < statement.words.length; at += 1) {
    const [word, before] = [statement.word(at), statement.word(at - 1)];
    const level = levels.at(-1) as Level;
    const { term } = level;
    const value = statement.values.get(at);
    if (word === "(" || word === "case") {
      const isRow = isInValues && levels.length === 1;
      levels.push({ call: before, place: isRow ? 0 : null, term: newTerm() });
    } else if (levels.length > 1 && (word === ")" || (word === "end" && endsCase(statement, at)))) {
      endTerm(level, at);
      levels.pop();
    } else if (word === "and" && term.awaitsAnd) term.awaitsAnd = false;
    else if (SEPARATORS.has(word)) {
      endTerm(level, at);
      if (word === ",") level.place = level.place === null ? null : level.place + 1;
      else if (levels.length === 1 && word !== "and" && word !== "or") {
        isInValues = inserted !== null && word === "values";
        level.place = inserted !== null && word === "select" ? 0 : null;
      }
    } else if (COMPARISONS.has(word)) {
      term.isComparison = true;
      term.awaitsAnd ||= word === "between";
    } else if (word === "-") term.isComputed = true;
    else if (types.isDate(value)) term.dates.push(value);
    else if (statement.isAssignment(at)) {
      term.written = { column: statement.assignedColumn(at) };
      at += 1;
    } else {
      const found = statement.reference(at);
      if (found === null) continue;
      term.columns.push(...found.candidates);
      term.hasOther ||= word === "null" || (found.isStored && found.candidates.length === 0);
      term.hasDerived ||= found.isDerived && word !== "null";
      at = found.end - 1;
    }
  }
  endTerm(levels.at(-1) as Level, statement.words.length);
  return withParsedAliases(targets, statement);
}

/** Corrects the targets of the dates whose aliases are arguments of date functions. */
function withParsedAliases(targets: Map<unknown, DateTarget>, statement: DateStatement) {
  for (const [at, date] of statement.values) {
    const target = targets.get(date);
    if (target?.kind !== "meet" || statement.clauses[at] !== "select") continue;
    if (!/^(?:select|,)$/.test(statement.word(at - 1))) continue;
    const aliasAt = at + (statement.word(at + 1) === "as" ? 2 : 1);
    const name = statement.name(aliasAt);
    if (name === null) continue;
    const uses = statement.words.flatMap((_, use) =>
      use !== aliasAt && statement.name(use) === name ? isParsedAt(statement, use) : [],
    );
    if (!uses.includes(true)) continue;
    if (uses.includes(false)) targets.set(date, { ...target, isParsed: true });
    else targets.delete(date);
  }
  return targets;
}

/** Whether a name is the time value of a date function. */
function isParsedAt(statement: DateStatement, at: number): boolean {
  const start = statement.word(at - 1) === "." ? at - 2 : at;
  const isAfterFormat =
    statement.word(start - 4) === "strftime" && statement.word(start - 1) === ",";
  const isFirst =
    statement.word(start - 1) === "(" && DATE_FUNCTIONS.has(statement.word(start - 2));
  return (isFirst || isAfterFormat) && /^[),]$/.test(statement.word(at + 1));
}

function newTerm(): Term {
  const flags = { isComparison: false, awaitsAnd: false, hasOther: false };
  return { columns: [], dates: [], written: null, isComputed: false, hasDerived: false, ...flags };
}

/** A column can be named `end` too, but it does not follow an operand. */
function endsCase(statement: DateStatement, at: number): boolean {
  const before = statement.word(at - 1);
  if (statement.tokens[at - 1]?.kind === "operator") return before === ")";
  return !SEPARATORS.has(before) && !/^(?:by|as|not|case|between|distinct)$/.test(before);
}
