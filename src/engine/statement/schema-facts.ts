/**
 * Facts about the schema that determine how a write is executed.
 *
 * They are derived only from the schema's text, so they are the same on every node. When in doubt, they err on the side of
 * caution.
 */

import type { Database, Statement } from "better-sqlite3";
import {
  foldCase,
  isOperator,
  nameAt,
  quoteName,
  type Token,
  tokenize,
  wordOf,
} from "../../model/tokenizer.ts";
import { rowidName } from "../content/table-reader.ts";
import { insertTriggerTable, rowByRowTargets } from "./row-by-row.ts";
import { sendsFtsCommand } from "./statement-shape.ts";
import {
  type StoredDates,
  type StoredExpressions,
  storedExpressions,
} from "./stored-expressions.ts";

/** A summary of the schema. All names are lowercase. */
export interface SchemaFacts extends Fts5IndexFacts {
  /**
   * Whether the schema has a virtual table. Virtual tables buffer changes until a savepoint or COMMIT, so their shadow tables
   * match across nodes only if every request, including reads, runs in a savepoint.
   */
  readonly needsSavepoint: boolean;
  /** Whether any full-text table may have the `contentless_delete` option. */
  readonly hasContentlessDelete: boolean;
  /** Whether any foreign key may remain violated until COMMIT. */
  readonly deferrable: boolean;
  /** Whether any trigger, view or default uses last_insert_rowid() or changes(). */
  readonly usesConnectionState: boolean;
  /** Whether any view or trigger may use pragma_table_info or pragma_table_xinfo. */
  readonly listsColumns: boolean;
  /** Whether any constraint or trigger may resolve a conflict with FAIL, and with ROLLBACK. */
  readonly mayFail: boolean;
  readonly mayRollBack: boolean;
  /** Whether any view, or any write in a trigger, calls RAISE(IGNORE). */
  readonly ignoresInWrite: boolean;
  /** Ordinary tables with a rowid. */
  readonly rowidTables: ReadonlyMap<string, RowidColumns>;
  /** Columns that are an alias of the rowid in some table. */
  readonly rowidAliases: ReadonlySet<string>;
  /** Tables whose rows a statement may change without naming the table (see max-rowid.ts). */
  readonly guardedTables: ReadonlyMap<string, RowidColumns>;
  /** Indirectly changed tables in which only deletions can be guarded. */
  readonly deleteGuardedTables: ReadonlyMap<string, RowidColumns>;
  /** Indirectly changed tables that a trigger fills row by row, and that must not get an INSERT trigger (see row-by-row.ts). */
  readonly rowByRowTables: ReadonlyMap<string, RowidColumns>;
  /** Maps each trigger's name to the row-by-row tables that the trigger changes. */
  readonly rowByRowWriters: ReadonlyMap<string, readonly string[]>;
  /** Tables with an INSERT trigger in the schema. */
  readonly insertTriggerTables: ReadonlySet<string>;
  /** Whether any table or trigger resolves conflicts with REPLACE. */
  readonly replaces: boolean;
  /** Tables in which virtual tables store their rows. */
  readonly shadowTables: ReadonlySet<string>;
  /**
   * A table that SQLite mistakes for a shadow table by name, such as `t_content` next to an external-content FTS5 table `t`.
   * Most programs would be unable to open the file if this table had triggers.
   */
  readonly mistakenTable: string | null;
  /** The name of an object that puts an index, trigger or foreign key on a shadow table. */
  readonly overShadowTable: string | null;
  /**
   * True if there are no triggers, foreign keys, virtual tables or stored dates, so a statement affects only its target
   * table.
   */
  readonly plain: boolean;
  /** Whether any trigger sends a full-text command that may change connection state. */
  readonly sendsFtsCommand: boolean;
  /** Tables with a date function in an index, a generated column or a CHECK (see stored-dates.ts). */
  readonly storedDates: ReadonlyMap<string, DatedTable>;
  /** See StoredExpressions. */
  readonly currentTimeIn: string | null;
}

export interface DatedTable {
  /** SQL names of the columns that identify a row. */
  readonly key: readonly string[];
  readonly dates: readonly StoredDates[];
}

/** Facts about FTS5's internal index tables, which differ between nodes (see fts5-index.ts). */
export interface Fts5IndexFacts {
  /** The index tables and the views that expose them. */
  readonly fts5Indexes: ReadonlySet<string>;
  /** Whether any trigger mentions an index table. */
  readonly fts5IndexInTriggers: boolean;
  /** A virtual table whose definition mentions an index table. */
  readonly overFts5Index: string | null;
}

