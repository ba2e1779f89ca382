/** Writes rows with the values that they had, many in each statement. */

import { Real, SqlError, type Transaction } from "../../client/index.ts";
import { type ColumnId, ROWID } from "../../engine/shared/history/lineage.ts";
import { undoComment } from "../../engine/shared/history/row-log.ts";
import { quoteName } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { groupsOf } from "../../std/groups.ts";
import {
  chunksOf,
  columnSql,
  hasWords,
  inParallel,
  matchSql,
  type StoredRow,
  valuesSql,
} from "./database-state.ts";
import { type LostRows, type PastRow, pagesOf, type UndoTable } from "./lost-rows.ts";
import type { UndoPlan } from "./plan.ts";

/** The rows that one kind of statement writes. */
export interface WriteGroup {
  readonly table: UndoTable;
  readonly verb: "INSERT" | "UPDATE";
  readonly columns: readonly ColumnId[];
  readonly rows: readonly PastRow[];
  /** Whether the rows get new rowids. */
  readonly isDisplaced: boolean;
}

/** A row with the values of its group's columns, which its key follows in an update. */
interface BoundRow {
  readonly group: WriteGroup;
  readonly row: PastRow;
  readonly values: StoredRow;
}

/** SQLite's message for each row that it has rejected. */
export type Rejections = Map<PastRow, string>;

/** A rejected write is repeated while others succeed, since one may have freed its unique value. */
const PASSES_MAX = 10;
/** SQLite's limit on the columns of a subquery. A wider row gets a statement of its own. */
const COLUMNS_MAX = 2_000;

/** The client would bind a whole number as INTEGER. */
export function toParameter(value: Value): Value | Real {
  return typeof value === "number" ? new Real(value) : value;
}

/** Groups the writes by statement, with parents before their children. */
export function plannedGroups({ tables }: LostRows, { writes, displaced }: UndoPlan): WriteGroup[] {
  const byTable = groupsOf(writes.keys(), (row) => row.table);
  return tables.flatMap((table) => {
    const all = byTable.get(table) ?? [];
    // Displaced rows come last, so that they do not take the rowids of the others.
    const inserts = [false, true].map((isDisplaced): WriteGroup => {
      const rows = all.filter((row) => row.isDeleted && displaced.has(row) === isDisplaced);
      return { table, verb: "INSERT", columns: table.columns, rows, isDisplaced };
    });
    const changed = all.filter(({ isDeleted }) => !isDeleted);
    return [...inserts.filter(({ rows }) => rows.length > 0), ...updateGroups(changed, writes)];
  });
}

