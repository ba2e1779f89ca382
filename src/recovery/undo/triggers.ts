/** The triggers that an undo fires: what they would do wrong, and how to keep one from firing. */

import type { Transaction } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import {
  foldCase,
  isOperator,
  nameAt,
  quoteName,
  tokenize,
  wordOf,
} from "../../model/tokenizer.ts";
import { shellWord } from "../../std/shell-command.ts";
import type { DatabaseState, TableSchema } from "./database-state.ts";
import type { TableChange } from "./mistake.ts";
import { refusal } from "./refusals.ts";

export interface Trigger {
  readonly name: string;
  /** In lower case. */
  readonly table: string;
  readonly sql: string;
}

/** How triggers set a column: as in `n = n + 1`, or in any other way. */
export type Assignment = "adds" | "other";

/** Lists the triggers in the order of their creation, which decides the order of firing. */
const TRIGGERS = `SELECT name, lower(tbl_name) AS "table", sql FROM sqlite_schema WHERE type = 'trigger'`;

export async function readTriggers(state: DatabaseState): Promise<Trigger[]> {
  const rows = (await state.query(TRIGGERS, [])) as [string, string, string][];
  return rows.map(([name, table, sql]) => ({ name, table, sql }));
}

/** The words before the name of a table that a trigger deletes rows from, or writes. */
const DELETES = ["delete from", "replace into", "update or replace"];
const UPDATES = ["", " or abort", " or fail", " or ignore", " or rollback"].map(
  (or) => `update${or}`,
);
const WRITES = [...DELETES, "into", ...UPDATES];

/** Returns the tables, in lower case, whose names follow one of these phrases. */
function tablesAfter(sql: string, phrases: readonly string[]): string[] {
  const tokens = tokenize(sql);
  const words = tokens.map((token) => wordOf(sql, token));
  return phrases.flatMap((phrase) => {
    const wanted = phrase.split(" ");
    return words.flatMap((_, start) => {
      if (!wanted.every((word, at) => words[start + at] === word)) return [];
      const at = start + wanted.length;
      if (words[at] === "or" && wanted.at(-1) === "update") return [];
      const hasSchema = isOperator(sql, tokens[at + 1], ".");
      return nameAt(sql, tokens[hasSchema ? at + 2 : at]) ?? [];
    });
  });
}

/** Returns the tables, in lower case, that a trigger deletes rows from. */
export function tablesDeletedBy(sql: string): string[] {
  return tablesAfter(sql, DELETES);
}

/** Returns the tables, in lower case, that a trigger inserts into. */
function tablesInsertedBy(sql: string): string[] {
  return tablesAfter(sql, ["into"]);
}

/** Returns the tables, in lower case, that a trigger writes. */
export function tablesWrittenBy(sql: string): string[] {
  return tablesAfter(sql, WRITES);
}

/** Recognizes only the usual spellings, and only if all of the column's assignments agree. */
export function assignmentOf(
  triggers: readonly Trigger[],
  table: string,
  name: string,
): Assignment {
  const [column, kinds] = [foldCase(name), new Set<Assignment>()];
  for (const { sql } of triggers) {
    const tokens = tokenize(sql);
    const words = tokens.map((one) => nameAt(sql, one) ?? sql.slice(one.start, one.end));
    let start = 0;
    for (const [at, word] of words.entries()) {
      if (word === ";" || word === "begin") start = tokens[at]?.end ?? 0;
      if (!["set", ","].includes(word) || words[at + 1] !== column || words[at + 2] !== "=")
        continue;
      if (!tablesWrittenBy(sql.slice(start, tokens[at]?.start)).includes(foldCase(table))) continue;
      const parts = expressionOf(words.slice(at + 3));
      if (parts[0] === foldCase(table) && parts[1] === ".") parts.splice(0, 2);
      kinds.add(parts[0] === column && ["+", "-"].includes(parts[1] ?? "") ? "adds" : "other");
    }
  }
  const [kind = "other"] = kinds;
  return kinds.size > 1 ? "other" : kind;
}

