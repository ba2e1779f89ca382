/** Decides what an undo would write now, and what the user should know before it does. */

import { isVirtual } from "../../engine/shared/history/lineage.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase } from "../../model/tokenizer.ts";
import { shellWord } from "../../std/shell-command.ts";
import type { DatabaseState, TableSchema } from "./database-state.ts";
import { type Comparison, readLostRows } from "./lost-rows.ts";
import type { Mistake, TableChange } from "./mistake.ts";
import { Planner, type UndoPlan } from "./plan.ts";
import { refusal, unknownWrites } from "./refusals.ts";
import { consequencesOf } from "./repair.ts";
import { plannedGroups } from "./row-writer.ts";
import {
  checkTriggers,
  readTriggers,
  refuseDuplicates,
  requireTriggers,
  type Trigger,
  tablesDeletedBy,
  tablesWrittenBy,
} from "./triggers.ts";

export interface UndoChoices {
  /** The tables to restore. */
  readonly tables: readonly string[];
  /** Whether keys and names identify rows and columns where the history cannot. */
  readonly trustsIds: boolean;
  /** The triggers that must not fire, in lower case. */
  readonly withoutTriggers: readonly string[];
  /** The full-text indexes that the user will update, in lower case. */
  readonly ignoredIndexes: readonly string[];
}

export interface UndoPreview {
  readonly planner: Planner;
  readonly plan: UndoPlan;
  /** The triggers that will fire. */
  readonly triggers: readonly Trigger[];
  /** The full-text indexes that will be rebuilt. */
  readonly indexes: readonly string[];
  /** The tables with losses that were not chosen, and whether those triggers write to them. */
  readonly others: readonly { readonly name: string; readonly isWritten: boolean }[];
  readonly warnings: readonly string[];
}

/** With this many rows, the repair holds the lock for seconds. */
const MANY_ROWS = 50_000;

/** Changes nothing. @throws BalsaError if the chosen tables cannot be restored */
export async function previewUndo(
  comparison: Comparison,
  { tables, ...choices }: UndoChoices,
  now: DatabaseState,
): Promise<UndoPreview> {
  const { mistake, changes, history } = comparison;
  const { trustsIds, withoutTriggers } = choices;
  const { gap, state } = history.source;
  const nameOf = ({ origin, name }: TableSchema) =>
    history.lineage?.find((one) => one.origin === origin)?.name ?? foldCase(name);
  const origins = await originsOf(comparison, tables, now);
  if (gap !== null && !trustsIds) throw unknownWrites(gap.reason);
  const isNamed = ({ before }: TableChange) => origins.includes(before.origin);
  const all = await readTriggers(now);
  requireTriggers(all, withoutTriggers);
  const named = changes.filter(isNamed);
  const lost = await readLostRows(comparison, named, now, trustsIds);
  const hasInserts = state.hasInserts || named.some(({ inserted }) => inserted > 0);
  const planner = new Planner({ ...comparison, ...choices, lost, hasInserts });
  const plan = await planner.plan(now);
  const groups = plannedGroups(lost, plan);
  const {
    triggers,
    indexes: { rebuilt: indexes },
  } = await consequencesOf(now, planner.inputs, plan, groups);
  const dropped = groups.flatMap(({ table, verb }) =>
    table.after === null || (verb === "INSERT" && history.wasReplaced(table.before))
      ? [nameOf(table.before)]
      : [],
  );
  const rebuilt = indexes.map(foldCase);
  const changed = changes.map(({ before }) => nameOf(before));
  const maintained = all.flatMap(({ sql }) => tablesDeletedBy(sql));
  const stale = state.lineage
    .filter((table) => table.exists && (isVirtual(table) || maintained.includes(table.name)))
    .flatMap(({ name }) => (changed.includes(name) || rebuilt.includes(name) ? [] : [name]));
  refuseDuplicates(triggers, dropped, stale);
  const warnings = checkTriggers({ all, firing: triggers }, { all: changes, named }, nameOf);
  if (plan.writes.size >= MANY_ROWS)
    warnings.push("other writes to the database wait for the repair, and may time out");
  warnings.push(...(await adoptionWarnings(mistake, plan)));
  const written = triggers.flatMap(({ sql }) => tablesWrittenBy(sql));
  const others = changes
    .filter((change) => !isNamed(change) && change.deleted + change.changed > 0)
    .map(({ before }) => ({ name: before.name, isWritten: written.includes(nameOf(before)) }));
  return { planner, plan, triggers, indexes, others, warnings };
}

/**
 * Finds the named tables by their names before the mistake, or else by their present ones.
 * @throws BalsaError unless the user has named tables, which existed before the mistake
 */
async function originsOf(
  { mistake, changes, history }: Comparison,
  tables: readonly string[],
  now: DatabaseState,
): Promise<(string | null)[]> {
  const origins: string[] = [];
  for (const table of tables) {
    const renamed = history.lineage?.find(({ name, exists }) => exists && name === foldCase(table));
    const origin = (await mistake.before.table(table))?.origin ?? renamed?.origin;
    if (origin === undefined)
      throw new OperatorError(
        "INVALID_ARGUMENT",
        `there was no table ${table} before the mistake: check the name`,
      );
    const moved = history.lineage?.find((one) => one.origin === origin && one.exists);
    if (
      moved !== undefined &&
      moved.name !== foldCase(table) &&
      (await now.table(table)) !== null
    ) {
      const why = `it has been renamed to ${moved.name}, and another table has its name now`;
      throw refusal(table, `${why}. To restore the rows in ${moved.name}, name that table`);
    }
    origins.push(origin);
  }
  if (tables.length > 0) return origins;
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
