/**
 * Appends the changes of each statement to the database's feed (docs/decisions/changes.md#capture).
 *
 * Invariant: between requests and steps, the temporary triggers and `balsa_captured` match the
 * schema and the feed's settings. They change only together with those, so any rollback keeps that
 * true, and a new connection has the same ones as an old one.
 */

import type { Database, Statement } from "better-sqlite3";
import { FEED_TABLE } from "../../../model/changes.ts";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import { messageOf } from "../../../std/error-message.ts";
import { type Heading, operationOf } from "../../../wire/change-codec.ts";
import { type FeedPoint, FeedTables } from "../../shared/changes/feed-tables.ts";
import {
  cannotFollow,
  describeFollowed,
  type FeedTable,
  type ListedTable,
  listFollowed,
} from "../../shared/changes/followed-table.ts";
import { isCompileError } from "../../shared/hazards/column-names.ts";
import { connectionUseOf } from "../../shared/statement/bytecode.ts";
import type { PreparedStatement } from "../../shared/statement/prepared-statement.ts";
import { intersects, type SchemaFacts } from "../../shared/statement/schema-facts.ts";
import { countsChanges } from "../../shared/statement/statement-rules.ts";
import type { ConnectionValues } from "../determinism/connection-values.ts";
import { CaptureSql, TRIGGER_EVENTS, triggerName } from "./capture-sql.ts";

/** A record ends with the change that makes it this large. */
const RECORD_BYTES = 64 * 1024;
/**
 * A statement that fills a new table with more rows is recorded as a `reset`. The copy in a rebuild
 * would otherwise push all other changes out of the feed.
 */
const NEW_TABLE_ROWS_MAX = 100_000;
const NO_DATA = Buffer.alloc(0);

const CAPTURED = `CREATE TEMP TABLE IF NOT EXISTS balsa_captured(
  id INTEGER PRIMARY KEY, name TEXT, definition TEXT, description TEXT)`;

interface CapturedRow {
  readonly id: number;
  /** In lowercase. */
  readonly name: string;
  readonly definition: string;
  /** A `FeedTable` as JSON. */
  readonly description: string;
  /** 0 once the table has been dropped or altered, which takes its triggers away. */
  readonly hasTriggers: number;
}

interface Captured {
  readonly table: FeedTable;
  readonly heading: string;
  readonly changes: Statement<[number], [order: number, change: Buffer]>;
  insertion?: Statement<[number | bigint], Buffer>;
}

export interface ChangeCaptureParts {
  readonly values: Pick<ConnectionValues, "ignore" | "addOwnChanges">;
  nowMs(): number;
  /** Called when the feed has grown. */
  appended(): void;
}

export class ChangeCapture {
  readonly feed: FeedTables;
  readonly #database: Database;
  readonly #parts: ChangeCaptureParts;
  /** By id, which is never used twice. */
  readonly #cache = new Map<number, Captured>();
  #nextId = 1;
  #isUsed = false;
  /** Whether the running request has changed the schema or the settings since `update`. */
  #isOutdated = false;
  /** The ids of the tables that the running statement has touched. */
  readonly #touched = new Set<number>();
  /** The result of `balsa_touch`. */
  #mayReplace: 0 | 1 | null = 0;
  /** The feed's position before the transaction, or null if it has appended nothing. */
  #began: number | null = null;
  /** The end of the feed, while only single inserts have run, which no savepoint undoes. */
  #tail: FeedPoint | null = null;

  /** No transaction may be open. */
  constructor(database: Database, parts: ChangeCaptureParts) {
    this.#database = database;
    this.#parts = parts;
    this.feed = new FeedTables(database);
    this.#install(false);
  }

  /** False if the database has had no feed since the connection was opened. */
  get isUsed(): boolean {
    return this.#isUsed;
  }

  /** The size of the feed, or 0. */
  get bytes(): number {
    return this.#isUsed && this.feed.settings() !== null ? this.feed.size().bytes : 0;
  }

  /** Call this before a request or transaction, and when SQLite's own transaction ends. */
  beginTransaction(): void {
    this.#began = null;
    this.#tail = null;
  }

