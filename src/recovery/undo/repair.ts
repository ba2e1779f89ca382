/** Writes a plan in one transaction, and checks that the values have arrived as they were. */

import { type Database, Real, SqlError, type Transaction } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import { groupsOf } from "../../std/groups.ts";
import {
  type ColumnId,
  chunksOf,
  columnSql,
  DatabaseState,
  inParallel,
  isLimit,
  isSame,
  matchSql,
  ROWID,
  type StoredRow,
  valuesSql,
} from "./database-state.ts";
import { undoComment } from "./later-writes.ts";
import { type PastRow, refusal, tooLarge, type UndoTable } from "./lost-rows.ts";
import { hasWords, makePlan, type PlanInputs, readRows, type UndoPlan } from "./plan.ts";
import { type ChangedValue, type SideEffect, SideEffects } from "./side-effects.ts";
import { dropTriggers, readTriggers, type Trigger } from "./triggers.ts";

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

/** The rows that one kind of statement writes. */
interface WriteGroup {
  readonly table: UndoTable;
  readonly verb: "INSERT" | "UPDATE";
  readonly columns: readonly ColumnId[];
  readonly rows: readonly PastRow[];
  /** Whether the rows get new rowids. */
  readonly isDisplaced: boolean;
}

type Failure = { readonly group: WriteGroup; readonly row: PastRow; readonly message: string };
type Writes = ReadonlyMap<PastRow, readonly ColumnId[]>;
/** SQLite's message for each row that it has rejected. */
type Rejections = Map<PastRow, string>;

/** Each further attempt leaves out the rows that SQLite has rejected, and their children. */
const ATTEMPTS_MAX = 10;
/** A rejected write is repeated while others succeed, since one may have freed its unique value. */
const PASSES_MAX = 10;
/** Setting a value back can fire triggers that change others. */
const SET_BACKS_MAX = 3;

/** Reads the database in the cluster, whose `integers` must be "bigint". */
export function stateIn(source: Database | Transaction): DatabaseState {
  return new DatabaseState(async (sql, args) => {
    const rows = await source.prepare(sql).raw().all(args.map(toParameter));
    return rows as Value[][];
  });
}

