/**
 * The rows and values that a mistake has removed, in an attached file, and the queries that report
 * which rows a later statement has missed because of that
 * (docs/decisions/undo.md#rows-that-a-later-statement-has-missed).
 */

import type { Database, Statement } from "better-sqlite3";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import type { BoundArgs } from "../../../wire/statement-codec.ts";
import { ROWID_NAMES } from "../sqlite/table-reader.ts";
import type { StatementShape } from "../statement/statement-shape.ts";
import {
  type ColumnId,
  isVirtual,
  keyNames,
  type Layout,
  type Lineage,
  ROWID,
  type TableLineage,
} from "./lineage.ts";
import {
  mayOverwrite,
  type Part,
  partsOf,
  positionOf,
  type Selection,
  selectionOf,
  sqlOf,
  tablesReadBy,
  writeOf,
} from "./probe.ts";

/** The schema name under which the file is attached. */
export const ABSENT = "balsa_absent";

export interface AbsentRows {
  readonly path: string;
  /** The deleted rows, by the origins of their tables. */
  readonly deleted: ReadonlyMap<string, AbsentTable>;
  /** The changed rows, with only their keys and the earlier values of the changed columns. */
  readonly changed: ReadonlyMap<string, AbsentTable>;
}

export interface AbsentTable {
  /** Its name in the file, after that of the schema. */
  readonly name: string;
  /** Its column for each saved column of the table, and for the rowid. */
  readonly columns: ReadonlyMap<ColumnId, string>;
  /** Its columns for the values that the mistake has left in a changed row. */
  readonly mistaken: ReadonlyMap<ColumnId, string>;
}

/** Returns the SQL that reports a row, given the expressions of its key. */
type ReportRow = (origin: string, key: readonly string[]) => string;

/** The rows of a table that a query can select. */
type RowSet = "deleted" | "changed";

/** Some SQL, with the definitions of the views that it reads. */
interface Expansion {
  readonly own: readonly Part[];
  readonly views: readonly Part[][];
  /** All of its tokens. */
  readonly names: ReadonlySet<string>;
  /** The tables that it may read. */
  readonly read: ReadonlySet<string>;
  /** Whether it may read columns that it does not name. */
  readonly hasStar: boolean;
}

type DeclaredColumn = [name: string, type: string, value: string | null, hidden: number];

const CACHED_MAX = 500;
/** Stands for a value that is not known. It does not compile, so the probe is not exact. */
const UNKNOWN = "balsa_unknown";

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

/** Returns the header of a trigger, and its statements. */
function divideTrigger(parts: readonly Part[]): { header: Part[]; body: Part[][] } {
  const begin = positionOf(parts, ["begin"]);
  const body: Part[][] = [];
  for (let start = begin + 1; start < parts.length; ) {
    const end = positionOf(parts, [";"], start);
    body.push(parts.slice(start, end));
    start = end + 1;
  }
  return { header: parts.slice(3, begin), body };
}

/** The probes for one state of the schema, and of the derived tables. */
export class Probes {
  /** For each trigger that may write such rows, a twin that probes, without its name. */
  readonly triggers: readonly string[];
  readonly #database: Database;
  readonly #absent: AbsentRows;
  readonly #layout: Layout;
  readonly #report: ReportRow;
  readonly #derived: Set<string>;
  /** The tables that have absent rows or values, by their present names. */
  readonly #tables = new Map<string, TableLineage>();
  /** The columns of each that may have other values because of the mistake. */
  readonly #wrong = new Map<string, string[]>();
  /** Each view's definition after `CREATE VIEW`. */
  readonly #views = new Map<string, Part[]>();
  readonly #prepared = new Map<string, Statement[]>();

