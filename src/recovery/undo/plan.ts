/**
 * Compares the lost rows with the present, and decides which values to write and which are
 * conflicts. It runs once for the preview, and again inside the repair's transaction.
 */

import type { StoredValue } from "../../engine/shared/sqlite/table-reader.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase, quoteName, tokenize, wordOf } from "../../model/tokenizer.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { groupsOf } from "../../std/groups.ts";
import {
  type ColumnId,
  columnSql,
  type DatabaseState,
  fingerprintOf,
  isSame,
  isVirtual,
  ROWID,
  type StoredRow,
  type TableSchema,
} from "./database-state.ts";
import { type LaterWrites, tablesDeletedBy, tablesInsertedBy } from "./later-writes.ts";
import type { LostRows, PastRow, Reference, UndoTable } from "./lost-rows.ts";
import type { Mistake } from "./mistake.ts";
import { readTriggers, type Trigger } from "./triggers.ts";

/** Why a row, or some of its values, cannot be restored. */
export type ConflictCause =
  | { readonly kind: "written"; readonly column: ColumnId; readonly now: StoredValue }
  | { readonly kind: "deleted" }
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
  readonly later: LaterWrites;
  /** Whether the mistake has inserted rows, which an undo does not delete. */
  readonly hasInserts: boolean;
  /** Whether to assume that a doubtful id still belongs to the same row. */
  readonly trustsIds: boolean;
  /** The triggers that must not fire, in lower case. */
  readonly withoutTriggers: readonly string[];
}

/** What has become of a row. If it is `present`, `values` has its `columns`. */
type RowFate =
  | { readonly kind: "present"; readonly values: StoredRow }
  | { readonly kind: "missing" | "displaced" | "deleted" | "reused" | "doubtful" };

/** The number of rows in the first and the largest page of the search for reused ids. */
const TAIL_ROWS = { first: 16, max: 2_000 };
const ROWID_MAX = 2n ** 63n - 1n;

/**
 * @param rejected the rows that SQLite has rejected in an earlier attempt, with its messages
 * @throws BalsaError if a table's definition has changed since the rows were read
 */
export async function makePlan(
  inputs: PlanInputs,
  now: DatabaseState,
  rejected: ReadonlyMap<PastRow, string> = new Map(),
): Promise<UndoPlan> {
  const planner = new Planner(inputs, now);
  for (const table of inputs.lost.tables) await planner.locate(table);
  planner.compareValues();
  for (const [row, message] of rejected) planner.skip(row, { kind: "rejected", message });
  await planner.checkReferences();
  return planner;
}

/** Returns the values of rows as they are now, or null for a row that does not exist. */
export async function readRows(
  now: DatabaseState,
  rows: Iterable<PastRow>,
): Promise<Map<PastRow, StoredRow | null>> {
  const values = new Map<PastRow, StoredRow | null>();
  for (const [columns, group] of groupsOf(rows, (row) => row.columns)) {
    const keys = group.map(({ key }) => key);
    const found = await now.find((group[0] as PastRow).table.now, keys, columns);
    for (const [at, row] of group.entries()) values.set(row, found[at] ?? null);
  }
  return values;
}

export function hasWords({ sql }: TableSchema, ...wanted: readonly string[]): boolean {
  const words = tokenize(sql).map((token) => wordOf(sql, token));
  return words.some((_, start) => wanted.every((word, at) => words[start + at] === word));
}

function isSameRow(one: StoredRow | null | undefined, other: StoredRow | null | undefined) {
  return one?.every((value, at) => isSame(value, other?.[at])) === true;
}

class Planner implements UndoPlan {
  readonly writes = new Map<PastRow, readonly ColumnId[]>();
  readonly displaced = new Set<PastRow>();
  readonly conflicts: Conflict[] = [];
  readonly #inputs: PlanInputs;
  readonly #now: DatabaseState;
  readonly #fates = new Map<PastRow, RowFate>();
  /** The triggers that exist now, or existed before the mistake. */
  #triggers: Trigger[] | null = null;