export function updateGroups(all: Iterable<PastRow>, writes: UndoPlan["writes"]): WriteGroup[] {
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

function widthOf({ verb, columns, table }: WriteGroup): number {
  return columns.length + (verb === "UPDATE" ? table.now.key.length : 0);
}

/** Returns a statement of the group's kind for one row of NULLs. */
export function sampleOf(group: WriteGroup) {
  return statementOf(group, [Array(widthOf(group)).fill(null)], "");
}

function statementOf(group: WriteGroup, rows: readonly StoredRow[], comment: string) {
  const { verb, columns, table } = group;
  const { now } = table;
  const isWide = widthOf(group) > COLUMNS_MAX;
  const { sql: source, args } = isWide ? { sql: "", args: [] } : valuesSql(rows);
  // A wide row's parameters are collected in the order of their use.
  const value = (at: number) => {
    if (!isWide) return `v.column${at + 1}`;
    const one = valuesSql([[rows[0]?.[at] ?? null]]);
    args.push(...one.args);
    return one.sql;
  };
  const name = `${quoteName(now.name)} AS t`;
  // The table's own clause could replace other rows, or end the transaction.
  const hasClause = hasWords(now, "on", "conflict");
  if (verb === "UPDATE") {
    const assignments = columns.map((id, at) => `${columnSql(now, id)} = ${value(at)}`);
    const match = matchSql(now, now.key, "t", (_, at) => value(columns.length + at));
    const update = `UPDATE ${comment} ${hasClause ? "OR ABORT " : ""}${name} SET ${assignments}`;
    return { sql: `${update} ${isWide ? "" : `FROM ${source} AS v`} WHERE ${match}`, args };
  }
  // A full-text index may refer to the implicit rowid, so a row keeps it if it is free. The others
  // come last, so that they do not take one of those.
  const rowid = now.isKeyRowid && !group.isDisplaced ? -1 : columns.indexOf(ROWID);
  const isTaken = () =>
    `EXISTS (SELECT 1 FROM ${name} WHERE ${columnSql(now, ROWID, "t")} = ${value(rowid)})`;
  const results = columns.map((_, at) =>
    at === rowid ? `iif(${isTaken()}, NULL, ${value(at)})` : value(at),
  );
  const into = `INTO ${quoteName(now.name)} (${columns.map((id) => columnSql(now, id))})`;
  const select = isWide
    ? `VALUES (${results})`
    : `SELECT ${results} FROM ${source} AS v WHERE 1${rowid < 0 ? "" : ` ORDER BY ${isTaken()}`}`;
  // Unlike OR ABORT, this does not override the conflict clauses in triggers.
  const clause = hasClause ? " ON CONFLICT DO NOTHING" : "";
  return { sql: `INSERT ${comment} ${into} ${select}${clause}`, args };
}

async function* chunksIn(group: WriteGroup): AsyncGenerator<BoundRow[]> {
  const isWide = widthOf(group) > COLUMNS_MAX;
  for await (const page of pagesOf(group.rows)) {
    const positions = group.columns.map((id) => page.columns.indexOf(id));
    const bound = page.rows.map((row, at): BoundRow => {
      const all = page.values[at] as StoredRow;
      if (group.verb === "INSERT") return { group, row, values: all };
      return { group, row, values: [...positions.map((one) => all[one] ?? null), ...row.key] };
    });
    yield* isWide ? bound.map((one) => [one]) : chunksOf(bound, ({ values }) => values);
  }
}

/** Writes groups of rows, and finds those that violate a constraint. */
export class RowWriter {
  hasWritten = false;
  /** Whether a statement has changed fewer rows than it was given. */
  hasMissed = false;
  readonly #tx: Transaction;
  readonly #undone: LogIndex | null;
  readonly #failures: (BoundRow & { readonly message: string })[] = [];

  /** @param undone the first write that the rows' values precede, or null for other values */
  constructor(tx: Transaction, undone: LogIndex | null) {
    this.#tx = tx;
    this.#undone = undone;
  }

  async write(groups: readonly WriteGroup[]): Promise<void> {
    for (const group of groups) {
      this.hasWritten = true;
      const rejected: BoundRow[][] = [];
      await inParallel(chunksIn(group), async (rows) => {
        if ((await this.#run(rows)) !== null) rejected.push(rows);
      });
      await this.#writeEach(rejected.flat());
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

  async #writeEach(all: readonly BoundRow[]): Promise<void> {
    for (const chunk of chunksOf(all, ({ values }) => values)) {
      const messages = await Promise.all(chunk.map((one) => this.#run([one])));
      for (const [at, one] of chunk.entries())
        if (messages[at] != null) this.#failures.push({ ...one, message: messages[at] });
    }
  }

  /** Returns the message of a violated constraint, or null. */
  async #run(rows: readonly BoundRow[]): Promise<string | null> {
    const { group } = rows[0] as BoundRow;
    const moved = group.isDisplaced ? rows.flatMap(({ row }) => row.key) : [];
    const comment = this.#undone === null ? "" : undoComment(this.#undone, moved);
    const { sql, args } = statementOf(
      group,
      rows.map(({ values }) => values),
      comment,
    );
    try {
      const { changes } = await this.#tx.prepare(sql).run(args.map(toParameter));
      this.hasMissed ||= Number(changes) !== rows.length;
      return null;
    } catch (error) {
      if (error instanceof SqlError && error.code.startsWith("SQLITE_CONSTRAINT"))
        return error.message;
      throw error;
    }
  }
}
