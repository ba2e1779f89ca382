/**
 * Generates a mistake and later writes for one table, and predicts the result of an undo. Rows and
 * columns are objects here, so their identity does not depend on keys, names or values.
 */

interface Column {
  name: string;
}

type Cell = number | null;

interface Row {
  key: number;
  readonly cells: Map<Column, Cell>;
  /** The columns that were assigned after the mistake. */
  readonly assigned: Set<Column>;
}

export interface Scenario {
  readonly schema: string;
  readonly mistake: string;
  /** The name that the table has in the end. */
  readonly name: string;
  readonly later: readonly string[];
  /** Returns all rows of the table, under the names that it has in the end. */
  readonly query: string;
  readonly untouched: readonly Cell[][];
  /** The result if everything is restored that no later write conflicts with. */
  readonly undone: readonly Cell[][];
  /** Whether there is no conflict, and no column or table was dropped. */
  readonly isClear: boolean;
}

const KEYS = [
  ["INTEGER PRIMARY KEY", ""],
  ["INT PRIMARY KEY", ""],
  ["INT PRIMARY KEY", "WITHOUT ROWID"],
] as const;
/** There are few names and values, so that they are often used again. */
const NAMES = ["a", "b", "c", "d", "e"];
const [VALUES, KEY_MAX] = [4, 12];

class Table {
  name = "t";
  columns: Column[] = NAMES.slice(0, 3).map((name) => ({ name }));
  rows: Row[] = [];
  hasDropped = false;
  /** The rows that the mistake has deleted, and that no later statement would have matched. */
  absent: Row[] = [];
  /** The values that the mistake has changed, before and after it, by the keys of their rows. */
  readonly changed = new Map<number, Map<Column, { was: Cell; mistaken: Cell }>>();
  /** The keys of such rows that a later statement has skipped because of those values. */
  readonly skipped = new Set<number>();
  /** The keys that rows have had since this was cleared. */
  readonly usedKeys = new Set<number>();
  readonly isKeyRowid: boolean;
  readonly #kind: (typeof KEYS)[number];
  #seed: number;

  constructor(seed: number) {
    this.#seed = Math.imul(seed, 0x9e3779b1);
    this.#kind = this.pick(KEYS);
    this.isKeyRowid = this.#kind === KEYS[0];
  }

  below(limit: number): number {
    this.#seed = (Math.imul(this.#seed, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.#seed / 2 ** 32) * limit);
  }

  pick<T>(all: readonly T[]): T {
    return all[this.below(all.length)] as T;
  }

  get list(): string {
    return `id, ${this.columns.map(({ name }) => name)}`;
  }

  create(name = this.name): string {
    return `CREATE TABLE ${name} (${this.list.replace("id", `id ${this.#kind[0]}`)}) ${this.#kind[1]}`;
  }

  #where(): [sql: string, rows: Row[]] {
    const [key, column, value] = [this.below(KEY_MAX), this.pick(this.columns), this.below(VALUES)];
    const [sql, test] = this.pick<[string, (row: Row) => boolean]>([
      [`id = ${key}`, (row) => row.key === key],
      [`id > ${key}`, (row) => row.key > key],
      [`${column.name} = ${value}`, (row) => row.cells.get(column) === value],
    ]);
    this.absent = this.absent.filter((row) => !test(row));
    for (const row of this.rows) {
      const cells = new Map(row.cells);
      for (const [one, { was, mistaken }] of this.changed.get(row.key) ?? [])
        if (cells.get(one) === mistaken) cells.set(one, was);
      if (test({ ...row, cells }) && !test(row)) this.skipped.add(row.key);
    }
    return [`WHERE ${sql}`, this.rows.filter(test)];
  }