/** Names of a table's rowid. */
export interface RowidColumns {
  /** An SQL name for the rowid, or undefined if other columns shadow all of its names. */
  readonly rowid: string | undefined;
  /** Columns that may be an alias for the rowid, spelled as in the schema. */
  readonly aliases: readonly string[];
}

export type SchemaRow = [type: string, name: string, sql: string];

interface Known {
  readonly sql: string;
  readonly object: SchemaObject;
  /** Null if the object is not a rowid table. */
  readonly columns: RowidColumns | null;
  readonly listsColumns: boolean;
}

type StoredRow = [rowid: bigint, ...SchemaRow];

export class SchemaReader {
  readonly #rows: Statement<unknown[], StoredRow>;
  readonly #columns: Statement<unknown[], { name: string; type: string; pk: bigint | number }>;
  /** Schema objects, keyed by their rowid in sqlite_schema. */
  #known = new Map<bigint, Known>();
  #last = 0n;
  #facts: SchemaFacts | null = null;
  #latest: SchemaFacts | null = null;

  constructor(database: Database) {
    this.#rows = database
      .prepare<unknown[], StoredRow>(
        "SELECT rowid, type, name, sql FROM main.sqlite_schema WHERE rowid > ? AND sql IS NOT NULL ORDER BY rowid",
      )
      .raw(true);
    // A table or view can take the name of a table-valued function, but not in `temp`. All of the engine's SQL relies on that.
    this.#columns = database.prepare(
      "SELECT name, type, pk FROM temp.pragma_table_xinfo(?, 'main')",
    );
  }

  /** Call this when the schema may have changed. Set `onlyAdded` if objects have only been added. */
  invalidate(onlyAdded = false): void {
    this.#facts = null;
    if (!onlyAdded) this.#last = 0n;
  }

  /** The facts, or null if they have not been read since the last schema change. */
  get known(): SchemaFacts | null {
    return this.#facts;
  }

  get facts(): SchemaFacts {
    this.#facts ??= this.#read();
    this.#latest = this.#facts;
    return this.#facts;
  }

  /** The most recently read facts, for statements that do not depend on later schema changes. */
  get latest(): SchemaFacts {
    return this.#latest ?? this.facts;
  }

  #read(): SchemaFacts {
    const before = this.#known;
    if (this.#last === 0n) this.#known = new Map();
    for (const [rowid, ...row] of this.#rows.all(this.#last)) {
      const known = before.get(rowid);
      this.#known.set(rowid, known?.sql === row[2] ? known : this.#describe(row));
      this.#last = rowid;
    }
    return summarize(this.#known.values(), (table) => this.#primaryKeyOf(table));
  }

  #primaryKeyOf(table: string): string[] {
    return this.#columns.all(table).flatMap(({ name, pk }) => (pk > 0 ? [quoteName(name)] : []));
  }

  #describe(row: SchemaRow): Known {
    const object = schemaObject(row);
    const columns = object.hasRowids ? this.#columnsOf(row[1]) : null;
    return { sql: row[2], object, columns, listsColumns: /pragma_table_x?info/i.test(row[2]) };
  }

  #columnsOf(table: string): RowidColumns {
    const columns = this.#columns.all(table);
    const aliases = columns.filter(
      ({ type, pk }) => Number(pk) === 1 && foldCase(type) === "integer",
    );
    return { rowid: rowidName(columns), aliases: aliases.map(({ name }) => name) };
  }
}

