/** Finds what a mistake has changed, by comparing the database before it with the one after it. */

import {
  ABSENT,
  type AbsentRows,
  type AbsentTable,
} from "../../engine/shared/history/absent-rows.ts";
import {
  type ColumnId,
  isVirtual,
  type Layout,
  type Lineage,
  ROWID,
  readLayout,
} from "../../engine/shared/history/lineage.ts";
import type { TrackedTable } from "../../engine/shared/history/write-tracker.ts";
import { openDatabaseFile } from "../../engine/shared/sqlite/database-file.ts";
import { FILE_TABLES } from "../../engine/shared/sqlite/own-tables.ts";
import { openConnection } from "../../engine/shared/sqlite/page-checksums.ts";
import { moduleOf, type StoredValue } from "../../engine/shared/sqlite/table-reader.ts";
import type { Extension } from "../../model/extension.ts";
import { foldCase, isOperator, quoteName, tokenize } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import { groupsOf } from "../../std/groups.ts";
import {
  columnSql,
  contentOf,
  DatabaseState,
  keyCollations,
  matchSql,
  type RunQuery,
  type StoredRow,
  storedColumns,
  type TableColumn,
  type TableSchema,
} from "./database-state.ts";

/** What a mistake has done to one table. */
export interface TableChange {
  readonly before: TableSchema;
  /** Null if the mistake has dropped the table. */
  readonly after: TableSchema | null;
  readonly deleted: number;
  readonly changed: number;
  readonly inserted: number;
  /** The columns that differ in any row, including those that the mistake has dropped. */
  readonly columns: readonly ColumnId[];
  /** Why the table's rows cannot be restored, or null if they can. If set, the counts are 0. */
  readonly obstacle: string | null;
}

type File = ReturnType<typeof openDatabaseFile>;

const NO_ROWS = { deleted: 0, changed: 0, inserted: 0, columns: [], obstacle: null };

/** The widest table needs two queries, because SQLite limits the aggregates in one. */
const COUNTED_MAX = 1_000;

/** SQLite's limit on the columns of a table, which the rowid can exceed. */
const COLUMNS_MAX = 2_000;

const TABLES = `SELECT name, type FROM pragma_table_list
  WHERE schema = 'main' AND type <> 'view' AND name NOT GLOB 'sqlite_*' ORDER BY name`;

type ListedTable = [name: string, type: "table" | "virtual" | "shadow"];

/** Describes the tables of the database before a mistake, for the replay that follows them. */
export async function readTables(
  path: string,
  extensions: readonly Extension[],
): Promise<{ tables: TrackedTable[]; layout: Layout }> {
  const file = openDatabaseFile(path, { extensions });
  try {
    const [state, tables] = [stateOf(file, null), [] as TrackedTable[]];
    for (const [name, type] of (await state.query(TABLES, [])) as ListedTable[]) {
      const table =
        type === "shadow" || FILE_TABLES.includes(name) ? null : await state.table(name);
      if (table !== null)
        tables.push({ name: foldCase(name), key: table.key, collations: keyCollations(table) });
    }
    return { tables, layout: readLayout(file) };
  } finally {
    file.close();
  }
}

export class Mistake {
  readonly before: DatabaseState;
  readonly after: DatabaseState;
  /** The earlier file, to which the later one is attached as `later`. */
  readonly #both: File;
  readonly #later: File;
  /** The indexes that have passed their check, which is too slow to repeat under the lock. */
  readonly #matching = new Set<string>();
  readonly #lostRowids = new Map<string, StoredRow[]>();

