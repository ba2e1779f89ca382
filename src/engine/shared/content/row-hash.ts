/**
 * Hashes rows for the content digest. hooks.c runs each SELECT and encodes its rows, which is
 * several times as fast as passing them through JavaScript.
 *
 * Nodes of different releases compare these hashes, so even the irregular cases must not change.
 * test/engine/support/digest-cases.ts has them, with the digests of 0.3.0.
 */

import { createHash } from "node:crypto";
import type { Database, Statement } from "better-sqlite3";
import { invariant } from "../../../std/invariant.ts";
import { hooksBinary } from "../sqlite/hooks-binary.ts";
import {
  isLargeMark,
  keyOf,
  type ReadMode,
  rowArguments,
  type StoredTable,
  type StoredValue,
  selectKey,
  selectRows,
  selectValue,
} from "../sqlite/table-reader.ts";

/** How a scan encodes rows. hooks.c has the same list. */
const MODE = {
  /** Replaces invalid UTF-8 with U+FFFD. */
  lossy: 0,
  /** Like `plain`, but also refuses a row that may have a large value, without loading it. */
  small: 1,
  /** Refuses a row whose text has invalid UTF-8 or U+FFFD. */
  plain: 2,
  /** Encodes each value with the type that the next column names. */
  exact: 3,
  /** Encodes one blob as rows of 8 MiB, which are not counted. */
  pieces: 4,
} as const;

/** Why a batch ends. `marked` follows a row that has a placeholder. hooks.c has the same list. */
const STOP = { full: -1, marked: -2, done: -3, refused: -4 } as const;

type Batch = [bytes: Uint8Array | null, rows: number];

interface Scan {
  readonly mode: keyof typeof MODE;
  /** Several selects return the next columns of the same rows. */
  readonly selects: readonly string[];
  readonly parameters?: readonly unknown[];
  /** Called after a row that has a placeholder for a large value. It may run another scan. */
  onMarked?(): void;
}

/** Loads the scans of hooks.c into a connection, which must not run a client's SQL. */
export class Scanner {
  readonly database: Database;
  /** Indexed by the number of selects. */
  readonly #open: Statement<unknown[]>[] = [];
  readonly #bind: Statement<[number, unknown]>;
  readonly #step: Statement<[], number>;
  readonly #take: Statement<[], Batch>;
  readonly #value: Statement<[number]>;
  readonly #close: Statement<[]>;

