/**
 * Records which rows and columns the statements of a replay write, with temporary triggers on the
 * connection that executes them (docs/decisions/undo.md#rows-and-values).
 */

import { isDeepStrictEqual } from "node:util";
import type { Database } from "better-sqlite3";
import { quoteName } from "../../../model/tokenizer.ts";
import type { LogIndex } from "../../../raft/entry.ts";
import type { BoundArgs } from "../../../wire/statement-codec.ts";
import { ROWID_NAMES, type StoredValue } from "../sqlite/table-reader.ts";
import { DEFINING_VERBS, type StatementShape } from "../statement/statement-shape.ts";
import { ABSENT, type AbsentRows, Probes } from "./absent-rows.ts";
import { Copies } from "./copies.ts";
import { type Counter, readCounters } from "./counters.ts";
import { type IndexWriteState, IndexWrites } from "./index-writes.ts";
import {
  awaitMissing,
  beginLineage,
  type ColumnId,
  type ContentHashes,
  followChange,
  hashContent,
  isVirtual,
  keyNames,
  type Layout,
  type Lineage,
  readLayout,
  type TableLineage,
} from "./lineage.ts";
import { type Reach, readReach } from "./reach.ts";
import { keyText, MISSES_MAX, type RowEvent, RowLog, readUndoComment } from "./row-log.ts";

/** A table before the mistake. All names are in lower case. */
export interface TrackedTable {
  readonly name: string;
  readonly key: readonly ColumnId[];
  /** One for each column of the key. */
  readonly collations: readonly string[];
}

export interface TrackedState {
  readonly lineage: Lineage;
  /** Whether the mistake has an INSERT statement that may fire a trigger. */
  readonly hasInserts: boolean;
  /** The origins of the tables in which the mistake has changed a row's key. */
  readonly rekeyed: ReadonlySet<string>;
  /** The later writes that an undo has reversed in a table, by its origin. */
  readonly undone: ReadonlyMap<string, ReadonlySet<LogIndex>>;
  readonly indexWrites: IndexWriteState;
  /** The counters before each statement that may have lowered one, if no table is tracked. */
  readonly counters: readonly Counter[];
  /** Why the events may not be those of the cluster's writes, or null. */
  readonly doubt: string | null;
}

/** Returns a function that resets what a rollback does not, so a statement can run again. */
export type MarkStatement = () => () => void;

/** A statement of the replay, with its parameters. */
interface TrackedStep {
  readonly classified: { readonly shape: StatementShape };
  readonly args: BoundArgs;
}

/** What follows from the schema changes so far. */
interface SchemaState {
  readonly layout: Layout;
  readonly lineage: Lineage;
  /** The content of the dropped tables, by their origins. */
  readonly dropped: ReadonlyMap<string, ContentHashes | null>;
  /** The dropped tables whose successors have just been created, and may yet get their rows. */
  readonly unfilled: Lineage;
}

const WRITING_WORDS = ["insert", "replace", "update", "delete"];
const PREFIX = "balsa_track_";

