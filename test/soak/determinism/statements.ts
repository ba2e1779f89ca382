/**
 * Generates random statements for a random schema, and records the features that each one covers.
 */

import { Draft, type Made } from "./draft.ts";
import type { Expressions } from "./expressions.ts";
import { FullTextMaker } from "./full-text.ts";
import { CONFLICTS, type Position } from "./plan.ts";
import type { RandomChoices } from "./random-choices.ts";
import type { Schema, Table } from "./schemas.ts";

export class StatementMaker {
  readonly #random: RandomChoices;
  readonly #expressions: Expressions;
  readonly #schema: Schema;
  readonly fullText: FullTextMaker;

  constructor(random: RandomChoices, expressions: Expressions, schema: Schema) {
    this.#random = random;
    this.#expressions = expressions;
    this.#schema = schema;
    this.fullText = new FullTextMaker(random, schema);
  }

  make(): Made {
    const make = this.#random.weighted<() => Made>([
      [9, () => this.#insert()],
      [3, () => this.#insertSelect()],
      [2, () => this.bulk()],
      [3, () => this.#upsert()],
      [4, () => this.#update()],
      [2, () => this.#updateFrom()],
      [3, () => this.#delete()],
      [3, () => this.#with()],
      [5, () => this.#planDependent()],
      [2, () => this.#select()],
      [1, () => this.#window()],
      [1, () => this.#aggregate()],
      [1.5, () => this.#view()],
      [2.5, () => this.#fullText()],
      [1.5, () => this.#rtree()],
    ]);
    return make();
  }

  #table(): Table {
    return this.#random.pick(this.#schema.tables);
  }

  #writable(table: Table): readonly { name: string; type: string }[] {
    return table.columns.filter(({ generated }) => !generated);
  }

  #names(table: Table, prefix = ""): string[] {
    return table.columns.map(({ name }) => prefix + name);
  }

  #condition(draft: Draft, columns: readonly string[], position: Position = "where"): string {
    return this.#expressions.condition(draft.scope(position, columns));
  }

  #returning(draft: Draft, table: Table): string {
    if (!this.#random.chance(0.25)) return "";
    draft.covers.push("RETURNING");
    const value = this.#expressions.any(draft.scope("returning", this.#names(table)));
    return ` RETURNING ${this.#random.pick(["*", this.#random.pick(table.columns).name])}, ${value}`;
  }

  /**
   * Often omits keys, so that SQLite chooses rowids, and sometimes has many rows, so that a later
   * one fails.
   */
  #row(draft: Draft, columns: readonly { name: string; type: string }[]): string {
    const values = columns.map(({ name, type }) => {
      if (name !== "id") return this.#expressions.of(type, draft.scope("values", []));
      if (type === "INTEGER" && this.#random.chance(0.2)) return "NULL";
      draft.args.push(type === "TEXT" ? `k${this.#random.below(25)}` : this.#random.below(40));
      return "?";
    });
    return `(${values.join(", ")})`;
  }

  #chosen(table: Table): { name: string; type: string }[] {
    const columns = this.#writable(table).filter(({ name, type }) =>
      this.#random.chance(name === "id" ? (type === "TEXT" ? 0.95 : 0.35) : 0.75),
    );
    return columns.length > 0 ? columns : [this.#random.pick(this.#writable(table))];
  }

  // --- statements of one table -------------------------------------------------------------------

  #insert(): Made {
    const random = this.#random;
    const draft = new Draft();
    const table = this.#table();
    const conflict = random.chance(0.4) ? random.pick(CONFLICTS) : null;
    let verb = conflict === null ? "INSERT" : `INSERT OR ${conflict}`;
    if (conflict !== null) draft.covers.push(verb);
    if (random.chance(0.08)) {
      verb = "REPLACE";
      draft.covers.push(verb);
    }
    if (random.chance(0.04)) {
      const sql = `${verb} INTO ${table.name} DEFAULT VALUES${this.#returning(draft, table)}`;
      return draft.done(sql, "INSERT DEFAULT VALUES");
    }
    const columns = this.#chosen(table);
    let names = columns.map(({ name }) => name).join(", ");
    const rows = random.chance(0.4) ? random.between(2, 5) : 1;
    draft.covers.push(rows > 1 ? "INSERT many rows" : "INSERT VALUES");
    let values = random.list(rows, () => this.#row(draft, columns)).join(", ");
    if (
      rows === 1 &&
      table.rowid &&
      !table.columns.some(({ name }) => name === "id") &&
      random.chance(0.2)
    ) {
      draft.covers.push("INSERT explicit rowid");
      names = `rowid, ${names}`;
      values = `(${random.pick(["7", "12", "1000", "-5", "4294967299"])}, ${values.slice(1)}`;
    }
    return draft.done(
      `${verb} INTO ${table.name}(${names}) VALUES ${values}${this.#returning(draft, table)}`,
    );
  }

  #insertSelect(): Made {
    const random = this.#random;
    const draft = new Draft();
    const [table, source] = [this.#table(), this.#table()];
    const columns = this.#chosen(table).filter(({ name }) => name !== "id" || random.chance(0.3));
    const into = columns.length > 0 ? columns : [this.#writable(table).at(-1)!];
    const list = into.map(() =>
      this.#expressions.any(draft.scope("select list", this.#names(source))),
    );
    const where = this.#condition(draft, this.#names(source));
    const order = random.chance(0.5)
      ? ` ORDER BY ${this.#expressions.any(draft.scope("order by", this.#names(source)))}`
      : "";
    const limit = this.#limit(draft);
    const verb = random.pick(["INSERT", "INSERT OR IGNORE", "INSERT OR REPLACE"]);
    const sql = `${verb} INTO ${table.name}(${into.map(({ name }) => name).join(", ")})`;
    return draft.done(
      `${sql} SELECT ${list.join(", ")} FROM ${source.name} WHERE ${where}${order}${limit}`,
      "INSERT SELECT",
    );
  }

  /** Inserts many rows with few distinct values, to make the statistics matter. */
  bulk(): Made {
    const random = this.#random;
    const table = this.#table();
    const columns = this.#writable(table).filter(({ name }) => name !== "id" || !table.rowid);
    const values = columns.map(({ name, type }) => {
      if (name === "id") return "'b' || i";
      const [modulus, shift] = [random.between(1, 40), random.below(5)];
      const number = `(i * ${random.between(1, 9)} + ${shift}) % ${modulus}`;
      if (type === "TEXT") return `char(97 + (${number}) % 26)`;
      if (type === "BLOB") return `CAST(char(97 + (${number}) % 26) AS BLOB)`;
      return type === "REAL" ? `(${number}) / 4.0` : number;
    });
    const names = columns.map(({ name }) => name).join(", ");
    const sql = `WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ${random.between(20, 200)})
      INSERT OR IGNORE INTO ${table.name}(${names}) SELECT ${values.join(", ")} FROM n`;
    return { statement: { sql }, covers: ["INSERT bulk"] };
  }

  #limit(draft: Draft): string {
    const random = this.#random;
    if (random.chance(0.1)) {
      draft.covers.push("random in limit");
      return " LIMIT abs(random()) % 6";
    }
    if (random.chance(0.1)) {
      draft.covers.push("date in limit");
      return " LIMIT unixepoch('now') % 5";
    }
    return ` LIMIT ${random.between(1, 12)}`;
  }

  #upsert(): Made {
    const random = this.#random;
    const draft = new Draft();
    const keyed = this.#schema.tables.filter(({ keys }) => keys.length > 0);
    if (keyed.length === 0) return this.#insert();
    const table = random.pick(keyed);
    const key = random.pick(table.keys);
    const columns = this.#writable(table).filter(({ name }) => name === key || random.chance(0.6));
    const rows = random.list(random.between(1, 3), () => this.#row(draft, columns)).join(", ");
    const names = columns.map(({ name }) => name).join(", ");
    const head = `INSERT INTO ${table.name}(${names}) VALUES ${rows} ON CONFLICT`;
    if (random.chance(0.3)) {
      const target = random.chance(0.5) ? `(${key})` : "";
      return draft.done(
        `${head}${target} DO NOTHING${this.#returning(draft, table)}`,
        "upsert DO NOTHING",
      );
    }
    const set = random.pick(this.#writable(table)).name;
    const scope = draft.scope("upsert", [
      `${table.name}.${set}`,
      `excluded.${random.pick(columns).name}`,
    ]);
    const value = this.#expressions.any(scope);
    const where = random.chance(0.3) ? ` WHERE ${this.#expressions.condition(scope)}` : "";
    return draft.done(
      `${head}(${key}) DO UPDATE SET ${set} = ${value}${where}${this.#returning(draft, table)}`,
      "upsert DO UPDATE",
    );
  }

  #update(): Made {
    const random = this.#random;
    const draft = new Draft();
    const table = this.#table();
    const conflict = random.chance(0.35) ? random.pick(CONFLICTS) : null;
    if (conflict !== null) draft.covers.push(`UPDATE OR ${conflict}`);
    const { name, type } = random.pick(this.#writable(table));
    if (name === "id") draft.covers.push("UPDATE of a key");
    const columns = this.#names(table);
    const value = random.chance(0.5)
      ? this.#expressions.any(draft.scope("set", columns))
      : this.#expressions.of(type, draft.scope("set", columns));
    const where = this.#condition(draft, columns);
    const verb = conflict === null ? "UPDATE" : `UPDATE OR ${conflict}`;
    const returning = this.#returning(draft, table);
    let tail = "";
    if (returning === "" && random.chance(0.2)) {
      draft.covers.push("UPDATE LIMIT");
      tail = ` ORDER BY ${this.#expressions.any(draft.scope("order by", columns))} LIMIT ${random.between(1, 4)}`;
    }
    return draft.done(
      `${verb} ${table.name} SET ${name} = ${value} WHERE ${where}${returning}${tail}`,
      "UPDATE",
    );
  }

  #updateFrom(): Made {
    const draft = new Draft();
    const [table, source] = [this.#table(), this.#table()];
    const { name } = this.#random.pick(this.#writable(table));
    const columns = this.#names(source, "s.");
    const value = this.#expressions.any(draft.scope("set", columns));
    const on = `s.${this.#random.pick(source.columns).name} = ${table.name}.${this.#random.pick(table.columns).name}`;
    const where = this.#condition(draft, columns);
    return draft.done(
      `UPDATE ${table.name} SET ${name} = ${value} FROM ${source.name} AS s WHERE ${on} AND ${where}`,
      "UPDATE FROM",
    );
  }

  #delete(): Made {
    const random = this.#random;
    const draft = new Draft();
    const table = this.#table();
    const columns = this.#names(table);
    if (random.chance(0.05)) return draft.done(`DELETE FROM ${table.name}`, "DELETE", "DELETE all");
    if (random.chance(0.3)) {
      const order = this.#expressions.any(draft.scope("order by", columns));
      return draft.done(
        `DELETE FROM ${table.name} ORDER BY ${order} LIMIT ${random.between(1, 3)}`,
        "DELETE LIMIT",
      );
    }
    const where = `${this.#condition(draft, columns)} AND ${random.pick(columns)} > 4`;
    return draft.done(
      `DELETE FROM ${table.name} WHERE ${where}${this.#returning(draft, table)}`,
      "DELETE",
    );
  }

  #with(): Made {
    const random = this.#random;
    if (random.chance(0.25)) return this.#recursive();
    const draft = new Draft();
    const [table, source] = [this.#table(), this.#table()];
    const value = this.#expressions.any(draft.scope("cte", this.#names(source)));
    const cte = `WITH w(v, n) AS (SELECT ${value}, ${random.pick(source.columns).name} FROM ${source.name}${this.#limit(draft)})`;
    const { name } = random.pick(this.#writable(table));
    switch (random.below(3)) {
      case 0:
        return draft.done(
          `${cte} INSERT OR IGNORE INTO ${table.name}(${name}) SELECT v FROM w`,
          "WITH INSERT",
        );
      case 1: {
        const where = this.#condition(draft, this.#names(table));
        const sql = `${cte} UPDATE ${table.name} SET ${name} = (SELECT max(v) FROM w) WHERE ${where}`;
        return draft.done(sql, "WITH UPDATE");
      }
      default:
        return draft.done(
          `${cte} DELETE FROM ${table.name} WHERE ${name} IN (SELECT n FROM w) AND ${name} > 7`,
          "WITH DELETE",
        );
    }
  }

  #recursive(): Made {
    const draft = new Draft();
    const step = this.#expressions.random(draft.scope("cte", []));
    const rows = this.#random.between(2, 30);
    return draft.done(
      `WITH RECURSIVE n(i, v) AS (
         VALUES (1, 0) UNION ALL SELECT i + 1, ${step} FROM n WHERE i < ${rows}
       ) INSERT INTO sink(a, b, c) SELECT i, v, i % 5 FROM n`,
      "WITH RECURSIVE",
    );
  }

  /**
   * Returns a statement whose rows depend on the query plan, and therefore on indexes, statistics
   * and bound values.
   */
  #planDependent(): Made {
    const random = this.#random;
    const draft = new Draft();
    const tables = random.list(random.between(1, 3), () => this.#table());
    const from = tables.map(({ name }, i) => `${name} AS j${i}`).join(", ");
    const columns = tables.flatMap((table, i) => this.#names(table, `j${i}.`));
    const joins = tables.slice(1).map((table, i) => {
      const left = random.pick(this.#names(tables[i]!, `j${i}.`));
      return `${left} = ${random.pick(this.#names(table, `j${i + 1}.`))}`;
    });
    if (random.chance(0.2)) joins.push(`${this.#expressions.date(draft.scope("join", []))} > '1'`);
    if (random.chance(0.1))
      joins.push(`abs(${this.#expressions.random(draft.scope("join", []))}) >= 0`);
    const boxes = this.#schema.rtrees.length > 0 && random.chance(0.4);
    if (boxes)
      joins.push(
        `j0.${random.pick(tables[0]!.columns).name} = r.id AND r.x0 < ${random.between(1, 30)}`,
      );
    const where = [...joins, this.#condition(draft, columns)].join(" AND ");
    const list = random.list(3, () => random.pick(columns)).join(", ");
    return draft.done(
      `INSERT INTO sink(a, b, c) SELECT ${list} FROM ${from}${boxes ? ", r" : ""} WHERE ${where} LIMIT ${random.between(1, 5)}`,
      "plan-dependent INSERT",
    );
  }

  // --- reads, views, virtual tables --------------------------------------------------------------

  #select(): Made {
    const draft = new Draft();
    const table = this.#table();
    const columns = this.#names(table);
    const list = this.#random.list(2, () =>
      this.#expressions.any(draft.scope("select list", columns)),
    );
    const where = this.#condition(draft, columns);
    return draft.done(
      `SELECT ${list.join(", ")} FROM ${table.name} WHERE ${where} LIMIT 20`,
      "SELECT",
    );
  }

  #window(): Made {
    const draft = new Draft();
    const table = this.#table();
    const columns = this.#names(table);
    const [a, b, c] = [
      this.#random.pick(columns),
      this.#random.pick(columns),
      this.#random.pick(columns),
    ];
    return draft.done(
      `INSERT INTO sink SELECT ${a}, row_number() OVER (ORDER BY ${b}), sum(${c}) OVER (PARTITION BY ${a}),
         group_concat(${b}) OVER (ORDER BY ${c} ROWS 2 PRECEDING) FROM ${table.name} LIMIT 6`,
      "window function",
    );
  }

  /** Aggregates rows without ORDER BY, including rows that come from JSON. */
  #aggregate(): Made {
    const random = this.#random;
    const draft = new Draft();
    const table = this.#table();
    const columns = this.#names(table).filter((name) => !name.startsWith("x"));
    const [a, b, c] = [random.pick(columns), random.pick(columns), random.pick(columns)];
    const value = random.pick([
      `group_concat(${a}, ' ')`,
      `string_agg(${a}, ',' ORDER BY ${c} DESC)`,
      `json_group_array(CAST(${a} AS TEXT))`,
      `sum(${a} * 0.1)`,
      `percentile(length(${a}), 40)`,
      `printf('%!.17g', avg(length(${a}) / 3.0))`,
    ]);
    if (random.chance(0.3)) {
      const array = `(SELECT json_group_array(CAST(${a} AS TEXT)) FROM ${table.name})`;
      return draft.done(
        `INSERT INTO sink(a, b, c) SELECT value, id, fullkey FROM json_tree(${array}) LIMIT 9`,
        "INSERT SELECT",
        "json_tree",
      );
    }
    return draft.done(
      `INSERT INTO sink(a, b) SELECT ${b}, ${value} FROM ${table.name} GROUP BY ${b} LIMIT 5`,
      "INSERT SELECT",
      "aggregate",
    );
  }

  #view(): Made {
    const draft = new Draft();
    if (this.#schema.views.length === 0) return this.#select();
    const { name, writable } = this.#random.pick(this.#schema.views);
    if (writable && this.#random.chance(0.5)) {
      const values = this.#random.list(2, () =>
        this.#expressions.of("", draft.scope("values", [])),
      );
      return draft.done(`INSERT INTO ${name}(p, q) VALUES (${values.join(", ")})`, "view INSERT");
    }
    return draft.done(
      `INSERT INTO sink(a, b, c) SELECT p, q, r FROM ${name} LIMIT 4`,
      "INSERT SELECT",
    );
  }

  #fullText(): Made {
    return this.fullText.exists ? this.fullText.make() : this.#select();
  }

  #rtree(): Made {
    const random = this.#random;
    const draft = new Draft();
    if (this.#schema.rtrees.length === 0) return this.#select();
    switch (random.below(5)) {
      case 4:
        return draft.done(
          `UPDATE r SET x1 = x1 + ${random.below(9)}, note = random() WHERE id % 6 = ${random.below(6)}`,
          "R*Tree write",
        );
      case 0:
        return draft.done(
          `INSERT INTO sink(a, b) SELECT id, x0 FROM r WHERE x1 > ${random.below(50)} AND y0 < ${random.below(90)} LIMIT 4`,
          "R*Tree query",
        );
      case 1:
        return draft.done(`DELETE FROM r WHERE id % 7 = ${random.below(7)}`, "R*Tree write");
      case 2: {
        const sql = `WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ${random.between(5, 60)})
          INSERT OR REPLACE INTO r SELECT i, abs(random()) % 50, 60, i, i + 5, date('now') FROM n`;
        return draft.done(sql, "R*Tree write");
      }
      default: {
        const [x, y] = [random.below(60), random.below(60)];
        draft.args.push(
          random.chance(0.5) ? null : random.below(60),
          x,
          x + random.between(-1, 9),
          y,
          y + 3,
        );
        return draft.done("INSERT INTO r VALUES (?, ?, ?, ?, ?, unixepoch())", "R*Tree write");
      }
    }
  }
}