  beforeStatement(prepared: PreparedStatement, { replacing }: SchemaFacts): void {
    if (!this.#isUsed) return;
    this.#touched.clear();
    const mayReplace =
      prepared.shape.usesReplace ||
      (replacing.size > 0 &&
        countsChanges(prepared) &&
        intersects(connectionUseOf(this.#database, prepared).triggers, replacing));
    this.#mayReplace = mayReplace ? 1 : 0;
  }

  /** The rows that the triggers of a failed statement have left. The rollback removes them. */
  get notedRows(): number {
    if (this.#touched.size === 0) return 0;
    return this.feed.prepared<number>("SELECT count(*) FROM main.balsa_touched").pluck().get() ?? 0;
  }

  /** Records the changes of a statement that has succeeded. */
  afterStatement(): void {
    if (this.#touched.size === 0) return;
    for (const id of this.#touched) this.#record(id);
    this.#touched.clear();
    const { changes } = this.feed.prepared("DELETE FROM main.balsa_touched").run();
    this.#parts.values.addOwnChanges(2 * changes);
  }

  /** The fast path calls this instead of `beforeStatement`, for `FastPlan.isCaptured`. */
  beforeInsert(): void {
    this.#mayReplace = null;
    if (this.#touched.size > 0) this.#touched.clear();
  }

  /** @param isAlone whether the insert is a transaction by itself */
  afterInsert(rowid: number | bigint, isAlone: boolean): void {
    const [id = 0] = this.#touched;
    const captured = this.#captured(id);
    captured.insertion ??= this.#database
      .prepare<[number | bigint], Buffer>(new CaptureSql(id, captured.table).insertion)
      .pluck();
    if (isAlone) this.#began = null;
    const tail = this.#append(captured.heading, captured.insertion.get(rowid) as Buffer);
    if (isAlone) this.#tail = tail;
  }

  // --- changes of rows ---------------------------------------------------------------------------

  /** Deletions come first, because a consumer may need their unique values for the other rows. */
  #record(id: number): void {
    const captured = this.#captured(id);
    const first = this.#read(captured, 0);
    if (first.next === null)
      return this.#appendChanges(captured, [...first.deletions, ...first.others]);
    if (this.#fillsNewTable(id, captured)) return this.#appendReset(captured.table);
    const kinds = new Set<"deletions" | "others">(["deletions"]);
    for (const kind of kinds)
      for (let page = first; ; page = this.#read(captured, page.next)) {
        this.#appendChanges(captured, page[kind]);
        if (page.others.length > 0) kinds.add("others");
        if (page.next === null) break;
      }
  }

  /** Reads as many changes as fit into a record. `next` is null if there are no more. */
  #read({ changes }: Captured, after: number) {
    const page = { deletions: [] as Buffer[], others: [] as Buffer[], next: null as number | null };
    let bytes = 0;
    for (const [order, change] of changes.iterate(after)) {
      const operation = operationOf(change);
      if (operation !== null) (operation === "delete" ? page.deletions : page.others).push(change);
      bytes += change.length;
      if (bytes >= RECORD_BYTES) return { ...page, next: order };
    }
    return page;
  }

  #fillsNewTable(id: number, { table }: Captured): boolean {
    if (this.#began === null) return false;
    const count = "SELECT count(*) FROM main.balsa_touched WHERE balsa_table = ?";
    if ((this.feed.prepared<number>(count).pluck().get(id) ?? 0) <= NEW_TABLE_ROWS_MAX)
      return false;
    const isNew = `SELECT 1 FROM main.${FEED_TABLE} WHERE position > ?
      AND heading ->> 'event' = 'reset' AND heading ->> 'table' = ? AND NOT heading ->> 'hasRows'`;
    return this.feed.prepared(isNew).get(this.#began, table.heading.table) !== undefined;
  }

  #appendChanges({ heading }: Captured, changes: readonly Buffer[]): void {
    if (changes.length === 0) return;
    this.#append(heading, changes.length === 1 ? (changes[0] as Buffer) : Buffer.concat(changes));
  }

  #append(heading: string, data: Buffer): FeedPoint {
    const tail = this.#tail ?? this.feed.tail();
    this.#began ??= tail.position;
    this.#parts.values.addOwnChanges(1);
    this.#parts.appended();
    // The transaction may have replaced the feed with a new one.
    const began = Math.min(this.#began, tail.position);
    return this.feed.append(tail, began, this.#parts.nowMs(), heading, data);
  }

  #captured(id: number): Captured {
    const known = this.#cache.get(id);
    if (known !== undefined) return known;
    const stored = "SELECT description FROM temp.balsa_captured WHERE id = ?";
    const table: FeedTable = JSON.parse(this.feed.prepared<string>(stored).pluck().get(id) ?? "");
    const changes = this.#database
      .prepare<[number], [number, Buffer]>(new CaptureSql(id, table).changes)
      .safeIntegers(false)
      .raw();
    const captured: Captured = { table, heading: JSON.stringify(table.heading), changes };
    this.#cache.set(id, captured);
    return captured;
  }

  // --- changes of the schema ---------------------------------------------------------------------

  /**
   * Removes the triggers of a table, or of all if the name is null, before a statement that they
   * could disturb. `update` then reports a `reset`.
   */
  release(table: string | null): void {
    this.#isOutdated = true;
    if (!this.#isUsed) return;
    for (const { id, name } of this.#capturedRows()) if (name === (table ?? name)) this.#drop(id);
  }

  /** Call this before the feed's settings change. */
  beforeSettings(): void {
    // A failed step must leave the same value as on the followers, which skip that step.
    this.#began ??= this.feed.settings() === null ? 0 : this.feed.tail().position;
    this.#isOutdated = true;
  }

  schemaChanged(): void {
    this.#isOutdated = true;
  }

  /** Call this when a request has been rolled back, along with all of its schema changes. */
  requestUndone(): void {
    this.#isOutdated = false;
  }

  /**
   * Brings the triggers up to date, and records how the followed tables have changed.
   * @throws BalsaError REFUSED if one of them cannot be followed
   */
  update(): void {
    if (!this.#isOutdated) return;
    this.#isOutdated = false;
    this.#parts.values.ignore(() => this.#install(true));
  }

  #install(isReported: boolean): void {
    const settings = this.feed.settings();
    if (settings === null && !this.#isUsed) return;
    this.#prepareConnection();
    this.#database.exec(CAPTURED);
    this.#cache.clear();
    const followed = settings === null ? [] : listFollowed(this.#database, settings);
    const before = new Map(this.#capturedRows().map((row) => [row.name, row]));
    const names = new Set(followed.map(({ name }) => foldCase(name)));
    for (const row of before.values()) {
      if (names.has(row.name)) continue;
      this.#forget(row.id);
      const { table } = (JSON.parse(row.description) as FeedTable).heading;
      if (settings !== null) this.#appendEvent({ table, event: "drop" });
    }
    for (const listed of followed) {
      const row = before.get(foldCase(listed.name));
      const kept = row?.hasTriggers ? row : undefined;
      if (kept?.definition === listed.definition) continue;
      if (row !== undefined) this.#forget(row.id);
      const table = this.#capture(listed);
      if (isReported) this.#report(kept && JSON.parse(kept.description), table);
    }
  }

  #prepareConnection(): void {
    this.#isUsed = true;
    if (!this.feed.loadFunctions()) return;
    this.#database.function("balsa_touch", { directOnly: true, safeIntegers: false }, (id) => {
      this.#touched.add(id as number);
      return this.#mayReplace;
    });
  }

  /** Sorted by name, because the ids differ between nodes. */
  #capturedRows(): CapturedRow[] {
    const exists = "SELECT 1 FROM temp.sqlite_schema WHERE name = 'balsa_captured'";
    if (this.feed.prepared(exists).get() === undefined) return [];
    const names = "SELECT name FROM temp.sqlite_schema";
    const triggers = new Set(this.feed.prepared<string>(names).pluck().all());
    return this.feed
      .prepared<CapturedRow>("SELECT * FROM temp.balsa_captured ORDER BY name")
      .all()
      .map((row) => ({
        ...row,
        hasTriggers: Number(triggers.has(triggerName(row.id, "AFTER INSERT"))),
      }));
  }

  #capture({ name, definition }: ListedTable): FeedTable {
    const table = describeFollowed(this.#database, name);
    const id = this.#nextId++;
    const sql = new CaptureSql(id, table);
    try {
      this.#database.prepare(sql.trial);
    } catch (error) {
      if (!isCompileError(error)) throw error;
      throw cannotFollow(name, `a unique index cannot be evaluated alone (${messageOf(error)})`);
    }
    this.#database.exec(sql.triggers);
    this.feed
      .prepared("INSERT INTO temp.balsa_captured VALUES (?, ?, ?, ?)")
      .run(id, foldCase(name), definition, JSON.stringify(table));
    return table;
  }

  #drop(id: number): void {
    for (const event of TRIGGER_EVENTS)
      this.#database.exec(`DROP TRIGGER IF EXISTS temp.${triggerName(id, event)}`);
  }

  #forget(id: number): void {
    this.#drop(id);
    this.feed.prepared("DELETE FROM temp.balsa_captured WHERE id = ?").run(id);
  }

  /** A table that has kept its triggers can only have gained columns, or changed its indexes. */
  #report(before: FeedTable | undefined, table: FeedTable): void {
    const added = table.columns.slice(before?.columns.length);
    const isSameKey = JSON.stringify(before?.heading.key) === JSON.stringify(table.heading.key);
    if (!isSameKey || added.some(({ hidden }) => hidden !== 0)) return this.#appendReset(table);
    if (added.length === 0) return;
    // No statement has written to the table since, so all rows have the same values.
    const values = added.map(({ name }) => quoteName(name));
    const nulls = values.map(() => "NULL");
    const select = `SELECT ifnull((SELECT balsa_pack(${values})
      FROM main.${quoteName(table.heading.table)} LIMIT 1), balsa_pack(${nulls}))`;
    const data = this.#database.prepare<[], Buffer>(select).pluck().get();
    this.#appendEvent({ ...table.heading, event: "addColumns", added: added.length }, data);
  }

  #appendReset({ heading }: FeedTable): void {
    const any = this.#database.prepare(`SELECT 1 FROM main.${quoteName(heading.table)} LIMIT 1`);
    this.#appendEvent({ ...heading, event: "reset", hasRows: any.get() !== undefined });
  }

  #appendEvent(heading: Heading, data: Buffer = NO_DATA): void {
    this.#append(JSON.stringify(heading), data);
  }
}