/** Summarizes the schema in a single pass, because a script may change the schema thousands of times. */
function summarize(known: Iterable<Known>, primaryKeyOf: (table: string) => string[]): SchemaFacts {
  const rowidTables = new Map<string, RowidColumns>();
  const rowidAliases = new Set<string>();
  const unnamed = new Set<string>();
  const objects: SchemaObject[] = [];
  const found = {
    needsSavepoint: false,
    hasContentlessDelete: false,
    deferrable: false,
    usesConnectionState: false,
    listsColumns: false,
    mayFail: false,
    mayRollBack: false,
    ignoresInWrite: false,
    plain: true,
    sendsFtsCommand: false,
  };
  for (const { object, columns, listsColumns } of known) {
    objects.push(object);
    const isTrigger = object.type === "trigger";
    if (columns !== null) rowidTables.set(object.name, columns);
    for (const alias of columns?.aliases ?? []) rowidAliases.add(foldCase(alias));
    // SQLite does not allow triggers on its internal tables.
    if (isTrigger) {
      for (const table of object.changedTables)
        if (!table.startsWith("sqlite_")) unnamed.add(table);
    }
    if (object.changesItself) unnamed.add(object.name);
    found.needsSavepoint ||= object.module !== null;
    found.hasContentlessDelete ||= object.hasContentlessDelete;
    found.deferrable ||= object.deferrable;
    found.usesConnectionState ||= object.usesConnectionState;
    found.listsColumns ||= listsColumns;
    found.mayFail ||= object.mayFail;
    found.mayRollBack ||= object.mayRollBack;
    found.ignoresInWrite ||= object.ignoresInWrite;
    found.sendsFtsCommand ||= object.sendsFtsCommand;
    if (isTrigger || object.references || object.module !== null) found.plain = false;
  }
  const mistaken = new Set(
    objects.flatMap(({ hasOwnContent, name }) => (hasOwnContent ? [] : [`${name}_content`])),
  );
  const shadows = shadowTables(objects);
  for (const name of shadows) if (/_(docsize|rowid)$/.test(name)) unnamed.add(name);
  const rowByRow = findRowByRow(objects, rowidTables);
  for (const table of rowByRow.rowByRowTables.keys()) unnamed.delete(table);
  const storedDates = new Map<string, DatedTable>();
  for (const { table, stored } of objects) {
    if (stored.dates.length === 0) continue;
    const columns = rowidTables.get(table);
    const key = columns === undefined ? primaryKeyOf(table) : columns.rowid ? [columns.rowid] : [];
    storedDates.set(table, {
      key,
      dates: [...(storedDates.get(table)?.dates ?? []), ...stored.dates],
    });
  }
  return {
    ...found,
    ...rowByRow,
    plain: found.plain && storedDates.size === 0,
    storedDates,
    currentTimeIn: objects.find(({ stored }) => stored.currentTimeIn)?.stored.currentTimeIn ?? null,
    rowidTables,
    rowidAliases,
    guardedTables: pick(rowidTables, unnamed),
    deleteGuardedTables: pick(rowidTables, contentsWithoutSizes(shadows)),
    shadowTables: new Set(shadows),
    mistakenTable: shadows.find((name) => mistaken.has(name)) ?? null,
    overShadowTable: findOverShadowTable(objects),
    ...findFts5Indexes(objects),
  };
}

function findRowByRow(
  objects: readonly SchemaObject[],
  rowidTables: SchemaFacts["rowidTables"],
): Pick<SchemaFacts, "rowByRowTables" | "rowByRowWriters" | "insertTriggerTables" | "replaces"> {
  const triggers = objects.filter(({ type }) => type === "trigger");
  const insertTriggerTables = new Set(triggers.flatMap(({ firesOnInsert }) => firesOnInsert ?? []));
  const filled = triggers.flatMap(({ fillsRowByRow }) => fillsRowByRow);
  const rowByRowTables = pick(
    rowidTables,
    filled.filter((table) => !insertTriggerTables.has(table)),
  );
  const tables = [...rowByRowTables.keys()];
  const rowByRowWriters = new Map(
    triggers.map(({ name, changedTables }) => [
      name,
      tables.filter((table) => changedTables.has(table)),
    ]),
  );
  const replaces = objects.some((object) => object.replaces);
  return { rowByRowTables, rowByRowWriters, insertTriggerTables, replaces };
}

/**
 * Lists the shadow tables. SQLite treats a table as a shadow table if the part before its last underscore names a virtual
 * table.
 */
function shadowTables(objects: readonly SchemaObject[]): string[] {
  const virtual = new Set(objects.flatMap(({ module, name }) => (module === null ? [] : [name])));
  if (virtual.size === 0) return [];
  const isShadow = ({ type, name }: SchemaObject) =>
    type === "table" && virtual.has(name.slice(0, Math.max(name.lastIndexOf("_"), 0)));
  return objects.filter(isShadow).map(({ name }) => name);
}

/** The name suffixes of each module's shadow tables. */
const SHADOWS: { readonly [module: string]: readonly string[] } = {
  fts5: ["data", "idx", "content", "docsize", "config"],
  rtree: ["node", "parent", "rowid"],
  rtree_i32: ["node", "parent", "rowid"],
  geopoly: ["node", "parent", "rowid"],
};

