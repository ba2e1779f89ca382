/** Writes a plan in one transaction, and checks that the values have arrived as they were. */

import type { Database, Transaction } from "../../client/index.ts";
import { type ColumnId, isVirtual, ROWID } from "../../engine/shared/history/lineage.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import { groupsOf } from "../../std/groups.ts";
import { catchUpBeforeLock, catchUpUnderLock } from "./catch-up.ts";
import { DatabaseState, hasWords, isLimit, isSame } from "./database-state.ts";
import { type IndexPlan, planIndexes, watchEntries } from "./full-text.ts";
import type { WriteHistory } from "./history.ts";
import { type PastRow, pagesOf, type UndoTable } from "./lost-rows.ts";
import type { PlanInputs, Planner, UndoPlan } from "./plan.ts";
import { refusal, tooLarge } from "./refusals.ts";
import {
  plannedGroups,
  type Rejections,
  RowWriter,
  sampleOf,
  toParameter,
  updateGroups,
  type WriteGroup,
} from "./row-writer.ts";
import { type ChangedValue, type SideEffect, SideEffects } from "./side-effects.ts";
import { dropTriggers, onlyOverwrites, readTriggers, type Trigger } from "./triggers.ts";

export interface TriggerChange extends ChangedValue {
  /** Whether the earlier value was written again, and has stayed. */
  readonly isSetBack: boolean;
}

export interface RepairOptions {
  readonly skipConflicts?: boolean;
  /** Which value stays if a trigger's change is a conflict. */
  readonly prefer?: "current" | "trigger";
}

export type RepairOutcome =
  | {
      readonly kind: "committed";
      readonly plan: UndoPlan;
      readonly changes: readonly TriggerChange[];
      /** The conflicts in which the user has preferred the triggers. */
      readonly effects: readonly SideEffect[];
    }
  /** Nothing was changed, because of what triggers would do. */
  | {
      readonly kind: "blocked";
      readonly plan: UndoPlan;
      readonly effects: readonly SideEffect[];
      readonly triggers: readonly Trigger[];
    }
  /** Nothing was changed, because of conflicts or because there was nothing to write. */
  | { readonly kind: "unchanged"; readonly plan: UndoPlan };

type Writes = UndoPlan["writes"];

/** Each further attempt leaves out the rows that SQLite has rejected, and their children. */
const ATTEMPTS_MAX = 10;
/** Setting a value back can fire triggers that change others. */
const SET_BACKS_MAX = 3;

/** Reads the database in the cluster, whose `integers` must be "bigint". */
export function stateIn(source: Database | Transaction, { lineage }: WriteHistory): DatabaseState {
  return new DatabaseState(async (sql, args) => {
    const rows = await source.prepare(sql).raw().all(args.map(toParameter));
    return rows as Value[][];
  }, lineage);
}

/** Rolls back a transaction without an error. */
class Rollback extends Error {
  readonly outcome: RepairOutcome | null;

  /** @param outcome null to try again */
  constructor(outcome: RepairOutcome | null) {
    super("rolled back");
    this.outcome = outcome;
  }
}

/**
 * Takes the database's lock, brings the plan up to date with the last writes, and writes it.
 * @throws BalsaError if it cannot be exact or is too large, or the error of the transaction
 */
