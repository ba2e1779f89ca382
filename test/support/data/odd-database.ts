/**
 * Random databases with odd names, schemas and values, and a comparison of their content by type
 * and bytes.
 */

import { Real } from "../../../src/client/index.ts";

/** What a database may contain. A path omits only what the documents say it cannot carry. */
export type Feature =
  | "virtual tables"
  | "CR LF in the schema"
  | "odd table names"
  | "gaps in rowids"
  | "counters"
  | "blobs"
  | "invalid UTF-8"
  | "values of another type than their column";

export interface OddDatabase {
  /** They create the schema and the rows. Every value is a parameter. */
  readonly statements: readonly { readonly sql: string; readonly args: Bound[] }[];
  /** The ordinary tables, with the quoted names of the columns that are not generated. */
  readonly tables: readonly { readonly name: string; readonly columns: readonly string[] }[];
}

type Bound = null | bigint | Real | Buffer;
type Kind = "integer" | "real" | "text" | "blob";

/** Text that a shell, a terminal or a parser could mistake for something else. */
const FRAGMENTS = [
  ...["\n.print injected\n", ";\n.quit\n", "\n/\n", "\ngo\n", "\n#", "'); DROP TABLE t0; --"],
  ...["'", '"', "`", "[", "]", "\\", ",", "|", ";", "(", ")", "--", "/*", "*/", "?", "$a(", " "],
  ...["\n", "\r", "\r\n", "\t", "\v", "\x1a", "\x1b]0;title\x07", "\x1b[2J", "\x7f", "\x9b"],
  ...["\u202a", "\u202e", "\u2028", "\ufeff", "\ufffd", "é", "東京", "😀", "\\n", "\\u001b"],
  ...["NULL", "007", "1.0", "9e999", "x'41'", "VALUES", "END", "a"],
];
const INVALID_UTF8 = ["e9", "ff", "c0af", "eda080", "f09f98", "80"];
const INTEGERS = [0n, -1n, 2n ** 31n, 10n ** 15n, 2n ** 53n + 1n, 2n ** 63n - 1n, -(2n ** 63n)];
const REALS = [
  ...[0, -0, 1, -100, 0.1, 0.1 + 0.2, 1e15, 1e21, 2 ** 53, 2 ** 63, 1e-7, Infinity, -Infinity],
  ...[Number.MAX_VALUE, Number.MIN_VALUE, 2.2250738585072014e-308, 2.561325424218863e-306],
  // SQLite 3.40 misreads these with fewer than 18 digits.
  ...[0.00000982, 9972.1205259802, 2.993e130, 1.2859565469772792e-302],
];
const TYPES: Record<string, Kind> = { INTEGER: "integer", REAL: "real", TEXT: "text" };
const ROWID_NAMES = ["rowid", "_ROWID_", "oid"];
const KEYS = ["none", "integer", "descending", "counter", "text", "without rowid"] as const;
const ROWS = 30;

const quoted = (name: string) => `"${name.replaceAll('"', '""')}"`;
const literal = (text: string) => `'${text.replaceAll("'", "''")}'`;

/** Generates a database that has a table for each kind of key. */
export function oddDatabase(random: () => number, without: readonly Feature[] = []): OddDatabase {
  return new Generator(random, without).database();
}

class Generator {
  readonly #random: () => number;
  readonly #without: readonly Feature[];
  readonly #statements: { sql: string; args: Bound[] }[] = [];
  #names = 0;

  constructor(random: () => number, without: readonly Feature[]) {
    this.#random = random;
    this.#without = without;
  }

