/**
 * Facts about the schema that determine how a write is executed.
 *
 * They are derived only from the schema's text, so they are the same on every node. When in doubt,
 * they err on the side of caution.
 */

import type { Database, Statement } from "better-sqlite3";
import {
  foldCase,
  isOperator,
  nameAt,
  type Token,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import { rowidName } from "../sqlite/table-reader.ts";
import { sendsFtsCommand, usesReplace } from "./statement-shape.ts";

/** A summary of the schema. All names are lowercase. */
export interface SchemaFacts extends Fts5IndexFacts, Fts5CursorFacts {
  /**
   * Whether the schema has a virtual table. Virtual tables buffer changes until a savepoint or
   * COMMIT, so their shadow tables match across nodes only if every request, including reads, runs
   * in a savepoint.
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
  /** The tables with ON CONFLICT REPLACE, and the triggers that use REPLACE. */
  readonly replacing: ReadonlySet<string>;
  /** Ordinary tables with a rowid. */
  readonly rowidTables: ReadonlyMap<string, RowidColumns>;
  /**
   * A table that SQLite mistakes for a shadow table by name, such as `t_content` next to an
   * external-content FTS5 table `t`. Most programs would be unable to open the file if this table
   * had triggers.
   */
  readonly mistakenTable: string | null;
  /** The name of an object that puts an index, trigger or foreign key on a shadow table. */
  readonly overShadowTable: string | null;
  /**
   * True if there are no triggers, foreign keys or virtual tables, so a statement affects only its
   * target table.
   */
  readonly plain: boolean;
  /** Whether any trigger sends a full-text command that may change connection state. */
  readonly sendsFtsCommand: boolean;
  /** The INSTEAD OF UPDATE and INSTEAD OF DELETE triggers. */
  readonly viewTriggers: ReadonlySet<string>;
  /** The views that may use an unknown collation or a trigger's row (see view-cache-reset.ts). */
  readonly suspectViews: readonly string[];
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

/** Facts about FTS5's cursor ids, which differ between nodes (see fts5-cursor-id.ts). */
export interface Fts5CursorFacts {
  /** The lowercase names of the full-text tables. */
  readonly fts5Tables: readonly string[];
  /** Whether any view or trigger may use a cursor id. */
  readonly mayUseCursorId: boolean;
  /** The full-text tables with external content. */
  readonly externalContents: readonly ExternalContent[];
}

interface ExternalContent {
  readonly name: string;
  /** The values of the options `content` and `content_rowid`. */
  readonly table: string;
  readonly key: string;
}

/** Names of a table's rowid. */
export interface RowidColumns {
  /** An SQL name for the rowid, or undefined if other columns shadow all of its names. */
  readonly rowid: string | undefined;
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
    // A table or view can take the name of a table-valued function, but not in `temp`. All of the
    // engine's SQL relies on that.
    this.#columns = database.prepare(
      "SELECT name, type, pk FROM temp.pragma_table_xinfo(?, 'main')",
    );
  }

  /**
   * Call this when the schema may have changed. Set `onlyAdded` if objects have only been added.
   */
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
    return summarize(this.#known.values());
  }

  #describe(row: SchemaRow): Known {
    const object = schemaObject(row);
    const columns = object.hasRowids ? this.#columnsOf(row[1]) : null;
    return { sql: row[2], object, columns, listsColumns: /pragma_table_x?info/i.test(row[2]) };
  }

  #columnsOf(table: string): RowidColumns {
    return { rowid: rowidName(this.#columns.all(table)) };
  }
}

/**
 * Summarizes the schema in a single pass, because a script may change the schema thousands of
 * times.
 */
function summarize(known: Iterable<Known>): SchemaFacts {
  const rowidTables = new Map<string, RowidColumns>();
  const objects: SchemaObject[] = [];
  const found = {
    needsSavepoint: false,
    hasContentlessDelete: false,
    deferrable: false,
    usesConnectionState: false,
    listsColumns: false,
    mayFail: false,
    mayRollBack: false,
    replacing: new Set<string>(),
    plain: true,
    sendsFtsCommand: false,
    viewTriggers: new Set<string>(),
    suspectViews: [] as string[],
  };
  for (const { object, columns, listsColumns } of known) {
    objects.push(object);
    const isTrigger = object.type === "trigger";
    if (columns !== null) rowidTables.set(object.name, columns);
    found.needsSavepoint ||= object.module !== null;
    found.hasContentlessDelete ||= object.hasContentlessDelete;
    found.deferrable ||= object.deferrable;
    found.usesConnectionState ||= object.usesConnectionState;
    found.listsColumns ||= listsColumns;
    found.mayFail ||= object.mayFail;
    found.mayRollBack ||= object.mayRollBack;
    if (object.mayReplace) found.replacing.add(object.name);
    found.sendsFtsCommand ||= object.sendsFtsCommand;
    if (object.isViewTrigger) found.viewTriggers.add(object.name);
    if (object.isSuspectView) found.suspectViews.push(object.name);
    if (isTrigger || object.references || object.module !== null) found.plain = false;
  }
  const mistaken = new Set(
    objects.flatMap(({ hasOwnContent, name }) => (hasOwnContent ? [] : [`${name}_content`])),
  );
  return {
    ...found,
    rowidTables,
    mistakenTable: shadowTables(objects).find((name) => mistaken.has(name)) ?? null,
    overShadowTable: findOverShadowTable(objects),
    ...findFts5Indexes(objects),
    ...findFts5Cursors(objects),
  };
}

