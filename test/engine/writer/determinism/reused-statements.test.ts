/**
 * Compares cached statements with freshly prepared statements in plain SQLite, using random
 * indexes, schema changes and values. SQLite itself can return wrong rows for a statement that was
 * prepared before a schema change.
 */

import Database from "better-sqlite3";
import fc from "fast-check";
import { expect, test } from "vitest";
import { LocalDatabase } from "../../../../src/embedded/local-database.ts";
import { LocalSnapshots } from "../../../../src/embedded/local-snapshots.ts";
import { STEP_ANSWER } from "../../../../src/engine/shared/ipc/pipe-messages.ts";
import type { Row } from "../../../../src/model/value.ts";
import { decodeBatchResult } from "../../../../src/wire/result-codec.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { cases } from "../../../support/runner/cases.ts";
import { randomOf } from "../../../support/runner/random.ts";
import { openReader, readAll, resultsOf, TestLeader } from "../../support/engine-harness.ts";

type Value = number | string | null;

const VALUES: readonly Value[] = [1, 1, 1, 1, 2, 2, 2, "a", "a", "A", "1", "a%", 1.5, null];
const TABLES = [
  "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b INTEGER, c TEXT)",
  "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b, c TEXT COLLATE NOCASE)",
  "CREATE TABLE t (id INT PRIMARY KEY, a INTEGER, b UNIQUE, c) WITHOUT ROWID",
];
const VIEWS = [
  "SELECT * FROM t",
  "SELECT * FROM t WHERE b = 1",
  "SELECT id, b AS a, a AS b, c FROM t",
];
const KEYS = ["a", "b", "c", "a, b", "lower(c)", "b + 1"];
/**
 * Conditions for partial indexes. A parameterized condition implies one of these for only a single
 * value.
 */
const PARTS = ["a = 1", "a = 1", "b = 1", "b = 2", "c = 'a'", "a IS 1", "b > 1", "a IS NOT NULL"];
const CONDITIONS = [
  ...["a = ?", "a = ?", "a = ?", "b = ?", "b = ?", "b = ?", "c = ?"],
  ...["a IS ?", "b > ?", "c LIKE ?", "id = ?", "lower(c) = ?"],
];
const SOURCES = ["t", "t", "t", "v", "t JOIN (SELECT id AS other FROM t) ON other = b"];

class Scenario {
  readonly #random: () => number;
  /** The reference database, which prepares every statement afresh. */
  readonly #plain = new Database(":memory:").defaultSafeIntegers(true);
  readonly #leader = new TestLeader();
  readonly #reader = openReader(this.#leader.path);
  readonly #file = new LocalSnapshots(this.#leader.path);
  readonly #local = new LocalDatabase(this.#file);
  readonly #ways: { readonly [way: string]: (sql: string, values: Value[]) => readonly object[] } =
    {
      writer: (sql, values) => this.#leader.all(sql, values),
      local: (sql, values) => this.#local.prepare(sql).all(values),
      reader: (sql, values) => readAll(this.#reader, sql, values),
      held: (sql, values) => {
        this.#reader.hold();
        const rows = readAll(this.#reader, sql, values);
        this.#reader.release();
        return rows;
      },
      snapshot: (sql, values) => this.#inSnapshot(sql, values),
    };
  readonly #reads: readonly string[];
  readonly #writes: readonly string[];
  #indexes = 0;

  constructor(seed: number) {
    this.#random = randomOf(seed);
    this.#reads = Array.from({ length: 8 }, () => this.#read());
    this.#writes = Array.from({ length: 4 }, () => this.#write());
    this.#change(this.#of(TABLES));
    this.#change("CREATE VIEW v AS SELECT * FROM t");
    this.#fill();
  }

  run(steps: number): void {
    for (let step = 0; step < steps; step += 1) {
      this.#changeSchema();
      for (const sql of this.#reads) for (let times = 0; times < 3; times += 1) this.#compare(sql);
      for (const sql of this.#writes) this.#runWith(sql);
      this.#fill();
    }
    this.#file.close();
    this.#plain.close();
  }

  /** Reinserts rows that were deleted or rejected. */
  #fill(): void {
    for (let id = 1; id <= 20; id += 1) {
      this.#runBoth("INSERT OR IGNORE INTO t VALUES (?, ?, ?, ?)", [id, ...this.#values(3)]);
    }
  }

  #of<T>(list: readonly T[]): T {
    return list[Math.floor(this.#random() * list.length)] as T;
  }

  #values(count: number): Value[] {
    return Array.from({ length: count }, () => this.#of(VALUES));
  }

  #valuesFor(sql: string): Value[] {
    const values = this.#values(sql.split("?").length - 1);
    if (sql.endsWith("LIMIT ?")) values[values.length - 1] = this.#of([0, 1, 2, 20]);
    return values;
  }

  #where(): string {
    const count = this.#of([1, 2, 2, 2, 3]);
    const joint = this.#random() < 0.9 ? " AND " : " OR ";
    return Array.from({ length: count }, () => this.#of(CONDITIONS)).join(joint);
  }

  #read(): string {
    const what = this.#random() < 0.8 ? "id, a, b, c" : "count(*), min(id)";
    const end = this.#random() < 0.1 ? " ORDER BY id LIMIT ?" : "";
    return `SELECT ${what} FROM ${this.#of(SOURCES)} WHERE ${this.#where()}${end}`;
  }

  #write(): string {
    const start =
      this.#random() < 0.8 ? `UPDATE t SET ${this.#of(["a", "b", "c"])} = ?` : "DELETE FROM t";
    return `${start} WHERE ${this.#where()}`;
  }

  #changeSchema(): void {
    const choice = this.#random();
    const indexes = this.#plain.prepare("SELECT name FROM sqlite_schema WHERE sql LIKE '%INDEX%'");
    const names = indexes.pluck().all() as string[];
    if (choice < 0.05) this.#change(`DROP VIEW v; CREATE VIEW v AS ${this.#of(VIEWS)}`);
    else if (names.length > 3) this.#change(`DROP INDEX ${this.#of(names)}`);
    else {
      this.#indexes += 1;
      const unique = choice < 0.4 ? "UNIQUE " : "";
      const parts =
        choice < 0.8
          ? ` WHERE ${this.#of(PARTS)}${choice < 0.3 ? ` AND ${this.#of(PARTS)}` : ""}`
          : "";
      this.#change(`CREATE ${unique}INDEX i${this.#indexes} ON t(${this.#of(KEYS)})${parts}`);
    }
  }

  #change(sql: string): void {
    try {
      this.#plain.exec(sql);
    } catch {
      // Existing rows violate the index.
      return;
    }
    this.#leader.exec(sql);
    this.#leader.commit();
  }