  /** @param lineage as of the end of the mistake */
  constructor(
    paths: { before: string; after: string },
    lineage: Lineage | null,
    extensions: readonly Extension[],
  ) {
    this.#both = openDatabaseFile(paths.before, { extensions });
    this.#later = openDatabaseFile(paths.after, { extensions });
    this.#both.prepare("ATTACH ? AS later").run(paths.after);
    this.before = stateOf(this.#both, null);
    this.after = stateOf(this.#later, lineage);
  }

  close(): void {
    this.#both.close();
    this.#later.close();
  }

  /** Compares all tables, and returns those that differ. */
  async changes(onTable: (done: number, total: number) => Promise<void>): Promise<TableChange[]> {
    const tables = (await this.before.query(TABLES, [])) as ListedTable[];
    const changes: TableChange[] = [];
    for (const [at, [name, type]] of tables.entries()) {
      await onTable(at, tables.length);
      if (type === "shadow" || FILE_TABLES.includes(name)) continue;
      // A virtual table may be slow to scan, or show the rows of other tables.
      const storage = tables.filter(
        (other) => other[1] === "shadow" && other[0].replace(/_[^_]*$/, "") === name,
      );
      const stored = type === "table" ? null : await Promise.all(storage.map(this.#compare));
      if (stored?.every((one) => one === null) === true) continue;
      const change = await this.#compare([name]);
      if (change !== null) changes.push(change);
    }
    return changes;
  }

  /** Returns null if the table has not changed. */
  readonly #compare = async ([name = ""]: readonly string[]): Promise<TableChange | null> => {
    const before = await this.before.table(name);
    if (before === null) return null;
    const after = await this.after.successorOf(before);
    const refused = (obstacle: string) => ({ before, after, ...NO_ROWS, obstacle });
    if (contentOf(before.sql) !== null)
      return refused("it is a full-text index that does not store its text");
    if (before.key.length === 0 || (after !== null && `${after.key}` !== `${before.key}`)) {
      const why = before.key.length === 0 ? "it has no key" : "its primary key was changed";
      return this.#differs(before, after, () => "1") ? refused(why) : null;
    }
    const hasNull = (table: TableSchema) =>
      before.key.map((id) => `${columnSql(table, id)} IS NULL`).join(" OR ");
    if (!before.isKeyRowid && this.#differs(before, after, hasNull))
      return refused("some of the changed rows have NULL in their primary key");
    const count = (schema: string, table: TableSchema) =>
      Number(this.#get(`SELECT count(*) FROM ${schema}.${quoteName(table.name)}`)[0]);
    if (after === null) return { before, after, ...NO_ROWS, deleted: count("main", before) };
    const { from, isDeleted, comparisons } = joinSql(before, after);
    const flags = [...comparisons.values()].map((one) => `total(NOT ${isDeleted} AND ${one})`);
    const [deleted = 0, changed = 0, ...counts] = this.#get(
      `SELECT ${[`total(${isDeleted})`, `total(NOT ${isDeleted})`, ...flags.splice(0, COUNTED_MAX)]} ${from}`,
    ).map(Number);
    if (flags.length > 0) counts.push(...this.#get(`SELECT ${flags} ${from}`).map(Number));
    const inserted = count("later", after) - count("main", before) + deleted;
    const columns = [...comparisons.keys()].filter((_, at) => counts[at] !== 0);
    if (deleted + changed + inserted === 0) return null;
    return { before, after, deleted, changed, inserted, columns, obstacle: null };
  };

  /** Whether the rows that meet a condition differ, without matching them by a key. */
  #differs(
    before: TableSchema,
    after: TableSchema | null,
    condition: (table: TableSchema) => string,
  ): boolean {
    const rows = (schema: string, table: TableSchema) =>
      `SELECT * FROM ${schema}.${quoteName(table.name)} WHERE ${condition(table)}`;
    const count = (query: string) => Number(this.#get(`SELECT count(*) FROM (${query})`)[0]);
    const earlier = count(rows("main", before));
    if (earlier === 0 || after === null) return earlier > 0;
    if (`${[...before.columns.keys()]}` !== `${[...after.columns.keys()]}`) return true;
    const later = rows("later", after);
    return earlier !== count(later) || count(`${rows("main", before)} EXCEPT ${later}`) > 0;
  }

  #get(sql: string): unknown[] {
    return this.#both.prepare<[], unknown[]>(sql).raw().get() ?? [];
  }

  /** Returns the keys of the rows that the mistake has deleted or changed. */
  keys({ before, after }: TableChange, kind: "deleted" | "changed"): Promise<StoredRow[]> {
    const key = before.key.map((id) => columnSql(before, id, "b"));
    if (after === null)
      return this.before.select(key, `FROM main.${quoteName(before.name)} AS b ORDER BY ${key}`);
    return this.before.select(key, `${rowsSql(before, after, kind)} ORDER BY ${key}`);
  }

  /** Copies the lost rows and values to a new file, with indexes. Returns null if it has none. */
  saveLost(changes: readonly TableChange[], path: string): AbsentRows | null {
    const losses = {
      deleted: changes.filter(({ deleted }) => deleted > 0),
      changed: changes.filter(({ before, changed }) => changed > 0 && !isVirtual(before)),
    };
    if (losses.deleted.length + losses.changed.length === 0) return null;
    // ATTACH does not create a file for this connection.
    openConnection(path).close();
    this.#both.prepare(`ATTACH ? AS ${ABSENT}`).run(path);
    this.#both.exec(`PRAGMA ${ABSENT}.synchronous = OFF`);
    const save = (kind: "deleted" | "changed") =>
      new Map(
        losses[kind].map((one, at) => [
          foldCase(one.before.name),
          this.#saveTable(one, kind, `${ABSENT}_${kind}${at}`),
        ]),
      );
    const saved = { path, deleted: save("deleted"), changed: save("changed") };
    this.#both.exec(`DETACH ${ABSENT}`);
    return saved;
  }

  #saveTable(change: TableChange, kind: "deleted" | "changed", name: string): AbsentTable {
    const { before, after } = change;
    const saved = kind === "deleted" ? before.columns.keys() : change.columns;
    const ids = [...new Set([...before.key, ...saved])].slice(
      0,
      kind === "deleted" ? COLUMNS_MAX : COLUMNS_MAX / 2,
    );
    const columns = new Map(ids.map((id, at) => [id, `c${at}`]));
    const list = [...columns].map(([id, column]) => `${columnSql(before, id, "b")} AS ${column}`);
    const kept = kind === "deleted" ? [] : ids.filter((id) => after?.columns.has(id));
    const mistaken = new Map(kept.map((id, at) => [id, `m${at}`]));
    for (const [id, column] of mistaken)
      list.push(`${columnSql(after as TableSchema, id, "a")} AS ${column}`);
    const rows =
      after === null ? `FROM main.${quoteName(before.name)} AS b` : rowsSql(before, after, kind);
    this.#both.exec(`CREATE TABLE ${ABSENT}.${name} AS SELECT ${list} ${rows}`);
    const indexed = this.#both
      .prepare<[string], { index: string; name: string; coll: string }>(
        `SELECT list.name AS "index", info.name, coll FROM pragma_index_list(?, 'main') AS list,
           pragma_index_xinfo(list.name, 'main') AS info WHERE key AND info.name NOT NULL`,
      )
      .all(before.name);
    const usable = [...groupsOf(indexed, ({ index }) => index).values()].filter((parts) =>
      parts.some((one) => columns.has(foldCase(one.name))),
    );
    const indexes = usable.map((parts) =>
      parts.map(
        (one) => `${columns.get(foldCase(one.name)) ?? "c0"} COLLATE ${quoteName(one.coll)}`,
      ),
    );
    if (before.isKeyRowid) {
      indexes.push(["c0"]);
      if (kind === "deleted") columns.set(ROWID, "c0");
    }
    for (const [at, parts] of indexes.entries())
      this.#both.exec(`CREATE INDEX ${ABSENT}.${name}_${at} ON ${name} (${parts})`);
    return { name, columns, mistaken };
  }

  /** Returns the rowids that a shadow table had before the mistake, and lacked after it. */
  async lostRowids(shadow: string): Promise<StoredRow[]> {
    const rowids = (schema: string) => `SELECT rowid FROM ${schema}.${quoteName(shadow)}`;
    if ((await this.before.table(shadow)) === null) return [];
    const kept = (await this.after.table(shadow)) === null ? "" : `EXCEPT ${rowids("later")}`;
    const lost =
      this.#lostRowids.get(shadow) ?? (await this.before.query(`${rowids("main")} ${kept}`, []));
    this.#lostRowids.set(shadow, lost);
    return lost;
  }

  /** Whether a full-text index with external content had the text of all rows, and no other. */
  hadMatchingIndex({ name, sql }: TableSchema): boolean {
    const index = quoteName(name);
    const [columns, rank] = /^fts5$/i.test(moduleOf(sql) ?? "") ? [", rank", ", 1"] : ["", ""];
    try {
      if (!this.#matching.has(name))
        this.#both.exec(
          `INSERT INTO main.${index} (${index}${columns}) VALUES ('integrity-check'${rank})`,
        );
    } catch (error) {
      if (/^SQLITE_(CORRUPT|ERROR)/.test(`${(error as { code?: string }).code}`)) return false;
      throw error;
    }
    this.#matching.add(name);
    return true;
  }

  /** Returns the statements that would create a table as it was, and keep its old ids unused. */
  async definitionOf(table: string): Promise<string[]> {
    const schema =
      "SELECT sql FROM sqlite_schema WHERE tbl_name = ?1 COLLATE NOCASE AND sql NOT NULL";
    const counter = `SELECT format('INSERT INTO sqlite_sequence VALUES (%Q, %d)', name, seq)
      FROM sqlite_sequence WHERE name = ?1`;
    const hasCounters = (await this.before.table("sqlite_sequence")) !== null;
    const sql = hasCounters ? `${schema} UNION ALL ${counter}` : schema;
    return this.#both.prepare<[object], string>(sql).pluck().all({ 1: table });
  }

  /**
   * Returns the value that existing rows get when this column is added, or NULL if its default is
   * an expression.
   */
  async defaultOf({ type, defaultSql }: TableColumn): Promise<StoredValue> {
    const [first, ...others] = tokenize(defaultSql ?? "");
    const isSigned = ["-", "+"].some((sign) => isOperator(defaultSql ?? "", first, sign));
    const isExpression = others.length > Number(isSigned) || /^current_/i.test(defaultSql ?? "");
    if (first === undefined || isExpression) return null;
    // In a STRICT table, ANY has no affinity.
    const affinity = /^(any)?$/i.test(type) ? "" : quoteName(type);
    this.#later
      .prepare(`CREATE TEMP TABLE balsa_default (c ${affinity} DEFAULT ${defaultSql})`)
      .run();
    this.#later.exec("INSERT INTO temp.balsa_default DEFAULT VALUES");
    const [row] = await this.after.select(["c"], "FROM temp.balsa_default");
    this.#later.exec("DROP TABLE temp.balsa_default");
    return row?.[0] ?? null;
  }
}

function stateOf(file: File, lineage: Lineage | null): DatabaseState {
  // Consecutive pages of rows have the same query.
  const prepare = (sql: string) =>
    file.prepare<[readonly Value[]], Value[]>(sql).raw().safeIntegers();
  let last: ReturnType<typeof prepare> | null = null;
  const query: RunQuery = async (sql, args) => {
    if (last?.source !== sql) last = prepare(sql);
    return last.all(args);
  };
  return new DatabaseState(query, lineage, true);
}

/** Returns the FROM and WHERE clauses for the rows `b` that the mistake has deleted or changed. */
function rowsSql(before: TableSchema, after: TableSchema, kind: "deleted" | "changed"): string {
  const { from, isDeleted } = joinSql(before, after);
  return `${from} AND ${kind === "deleted" ? "" : "NOT "}${isDeleted}`;
}

/**
 * Joins each row `b` that the mistake has deleted or changed with the row `a` that has its key
 * afterwards. `from` ends with a WHERE clause, and `comparisons` says whether each column differs.
 */
function joinSql(before: TableSchema, after: TableSchema) {
  const [first = ROWID] = before.key;
  const match = matchSql(after, before.key, "a", (id) => columnSql(before, id, "b"));
  const hasKey = before.key.map((id) => `${columnSql(before, id, "b")} NOT NULL`).join(" AND ");
  const comparisons = new Map<ColumnId, string>();
  for (const id of storedColumns(before).filter((one) => one !== ROWID)) {
    const [b, a] = [columnSql(before, id, "b"), columnSql(after, id, "a")];
    // SQL considers 1 equal to 1.0, and 0.0 to -0.0.
    const sign = `typeof(${b}) = 'real' AND ${b} = 0 AND atan2(${b}, -1) <> atan2(${a}, -1)`;
    const differs = `(+${b} IS NOT +${a} COLLATE BINARY OR typeof(${b}) <> typeof(${a}) OR ${sign})`;
    comparisons.set(id, after.columns.has(id) ? differs : "1");
  }
  const isDeleted = `(${columnSql(after, first, "a")} IS NULL)`;
  // Unlike a chain of OR, this stays within SQLite's limit on the depth of an expression.
  const cases = [isDeleted, ...comparisons.values()].map((one) => `WHEN ${one} THEN 1`).join(" ");
  const join = `main.${quoteName(before.name)} AS b LEFT JOIN later.${quoteName(after.name)} AS a ON ${match}`;
  return {
    from: `FROM ${join} WHERE ${hasKey} AND CASE ${cases} ELSE 0 END`,
    isDeleted,
    comparisons,
  };
}
