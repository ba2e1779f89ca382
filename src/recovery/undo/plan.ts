/**
 * Compares the lost rows with their history and the present, and decides which values to write and
 * which are conflicts. Under the lock, it checks only the rows written since the previous plan.
 */

import { isDeepStrictEqual } from "node:util";
import { type ColumnId, isVirtual, ROWID } from "../../engine/shared/history/lineage.ts";
import { KNOWN_COLLATIONS } from "../../engine/shared/history/row-log.ts";
import type { StoredValue } from "../../engine/shared/sqlite/table-reader.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { groupsOf } from "../../std/groups.ts";
import {
  type DatabaseState,
  fingerprintOf,
  isSame,
  keyCollations,
  type StoredRow,
} from "./database-state.ts";
import type { RowHistory, WriteHistory } from "./history.ts";
import {
  type LostRows,
  type PastRow,
  pagesOf,
  type Reference,
  type UndoTable,
} from "./lost-rows.ts";
import type { Mistake, TableChange } from "./mistake.ts";
import { justAltered, unknownWrites } from "./refusals.ts";

/** Why a row, or some of its values, cannot be restored. */
export type ConflictCause =
  | {
      readonly kind: "written";
      readonly column: ColumnId;
      readonly was: StoredValue;
      readonly now: StoredValue;
    }
  | { readonly kind: "deleted" }
  /** A later write would have updated or deleted the row, but for the mistake. */
  | { readonly kind: "missed"; readonly write: LogIndex }
  /** Another row has the key. */
  | { readonly kind: "reused" }
  /** The row that has the key may be another one. */
  | { readonly kind: "doubtful" }
  | { readonly kind: "parent"; readonly reference: Reference; readonly problem: ParentProblem }
  /** SQLite has rejected the write. */
  | { readonly kind: "rejected"; readonly message: string };

export type ParentProblem = "missing" | "notNamed" | "skipped" | "reused" | "doubtful";

export interface Conflict {
  readonly row: PastRow;
  readonly cause: ConflictCause;
}

export interface UndoPlan {
  /** The columns to write in each row. A row that the mistake has deleted is inserted. */
  readonly writes: ReadonlyMap<PastRow, readonly ColumnId[]>;
  /** The deleted rows that have no key, and get a new rowid because theirs has been taken. */
  readonly displaced: ReadonlySet<PastRow>;
  readonly conflicts: readonly Conflict[];
}

export interface PlanInputs {
  readonly lost: LostRows;
  readonly mistake: Mistake;
  readonly changes: readonly TableChange[];
  readonly history: WriteHistory;
  /** Whether the mistake has inserted rows, which an undo does not delete. */
  readonly hasInserts: boolean;
  /** Whether keys and names identify rows and columns where the history cannot. */
  readonly trustsIds: boolean;
  /** The triggers that must not fire, in lower case. */
  readonly withoutTriggers: readonly string[];
  /** The full-text indexes that the user will update, in lower case. */
  readonly ignoredIndexes: readonly string[];
}

/** What has become of a row. */
type RowFate =
  | {
      readonly kind: "present";
      /** The values to restore, and those that have been written since. */
      readonly columns: readonly ColumnId[];
      readonly conflicts: readonly ConflictCause[];
    }
  | { readonly kind: "missed"; readonly write: LogIndex }
  | { readonly kind: "missing" | "displaced" | "deleted" | "reused" | "doubtful" };

type SharedKind = Exclude<RowFate["kind"], "missed">;

/** A row's `columns` before and after the mistake, and now. Null stands for no row. */
interface RowStates {
  readonly before: StoredRow;
  readonly after: StoredRow | null;
  readonly now: StoredRow | null;
}

function isSameRow(one: StoredRow, other: StoredRow): boolean {
  return one.every((value, at) => isSame(value, other[at]));
}

/** Whether the history has every write to a table's rows. */
function isTracked({ before }: UndoTable): boolean {
  return !isVirtual(before) && keyCollations(before).every((one) => KNOWN_COLLATIONS.includes(one));
}

export class Planner {
  readonly inputs: PlanInputs;
  readonly #fates = new Map<PastRow, RowFate>();
  /** Most rows share one of a few fates, which saves their memory. */
  readonly #shared = new Map<string, RowFate>();
  readonly #parents: ReadonlySet<PastRow | null>;
  /** The end of the history when the rows were last located, or null before that. */
  #position: number | null = null;
  #plan: UndoPlan | null = null;

  constructor(inputs: PlanInputs) {
    this.inputs = inputs;
    this.#parents = new Set(inputs.lost.references.map(({ parent }) => parent));
  }

