/**
 * Generates queries that are repeated with different values while the schema changes. Their rows
 * are compared regardless of order, so none has a LIMIT.
 */

import type { StatementWithArgs } from "../../../src/model/statement.ts";
import type { BindValue } from "../../../src/model/value.ts";
import { type Made, made } from "../determinism/draft.ts";
import type { RandomChoices } from "../determinism/random-choices.ts";
import type { Schema, Table } from "../determinism/schemas.ts";

const KEPT = 6;
const VALUES: readonly BindValue[] = [
  null,
  0,
  1,
  2,
  3,
  5,
  11,
  13,
  2.5,
  0,
  1,
  2,
  3,
  "a",
  "alpha",
  "m1",
  "n1",
  "7",
  1n << 60n,
];
const COMPARISONS = ["=", "=", "=", "IS", ">", "<=", "<>"];

export class ReadingMaker {
  readonly #random: RandomChoices;
  readonly #schema: Schema;
  readonly #queue: Table;
  #indexes = 0;
  readonly #favourites = new Map<string, readonly string[]>();
  readonly #kept: { readonly sql: string; readonly count: number }[] = [];

  constructor(random: RandomChoices, schema: Schema) {
    this.#random = random;
    this.#schema = schema;
    schema.ddl.push("CREATE TABLE hq(id INTEGER PRIMARY KEY, a, b)", this.#rows());
    const columns = ["id", "a", "b"].map((name) => ({ name, type: "", generated: false }));
    this.#queue = { name: "hq", columns, keys: ["id"], rowid: true };
    schema.tables.push(this.#queue);
  }

  /** Generates many rows with few distinct values, which suits partial indexes. */
  #rows(): string {
    const rows = this.#random.list(9, () => `(${this.#random.below(3)}, ${this.#random.below(3)})`);
    return `INSERT INTO hq(a, b) VALUES ${rows.join(", ")}`;
  }

  /** Adds either rows or a partial index that covers only some of a query's values. */
  write(): Made {
    return this.#random.chance(0.3) ? made(this.#rows()) : this.#partialIndex();
  }

  make(): StatementWithArgs {
    const random = this.#random;
    if (this.#kept.length < KEPT || random.chance(0.05)) {
      this.#kept.push(this.#query());
      if (this.#kept.length > KEPT) this.#kept.shift();
    }
    const { sql, count } = random.pick(this.#kept);
    const values = sql.includes(" hq ") ? [0, 1, 2] : VALUES;
    return { sql, args: random.list(count, () => random.pick(values)) };
  }

  #partialIndex(): Made {
    const random = this.#random;
    const table = this.#table();
    const { name } = table;
    const [key, column] = [this.#column(table), this.#column(table)];
    const unique = random.chance(0.5) ? "UNIQUE " : "";
    const condition = random.pick([
      `= ${random.below(3)}`,
      `= ${random.below(3)}`,
      "IS NOT NULL",
      "> 2",
      "= 'm1'",
    ]);
    this.#indexes += 1;
    return made(
      `CREATE ${unique}INDEX hr${this.#indexes} ON ${name}(${key}) WHERE ${column} ${condition}`,
    );
  }

  #table(): Table {
    return this.#random.chance(0.5) ? this.#queue : this.#random.pick(this.#schema.tables);
  }

  /** Usually picks one of two columns, so that queries can use the indexes. */
  #column({ name, columns }: Table): string {
    const random = this.#random;
    const known = this.#favourites.get(name) ?? [
      random.pick(columns).name,
      random.pick(columns).name,
    ];
    this.#favourites.set(name, known);
    return random.chance(0.7) ? random.pick(known) : random.pick(columns).name;
  }

  #queued(): { sql: string; count: number } {
    const [key, state] = this.#random.chance(0.5) ? ["a", "b"] : ["b", "a"];
    const compare = this.#random.pick(COMPARISONS);
    return { sql: `SELECT id FROM hq WHERE ${state} = ? AND ${key} ${compare} ?`, count: 2 };
  }

  #query(): { sql: string; count: number } {
    const random = this.#random;
    const table = this.#table();
    const { name } = table;
    if (table === this.#queue && random.chance(0.6)) return this.#queued();
    const column = () => this.#column(table);
    const [a, b, c] = [column(), column(), column()];
    const compare = () => random.pick(COMPARISONS);
    switch (random.below(11)) {
      case 0:
        return { sql: `SELECT * FROM ${name} WHERE ${a} = ?`, count: 1 };
      case 1:
        return { sql: `SELECT ${c} FROM ${name} WHERE ${a} = ? AND ${b} ${compare()} ?`, count: 2 };
      case 2:
        return {
          sql: `SELECT count(*), min(${a}), max(${b}) FROM ${name} WHERE ${c} ${compare()} ?`,
          count: 1,
        };
      case 3: {
        const other = this.#table();
        const on = `x.${a} = y.${random.pick(other.columns).name}`;
        return {
          sql: `SELECT x.${b}, y.* FROM ${name} AS x LEFT JOIN ${other.name} AS y ON ${on} WHERE x.${c} ${compare()} ?`,
          count: 1,
        };
      }
      case 4:
        return { sql: `SELECT ${b} FROM ${name} WHERE abs(${a}) = ?`, count: 1 };
      case 5:
        return {
          sql: `SELECT ${a} FROM ${name} WHERE ${a} IS NOT NULL AND ${b} IN (?, ?)`,
          count: 2,
        };
      case 6:
        return {
          sql: `SELECT DISTINCT ${a}, ${b} FROM ${name} WHERE ${c} IS ? OR ${a} = ?`,
          count: 2,
        };
      case 7:
        return { sql: `SELECT max(${a}) FROM ${name}`, count: 0 };
      case 8:
      case 9:
        return { sql: `SELECT id FROM ${name} WHERE ${a} = ? AND ${b} = ?`, count: 2 };
      default:
        return { sql: `SELECT (SELECT max(${a}) FROM ${name} WHERE ${b} = ?) AS one`, count: 1 };
    }
  }
}