/** Finds an object that puts an index, trigger or foreign key on a shadow table. Returns null if there is none. */
function findOverShadowTable(objects: readonly SchemaObject[]): string | null {
  const shadows = new Set(
    objects.flatMap(({ module, name }) =>
      (SHADOWS[module ?? ""] ?? []).map((ending) => `${name}_${ending}`),
    ),
  );
  if (shadows.size === 0) return null;
  return objects.find(({ changedTables }) => intersects(changedTables, shadows))?.name ?? null;
}

function pick<T>(all: ReadonlyMap<string, T>, names: Iterable<string>): ReadonlyMap<string, T> {
  const picked = new Map<string, T>();
  for (const name of names) {
    const found = all.get(name);
    if (found !== undefined) picked.set(name, found);
  }
  return picked;
}

/**
 * Finds the `_content` tables of full-text tables that have no `_docsize` table, which is normally where rowids are guarded. An
 * INSERT trigger on a `_content` table would change when SQLite flushes the full-text table's buffered changes.
 */
function contentsWithoutSizes(shadows: readonly string[]): readonly string[] {
  const all = new Set(shadows);
  const contents = shadows.filter((name) => name.endsWith("_content"));
  return contents.filter((name) => !all.has(name.replace(/content$/, "docsize")));
}

const NO_FTS5_INDEXES: Fts5IndexFacts = {
  fts5Indexes: new Set(),
  fts5IndexInTriggers: false,
  overFts5Index: null,
};

export function findFts5Indexes(objects: readonly SchemaObject[]): Fts5IndexFacts {
  const found = new Set(
    objects.flatMap(({ module, name }) => (module === "fts5" ? [`${name}_data`] : [])),
  );
  if (found.size === 0) return NO_FTS5_INDEXES;
  const views = viewsByMention(objects);
  // The loop also visits the views that it adds, so it finds nested views too.
  for (const name of found) for (const view of views.get(name) ?? []) found.add(view);
  const over = objects.find(
    ({ module, mentions }) => module !== null && intersects(mentions, found),
  );
  return {
    fts5Indexes: found,
    fts5IndexInTriggers: objects.some(
      ({ type, mentions }) => type === "trigger" && intersects(mentions, found),
    ),
    overFts5Index: over?.name ?? null,
  };
}

/** Maps each name to the views that mention it. */
function viewsByMention(objects: readonly SchemaObject[]): ReadonlyMap<string, readonly string[]> {
  const views = new Map<string, string[]>();
  for (const { type, name, mentions } of objects) {
    if (type !== "view") continue;
    for (const mention of mentions) {
      const known = views.get(mention);
      if (known === undefined) views.set(mention, [name]);
      else known.push(name);
    }
  }
  return views;
}

/** Whether the sets have a name in common. */
export function intersects(some: ReadonlySet<string>, others: ReadonlySet<string>): boolean {
  const [fewer, more] = some.size < others.size ? [some, others] : [others, some];
  for (const name of fewer) if (more.has(name)) return true;
  return false;
}

/** Facts derived from the definition of one table, index, view or trigger. */
export interface SchemaObject {
  readonly type: string;
  /** The name in lowercase, like all names in this interface. */
  readonly name: string;
  /** The table that an index belongs to, or the object's own name if it is not an index. */
  readonly table: string;
  readonly stored: StoredExpressions;
  /** All words, quoted names and strings of a trigger, view or virtual table. Empty for other objects. */
  readonly mentions: ReadonlySet<string>;
  /** Tables that a trigger changes, or that a trigger, index or foreign key belongs to. */
  readonly changedTables: ReadonlySet<string>;
  /** The module of a virtual table, or null for other objects. */
  readonly module: string | null;
  /** False for a full-text table with the `content` option. */
  readonly hasOwnContent: boolean;
  /** Whether the object may be a full-text table with the `contentless_delete` option, which FTS5 lets users abbreviate. */
  readonly hasContentlessDelete: boolean;
  /** Whether the object is an ordinary table with rowids. */
  readonly hasRowids: boolean;
  /** Whether the object has a foreign key. */
  readonly references: boolean;
  /** Whether SQLite may change rows implicitly, through ON UPDATE CASCADE, SET DEFAULT or ON CONFLICT REPLACE. */
  readonly changesItself: boolean;
  readonly replaces: boolean;
  /** The table of an INSERT trigger, or null for other objects. */
  readonly firesOnInsert: string | null;
  /** The tables that a trigger fills row by row (see `rowByRowTargets`). */
  readonly fillsRowByRow: readonly string[];
  readonly deferrable: boolean;
  readonly usesConnectionState: boolean;
  readonly mayFail: boolean;
  readonly mayRollBack: boolean;
  readonly ignoresInWrite: boolean;
  /** Whether the object is a trigger that sends a full-text command that may change connection state. */
  readonly sendsFtsCommand: boolean;
}