  /**
   * Brings the plan up to date with the history, which is exact if no write has arrived since that
   * has caught up.
   *
   * @param rejected the rows that SQLite has rejected in an earlier attempt, with its messages
   * @throws BalsaError if a table has been altered since the preview, or the history has a gap
   */
  async plan(
    now: DatabaseState,
    rejected: ReadonlyMap<PastRow, string> = new Map(),
  ): Promise<UndoPlan> {
    const { history, lost, trustsIds } = this.inputs;
    const { gap, log } = history.source;
    if (gap !== null && !trustsIds) throw unknownWrites(gap.reason);
    const { end } = log;
    for (const table of lost.tables) {
      const { name, sql } = table.now;
      const lineage = history.lineage?.find(({ origin }) => origin === table.before.origin);
      const isUnchanged =
        gap !== null || (lineage?.sql === sql && isDeepStrictEqual(lineage, table.lineage));
      if (!isUnchanged || (await now.table(name))?.sql !== sql) throw justAltered(name);
      const rows = this.#rowsToLocate(table);
      if (rows.length > 0) this.#plan = null;
      await this.#locate(table, rows, now);
    }
    this.#position = end;
    const moved = await movedReferences(lost.references, now);
    if (this.#plan !== null && rejected.size === 0 && moved.size === 0) return this.#plan;
    const plan = new Plan(this.#fates);
    for (const [row, message] of rejected) plan.skip(row, { kind: "rejected", message });
    const [[isEnforced] = []] = await now.query("PRAGMA foreign_keys", []);
    plan.checkReferences(lost.references, moved, isEnforced === 1n);
    this.#plan = rejected.size === 0 && moved.size === 0 ? plan : null;
    return plan;
  }

  #rowsToLocate(table: UndoTable): PastRow[] {
    const { history } = this.inputs;
    if (this.#position === null || !history.isComplete || !isTracked(table))
      return [...table.rows.values()];
    const isWritten = history.writtenSince(table.before, this.#position);
    return isWritten === null ? [] : [...table.rows.values()].filter(({ key }) => isWritten(key));
  }

  async #locate(table: UndoTable, all: readonly PastRow[], state: DatabaseState): Promise<void> {
    for await (const { rows, columns, values } of pagesOf(all)) {
      const keys = rows.map(({ key }) => key);
      const histories = this.inputs.history.of(table.before, keys);
      const present = await state.find(table.now, keys, columns);
      const mistaken = rows[0]?.isDeleted === true ? [] : await table.read("after", rows);
      for (const [at, row] of rows.entries()) {
        const [before = [], after = null, now = null] = [values[at], mistaken[at], present[at]];
        this.#fates.set(
          row,
          this.#fateOf(row, { before, after, now }, histories[at] as RowHistory),
        );
      }
    }
  }

  #fateOf(row: PastRow, { before, after, now }: RowStates, history: RowHistory): RowFate {
    const { trustsIds } = this.inputs;
    const { table } = row;
    // A rebuild that the user vouches for may have inserted each row again.
    const successor = table.lineage?.isDoubtful === true ? null : history.successor;
    if (after === null) {
      const kind = this.#fateOfDeleted(row, before, now, history);
      const isInserted = row.isWanted && (kind === "missing" || kind === "displaced");
      if (!isInserted || trustsIds || history.missedBy === null) return this.#share(kind);
      return { kind: "missed", write: history.missedBy };
    }
    if (now === null) return this.#share("deleted");
    if (successor === "new") return this.#share("reused");
    const isIntact = isSameRow(before, now);
    if (successor === "replacement" && !trustsIds && this.#parents.has(row))
      return this.#share("doubtful");
    const isUnknown = (history.isRefilled || !isTracked(table)) && !isSameRow(before, after);
    if (isUnknown && !isIntact && !(trustsIds && isSameRow(after, now)))
      return this.#share("doubtful");
    const [columns, conflicts]: [ColumnId[], ConflictCause[]] = [[], []];
    for (const [at, column] of row.isWanted ? row.columns.entries() : []) {
      const [was = null, value = null] = [before[at], now[at]];
      if (isSame(was, after[at]) || isSame(was, value)) continue;
      const isAssigned = successor !== null || history.assigned.includes(column);
      if (isSame(value, after[at]) && !isAssigned) columns.push(column);
      else conflicts.push({ kind: "written", column, was, now: value });
    }
    if (columns.length > 0 && history.missedBy !== null && !trustsIds) {
      conflicts.push({ kind: "missed", write: history.missedBy });
      return { kind: "present", columns: [], conflicts };
    }
    if (conflicts.length > 0) return { kind: "present", columns, conflicts };
    return this.#share("present", columns);
  }

  #fateOfDeleted(
    row: PastRow,
    before: StoredRow,
    now: StoredRow | null,
    { restored, successor }: RowHistory,
  ): SharedKind {
    const { history, trustsIds } = this.inputs;
    const { table } = row;
    const { key, isKeyRowid } = table.now;
    // Nothing refers to such a rowid, and only the history shows whether a row has been restored.
    const mayMove = key.includes(ROWID) && isTracked(table) && history.isComplete;
    if (mayMove && restored !== null) return "present";
    // SQLite reuses rowids, but a later write that has deleted any other key has meant that key.
    const wasDeleted = restored !== null || (successor !== null && !isKeyRowid);
    if (now === null) return wasDeleted ? "deleted" : "missing";
    if (restored !== null && successor === null) return "present";
    if (!row.columns.every((id, at) => id === ROWID || isSame(now[at], before[at])))
      return mayMove ? "displaced" : "reused";
    // A new row can get both the key and, by its defaults, the values of a deleted one.
    const mayBeNew = isTracked(table) && (isKeyRowid || this.#parents.has(row));
    return mayBeNew && !trustsIds ? "doubtful" : "present";
  }

  #share(kind: SharedKind, columns: readonly ColumnId[] = []): RowFate {
    const id = columns.length === 0 ? kind : columns.map((one) => `\0${one}`).join("");
    const fate = this.#shared.get(id) ?? { kind, columns, conflicts: [] };
    this.#shared.set(id, fate);
    return fate;
  }
}

