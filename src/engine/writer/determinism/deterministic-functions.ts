/**
 * Gives the writer's connection the entry's log time and random seed, including in triggers,
 * defaults and views (docs/decisions/execution.md#determinism). The random functions are replaced.
 * The date functions are SQLite's own, with a fixed clock.
 */

import type { Database } from "better-sqlite3";
import { SqlError } from "../../../model/errors.ts";
import type { SqliteValue } from "../../../wire/value-codec.ts";
import { Hooks } from "../../shared/sqlite/hooks.ts";
import { SeededRandom } from "./seeded-random.ts";

/**
 * SQLite's maximum value size, which better-sqlite3 sets to the maximum length of a JavaScript
 * string.
 */
const BLOB_MAX = 536_870_888;

export const NO_SEED: Uint8Array = new Uint8Array(0);

export class DeterministicFunctions {
  readonly hooks: Hooks;
  #nowMs = 0;
  #seed: Uint8Array = NO_SEED;
  #hasUsedSeed = false;
  #clockReadsBefore = 0;
  #statement = 0;
  /** The current statement's random generator, or null until the statement needs a random value. */
  #random: SeededRandom | null = null;
  /** An upper bound on the values of 'now' that logged writes have stored. */
  latestNowMs = 0;

  constructor(database: Database) {
    this.hooks = new Hooks(database);
    const varying = { safeIntegers: true, deterministic: false };
    database.function("random", varying, () => this.#seededRandom().int64());
    database.function("randomblob", varying, (length: SqliteValue) => this.#blob(length));
  }

  /** Call this before each request. */
  beginRequest(timeMs: number, seed: Uint8Array): void {
    this.beginStep(timeMs);
    this.#seed = seed;
    this.#hasUsedSeed = false;
    this.beginStatement(0);
  }

  /** Call this before each step of an interactive transaction. */
  beginStep(timeMs: number): void {
    this.#nowMs = timeMs;
    this.#clockReadsBefore = this.hooks.clockReads;
  }

  /** The time of the request or step. */
  get nowMs(): number {
    return this.#nowMs;
  }

  /** Fixes SQLite's clock at the time of the request or step, until `releaseClock` is called. */
  fixClock(): void {
    this.hooks.setClock(this.#nowMs);
  }

  releaseClock(): void {
    this.hooks.setClock(null);
  }

  /** Whether the request or step has read the current time. */
  get hasReadNow(): boolean {
    return this.hooks.clockReads > this.#clockReadsBefore;
  }

  /**
   * Gives the statement its own random stream, which is independent of how many values earlier
   * statements consumed.
   */
  beginStatement(index: number): void {
    this.#statement = index;
    this.#random = null;
  }

  /** The request's seed if it has generated a random value, and NO_SEED otherwise. */
  get usedSeed(): Uint8Array {
    return this.#hasUsedSeed ? this.#seed : NO_SEED;
  }

  /** Call this when the request is about to be logged. @returns the seed to store in its entry */
  logRequest(logTimeMs: number): Uint8Array {
    const nowMs = Math.min(this.#nowMs, logTimeMs);
    if (this.hasReadNow) this.latestNowMs = Math.max(this.latestNowMs, nowMs);
    return this.usedSeed;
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

/**
 * Converts a value as sqlite3_value_int64 does. Text yields its leading integer, or 0 if there is
 * none.
 */
function toInteger(value: SqliteValue): number {
  if (typeof value === "bigint") return Number(value);
  if (typeof value === "number") return Math.trunc(value) || 0;
  if (value === null) return 0;
  const text = typeof value === "string" ? value : Buffer.from(value).toString("utf8");
  const digits = /^[ \t\n\v\f\r]*([+-]?\d+)/.exec(text);
  return digits === null ? 0 : Number(digits[1]);
}
