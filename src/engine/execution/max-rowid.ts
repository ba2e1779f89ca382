/**
 * Rejects rows that have the largest possible rowid, 2^63 − 1.
 *
 * If a table contains such a row, SQLite picks random rowids for new rows, and these would differ between nodes. Unlike random(),
 * that source of randomness cannot be replaced. The row must not exist even briefly, so there are three checks:
 * - After a statement, Balsa checks the inserted rowid, or searches the table if several rows changed.
 * - If a statement could also delete the row, Balsa adds RETURNING to check the rowid of every written row.
 * - Temporary triggers guard tables that a statement changes indirectly, for example through a trigger.
 *
 * The triggers from stored-dates.ts are installed at the same time.
 *
 * Some of these triggers are on shadow tables, which SQLite's defensive mode forbids. That mode is disabled only while this
 * module creates or loads the triggers, and never while a client's statement is compiled or executed.
 */

import type { Database, Statement } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { quoteName, type Token, tokenize, wordOf } from "../../model/tokenizer.ts";
import { ROWID_NAMES } from "../content/table-reader.ts";
import { beginsNextRow } from "../statement/row-by-row.ts";
import type { RowidColumns, SchemaFacts } from "../statement/schema-facts.ts";
import type { StatementShape } from "../statement/statement-shape.ts";
import { type GuardTrigger, storedDateTriggers } from "./stored-dates.ts";

export const ROWID_MAX = 2n ** 63n - 1n;
/** After an insert at or above this rowid, the table is searched, because only the last inserted rowid is known. */
export const ROWID_SUSPECT = 2 ** 32;

/** A single statement could use up the rowids after this one. */
const NEAR_END = ROWID_MAX - 2n ** 32n;

const SEQUENCES = "sqlite_sequence";

/** The error message for the largest rowid, which the triggers also raise. */
export const ROWID_REFUSED =
  `a row would have the largest rowid, ${ROWID_MAX}: SQLite would then choose random rowids, which differ between ` +
  "nodes; use a smaller one";

/** The SQL function that the triggers call for a rowid near the end. Its argument is whether that is the largest one. */
const REPORT = "balsa_largest_rowid";

/**
 * A trigger on a shadow table that is never written. When SQLite reloads the schema in defensive mode, as after some rollbacks,
 * it silently omits all triggers on shadow tables. This canary trigger reveals whether that has happened.
 */
const CANARY = "balsa_canary_trigger";
const CREATE_CANARY = `
  CREATE VIRTUAL TABLE temp.balsa_canary USING rtree(id, low, high);
  CREATE TEMP TRIGGER ${CANARY} AFTER INSERT ON balsa_canary_rowid BEGIN SELECT 1; END`;

export class MaxRowidGuard {
  readonly #database: Database;
  readonly #installed: Statement<unknown[], [name: string, sql: string]>;
  readonly #loadSchema: Statement;
  /** Fails if the canary is not loaded. */
  readonly #findCanary: Statement;
  /** Cached queries that search a table for a rowid near the end. */
  readonly #searches = new WeakMap<RowidColumns, Statement<[], bigint>>();
  /** The schema that the current triggers were built for. */
  #facts: SchemaFacts | null = null;
  #hasTriggers = false;
  /** This flag is never reset, because a rollback can restore a dropped virtual table. */
  #hadShadowTables = false;
  /** Whether a trigger has seen the largest rowid. With OR IGNORE, a virtual table swallows the error and keeps the row. */
  #isReported = false;
  /** Whether this connection has seen a rowid or sequence near its end. It is null before the first write. */
  #wasNearEnd: boolean | null = null;
  #findSequence: Statement | null = null;
  /** Whether an AUTOINCREMENT sequence was nearly exhausted before the latest write (see `beforeWrite`). */
  isSequenceAtEnd = false;