/** Returns the references to other columns than the key, whose values have left the parent. */
async function movedReferences(
  references: readonly Reference[],
  state: DatabaseState,
): Promise<Set<Reference>> {
  const moved = new Set<Reference>();
  const known = references.filter(({ parent }) => parent !== null);
  for (const group of groupsOf(known, ({ foreignKey }) => foreignKey).values()) {
    const { parent, parentColumns } = group[0] as Reference;
    const { now } = (parent as PastRow).table;
    if (`${parentColumns}` === `${now.key}`) continue;
    const values = group.map((reference) => reference.values);
    const keys = await state.find(now, values, now.key, parentColumns);
    for (const [at, reference] of group.entries())
      if (fingerprintOf(keys[at] ?? []) !== fingerprintOf(reference.parent?.key ?? []))
        moved.add(reference);
  }
  return moved;
}

class Plan implements UndoPlan {
  readonly writes = new Map<PastRow, readonly ColumnId[]>();
  readonly displaced = new Set<PastRow>();
  readonly conflicts: Conflict[] = [];
  readonly #fates: ReadonlyMap<PastRow, RowFate>;

  constructor(fates: ReadonlyMap<PastRow, RowFate>) {
    this.#fates = fates;
    for (const [row, fate] of fates) {
      if (!row.isWanted) continue;
      if (fate.kind === "present") {
        if (fate.columns.length > 0) this.writes.set(row, fate.columns);
        for (const cause of fate.conflicts) this.conflicts.push({ row, cause });
      } else if (fate.kind === "missing" || fate.kind === "displaced") {
        this.writes.set(row, row.columns);
        if (fate.kind === "displaced") this.displaced.add(row);
      } else
        this.conflicts.push({ row, cause: fate.kind === "missed" ? fate : { kind: fate.kind } });
    }
  }

  /** Skips a row's write, or only some columns of an update. @returns whether there was one */
  skip(row: PastRow, cause: ConflictCause, only?: readonly ColumnId[]): boolean {
    const planned = this.writes.get(row) ?? [];
    const isPartial = only !== undefined && !row.isDeleted;
    const kept = isPartial ? planned.filter((id) => !only.includes(id)) : [];
    if (kept.length === planned.length) return false;
    if (kept.length === 0) this.writes.delete(row);
    else this.writes.set(row, kept);
    this.conflicts.push({ row, cause });
    return true;
  }

  /** Skips each write whose parent will not be the row that it was, and so on for its children. */
  checkReferences(references: readonly Reference[], moved: Set<Reference>, isEnforced: boolean) {
    const byParent = groupsOf(references, ({ parent }) => parent);
    const written = groupsOf(this.conflicts, ({ row }) => row);
    const pending = [...references];
    for (const reference of pending) {
      const { foreignKey, parent, children } = reference;
      const orphans = isEnforced ? "missing" : null;
      const problem = parent === null ? orphans : this.#problemOf(parent, reference, moved);
      for (const child of children) {
        // Half of a composite key would reference some other row.
        const isPartial = written
          .get(child)
          ?.some(
            ({ cause }) => cause.kind === "written" && foreignKey.columns.includes(cause.column),
          );
        if (problem === null && isPartial !== true) continue;
        const cause = { kind: "parent", reference, problem: problem ?? "missing" } as const;
        if (!this.skip(child, cause, foreignKey.columns)) continue;
        for (const next of byParent.get(child) ?? []) pending.push(next);
      }
    }
  }

  #problemOf(parent: PastRow, reference: Reference, moved: Set<Reference>): ParentProblem | null {
    const { kind } = this.#fates.get(parent) as RowFate;
    const writes = this.writes.get(parent);
    if (kind === "missing" || kind === "displaced") {
      if (!parent.isWanted) return "notNamed";
      return writes === undefined ? "skipped" : null;
    }
    if (kind === "missed") return "skipped";
    if (kind !== "present") return kind === "deleted" ? "missing" : kind;
    const movesBack = writes?.some((id) => reference.parentColumns.includes(id)) === true;
    return moved.has(reference) && !movesBack ? "missing" : null;
  }
}