  #assign(rows: readonly Row[], column: Column, value: Cell): void {
    for (const { cells, assigned } of rows) {
      cells.set(column, value);
      assigned.add(column);
    }
  }

  #freeName(): string | undefined {
    return this.pick(NAMES.filter((one) => this.columns.every(({ name }) => name !== one)));
  }

  /** Adds a row unless its key is taken, and returns its values. */
  #add(key: number): string {
    const cells = new Map(this.columns.map((column) => [column, this.below(VALUES)]));
    if (!this.rows.some((row) => row.key === key)) {
      this.rows.push({ key, cells, assigned: new Set() });
      this.usedKeys.add(key);
    }
    return `(${key}, ${[...cells.values()]})`;
  }

  insert = (key = this.below(KEY_MAX)) =>
    `INSERT OR IGNORE INTO ${this.name} (${this.list}) VALUES ${this.#add(key)}`;

  replace = () => {
    const key = this.below(KEY_MAX);
    this.rows = this.rows.filter((row) => row.key !== key);
    return `REPLACE INTO ${this.name} (${this.list}) VALUES ${this.#add(key)}`;
  };

  upsert = () => {
    const [key, column, value] = [this.below(KEY_MAX), this.pick(this.columns), this.below(VALUES)];
    this.#assign(
      this.rows.filter((row) => row.key === key),
      column,
      value,
    );
    const insert = `INSERT INTO ${this.name} (${this.list}) VALUES ${this.#add(key)}`;
    return `${insert} ON CONFLICT DO UPDATE SET ${column.name} = ${value}`;
  };

  update = () => {
    const [[where, rows], column, value] = [
      this.#where(),
      this.pick(this.columns),
      this.below(VALUES),
    ];
    this.#assign(rows, column, value);
    return `UPDATE ${this.name} SET ${column.name} = ${value} ${where}`;
  };

  updateByTrigger = () =>
    `CREATE TRIGGER once AFTER INSERT ON bell BEGIN ${this.update()}; END;
     INSERT INTO bell VALUES (1); DROP TRIGGER once`;

  delete = () => {
    const [where, rows] = this.#where();
    this.rows = this.rows.filter((row) => !rows.includes(row));
    return `DELETE FROM ${this.name} ${where}`;
  };

  /** A row that gets another key counts as a new one. */
  move = () => {
    const [from, to] = [this.below(KEY_MAX), this.below(KEY_MAX)];
    this.absent = this.absent.filter(({ key }) => key !== from);
    const at = this.rows.findIndex(({ key }) => key === from);
    if (at >= 0 && this.rows.every(({ key }) => key !== to)) {
      this.rows[at] = { ...(this.rows[at] as Row), key: to };
      this.usedKeys.add(to);
    }
    return `UPDATE OR IGNORE ${this.name} SET id = ${to} WHERE id = ${from}`;
  };

  #rename(column: Column, name: string): string {
    const sql = `ALTER TABLE ${this.name} RENAME COLUMN ${column.name} TO ${name}`;
    column.name = name;
    return sql;
  }

  renameColumn = () => this.#rename(this.pick(this.columns), this.#freeName() ?? "z");

  swapNames = () => {
    const [one, other] = this.columns as [Column, Column];
    const [first, second] = [one.name, other.name];
    return [this.#rename(one, "x"), this.#rename(other, first), this.#rename(one, second)].join(
      ";",
    );
  };

  addColumn = (): string => {
    const name = this.columns.length < 4 ? this.#freeName() : undefined;
    if (name === undefined) return this.dropColumn();
    this.columns.push({ name });
    return `ALTER TABLE ${this.name} ADD COLUMN ${name}`;
  };

  dropColumn = (): string => {
    if (this.columns.length === 2) return this.addColumn();
    const [column] = this.columns.splice(this.below(this.columns.length), 1);
    this.hasDropped = true;
    return `ALTER TABLE ${this.name} DROP COLUMN ${column?.name}`;
  };

  /** Another table takes the old name. */
  renameTable = () => {
    const [old, decoy] = [this.name, this.create()];
    this.name += "x";
    return `ALTER TABLE ${old} RENAME TO ${this.name}; ${decoy}`;
  };

  /** Copies the table with its columns reversed, and sometimes swaps names or edits the copy. */
  rebuild = () => {
    this.columns.reverse();
    const source = `SELECT ${this.list} FROM ${this.name}`;
    if (this.below(2) === 0) this.swapNames();
    this.hasDropped = true;
    const edit = this.below(3) === 0 ? this.update().replace(this.name, "copy") : "";
    const rename = `ALTER TABLE copy RENAME TO ${this.name}`;
    const copyBack = `${this.create()}; INSERT INTO ${this.name} SELECT ${this.list} FROM copy; DROP TABLE copy`;
    return `${this.create("copy")}; INSERT INTO copy ${source}; ${edit}; DROP TABLE ${this.name};
      ${this.pick([rename, copyBack])}`;
  };

  valuesOf(rows: readonly Pick<Row, "key" | "cells">[]): Cell[][] {
    return rows
      .toSorted((one, other) => one.key - other.key)
      .map(({ key, cells }) => [key, ...this.columns.map((column) => cells.get(column) ?? null)]);
  }
}

