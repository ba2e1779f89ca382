/**
 * Generates statements of every kind that fail after their first change, because a later row
 * violates a constraint or makes an expression fail. Some succeed, because a clause such as OR
 * IGNORE makes SQLite continue.
 */

import { Draft, type Made, made } from "../determinism/draft.ts";
import type { RandomChoices } from "../determinism/random-choices.ts";
import type { Schema } from "../determinism/schemas.ts";
import type { Cell, TrapColumn, TrapTable } from "./traps.ts";

const CLAUSES = ["", "", "", " OR ABORT", " OR FAIL", " OR IGNORE", " OR REPLACE", " OR ROLLBACK"];

/** Expressions that fail if a condition is true. */
const FAILING: readonly ((late: string) => string)[] = [
  (late) => `abs(iif(${late}, -9223372036854775808, 1))`,
  (late) => `json_extract(iif(${late}, '{bad', '[1]'), '$[0]')`,
  (late) => `(SELECT count(*) FROM json_each(iif(${late}, '{bad', '[1]')))`,
  (late) => `json_set('{}', iif(${late}, 'bad', '$.a'), 1)`,
  (late) => `(SELECT sum(column1) FROM (VALUES (9223372036854775807), (iif(${late}, 1, 0))))`,
  (late) => `('a' LIKE 'b' ESCAPE iif(${late}, 'xx', 'x'))`,
  (late) => `length(zeroblob(iif(${late}, 9999999999, 1)))`,
  (late) => `(SELECT ntile(iif(${late}, 0, 1)) OVER ())`,
  (late) => `(SELECT nth_value(1, iif(${late}, 0, 1)) OVER ())`,
  (late) => `(SELECT percentile(1, iif(${late}, 200, 50)))`,
  (late) => `(SELECT lag(1, 1) OVER () FROM hj WHERE iif(${late}, json_valid(json(v)), 0))`,
];

/** Each source yields the rows 1 to 4 in a column named `i`. */
const SOURCES = [
  "(SELECT 1 AS i UNION ALL SELECT 2 UNION ALL SELECT 3 UNION ALL SELECT 4)",
  "(SELECT column1 AS i FROM (VALUES (1), (2), (3), (4)))",
  "(SELECT value AS i FROM json_each('[1,2,3,4]'))",
  "(WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 4) SELECT i FROM n)",
];

export class HalfWayMaker {
  readonly #random: RandomChoices;
  readonly #schema: Schema;
  readonly #tables: readonly TrapTable[];
  #unique = 10;

  constructor(random: RandomChoices, schema: Schema, tables: readonly TrapTable[]) {
    this.#random = random;
    this.#schema = schema;
    this.#tables = tables;
  }

