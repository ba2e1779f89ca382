/**
 * Checks that a table which replaces a dropped parent has that parent's rows, so that child rows do
 * not pass to other rows with the same keys (docs/decisions/clients.md#foreign-keys). Only the
 * leader uses it. All names are lowercase.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import {
  foldCase,
  isOperator,
  nameAt,
  quoteName,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import type { StatementShape } from "../../shared/statement/statement-shape.ts";
import { type ForeignKey, Orphans, orNull } from "./orphans.ts";

/** Calls a function with a second connection, which sees the database as of its last commit. */
export type WithCommitted = <T>(use: (database: Database) => T) => T;

/** A table, followed through its renames. */
interface Table {
  name: string;
  /** The statements that have filled it with a SELECT, each with the tables that it may read. */
  readonly copies: Map<string, readonly Table[]>;
}

/** Rows that referred to a table when it was dropped. */
interface Reference {
  readonly child: Table;
  readonly key: ForeignKey;
  readonly parent: Table;
  /** The referenced columns of the dropped table. */
  readonly columns: readonly string[];
}

const COLUMNS = "SELECT lower(name) FROM temp.pragma_table_info(?, 'main')";
const ROWID_NAMES = ["rowid", "oid", "_rowid_"];

export class CarriedRows {
  readonly #database: Database;
  readonly #tables = new Map<string, Table>();
  #references: Reference[] = [];

  constructor(database: Database) {
    this.#database = database;
  }