export async function repair(
  db: Database,
  planner: Planner,
  { skipConflicts, prefer }: RepairOptions,
): Promise<RepairOutcome> {
  const { inputs } = planner;
  const { history } = inputs;
  const rejected: Rejections = new Map();
  await history.source.catchUp();
  if (history.isComplete) await planner.plan(stateIn(db, history));
  await catchUpBeforeLock(history.source);
  const attempt = async (tx: Transaction): Promise<RepairOutcome> => {
    await catchUpUnderLock(tx, history.source);
    const now = stateIn(tx, history);
    const plan = await planner.plan(now, rejected);
    if (plan.writes.size === 0 || (plan.conflicts.length > 0 && skipConflicts !== true))
      throw new Rollback({ kind: "unchanged", plan });
    await tx.prepare("PRAGMA defer_foreign_keys = ON").run();
    const stopIfAny = (rejections: Rejections) => {
      for (const [row, message] of rejections) rejected.set(row, message);
      if (rejections.size > 0) throw new Rollback(null);
    };
    const groups = plannedGroups(inputs.lost, plan);
    const { triggers, indexes } = await consequencesOf(now, inputs, plan, groups);
    const checkEntries = await watchEntries(now, plan, indexes.watched);
    const createTriggers = await dropTriggers(tx, inputs.withoutTriggers);
    const sideEffects = new SideEffects(tx, now, inputs, plan, triggers);
    await sideEffects.start();
    const writer = new RowWriter(tx, history.range.first);
    const hasTriggers = triggers.length > 0;
    // The values to read back. Nothing can have changed the others.
    const writes = new Map(
      hasTriggers || groups.some(({ table }) => mayConvert(table)) ? plan.writes : [],
    );
    await writeGroups(writer, groups, hasTriggers ? { now, writes } : null);
    stopIfAny(await writer.retry());
    if (writer.hasMissed && writes.size === 0)
      for (const [row, ids] of plan.writes) writes.set(row, ids);
    let effects = await sideEffects.read(writes);
    for (const row of plan.displaced) writes.delete(row);
    for (const one of effects)
      if (one.kind === "repeated" || (one.kind === "conflict" && prefer === "current"))
        writes.set(one.row, [...(writes.get(one.row) ?? []), one.column]);
    const { differences, missing } = await verify(now, writes);
    const ignored = "a trigger or an ON CONFLICT clause rejects the row";
    stopIfAny(new Map(missing.map((row) => [row, ignored])));
    const { changes, remaining } = await setBack(tx, now, writes, differences);
    // Setting values back fires triggers too.
    if (differences.length > 0) effects = await sideEffects.read(writes);
    for (const one of effects)
      if (one.kind === "reported") changes.push({ ...one, isSetBack: false });
    effects = effects.filter(({ kind }) => kind !== "reported");
    effects = effects.concat(remaining.filter(({ row }) => row.isWanted));
    if (effects.length > 0 && prefer !== "trigger")
      throw new Rollback({ kind: "blocked", plan, effects, triggers });
    await checkEntries();
    await sideEffects.stop();
    await createTriggers();
    for (const name of indexes.rebuilt.map(quoteName))
      await tx.prepare(`INSERT INTO ${name} (${name}) VALUES ('rebuild')`).run();
    return { kind: "committed", plan, changes, effects };
  };
  for (let count = 0; count < ATTEMPTS_MAX; count += 1) {
    try {
      return await db.transaction(attempt, { locking: "database", retries: 2 });
    } catch (error) {
      if (isLimit(error, "transactionBytes"))
        throw tooLarge("the rows are more than one transaction can carry");
      if (!(error instanceof Rollback)) throw error;
      if (error.outcome !== null) return error.outcome;
    }
  }
  const [message] = [...rejected.values()].slice(-1);
  throw new OperatorError("REFUSED", `nothing was changed, because rows keep failing: ${message}`);
}

/** Whether the table may store other values than it is given, even without triggers. */
function mayConvert({ before, now, columns }: UndoTable): boolean {
  if (isVirtual(now) || hasWords(now, "on", "conflict")) return true;
  if (hasWords(now, "strict") !== hasWords(before, "strict")) return true;
  return columns.some((id) => before.columns.get(id)?.type !== now.columns.get(id)?.type);
}

/**
 * Inserts parents first, because their children's triggers may read them. It then updates children
 * first, and leaves out each value that a trigger has changed by then, such as a parent's counter.
 *
 * @param triggered null if no trigger fires. Those values are removed from its `writes`
 */
async function writeGroups(
  writer: RowWriter,
  groups: readonly WriteGroup[],
  triggered: { now: DatabaseState; writes: Map<PastRow, readonly ColumnId[]> } | null,
): Promise<void> {
  await writer.write(groups.filter(({ verb }) => verb === "INSERT"));
  const updates = groups.filter(({ verb }) => verb === "UPDATE").reverse();
  for (const [table, ofTable] of groupsOf(updates, ({ table }) => table)) {
    if (triggered === null || !writer.hasWritten) {
      await writer.write(ofTable);
      continue;
    }
    const { now, writes } = triggered;
    const all = ofTable.flatMap((group) => group.rows);
    for await (const { rows, columns } of pagesOf(all)) {
      const present = await now.find(
        table.now,
        rows.map(({ key }) => key),
        columns,
      );
      const mistaken = await table.read("after", rows);
      for (const [at, row] of rows.entries()) {
        const [values, after] = [present[at], mistaken[at]];
        const changed = columns.filter((_, one) => values && !isSame(values[one], after?.[one]));
        if (changed.length > 0)
          writes.set(row, writes.get(row)?.filter((id) => !changed.includes(id)) ?? []);
      }
    }
    await writer.write(updateGroups(all, writes));
  }
}

/**
 * Returns the triggers that the writes can fire, including those that other triggers fire, and
 * what the full-text indexes need.
 */
