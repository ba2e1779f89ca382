/** The triggers that an undo fires: what they would do wrong, and how to keep one from firing. */

import type { Transaction } from "../../client/index.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import { shellWord } from "../options.ts";
import { CliError, EXIT } from "../result.ts";
import type { DatabaseState } from "./database-state.ts";
import { tablesDeletedBy, tablesInsertedBy } from "./later-writes.ts";
import { refusal } from "./lost-rows.ts";
import type { TableChange } from "./mistake.ts";

export interface Trigger {
  readonly name: string;
  /** In lower case. */
  readonly table: string;
  readonly sql: string;
}

/** Lists the triggers in the order of their creation, which decides the order of firing. */
const TRIGGERS = `SELECT name, lower(tbl_name) AS "table", sql FROM sqlite_schema WHERE type = 'trigger'`;

export async function readTriggers(state: DatabaseState): Promise<Trigger[]> {
  const rows = (await state.query(TRIGGERS, [])) as [string, string, string][];
  return rows.map(([name, table, sql]) => ({ name, table, sql }));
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

/** @throws CliError unless all of these triggers exist */
export function requireTriggers(all: readonly Trigger[], names: readonly string[]): void {
  const unknown = names.find((one) => !all.some(({ name }) => foldCase(name) === one));
  if (unknown !== undefined)
    throw new CliError(EXIT.usage, `there is no trigger ${unknown}: check --without-trigger`);
}

/**
 * Returns warnings about triggers that would repeat something that the mistake has not undone.
 * @throws CliError if a trigger inserts into a table whose deleted rows are restored too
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
