/** Generates small schemas and writes in which rows collide, cascade and trigger each other. */

import { randomOf } from "../../../support/runner/random.ts";

export const TABLES = ["t0", "t1", "t2"];

export class GeneratedWrites {
  readonly random: () => number;
  readonly hasRecursiveTriggers: boolean;
  /** Such a schema has no triggers, which could close a cycle. */
  readonly #setsNull: boolean;
  #names = 0;

  constructor(seed: number) {
    this.random = randomOf(seed);
    this.hasRecursiveTriggers = this.random() < 0.2;
    this.#setsNull = this.random() < 0.2;
  }

  pick<T>(...choices: readonly T[]): T {
    return choices[Math.floor(this.random() * choices.length)] as T;
  }

  #maybe(chance: number, text: string): string {
    return this.random() < chance ? text : "";
  }

  #value(): string {
    return this.pick(
      ...["1", "2", "3", "4", "5", "1", "2", "3", "NULL", "'a'", "'A'", "'a '", "'b'", "'2'"],
      ...["2.0", "2.5", "x'00ff'", "''", "9007199254740993", "'é' || char(0) || 'x'"],
    );
  }

  #key(): string {
    return this.random() < 0.8 ? this.pick("1", "2", "3", "4", "5", "6") : this.#value();
  }

  #table(): string {
    return this.pick(...TABLES);
  }

  #or(): string {
    return this.pick("", "", "OR REPLACE", "OR REPLACE", "OR IGNORE", "OR FAIL");
  }

  table(name: string, finalName = name): string {
    const type = () => this.pick("", "INTEGER", "TEXT", "REAL", "NUMERIC", "TEXT COLLATE NOCASE");
    const conflict = () => this.pick("", "", "", " ON CONFLICT REPLACE", " ON CONFLICT IGNORE");
    const [key, constraint, options] = this.pick(
      [`INTEGER PRIMARY KEY${conflict()}`, "", ""],
      ["INTEGER PRIMARY KEY AUTOINCREMENT", "", ""],
      [`${type()} PRIMARY KEY${conflict()}`, "", ""],
      [`${type()} PRIMARY KEY${conflict()}`, "", "WITHOUT ROWID"],
      [
        type(),
        ", UNIQUE (k), PRIMARY KEY (b COLLATE RTRIM, k DESC)",
        this.pick("", "WITHOUT ROWID"),
      ],
      [`${type()} UNIQUE`, "", ""],
    );
    // The keys avoid the cycles in which any trigger changes what SQLite's REPLACE does
    // (docs/decisions/changes.md#capture).
    const other = this.hasRecursiveTriggers ? "t0" : this.pick("t0", "t1");
    const action = () => (finalName === "t2" && this.#setsNull ? "SET NULL" : "CASCADE");
    const chance = this.hasRecursiveTriggers && finalName === "t0" ? 0 : 0.6;
    const parent = `REFERENCES ${other} (k) ON DELETE ${action()} ON UPDATE ${action()}`;
    return `CREATE TABLE ${name} (k ${key},
      a ${type()} ${this.#maybe(0.3, `UNIQUE${conflict()}`)} ${this.#maybe(0.2, "NOT NULL DEFAULT 3")},
      b ${type()}, p ${this.#maybe(chance, parent)}
      ${this.#maybe(0.3, `, g AS (${this.pick("a || b", "k % 3", "a * 1.0")}) ${this.pick("STORED", "", "UNIQUE")}`)}
      ${constraint}) ${options}`;
  }

  #index(): string {
    const parts = this.pick(
      ...["a, b", "b COLLATE NOCASE DESC", "lower(b)", "(a % 3), p ASC", "a = '2', b", "k, a"],
      ...["substr(b, 1, 1) COLLATE NOCASE", "k % 4"],
    );
    const where = this.pick("", "", "WHERE a > 1", "WHERE p IS NULL AND b <> 'A'", "WHERE a = '2'");
    // With recursive triggers, any DELETE trigger makes REPLACE ignore the index's condition.
    return `CREATE UNIQUE INDEX i${this.#names++} ON ${this.#table()} (${parts}) ${this.hasRecursiveTriggers ? "" : where}`;
  }

  #trigger(): string {
    if (this.#setsNull) return this.#index();
    const [table, event] = [this.#table(), this.pick("INSERT", "UPDATE", "DELETE")];
    const row = event === "DELETE" ? "OLD" : "NEW";
    const target = this.pick(table, this.#table());
    const body = this.pick(
      `UPDATE ${this.#or()} ${target} SET ${this.pick("a", "b")} = ${this.#value()} WHERE k = ${row}.k`,
      `INSERT ${this.#or()} INTO ${target} (k, a, b) VALUES (${this.#key()}, ${row}.a, changes())`,
      `DELETE FROM ${target} WHERE k = ${this.pick(`${row}.k`, this.#key())}`,
      `SELECT RAISE(IGNORE) WHERE ${row}.k = 2`,
    );
    const when = this.pick("BEFORE", "AFTER");
    return `CREATE TRIGGER r${this.#names++} ${when} ${event} ON ${table} BEGIN ${body}; END`;
  }

  schema(): string[] {
    const more = Array.from({ length: this.pick(0, 2, 4, 6) }, () =>
      this.random() < 0.5 ? this.#index() : this.#trigger(),
    );
    return [...TABLES.map((name) => this.table(name)), ...more];
  }

  /** It avoids the writes whose results depend on triggers (docs/SQL.md#followed-tables). */
  write(): string {
    const table = this.#table();
    const parent = () => this.pick("NULL", "NULL", this.#key());
    const row = () =>
      `(${[this.pick(this.#key(), this.#key(), "NULL"), this.#value(), this.#value(), parent()]})`;
    const rows = Array.from({ length: this.pick(1, 1, 2, 4) }, row).join();
    const insert = `INTO ${table} (k, a, b, p) VALUES ${rows}`;
    const where = this.pick("", `WHERE k = ${this.#key()}`, `WHERE +a > ${this.#value()}`);
    const set = this.pick(
      ...[`a = ${this.#value()}`, `b = ${this.#value()}`, "a = b, b = a", "a = a"],
      ...[`k = ${this.#key()}`, "k = k + 1", "k = upper(k)", "p = k"],
    );
    return this.pick(
      ...[1, 2, 3, 4].map(() => `INSERT ${this.#or()} ${insert}`),
      `INSERT ${insert} ON CONFLICT DO UPDATE SET b = excluded.a`,
      `INSERT ${this.#or()} INTO ${table} (k, a, b) SELECT k, b, a FROM ${table} ORDER BY k, a, b`,
      `INSERT INTO ${table} (a, b) VALUES (last_insert_rowid(), changes())`,
      ...[1, 2, 3].map(() => `UPDATE ${this.#or()} ${table} SET ${set} ${where}`),
      `DELETE FROM ${table} ${where}`,
    );
  }

  /** Only a statement with parameters that has run before takes the fast path. */
  repeatedInsert(): { sql: string; rows: (number | null)[][] } {
    const value = () => this.pick(null, 1, 2, 3, 4, 5, 6, 7, 8, 9);
    const sql = `INSERT ${this.#or()} INTO ${this.#table()} (k, a, b, p) VALUES (?, ?, ?, ?)`;
    const rows = [1, 2, 3].map(() => [value(), value(), value(), this.pick(null, null, value())]);
    return { sql: sql + this.pick("", " RETURNING k, b"), rows };
  }

  schemaChange(): string {
    const [table, name] = [this.#table(), `c${this.#names++}`];
    const added = this.pick("", `REAL DEFAULT ${this.pick("1", "'x'")}`, "AS (a || 'x')");
    return this.pick(
      `ALTER TABLE ${table} ADD COLUMN ${name} ${added}`,
      `ALTER TABLE ${table} ADD COLUMN ${name}; ${this.write()}; ALTER TABLE ${table} DROP COLUMN ${name}`,
      `ALTER TABLE ${table} RENAME b TO x; ALTER TABLE ${table} RENAME a TO b; ALTER TABLE ${table} RENAME x TO a`,
      `${this.table("rebuilt", table)}; INSERT OR IGNORE INTO rebuilt (k, a, b) SELECT k, a, b FROM ${table} ORDER BY k, a, b;
       DROP TABLE ${table}; ALTER TABLE rebuilt RENAME TO ${table}`,
      `DROP TABLE ${table}; ${this.table(table)}; ${this.write()}`,
      this.#index(),
      this.#trigger(),
    );
  }
}
