/**
 * Generates statements that change the schema, the statistics or a PRAGMA, including some that must
 * be refused.
 */

import type { Setting } from "../../../src/model/settings.ts";
import { type Made, made } from "./draft.ts";
import type { RandomChoices } from "./random-choices.ts";
import type { Schema, Table } from "./schemas.ts";

const REFUSED = [
  "VACUUM temp",
  "PRAGMA writable_schema = ON",
  "PRAGMA case_sensitive_like = ON",
  "INSERT INTO sink(a) VALUES (total_changes())",
  "INSERT INTO sink(a) SELECT file FROM pragma_database_list",
  "CREATE TABLE temp.x(a)",
  "ATTACH ':memory:' AS other",
  "UPDATE balsa_meta SET applied_index = 0",
  "SAVEPOINT s",
  "ANALYZE temp",
  "INSERT INTO sink(a) SELECT rootpage FROM sqlite_schema",
  "INSERT INTO sink(a) VALUES (sqlite_version())",
  "INSERT INTO sink(a) VALUES (fts5_locale('en', 'x'))",
];

export class SchemaChanges {
  readonly #random: RandomChoices;
  readonly #schema: Schema;
  readonly #added: [table: string, column: string][] = [];
  #count = 0;

  constructor(random: RandomChoices, schema: Schema) {
    this.#random = random;
    this.#schema = schema;
  }