  /** Installs the guards on a new connection. No transaction may be open. */
  constructor(database: Database, facts: SchemaFacts) {
    this.#database = database;
    database.function(REPORT, (isLargest) => {
      this.#wasNearEnd = true;
      if (isLargest) this.#isReported = true;
      return null;
    });
    this.#loadSchema = database.prepare("SELECT 1 FROM temp.sqlite_schema");
    this.#installed = database
      .prepare<unknown[], [string, string]>(
        `SELECT name, sql FROM temp.sqlite_schema WHERE type = 'trigger' AND name <> '${CANARY}'`,
      )
      .raw(true);
    this.#withoutDefensiveMode(() => {
      database.exec(CREATE_CANARY);
      this.#install(facts);
    });
    this.#findCanary = database.prepare(`EXPLAIN DROP TRIGGER temp.${CANARY}`);
  }

  #withoutDefensiveMode(run: () => void): void {
    this.#database.unsafeMode(true);
    try {
      run();
    } finally {
      this.#database.unsafeMode(false);
    }
  }

  /** Reloads the triggers on shadow tables if SQLite has omitted them. Call this before each client statement. */
  restoreTriggers(): void {
    if (!this.#hadShadowTables || this.#hasCanary()) return;
    this.#withoutDefensiveMode(() => this.#reloadSchema());
  }

  #hasCanary(): boolean {
    try {
      this.#findCanary.get();
      return true;
    } catch {
      return false;
    }
  }

  #reloadSchema(): void {
    this.#database.exec("PRAGMA writable_schema = RESET");
    this.#loadSchema.get();
  }

  /** Writes the triggers directly to the schema table. CREATE TRIGGER scans all triggers, so thousands would take minutes. */
  #install(facts: SchemaFacts): void {
    const triggers = this.#triggersFor(facts);
    if (triggers.length === 0) return;
    this.#database.pragma("writable_schema = ON");
    const insert = this.#database.prepare(
      "INSERT INTO temp.sqlite_schema(type, name, tbl_name, rootpage, sql) VALUES ('trigger', ?, ?, 0, ?)",
    );
    for (const trigger of triggers) insert.run(trigger);
    this.#reloadSchema();
  }

  /** Adapts the triggers to the schema. Call this before each statement that changes rows. */
  update(facts: SchemaFacts): void {
    this.#isReported = false;
    if (facts === this.#facts) return;
    const hadTriggers = this.#hasTriggers;
    const missing = new Map(this.#triggersFor(facts).map(([name, , sql]) => [name, sql]));
    if (!hadTriggers && !this.#hasTriggers) return;
    const changes: string[] = [];
    for (const [name, sql] of this.#installed.all()) {
      if (missing.get(name) === sql) missing.delete(name);
      else changes.push(`DROP TRIGGER temp.${quoteName(name)}`);
    }
    for (const sql of missing.values()) changes.push(sql.replace("CREATE", "CREATE TEMP"));
    if (changes.length === 0) return;
    this.restoreTriggers();
    this.#withoutDefensiveMode(() => this.#database.exec(changes.join(";")));
  }

  /** Call this before ALTER TABLE, which cannot drop a column that a trigger uses. The next `update` restores the triggers. */
  dropDateTriggers(facts: SchemaFacts): void {
    if (this.#hasTriggers) this.update({ ...facts, storedDates: new Map() });
  }

  /** Returns each trigger once, although a table can need it for several reasons. */
  #triggersFor(facts: SchemaFacts): readonly GuardTrigger[] {
    const all = [...triggersOf(facts), ...storedDateTriggers(facts)];
    const triggers = [...new Map(all.map((trigger) => [trigger[0], trigger])).values()];
    this.#facts = facts;
    this.#hasTriggers = triggers.length > 0;
    this.#hadShadowTables ||= facts.shadowTables.size > 0;
    return triggers;
  }

  /**
   * Call this after a statement, with the number of rows it changed directly and the resulting last_insert_rowid().
   *
   * @throws BalsaError REFUSED if the statement must be rolled back.
   */
  check(shape: StatementShape, changes: number, rowid: bigint, facts: SchemaFacts): void {
    const refusal = this.takeRefusal();
    if (refusal !== null) throw refusal;
    for (const [table, columns] of facts.deleteGuardedTables) this.#search(table, columns);
    for (const [table, columns] of facts.rowByRowTables) this.#search(table, columns);
    const { target } = shape;
    if (this.#wasNearEnd === false && facts.rowidTables.has(SEQUENCES))
      this.#wasNearEnd = this.#hasLargeSequence();
    if (changes === 0 || target === null || facts.guardedTables.has(target)) return;
    const columns = facts.rowidTables.get(target);
    const isSuspect = shape.verb !== "update" && (changes > 1 || rowid >= ROWID_SUSPECT);
    if (columns !== undefined && (isSuspect || assignsRowid(shape, facts))) {
      this.#search(target, columns);
    }
  }

  /**
   * Call this after an insert has failed. SQLite may have removed its earlier rows again, but a random rowid among them remains
   * in last_insert_rowid(). `before` and `after` are the values of that function, with null for both none and the largest rowid.
   *
   * @throws BalsaError REFUSED if the insert may have reached the largest rowid
   */
  checkFailedInsert(
    { insertTarget }: StatementShape,
    before: bigint | null,
    after: bigint | null,
    facts: SchemaFacts,
  ): void {
    const table = insertTarget ?? "";
    const columns = facts.rowidTables.get(table);
    if (columns?.rowid === undefined || (after !== null && after === before)) return;
    if ((after === null && before !== null) || this.#rowidNearEnd(table, columns) !== undefined)
      throw new BalsaError("REFUSED", ROWID_REFUSED);
  }

  /**
   * Updates `isSequenceAtEnd`. SQLite reports an exhausted sequence as a full disk, and may then roll back the changes that
   * exhausted it, so the cause cannot be determined afterwards.
   */
  beforeWrite(facts: SchemaFacts): void {
    if (this.#wasNearEnd === false) return;
    this.isSequenceAtEnd = facts.rowidTables.has(SEQUENCES) && this.#hasSequenceAtEnd(facts);
    this.#wasNearEnd ||= this.isSequenceAtEnd;
  }

  /** Tables are checked too, because updating a key can raise the largest rowid but not the sequence. */
  #hasSequenceAtEnd({ rowidTables }: SchemaFacts): boolean {
    if (this.#hasLargeSequence()) return true;
    const names = `SELECT lower(name) FROM main.${SEQUENCES} WHERE typeof(name) = 'text'`;
    return this.#database
      .prepare<[], string>(names)
      .pluck(true)
      .all()
      .some((name) => {
        const columns = rowidTables.get(name);
        return columns !== undefined && this.#rowidNearEnd(name, columns) !== undefined;
      });
  }

  #hasLargeSequence(): boolean {
    this.#findSequence ??= this.#database.prepare(
      `SELECT 1 FROM main.${SEQUENCES} WHERE CAST(seq AS INTEGER) > ${NEAR_END}`,
    );
    return this.#findSequence.get() !== undefined;
  }

  /** Returns an error if a trigger saw the largest rowid. A virtual table or foreign key may mask the trigger's own error. */
  takeRefusal(): BalsaError | null {
    if (!this.#isReported) return null;
    this.#isReported = false;
    return new BalsaError("REFUSED", ROWID_REFUSED);
  }

  #search(table: string, columns: RowidColumns): void {
    const found = this.#rowidNearEnd(table, columns);
    if (found !== undefined) this.#wasNearEnd = true;
    checkWrittenRowid(found);
  }

  /** Returns the table's largest rowid if it is near the end. */
  #rowidNearEnd(table: string, columns: RowidColumns): bigint | undefined {
    const { rowid } = columns;
    if (rowid === undefined) return undefined;
    let search = this.#searches.get(columns);
    if (search === undefined) {
      const sql = `SELECT ${rowid} FROM main.${quoteName(table)} WHERE ${rowid} > ${NEAR_END} ORDER BY 1 DESC LIMIT 1`;
      search = this.#database.prepare<[], bigint>(sql).pluck(true).safeIntegers(true);
      this.#searches.set(columns, search);
    }
    return search.get();
  }
}

function triggersOf({
  guardedTables,
  deleteGuardedTables,
  rowByRowTables,
}: SchemaFacts): GuardTrigger[] {
  const triggers: GuardTrigger[] = [];
  for (const [table, { rowid, aliases }] of guardedTables) {
    if (rowid === undefined) continue;
    const names = [...ROWID_NAMES, ...aliases].map(quoteName).join(", ");
    triggers.push(triggerOn(table, "INSERT", `new.${rowid}`));
    triggers.push(triggerOn(table, `UPDATE OF ${names}`, `new.${rowid}`));
  }
  // If the row is not deleted, `check` finds it after the statement.
  for (const table of deleteGuardedTables.keys()) {
    triggers.push(triggerOn(table, "DELETE", "old.rowid"));
  }
  for (const [table, { rowid }] of rowByRowTables) {
    if (rowid === undefined) continue;
    for (const event of ["UPDATE", "DELETE"])
      triggers.push(triggerOn(table, event, `old.${rowid}`));
  }
  return triggers;
}

function triggerOn(table: string, event: string, rowid: string): GuardTrigger {
  const name = `balsa_${event.slice(0, 6).toLowerCase()}_${table}`;
  const head = `CREATE TRIGGER ${quoteName(name)} AFTER ${event} ON main.${quoteName(table)}`;
  const isLargest = `${rowid} = ${ROWID_MAX}`;
  const refuse = `SELECT RAISE(FAIL, '${ROWID_REFUSED}') WHERE ${isLargest}`;
  const body = `WHEN ${rowid} > ${NEAR_END} BEGIN SELECT ${REPORT}(${isLargest}); ${refuse}; END`;
  return [name, table, `${head} ${body}`];
}

function assignsRowid({ assigned }: StatementShape, facts: SchemaFacts): boolean {
  return [...assigned].some((name) => ROWID_NAMES.includes(name) || facts.rowidAliases.has(name));
}

/** Checks the rowid of a written row. @throws BalsaError REFUSED if the statement must be rolled back. */
export function checkWrittenRowid(rowid: unknown): void {
  if (rowid === ROWID_MAX) throw new BalsaError("REFUSED", ROWID_REFUSED);
}

/**
 * Adds the rowid as the last result column of a multi-row insert that may delete or move a row it has just inserted, such as
 * `REPLACE INTO t VALUES (9223372036854775807, 1), (NULL, 2), (7, 1)`. Returns null for other statements.
 */
export function withRowids(shape: StatementShape, facts: SchemaFacts): string | null {
  const { text, names, insertTarget, explain } = shape;
  if (explain || insertTarget === null || facts.guardedTables.has(insertTarget)) return null;
  if (!names.has("replace") && !names.has("conflict")) return null;
  const rowid = facts.rowidTables.get(insertTarget)?.rowid;
  const tokens = tokenize(text);
  const words = tokens.map((token) => wordOf(text, token));
  const replaces = words.some((word, at) => word === "replace" && words[at + 1] === "into");
  const mayRemove = replaces || assignsRowid(shape, facts);
  if (rowid === undefined || !mayRemove || insertsOneRow(text, tokens)) return null;
  const end = tokens.at(-1)?.end ?? 0;
  return `${text.slice(0, end)}${words.includes("returning") ? "," : " RETURNING"} ${rowid}`;
}

/** Whether the statement has a single one-row VALUES clause and no SELECT. */
function insertsOneRow(text: string, tokens: readonly Token[]): boolean {
  const words = tokens.map((token) => wordOf(text, token));
  const values = words.indexOf("values");
  if (values < 0 || words.includes("select") || words.lastIndexOf("values") > values) return false;
  return !tokens.some((_, at) => beginsNextRow(text, tokens, at));
}