export function generateScenario(seed: number): Scenario {
  const table = new Table(seed);
  const { update, insert, replace, upsert, move, updateByTrigger, delete: remove } = table;
  const rows = Array.from({ length: KEY_MAX - 3 }, (_, key) => insert(key));
  const schema = `CREATE TABLE bell (n); ${table.create()}; ${rows.join(";")}`;
  const snapshot = () => new Map(table.rows.map((row) => [row, new Map(row.cells)]));
  const before = snapshot();
  const statements: string[] = [];
  const isIntact = ([row, cells]: [Row, Map<Column, Cell>]) =>
    table.rows.includes(row) && [...cells].every(([id, value]) => row.cells.get(id) === value);
  while ([...before].every(isIntact)) statements.push(table.pick([update, update, remove])());
  const after = snapshot();
  table.usedKeys.clear();
  table.absent = [...before].flatMap(([row, cells]) => (after.has(row) ? [] : { ...row, cells }));
  for (const [row, cells] of after) {
    row.assigned.clear();
    const values = [...cells].map(
      ([column, mistaken]) =>
        [column, { was: before.get(row)?.get(column) ?? null, mistaken }] as const,
    );
    table.changed.set(row.key, new Map(values));
  }

  const writes = [
    update,
    update,
    update,
    () => insert(),
    replace,
    upsert,
    remove,
    move,
    updateByTrigger,
  ];
  const { renameColumn, swapNames, addColumn, dropColumn, renameTable, rebuild } = table;
  const changes = [renameColumn, swapNames, addColumn, dropColumn, renameTable, rebuild];
  const later = Array.from({ length: 1 + table.below(8) }, () =>
    table.pick(table.below(3) === 0 ? changes : writes)(),
  );

  const untouched = table.valuesOf(table.rows);
  const revived: Pick<Row, "key" | "cells">[] = [];
  let hasConflict = false;
  for (const [row, cells] of before) {
    if (!after.has(row)) {
      const isTaken = table.rows.some(({ key }) => key === row.key);
      const isMissed = table.absent.every(({ key }) => key !== row.key);
      if (isTaken || isMissed || (!table.isKeyRowid && table.usedKeys.has(row.key)))
        hasConflict = true;
      else revived.push({ key: row.key, cells });
      continue;
    }
    for (const [column, value] of cells) {
      if (after.get(row)?.get(column) === value) continue;
      const isSkipped = table.skipped.has(row.key);
      if (!table.rows.includes(row) || row.assigned.has(column) || isSkipped) hasConflict = true;
      else row.cells.set(column, value);
    }
  }
  return {
    schema,
    mistake: statements.join(";"),
    name: table.name,
    later,
    query: `SELECT ${table.list} FROM ${table.name} ORDER BY id`,
    untouched,
    undone: table.valuesOf([...table.rows, ...revived]),
    isClear: !hasConflict && !table.hasDropped,
  };
}
