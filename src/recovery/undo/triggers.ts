/** The triggers that an undo fires: what they would do wrong, and how to keep one from firing. */

import type { Transaction } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase, nameAt, quoteName, tokenize } from "../../model/tokenizer.ts";
import { shellWord } from "../../std/shell-command.ts";
import type { ColumnId, DatabaseState } from "./database-state.ts";
import { tablesDeletedBy, tablesInsertedBy, tablesWrittenBy } from "./later-writes.ts";
import { refusal } from "./lost-rows.ts";
import { contentOf, type TableChange } from "./mistake.ts";

export interface Trigger {
  readonly name: string;
  /** In lower case. */
  readonly table: string;
  readonly sql: string;
}

/** How triggers set a column: as in `n = n + 1`, to the current time, or in any other way. */
export type Assignment = "adds" | "clock" | "other";

const CLOCK = ["current_timestamp", "current_date", "current_time", "now", "unixepoch", "datetime"];

/** Lists the triggers in the order of their creation, which decides the order of firing. */
const TRIGGERS = `SELECT name, lower(tbl_name) AS "table", sql FROM sqlite_schema WHERE type = 'trigger'`;

export async function readTriggers(state: DatabaseState): Promise<Trigger[]> {
  const rows = (await state.query(TRIGGERS, [])) as [string, string, string][];
  return rows.map(([name, table, sql]) => ({ name, table, sql }));
}

/** Recognizes only the usual spellings, and only if all of the column's assignments agree. */
export function assignmentOf(
  triggers: readonly Trigger[],
  table: string,
  column: ColumnId,
): Assignment {
  const kinds = new Set<Assignment>();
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
      const has = (wanted: string[]) => parts.some((part) => wanted.includes(part));
      if (parts[0] === column && ["+", "-"].includes(parts[1] ?? "")) kinds.add("adds");
      else kinds.add(has(CLOCK) && !has(["new", "old", "select"]) ? "clock" : "other");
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
 * @throws BalsaError if a trigger inserts into a table whose deleted rows are restored too
 */
export function checkTriggers(
  triggers: { readonly all: readonly Trigger[]; readonly firing: readonly Trigger[] },
  changes: { readonly all: readonly TableChange[]; readonly named: readonly TableChange[] },
): string[] {
  const warnings: string[] = [];
  const maintained = triggers.all.flatMap(({ sql }) => tablesDeletedBy(sql));
  for (const { name, table, sql } of triggers.firing) {
    const flag = `add --without-trigger ${shellWord(name)}`;
    const changed = changes.all.map(({ before }) => foldCase(before.name));
    for (const other of new Set(tablesDeletedBy(sql)))
      if (!changed.includes(other))
        warnings.push(`the trigger ${name} can delete rows of ${other}. To prevent that, ${flag}`);
    for (const change of changes.all) {
      const { before, after, deleted } = change;
      const id = foldCase(before.name);
      if (id === table && after === null)
        warnings.push(
          `DROP TABLE fired no trigger, so if ${name} keeps a counter or an index that still includes the rows, ${flag}`,
        );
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

/** Returns a warning for each FTS5 index whose content a `DROP` has removed without triggers. */
export async function indexWarnings(
  now: DatabaseState,
  named: readonly TableChange[],
): Promise<string[]> {
  const dropped = named
    .filter(({ after, columns }) => after === null || columns.some((id) => !after.columns.has(id)))
    .map(({ before }) => foldCase(before.name));
  const tables = await now.query("SELECT name, sql FROM sqlite_schema WHERE type = 'table'", []);
  return (tables as [name: string, sql: string][]).flatMap(([name, sql]) => {
    if (!dropped.includes(contentOf(sql) as string)) return [];
    const rebuild = `INSERT INTO ${quoteName(name)} (${quoteName(name)}) VALUES ('rebuild')`;
    return `the full-text index ${name} has missed the DROP. After the undo, run: ${rebuild}`;
  });
}
