/**
 * The rows that a mistake has deleted, in an attached file, and the queries that report which of
 * them a later statement would have changed (docs/decisions/undo.md#deleted-rows).
 */

import type { Database, Statement } from "better-sqlite3";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import type { BoundArgs } from "../../../wire/statement-codec.ts";
import { ROWID_NAMES } from "../sqlite/table-reader.ts";
import type { StatementShape } from "../statement/statement-shape.ts";
import {
  type ColumnId,
  keyNames,
  type Layout,
  type Lineage,
  ROWID,
  type TableLineage,
} from "./lineage.ts";
import { type Part, partsOf, positionOf, type Selection, selectionOf, sqlOf } from "./probe.ts";

/** The schema name under which the file is attached. */
export const ABSENT = "balsa_absent";

export interface AbsentRows {
  readonly path: string;
  /** By their origins. */
  readonly tables: ReadonlyMap<string, AbsentTable>;
}

export interface AbsentTable {
  /** Its name in the file, after that of the schema. */
  readonly name: string;
  /** Its column for each column that the table had, and for the rowid. */
  readonly columns: ReadonlyMap<ColumnId, string>;
}

/** Returns the SQL that reports a row, given the expressions of its key. */
type ReportRow = (origin: string, key: readonly string[]) => string;

type DeclaredColumn = [name: string, type: string, value: string | null, hidden: number];

const CACHED_MAX = 500;

function isRandom(parts: readonly Part[]): boolean {
  return parts.some(
    ({ name }, at) => /^random(blob)?$/.test(name ?? "") && parts[at + 1]?.text === "(",
  );
}

/** Replaces `new.x` and `old.x` with NULL, so that a trigger's statement can be compiled alone. */
function withoutTriggerRows(parts: readonly Part[]): Part[] {
  const isRow = (at: number) =>
    ["new", "old"].includes(parts[at]?.name ?? "") && parts[at + 1]?.text === ".";
  return parts.flatMap((part, at) =>
    isRow(at - 1) || isRow(at - 2) ? [] : isRow(at) ? { ...part, text: "NULL" } : part,
  );
}

/** Turns `name (columns) AS SELECT …` of a view into an item of a WITH clause. */
function commonTableOf(view: readonly Part[]): string {
  const at = positionOf(view, ["as"]);
  return `${sqlOf(view.slice(0, at))} AS NOT MATERIALIZED (${sqlOf(view.slice(at + 1))})`;
}

/** The probes for one state of the schema. */
export class Probes {
  /** For each trigger that updates or deletes such rows, a twin that probes, without its name. */
  readonly triggers: readonly string[];
  readonly #database: Database;
  readonly #absent: AbsentRows;
  readonly #layout: Layout;
  readonly #report: ReportRow;
  /** The tables that have absent rows, by their present names. */
  readonly #tables = new Map<string, TableLineage>();
  /** Each view's definition after `CREATE VIEW`. */
  readonly #views = new Map<string, Part[]>();
  readonly #prepared = new Map<string, Statement[]>();