  constructor(database: Database) {
    this.database = database;
    // The types of better-sqlite3 lack the entry point.
    Reflect.apply(database.loadExtension, database, [hooksBinary(), "balsa_scans_init"]);
    this.#bind = database.prepare("SELECT balsa_scan_bind(?, ?)");
    this.#step = database.prepare<[], number>("SELECT balsa_scan_step()").pluck();
    this.#take = database.prepare<[], Batch>("SELECT balsa_scan_take(), balsa_scan_rows()").raw();
    this.#value = database.prepare("SELECT balsa_scan_value(?)").pluck().safeIntegers(true);
    this.#close = database.prepare("SELECT balsa_scan_close()");
    for (const statement of [this.#step, this.#take]) statement.safeIntegers(false);
  }

  /**
   * Passes the encoded rows to `sink` in batches, with the number of rows so far. That includes the
   * rows before an error.
   * @returns false if the scan ended before a row that its mode refuses
   */
  run(
    { mode, selects, parameters = [], onMarked }: Scan,
    sink: (bytes: Uint8Array, rows: number) => void,
  ): boolean {
    const count = selects.length;
    this.#open[count] ??= this.database.prepare(`SELECT balsa_scan_open(?${", ?".repeat(count)})`);
    this.#open[count].get(MODE[mode], ...selects);
    try {
      for (const [at, value] of parameters.entries()) this.#bind.get(at + 1, value);
      for (;;) {
        const stop = this.#nextBatch(sink);
        if (stop === STOP.marked) onMarked?.();
        else if (stop !== STOP.full) return stop === STOP.done;
      }
    } finally {
      this.#close.get();
    }
  }

  #nextBatch(sink: (bytes: Uint8Array, rows: number) => void): number | undefined {
    try {
      return this.#step.get();
    } finally {
      const [bytes = null, rows = 0] = this.#take.get() ?? [];
      if (bytes !== null) sink(bytes, rows);
    }
  }

  /** Returns the first values of the innermost scan's current row. */
  row(length: number): unknown[] {
    return Array.from({ length }, (_, at) => this.#value.get(at));
  }
}

export class RowHash {
  readonly #hash = createHash("sha256");
  readonly #scanner: Scanner;
  readonly #progress: (rows: number) => void;
  #rows = 0;

  /** @param progress called after each batch, with the number of rows so far */
  constructor(scanner: Scanner, progress: (rows: number) => void = () => {}) {
    this.#scanner = scanner;
    this.#progress = progress;
  }

  /** Adds a row that is not counted. */
  addValues(values: readonly (bigint | string)[]): void {
    const selects = [`SELECT ${values.map(() => "?, 'text'")}`];
    const parameters = values.map((value) =>
      typeof value === "string" ? Buffer.from(value) : value,
    );
    this.#scanner.run({ mode: "exact", selects, parameters }, (bytes) => this.#hash.update(bytes));
  }

  /** Adds the rows of a SELECT, in which invalid UTF-8 counts as U+FFFD. */
  addSelect(select: string): void {
    this.#add({ mode: "lossy", selects: [select] });
  }

  /**
   * Adds all rows of a table in key order, to a hash that has no rows yet. Each mode continues at
   * the row that the previous, faster one has refused.
   */
  addTable(table: StoredTable): void {
    if (this.#addFrom(table, "small", [], 0) || this.#addFrom(table, "plain", [], this.#rows))
      return;
    // Without a key, reading restarts from the first row.
    if (table.key.length === 0) this.#rows = 0;
    this.#addFrom(table, "exact", this.#rows === 0 ? [] : this.#lastKey(table), 0);
  }

  finish(): { rows: number; hash: string } {
    return { rows: this.#rows, hash: this.#hash.digest("hex") };
  }

  #lastKey(table: StoredTable): StoredValue[] {
    const select = this.#scanner.database.prepare<[number], StoredValue[]>(selectKey(table));
    const key = select
      .raw()
      .safeIntegers(true)
      .get(this.#rows - 1);
    invariant(key !== undefined, "a row that has been read exists");
    return key;
  }

  #addFrom(table: StoredTable, mode: ReadMode, after: readonly StoredValue[], skipped: number) {
    const offset = skipped === 0 ? "" : ` LIMIT -1 OFFSET ${skipped}`;
    const selects = selectRows(table, mode, after).map((select) => select + offset);
    const onMarked = () => this.#addLargeValues(table, mode);
    return this.#add({ mode, selects, parameters: rowArguments(after), onMarked });
  }

  /** Adds the values for which the current row has placeholders, if a key can find them. */
  #addLargeValues(table: StoredTable, mode: ReadMode): void {
    if (table.key.length === 0) return;
    const width = mode === "exact" ? 2 : 1;
    const row = this.#scanner.row(table.values.length * width);
    const key = keyOf(table, row, mode);
    for (const [column, sql] of table.values.entries()) {
      if (!isLargeMark(row[column * width])) continue;
      const selects = [selectValue(table, sql, key)];
      this.#add({ mode: "pieces", selects, parameters: rowArguments(key) });
    }
  }

  #add(scan: Scan): boolean {
    const before = this.#rows;
    return this.#scanner.run(scan, (bytes, rows) => {
      this.#hash.update(bytes);
      this.#rows = before + rows;
      this.#progress(this.#rows);
    });
  }
}
