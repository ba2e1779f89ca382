/** Derives the locks that a batch needs from its statements and their values. */

import type { Database } from "better-sqlite3";
import type { Limits } from "../../../model/limits.ts";
import {
  type BoundArgs,
  type BoundBatch,
  type BoundStatement,
  decodeBatch,
  encodeBoundBatch,
} from "../../../wire/statement-codec.ts";
import type { SqliteValue } from "../../../wire/value-codec.ts";
import { NEAR_END } from "../../shared/sqlite/max-rowid.ts";
import { compile } from "../../shared/statement/bytecode.ts";
import { type ClassifiedStatement, KEEP_TEXT } from "../../shared/statement/prepared-statement.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import { isWithoutEffect } from "../../shared/statement/statement-rules.ts";
import type { StatementShape } from "../../shared/statement/statement-shape.ts";
import type { RequestExecutor } from "../execution/request-executor.ts";
import { editsSchema } from "../execution/schema-editor.ts";
import type { RequestStep } from "../request/request-steps.ts";
import {
  type AccessPlan,
  accessPlanOf,
  type KeyAccess,
  SEQUENCES,
  type ValueTerm,
} from "./access-plan.ts";
import { type InsertTemplate, insertTemplateOf } from "./insert-template.ts";
import { combined, DATABASE, type Lock, type LockMode, type LockNeeds } from "./lock-set.ts";
import type { LockTable } from "./lock-table.ts";
import { type LockedTable, TableKeys } from "./table-keys.ts";

export const IN_DATABASE: Lock = { mode: "intent", table: DATABASE, writes: false };
const ALL_OF_DATABASE: Lock = { mode: "whole", table: DATABASE, writes: true };
export const WHOLE_DATABASE: LockNeeds = new Map([[DATABASE, ALL_OF_DATABASE]]);
/** A larger batch locks the database. It also limits the total size of a transaction's steps. */
export const BATCH_BYTES_MAX = 256 * 1024;
/** A statement that names more rows of a table locks the table. */
const ROWS_MAX = 100;
const PLANS_MAX = 500;
/** ORMs send these with ordinary queries. The database's intent lock keeps the schema fixed. */
const LOCK_FREE_PRAGMAS = /^(table_|index_|foreign_key_list$|expire_changes$)|foreign_keys$/;

/** A rowid that a transaction has been given. */
export interface Reservation {
  readonly table: string;
  readonly rowid: bigint;
}

interface Plan extends AccessPlan {
  /** An insert that runs with reserved rowids is not in the statement cache. */
  readonly classified: ClassifiedStatement;
  readonly template: InsertTemplate | null;
}

interface Insert {
  /** The statement's position in its batch. */
  readonly at: number;
  readonly table: LockedTable;
  readonly template: InsertTemplate;
  readonly nextRowid: bigint;
}

/** The locks of one batch, and its inserts whose rowids can be reserved. */
export class BatchLocks {
  readonly needs = new Map<string, Lock>([[DATABASE, IN_DATABASE]]);
  readonly #encoded: Uint8Array;
  #batch: BoundBatch | null = null;
  readonly #inserts: Insert[] = [];
  /** The tables that the statements so far change, which may also change their next rowid. */
  readonly #changed = new Set<string>();

  constructor(encoded: Uint8Array) {
    this.#encoded = encoded;
  }

  get needsDatabase(): boolean {
    return this.needs.get(DATABASE) === ALL_OF_DATABASE;
  }

  lockDatabase(): void {
    this.needs.set(DATABASE, ALL_OF_DATABASE);
  }

