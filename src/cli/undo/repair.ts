/** Writes a plan in one transaction, and checks that the values have arrived as they were. */

import { type Database, Real, SqlError, type Transaction } from "../../client/index.ts";
import type { StoredValue } from "../../engine/shared/sqlite/table-reader.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import { CliError, EXIT } from "../result.ts";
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
import { groupsOf, hasWords, makePlan, type Plan, type PlanInputs, readRows } from "./plan.ts";

/** A restored value that a trigger has changed. */
export interface TriggerChange {
  readonly row: PastRow;
  readonly column: ColumnId;
  /** The trigger's value. */
  readonly value: StoredValue;
  /** Whether the earlier value was written again, and has stayed. */
  readonly isSetBack: boolean;
}

export type RepairOutcome =
  | { readonly kind: "committed"; readonly plan: Plan; readonly changes: readonly TriggerChange[] }
  /** Nothing was changed, because of conflicts or because there was nothing to write. */
  | { readonly kind: "unchanged"; readonly plan: Plan };

/** The rows that one kind of statement writes. */
interface WriteGroup {
  readonly table: UndoTable;
  readonly verb: "INSERT" | "UPDATE";
  readonly columns: readonly ColumnId[];
  readonly rows: readonly PastRow[];
}

type Difference = Omit<TriggerChange, "isSetBack">;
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
 * @throws CliError if it cannot be exact or is too large, or the error of the transaction
 */
