/**
 * Refuses rows with the largest rowid, 2^63 − 1.
 *
 * If a table has such a row, SQLite chooses random rowids for new ones, which would differ between nodes. SQLite's random numbers
 * cannot be replaced here, as random() is. The row must not exist even for a moment, so there are three checks:
 * - after a statement, the rowid that it inserted, or its table if it changed several rows;
 * - where a statement may remove the row again, the rowid of each row that it writes, with RETURNING;
 * - in tables that a statement changes without naming them, such as a trigger's, temporary triggers.
 *
 * The triggers of stored-dates.ts are installed together with these.
 *
 * Some of these triggers are on the shadow tables of virtual tables, which SQLite's defensive mode forbids. That mode is off only
 * while this file creates or loads them, never while a client's statement is compiled or executed.
 */

import type { Database, Statement } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { isOperator, quoteName, type Token, tokenize, wordOf } from "../../model/tokenizer.ts";
import { ROWID_NAMES } from "../content/table-reader.ts";
import type { RowidColumns, SchemaFacts } from "../statement/schema-facts.ts";
import type { StatementShape } from "../statement/statement-shape.ts";
import { type GuardTrigger, storedDateTriggers } from "./stored-dates.ts";

export const ROWID_MAX = 2n ** 63n - 1n;
/** From this rowid on, the table is searched for the largest one: only the rowid of the last inserted row is known. */
export const ROWID_SUSPECT = 2 ** 32;

/** The triggers raise it too. */
export const ROWID_REFUSED =
  `a row would have the largest rowid, ${ROWID_MAX}: SQLite would then choose random rowids, which differ between ` +
  "nodes; use a smaller one";

/** Called by the triggers. */
const REPORT = "balsa_largest_rowid";