/**
 * Lists the shadow tables. SQLite treats a table as a shadow table if the part before its last
 * underscore names a virtual table.
 */
function shadowTables(objects: readonly SchemaObject[]): string[] {
  const virtual = new Set(objects.flatMap(({ module, name }) => (module === null ? [] : [name])));
  if (virtual.size === 0) return [];
  const isShadow = ({ type, name }: SchemaObject) =>
    type === "table" && virtual.has(name.slice(0, Math.max(name.lastIndexOf("_"), 0)));
  return objects.filter(isShadow).map(({ name }) => name);
}

/** The name suffixes of each module's shadow tables. */
export const SHADOWS: { readonly [module: string]: readonly string[] } = {
  fts5: ["data", "idx", "content", "docsize", "config"],
  rtree: ["node", "parent", "rowid"],
  rtree_i32: ["node", "parent", "rowid"],
  geopoly: ["node", "parent", "rowid"],
};

/**
 * Finds an object that puts an index, trigger or foreign key on a shadow table. Returns null if
 * there is none.
 */
function findOverShadowTable(objects: readonly SchemaObject[]): string | null {
  const shadows = new Set(
    objects.flatMap(({ module, name }) =>
      (SHADOWS[module ?? ""] ?? []).map((ending) => `${name}_${ending}`),
    ),
  );
  if (shadows.size === 0) return null;
  return objects.find(({ changedTables }) => intersects(changedTables, shadows))?.name ?? null;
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

export function findFts5Cursors(objects: readonly SchemaObject[]): Fts5CursorFacts {
  const fts5Tables = objects.flatMap(({ module, name }) => (module === "fts5" ? [name] : []));
  const mayUse = ({ operands }: SchemaObject) =>
    mayUseCursorId(fts5Tables, (name) => operands.has(name));
  return {
    fts5Tables,
    mayUseCursorId: objects.some(mayUse),
    externalContents: objects.flatMap(({ externalContent }) => externalContent ?? []),
  };
}

export const FTS5_AUXILIARY = ["bm25", "fts5_get_locale", "highlight", "snippet"];

/**
 * Returns the names that may be columns or functions. A name after FROM, JOIN, INTO or UPDATE is a
 * table.
 */
export function operandsOf(text: string, tokens: readonly Token[]): ReadonlySet<string | null> {
  const word = (at: number) => wordOf(text, tokens[at]);
  const isOperand = (_: Token, at: number): boolean => {
    if (word(at - 1) === "from") return word(at - 2) === "distinct";
    const isCommand = word(at - 3) === "into" && isOperator(text, tokens[at - 1], "(");
    return !isCommand && !["join", "into", "update"].includes(word(at - 1) ?? "");
  };
  return new Set(tokens.filter(isOperand).map((token) => nameAt(text, token)));
}

export function mayUseCursorId(tables: readonly string[], has: (name: string) => boolean): boolean {
  return tables.length > 0 && (tables.some(has) || FTS5_AUXILIARY.some(has));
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
  /**
   * All words, quoted names and strings of a trigger, view or virtual table. Empty for other
   * objects.
   */
  readonly mentions: ReadonlySet<string>;
  /** The names in a trigger or view that may be columns or functions. Empty for other objects. */
  readonly operands: ReadonlySet<string | null>;
  /** Tables that a trigger changes, or that a trigger, index or foreign key belongs to. */
  readonly changedTables: ReadonlySet<string>;
  /** The module of a virtual table, or null for other objects. */
  readonly module: string | null;
  /** False for a full-text table with the `content` option, unless it stores some columns. */
  readonly hasOwnContent: boolean;
  readonly externalContent: ExternalContent | null;
  /**
   * Whether the object may be a full-text table with the `contentless_delete` option, which FTS5
   * lets users abbreviate.
   */
  readonly hasContentlessDelete: boolean;
  /** Whether the object is an ordinary table with rowids. */
  readonly hasRowids: boolean;
  /** Whether the object has a foreign key. */
  readonly references: boolean;
  readonly deferrable: boolean;
  readonly usesConnectionState: boolean;
  readonly mayFail: boolean;
  readonly mayRollBack: boolean;
  readonly mayReplace: boolean;
  /**
   * Whether the object is a trigger that sends a full-text command that may change connection
   * state.
   */
  readonly sendsFtsCommand: boolean;
  /** Whether the object is an INSTEAD OF UPDATE or INSTEAD OF DELETE trigger. */
  readonly isViewTrigger: boolean;
  /** Whether the object is a view with `new.`, `old.` or a collation that is not built in. */
  readonly isSuspectView: boolean;
}

const NO_NAMES: ReadonlySet<string> = new Set();
const BUILT_IN_COLLATIONS = ["binary", "nocase", "rtrim"];

export function schemaObject([type, name, sql]: SchemaRow): SchemaObject {
  const tokens = tokenize(sql);
  const words = tokens.map((token) => nameAt(sql, token));
  const names = new Set(words.filter((word) => word !== null));
  const has = (...some: readonly string[]) => some.some((each) => names.has(each));
  const isVirtual = type === "table" && words[1] === "virtual";
  const isPlainTable = type === "table" && !isVirtual;
  const isIndex = type === "index";
  const after = (word: string) => tokens.findIndex((token) => wordOf(sql, token) === word) + 1;
  const end = tokens.findLastIndex((token) => isOperator(sql, token, ")"));
  const content = isVirtual ? optionOf(sql, tokens, "content") : null;
  const key =
    (isVirtual ? optionOf(sql, tokens, "content_rowid", "content_".length) : null) ?? "rowid";
  const isInsteadOf = (word: string | null, at: number) =>
    word === "instead" && words[at + 1] === "of" && words[at + 2] !== "insert";
  const isSuspect = (word: string | null, at: number) =>
    word === "collate"
      ? !BUILT_IN_COLLATIONS.includes(words[at + 1] ?? "")
      : (word === "new" || word === "old") && isOperator(sql, tokens[at + 1], ".");
  return {
    type,
    name: foldCase(name),
    operands: type === "table" || isIndex ? NO_NAMES : operandsOf(sql, tokens),
    externalContent: content ? { name, table: content, key } : null,
    mentions: isPlainTable || isIndex ? NO_NAMES : names,
    changedTables: isVirtual || type === "view" ? NO_NAMES : changedTables(type, sql, tokens),
    module: isVirtual ? nameAt(sql, tokens[after("using")]) : null,
    hasOwnContent: content === null || (has("unindexed") && storesUnindexed(sql, tokens)),
    hasContentlessDelete: isVirtual && words.some((word) => word?.startsWith("contentl")),
    hasRowids: isPlainTable && !words.includes("without", end + 1),
    references: has("references"),
    deferrable: has("deferrable", "deferred"),
    usesConnectionState: has("last_insert_rowid", "changes"),
    mayFail: has("fail"),
    mayRollBack: has("rollback"),
    mayReplace: has("replace") && usesReplace(sql, tokens),
    sendsFtsCommand: type === "trigger" && sendsFtsCommand(sql, tokens),
    isViewTrigger: type === "trigger" && words.some(isInsteadOf),
    isSuspectView: type === "view" && words.some(isSuspect),
  };
}

/**
 * Collects the tables that an object changes or belongs to. The result may include other words,
 * such as SET.
 */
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

function storesUnindexed(sql: string, tokens: readonly Token[]): boolean {
  return optionOf(sql, tokens, "contentless_unindexed", "contentless_u".length) === "1";
}

/**
 * Returns the value of an FTS5 option, whose name may be abbreviated to `lengthMin` letters, or
 * null if it is not set.
 */
function optionOf(
  sql: string,
  tokens: readonly Token[],
  name: string,
  lengthMin = 1,
): string | null {
  const at = tokens.findLastIndex((token, index) => {
    const given = nameAt(sql, token) ?? "";
    return (
      given.length >= lengthMin && name.startsWith(given) && isOperator(sql, tokens[index + 1], "=")
    );
  });
  const value = tokens[at + 2];
  return at < 0
    ? null
    : (nameAt(sql, value) ?? (value?.kind === "number" ? sql.slice(value.start, value.end) : ""));
}