  /**
   * Call this before a DROP TABLE that SQLite would run with foreign keys on, and the function that
   * it returns afterward.
   *
   * @param mayDefer whether SQLite would let a key without an action wait for a new parent
   */
  beforeDrop(name: string, mayDefer: boolean): () => void {
    const orphans = new Orphans(this.#database, name);
    const references = orphans.keys
      .filter((key) => key.parent === name && foldCase(key.child) !== name)
      .filter((key) => (key.hasDeleteAction || !mayDefer) && orphans.hasTable(name))
      .filter((key) => orphans.isUsed(key))
      .map((key) => ({
        key,
        child: this.#table(foldCase(key.child)),
        parent: this.#table(name),
        columns: orphans.parentColumns(key),
      }));
    return () => void this.#references.push(...references);
  }

  /** Records that a table was renamed, or dropped if `to` is undefined. */
  move(from: string, to: string | undefined): void {
    const table = this.#table(from);
    this.#tables.delete(from);
    if (to === undefined) {
      this.#references = this.#references.filter(({ child }) => child !== table);
      return;
    }
    table.name = to;
    this.#tables.set(to, table);
  }

  /** Records a statement that has run. */
  note(shape: StatementShape): void {
    if (shape.verb === "delete") this.#forgetDeleted(shape);
    const target = shape.names.has("from") ? (shape.insertTarget ?? createdAs(shape)) : null;
    if (target === null) return;
    const table = this.#table(target);
    const names = [...shape.names].filter((name) => name !== target);
    const sources = names.map((name) => this.#table(name));
    table.copies.set(shape.text, sources);
    for (const reference of this.#references.filter(({ child }) => sources.includes(child)))
      if (!this.#references.some(({ child, key }) => child === table && key === reference.key))
        this.#references.push({ ...reference, child: table });
  }

  /** @throws BalsaError REFUSED if rows may now belong to another parent than before a drop */
  check(orphans: Orphans, withCommitted: WithCommitted): void {
    for (const reference of this.#references.splice(0)) {
      const from = foldCase(reference.key.from.join());
      for (const key of orphans.keys) {
        const isSame = foldCase(key.child) === reference.child.name;
        if (!isSame || foldCase(key.from.join()) !== from || !orphans.hasTable(key.parent))
          continue;
        const columns = orphans.parentColumns(key);
        const names = new Set([...reference.columns, ...columns, ...ROWID_NAMES]);
        if (isCopy(this.#table(key.parent), reference.parent, names, new Set())) continue;
        const compare = (old: Database) => this.#hasSameRows(key, columns, old, reference);
        if (orphans.isUsed(key) && withCommitted((old) => orNull(() => compare(old))) !== true)
          throw notCarried(key.child, reference.parent.name);
      }
    }
  }

  #table(name: string): Table {
    const table = this.#tables.get(name) ?? { name, copies: new Map() };
    this.#tables.set(name, table);
    return table;
  }

  #forgetDeleted({ names }: StatementShape): void {
    this.#references = this.#references.filter(({ child, key }) => {
      if (!names.has(child.name)) return true;
      const orphans = new Orphans(this.#database, key.parent);
      return orNull(() => orphans.isUsed({ ...key, child: child.name })) !== false;
    });
  }

  /** Whether each referenced row has the values that the row with its key had in the old table. */
  #hasSameRows(
    { child, parent, from }: ForeignKey,
    keyColumns: readonly string[],
    committed: Database,
    old: Reference,
  ): boolean {
    const columnsOf = (database: Database, table: string) =>
      database.prepare<[string], string>(COLUMNS).pluck().all(table);
    const present = columnsOf(this.#database, parent);
    const others = columnsOf(committed, old.parent.name).filter((n) => !old.columns.includes(n));
    const common = others.filter((name) => present.includes(name));
    if (common.length === 0 && others.length > 0) return false;
    const list = (names: readonly string[]) => names.map(quoteName).join();
    const before = committed.prepare<unknown[], unknown[]>(
      `SELECT ${list([...old.columns, ...common])} FROM main.${quoteName(old.parent.name)}
       WHERE (${list(old.columns)}) = (${keyColumns.map(() => "?")})`,
    );
    const after = this.#database.prepare<[], unknown[]>(
      `SELECT ${list([...keyColumns, ...common])} FROM main.${quoteName(parent)}
       WHERE (${list(keyColumns)}) IN (
         SELECT ${from.map((column) => `+${quoteName(column)}`)} FROM main.${quoteName(child)})`,
    );
    before.raw().safeIntegers();
    for (const row of after.raw().safeIntegers().iterate()) {
      const was = before.get(...row.slice(0, keyColumns.length));
      if (was?.some((value, at) => at >= keyColumns.length && textOf(value) !== textOf(row[at])))
        return false;
    }
    return true;
  }
}

/** A new column may have another type than the old one. */
function textOf(value: unknown): string | null {
  return value === null ? null : Buffer.isBuffer(value) ? value.toString("latin1") : `${value}`;
}

/** Returns the table of `CREATE TABLE … AS`, or null for any other statement. */
function createdAs({ verb, text }: StatementShape): string | null {
  const tokens = verb === "create" ? tokenize(text) : [];
  if (wordOf(text, tokens[1]) !== "table") return null;
  const at = tokens.findIndex((t) => wordOf(text, t) === "as" || isOperator(text, t, "("));
  return wordOf(text, tokens[at]) === "as" ? nameAt(text, tokens[at - 1]) : null;
}

/** Whether rows have passed from `origin` to `table` with their keys, directly or indirectly. */
function isCopy(table: Table, origin: Table, keys: ReadonlySet<string>, seen: Set<Table>): boolean {
  if (table === origin) return true;
  if (seen.has(table)) return false;
  seen.add(table);
  return [...table.copies].some(
    ([text, sources]) =>
      copiesKey(text, keys) && sources.some((source) => isCopy(source, origin, keys, seen)),
  );
}

/** Whether a statement selects a key column, and does not omit it from a list of target columns. */
function copiesKey(text: string, keys: ReadonlySet<string>): boolean {
  const tokens = tokenize(text);
  const isKey = (at: number) => keys.has(nameAt(text, tokens[at]) ?? "");
  const into = tokens.findIndex((token) => wordOf(text, token) === "into");
  const open = into + (isOperator(text, tokens[into + 2], ".") ? 4 : 2);
  if (into >= 0 && isOperator(text, tokens[open], "(")) {
    const close = tokens.findIndex((token, at) => at > open && isOperator(text, token, ")"));
    if (!tokens.some((_, at) => at > open && at < close && isKey(at))) return false;
  }
  /** For each open parenthesis, whether the tokens are the result columns of a SELECT. */
  const levels = [false];
  return tokens.some((token, at) => {
    const word = wordOf(text, token);
    if (isOperator(text, token, "(")) levels.push(levels.at(-1) === true);
    else if (isOperator(text, token, ")")) levels.pop();
    else if (word === "select" || word === "from" || word === "by")
      levels[levels.length - 1] = word === "select";
    const isAll = isOperator(text, token, "*") && !isOperator(text, tokens[at - 1], "(");
    return levels.at(-1) === true && (isAll || isKey(at));
  });
}

function notCarried(child: string, parent: string): BalsaError {
  const message =
    `DROP TABLE ${parent} would attach rows of ${child} to other rows that have the same keys. To rebuild ` +
    `${parent}, copy its rows together with their keys. To replace its rows, first run DELETE FROM on it, which ` +
    "also deletes the rows with ON DELETE CASCADE. To keep those rows regardless, turn foreign keys off";
  return new BalsaError("REFUSED", message);
}
