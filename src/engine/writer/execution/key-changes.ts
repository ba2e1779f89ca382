/**
 * Records which foreign keys a request or transaction can have broken, so that only those are
 * checked (docs/decisions/clients.md#foreign-keys). All table names are lowercase.
 */

import type { Database } from "better-sqlite3";
import { foldCase, isOperator, nameAt, tokenize, wordOf } from "../../../model/tokenizer.ts";
import { isCompileError } from "../../shared/hazards/column-names.ts";
import { type Instruction, programOf, splitPrograms } from "../../shared/statement/bytecode.ts";
import type { PreparedStatement } from "../../shared/statement/prepared-statement.ts";
import { CarriedRows } from "./carried-rows.ts";
import { type ForeignKey, tableNames } from "./orphans.ts";

/** The tables that may have new references, and those that may have lost referenced rows. */
class Suspects {
  readonly children = new Set<string>();
  readonly parents = new Set<string>();
  /** Whether any table may have changed. */
  isUnknown = false;
}

/** How many writes are kept for a later analysis. */
const PENDING_MAX = 100;
/** The flag of a Delete instruction that only calls a hook. */
const IS_NOOP = 0x40n;
/** A parent key is always the key of a table or of a unique index. */
const KEY_TREES = `
  SELECT rootpage, lower(tbl_name) FROM main.sqlite_schema
  WHERE rootpage > 0 AND (type = 'table' OR sql IS NULL OR sql LIKE 'CREATE UNIQUE %')`;
const KEY_COLUMNS = `
  SELECT lower(c.name), c.hidden > 0 FROM temp.pragma_foreign_key_list(:table, 'main') k
  JOIN temp.pragma_table_xinfo(:table, 'main') c ON c.name = k."from"`;
/** Lists each table with the number of its key columns that have a value without being written. */
const FILLED_KEYS = `
  SELECT lower(s.name), count(*) FROM main.sqlite_schema s, temp.pragma_foreign_key_list(s.name, 'main') k
  CROSS JOIN temp.pragma_table_xinfo(s.name, 'main') c ON c.name = k."from"
  WHERE s.type = 'table' AND (c.hidden > 0 OR upper(c.dflt_value) <> 'NULL') GROUP BY 1`;

export class KeyChanges {
  /** Whether keys may still name a table that has been renamed, as with `legacy_alter_table`. */
  renamesOrphan = false;
  readonly carried: CarriedRows;
  readonly #database: Database;
  readonly #dropped = new Set<string>();
  readonly #bySchema = new Suspects();
  readonly #byWrites = new Suspects();
  readonly #renamed: (readonly [from: string, to: string])[] = [];
  /** The writes since the last schema change. Most are never analyzed. */
  readonly #pending = new Set<PreparedStatement>();

  constructor(database: Database) {
    this.#database = database;
    this.carried = new CarriedRows(database);
  }

