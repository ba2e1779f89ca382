/** Decides what an undo would write now, and what the user should know before it does. */

import { OperatorError } from "../../model/operator.ts";
import { foldCase } from "../../model/tokenizer.ts";
import { shellWord } from "../../std/shell-command.ts";
import type { DatabaseState } from "./database-state.ts";
import { type LaterWrites, tablesWrittenBy } from "./later-writes.ts";
import { readLostRows } from "./lost-rows.ts";
import type { Mistake, TableChange } from "./mistake.ts";
import { makePlan, type PlanInputs, type UndoPlan } from "./plan.ts";
import { triggersOf } from "./repair.ts";
import {
  checkTriggers,
  indexWarnings,
  readTriggers,
  requireTriggers,
  type Trigger,
} from "./triggers.ts";

export interface UndoChoices {
  /** The tables to restore. */
  readonly tables: readonly string[];
  /** Whether to assume that a doubtful id still belongs to the same row. */
  readonly trustsIds: boolean;
  /** The triggers that must not fire, in lower case. */
  readonly withoutTriggers: readonly string[];
}

/** What is known about a mistake and the time since. */
export interface Comparison {
  readonly mistake: Mistake;
  readonly changes: readonly TableChange[];
  readonly later: LaterWrites;
}

export interface UndoPreview {
  readonly inputs: PlanInputs;
  readonly plan: UndoPlan;
  /** The triggers that will fire. */
  readonly triggers: readonly Trigger[];
  /** The tables with losses that were not chosen, and whether those triggers write to them. */
  readonly others: readonly { readonly name: string; readonly isWritten: boolean }[];
  readonly warnings: readonly string[];
}

/** With this many rows, the repair holds the lock for seconds. */
const MANY_ROWS = 50_000;

/** Changes nothing. @throws BalsaError if the chosen tables cannot be restored */
export async function previewUndo(
  { mistake, changes, later }: Comparison,
  { tables, trustsIds, withoutTriggers }: UndoChoices,
  now: DatabaseState,
): Promise<UndoPreview> {
  await checkTables(mistake, changes, tables);
  const isNamed = ({ before }: TableChange) => tables.map(foldCase).includes(foldCase(before.name));
  const all = await readTriggers(now);
  requireTriggers(all, withoutTriggers);
  const chosen = { all: changes, named: changes.filter(isNamed) };
  const lost = await readLostRows(mistake, chosen, now, later);
  const hasInserts =
    later.ofMistake.inserts.size > 0 || chosen.named.some(({ inserted }) => inserted > 0);
  const inputs = { lost, mistake, later, hasInserts, trustsIds, withoutTriggers };
  const plan = await makePlan(inputs, now);
  const triggers = await triggersOf(now, inputs, plan);
  const warnings = checkTriggers({ all, firing: triggers }, chosen);
  if (plan.writes.size >= MANY_ROWS)
    warnings.push("other writes to the database wait for the repair, and may time out");
  if (plan.writes.size > 0) warnings.push(...(await indexWarnings(now, chosen.named)));
  warnings.push(...(await adoptionWarnings(mistake, plan)));
  const written = triggers.flatMap(({ sql }) => tablesWrittenBy(sql));
  const others = changes
    .filter((change) => !isNamed(change) && change.deleted + change.changed > 0)
    .map(({ before: { name } }) => ({ name, isWritten: written.includes(foldCase(name)) }));
  return { inputs, plan, triggers, others, warnings };
}

/** @throws BalsaError unless the user has named tables, which existed before the mistake */
async function checkTables(
  mistake: Mistake,
  changes: readonly TableChange[],
  tables: readonly string[],
): Promise<void> {
  for (const table of tables)
    if ((await mistake.before.table(table)) === null)
      throw new OperatorError(
        "INVALID_ARGUMENT",
        `there was no table ${table} before the mistake: check the name`,
      );
  if (tables.length > 0) return;
  const names = changes.flatMap(({ before, deleted, changed }) =>
    deleted + changed > 0 ? [shellWord(before.name)] : [],
  );
  if (names.length === 0)
    throw new OperatorError("REFUSED", "it has changed no row that can be restored");
  // A table can be named like an option, such as --yes.
  if (names.some((name) => /^'?-/.test(name))) names.unshift("--");
  throw new OperatorError(
    "INVALID_ARGUMENT",
    `repeat the command with the tables to restore: ${names.join(" ")}`,
  );
}

/** `DROP TABLE` keeps the children, so new rows that have taken the old ids have them now. */
async function adoptionWarnings(mistake: Mistake, { conflicts }: UndoPlan): Promise<string[]> {
  const taken = conflicts.filter(
    ({ row, cause }) => row.table.after === null && cause.kind === "reused",
  );
  const children = `SELECT DISTINCT name FROM sqlite_schema, pragma_foreign_key_list(name)
    WHERE sqlite_schema.type = 'table' AND "table" = ? COLLATE NOCASE`;
  const warnings: string[] = [];
  for (const parent of new Set(taken.map(({ row }) => row.table.now.name)))
    for (const [child] of await mistake.after.query(children, [parent]))
      warnings.push(
        `older rows of ${child} still reference the keys that new rows of ${parent} have taken. ` +
          "Give the new rows other keys, and repeat the command",
      );
  return warnings;
}
