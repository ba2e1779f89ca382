/**
 * Random schemas whose tables are linked by foreign keys, triggers and views, with writes and
 * queries for them.
 */

const TABLES = 6;
const VIEWS = 2;

export class RandomSchema {
  readonly #random: () => number;
  #names = 0;

  /** Every query stays valid under `change`. */
  readonly queries: readonly string[] = [
    ...Array.from({ length: TABLES }, (_, at) => `SELECT * FROM t${at} ORDER BY id`),
    ...Array.from({ length: VIEWS }, (_, at) => `SELECT * FROM v${at} ORDER BY 1, 2`),
    "SELECT count(*) FROM t4",
    "SELECT v FROM t5 WHERE v > 3 ORDER BY v",
    "WITH c AS (SELECT v FROM t3) SELECT id FROM t1 WHERE EXISTS (SELECT 1 FROM c WHERE c.v = t1.v) ORDER BY id",
    "SELECT rowid FROM search WHERE search MATCH 'w1 OR w2' ORDER BY rowid",
    "SELECT * FROM search_content ORDER BY 1",
    "SELECT * FROM sqlite_sequence ORDER BY name",
    "SELECT name FROM sqlite_schema ORDER BY name",
    "PRAGMA user_version",
  ];

  constructor(random: () => number) {
    this.#random = random;
  }

  /** Returns the script that creates the schema. */
  create(): string {
    const tables = Array.from({ length: TABLES }, (_, at) => this.#table(at));
    const views = Array.from({ length: VIEWS }, (_, at) => this.#view(at));
    const search = "CREATE VIRTUAL TABLE search USING fts5(body)";
    return [...tables, ...views, search, this.#trigger(), this.#trigger()].join(";");
  }

  /** Returns a script that changes the schema. */
  change(): string {
    const view = this.#below(VIEWS);
    return this.#pick([
      this.#trigger(),
      `DROP VIEW v${view}; ${this.#view(view)}`,
      `ALTER TABLE t${this.#below(TABLES)} ADD COLUMN ${this.#name()} DEFAULT 7`,
      `CREATE INDEX ${this.#name()} ON t${this.#below(TABLES)} (v)`,
      `PRAGMA user_version = ${this.#below(1000)}`,
    ]);
  }

  /**
   * Returns a write, which may violate a constraint. Texts repeat, so that the fast path is used
   * too.
   */
  write(): { sql: string; args: number[] } {
    const table = `t${this.#below(TABLES)}`;
    const insert = `INSERT OR REPLACE INTO ${table} (id, v, parent) VALUES (?, ?, nullif(?, 0))`;
    const sql = this.#pick([
      ...[insert, insert, insert],
      `INSERT INTO ${table} (id, v) VALUES (?, ?) RETURNING id`,
      `UPDATE ${table} SET v = ? WHERE id = ?`,
      `UPDATE ${table} SET id = ? WHERE id = ?`,
      `WITH gone AS (SELECT ?) DELETE FROM ${table} WHERE id IN gone`,
      this.#pick([`DELETE FROM ${table}`, "INSERT INTO search VALUES ('w' || ?)"]),
    ]);
    return { sql, args: (sql.match(/\?/g) ?? []).map(() => this.#below(6)) };
  }

  #table(at: number): string {
    const action = this.#pick(["CASCADE", "SET NULL"]);
    const key = `REFERENCES t${this.#below(at)} ON DELETE ${action} ON UPDATE ${action}`;
    const parent = at > 0 && this.#below(3) > 0 ? key : "";
    const id = `id INTEGER PRIMARY KEY ${at === 0 ? "AUTOINCREMENT" : ""}`;
    const options = at === 0 ? "" : this.#pick(["", "WITHOUT ROWID"]);
    return `CREATE TABLE t${at} (${id}, v, parent ${parent}) ${options}`;
  }

  #view(at: number): string {
    const [left, right] = [this.#below(TABLES), this.#below(TABLES)];
    return `CREATE VIEW v${at} AS SELECT a.id, b.v FROM t${left} a LEFT JOIN t${right} b USING (id)`;
  }

  /** A trigger changes only a later table, so triggers never form a cycle. */
  #trigger(): string {
    const from = this.#below(TABLES - 1);
    const to = `t${from + 1 + this.#below(TABLES - 1 - from)}`;
    const body = this.#pick([
      `UPDATE ${to} SET v = (v + 1) % 6`,
      `DELETE FROM ${to} WHERE v = ${this.#below(6)}`,
      "INSERT INTO search VALUES ('w1')",
    ]);
    const event = this.#pick(["INSERT", "UPDATE", "DELETE"]);
    return `CREATE TRIGGER ${this.#name()} AFTER ${event} ON t${from} BEGIN ${body}; END`;
  }

  #name(): string {
    this.#names += 1;
    return `added${this.#names}`;
  }

  #below(count: number): number {
    return Math.floor(this.#random() * count);
  }

  #pick(from: readonly string[]): string {
    return from[this.#below(from.length)] as string;
  }
}