  /** Adds the statement at this position. */
  add(plan: Plan, { classified: { shape }, args }: RequestStep, batch: BoundBatch, at: number) {
    this.#batch = batch;
    const valueFor = (term: ValueTerm) => valueOfTerm(term, shape, args);
    const { generates, template } = plan;
    const writes = (name: string) => plan.changed.has(name) || generates?.table.name === name;
    for (const name of plan.tables) this.#need("whole", name, writes(name));
    for (const access of plan.rows) this.#addRows(access, valueFor, writes(access.table.name));
    for (const name of plan.changed) this.#changed.add(name);
    if (generates === null) return;
    const { table, given } = generates;
    if (given.every((term) => valueFor(term) !== null)) return void this.#changed.add(table.name);
    const isPredictable = !this.#changed.has(table.name) && !this.#changed.has(SEQUENCES);
    const isUsable = isPredictable && !batch.script && template?.accepts(args) === true;
    const nextRowid = isUsable ? table.nextRowid() : NEAR_END;
    if (template === null || nextRowid >= NEAR_END) return this.#need("whole", table.name, true);
    this.#need("intent", table.name, true);
    this.#inserts.push({ at, table, template, nextRowid });
  }

  #addRows(
    { table, key, columns }: KeyAccess,
    valueFor: (term: ValueTerm) => SqliteValue,
    writes: boolean,
  ): void {
    let rows: SqliteValue[][] = [[]];
    for (const terms of columns) {
      // NULL equals no key.
      const values = [...new Set(terms.map(valueFor))].filter((value) => value !== null);
      if (rows.length * values.length > ROWS_MAX) return this.#need("whole", table.name, writes);
      rows = rows.flatMap((row) => values.map((value) => [...row, value]));
    }
    this.#need("intent", table.name, writes);
    for (const row of rows)
      for (const lock of key.locksOf(row)) this.#need("row", table.name, writes, lock);
  }

  #need(mode: LockMode, table: string, writes: boolean, key = table): void {
    this.needs.set(key, combined(this.needs.get(key), { mode, table, writes }));
  }

  /**
   * Gives each insert consecutive rowids that no other owner has locked.
   *
   * @param reserved receives the rowids, which the owner then holds. If it is null, the batch is
   *   only changed where a transaction may have reserved the next rowid
   * @param earlier the last rowid that the batch had before its transaction was lost, or 0
   * @returns the encoded batch to execute
   */
  withRowids(
    locks: LockTable,
    owner: number,
    reserved: Reservation[] | null,
    earlier = 0n,
  ): Uint8Array {
    // With a whole table, an earlier statement of the batch could take any rowid.
    const inserts = this.#inserts.filter(
      ({ table: { name } }) => this.needs.get(name)?.mode === "intent" && locks.isHeld(name),
    );
    if (this.#batch === null || inserts.length === 0 || this.needsDatabase) return this.#encoded;
    const statements = [...this.#batch.statements];
    const next = new Map<LockedTable, bigint>();
    for (const { at, table, template, nextRowid } of inserts) {
      const first = earlier - BigInt(template.rows) + 1n;
      const isKept = first > 0n && inserts.length === 1 && table.isUnused(first, earlier);
      const isLocked = (rowid: bigint) => {
        const key = table.rowLock([rowid]);
        return this.needs.has(key) || locks.isHeldByOther(owner, key);
      };
      // Callers such as TypeORM compute the ids of a statement's rows from the last one.
      let rowids = isKept
        ? Array.from({ length: template.rows }, (_, row) => first + BigInt(row))
        : [];
      if (rowids.some(isLocked)) rowids = [];
      for (let rowid = next.get(table) ?? nextRowid; rowids.length < template.rows; rowid++) {
        if (isLocked(rowid)) rowids = [];
        else rowids.push(rowid);
        next.set(table, rowid + 1n);
      }
      for (const rowid of reserved === null ? [] : rowids) {
        locks.reserve(owner, table.rowLock([rowid]), table.name);
        reserved?.push({ table: table.name, rowid });
      }
      const { sql, args } = statements[at] as BoundStatement;
      const filled = template.fill(args, rowids);
      statementMeter.alias(filled.sql, sql);
      statements[at] = filled;
    }
    return encodeBoundBatch({ ...this.#batch, statements });
  }
}

function valueOfTerm(
  term: ValueTerm,
  { parameters }: StatementShape,
  args: BoundArgs,
): SqliteValue {
  if (term.kind !== "parameter") return term.kind === "constant" ? term.value : null;
  if (args.kind === "positional") return args.values[term.at] ?? null;
  return args.values[parameters.names[term.at] ?? ""] ?? null;
}

/** Analyzes the batches of one connection, and caches the plans of their statements. */
export class LockPlanner {
  readonly #database: Database;
  readonly #requests: RequestExecutor;
  readonly #limits: Limits;
  readonly #plans = new Map<string, Plan>();
  #known: TableKeys | null = null;
  #epoch = 0;

  constructor(database: Database, requests: RequestExecutor, limits: Limits) {
    this.#database = database;
    this.#requests = requests;
    this.#limits = limits;
  }

  /**
   * @param locksReads whether statements that only read need locks too
   * @param bytesMax a larger batch locks the database, and is not analyzed
   */
  locksOf(encoded: Uint8Array, locksReads: boolean, bytesMax = BATCH_BYTES_MAX): BatchLocks {
    const locks = new BatchLocks(encoded);
    let batch: BoundBatch | undefined;
    let steps: RequestStep[];
    try {
      batch = decodeBatch(encoded, this.#limits);
      steps = this.#requests.stepsOf(
        batch,
        this.#limits,
        (text) => this.#plans.get(text)?.classified,
      );
    } catch {
      // The execution reports the error, and runs the other statements if the batch continues.
      if (batch?.onError === "continue") locks.lockDatabase();
      return locks;
    }
    try {
      const changesSchema = steps.some(({ classified: { shape } }) => isSchemaChange(shape));
      if (changesSchema || encoded.length > bytesMax) locks.lockDatabase();
      for (const [at, step] of locks.needsDatabase ? [] : steps.entries()) {
        const plan = this.#planOf(step);
        if (plan === "schema" && locksReads) locks.lockDatabase();
        else if (typeof plan === "object" && (plan.writes || locksReads))
          locks.add(plan, step, batch, at);
      }
    } catch {
      locks.lockDatabase();
    }
    return locks;
  }

  /** Whether a row has this rowid now, or its table is gone. */
  isTaken({ table, rowid }: Reservation): boolean {
    try {
      return this.#keys.table(table).hasRow(rowid);
    } catch {
      return true;
    }
  }

  get #keys(): TableKeys {
    const { facts, keys } = this.#requests;
    if (this.#known?.facts === facts && this.#epoch === keys.epoch) return this.#known;
    this.#plans.clear();
    this.#epoch = keys.epoch;
    this.#known = new TableKeys(this.#database, facts);
    return this.#known;
  }

  /** The result of a statement without a plan depends either on nothing or on the schema. */
  #planOf({ text, classified }: RequestStep): Plan | "nothing" | "schema" {
    const { shape, described } = classified;
    if (shape.explain || described || isWithoutEffect(classified)) return "nothing";
    if (shape.pragma !== null)
      return LOCK_FREE_PRAGMAS.test(shape.pragma.name) ? "nothing" : "schema";
    const keys = this.#keys;
    const known = this.#plans.get(text);
    if (known !== undefined) return known;
    const plan = this.#analyze(classified, keys);
    if (plan === null) return "schema";
    if (this.#plans.size >= PLANS_MAX) this.#plans.clear();
    if (text.length <= KEEP_TEXT) this.#plans.set(text, plan);
    return plan;
  }

  #analyze(classified: ClassifiedStatement, keys: TableKeys): Plan | null {
    const { shape } = classified;
    let program: ReturnType<typeof compile>;
    try {
      program = compile(this.#database, shape, shape.text);
    } catch {
      // The statement will fail in the same way.
      return null;
    }
    const plan = accessPlanOf(program, keys, shape.names.has(SEQUENCES));
    const template = plan.generates && insertTemplateOf(shape, plan.generates.table);
    const fits = shape.parameters.count + (template?.rows ?? 0) <= this.#limits.parameters;
    return { ...plan, classified, template: fits ? template : null };
  }
}

function isSchemaChange(shape: StatementShape): boolean {
  return shape.changesSchema || editsSchema(shape);
}