  constructor(
    database: Database,
    absent: AbsentRows,
    { lineage, layout }: { readonly lineage: Lineage; readonly layout: Layout },
    report: ReportRow,
  ) {
    [this.#database, this.#absent, this.#layout, this.#report] = [database, absent, layout, report];
    for (const table of lineage)
      if (absent.tables.has(table.origin) && keyNames(table, layout) !== null)
        this.#tables.set(table.name, table);
    const definitions = database
      .prepare<[string], [string, string]>(
        "SELECT name, sql FROM main.sqlite_schema WHERE type = ?",
      )
      .raw();
    for (const [name, sql] of definitions.all("view"))
      this.#views.set(foldCase(name), this.#partsOf(sql).slice(2));
    this.triggers = definitions.all("trigger").flatMap(([, sql]) => this.#twinOf(sql) ?? []);
  }

  /** Reports the rows that a statement would match. Call this before it runs. */
  run({ text, names, parameters }: StatementShape, args: BoundArgs): void {
    if (!names.has("update") && !names.has("delete")) return;
    if (this.#prepared.size >= CACHED_MAX) this.#prepared.clear();
    const prepare = (sql: string) => this.#database.prepare(sql);
    const probes = this.#prepared.get(text) ?? this.#probesOf(this.#partsOf(text)).map(prepare);
    this.#prepared.set(text, probes);
    if (probes.length === 0) return;
    const values = parameters.names.map((name, at) => [
      `p${at + 1}`,
      (args.kind === "named" ? args.values[name ?? ""] : args.values[at]) ?? null,
    ]);
    try {
      for (const probe of probes) probe.get(Object.fromEntries(values));
    } catch {
      // The condition fails on an absent row, for example on its malformed JSON.
      for (const sql of this.#probesOf(this.#partsOf(text), false)) prepare(sql).get();
    }
  }

  #partsOf(sql: string): Part[] {
    return partsOf(sql, (name) => this.#layout.has(name) || this.#views.has(name));
  }

  #twinOf(sql: string): string | null {
    const parts = this.#partsOf(sql);
    const begin = positionOf(parts, ["begin"]);
    const probes: string[] = [];
    for (let start = begin + 1; start < parts.length; ) {
      const end = positionOf(parts, [";"], start);
      probes.push(...this.#probesOf(parts.slice(start, end)));
      start = end + 1;
    }
    const header = parts.slice(3, begin);
    const event = isRandom(header) ? header.slice(0, positionOf(header, ["when"])) : header;
    return probes.length === 0 ? null : `${sqlOf(event)} BEGIN ${probes.join("; ")}; END`;
  }

  /** A statement whose condition cannot be evaluated counts as matching all rows. */
  #probesOf(parts: readonly Part[], mayEvaluate = true): string[] {
    const selection = selectionOf(parts);
    if (selection === null) return [];
    const table = this.#tables.get(selection.table);
    const exact = table && mayEvaluate ? this.#exactProbe(table, selection) : null;
    if (exact !== null) return [exact];
    const { names } = this.#expand(new Set([selection.table]));
    return [...this.#tables.values()]
      .filter(({ name }) => names.has(name))
      .map(
        (one) =>
          `SELECT ${this.#reportOf(one, "t")} FROM (${this.#rowsOf(one, new Set(), "0")}) AS t`,
      );
  }

  #exactProbe(table: TableLineage, { alias, prefix, joined, condition }: Selection): string | null {
    const own = [...prefix, ...joined, ...condition];
    const { names, views } = this.#expand(new Set(own.map(({ name, text }) => name ?? text)));
    // A probe must not draw the statement's random values.
    if ([own, ...views].some(isRandom)) return null;
    // Subqueries and views see the absent rows of all tables, beside the present ones.
    const shadows = [...this.#tables.values()]
      .filter(({ name }) => names.has(name))
      .map((one) => `${quoteName(one.name)} AS NOT MATERIALIZED (${this.#rowsOf(one, names, "1")})`)
      .concat(views.map(commonTableOf));
    const query = `${sqlOf(prefix)} SELECT ${this.#reportOf(table, alias)}
      FROM ${joined.length === 0 ? "" : `${sqlOf(joined)},`} (${this.#rowsOf(table, names, "0")}) AS ${alias}
      WHERE ${sqlOf(condition) || 1}`;
    const sql = shadows.length === 0 ? query : `WITH ${shadows} SELECT * FROM (${query})`;
    try {
      this.#database.prepare(sqlOf(withoutTriggerRows(partsOf(sql, () => false))));
      return sql;
    } catch {
      return null;
    }
  }

  /** Adds the words of the views that these words name. */
  #expand(names: Set<string>): { names: Set<string>; views: Part[][] } {
    const views: Part[][] = [];
    // The loop also visits the names that it adds.
    for (const one of names) {
      const view = this.#views.get(one);
      if (view !== undefined) views.push(view);
      for (const { name, text } of view ?? []) names.add(name ?? text);
    }
    return { names, views };
  }

  #reportOf(table: TableLineage, alias: string): string {
    const key = (keyNames(table, this.#layout) ?? []).map((one) => `${alias}.${quoteName(one)}`);
    return `count(${this.#report(table.origin, key)})`;
  }

  /**
   * Returns a query for the absent rows, with those of the present columns that some words name.
   * @param present selects rows of the table itself, which also gives the columns their collations
   */
  #rowsOf(table: TableLineage, words: ReadonlySet<string>, present: "0" | "1"): string {
    const { name: stored, columns } = this.#absent.tables.get(table.origin) as AbsentTable;
    const declared = this.#database
      .prepare<[string], DeclaredColumn>(
        "SELECT name, type, dflt_value, hidden FROM temp.pragma_table_xinfo(?, 'main') WHERE hidden <> 1",
      )
      .raw()
      .all(table.name);
    const sources = new Map(
      ROWID_NAMES.map((name): [string, string | undefined] => [name, columns.get(ROWID)]),
    );
    for (const column of declared) sources.set(foldCase(column[0]), defaultOf(column));
    for (const [id, { name, exists }] of table.columns)
      if (exists) sources.set(name, columns.get(id));
    const key = keyNames(table, this.#layout) ?? [];
    const all = words.has("*") || words.has("natural") ? this.#layout.get(table.name)?.columns : [];
    const used = [...sources].filter(
      ([name, source]) =>
        source !== undefined && (words.has(name) || key.includes(name) || all?.includes(name)),
    );
    const list = used.map(([name]) => `${quoteName(name)} AS ${quoteName(name)}`);
    return `SELECT ${list} FROM main.${quoteName(table.name)} WHERE ${present}
      UNION ALL SELECT ${used.map(([, source]) => source)} FROM ${ABSENT}.${stored}`;
  }
}

/** Returns what an absent row would have got in an added column, unless that is generated. */
function defaultOf([, type, value, hidden]: DeclaredColumn): string | undefined {
  if (hidden !== 0) return undefined;
  // Migration tools quote numbers, which the column's affinity converts.
  const isNumeric = !/char|clob|text|blob|^$/i.test(type);
  return `(${(isNumeric ? value?.replace(/^'(-?[\d.]+)'$/, "$1") : value) ?? "NULL"})`;
}