export class WriteTracker {
  #index: LogIndex = 0;
  readonly #log: RowLog;
  readonly #tables: ReadonlyMap<string, TrackedTable>;
  /** `temp.user_version` selects one of these, so a rollback returns to an earlier one. */
  readonly #states: SchemaState[] = [];
  #current = 0;
  #database: Database | null = null;
  /** The columns whose assignments are recorded, by table. It is null during the mistake. */
  #watched: ReadonlyMap<string, readonly ColumnId[]> | null = null;
  #hasInserts = false;
  #hasVirtual = false;
  #doubt: string | null = null;
  readonly #rekeyed = new Set<string>();
  readonly #undone = new Map<string, Set<LogIndex>>();
  readonly #counters: Counter[] = [];
  #absent: AbsentRows | null = null;
  #probes: { state: SchemaState; all: Probes } | null = null;
  /** The writes that have missed each absent row. */
  readonly #misses = new Map<string, LogIndex[]>();
  /** See `Probes`. */
  readonly #derived = new Set<string>();
  readonly #indexWrites = new IndexWrites();
  readonly #copies = new Copies();
  #reach: { state: SchemaState; of: (shape: StatementShape) => Reach } | null = null;
  /** How often the running statement has fired each trigger. */
  readonly #visits = new Map<string, number>();
  /** What the triggers report, by the number that they pass. */
  readonly #sources: { table: string; kind: RowEvent["kind"]; column: ColumnId }[] = [];
  readonly #sourceNumbers = new Map<string, number>();
  /** The statement of an undo that is running. */
  #undo: {
    first: LogIndex;
    moved: readonly bigint[];
    table: TableLineage;
    shape: StatementShape;
  } | null = null;

  /** @param layout the schema before the mistake */
  constructor(logPath: string, tables: readonly TrackedTable[], layout: Layout) {
    const lineage = tables.map(({ name, key }) => beginLineage(layout, name, key));
    this.#enter({ layout, lineage, dropped: new Map(), unfilled: [] });
    this.#log = new RowLog(logPath);
    this.#tables = new Map(tables.map((table) => [table.name, table]));
  }

  /** Begins to observe a connection, which replaces any earlier one. */
  attach(database: Database): void {
    this.#database = database;
    const options = { varargs: true, safeIntegers: true };
    database.function(`${PREFIX}note`, options, (source, ...key) => {
      const { table = "", kind = "insert", column = "" } = this.#sources[Number(source)] ?? {};
      this.#note(table, key as StoredValue[], kind, column);
    });
    database.function(`${PREFIX}visit`, (trigger: string) => {
      this.#visits.set(trigger, (this.#visits.get(trigger) ?? 0) + 1);
      return 1;
    });
    database.function(`${PREFIX}rekey`, (source: number) => {
      if (this.#watched === null) this.#rekeyed.add(this.#sources[source]?.table ?? "");
    });
    database.function(`${PREFIX}miss`, options, (source, ...key) => {
      this.#noteMiss(this.#sources[Number(source)]?.table ?? "", key as StoredValue[]);
    });
    this.#attachAbsent();
    this.#enter(this.#states[this.#current] as SchemaState);
  }

  #attachAbsent(): void {
    this.#probes = null;
    if (this.#absent !== null && this.#database?.open === true)
      this.#database.prepare(`ATTACH ? AS ${ABSENT}`).run(this.#absent.path);
  }

  /**
   * Whether the digests of entries can differ from the leader's. A trigger can make a virtual table
   * flush earlier, and the digest counts the rows of its shadow tables.
   */
  get changesDigests(): boolean {
    return this.#hasVirtual;
  }

  /**
   * @param watched the columns that the mistake has changed, by table
   * @param absent null if it has deleted and changed no row
   */
  endMistake(watched: ReadonlyMap<string, readonly ColumnId[]>, absent: AbsentRows | null): void {
    [this.#watched, this.#absent] = [watched, absent];
    this.#attachAbsent();
    const state = this.#state();
    this.#enter({ ...state, lineage: state.lineage.map(awaitMissing) });
  }

  /** Makes the events so far readable. */
  flush(): TrackedState {
    this.#log.commit();
    return {
      lineage: this.#state().lineage,
      hasInserts: this.#hasInserts,
      rekeyed: this.#rekeyed,
      undone: this.#undone,
      indexWrites: this.#indexWrites.state,
      counters: this.#counters,
      doubt: this.#doubt,
    };
  }

  close(): void {
    this.#log.close();
  }

  /** Names the entry that the next statements belong to. */
  applying(index: LogIndex): void {
    this.#index = index;
  }

  /** Executes one statement of the replay. */
  run(
    { classified: { shape }, args }: TrackedStep,
    execute: () => void,
    mark: MarkStatement,
  ): void {
    const { verb, names, strings } = shape;
    if (this.#tables.size === 0) {
      if (verb === "drop" || names.has("sqlite_sequence") || strings.has("sqlite_sequence"))
        this.#counters.push(...readCounters(this.#database as Database));
      return execute();
    }
    if (DEFINING_VERBS.has(verb) || names.has("sqlite_schema") || names.has("sqlite_master"))
      return this.#changeSchema(shape, execute);
    if (!WRITING_WORDS.some((one) => names.has(one))) return execute();
    const state = this.#state();
    const comment = readUndoComment(shape.text);
    const isTarget = ({ name, exists }: TableLineage) => exists && name === shape.target;
    const table = state.lineage.find(isTarget);
    if (comment === null || table === undefined) {
      if (this.#reach?.state !== state)
        this.#reach = { state, of: readReach(this.#database as Database) };
      const reach = this.#reach.of(shape);
      this.#hasInserts ||= this.#watched === null && reach.triggered.has(shape.insertTarget);
      if (this.#watched !== null)
        this.#copies.noteWrite(shape, reach.words, state.lineage, state.layout);
      const time = this.#watched === null ? "mistaken" : "later";
      if (this.#hasVirtual) this.#indexWrites.noteWrite(shape, reach.words, state, time);
      this.#probe(shape, args, state);
      if (table !== undefined && this.#fillsEmpty(shape, table)) this.#copyRows(table, execute);
      else this.#write(reach, execute, mark);
      return;
    }
    this.#undone.set(
      table.origin,
      (this.#undone.get(table.origin) ?? new Set()).add(comment.first),
    );
    const { end } = this.#log;
    this.#undo = { ...comment, table, shape };
    try {
      execute();
      for (const rowid of comment.moved) this.#note(table.origin, [rowid], "move", "");
    } catch (error) {
      // Any other statement that is rolled back can only cause a needless conflict.
      this.#log.truncate(end);
      throw error;
    } finally {
      this.#undo = null;
    }
  }

  /**
   * A trigger makes SQLite visit the rows in another order. If that can matter, the run with the
   * triggers only supplies the events, and is replaced by one without them, as in the cluster.
   */
  #write(reach: Reach, execute: () => void, mark: MarkStatement): void {
    const database = this.#database as Database;
    const rewind = mark();
    let hasFailed = false;
    this.#visits.clear();
    database.exec(`SAVEPOINT ${PREFIX}`);
    try {
      execute();
    } catch (error) {
      if (!database.inTransaction) throw error;
      hasFailed = true;
    }
    let [inserts, updates] = [0, 0];
    for (const [trigger, count] of this.#visits)
      if (trigger.endsWith("insert")) inserts = Math.max(inserts, count);
      else if (!trigger.endsWith("delete")) updates = Math.max(updates, count);
    const mayHitOthers =
      (inserts > 1 && reach.isVolatile) ||
      (updates > 0 && reach.picksRows) ||
      (updates > 1 && reach.passesValues);
    if (!hasFailed && !mayHitOthers && updates <= 1) {
      database.exec(`RELEASE ${PREFIX}`);
      return;
    }
    const { lineage, layout } = this.#state();
    const tables = lineage.filter(({ name, exists }) => exists && reach.words.has(name));
    const content = () =>
      (mayHitOthers ? tables : []).map(
        (one) => isVirtual(one) || hashContent(database, one, layout),
      );
    const tracked = content();
    database.exec(`ROLLBACK TO ${PREFIX}; RELEASE ${PREFIX}`);
    rewind();
    this.#withoutTriggers(tables, execute);
    this.#setTriggers(lineage, layout);
    if (hasFailed || !isDeepStrictEqual(tracked, content()))
      this.#doubt ??= `which rows write ${this.#index} has changed depends on their order`;
  }

  #note(table: string, key: readonly StoredValue[], kind: RowEvent["kind"], column: ColumnId) {
    const undo = this.#undo?.table.origin === table ? this.#undo : null;
    // The writes of the triggers that an undo fires count as ordinary ones.
    const isOwn =
      undo?.shape.verb === "update"
        ? undo.shape.names.has(undo.table.columns.get(column)?.name ?? "\0")
        : kind === (undo?.moved.length === 0 ? "insert" : "move");
    const event = { index: this.#index, kind, column, undone: isOwn ? (undo?.first ?? 0) : 0 };
    this.#log.add(table, keyText(key, this.#tables.get(table)?.collations ?? []), event);
  }

  #noteMiss(table: string, key: readonly StoredValue[]): void {
    const id = `${table}\0${keyText(key, [])}`;
    const writes = this.#misses.get(id) ?? [];
    if (this.#undo !== null || writes.length === MISSES_MAX || writes.includes(this.#index)) return;
    this.#misses.set(id, [...writes, this.#index]);
    this.#note(table, key, "miss", "");
  }

  #probe(shape: StatementShape, args: BoundArgs, { lineage, layout }: SchemaState): void {
    const probes = this.#currentProbes();
    const { size } = this.#derived;
    probes?.run(shape, args);
    if (this.#derived.size === size) return;
    this.#probes = null;
    this.#setTriggers(lineage, layout);
  }

  #currentProbes(): Probes | null {
    const state = this.#states[this.#current] as SchemaState;
    if (this.#absent === null) return null;
    if (this.#probes?.state !== state) {
      const report = (origin: string, key: readonly string[]) =>
        `${PREFIX}miss(${this.#sourceOf(origin, "miss", "")}, ${key})`;
      const lost = { absent: this.#absent, derived: this.#derived };
      this.#probes = { state, all: new Probes(this.#database as Database, lost, state, report) };
    }
    return this.#probes.all;
  }

  #changeSchema(shape: StatementShape, execute: () => void): void {
    const { verb, names, strings } = shape;
    const database = this.#database as Database;
    const { layout: earlier, lineage, dropped: known, unfilled: waiting } = this.#state();
    const dropped = new Map(known);
    const named = lineage.filter(
      ({ name, exists }) => exists && (names.has(name) || strings.has(name)),
    );
    if (verb === "drop")
      for (const table of named) dropped.set(table.origin, hashContent(database, table, earlier));
    this.#currentProbes()?.noteSchemaChange(shape);
    // The triggers would keep a column from being dropped.
    if (verb === "alter") this.#withoutTriggers(named, execute, false);
    else execute();
    const layout = readLayout(database, earlier);
    this.#copies.noteSchemaChange(shape, earlier, layout);
    this.#indexWrites.noteSchemaChange(earlier, layout);
    const followed = this.#follow(lineage, earlier, { layout, dropped });
    const unfilled = lineage.flatMap((table, at) => {
      const { name, sql, exists } = followed[at] as TableLineage;
      if (table.exists)
        return waiting.filter(
          ({ origin }) => origin === table.origin && exists && sql === table.sql,
        );
      return exists && name === table.name && !table.isAwaited && this.#watched ? [table] : [];
    });
    this.#enter({ layout, lineage: followed, dropped, unfilled });
  }

  #follow(
    lineage: Lineage,
    earlier: Layout,
    { layout, dropped }: Pick<SchemaState, "layout" | "dropped">,
  ): Lineage {
    const database = this.#database as Database;
    return followChange(lineage, {
      earlier,
      layout,
      isMistake: this.#watched === null,
      copies: this.#copies,
      contentAtDrop: ({ origin }) => dropped.get(origin) ?? null,
      content: (table) => hashContent(database, table, layout),
      refilled: (table) => this.#noteAll(table, layout),
    });
  }

  #fillsEmpty({ insertTarget, allColumns, names }: StatementShape, table: TableLineage): boolean {
    if (insertTarget === null || isVirtual(table) || !names.has("select")) return false;
    if (!allColumns && !this.#state().unfilled.some(({ origin }) => origin === table.origin))
      return false;
    const sql = `SELECT 1 FROM main.${quoteName(table.name)} LIMIT 1`;
    return this.#database?.prepare(sql).get() === undefined;
  }

  /**
   * `INSERT … SELECT *` keeps the rowids if its table is empty and has no trigger, so it must run
   * without the tracker's. All rows are new then, unless they complete a rebuild.
   */
  #copyRows(table: TableLineage, execute: () => void): void {
    const state = this.#state();
    const { layout, lineage } = state;
    this.#withoutTriggers([table], execute);
    this.#setTriggers(lineage, layout);
    const dropped = state.unfilled.filter(({ origin }) => origin === table.origin);
    const [rebuilt] = this.#follow(dropped, layout, state);
    if (rebuilt === undefined || rebuilt.isDoubtful) this.#noteAll(table, layout);
    if (rebuilt === undefined) return;
    this.#enter({
      ...state,
      lineage: lineage.map((one) => (one === table ? rebuilt : one)),
      unfilled: state.unfilled.filter((one) => !dropped.includes(one)),
    });
  }

  /** Unless the statement fails, the caller must create the triggers again. */
  #withoutTriggers(tables: Lineage, execute: () => void, keepsProbes = true): void {
    const { layout, lineage } = this.#state();
    const others = lineage.filter((one) => !tables.includes(one));
    this.#setTriggers(others, layout, keepsProbes);
    try {
      execute();
    } catch (error) {
      if (this.#database?.inTransaction === true) this.#setTriggers(lineage, layout);
      throw error;
    }
  }

  /** Records that all rows of a table are new. */
  #noteAll(table: TableLineage, layout: Layout): void {
    const key = keyNames(table, layout)?.map(quoteName);
    if (key === undefined) return;
    const sql = `SELECT ${key} FROM main.${quoteName(table.name)}`;
    const rows = (this.#database as Database).prepare<[], StoredValue[]>(sql).raw().safeIntegers();
    for (const row of rows.iterate())
      for (const kind of ["delete", "insert"] as const) this.#note(table.origin, row, kind, "");
  }

  #state(): SchemaState {
    if (this.#database?.open === true)
      this.#current = Number(this.#database.pragma("temp.user_version", { simple: true }));
    return this.#states[this.#current] as SchemaState;
  }

  #enter(state: SchemaState): void {
    this.#current = this.#states.push(state) - 1;
    this.#hasVirtual ||= [...state.layout.values()].some(isVirtual);
    if (this.#database?.open !== true) return;
    this.#database.pragma(`temp.user_version = ${this.#current}`);
    this.#setTriggers(state.lineage, state.layout);
  }

  /** Creates and drops triggers until exactly these tables have theirs. */
  #setTriggers(tables: Lineage, layout: Layout, hasProbes = true): void {
    const database = this.#database as Database;
    const wanted = new Map(tables.flatMap((table) => this.#triggersOf(table, layout)));
    for (const [at, twin] of ((hasProbes && this.#currentProbes()?.triggers) || []).entries())
      wanted.set(`${PREFIX}probe_${at}`, `TRIGGER ${PREFIX}probe_${at} ${twin}`);
    const existing = database
      .prepare<[], [string, string]>(
        `SELECT name, sql FROM temp.sqlite_schema WHERE type = 'trigger' AND name GLOB '${PREFIX}*'`,
      )
      .raw()
      .all();
    for (const [name, sql] of existing)
      if (sql === `CREATE ${wanted.get(name)}`) wanted.delete(name);
      else database.exec(`DROP TRIGGER temp.${name}`);
    for (const definition of wanted.values()) database.exec(`CREATE TEMP ${definition}`);
  }

  /** Returns the name and the definition of each trigger. */
  #triggersOf(table: TableLineage, layout: Layout): [string, string][] {
    const key = keyNames(table, layout)?.map(quoteName);
    if (key === undefined || isVirtual(table)) return [];
    const note = (kind: RowEvent["kind"], row: string, column = "") => {
      const source = this.#sourceOf(table.origin, kind, column);
      return `SELECT ${PREFIX}note(${source}, ${key.map((one) => `${row}.${one}`)});`;
    };
    const trigger = (suffix: string, event: string, body: string, when = "1"): [string, string] => {
      const name = `${PREFIX}${this.#sourceOf(table.origin, "insert", "")}_${suffix}`;
      const on = `main.${quoteName(table.name)}`;
      return [
        name,
        `TRIGGER ${name} AFTER ${event} ON ${on} WHEN ${PREFIX}visit('${name}') AND (${when}) BEGIN ${body} END`,
      ];
    };
    const [inserted, deleted] = [note("insert", "new"), note("delete", "old")];
    const collations = this.#tables.get(table.origin)?.collations ?? [];
    const isMoved = key
      .map(
        (one, at) =>
          `old.${one} IS NOT new.${one} COLLATE ${quoteName(collations[at] ?? "binary")}`,
      )
      .join(" OR ");
    const moved = `${deleted}${inserted} SELECT ${PREFIX}rekey(${this.#sourceOf(table.origin, "insert", "")});`;
    const assignments = (this.#watched?.get(table.origin) ?? []).flatMap((id, at) => {
      const { name = "", exists = false } = table.columns.get(id) ?? {};
      const event = `UPDATE OF ${quoteName(name)}`;
      return exists ? [trigger(`${at}`, event, note("assign", "new", id))] : [];
    });
    return [
      trigger("insert", "INSERT", inserted),
      trigger("delete", "DELETE", deleted),
      trigger("move", `UPDATE OF ${[...key, ...ROWID_NAMES]}`, moved, isMoved),
      ...assignments,
    ];
  }

  #sourceOf(table: string, kind: RowEvent["kind"], column: ColumnId): number {
    const id = `${table}\0${kind}\0${column}`;
    const number = this.#sourceNumbers.get(id) ?? this.#sources.push({ table, kind, column }) - 1;
    this.#sourceNumbers.set(id, number);
    return number;
  }
}