  database(): OddDatabase {
    // Tables without a key come with no, one and all names of the rowid shadowed.
    const tables = [
      ...KEYS.map((key) => this.#table(key, key === "none" ? 0 : this.#below(3))),
      this.#table("none", 1),
      this.#table("none", 3),
    ];
    for (const { name, columns } of tables) this.#dependents(quoted(name), this.#pick(columns));
    if (this.#has("virtual tables")) this.#fullText();
    return { statements: this.#statements, tables };
  }

  #table(key: (typeof KEYS)[number], shadowed: number) {
    const name = this.#has("odd table names") ? this.#name() : `t${this.#names++}`;
    const types = [...Object.keys(TYPES), ...(this.#isMixed ? ["", "", "BLOB", "NUMERIC"] : [])];
    const columns = types.map((type) => ({ name: quoted(this.#name()), type }));
    const text = columns[2]?.name;
    const generated = [quoted(this.#name())];
    for (const [at, alias] of ROWID_NAMES.slice(0, shadowed).entries()) {
      if (at === 0 || this.#below(2) === 0) generated.push(alias);
      else columns.push({ name: alias, type: "TEXT" });
    }
    const id = {
      none: null,
      integer: "INTEGER PRIMARY KEY",
      descending: "INTEGER PRIMARY KEY DESC",
      counter: `INTEGER PRIMARY KEY${this.#has("counters") ? " AUTOINCREMENT" : ""}`,
      text: "TEXT PRIMARY KEY",
      "without rowid": "TEXT PRIMARY KEY",
    }[key];
    const definitions = [
      ...generated.map((one) => `${one} AS (${text}) ${this.#pick(["STORED", "VIRTUAL"])}`),
      ...(id === null ? [] : [`id ${id}`]),
      ...columns.map((one) => `${one.name} ${one.type} DEFAULT ${literal(this.#schemaText())}`),
    ];
    const options = key === "without rowid" ? " WITHOUT ROWID" : "";
    this.#add(
      `CREATE TABLE ${quoted(name)} (${definitions.join(`,${this.#comment()}`)})${options}`,
    );

    const names = [...(id === null ? [] : ["id"]), ...columns.map((column) => column.name)];
    const hasRowid = shadowed < 3 && ["none", "descending", "text"].includes(key);
    const rowid = hasRowid && this.#has("gaps in rowids") ? [ROWID_NAMES[shadowed]] : [];
    let number = this.#pick([-(2n ** 63n), -5n, 0n, 2n ** 53n]);
    for (let row = 0; row < ROWS; row++) {
      number += this.#pick([1n, 1n, 2n, 1_000n]);
      const own = id?.startsWith("TEXT") ? this.#text(`${row}:`) : (["?", number] as const);
      const values = [
        ...rowid.map(() => ["?", number] as const),
        ...(id === null ? [] : [own]),
        ...columns.map(({ type }) => this.#value(type)),
      ];
      this.#add(
        `INSERT INTO ${quoted(name)} (${[...rowid, ...names]}) VALUES (${values.map(([sql]) => sql)})`,
        ...values.map(([, value]) => value),
      );
    }
    if (key === "counter" && this.#has("counters")) {
      const [sql, value] = this.#below(2) === 0 ? this.#text() : (["?", number + 9n] as const);
      const update = `UPDATE sqlite_sequence SET seq = ${sql} WHERE name = CAST(? AS TEXT)`;
      this.#add(update, value, Buffer.from(name));
    }
    return { name, columns: names };
  }

  #dependents(table: string, column: string): void {
    const name = () => quoted(this.#name());
    const text = () => `${this.#comment()}${literal(this.#schemaText())}`;
    this.#add(`CREATE INDEX ${name()} ON ${table} (${column} DESC) WHERE ${column} <>${text()}`);
    this.#add(`CREATE VIEW ${name()} AS SELECT${text()}, 1 +\n.5 FROM ${table}`);
    const body = `SELECT${text()};\nSELECT\n.5;${this.#comment()}`;
    this.#add(`CREATE TRIGGER ${name()} AFTER UPDATE ON ${table} BEGIN ${body}END`);
  }

  #fullText(): void {
    this.#add("CREATE VIRTUAL TABLE search USING fts5(body)");
    for (let row = 1; row < ROWS; row++) {
      const [sql, value] = this.#text("word ");
      this.#add(`INSERT INTO search (rowid, body) VALUES (${row * 3}, ${sql})`, value);
    }
  }

  get #isMixed(): boolean {
    return this.#has("values of another type than their column");
  }

  #value(type: string): readonly [sql: string, value: Bound] {
    if (this.#below(10) === 0) return ["?", null];
    const kinds: Kind[] = [
      "integer",
      "real",
      "text",
      ...(this.#has("blobs") ? ["blob" as const] : []),
    ];
    const own = this.#isMixed && this.#below(3) === 0 ? undefined : TYPES[type];
    const isRandom = this.#below(3) === 0;
    const bytes = Buffer.from(Array.from({ length: 8 }, () => this.#below(256)));
    switch (own ?? this.#pick(kinds)) {
      case "integer":
        return ["?", isRandom ? bytes.readBigInt64BE() : this.#pick(INTEGERS)];
      case "real":
        return ["?", new Real(isRandom ? bytes.readDoubleBE() || 0 : this.#pick(REALS))];
      case "text":
        return this.#text();
      case "blob":
        return ["?", bytes.subarray(this.#below(9))];
    }
  }

  /** Text is bound as bytes, because a string cannot hold invalid UTF-8. */
  #text(prefix = ""): readonly [sql: string, value: Buffer] {
    const parts = Array.from({ length: this.#below(4) }, () => {
      if (this.#below(8) === 0 && this.#has("invalid UTF-8"))
        return Buffer.from(this.#pick(INVALID_UTF8), "hex");
      return Buffer.from(this.#below(12) === 0 ? "\0" : this.#pick(FRAGMENTS));
    });
    return ["CAST(? AS TEXT)", Buffer.concat([Buffer.from(prefix), ...parts])];
  }

  #schemaText(): string {
    const text = Array.from({ length: this.#below(4) }, () => this.#pick(FRAGMENTS)).join("");
    return this.#has("CR LF in the schema") ? text : text.replace(/\r+(?=\n|$)/g, "");
  }

  #name(): string {
    return `${this.#schemaText()}n${this.#names++}.${this.#schemaText()}`;
  }

  #comment(): string {
    const text = this.#schemaText();
    const comments = [
      `/* ${text.replaceAll("*/", "* /")} */`,
      `-- ${text.replaceAll("\n", "")}.\n`,
    ];
    return ` ${this.#pick([...comments, "\n"])}`;
  }

  #add(sql: string, ...args: Bound[]): void {
    this.#statements.push({ sql, args });
  }

  #has(feature: Feature): boolean {
    return !this.#without.includes(feature);
  }

  #below(count: number): number {
    return Math.floor(this.#random() * count);
  }

  #pick<T>(choices: readonly T[]): T {
    return choices[this.#below(choices.length)] as T;
  }
}

/** A client of a cluster, or a better-sqlite3 database. */
export interface Readable {
  prepare(sql: string): { raw(): { all(): unknown } };
}

/**
 * Returns the schema and each table's rows in their stored order, with rowids and generated
 * columns. Each value is its type and its bytes, or the number itself for a REAL.
 */
export async function exactContent(db: Readable): Promise<Record<string, unknown[][]>> {
  const all = async (sql: string) => (await db.prepare(sql).raw().all()) as unknown[][];
  const content: Record<string, unknown[][]> = {
    schema: await all("SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY name"),
  };
  const tables = `SELECT name, wr FROM pragma_table_list
    WHERE schema = 'main' AND type IN ('table', 'virtual') AND name IN (SELECT name FROM sqlite_schema)`;
  for (const [table, isWithoutRowid] of (await all(tables)) as [string, number][]) {
    const info = `SELECT name FROM pragma_table_xinfo(${literal(table)}) WHERE hidden <> 1`;
    const columns = (await all(info)).flat() as string[];
    const rowids = isWithoutRowid || table === "sqlite_sequence" ? [] : ROWID_NAMES;
    const values = [...rowids, ...columns.map(quoted)].map(
      (name) => `iif(typeof(${name}) = 'real', ${name}, typeof(${name}) || ' ' || hex(${name}))`,
    );
    content[`table ${table}`] = await all(`SELECT ${values} FROM ${quoted(table)} NOT INDEXED`);
  }
  if ("table search" in content) content["matches"] = await all("SELECT rowid FROM search('word')");
  return content;
}
