/**
 * Fails a statement in which an index, a generated column or a CHECK depends on the clock or the time zone, as SQLite does.
 *
 * SQLite passes the calling context only to its built-in date functions, so the replacements just record any use of 'now'.
 * After the statement, two checks determine whether the call came from the schema:
 * - If the bytecode calls the function only from schema expressions, then the call came from the schema.
 * - If it contains both kinds of call, temporary triggers re-evaluate the schema expressions for each written row.
 */

import type { Database } from "better-sqlite3";
import { SqlError } from "../../model/errors.ts";
import { quoteName } from "../../model/tokenizer.ts";
import type { SqliteValue } from "../../wire/value-codec.ts";
import type { PreparedStatement } from "../statement/prepared-statement.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";
import { programOf } from "../statement/statement-program.ts";
import { SCHEMA_VERBS } from "../statement/statement-shape.ts";
import { PLACES, type Place, storedName } from "../statement/stored-expressions.ts";
import { DATE_FUNCTIONS, type DateFunctions } from "./date-functions.ts";

/** A temporary trigger, represented as a row of the schema table. */
export type GuardTrigger = [name: string, table: string, sql: string];

const USED_CLOCK = "balsa_used_clock";
/** Flags in p5 of the PureFunc instruction. */
const IS_CHECK = 0x04n;
const IS_GENERATED = 0x08n;

export class StoredDateGuard {
  readonly #database: Database;
  readonly #dates: DateFunctions;
  /** Maps each function to the place in the schema that calls it, or to null if the statement also calls it directly. */
  readonly #callers = new WeakMap<PreparedStatement, ReadonlyMap<string, Place | null>>();
  /** The error detected by a trigger. Triggers do not throw, because the order of temporary triggers differs between nodes. */
  #found: SqlError | null = null;

  constructor(database: Database, dates: DateFunctions) {
    this.#database = database;
    this.#dates = dates;
    database.function(USED_CLOCK, () => dates.clockUsers.size);
    const options = { safeIntegers: true, varargs: true };
    for (const place of Object.keys(PLACES) as Place[]) {
      for (const name of DATE_FUNCTIONS) {
        database.function(storedName(place, name), options, (...args: SqliteValue[]) => {
          const before = dates.clockUses;
          const result = dates.call(name, args);
          if (dates.clockUses > before) this.#found ??= nonDeterministic(name, place);
          return result;
        });
      }
    }
  }

  /** Call this immediately before executing a statement. */
  begin(): void {
    this.#found = null;
    if (this.#dates.clockUsers.size > 0) this.#dates.clockUsers.clear();
  }

  /**
   * Call this after a statement, passing the schema as it was before the statement ran. @throws SqlError if the statement must
   * be rolled back
   */
  check(prepared: PreparedStatement, facts: SchemaFacts): void {
    if (this.#found !== null) throw this.#found;
    if (this.#dates.clockUsers.size === 0) return;
    const { verb, pragma, names, createsIndex } = prepared.shape;
    for (const name of [...this.#dates.clockUsers]) {
      // These statements evaluate only schema expressions.
      if (createsIndex || verb === "reindex") throw nonDeterministic(name, "index");
      if (verb === "alter") throw nonDeterministic(name, names.has("check") ? "check" : "column");
      if (pragma !== null || SCHEMA_VERBS.has(verb) || facts.storedDates.size === 0) return;
      const place = this.#callersOf(prepared).get(name) ?? null;
      if (place !== null) throw nonDeterministic(name, place);
    }
  }

  #callersOf(prepared: PreparedStatement): ReadonlyMap<string, Place | null> {
    const known = this.#callers.get(prepared);
    if (known !== undefined) return known;
    const callers = new Map<string, Place | null>();
    for (const { opcode, p4, p5 } of programOf(this.#database, prepared)) {
      const name = p4?.split("(")[0] ?? "";
      if (opcode === "Function") callers.set(name, null);
      if (opcode !== "PureFunc" || callers.has(name)) continue;
      callers.set(name, p5 & IS_CHECK ? "check" : p5 & IS_GENERATED ? "column" : "index");
    }
    this.#callers.set(prepared, callers);
    return callers;
  }
}

function nonDeterministic(name: string, place: Place): SqlError {
  return new SqlError("SQLITE_ERROR", `non-deterministic use of ${name}() in ${PLACES[place]}`);
}

/** Call this after a schema change. @throws SqlError where SQLite would reject its built-in CURRENT_TIMESTAMP */
export function refuseStoredCurrentTime({ currentTimeIn }: SchemaFacts): void {
  if (currentTimeIn === null) return;
  throw new SqlError("SQLITE_ERROR", `non-deterministic functions prohibited in ${currentTimeIn}`);
}

export function storedDateTriggers({ storedDates }: SchemaFacts): GuardTrigger[] {
  return [...storedDates].flatMap(([table, { key, dates }]) => {
    const on = `main.${quoteName(table)}`;
    const isRow = key.map((column) => `${column} = new.${column} AND `).join("");
    // SQLite would skip an ORDER BY on the query itself when there is only one row.
    const queries = dates.map(
      ({ condition, terms }) =>
        `SELECT group_concat(1 ORDER BY ${terms}) FROM ${on} WHERE ${isRow}CASE WHEN ${condition} THEN 1 END;`,
    );
    return ["INSERT", "UPDATE"].map((event): GuardTrigger => {
      const name = `balsa_dates_${event.toLowerCase()}_${table}`;
      const head = `CREATE TRIGGER ${quoteName(name)} AFTER ${event} ON ${on}`;
      return [name, table, `${head} WHEN ${USED_CLOCK}() BEGIN ${queries.join(" ")} END`];
    });
  });
}