  #runWith(sql: string): void {
    this.#runBoth(sql, this.#valuesFor(sql));
  }

  #runBoth(sql: string, values: readonly Value[]): void {
    const about = `${sql} ${JSON.stringify(values)}`;
    let changes: number;
    try {
      ({ changes } = this.#plain.prepare(sql).run(values.map(bound)));
    } catch {
      return;
    }
    const [result] = resultsOf(this.#leader.batch([{ sql, args: values }]));
    expect(result?.changes, about).toBe(changes);
    this.#leader.commit();
    const all = "SELECT * FROM t NOT INDEXED ORDER BY id";
    expect(this.#leader.all(all), about).toEqual(this.#fresh(all, []));
  }

  #compare(sql: string): void {
    const values = this.#valuesFor(sql);
    const expected = sorted(this.#fresh(sql, values));
    for (const [way, read] of Object.entries(this.#ways)) {
      const found = sorted(read(sql, values));
      // Call expect() only on a mismatch, because it takes longer than the read.
      if (found !== expected)
        expect(found, `${way}: ${sql} ${JSON.stringify(values)}`).toBe(expected);
    }
  }

  #inSnapshot(sql: string, values: readonly Value[]): readonly object[] {
    this.#reader.start(new Uint8Array(0));
    const { bytes } = this.#reader.next(encodeBatch([{ sql, args: values }]));
    this.#reader.stop();
    expect(bytes[0]).toBe(STEP_ANSWER.result);
    return decodeBatchResult(bytes.subarray(1), "auto")[0]?.rows ?? [];
  }

  #fresh(sql: string, values: readonly Value[]): Row[] {
    const rows = this.#plain.prepare(sql).safeIntegers(false).all(values.map(bound));
    return rows as Row[];
  }
}

/** Binds values as Balsa does. */
function bound(value: Value): bigint | number | string | null {
  return Number.isInteger(value) ? BigInt(value as number) : value;
}

function sorted(rows: readonly object[]): string {
  return rows
    .map((row) => JSON.stringify(row))
    .sort()
    .join("\n");
}

test("a cached statement returns the same rows as a fresh one, regardless of schema changes and parameters", () => {
  fc.assert(
    fc.property(fc.integer({ min: 0 }), (seed) => new Scenario(seed).run(8)),
    { numRuns: cases(12), endOnFailure: true },
  );
}, 60_000);
