/**
 * A session that accepts BEGIN, COMMIT, ROLLBACK and PRAGMA foreign_keys as SQL, for query builders and clients of libSQL.
 *
 * It uses `db.transaction`, one transaction at a time.
 */

import { type Control, controlOf } from "../sql/control-statement.ts";
import { BalsaError, SqlError } from "../sql/errors.ts";
import { emptyResult, type StatementResult } from "../sql/result.ts";
import type { Statement as StatementInput } from "../sql/statement.ts";
import type { Args, Row, Value } from "../sql/value.ts";
import type { Database } from "./database.ts";
import type { TransactionOptions } from "./options.ts";
import { routeOf } from "./sql-text.ts";
import { HeldTransaction } from "./transaction/held-transaction.ts";
import type { Transaction } from "./transaction/transaction.ts";

const KEYS_OFF = { sql: "PRAGMA foreign_keys = OFF" };

/** Query builders have the type `unknown` for their values. */
type Parameters = Args | readonly unknown[];

export interface SqlConnectionOptions extends TransactionOptions {
  /**
   * Statements that arrive after the first transaction fail: one that was not awaited could take effect in spite of a
   * rollback. Default false.
   */
  readonly isForOneTransaction?: boolean;
}

export class SqlConnection {
  readonly #db: Database;
  readonly #options: TransactionOptions;
  readonly #isForOneTransaction: boolean;
  /** No statement may follow. */
  #isOver = false;
  /** Resolves when the last transaction has ended; null: there was none. */
  #ending: Promise<void> | null = null;
  #open: HeldTransaction | null = null;
  /** It was begun with IMMEDIATE, but has not executed anything: no node has it open. */
  #isUnopened = false;
  /** Why the last COMMIT failed. As in SQLite, its transaction then lasts until ROLLBACK, but it executes nothing more. */
  #commitFailure: { readonly error: unknown } | null = null;
  /** For the transactions that begin from now on. */
  #foreignKeys: boolean;

  /** @param options for its transactions */
  constructor(
    db: Database,
    { isForOneTransaction = false, ...options }: SqlConnectionOptions = {},
  ) {
    this.#db = db;
    this.#options = options;
    this.#isForOneTransaction = isForOneTransaction;
    this.#foreignKeys = options.foreignKeys ?? true;
  }

  /** False after `PRAGMA foreign_keys = OFF`. */
  get hasForeignKeys(): boolean {
    return this.#foreignKeys;
  }

  get isInTransaction(): boolean {
    return this.#open !== null || this.#commitFailure !== null;
  }

  /** Calls a function. In a transaction, a write through `db` in it is refused, because it would wait forever. */
  enter<T>(run: () => T): T {
    return this.#open === null ? run() : this.#open.enter(run);
  }