/** Returns the words up to the end of the assignment that they begin. */
function expressionOf(words: readonly string[]): string[] {
  let depth = 0;
  const end = words.findIndex((word) => {
    depth += Number(word === "(") - Number(word === ")");
    return depth === 0 && [",", ";", "where", "from"].includes(word);
  });
  return words.slice(0, end);
}

/**
 * Drops triggers inside a transaction, so that no other write misses them.
 * @param names in lower case
 * @returns a function that creates them again, in their old order among those of their tables
 */
export async function dropTriggers(tx: Transaction, names: readonly string[]) {
  const all = names.length === 0 ? [] : await tx.prepare<Trigger>(TRIGGERS).all();
  const dropped = all.filter(({ name }) => names.includes(foldCase(name)));
  const siblings = all.filter(({ table }) => dropped.some((one) => one.table === table));
  const drop = ({ name }: Trigger) => ({ sql: `DROP TRIGGER IF EXISTS ${quoteName(name)}` });
  await tx.batch(dropped.map(drop));
  return () => tx.batch([...siblings.map(drop), ...siblings.map(({ sql }) => ({ sql }))]);
}

/** @throws BalsaError unless all of these triggers exist */
export function requireTriggers(all: readonly Trigger[], names: readonly string[]): void {
  const unknown = names.find((one) => !all.some(({ name }) => foldCase(name) === one));
  if (unknown !== undefined)
    throw new OperatorError(
      "INVALID_ARGUMENT",
      `there is no trigger ${unknown}: check --without-trigger`,
    );
}

/**
 * Returns warnings about triggers that would repeat something that the mistake has not undone.
 * @param nameOf returns a table's present name in lower case
 * @throws BalsaError if a trigger inserts into a table whose deleted rows are restored too
 */
export function checkTriggers(
  triggers: { readonly all: readonly Trigger[]; readonly firing: readonly Trigger[] },
  changes: { readonly all: readonly TableChange[]; readonly named: readonly TableChange[] },
  nameOf: (before: TableSchema) => string,
): string[] {
  const warnings: string[] = [];
  const maintained = triggers.all.flatMap(({ sql }) => tablesDeletedBy(sql));
  for (const { name, sql } of triggers.firing) {
    const flag = `add --without-trigger ${shellWord(name)}`;
    const changed = changes.all.map(({ before }) => nameOf(before));
    for (const other of new Set(tablesDeletedBy(sql)))
      if (!changed.includes(other))
        warnings.push(`the trigger ${name} can delete rows of ${other}. To prevent that, ${flag}`);
    for (const change of changes.all) {
      const { before, deleted } = change;
      const id = nameOf(before);
      if (deleted === 0 || !tablesInsertedBy(sql).includes(id)) continue;
      if (changes.named.includes(change))
        throw refusal(
          before.name,
          `the trigger ${name} inserts into it too. To get the earlier rows, ${flag}; ` +
            "to let the trigger make new ones, leave the table out",
        );
      if (!maintained.includes(id))
        warnings.push(
          `the trigger ${name} makes new rows in ${before.name}. To get the earlier ones instead, name that table, and ${flag}`,
        );
    }
  }
  return warnings;
}

/**
 * `DROP TABLE` fires no trigger, so the rows that triggers have derived from its rows still exist.
 *
 * @param dropped the present names of the restored tables that the mistake has dropped
 * @param stale the tables that mirror others, and that have missed the mistake
 * @throws BalsaError if a trigger would add those rows again
 */
export function refuseDuplicates(
  firing: readonly Trigger[],
  dropped: readonly string[],
  stale: readonly string[],
): void {
  for (const { name, table, sql } of firing) {
    const other = tablesInsertedBy(sql).find((one) => stale.includes(one));
    if (other === undefined || !dropped.includes(table)) continue;
    const why = `${other} still has its rows, and a trigger would add them again`;
    throw refusal(table, `${why}. Add --without-trigger ${shellWord(name)}`);
  }
}