  /**
   * @param derived the tables that were written from what the mistake has changed, and to which no
   *   query can add what they lack. Statements and triggers add to it
   */
  constructor(
    database: Database,
    { absent, derived }: { readonly absent: AbsentRows; readonly derived: Set<string> },
    { lineage, layout }: { readonly lineage: Lineage; readonly layout: Layout },
    report: ReportRow,
  ) {
    [this.#database, this.#absent, this.#layout, this.#report] = [database, absent, layout, report];
    this.#derived = derived;
    for (const table of lineage) {
      const isAffected = absent.deleted.has(table.origin) || absent.changed.has(table.origin);
      if (!isAffected || keyNames(table, layout) === null) continue;
      this.#tables.set(table.name, table);
      this.#wrong.set(table.name, this.#wrongColumnsOf(table));
    }
    const definitions = database
      .prepare<[string], [string, string]>(
        "SELECT name, sql FROM main.sqlite_schema WHERE type = ?",
      )
      .raw();
    for (const [name, sql] of definitions.all("view"))
      this.#views.set(foldCase(name), this.#partsOf(sql).slice(2));
    const triggers = definitions.all("trigger").map(([, sql]) => divideTrigger(this.#partsOf(sql)));
    for (let size = -1; size < derived.size; ) {
      size = derived.size;
      for (const parts of triggers.flatMap(({ body }) => body)) this.#noteDerived(parts);
    }
    this.triggers = triggers.flatMap(({ header, body }) => {
      const on = positionOf(header, ["on"]);
      const table = header[on + 1]?.name ?? "";
      // It would have fired for the rows that a derived table lacks.
      const lacksRows = positionOf(header, ["insert"]) < on && !this.#tables.has(table);
      const probes = body.flatMap((parts) => this.#probesOf(parts, true, lacksRows ? [table] : []));
      const event = isRandom(header) ? header.slice(0, positionOf(header, ["when"])) : header;
      return probes.length === 0 ? [] : `${sqlOf(event)} BEGIN ${probes.join("; ")}; END`;
    });
  }

  /** Reports the rows that a statement would match. Call this before it runs. */
  run({ text, names, parameters }: StatementShape, args: BoundArgs): void {
    if (!["update", "delete", "select"].some((one) => names.has(one))) return;
    if (this.#prepared.size >= CACHED_MAX) this.#prepared.clear();
    const prepare = (sql: string) => this.#database.prepare(sql);
    let probes = this.#prepared.get(text);
    if (probes === undefined) {
      const parts = this.#partsOf(text);
      probes = this.#probesOf(parts).map(prepare);
      this.#prepared.set(text, probes);
      this.#noteDerived(parts);
    }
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

  /** Follows a derived table through `CREATE … AS` or a rename. Call this before it runs. */
  noteSchemaChange({ text }: StatementShape): void {
    const parts = this.#partsOf(text);
    const nameBefore = (word: string) => parts[positionOf(parts, [word]) - 1]?.name ?? "";
    const last = parts.findLast(({ name }) => name !== null)?.name ?? "";
    const kind = parts[positionOf(parts, ["table", "view", "trigger", "index"])];
    const { deleted, changed } = this.#absent;
    // A rebuilt table gets the absent rows of the one that it continues.
    const isRename = parts[positionOf(parts, ["rename"]) + 1]?.word === "to";
    if (
      isRename &&
      this.#derived.has(nameBefore("rename")) &&
      !deleted.has(last) &&
      !changed.has(last)
    )
      this.#derived.add(last);
    const isCopy = kind?.word === "table" || (kind?.word === "view" && kind !== parts[1]);
    if (parts[0]?.word === "create" && isCopy && this.#isAffected(this.#expand(parts)))
      this.#derived.add(nameBefore("as"));
  }

  #partsOf(sql: string): Part[] {
    return partsOf(sql, (name) => this.#layout.has(name) || this.#views.has(name));
  }

  #noteDerived(parts: readonly Part[]): void {
    const table = writeOf(parts)?.table;
    if (table === undefined) return;
    const source = this.#expand(parts);
    const read = new Set([...source.read].filter((one) => one !== table));
    if (this.#isAffected({ ...source, read })) this.#derived.add(table);
  }

  /** Whether some SQL may have another result without the mistake. */
  #isAffected(source: Expansion): boolean {
    const tables = [...source.read].flatMap((name) => this.#tables.get(name) ?? []);
    return (
      this.#readsDerived(source) ||
      tables.some((one) => this.#absent.deleted.has(one.origin) || this.#readsWrong(one, source))
    );
  }

  /** A virtual table may index any other. */
  #readsDerived({ read }: Expansion): boolean {
    return [...read].some(
      (name) => this.#derived.has(name) || isVirtual(this.#layout.get(name) ?? { sql: "" }),
    );
  }

  #readsWrong(table: TableLineage, { names, hasStar }: Expansion): boolean {
    return this.#wrong.get(table.name)?.some((one) => hasStar || names.has(one)) === true;
  }

  #wrongColumnsOf(table: TableLineage): string[] {
    const changed = [...(this.#absent.changed.get(table.origin)?.columns.keys() ?? [])]
      .filter((id) => !table.key.includes(id))
      .flatMap((id) => (table.columns.get(id)?.exists ? (table.columns.get(id)?.name ?? []) : []));
    const generated = this.#declared(table).flatMap(([name, , , hidden]) =>
      hidden === 0 ? [] : foldCase(name),
    );
    const words = generated.length === 0 ? [] : this.#partsOf(table.sql).map(({ name }) => name);
    const isInput = changed.some((name) => words.indexOf(name) < words.lastIndexOf(name));
    return isInput ? [...changed, ...generated] : changed;
  }

  /**
   * A statement whose selection cannot be evaluated exactly counts as matching all rows.
   * @param drivers the tables for whose rows it runs
   */
  #probesOf(parts: readonly Part[], mayEvaluate = true, drivers: readonly string[] = []): string[] {
    const write = writeOf(parts);
    if (write === null) return [];
    const selection = selectionOf(parts);
    const target = parts.slice(write.at, write.at + 1);
    // The rows of VALUES are the same without the mistake, but an upsert's condition is not.
    const selecting =
      selection === null
        ? [...parts.slice(0, write.start), ...parts.slice(positionOf(parts, ["select", "where"]))]
        : [...selection.prefix, ...selection.joined, ...selection.condition];
    const source = this.#expand(
      selection !== null && this.#views.has(write.table) ? [...target, ...selecting] : selecting,
      [...drivers, ...(selection?.joined ?? []).flatMap(({ name }) => name ?? [])],
    );
    const targets = this.#expand(target).names;
    return [...this.#tables.values()].flatMap((table) => {
      if (!targets.has(table.name)) return [];
      const isOwn = table.name === write.table;
      if (selection === null && isOwn && !mayOverwrite([...parts, ...this.#partsOf(table.sql)]))
        return [];
      const isAffected = this.#isAffected(source);
      const isAtStake = {
        deleted: selection !== null || isAffected,
        changed: this.#readsWrong(table, source) || isAffected,
      };
      return (["deleted", "changed"] as const).flatMap((rows) => {
        if (!isAtStake[rows] || !this.#absent[rows].has(table.origin)) return [];
        const isExact = selection !== null && isOwn && mayEvaluate;
        const exact = isExact ? this.#exactProbe(table, rows, selection, source) : null;
        const all = () => this.#rowsOf(table, new Set(), rows);
        return exact ?? `SELECT ${this.#reportOf(table)} FROM (${all()})`;
      });
    });
  }

  #exactProbe(
    table: TableLineage,
    rows: RowSet,
    { alias, prefix, joined, condition }: Selection,
    source: Expansion,
  ): string | null {
    const { own, names, views } = source;
    // A probe must not draw the statement's random values.
    if ([own, ...views].some(isRandom) || this.#readsDerived(source)) return null;
    // Subqueries and views see all tables with the rows and values that the mistake has removed.
    const shadows = [...this.#tables.values()]
      .filter(({ name }) => names.has(name))
      .map((one) => `${quoteName(one.name)} AS NOT MATERIALIZED (${this.#rowsOf(one, names)})`)
      .concat(views.map(commonTableOf));
    const key = this.#keyOf(table).map((one) => `${alias}.${one} AS ${one}`);
    const matching = (from: string) => `${sqlOf(prefix)} SELECT ${key}
      FROM ${joined.length === 0 ? "" : `${sqlOf(joined)},`} ${from} AS ${alias}
      WHERE ${sqlOf(condition) || 1}`;
    const query = matching(`(${this.#rowsOf(table, names, rows)})`);
    const wanted = shadows.length === 0 ? query : `WITH ${shadows} SELECT * FROM (${query})`;
    const reached = `EXCEPT SELECT * FROM (${matching(`main.${quoteName(table.name)}`)})`;
    const sql = `SELECT ${this.#reportOf(table)}
      FROM (SELECT * FROM (${wanted}) ${rows === "changed" ? reached : ""})`;
    try {
      this.#database.prepare(sqlOf(withoutTriggerRows(partsOf(sql, () => false))));
      return sql;
    } catch {
      return null;
    }
  }

  /** @param tables others that it reads */
  #expand(own: readonly Part[], tables: readonly string[] = []): Expansion {
    const names = new Set(own.map(({ name, text }) => name ?? text));
    const views: Part[][] = [];
    // The loop also visits the names that it adds.
    for (const one of names) {
      const view = this.#views.get(one);
      if (view !== undefined) views.push(view);
      for (const { name, text } of view ?? []) names.add(name ?? text);
    }
    const all = [own, ...views];
    const read = new Set([...all.flatMap(tablesReadBy), ...tables]);
    const isStar = ({ text }: Part, at: number, parts: readonly Part[]) =>
      text === "*" && (parts[at + 1]?.word === "from" || parts[at + 1]?.text === ",");
    const hasStar = names.has("natural") || all.some((parts) => parts.some(isStar));
    return { own, views, names, read, hasStar };
  }

  #keyOf(table: TableLineage): string[] {
    return (keyNames(table, this.#layout) ?? []).map(quoteName);
  }

  #reportOf(table: TableLineage): string {
    return `count(${this.#report(table.origin, this.#keyOf(table))})`;
  }

  #declared({ name }: TableLineage): DeclaredColumn[] {
    return this.#database
      .prepare<[string], DeclaredColumn>(
        "SELECT name, type, dflt_value, hidden FROM temp.pragma_table_xinfo(?, 'main') WHERE hidden <> 1",
      )
      .raw()
      .all(name);
  }

  /**
   * Returns a query for rows with their earlier values, in the columns that some words name.
   * @param only the default is the whole table
   */
  #rowsOf(table: TableLineage, words: ReadonlySet<string>, only?: RowSet): string {
    const key = keyNames(table, this.#layout) ?? [];
    const { columns: present = [], sql = "" } = this.#layout.get(table.name) ?? {};
    const hasAll = words.has("*") || words.has("natural");
    const rowids = /\bwithout\s+rowid\b[^)]*$/i.test(sql) ? [] : ROWID_NAMES;
    const used = [...new Set([...rowids, ...present])].filter(
      (name) => words.has(name) || key.includes(name) || (hasAll && present.includes(name)),
    );
    const wrong = this.#wrong.get(table.name) ?? [];
    const sourcesIn = (columns: AbsentTable["columns"]) => {
      const sources = new Map(ROWID_NAMES.map((name) => [name as string, columns.get(ROWID)]));
      for (const name of present) sources.delete(name);
      for (const [id, { name, exists }] of table.columns)
        if (exists) sources.set(name, columns.get(id));
      return sources;
    };
    const [deleted, changed] = (["deleted", "changed"] as const).map((rows) => {
      const isUsed = only
        ? only === rows
        : rows === "deleted" || wrong.some((one) => used.includes(one));
      return isUsed ? this.#absent[rows].get(table.origin) : undefined;
    });
    const own = `main.${quoteName(table.name)} AS t`;
    const others: string[] = [];
    let kept = only === undefined ? "1" : "0";
    if (deleted !== undefined) {
      const sources = sourcesIn(deleted.columns);
      for (const column of this.#declared(table))
        if (!sources.has(foldCase(column[0]))) sources.set(foldCase(column[0]), defaultOf(column));
      const list = used.map((name) => sources.get(name) ?? UNKNOWN);
      others.push(`SELECT ${list} FROM ${ABSENT}.${deleted.name}`);
    }
    if (changed !== undefined) {
      const [earlier, mistaken] = [sourcesIn(changed.columns), sourcesIn(changed.mistaken)];
      const lost = used.filter((name) => wrong.includes(name));
      const isWrong = (name: string) =>
        mistaken.get(name) ? `c.${mistaken.get(name)} IS t.${quoteName(name)} COLLATE BINARY` : "1";
      const list = used.map((name) => {
        const [was, is] = [`c.${earlier.get(name) ?? UNKNOWN}`, `t.${quoteName(name)}`];
        if (!lost.includes(name)) return is;
        // Only a plain column can use an index. Unlike CASE, a subquery keeps the affinity.
        return lost.length === 1
          ? was
          : `(SELECT ${was} WHERE ${isWrong(name)} UNION ALL SELECT ${is})`;
      });
      const match = key
        .map((name) => `t.${quoteName(name)} = c.${earlier.get(name)}`)
        .concat(lost.length === 1 ? lost.map(isWrong) : [])
        .join(" AND ");
      const from = `${ABSENT}.${changed.name} AS c`;
      others.push(`SELECT ${list} FROM ${from} JOIN ${own} ON ${match}`);
      kept += ` AND NOT EXISTS (SELECT 1 FROM ${from} WHERE ${match})`;
    }
    // The table itself comes first, because it gives the columns their collations.
    const list = used.map((name) => `t.${quoteName(name)} AS ${quoteName(name)}`);
    return [`SELECT ${list} FROM ${own} WHERE ${kept}`, ...others].join(" UNION ALL ");
  }
}

/** Returns what an absent row would have got in an added column, unless that is generated. */
function defaultOf([, type, value, hidden]: DeclaredColumn): string | undefined {
  if (hidden !== 0) return undefined;
  // Migration tools quote numbers, which the column's affinity converts.
  const isNumeric = !/char|clob|text|blob|^$/i.test(type);
  return `(${(isNumeric ? value?.replace(/^'(-?[\d.]+)'$/, "$1") : value) ?? "NULL"})`;
}