/**
 * A trigger on a shadow table that is never written. When SQLite reloads the schema in defensive mode, as after some rollbacks,
 * it silently leaves out all triggers on shadow tables. This one shows whether that has happened.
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
  /** Search a table for the largest rowid. */
  readonly #searches = new WeakMap<RowidColumns, Statement>();
  /** The schema that the triggers are for. */
  #facts: SchemaFacts | null = null;
  #hasTriggers = false;
  /** Stays true, because a rollback can bring a dropped virtual table back. */
  #hadShadowTables = false;
  /** A trigger has found the largest rowid. With OR IGNORE, a virtual table ignores the trigger's error and keeps the row. */
  #isReported = false;

  /** For a new connection, outside a transaction. */
  constructor(database: Database, facts: SchemaFacts) {
    this.#database = database;
    database.function(REPORT, () => {
      this.#isReported = true;
      return null;
    });
    this.#loadSchema = database.prepare("SELECT 1 FROM temp.sqlite_schema");
    this.#installed = database
      .prepare<unknown[], [string, string]>(
        `SELECT name, sql FROM temp.sqlite_schema WHERE type = 'trigger' AND name <> '${CANARY}'`,
      )
      .raw(true);
    this.#withoutDefense(() => {
      database.exec(CREATE_CANARY);
      this.#install(facts);
    });
    this.#findCanary = database.prepare(`EXPLAIN DROP TRIGGER temp.${CANARY}`);
  }

  #withoutDefense(run: () => void): void {
    this.#database.unsafeMode(true);
    try {
      run();
    } finally {
      this.#database.unsafeMode(false);
    }
  }

  /** Loads the triggers on shadow tables if SQLite has left them out. Call it before each statement of a client. */
  restoreTriggers(): void {
    if (!this.#hadShadowTables || this.#hasCanary()) return;
    this.#withoutDefense(() => this.#reloadSchema());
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

  /** Writes the triggers as rows of the schema: thousands of CREATE TRIGGER would take minutes, as each reads all triggers. */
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

  /** Adapts the triggers to the schema. Call it before each statement that changes rows. */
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
    this.#withoutDefense(() => this.#database.exec(changes.join(";")));
  }

  /** Before ALTER TABLE, which would not drop a column that a trigger names. The next `update` restores the triggers. */
  dropDateTriggers(facts: SchemaFacts): void {
    if (this.#hasTriggers) this.update({ ...facts, storedDates: new Map() });
  }

  #triggersFor(facts: SchemaFacts): readonly GuardTrigger[] {
    const triggers = [...triggersOf(facts), ...storedDateTriggers(facts)];
    this.#facts = facts;
    this.#hasTriggers = triggers.length > 0;
    this.#hadShadowTables ||= facts.shadowTables.size > 0;
    return triggers;
  }

  /**
   * After a statement. `changes`: by the statement itself. `rowid`: last_insert_rowid() after it.
   *
   * @throws BalsaError REFUSED: the statement must be undone.
   */
  check(shape: StatementShape, changes: number, rowid: bigint, facts: SchemaFacts): void {
    const refusal = this.takeRefusal();
    if (refusal !== null) throw refusal;
    for (const [table, columns] of facts.deleteGuardedTables) this.#search(table, columns);
    for (const [table, columns] of facts.rowByRowTables) this.#search(table, columns);
    const { target } = shape;
    if (changes === 0 || target === null || facts.guardedTables.has(target)) return;
    const columns = facts.rowidTables.get(target);
    const isSuspect = shape.verb !== "update" && (changes > 1 || rowid >= ROWID_SUSPECT);
    if (columns !== undefined && (isSuspect || assignsRowid(shape, facts))) {
      this.#search(target, columns);
    }
  }

  /** If a trigger has found the largest rowid. A virtual table or a foreign key may replace the trigger's error by its own. */
  takeRefusal(): BalsaError | null {
    if (!this.#isReported) return null;
    this.#isReported = false;
    return new BalsaError("REFUSED", ROWID_REFUSED);
  }

  #search(table: string, columns: RowidColumns): void {
    const { rowid } = columns;
    if (rowid === undefined) return;
    let search = this.#searches.get(columns);
    if (search === undefined) {
      const sql = `SELECT 1 FROM main.${quoteName(table)} WHERE ${rowid} = ${ROWID_MAX}`;
      search = this.#database.prepare(sql);
      this.#searches.set(columns, search);
    }
    if (search.get() !== undefined) throw new BalsaError("REFUSED", ROWID_REFUSED);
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
  // A row that is not deleted is found after the statement, by `check`.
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
  const body = `WHEN ${rowid} = ${ROWID_MAX} BEGIN SELECT ${REPORT}(); SELECT RAISE(FAIL, '${ROWID_REFUSED}'); END`;
  return [name, table, `${head} ${body}`];
}

function assignsRowid({ assigned }: StatementShape, facts: SchemaFacts): boolean {
  return [...assigned].some((name) => ROWID_NAMES.includes(name) || facts.rowidAliases.has(name));
}

/** The rowid of a written row. @throws BalsaError REFUSED: the statement must be undone. */
export function checkWrittenRowid(rowid: unknown): void {
  if (rowid === ROWID_MAX) throw new BalsaError("REFUSED", ROWID_REFUSED);
}

/**
 * Adds the rowid as the last column to a statement that inserts several rows and may remove or move one of them again, as in
 * `REPLACE INTO t VALUES (9223372036854775807, 1), (NULL, 2), (7, 1)`. Null for other statements.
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
  if (rowid === undefined || !mayRemove || insertsOneRow(text, tokens, words)) return null;
  const end = tokens.at(-1)?.end ?? 0;
  return `${text.slice(0, end)}${words.includes("returning") ? "," : " RETURNING"} ${rowid}`;
}

/** The statement has one VALUES with one row, and no SELECT. */
function insertsOneRow(text: string, tokens: readonly Token[], words: readonly string[]): boolean {
  const values = words.indexOf("values");
  if (values < 0 || words.includes("select") || words.lastIndexOf("values") > values) return false;
  const isAt = (at: number, sign: string) => isOperator(text, tokens[at], sign);
  return !tokens.some((_, at) => isAt(at, ")") && isAt(at + 1, ",") && isAt(at + 2, "("));
}