/** The client would bind a whole number as INTEGER. */
function toParameter(value: Value): Value | Real {
  return typeof value === "number" ? new Real(value) : value;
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
 * Plans the repair again while it holds the database's lock, and writes it.
 * @throws BalsaError if it cannot be exact or is too large, or the error of the transaction
 */
export async function repair(
  db: Database,
  inputs: PlanInputs,
  { skipConflicts, prefer }: RepairOptions,
): Promise<RepairOutcome> {
  const rejected: Rejections = new Map();
  const attempt = async (tx: Transaction): Promise<RepairOutcome> => {
    const plan = await makePlan(inputs, stateIn(tx), rejected);
    if (plan.writes.size === 0 || (plan.conflicts.length > 0 && skipConflicts !== true))
      throw new Rollback({ kind: "unchanged", plan });
    await tx.prepare("PRAGMA defer_foreign_keys = ON").run();
    const stopIfAny = (rejections: Rejections) => {
      for (const [row, message] of rejections) rejected.set(row, message);
      if (rejections.size > 0) throw new Rollback(null);
    };
    const createTriggers = await dropTriggers(tx, inputs.withoutTriggers);
    const triggers = await triggersOf(stateIn(tx), inputs, plan);
    const sideEffects = new SideEffects(tx, stateIn(tx), inputs, plan, triggers);
    await sideEffects.start();
    const { rejections, writes } = await writePlan(tx, inputs, plan, triggers.length > 0);
    stopIfAny(rejections);
    let effects = await sideEffects.read(writes);
    for (const row of plan.displaced) writes.delete(row);
    for (const one of effects)
      if (one.kind === "repeated" || (one.kind === "conflict" && prefer === "current"))
        writes.set(one.row, [...(writes.get(one.row) ?? []), one.column]);
    const { differences, missing } = await verify(tx, writes);
    const ignored = "a trigger or an ON CONFLICT clause rejects the row";
    stopIfAny(new Map(missing.map((row) => [row, ignored])));
    const changes = await setBack(tx, writes, differences);
    // Setting values back fires triggers too.
    if (differences.length > 0) effects = await sideEffects.read(writes);
    for (const one of effects)
      if (one.kind === "reported") changes.push({ ...one, isSetBack: false });
    effects = effects.filter(({ kind }) => kind !== "reported");
    if (effects.length > 0 && prefer !== "trigger")
      throw new Rollback({ kind: "blocked", plan, effects, triggers });
    await sideEffects.stop();
    await createTriggers();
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

/**
 * Inserts parents first, because their children's triggers may read them. It then updates children
 * first, and leaves out each value that a trigger has changed by then, such as a parent's counter.
 */
async function writePlan(
  tx: Transaction,
  inputs: PlanInputs,
  plan: UndoPlan,
  hasTriggers: boolean,
) {
  const writes = new Map(plan.writes);
  const groups = plannedGroups(inputs, plan);
  const writer = new RowWriter(tx);
  await writer.write(groups.filter(({ verb }) => verb === "INSERT"));
  const updates = groups.filter(({ verb }) => verb === "UPDATE").reverse();
  for (const ofTable of groupsOf(updates, ({ table }) => table).values()) {
    const rows = ofTable.flatMap((group) => group.rows);
    const present = hasTriggers && writer.hasWritten ? await readRows(stateIn(tx), rows) : [];
    for (const [row, values] of present) {
      const isUntouched = (at: number) => values === null || isSame(values[at], row.after?.[at]);
      writes.set(row, writes.get(row)?.filter((id) => isUntouched(row.columns.indexOf(id))) ?? []);
    }
    await writer.write(updateGroups(rows, writes));
  }
  return { rejections: await writer.retry(), writes };
}

/** Groups the writes by statement, with parents before their children. */
function plannedGroups({ lost }: PlanInputs, { writes, displaced }: UndoPlan): WriteGroup[] {
  const byTable = groupsOf(writes.keys(), (row) => row.table);
  return lost.tables.flatMap((table) => {
    const all = byTable.get(table) ?? [];
    // Displaced rows come last, so that they do not take the rowids of the others.
    const inserts = [false, true].map((isDisplaced): WriteGroup => {
      const rows = all.filter((row) => row.after === null && displaced.has(row) === isDisplaced);
      return { table, verb: "INSERT", columns: table.columns, rows, isDisplaced };
    });
    const changed = all.filter(({ after }) => after !== null);
    return [...inserts.filter(({ rows }) => rows.length > 0), ...updateGroups(changed, writes)];
  });
}

function updateGroups(all: Iterable<PastRow>, writes: Writes): WriteGroup[] {
  return [...groupsOf(all, (row) => row.table)].flatMap(([table, ofTable]) =>
    [...groupsOf(ofTable, (row) => writes.get(row)?.join("\0")).values()].flatMap(
      (rows): WriteGroup[] => {
        const columns = writes.get(rows[0] as PastRow) ?? [];
        return columns.length === 0
          ? []
          : [{ table, verb: "UPDATE", columns, rows, isDisplaced: false }];
      },
    ),
  );
}

/** Returns the values that a statement binds for a row. */
function valuesOf({ verb, columns }: WriteGroup, row: PastRow): StoredRow {
  if (verb === "INSERT") return row.before;
  return [...columns.map((id) => row.before[row.columns.indexOf(id)] ?? null), ...row.key];
}

function statementOf(group: WriteGroup, rows: readonly PastRow[]) {
  const { verb, columns, table } = group;
  const { now } = table;
  const { sql: source, args } = valuesSql(rows.map((row) => valuesOf(group, row)));
  const value = (at: number) => `v.column${at + 1}`;
  const name = `${quoteName(now.name)} AS t`;
  // The table's own clause could replace other rows, or end the transaction.
  const hasClause = hasWords(now, "on", "conflict");
  if (verb === "UPDATE") {
    const assignments = columns.map((id, at) => `${columnSql(now, id)} = ${value(at)}`);
    const match = matchSql(now, now.key, "t", (_, at) => value(columns.length + at));
    const comment = undoComment(columns.length + now.key.length, now.key.length);
    const update = `${comment} UPDATE ${hasClause ? "OR ABORT " : ""}${name}`;
    return { sql: `${update} SET ${assignments} FROM ${source} AS v WHERE ${match}`, args };
  }
  // A full-text index may refer to the implicit rowid, so a row keeps it if it is free. The others
  // come last, so that they do not take one of those.
  const rowid = now.isKeyRowid && !group.isDisplaced ? -1 : columns.indexOf(ROWID);
  const isTaken = `EXISTS (SELECT 1 FROM ${name} WHERE ${columnSql(now, ROWID, "t")} = ${value(rowid)})`;
  const results = columns.map((_, at) =>
    at === rowid ? `iif(${isTaken}, NULL, ${value(at)})` : value(at),
  );
  const into = `INSERT INTO ${quoteName(now.name)} (${columns.map((id) => columnSql(now, id))})`;
  const select = `SELECT ${results} FROM ${source} AS v WHERE 1${rowid < 0 ? "" : ` ORDER BY ${isTaken}`}`;
  // Unlike OR ABORT, this does not override the conflict clauses in triggers.
  const clause = hasClause ? " ON CONFLICT DO NOTHING" : "";
  return { sql: `${undoComment(columns.length, 0)} ${into} ${select}${clause}`, args };
}

/** Returns the triggers that a plan can fire, including those that other triggers fire. */
export async function triggersOf(
  now: DatabaseState,
  inputs: PlanInputs,
  plan: UndoPlan,
): Promise<Trigger[]> {
  const names = new Set<string>();
  for (const group of plannedGroups(inputs, plan)) {
    const { sql, args } = statementOf(group, group.rows.slice(0, 1));
    for (const [, opcode, , , , comment] of await now.query(`EXPLAIN ${sql}`, args)) {
      const name = opcode === "Init" ? /^-- TRIGGER (.*)$/s.exec(`${comment}`)?.[1] : undefined;
      if (name !== undefined && !inputs.withoutTriggers.includes(foldCase(name))) names.add(name);
    }
  }
  return (await readTriggers(now)).filter(({ name }) => names.has(name));
}

/** Writes many rows per statement, and finds those that violate a constraint. */
class RowWriter {
  hasWritten = false;
  readonly #tx: Transaction;
  readonly #failures: Failure[] = [];

  constructor(tx: Transaction) {
    this.#tx = tx;
  }

  async write(groups: readonly WriteGroup[]): Promise<void> {
    for (const group of groups) {
      this.hasWritten = true;
      const rejected: PastRow[][] = [];
      const chunks = chunksOf(group.rows, (row) => valuesOf(group, row));
      await inParallel(chunks, async (rows) => {
        if ((await this.#run(group, rows)) !== null) rejected.push(rows);
      });
      await this.#writeEach(rejected.flat().map((row) => ({ group, row })));
    }
  }

  /** Repeats the rejected writes while any succeeds, and returns the rest. */
  async retry(): Promise<Rejections> {
    for (let pass = 1, count = 0; pass < PASSES_MAX && this.#failures.length !== count; pass += 1) {
      count = this.#failures.length;
      // The reverse order undoes a shift of unique values, such as `position + 1`.
      await this.#writeEach(this.#failures.splice(0).reverse());
    }
    return new Map(this.#failures.map(({ row, message }) => [row, message]));
  }

  async #writeEach(all: readonly Omit<Failure, "message">[]): Promise<void> {
    for (const chunk of chunksOf(all, ({ row }) => row.before)) {
      const messages = await Promise.all(chunk.map(({ group, row }) => this.#run(group, [row])));
      for (const [at, one] of chunk.entries())
        if (messages[at] != null) this.#failures.push({ ...one, message: messages[at] });
    }
  }

  /** Returns the message of a violated constraint, or null. */
  async #run(group: WriteGroup, rows: readonly PastRow[]): Promise<string | null> {
    const { sql, args } = statementOf(group, rows);
    try {
      await this.#tx.prepare(sql).run(args.map(toParameter));
      return null;
    } catch (error) {
      if (error instanceof SqlError && error.code.startsWith("SQLITE_CONSTRAINT"))
        return error.message;
      throw error;
    }
  }
}

/** Reads the restored values back, and returns those that are not what they were. */
async function verify(tx: Transaction, expected: Writes) {
  const [differences, missing]: [ChangedValue[], PastRow[]] = [[], []];
  for (const [row, values] of await readRows(stateIn(tx), expected.keys())) {
    if (values === null) missing.push(row);
    for (const [at, value] of values?.entries() ?? []) {
      const column = row.columns[at] as ColumnId;
      if (column === ROWID || isSame(value, row.before[at])) continue;
      if (expected.get(row)?.includes(column)) differences.push({ row, column, value });
    }
  }
  return { differences, missing };
}

/**
 * Writes the values that triggers have changed again, as long as that leaves fewer of them. A
 * restored counter, for example, already includes the rows whose triggers have just raised it.
 *
 * @throws BalsaError if it was a column's new type that has changed a value
 */
async function setBack(
  tx: Transaction,
  expected: Writes,
  found: readonly ChangedValue[],
): Promise<TriggerChange[]> {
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
    await new RowWriter(tx).write(updateGroups(writes.keys(), writes));
    ({ differences } = await verify(tx, expected));
    if (round > 0 && differences.length >= length) break;
  }
  for (const difference of differences) {
    const { before, now } = difference.row.table;
    const [was, is] = [before, now].map(({ columns }) => columns.get(difference.column));
    note({ ...difference, isSetBack: false });
    if (foldCase(was?.type ?? "") === foldCase(is?.type ?? "")) continue;
    const why = `the type ${is?.type} of its column ${is?.name} would convert the values`;
    throw refusal(now.name, `${why}. Give it the type that it had: ${was?.type || "none"}`);
  }
  return [...changes.values()].flatMap((ofRow) => [...ofRow.values()]);
}
