/**
 * The limits of the databases, and their defaults under the name "*": a table in catalog.db, which
 * the first limit creates.
 */

import type { Database } from "better-sqlite3";
import {
  type DatabaseLimits,
  limitsInEffect,
  NO_LIMITS,
  type TrustChanges,
  withLimits,
} from "../../../model/database-limits.ts";
import { CATALOG, MAIN } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";

const LIMIT_SCHEMA = `CREATE TABLE IF NOT EXISTS balsa_limit(
  name TEXT PRIMARY KEY,
  limits TEXT NOT NULL
) WITHOUT ROWID`;

/**
 * Reads and writes the table in its connection's transaction. It reads the table once, so it misses
 * others' changes.
 */
export class LimitTable {
  readonly #database: Database;
  #cache: Map<string, DatabaseLimits> | null = null;
  /** The result of the last call to `inEffect`, which every write makes. */
  #last: { name: string; isToken: boolean; limits: DatabaseLimits } | null = null;
  /**
   * The names whose `untrusted` has changed since the last `takeTrustChanges`, or null before its
   * first call.
   */
  #changed: Set<string> | null = null;

  constructor(database: Database) {
    this.#database = database;
  }

  stored(name: string): DatabaseLimits {
    return this.#all().get(name) ?? NO_LIMITS;
  }

  /** See `limitsInEffect`. */
  inEffect(name: string, isToken = false): DatabaseLimits {
    if (!isToken && this.#all().size === 0) return NO_LIMITS;
    if (this.#last?.name !== name || this.#last.isToken !== isToken) {
      const limits = limitsInEffect(name, this.stored(name), this.stored(CATALOG), isToken);
      this.#last = { name, isToken, limits };
    }
    return this.#last.limits;
  }

  /** Returns the limits that a change in JSON would lead to. @throws BalsaError INVALID_ARGUMENT */
  after(name: string, change = ""): DatabaseLimits {
    try {
      return withLimits(this.stored(name), JSON.parse(change));
    } catch (error) {
      if (!(error instanceof SyntaxError)) throw error;
      throw new BalsaError("INVALID_ARGUMENT", "the limits must be a JSON object");
    }
  }

  set(name: string, limits: DatabaseLimits): void {
    this.#last = null;
    if (limits.untrusted !== this.stored(name).untrusted) this.#changed?.add(name);
    if (Object.keys(limits).length > 0) {
      this.#all().set(name, limits);
      this.#database.exec(LIMIT_SCHEMA);
      this.#database
        .prepare("REPLACE INTO main.balsa_limit VALUES (?, ?)")
        .run(name, JSON.stringify(limits));
    } else if (this.#all().delete(name))
      this.#database.prepare("DELETE FROM main.balsa_limit WHERE name = ?").run(name);
  }

  /** Marks a named database as untrusted, unless an administrator has decided otherwise. */
  distrust(name: string): void {
    if (name !== MAIN && this.inEffect(name).untrusted === undefined)
      this.set(name, withLimits(this.stored(name), { untrusted: true }));
  }

  /** Returns null if nothing has changed since the last call. */
  takeTrustChanges(): TrustChanges | null {
    if (this.#changed?.size === 0) return null;
    const isComplete = this.#changed === null;
    const names = [...(this.#changed ?? this.#all().keys())];
    this.#changed = new Set();
    return { isComplete, values: names.map((name) => [name, this.stored(name).untrusted ?? null]) };
  }

  #all(): Map<string, DatabaseLimits> {
    if (this.#cache !== null) return this.#cache;
    const exists = "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_limit'";
    const rows =
      this.#database.prepare(exists).get() === undefined
        ? []
        : this.#database
            .prepare<[], [string, string]>("SELECT * FROM main.balsa_limit")
            .raw()
            .all();
    this.#cache = new Map(rows.map(([name, json]) => [name, JSON.parse(json)]));
    return this.#cache;
  }
}