  /**
   * Records an INSERT, UPDATE or DELETE.
   * @param isChecked whether a check is certain to follow, which makes any analysis worthwhile
   */
  write(prepared: PreparedStatement, isChecked: boolean): void {
    if (this.#byWrites.isUnknown) return;
    this.#pending.add(prepared);
    if (this.#pending.size <= PENDING_MAX) return;
    this.#byWrites.isUnknown = !isChecked;
    this.#analyzeWrites();
  }

  /** Call this before a schema change, and the function that it returns afterward. */
  beforeSchemaChange({ shape: { verb, names } }: PreparedStatement): (() => void) | null {
    this.#analyzeWrites();
    // A new table gets its rows from writes.
    if (verb !== "drop" && verb !== "alter") return null;
    const before = tableNames(this.#database);
    const filled = names.has("references") ? this.#filledKeys() : null;
    return () => {
      const after = tableNames(this.#database);
      for (const [rowid, name] of before) {
        const newName = after.get(rowid);
        if (newName !== name) this.carried.move(name, newName);
        if (newName === undefined) {
          this.#dropped.add(name);
          this.#bySchema.parents.add(name);
        } else if (newName !== name) {
          this.#renamed.push([name, newName]);
          if (this.renamesOrphan) this.#bySchema.parents.add(name);
        }
      }
      if (filled === null) return;
      for (const [table, count] of this.#filledKeys())
        if (count !== filled.get(table)) this.#bySchema.children.add(table);
    };
  }

  /** Runs an edit of sqlite_schema, which returns the tables whose definitions it has replaced. */
  edit(run: () => readonly string[]): void {
    this.#analyzeWrites();
    for (const table of run().map(foldCase)) {
      this.#bySchema.children.add(table);
      this.#bySchema.parents.add(table);
    }
    // The edit has written only to a copy of the schema, which is gone.
    this.#pending.clear();
  }

  /**
   * Returns a test for the keys that may have other orphans than at the start.
   *
   * @param withWrites false if SQLite has checked the writes
   * @param isAtStart whether the keys are those at the start, which includes the dropped tables
   */
  suspects(withWrites: boolean, isAtStart = false): (key: ForeignKey) => boolean {
    if (withWrites) this.#analyzeWrites();
    const all = withWrites ? [this.#bySchema, this.#byWrites] : [this.#bySchema];
    if (all.some(({ isUnknown }) => isUnknown)) return () => true;
    const dropped = isAtStart ? this.#dropped : [];
    const children = this.#withOtherNames([...all.flatMap((one) => [...one.children]), ...dropped]);
    const parents = this.#withOtherNames(all.flatMap((one) => [...one.parents]));
    return ({ child, parent }) => children.has(foldCase(child)) || parents.has(parent);
  }

  /** Adds all earlier and later names of the tables. */
  #withOtherNames(tables: readonly string[]): Set<string> {
    const names = new Set(tables);
    // The loop also visits the names that it adds.
    for (const name of names)
      for (const pair of this.#renamed) if (pair.includes(name)) names.add(pair[0]).add(pair[1]);
    return names;
  }

  #filledKeys(): Map<string, bigint> {
    return new Map(this.#database.prepare<[], [string, bigint]>(FILLED_KEYS).raw().all());
  }

  #analyzeWrites(): void {
    const writes = [...this.#pending];
    this.#pending.clear();
    if (writes.length === 0 || this.#byWrites.isUnknown) return;
    const trees = new Map(this.#database.prepare<[], [bigint, string]>(KEY_TREES).raw().all());
    try {
      for (const prepared of writes) this.#analyze(prepared, trees);
    } catch (error) {
      if (!isCompileError(error)) throw error;
      // A rollback has undone the schema that the write was compiled for.
      this.#byWrites.isUnknown = true;
    }
  }

  /** Reads the bytecode of a write and of its triggers. */
  #analyze(prepared: PreparedStatement, trees: ReadonlyMap<bigint, string>): void {
    const { children, parents } = this.#byWrites;
    const { text, target, insertTarget } = prepared.shape;
    for (const [at, program] of splitPrograms(programOf(this.#database, prepared)).entries()) {
      const { inserted, deleted } = effectsOf(program, trees);
      const isUpdate = at === 0 && target !== null && insertTarget === null;
      for (const table of deleted) parents.add(table);
      for (const table of inserted)
        if (!isUpdate || deleted.has(table) || this.#maySetKey(text, table)) children.add(table);
    }
  }

  /**
   * Whether an UPDATE may change a column of the table's foreign keys. The bytecode does not show
   * that, but the name of an assigned column always follows SET, a comma or a parenthesis.
   */
  #maySetKey(text: string, table: string): boolean {
    const tokens = tokenize(text);
    const assigned = tokens
      .filter((_, at) => {
        const previous = tokens[at - 1];
        if (wordOf(text, previous) === "set") return true;
        return isOperator(text, previous, ",") || isOperator(text, previous, "(");
      })
      .map((token) => nameAt(text, token));
    const columns = this.#database.prepare<object, [string, bigint]>(KEY_COLUMNS).raw();
    return columns
      .all({ table })
      .some(([name, isGenerated]) => isGenerated || assigned.includes(name));
  }
}

/** Returns the tables in which a program stores rows, and those from which it removes keys. */
function effectsOf(program: readonly Instruction[], trees: ReadonlyMap<bigint, string>) {
  const opened = program.filter(({ opcode }) => opcode === "OpenWrite");
  const cursors = new Map(opened.map(({ p1, p2 }) => [p1, trees.get(p2)]));
  const [inserted, deleted] = [new Set<string>(), new Set<string>()];
  for (const { opcode, p1, p2 } of program) {
    const table = opcode === "Clear" ? trees.get(p1) : cursors.get(p1);
    if (table === undefined) continue;
    if (opcode === "Insert" || opcode === "IdxInsert") inserted.add(table);
    else if (opcode === "Clear" || opcode === "IdxDelete") deleted.add(table);
    else if (opcode === "Delete" && (p2 & IS_NOOP) === 0n) deleted.add(table);
  }
  return { inserted, deleted };
}
