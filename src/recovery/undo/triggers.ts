/** The triggers that an undo fires: what they would do wrong, and how to keep one from firing. */

import type { Transaction } from "../../client/index.ts";
import { startsOf, wordsOf } from "../../engine/shared/history/reach.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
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
function tablesAfter(words: readonly string[], phrases: readonly string[]): string[] {
  return phrases.flatMap((phrase) => {
    const wanted = phrase.split(" ");
    return startsOf(words, wanted).flatMap((start) => {
      const at = start + wanted.length;
      if (words[at] === "or" && wanted.at(-1) === "update") return [];
      return words[words[at + 1] === "." ? at + 2 : at] ?? [];
    });
  });
}

/** Returns the tables, in lower case, that a trigger deletes rows from. */
export function tablesDeletedBy(sql: string): string[] {
  return tablesAfter(wordsOf(sql), DELETES);
}

/** Returns the tables, in lower case, that a trigger inserts into. */
export function tablesInsertedBy(sql: string): string[] {
  return tablesAfter(wordsOf(sql), ["into"]);
}

/** Returns the tables, in lower case, that a trigger writes. */
export function tablesWrittenBy(sql: string): string[] {
  return tablesAfter(wordsOf(sql), WRITES);
}

/** Divides a trigger's words into its header and its statements. */
function statementsOf({ sql }: Trigger): string[][] {
  const statements: string[][] = [[]];
  for (const word of wordsOf(sql))
    if (word === ";" || word === "begin") statements.push([]);
    else statements.at(-1)?.push(word);
  return statements;
}

/** Returns the expressions that a statement assigns to a column. Names are in lower case. */
function assignedBy(words: readonly string[], table: string, column: string): string[][] {
  if (!tablesAfter(words, WRITES).includes(table)) return [];
  const starts = ["set", ","].flatMap((word) => startsOf(words, [word, column, "="]));
  return starts.map((at) => expressionOf([...words.slice(at + 3), ";"]));
}

/** Recognizes only the usual spellings, and only if all of the column's assignments agree. */
export function assignmentOf(
  triggers: readonly Trigger[],
  tableName: string,
  name: string,
): Assignment {
  const [table, column] = [foldCase(tableName), foldCase(name)];
  const all = triggers.flatMap(statementsOf).flatMap((one) => assignedBy(one, table, column));
  const adds = (parts: readonly string[]) => {
    const [first, sign = ""] = parts.slice(parts[0] === table && parts[1] === "." ? 2 : 0);
    return first === column && ["+", "-"].includes(sign);
  };
  return all.length > 0 && all.every(adds) ? "adds" : "other";
}

/**
 * Whether a trigger assigns one of these columns, and passes none of them on to another table, so
 * that they can be written without it.
 */
export function onlyOverwrites(trigger: Trigger, table: string, columns: readonly string[]) {
  const [, ...statements] = statementsOf(trigger);
  const isElsewhere = (words: string[]) => tablesAfter(words, WRITES).some((one) => one !== table);
  return (
    statements.some((words) => columns.some((one) => assignedBy(words, table, one).length > 0)) &&
    !statements.filter(isElsewhere).some((words) => columns.some((one) => words.includes(one)))
  );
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