export async function consequencesOf(
  now: DatabaseState,
  inputs: PlanInputs,
  plan: UndoPlan,
  groups: readonly WriteGroup[],
): Promise<{ triggers: Trigger[]; indexes: IndexPlan }> {
  const all = await readTriggers(now);
  const reached = new Map<WriteGroup, Trigger[]>();
  for (const group of groups) {
    const { sql, args } = sampleOf(group);
    const program = all.length === 0 ? [] : await now.query(`EXPLAIN ${sql}`, args);
    const comments = program.flatMap(([, opcode, , , , text]) => (opcode === "Init" ? [text] : []));
    reached.set(
      group,
      all.filter(({ name }) => comments.includes(`-- TRIGGER ${name}`)),
    );
  }
  const any = new Set([...reached.values()].flat());
  const triggers = all.filter(
    (one) => any.has(one) && !inputs.withoutTriggers.includes(foldCase(one.name)),
  );
  return { triggers, indexes: await planIndexes(now, inputs, plan, { all, reached }) };
}

/** Reads the restored values back, and returns those that are not what they were. */
async function verify(now: DatabaseState, expected: Writes) {
  const [differences, missing]: [ChangedValue[], PastRow[]] = [[], []];
  for await (const { rows, columns, values } of pagesOf(expected.keys())) {
    const keys = rows.map(({ key }) => key);
    const present = await now.find((rows[0] as PastRow).table.now, keys, columns);
    for (const [at, row] of rows.entries()) {
      if (present[at] === null) missing.push(row);
      for (const [position, value] of present[at]?.entries() ?? []) {
        const [column = ROWID, was = null] = [columns[position], values[at]?.[position]];
        if (column === ROWID || isSame(value, was)) continue;
        if (expected.get(row)?.includes(column)) differences.push({ row, column, was, value });
      }
    }
  }
  return { differences, missing };
}

/**
 * Writes the values that triggers have changed again, as long as that leaves fewer of them. A
 * restored counter, for example, already includes the rows whose triggers have just raised it. A
 * trigger that overwrites a value again, such as `updated_at`, is off after the first round.
 *
 * @throws BalsaError if it was a column's new type that has changed a value
 */
async function setBack(
  tx: Transaction,
  state: DatabaseState,
  expected: Writes,
  found: readonly ChangedValue[],
): Promise<{ changes: TriggerChange[]; remaining: (SideEffect & ChangedValue)[] }> {
  const changes = new Map<PastRow, Map<ColumnId, TriggerChange>>();
  const note = (change: TriggerChange) =>
    changes.set(change.row, (changes.get(change.row) ?? new Map()).set(change.column, change));
  let differences = found;
  for (let round = 0; round < SET_BACKS_MAX && differences.length > 0; round += 1) {
    const writes = new Map<PastRow, ColumnId[]>();
    const { length } = differences;
    for (const difference of differences) {
      const { row, column } = difference;
      if (changes.get(row)?.has(column) !== true) note({ ...difference, isSetBack: true });
      writes.set(row, [...(writes.get(row) ?? []), column]);
    }
    const createTriggers = await dropTriggers(
      tx,
      round === 0 ? [] : await overwriters(state, changes),
    );
    await new RowWriter(tx, null).write(updateGroups(writes.keys(), writes));
    await createTriggers();
    ({ differences } = await verify(state, expected));
    if (round > 0 && differences.length >= length) break;
  }
  for (const difference of differences) {
    const { before, now } = difference.row.table;
    const [was, is] = [before, now].map(({ columns }) => columns.get(difference.column));
    changes.get(difference.row)?.delete(difference.column);
    if (foldCase(was?.type ?? "") === foldCase(is?.type ?? "")) continue;
    const why = `the type ${is?.type} of its column ${is?.name} would convert the values`;
    throw refusal(now.name, `${why}. Give it the type that it had: ${was?.type || "none"}`);
  }
  return {
    changes: [...changes.values()].flatMap((ofRow) => [...ofRow.values()]),
    remaining: differences.map((one) => ({ ...one, kind: "repeated" })),
  };
}

/** Returns the triggers, in lower case, that can be off while these columns are set back. */
async function overwriters(
  state: DatabaseState,
  changes: ReadonlyMap<PastRow, ReadonlyMap<ColumnId, unknown>>,
): Promise<string[]> {
  const all = await readTriggers(state);
  return [...groupsOf(changes, ([row]) => row.table.now)].flatMap(([{ name, columns }, rows]) => {
    const ids = new Set(rows.flatMap(([, ofRow]) => [...ofRow.keys()]));
    const names = [...ids].map((id) => foldCase(columns.get(id)?.name ?? id));
    return all.flatMap((one) =>
      onlyOverwrites(one, foldCase(name), names) ? foldCase(one.name) : [],
    );
  });
}