const NO_NAMES: ReadonlySet<string> = new Set();
const NOT_STORED: StoredExpressions = { dates: [], currentTimeIn: null };

export function schemaObject([type, name, sql]: SchemaRow): SchemaObject {
  const tokens = tokenize(sql);
  const words = tokens.map((token) => nameAt(sql, token));
  const names = new Set(words.filter((word) => word !== null));
  const has = (...some: readonly string[]) => some.some((each) => names.has(each));
  const follows = (first: string, second: string) =>
    words.some((word, at) => word === first && words[at + 1] === second);
  const isVirtual = type === "table" && words[1] === "virtual";
  const isPlainTable = type === "table" && !isVirtual;
  const isIndex = type === "index";
  const after = (word: string) => tokens.findIndex((token) => wordOf(sql, token) === word) + 1;
  const end = tokens.findLastIndex((token) => isOperator(sql, token, ")"));
  return {
    type,
    name: foldCase(name),
    table: (isIndex ? nameAt(sql, tokens[after("on")]) : null) ?? foldCase(name),
    stored:
      isIndex || isPlainTable
        ? storedExpressions(isIndex ? "index" : "table", sql, tokens)
        : NOT_STORED,
    mentions: isPlainTable || isIndex ? NO_NAMES : names,
    changedTables: isVirtual || type === "view" ? NO_NAMES : changedTables(type, sql, tokens),
    module: isVirtual ? nameAt(sql, tokens[after("using")]) : null,
    hasOwnContent: !isVirtual || !hasOption(sql, tokens, "content"),
    hasContentlessDelete: isVirtual && words.some((word) => word?.startsWith("contentl")),
    hasRowids: isPlainTable && !words.includes("without", end + 1),
    references: has("references"),
    changesItself:
      isPlainTable &&
      (follows("update", "cascade") || follows("set", "default") || follows("conflict", "replace")),
    replaces:
      follows("conflict", "replace") || follows("replace", "into") || follows("or", "replace"),
    firesOnInsert: type === "trigger" ? insertTriggerTable(sql, tokens) : null,
    fillsRowByRow:
      type === "trigger" && has("last_insert_rowid") ? rowByRowTargets(sql, tokens) : [],
    deferrable: has("deferrable", "deferred"),
    usesConnectionState: has("last_insert_rowid", "changes"),
    mayFail: has("fail"),
    mayRollBack: has("rollback"),
    ignoresInWrite: has("raise") && ignoresInWrite(type, sql, tokens),
    sendsFtsCommand: type === "trigger" && sendsFtsCommand(sql, tokens),
  };
}

/** The usual `SELECT RAISE(IGNORE)` in a trigger does not count. */
function ignoresInWrite(type: string, sql: string, tokens: readonly Token[]): boolean {
  let isWrite = type === "view";
  return tokens.some((token, at) => {
    if (token.kind === "semicolon") isWrite = false;
    const isFirst = tokens[at - 1]?.kind === "semicolon" || wordOf(sql, tokens[at - 1]) === "begin";
    isWrite ||= isFirst && wordOf(sql, token) !== "select";
    return isWrite && wordOf(sql, token) === "raise" && wordOf(sql, tokens[at + 2]) === "ignore";
  });
}

/** Collects the tables that an object changes or belongs to. The result may include other words, such as SET. */
function changedTables(type: string, sql: string, tokens: readonly Token[]): ReadonlySet<string> {
  const names = new Set<string>();
  const before: (string | null)[] =
    type === "table" ? ["references"] : ["on", "into", "update", "delete"];
  for (const [at, token] of tokens.entries()) {
    if (!before.includes(wordOf(sql, token))) continue;
    const next = wordOf(sql, tokens[at + 1]);
    // UPDATE OR IGNORE t, DELETE FROM t
    const skipped = next === "or" ? 3 : next === "from" ? 2 : 1;
    const name = nameAt(sql, tokens[at + skipped]);
    if (name !== null) names.add(name);
  }
  return names;
}

function hasOption(sql: string, tokens: readonly Token[], name: string): boolean {
  return tokens.some((token, at) => {
    return nameAt(sql, token) === name && isOperator(sql, tokens[at + 1], "=");
  });
}