  make(): Made {
    const { fts, rtrees } = this.#schema;
    return this.#random.weighted<() => Made>([
      [7, () => this.#insert()],
      [5, () => this.#insertSelect()],
      [2, () => this.#insertJson()],
      [2, () => this.#window()],
      [4, () => this.#upsert()],
      [5, () => this.#update()],
      [2, () => this.#updateFrom()],
      [3, () => this.#delete()],
      [2, () => this.#parent()],
      [1, () => this.#schemaChange()],
      [0.5, () => this.#largeRowid()],
      [fts.includes("f") ? 1 : 0, () => this.#fullText()],
      [rtrees.length > 0 ? 1 : 0, () => this.#boxes()],
    ])();
  }

  /** Inserts valid rows that later rows can conflict with. */
  rows(): Made {
    const table = this.#random.pick(this.#tables);
    const draft = new Draft();
    const rows = this.#rows(draft, table.columns, this.#random.between(1, 4), null);
    return draft.done(`INSERT INTO ${this.#into(table.name, table.columns)} VALUES ${rows}`);
  }

  /** Keeps tables small, because all rows are compared after every request. */
  fewer(): Made {
    const { name, columns } = this.#random.pick(this.#schema.tables);
    const key = columns.some((column) => column.name === "id") ? "id" : "rowid";
    const rest = `ORDER BY ${key} LIMIT -1 OFFSET ${this.#random.between(4, 20)}`;
    return made(`DELETE FROM ${name} WHERE ${key} IN (SELECT ${key} FROM ${name} ${rest})`);
  }

  // --- parts -------------------------------------------------------------------------------------

  #into(table: string, columns: readonly TrapColumn[]): string {
    return `${table}(${columns.map(({ name }) => name).join(", ")})`;
  }

  #columns({ columns }: TrapTable): TrapColumn[] {
    const chosen = columns.filter(({ name }) => this.#random.chance(name === "id" ? 0.6 : 0.9));
    return chosen.length > 0 ? chosen : [...columns];
  }

  #trapOf(columns: readonly TrapColumn[]): TrapColumn | null {
    const traps = columns.filter(({ fails }) => fails.length > 0);
    return traps.length === 0 || this.#random.chance(0.15) ? null : this.#random.pick(traps);
  }

  #text(draft: Draft, cell: Cell): string {
    if (this.#random.chance(0.5)) return literal(cell);
    draft.args.push(cell);
    return "?";
  }

  /**
   * Returns a failing value. It is never used in the first row, so the statement has already
   * changed something.
   */
  #failing(column: TrapColumn, before: Cell): Cell {
    const cell = this.#random.pick(column.fails);
    return cell === "same" ? before : cell;
  }

  #rows(
    draft: Draft,
    columns: readonly TrapColumn[],
    count: number,
    trap: TrapColumn | null,
  ): string {
    const at = count === 1 ? 0 : this.#random.between(1, count - 1);
    let before: Cell[] = [];
    const rows = this.#random.list(count, (row) => {
      this.#unique += 1;
      before = columns.map((column, i) =>
        column === trap && row === at
          ? this.#failing(column, before[i] ?? 1)
          : column.fits(this.#unique),
      );
      return `(${before.map((cell) => this.#text(draft, cell)).join(", ")})`;
    });
    return rows.join(", ");
  }

  /** Returns the value of a column in row `i` of a source. */
  #expression(column: TrapColumn, trap: TrapColumn | null, i: string): string {
    const [first, second] = [this.#unique, this.#unique + 1];
    this.#unique += 5;
    const fits = column.fits(first);
    let text: string;
    if (typeof fits === "number" && column.fits(second) === second) text = `${i} + ${first}`;
    else text = literal(fits);
    if (column !== trap) return text;
    const fails = literal(this.#failing(column, typeof fits === "number" ? first + 1 : fits));
    return `CASE ${i} WHEN ${this.#random.between(2, 4)} THEN ${fails} ELSE ${text} END`;
  }

  #fails(late: string): string {
    return this.#random.pick(FAILING)(late);
  }

  #returning(late: string): string {
    if (!this.#random.chance(0.25)) return "";
    return ` RETURNING *${this.#random.chance(0.5) ? `, ${this.#fails(late)}` : ""}`;
  }

  /** Selects some rows of a table, but not the first ones. */
  #late(table: TrapTable): string {
    const { name } = this.#random.pick(table.columns);
    return this.#random.pick([
      `id = (SELECT max(id) FROM ${table.name})`,
      "id > 14",
      `${name} IS NOT (SELECT ${name} FROM ${table.name} LIMIT 1)`,
      `id IN (SELECT id FROM ${table.name} LIMIT -1 OFFSET 1)`,
    ]);
  }

  // --- statements --------------------------------------------------------------------------------

  #insert(): Made {
    const random = this.#random;
    const draft = new Draft();
    const table = random.pick(this.#tables);
    const columns = this.#columns(table);
    const trap = this.#trapOf(columns);
    const rows = this.#rows(
      draft,
      columns,
      random.weighted([
        [2, 1],
        [3, 2],
        [3, 3],
      ]),
      trap,
    );
    const verb = random.chance(0.1) ? "REPLACE" : `INSERT${random.pick(CLAUSES)}`;
    const returning = this.#returning("v > 14");
    return draft.done(`${verb} INTO ${this.#into(table.name, columns)} VALUES ${rows}${returning}`);
  }

  #insertSelect(): Made {
    const random = this.#random;
    const table = random.pick(this.#tables);
    const columns = this.#columns(table);
    const isExpression = random.chance(0.4);
    const trap = isExpression ? null : this.#trapOf(columns);
    const list = columns.map((column) => this.#expression(column, trap, "i"));
    const late = `i = ${random.between(2, 4)}`;
    const where = isExpression ? ` WHERE ${this.#fails(late)} IS NOT 'x'` : "";
    const source = random.pick(SOURCES);
    const into = `INSERT${random.pick(CLAUSES)} INTO ${this.#into(table.name, columns)}`;
    const returning = this.#returning("v > 14");
    if (random.chance(0.2)) {
      return made(
        `WITH w(i) AS (SELECT i FROM ${source}) ${into} SELECT ${list.join(", ")} FROM w${where || " WHERE 1"}${returning}`,
      );
    }
    return made(
      `${into} SELECT ${list.join(", ")} FROM ${source}${where || " WHERE 1"}${returning}`,
    );
  }

  #insertJson(): Made {
    const table = this.#random.pick(this.#tables);
    const columns = table.columns.filter(({ name }) => name !== "id");
    const list = columns.map((column) => this.#expression(column, null, "e.value"));
    const clause = this.#random.pick(CLAUSES);
    return made(
      `INSERT${clause} INTO ${this.#into(table.name, columns)} SELECT ${list.join(", ")} FROM hj, json_each(hj.v) AS e`,
    );
  }

  /** Returns a statement whose window aggregate fails on a later row. */
  #window(): Made {
    const random = this.#random;
    const table = random.pick(this.#tables);
    const columns = table.columns.filter(({ name }) => name !== "id");
    const value = random.pick([
      "sum(iif(i < 3, 1, 9223372036854775807)) OVER (ORDER BY i)",
      "ntile(iif(i < 3, 2, 0)) OVER (PARTITION BY i)",
      "nth_value(i, iif(i < 3, 1, 0)) OVER (PARTITION BY i)",
      "percentile(i, iif(i < 3, 50, 101)) OVER (PARTITION BY i)",
      "json_group_array(json(iif(i < 3, '1', '{bad'))) OVER (ORDER BY i)",
    ]);
    const list = columns.map((column) => this.#expression(column, null, "i"));
    return made(
      `INSERT${random.pick(CLAUSES)} INTO ${this.#into(table.name, columns)} ` +
        `SELECT ${list.join(", ")} FROM (SELECT i, ${value} AS w FROM ${random.pick(SOURCES)}) WHERE w IS NOT 'x'`,
    );
  }

  #upsert(): Made {
    const random = this.#random;
    const draft = new Draft();
    const table = random.pick(this.#tables);
    const columns = [...table.columns];
    const trap = this.#trapOf(columns);
    const rows = this.#rows(draft, columns, random.between(1, 3), random.chance(0.5) ? trap : null);
    const head = `INSERT INTO ${this.#into(table.name, columns)} VALUES ${rows} ON CONFLICT`;
    if (random.chance(0.3)) return draft.done(`${head} DO NOTHING${this.#returning("v > 14")}`);
    const column = trap ?? random.pick(columns);
    const to = random.weighted([
      [2, `excluded.${column.name}`],
      [3, column.fails.length === 0 ? "7" : literal(this.#failing(column, 1))],
      [1, this.#fails("excluded.v > 14")],
    ]);
    const target = random.chance(0.7) ? "(id)" : "";
    return draft.done(
      `${head}${target} DO UPDATE SET ${column.name} = ${to}${this.#returning("v > 14")}`,
    );
  }

  #update(): Made {
    const random = this.#random;
    const table = random.pick(this.#tables);
    const column = this.#trapOf(table.columns) ?? random.pick(table.columns);
    const late = this.#late(table);
    const { name, fails } = column;
    const value = random.weighted([
      [
        3,
        fails.length === 0 ? name : `iif(${late}, ${literal(this.#failing(column, 1))}, ${name})`,
      ],
      [1, fails.length === 0 ? name : literal(this.#failing(column, 1))],
      [1, `iif(${this.#fails(late)} IS NOT 'x', ${name}, 0)`],
      [1, column.type === "INTEGER" ? `${name} + 1` : name],
    ]);
    const second = random.chance(0.3) ? ", v = v + 1" : "";
    const where = random.chance(0.2) ? ` WHERE ${this.#fails(late)} IS NOT 'x'` : "";
    const clause = random.pick(CLAUSES);
    return made(
      `UPDATE${clause} ${table.name} SET ${name} = ${value}${second}${where}${this.#returning(late)}`,
    );
  }

  #updateFrom(): Made {
    const random = this.#random;
    const table = random.pick(this.#tables);
    const column = this.#trapOf(table.columns) ?? random.pick(table.columns);
    const from = random.pick(SOURCES);
    const value = this.#expression(column, column.fails.length > 0 ? column : null, "s.i");
    const on = random.pick(["s.i = h.id % 5", "s.i = h.rowid", "s.i < 3"]);
    const target = on.includes("rowid") && !table.rowid ? "s.i = h.id % 5" : on;
    return made(
      `UPDATE${random.pick(CLAUSES)} ${table.name} AS h SET ${column.name} = ${value} FROM ${from} AS s WHERE ${target}`,
    );
  }

  #delete(): Made {
    const table = this.#random.pick(this.#tables);
    const late = this.#late(table);
    if (this.#random.chance(0.3))
      return made(`DELETE FROM ${table.name} WHERE ${late}${this.#returning(late)}`);
    return made(
      `DELETE FROM ${table.name} WHERE ${this.#fails(late)} IS NOT 'x' AND id % 2 = 0${this.#returning(late)}`,
    );
  }

  /** Deletes a row whose children cascade, block the deletion, or fire a trigger that blocks it. */
  #parent(): Made {
    const random = this.#random;
    const [low, high] = [random.between(1, 3), random.between(3, 8)];
    return made(
      random.pick([
        `DELETE FROM hp WHERE id BETWEEN ${low} AND ${high}`,
        `UPDATE hp SET id = id + 100 WHERE id BETWEEN ${low} AND ${high}`,
        `REPLACE INTO hp VALUES (${low}, 0), (${high}, 1), ('x', 2)`,
        `INSERT OR REPLACE INTO hp VALUES (${low}, 0), (${high}, 1)`,
        `INSERT OR IGNORE INTO hp(id) VALUES (1), (2), (3), (4), (5), (6)`,
        `UPDATE hp SET id = 7 - id`,
      ]),
    );
  }

  #schemaChange(): Made {
    const random = this.#random;
    const { name, columns } = random.pick(this.#tables);
    const column = random.pick(columns).name;
    this.#unique += 1;
    return made(
      random.pick([
        `CREATE INDEX hi${this.#unique} ON ${name}(abs(${column}))`,
        `CREATE INDEX hi${this.#unique} ON ${name}(json_extract(${column}, '$.a'))`,
        `CREATE UNIQUE INDEX hi${this.#unique} ON ${name}(${column})`,
        `CREATE TABLE ht${this.#unique} AS SELECT *, ${this.#fails("i = 3")} AS w FROM ${random.pick(SOURCES)}`,
        `DROP INDEX IF EXISTS hi${random.between(this.#unique - 20, this.#unique)}`,
        `ALTER TABLE ${name} ADD CONSTRAINT hc${this.#unique} CHECK (${column} IS NOT 13)`,
      ]),
    );
  }

  #largeRowid(): Made {
    const random = this.#random;
    const { name } = random.pick(this.#tables);
    const id = 2n ** 63n - BigInt(random.pick([1, 2, 3, 2 ** 31, 2 ** 33]));
    return made(
      random.pick([
        `INSERT INTO ${name}(id) VALUES (${id})`,
        `INSERT OR REPLACE INTO ${name}(id, v) VALUES (NULL, 1), (NULL, 1), (7, 7)`,
        `UPDATE ${name} SET id = ${id} WHERE id = (SELECT max(id) FROM ${name})`,
        `DELETE FROM ${name} WHERE id > 1000`,
      ]),
    );
  }

  #fullText(): Made {
    const id = this.#random.between(1, 9);
    return made(
      this.#random.pick([
        `INSERT INTO f(rowid, x) VALUES (${id}, 'raft'), (${id}, 'log')`,
        `INSERT INTO f(rowid, x) VALUES (NULL, 'raft'), ('x', 'log')`,
        `INSERT INTO f(x) SELECT ${this.#fails("i = 3")} FROM ${this.#random.pick(SOURCES)}`,
        `UPDATE f SET x = ${this.#fails("rowid > 2")}`,
        `DELETE FROM f WHERE ${this.#fails("rowid > 2")} IS NOT 'x'`,
        `INSERT INTO sink(a) SELECT i FROM ${this.#random.pick(SOURCES)} ` +
          `WHERE i IN (SELECT rowid FROM f(iif(i < 3, 'raft', '"')))`,
      ]),
    );
  }

  #boxes(): Made {
    const id = this.#random.between(1, 9);
    const clause = this.#random.pick(CLAUSES);
    return made(
      this.#random.pick([
        `INSERT${clause} INTO r VALUES (NULL, 1, 2, 1, 2, 0), (NULL, 3, 2, 1, 2, 0)`,
        `INSERT${clause} INTO r VALUES (${id}, 1, 2, 1, 2, 0), (${id}, 1, 2, 1, 2, 0)`,
        `INSERT INTO r SELECT i + 100, 1, 2, 1, ${this.#fails("i = 3")}, 0 FROM ${this.#random.pick(SOURCES)}`,
        `UPDATE r SET x0 = iif(id > ${id}, x1 + 1, x0)`,
      ]),
    );
  }
}

export function literal(cell: Cell): string {
  if (cell === null) return "NULL";
  if (typeof cell === "string") return `'${cell.replaceAll("'", "''")}'`;
  if (cell instanceof Uint8Array) return `x'${Buffer.from(cell).toString("hex")}'`;
  return String(cell);
}