  /** The query builder is done with it. Rolls back what is open, because other writes would wait. */
  async release(): Promise<void> {
    this.#isOver = true;
    if (this.#open !== null) await this.#end(false);
  }

  /** BEGIN IMMEDIATE promises that no other client writes: waits until a node has opened the transaction. */
  async opened(): Promise<void> {
    if (this.#isUnopened) await this.queryRaw("SELECT 1");
  }

  /** Rows are objects by column name. */
  query(sql: string, parameters: Parameters = []): Promise<StatementResult> {
    return this.#query(sql, parameters as Args, false);
  }

  /** Rows are lists of values: two columns with the same name are both kept. */
  queryRaw(sql: string, parameters: Parameters = []): Promise<StatementResult<Value[]>> {
    return this.#query(sql, parameters as Args, true);
  }

  async #query<R extends object>(
    sql: string,
    args: Args,
    raw: boolean,
  ): Promise<StatementResult<R>> {
    const control = this.#control(controlOf(sql));
    if (control !== null) {
      await control;
      return emptyResult();
    }
    const run = (on: Database | Transaction) => {
      const statement = on.prepare(sql);
      return (raw ? statement.raw() : statement).query(args) as Promise<object>;
    };
    // Nothing is awaited before: a ROLLBACK that follows must not overtake the statement.
    const open = this.#transaction();
    if (open !== null) {
      this.#isUnopened = false;
      return (await open.run(run)) as StatementResult<R>;
    }
    await this.#refuseLate();
    if (this.#foreignKeys || routeOf(sql) === "read") {
      return (await run(this.#db)) as StatementResult<R>;
    }
    const [result = emptyResult<R>()] = await this.#batch<R>([{ sql, args }], raw);
    return result;
  }

  /** Executes writes outside of a transaction, as one request: all or nothing. Rows are lists of values. */
  batch(statements: readonly StatementInput[]): Promise<StatementResult<Value[]>[]> {
    return this.#batch(statements, true);
  }

  /** Without foreign keys, they are checked at the end: rows that lack their parent then, but had one before, fail it. */
  async #batch<R extends object>(
    statements: readonly StatementInput[],
    raw: boolean,
  ): Promise<StatementResult<R>[]> {
    this.#transaction();
    const before = this.#foreignKeys ? [] : [KEYS_OFF];
    try {
      const results: object[] = await this.#db.with({ raw }).batch([...before, ...statements]);
      return results.slice(before.length) as StatementResult<R>[];
    } catch (error) {
      if (this.#foreignKeys || !(error instanceof SqlError)) throw error;
      throw new SqlError(error.code, error.message, Math.max(0, error.statementIndex - 1));
    }
  }

  /** In a transaction, all rows are read before the first is returned. */
  async *iterate(sql: string, parameters: readonly unknown[] = []): AsyncIterableIterator<Row> {
    if (this.#transaction() !== null) {
      yield* (await this.query(sql, parameters)).rows;
      return;
    }
    await this.#refuseLate();
    yield* this.#db.prepare(sql).iterate(parameters as Value[]);
  }

  /** The open transaction, if there is one. @throws BalsaError TRANSACTION_ABORTED if no statement may follow */
  #transaction(): HeldTransaction | null {
    if (this.#commitFailure !== null) throw this.#afterFailedCommit();
    if (!this.#isOver) return this.#open;
    const message = "the transaction has ended: await each statement in it";
    throw new BalsaError("TRANSACTION_ABORTED", message);
  }

  #afterFailedCommit(): BalsaError {
    const message = "the COMMIT of this transaction has failed: send ROLLBACK";
    return new BalsaError("TRANSACTION_ABORTED", message, { cause: this.#commitFailure?.error });
  }

  /**
   * Refuses a statement that was not awaited in a transaction and arrives while that ends. Otherwise it would take effect by
   * itself, even after a rollback.
   */
  async #refuseLate(): Promise<void> {
    if (this.#ending === null) return;
    await this.#ending;
    // Until then the query builder has released the connection, unless it continues to use it.
    await new Promise((resolve) => setImmediate(resolve));
    this.#transaction();
  }

  /** Executes a statement that this class handles itself; null for any other. */
  #control(control: Control): Promise<void> | null {
    switch (control.kind) {
      case "begin":
        return this.#begin(control);
      case "commit":
      case "rollback":
        return this.#end(control.kind === "commit");
      case "keys":
        // As in SQLite, it belongs to the connection, and has no effect in a transaction.
        if (this.#open === null) this.#foreignKeys = !control.isOff;
        return Promise.resolve();
      case "none":
        return null;
    }
  }

  async #begin({ isReadOnly, isImmediate }: Extract<Control, { kind: "begin" }>): Promise<void> {
    if (this.#open !== null) throw refused("cannot start a transaction within a transaction");
    this.#commitFailure = null;
    // The statements cannot be repeated, so the transaction must not run again.
    const options = { ...this.#options, foreignKeys: this.#foreignKeys, retries: 0 };
    if (isReadOnly) options.readOnly = true;
    this.#open = await HeldTransaction.begin(this.#db, options);
    this.#isUnopened = isImmediate;
  }

  #end(isCommit: boolean): Promise<void> {
    const ended = this.#finish(isCommit);
    this.#ending = ended.catch(() => {});
    return ended;
  }

  async #finish(isCommit: boolean): Promise<void> {
    const [open, failed] = [this.#open, this.#commitFailure];
    this.#open = null;
    this.#isUnopened = false;
    this.#isOver ||= this.#isForOneTransaction;
    if (failed !== null) {
      if (isCommit) throw failed.error;
      this.#commitFailure = null;
      // A ROLLBACK that succeeds promises that the transaction has no effect.
      if (failed.error instanceof BalsaError && failed.error.outcome !== "not-applied")
        throw failed.error;
      return;
    }
    if (open === null) {
      throw refused(`cannot ${isCommit ? "commit" : "rollback"} - no transaction is active`);
    }
    if (!isCommit) return open.rollback();
    await open.commit().catch((error: unknown) => {
      this.#commitFailure = { error };
      throw error;
    });
  }
}

/** As SQLite itself refuses it. */
function refused(message: string): SqlError {
  return new SqlError("SQLITE_ERROR", message);
}