export async function repair(
  db: Database,
  inputs: PlanInputs,
  skipsConflicts: boolean,
): Promise<RepairOutcome> {
  const rejected: Rejections = new Map();
  const attempt = async (tx: Transaction): Promise<RepairOutcome> => {
    const plan = await makePlan(inputs, stateIn(tx), rejected);
    if (plan.writes.size === 0 || (plan.conflicts.length > 0 && !skipsConflicts))
      throw new Rollback({ kind: "unchanged", plan });
    await tx.prepare("PRAGMA defer_foreign_keys = ON").run();
    const stopIfAny = (rejections: Rejections) => {
      for (const [row, message] of rejections) rejected.set(row, message);
      if (rejections.size > 0) throw new Rollback(null);
    };
    stopIfAny(await writeAll(tx, writeGroups(inputs, plan.writes)));
    const { differences, missing } = await verify(tx, plan);
    stopIfAny(new Map(missing.map((row) => [row, "a trigger ignores or deletes the row"])));
    return { kind: "committed", plan, changes: await setBack(tx, inputs, plan, differences) };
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
  throw new CliError(EXIT.failed, `nothing was changed, because rows keep failing: ${message}`);
}

/**
 * Orders the writes. Parents are inserted first, because their children's triggers may read them.
 * Updates come last, so that they overwrite the counters that the inserts have raised.
 */
function writeGroups({ lost }: PlanInputs, writes: Writes, mayInsert = true): WriteGroup[] {
  const verbOf = (row: PastRow) => (mayInsert && row.after === null ? "INSERT" : "UPDATE");
  const byTable = groupsOf(writes.keys(), (row) => row.table);
  const groups = lost.tables.flatMap((table) => {
    const kindOf = (row: PastRow) =>
      verbOf(row) === "INSERT" ? null : writes.get(row)?.join("\0");
    return [...groupsOf(byTable.get(table) ?? [], kindOf).values()].map((rows): WriteGroup => {
      const first = rows[0] as PastRow;
      return { table, verb: verbOf(first), columns: writes.get(first) ?? [], rows };
    });
  });
  return groups.sort((one, other) => one.verb.localeCompare(other.verb));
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
  // This overrides the table's ON CONFLICT REPLACE, but also the conflict clauses in its triggers.
  const start = hasWords(now, "on", "conflict") ? `${verb} OR ABORT` : verb;
  if (verb === "UPDATE") {
    const assignments = columns.map((id, at) => `${columnSql(now, id)} = ${value(at)}`);
    const match = matchSql(now, now.key, "t", (_, at) => value(columns.length + at));
    return { sql: `${start} ${name} SET ${assignments} FROM ${source} AS v WHERE ${match}`, args };
  }
  const isFree = (ids: readonly ColumnId[]) =>
    `NOT EXISTS (SELECT 1 FROM ${name} WHERE ${matchSql(now, ids, "t", (id) => value(columns.indexOf(id)))})`;
  // A full-text index may refer to the implicit rowid, so the row keeps it if possible.
  const results = columns.map((id, at) =>
    id === ROWID && !now.isKeyRowid ? `iif(${isFree([id])}, ${value(at)}, NULL)` : value(at),
  );
  const into = `INTO ${quoteName(now.name)} (${columns.map((id) => columnSql(now, id))})`;
  // The key was free, so a row that has it now comes from a trigger, and gets the values later.
  const select = `SELECT ${results} FROM ${source} AS v WHERE ${isFree(now.key)}`;
  return { sql: `${undoComment(columns.length)} ${start} ${into} ${select}`, args };
}

/** Returns the triggers that a plan can fire, including those that other triggers fire. */
export async function triggersOf(
  now: DatabaseState,
  inputs: PlanInputs,
  plan: Plan,
): Promise<{ name: string; sql: string }[]> {
  const names = new Set<string>();
  for (const group of writeGroups(inputs, plan.writes)) {
    const { sql, args } = statementOf(group, group.rows.slice(0, 1));
    for (const [, opcode, , , , comment] of await now.query(`EXPLAIN ${sql}`, args)) {
      const name = opcode === "Init" ? /^-- TRIGGER (.*)$/s.exec(`${comment}`)?.[1] : undefined;
      if (name !== undefined) names.add(name);
    }
  }
  const text = "SELECT name, sql FROM sqlite_schema WHERE type = 'trigger' ORDER BY name";
  const triggers = (await now.query(text, [])) as [name: string, sql: string][];
  return triggers.flatMap(([name, sql]) => (names.has(name) ? [{ name, sql }] : []));
}

async function writeAll(tx: Transaction, groups: readonly WriteGroup[]): Promise<Rejections> {
  /** Returns the message of a violated constraint, or null. */
  const write = (group: WriteGroup, rows: readonly PastRow[]): Promise<string | null> => {
    const { sql, args } = statementOf(group, rows);
    const rejectionOf = (error: unknown) => {
      if (error instanceof SqlError && error.code.startsWith("SQLITE_CONSTRAINT"))
        return error.message;
      throw error;
    };
    const done = tx.prepare(sql).run(args.map(toParameter));
    return done.then(() => null, rejectionOf);
  };
  type Failure = { readonly group: WriteGroup; readonly row: PastRow; readonly message: string };
  const writeEach = async (all: readonly Omit<Failure, "message">[]): Promise<Failure[]> => {
    const failures: Failure[] = [];
    for (const chunk of chunksOf(all, ({ row }) => row.before)) {
      const messages = await Promise.all(chunk.map(({ group, row }) => write(group, [row])));
      for (const [at, one] of chunk.entries())
        if (messages[at] != null) failures.push({ ...one, message: messages[at] });
    }
    return failures;
  };
  let failures: Failure[] = [];
  for (const group of groups) {
    const rejected: PastRow[][] = [];
    const chunks = chunksOf(group.rows, (row) => valuesOf(group, row));
    await inParallel(chunks, async (rows) => {
      if ((await write(group, rows)) !== null) rejected.push(rows);
    });
    failures = failures.concat(await writeEach(rejected.flat().map((row) => ({ group, row }))));
  }
  for (let pass = 1, count = 0; pass < PASSES_MAX && failures.length !== count; pass += 1) {
    count = failures.length;
    // The reverse order undoes a shift of unique values, such as `position + 1`.
    failures = await writeEach(failures.reverse());
  }
  return new Map(failures.map(({ row, message }) => [row, message]));
}

/** Reads the restored values back, and returns those that are not what they were. */
async function verify(tx: Transaction, { writes, restored }: Plan) {
  const [differences, missing]: [Difference[], PastRow[]] = [[], []];
  const rows = new Set([...writes.keys(), ...restored.keys()]);
  for (const [row, values] of await readRows(stateIn(tx), rows)) {
    if (values === null && writes.has(row)) missing.push(row);
    for (const [at, value] of values?.entries() ?? []) {
      const column = row.columns[at] as ColumnId;
      if (column === ROWID || isSame(value, row.before[at])) continue;
      if (writes.get(row)?.includes(column) || restored.get(row)?.includes(column))
        differences.push({ row, column, value });
    }
  }
  return { differences, missing };
}

/**
 * Writes each value that a trigger has changed once more, because a restored counter already
 * includes the rows whose triggers have just raised it.
 *
 * @throws CliError if it was a column's new type that has changed a value
 */
async function setBack(
  tx: Transaction,
  inputs: PlanInputs,
  plan: Plan,
  found: readonly Difference[],
): Promise<TriggerChange[]> {
  const changes = new Map<PastRow, Map<ColumnId, TriggerChange>>();
  const note = (change: TriggerChange) =>
    changes.set(change.row, (changes.get(change.row) ?? new Map()).set(change.column, change));
  let differences = found;
  for (let round = 0; round < SET_BACKS_MAX; round += 1) {
    const writes = new Map<PastRow, ColumnId[]>();
    for (const difference of differences) {
      const { row, column } = difference;
      if (changes.get(row)?.has(column) === true) continue;
      note({ ...difference, isSetBack: true });
      writes.set(row, [...(writes.get(row) ?? []), column]);
    }
    if (writes.size === 0) break;
    await writeAll(tx, writeGroups(inputs, writes, false));
    ({ differences } = await verify(tx, plan));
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