  make(): Made {
    const random = this.#random;
    const table = random.pick(this.#schema.tables);
    const n = ++this.#count;
    const make = random.weighted<() => Made>([
      [5, () => this.analyze()],
      [
        1,
        () =>
          made(random.pick(["REINDEX", `REINDEX ${table.name}`, "REINDEX EXPRESSIONS"]), "REINDEX"),
      ],
      [3, () => this.#createIndex(n)],
      [3, () => this.#dropIndex()],
      [1, () => this.#createAs(n, table.name)],
      [3, () => this.#column(n, table.name)],
      [1.5, () => this.#constraint(n, table)],
      [1, () => made(`DROP TABLE IF EXISTS copy${random.between(1, n)}`, "DROP TABLE")],
      [
        1,
        () =>
          made(`PRAGMA ${random.pick(["user_version", "application_id"])} = ${n}`, "PRAGMA write"),
      ],
      [1, () => made(`PRAGMA table_info(${table.name})`, "PRAGMA read")],
      [0.5, () => this.withoutForeignKeys()],
      [2, () => made(random.pick(REFUSED), "refused")],
      [1.5, () => this.#lateTrigger(n)],
      [
        1,
        () =>
          made(
            `DROP TRIGGER IF EXISTS ${random.pick(["tr1", "tr2", "doc_i", `late_tr${n - 1}`])}`,
            "DROP TRIGGER",
          ),
      ],
      [1, () => this.#lateView(n)],
      [1, () => made(`DROP VIEW IF EXISTS ${random.pick(["v1", `late_v${n - 1}`])}`, "DROP VIEW")],
      [1, () => this.#uniqueIndex(n)],
      [1, () => this.#child(n)],
      [0.7, () => made(`ALTER TABLE ${table.name} RENAME TO ${table.name}`, "ALTER TABLE RENAME")],
      [
        0.7,
        () =>
          made(
            `UPDATE sqlite_sequence SET seq = seq + ${random.below(50)}`,
            "sqlite_sequence write",
          ),
      ],
      [0.5, () => made("EXPLAIN QUERY PLAN SELECT * FROM sink, t0", "EXPLAIN")],
    ]);
    return make();
  }

  #column(n: number, table: string): Made {
    const random = this.#random;
    const known = random.chance(0.5)
      ? this.#added.splice(random.below(this.#added.length), 1)[0]
      : undefined;
    if (known !== undefined) {
      const [name, column] = known;
      return made(`ALTER TABLE ${name} DROP COLUMN ${column}`, "ALTER TABLE DROP COLUMN");
    }
    this.#added.push([table, `added${n}`]);
    const rest = random.pick([
      `DEFAULT ${n}`,
      "CHECK (random() IS NOT NULL)",
      `NOT NULL DEFAULT 'x${n}'`,
      "AS (abs(1)) VIRTUAL",
      "COLLATE RTRIM",
    ]);
    return made(`ALTER TABLE ${table} ADD COLUMN added${n} ${rest}`, "ALTER TABLE ADD");
  }

  #constraint(n: number, { name, columns }: Table): Made {
    const random = this.#random;
    const column = random.pick(columns).name;
    const what = random.pick([
      `ALTER COLUMN ${column} SET NOT NULL`,
      `ALTER COLUMN ${column} DROP NOT NULL`,
      `ADD CONSTRAINT late${n} CHECK (${column} IS NULL OR length(${column}) < 400)`,
      `DROP CONSTRAINT late${random.between(1, n)}`,
    ]);
    return made(`ALTER TABLE ${name} ${what}`, "ALTER TABLE constraint");
  }

  /** Settings are mostly turned on, so that foreign keys can be violated. */
  setting(): Setting {
    const random = this.#random;
    const name = random.pick(["foreign_keys", "recursive_triggers"]);
    return { name, value: random.pick(["on", "on", "off"]) };
  }

  /** Returns a PRAGMA that applies only to its own request. */
  withoutForeignKeys(): Made {
    const pragma = this.#random.pick(["foreign_keys = OFF", "defer_foreign_keys = ON"]);
    return made(`PRAGMA ${pragma}`, "PRAGMA foreign_keys");
  }

  analyze(): Made {
    const random = this.#random;
    const what = random.chance(0.6)
      ? ""
      : ` ${random.pick([...this.#schema.tables.map(({ name }) => name), ...this.#schema.indexes])}`;
    return made(`ANALYZE${what}`, "ANALYZE");
  }

  #createIndex(n: number): Made {
    const random = this.#random;
    const table = random.pick(this.#schema.tables);
    const name = `late${n}`;
    this.#schema.indexes.push(name);
    const columns = table.columns.map((column) => column.name);
    const second = random.chance(0.4) ? `, ${random.pick(columns)}` : "";
    return made(
      `CREATE INDEX ${name} ON ${table.name}(${random.pick(columns)}${second})`,
      "CREATE INDEX",
    );
  }

  #dropIndex(): Made {
    const { indexes } = this.#schema;
    const name = indexes.length === 0 ? "none" : this.#random.pick(indexes);
    return made(`DROP INDEX IF EXISTS ${name}`, "DROP INDEX");
  }

  #lateTrigger(n: number): Made {
    const random = this.#random;
    const table = random.pick(this.#schema.tables);
    const event = random.pick(["INSERT", "DELETE", "UPDATE"]);
    const body = random.pick([
      "INSERT INTO sink VALUES (random(), date('now'), last_insert_rowid(), changes())",
      "UPDATE sink SET b = strftime('%f', 'now') WHERE rowid = (SELECT max(rowid) FROM sink)",
      "DELETE FROM sink WHERE rowid = (SELECT min(rowid) FROM sink)",
    ]);
    return made(
      `CREATE TRIGGER late_tr${n} AFTER ${event} ON ${table.name} BEGIN ${body}; END`,
      "CREATE TRIGGER",
    );
  }

  #lateView(n: number): Made {
    const random = this.#random;
    const [a, b] = [random.pick(this.#schema.tables), random.pick(this.#schema.tables)];
    const on = `x.${random.pick(a.columns).name} = y.${random.pick(b.columns).name}`;
    const name = `late_v${n}`;
    this.#schema.views.push({ name, columns: ["p", "q", "r"], writable: false });
    const list = `x.${random.pick(a.columns).name}, y.${random.pick(b.columns).name}, random()`;
    return made(
      `CREATE VIEW ${name}(p, q, r) AS SELECT ${list} FROM ${a.name} AS x LEFT JOIN ${b.name} AS y ON ${on}`,
      "CREATE VIEW",
    );
  }

  /** This statement often fails, because rows have duplicate values. */
  #uniqueIndex(n: number): Made {
    const random = this.#random;
    const table = random.pick(this.#schema.tables);
    const column = random.pick(table.columns).name;
    this.#schema.indexes.push(`late_u${n}`);
    const where = random.chance(0.7) ? ` WHERE ${column} > 10` : "";
    return made(
      `CREATE UNIQUE INDEX late_u${n} ON ${table.name}(${column}, abs(${column}))${where}`,
      "CREATE UNIQUE INDEX",
    );
  }

  /** Creates a child table with a foreign key to an existing table. */
  #child(n: number): Made {
    const random = this.#random;
    const parents = this.#schema.tables.filter(({ keys }) => keys.length > 0);
    if (parents.length === 0) return this.#createIndex(n);
    const parent = random.pick(parents);
    const name = `child${n}`;
    const column = (each: string) => ({ name: each, type: "", generated: false });
    this.#schema.tables.push({
      name,
      columns: ["a", "b", "p"].map(column),
      keys: [],
      rowid: false,
    });
    const action = random.pick(["CASCADE", "SET NULL", "RESTRICT"]);
    const key = `${parent.name}(${random.pick(parent.keys)}) ON DELETE ${action} ON UPDATE CASCADE`;
    return made(
      `CREATE TABLE ${name}(a, b, p REFERENCES ${key}, PRIMARY KEY (b, a)) WITHOUT ROWID`,
      "CREATE TABLE",
    );
  }

  #createAs(n: number, table: string): Made {
    return made(
      `CREATE TABLE copy${n} AS SELECT random() AS a, date('now') AS b, * FROM ${table} LIMIT 5`,
      "CREATE TABLE AS",
    );
  }
}
