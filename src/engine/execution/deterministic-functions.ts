/**
 * Replaces SQLite's date, time and random functions on the writer's connection.
 *
 * The new ones use the log time and the random seed of the entry, also in triggers, defaults and views. Readers keep the
 * originals. The date functions are registered as deterministic, so that SQLite evaluates datetime('now') once and not for each
 * row, and allows them in indexes. stored-dates.ts keeps the clock out of those (docs/decisions/determinism.md).
 */

import type { Database } from "better-sqlite3";
import { SqlError } from "../../model/errors.ts";
import type { SqliteValue } from "../../wire/value-codec.ts";
import { DATE_FUNCTIONS, DateFunctions } from "./date-functions.ts";
import { SeededRandom } from "./seeded-random.ts";

/** SQLite's size limit of a value, which better-sqlite3 sets to the length of the longest JavaScript string. */
const BLOB_MAX = 536_870_888;

export const NO_SEED: Uint8Array = new Uint8Array(0);

export class DeterministicFunctions {
  readonly dates = new DateFunctions();
  #nowMs = 0;
  #seed: Uint8Array = NO_SEED;
  #hasUsedSeed = false;
  #statement = 0;
  /** Of the current statement; null until it needs a random value. */
  #random: SeededRandom | null = null;
  /** No logged write has stored a later value of 'now'. */
  latestNowMs = 0;

  /** Call it before each request. */
  beginRequest(timeMs: number, seed: Uint8Array): void {
    this.dates.setNow(timeMs);
    this.#nowMs = timeMs;
    this.#seed = seed;
    this.#hasUsedSeed = false;
    this.beginStatement(0);
  }

  /** Call it before each step of an interactive transaction. */
  beginStep(timeMs: number): void {
    this.dates.setNow(timeMs);
    this.#nowMs = timeMs;
  }

  /** Each statement has its own random numbers, which do not depend on how many the one before used. */
  beginStatement(index: number): void {
    this.#statement = index;
    this.#random = null;
  }

  /** The request goes into the log. @returns the seed that its entry needs */
  logRequest(logTimeMs: number): Uint8Array {
    // The client of an optimistic transaction supplies its time, and must not move that of others ahead.
    const nowMs = Math.min(this.#nowMs, logTimeMs);
    if (this.dates.hasReadNow) this.latestNowMs = Math.max(this.latestNowMs, nowMs);
    return this.#hasUsedSeed ? this.#seed : NO_SEED;
  }

  register(database: Database): void {
    const options = { safeIntegers: true, deterministic: true };
    for (const name of DATE_FUNCTIONS) {
      if (name === "timediff") {
        database.function(name, options, (a: SqliteValue, b: SqliteValue) =>
          this.dates.call(name, [a, b]),
        );
      } else {
        database.function(name, { ...options, varargs: true }, (...args: SqliteValue[]) =>
          this.dates.call(name, args),
        );
      }
    }
    database.function("current_date", options, () => this.dates.current("date"));
    database.function("current_time", options, () => this.dates.current("time"));
    database.function("current_timestamp", options, () => this.dates.current("datetime"));
    const varying = { safeIntegers: true, deterministic: false };
    database.function("random", varying, () => this.#seededRandom().int64());
    database.function("randomblob", varying, (length: SqliteValue) => this.#blob(length));
  }

  #seededRandom(): SeededRandom {
    this.#hasUsedSeed = true;
    this.#random ??= new SeededRandom(this.#seed, this.#statement);
    return this.#random;
  }

  #blob(given: SqliteValue): Buffer {
    const length = Math.max(1, toInteger(given));
    if (length > BLOB_MAX) throw new SqlError("SQLITE_TOOBIG", "string or blob too big");
    return this.#seededRandom().bytes(length);
  }
}

/** Converts like sqlite3_value_int64: text by its leading number, else 0. */
function toInteger(value: SqliteValue): number {
  if (typeof value === "bigint") return Number(value);
  if (typeof value === "number") return Math.trunc(value) || 0;
  if (value === null) return 0;
  const text = typeof value === "string" ? value : Buffer.from(value).toString("utf8");
  const digits = /^[ \t\n\v\f\r]*([+-]?\d+)/.exec(text);
  return digits === null ? 0 : Number(digits[1]);
}
