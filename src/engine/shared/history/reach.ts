/** Estimates what a statement can read or write, from its words and those of the schema. */

import type { Database } from "better-sqlite3";
import { foldCase, nameAt, tokenize } from "../../../model/tokenizer.ts";
import type { StatementShape } from "../statement/statement-shape.ts";

/** It may include too much, but never too little. */
export interface Reach {
  /** The words of the statement and of its views and triggers, including their tables. */
  readonly words: ReadonlySet<string>;
  /** The tables whose triggers it may fire. */
  readonly triggered: ReadonlySet<string | null>;
  /** Whether it may draw random values, or read what its own earlier rows have set. */
  readonly isVolatile: boolean;
  /** Whether the order of an UPDATE's rows can decide which of them it writes. */
  readonly picksRows: boolean;
  /** Whether a trigger may act on values that depend on that order. */
  readonly passesValues: boolean;
}

interface Definition {
  readonly type: string;
  readonly table: string;
  readonly words: readonly string[];
}

const EVENTS = ["insert", "update", "delete"];
const VOLATILE = ["random", "randomblob", "last_insert_rowid"];

/** Returns the tokens of SQL, with names and keywords in lower case and without quotes. */
export function wordsOf(sql: string): string[] {
  return tokenize(sql).map((one) => nameAt(sql, one) ?? sql.slice(one.start, one.end));
}

/** Returns the positions at which a phrase begins. */
export function startsOf(words: readonly string[], phrase: readonly string[]): number[] {
  return [...words.keys()].filter((start) => phrase.every((one, at) => words[start + at] === one));
}

function picksRows(words: readonly string[]): boolean {
  const where = words.indexOf("where");
  return words.some(
    (word, at) =>
      (word === "ignore" && (words[at - 1] === "conflict" || words[at - 2] === "update")) ||
      (where >= 0 && at > where && VOLATILE.includes(word)),
  );
}

/** Returns a function that is valid until the schema changes. */
export function readReach(database: Database): (shape: StatementShape) => Reach {
  const definitions = database
    .prepare<[], [string, string, string]>(
      "SELECT type, tbl_name, sql FROM main.sqlite_schema WHERE type <> 'index' AND sql NOT NULL",
    )
    .raw()
    .all()
    .map(([type, table, sql]) => ({ type, table: foldCase(table), words: wordsOf(sql) }));
  const known = new WeakMap<StatementShape, Reach>();
  return (shape) => {
    const reach = known.get(shape) ?? reachOf(wordsOf(shape.text), definitions);
    known.set(shape, reach);
    return reach;
  };
}

function reachOf(own: readonly string[], definitions: readonly Definition[]): Reach {
  const [words, reached] = [new Set(own), new Set<Definition>()];
  const isChild = ({ words: all }: Definition) =>
    all.some((word, at) => word === "references" && words.has(all[at + 1] ?? "")) &&
    (all.includes("cascade") || all.includes("set"));
  const mayFire = ({ words: all }: Definition) => {
    const event = all.find((one) => EVENTS.includes(one));
    const tables = [...reached].filter(({ type }) => type === "table");
    const replaces = words.has("replace") || tables.some((one) => one.words.includes("replace"));
    if (replaces || words.has(event ?? "")) return true;
    // The action of a foreign key can turn one kind of change into the other.
    return (
      event !== "insert" && (words.has("update") || words.has("delete")) && tables.some(isChild)
    );
  };
  for (let size = -1; size < reached.size; ) {
    size = reached.size;
    for (const one of definitions) {
      if (reached.has(one) || !(words.has(one.table) || isChild(one))) continue;
      if (one.type === "trigger" && !mayFire(one)) continue;
      reached.add(one);
      for (const word of one.type === "table" ? [one.table] : one.words) words.add(word);
    }
  }
  const isVolatile = VOLATILE.some((one) => words.has(one));
  const triggered = new Set(
    [...reached].flatMap((one) => (one.type === "trigger" ? one.table : [])),
  );
  // `IN` reads a table if its name follows.
  const readsTables = [own, ...[...reached].map((one) => one.words)].some((all) =>
    all.some((word, at) => word === "select" || (word === "in" && all[at + 1] !== "(")),
  );
  return {
    words,
    triggered,
    isVolatile,
    picksRows: picksRows(own) || [...reached].some((one) => picksRows(one.words)),
    passesValues: triggered.size > 0 && (isVolatile || readsTables),
  };
}