  constructor(inputs: PlanInputs, now: DatabaseState) {
    this.#inputs = inputs;
    this.#now = now;
  }

  /** Finds out what has become of each row of a table. */
  async locate(table: UndoTable): Promise<void> {
    const { later, lost, trustsIds } = this.#inputs;
    const { name, sql, isKeyRowid } = table.now;
    if ((await this.#now.table(name))?.sql !== sql)
      throw new OperatorError("REFUSED", `the table ${name} was just altered: repeat the command`);
    const doubtful = await this.#doubtfulRows(table);
    const parents = new Set(lost.references.map(({ parent }) => parent));
    const refilledAbove = await this.#refilledAbove(table);
    // Nothing refers to such a rowid, and only the log shows whether a row has been restored.
    const mayMove = table.now.key.includes(ROWID) && !isVirtual(table.now) && later.isComplete;
    const mayBeReused = new Map<LogIndex, boolean>();
    for (const [row, values] of await readRows(this.#now, table.rows.values())) {
      const restoredAt = row.after === null ? later.restoredAt(name, row.before) : null;
      if (restoredAt !== null && !mayBeReused.has(restoredAt))
        mayBeReused.set(restoredAt, await this.#mayReuseIds(table, restoredAt));
      const fateOf = (): RowFate["kind"] => {
        if (mayMove && restoredAt !== null) return "present";
        if (values === null)
          return row.after === null && restoredAt === null ? "missing" : "deleted";
        const { before, after, key } = row;
        if (after !== null) {
          const has = (state: StoredRow) => isSameRow(state, values);
          const isChanged = after.some((value, at) => !isSame(value, before[at]));
          const isRefilled =
            refilledAbove !== null && (!isKeyRowid || (key[0] as bigint) > refilledAbove);
          if (isRefilled && isChanged && !has(before) && !(trustsIds && has(after)))
            return "doubtful";
          return doubtful.has(row) ? "doubtful" : "present";
        }
        const isEqual = row.columns.every(
          (id, at) => id === ROWID || isSame(values[at], row.before[at]),
        );
        if (restoredAt !== null)
          return isEqual || !mayBeReused.get(restoredAt) ? "present" : "doubtful";
        if (!isEqual) return mayMove ? "displaced" : "reused";
        // A new row can get both the key and, by its defaults, the values of a deleted one.
        return (isKeyRowid || parents.has(row)) && !trustsIds ? "doubtful" : "present";
      };
      const kind = fateOf();
      this.#fates.set(row, kind === "present" ? { kind, values: values ?? [] } : { kind });
    }
  }

  /**
   * Returns the id above which the mistake may have replaced rows with others, as a script that
   * seeds a table does, or null if it cannot have. If the key is no rowid, any row may be new.
   */
  async #refilledAbove({ before, after, now }: UndoTable): Promise<bigint | null> {
    const { deletes, empties, inserts } = this.#inputs.later.ofMistake;
    const name = foldCase(now.name);
    if (after === null) return null;
    if (!inserts.has(name) && !(await this.#byTriggers(tablesInsertedBy)).includes(name))
      return null;
    const all = -(2n ** 64n);
    if (empties.has(name)) return all;
    if (hasWords(now, "autoincrement")) return null;
    if (!(await this.#mayLoseRows(name, (source) => deletes.has(source)))) return null;
    return now.isKeyRowid ? (this.#inputs.mistake.highestUntouched(before, after) ?? all) : all;
  }

  /** Returns the rows that survived the mistake, but whose keys may belong to other rows now. */
  async #doubtfulRows(table: UndoTable): Promise<Set<PastRow>> {
    const { mistake, later, trustsIds } = this.#inputs;
    const { after, now } = table;
    const rows = [...table.rows.values()].filter((row) => row.after !== null);
    if (after === null || trustsIds || rows.length === 0) return new Set();
    const mayReuse = await this.#mayReuseIds(table);
    const keys = rows.map(({ key }) => key);
    const shared = table.columns.filter((id) => after.columns.has(id));
    const where = (isDoubtful: (at: number) => boolean) =>
      new Set(rows.filter((_, at) => isDoubtful(at)));
    if (now.isKeyRowid) {
      const ids = keys.map(([id]) => id as bigint);
      const untouched = mayReuse
        ? await this.#highestUntouched(table, after.key[0] ?? ROWID, ids)
        : ROWID_MAX;
      return where((at) => (ids[at] as bigint) > untouched);
    }
    if (shared.includes(ROWID) && !later.mayHaveRebuilt(now.name)) {
      // A new row with an old key has another rowid, unless it has reused that too.
      const ids = (await mistake.after.find(after, keys, [ROWID])).map((row) => row?.[0] as bigint);
      const present = await this.#now.find(now, keys, [ROWID]);
      const untouched = mayReuse ? await this.#highestUntouched(table, ROWID, ids) : ROWID_MAX;
      return where((at) => present[at]?.[0] !== ids[at] || (ids[at] as bigint) > untouched);
    }
    if (!mayReuse) return new Set();
    // Without rowids, only equal values suggest that it is the same row.
    const columns = shared.filter((id) => id !== ROWID);
    const mistaken = await mistake.after.find(after, keys, columns);
    const present = await this.#now.find(now, keys, columns);
    return where((at) => !isSameRow(present[at], mistaken[at]));
  }

  /**
   * Returns the highest rowid, from the lowest of `ids` on, whose row has not changed since the
   * mistake. SQLite gives a new row the highest id plus one, so no id below that has been reused.
   */
  async #highestUntouched(table: UndoTable, rowid: ColumnId, ids: bigint[]): Promise<bigint> {
    const after = table.after as TableSchema;
    let lowest = ROWID_MAX;
    for (const id of ids) if (id < lowest) lowest = id;
    const columns = table.columns.filter((id) => after.columns.has(id));
    const expressions = [rowid, ...columns].map((id) => columnSql(after, id));
    const rest = `FROM ${quoteName(after.name)} WHERE ${expressions[0]} BETWEEN ? AND ?
      ORDER BY ${expressions[0]} DESC LIMIT ?`;
    let highest = ROWID_MAX;
    for (let size = TAIL_ROWS.first; highest >= lowest; size = Math.min(4 * size, TAIL_ROWS.max)) {
      const args = [lowest, highest, BigInt(size)];
      const page = await this.#inputs.mistake.after.select(expressions, rest, args);
      const keys = page.map((row) => row.slice(0, 1));
      const present = await this.#now.find(table.now, keys, columns, [rowid]);
      for (const [at, [id, ...values]] of page.entries())
        if (isSameRow(present[at], values)) return id as bigint;
      highest = ((page.at(-1)?.[0] as bigint | undefined) ?? lowest) - 1n;
    }
    return highest;
  }

  /** Whether new rows may have got the keys of rows that were deleted after a write. */
  async #mayReuseIds({ now }: UndoTable, after?: LogIndex): Promise<boolean> {
    const { later, trustsIds } = this.#inputs;
    if (trustsIds) return false;
    if (hasWords(now, "autoincrement") && !later.mayHaveRebuilt(now.name)) return false;
    return this.#mayLoseRows(now.name, (source) => later.mayHaveDeleted(source, after));
  }

  async #byTriggers(tablesOf: (sql: string) => string[]): Promise<string[]> {
    const states = [this.#now, this.#inputs.mistake.before];
    this.#triggers ??= (await Promise.all(states.map(readTriggers))).flat();
    return this.#triggers.flatMap(({ sql }) => tablesOf(sql));
  }

  /** Whether a table may have lost rows, if statements have deleted from some tables. */
  async #mayLoseRows(table: string, isDeletedFrom: (table: string) => boolean): Promise<boolean> {
    const triggerDeletes = await this.#byTriggers(tablesDeletedBy);
    // The loop also visits the tables that it adds.
    const sources = new Set([foldCase(table)]);
    for (const name of sources) {
      if (isDeletedFrom(name) || triggerDeletes.includes(name)) return true;
      const schema = await this.#now.table(name);
      if (schema !== null && hasWords(schema, "conflict", "replace")) return true;
      for (const { parent, cascades } of schema?.foreignKeys ?? [])
        if (cascades) sources.add(foldCase(parent));
    }
    return false;
  }

  compareValues(): void {
    for (const [row, fate] of this.#fates) {
      if (fate.kind === "present") this.#compare(row, fate.values);
      else if (!row.isWanted) continue;
      else if (fate.kind === "missing" || fate.kind === "displaced") {
        this.writes.set(row, row.columns);
        if (fate.kind === "displaced") this.displaced.add(row);
      } else this.conflicts.push({ row, cause: { kind: fate.kind } });
    }
  }

  #compare(row: PastRow, values: StoredRow): void {
    const { before, after, key, table } = row;
    if (after === null || !row.isWanted) return;
    const writes: ColumnId[] = [];
    for (const [at, column] of row.columns.entries()) {
      const [was, now] = [before[at] ?? null, values[at] ?? null];
      if (isSame(was, after[at]) || isSame(was, now)) continue;
      const restoredAt = this.#inputs.later.restoredAt(table.now.name, [column, was, ...key]);
      if (isSame(now, after[at]) && restoredAt === null) writes.push(column);
      else this.conflicts.push({ row, cause: { kind: "written", column, now } });
    }
    if (writes.length > 0)
      this.writes.set(row, writes.length === row.columns.length ? row.columns : writes);
  }

  /** Skips a row's write, or only some columns of an update. @returns whether there was one */
  skip(row: PastRow, cause: ConflictCause, only?: readonly ColumnId[]): boolean {
    const planned = this.writes.get(row) ?? [];
    const isPartial = only !== undefined && row.after !== null;
    const kept = isPartial ? planned.filter((id) => !only.includes(id)) : [];
    if (kept.length === planned.length) return false;
    if (kept.length === 0) this.writes.delete(row);
    else this.writes.set(row, kept);
    this.conflicts.push({ row, cause });
    return true;
  }

  /** Skips each write whose parent will not be the row that it was, and so on for its children. */
  async checkReferences(): Promise<void> {
    const { references } = this.#inputs.lost;
    const moved = await this.#movedReferences();
    const [[isEnforced] = []] = await this.#now.query("PRAGMA foreign_keys", []);
    const byParent = groupsOf(references, ({ parent }) => parent);
    const written = groupsOf(this.conflicts, ({ row }) => row);
    const pending = [...references];
    for (const reference of pending) {
      const { foreignKey, parent, children } = reference;
      const orphans = isEnforced === 1n ? "missing" : null;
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

  /** Returns the references to other columns than the key, whose values have left the parent. */
  async #movedReferences(): Promise<Set<Reference>> {
    const moved = new Set<Reference>();
    const known = this.#inputs.lost.references.filter(({ parent }) => parent !== null);
    for (const group of groupsOf(known, ({ foreignKey }) => foreignKey).values()) {
      const { parent, parentColumns } = group[0] as Reference;
      const { now } = (parent as PastRow).table;
      if (`${parentColumns}` === `${now.key}`) continue;
      const values = group.map((reference) => reference.values);
      const keys = await this.#now.find(now, values, now.key, parentColumns);
      for (const [at, reference] of group.entries())
        if (fingerprintOf(keys[at] ?? []) !== fingerprintOf(reference.parent?.key ?? []))
          moved.add(reference);
    }
    return moved;
  }

  #problemOf(parent: PastRow, reference: Reference, moved: Set<Reference>): ParentProblem | null {
    const { kind } = this.#fates.get(parent) as RowFate;
    const writes = this.writes.get(parent);
    if (kind === "missing" || kind === "displaced") {
      if (!parent.isWanted) return "notNamed";
      return writes === undefined ? "skipped" : null;
    }
    if (kind !== "present") return kind === "deleted" ? "missing" : kind;
    const movesBack = writes?.some((id) => reference.parentColumns.includes(id)) === true;
    return moved.has(reference) && !movesBack ? "missing" : null;
  }
}
