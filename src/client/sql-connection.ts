/**
 * Behaves like a connection to SQLite, for query builders and clients of libSQL (docs/decisions/connections.md).
 *
 * It accepts BEGIN, COMMIT, ROLLBACK, SAVEPOINT and the pragmas of foreign keys as SQL, and carries last_insert_rowid() and
 * changes() from one statement to the next. It uses `db.transaction`, one transaction at a time.
 */

import type { ConnectionState } from "../model/connection.ts";
import { type Control, controlOf } from "../model/control-statement.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import { emptyResult, type StatementResult } from "../model/result.ts";
import type { StatementInput } from "../model/statement.ts";
import type { Args, Row, Value } from "../model/value.ts";
import { nextTurn } from "../std/timers.ts";
import { ConnectionTracker } from "./connection-tracker.ts";
import type { Database } from "./database.ts";
import { type TransactionOptions, trackedBy } from "./options.ts";
import { routeOf } from "./sql-text.ts";
import { HeldTransaction } from "./transaction/held-transaction.ts";
import { opensSavepoint, Savepoints } from "./transaction/savepoints.ts";
import type { Transaction } from "./transaction/transaction.ts";

/** Nothing is known of what came before. */
const NO_STATE: ConnectionState = { rowid: null, changes: null, keys: "default" };
/** Is accepted, and does nothing. */
const NO_EFFECT = { sql: "PRAGMA shrink_memory" };

/** Query builders have the type `unknown` for their values. */
type Parameters = Args | readonly unknown[];

export interface SqlConnectionOptions extends TransactionOptions {
  /**
   * Statements that arrive after the first transaction fail: one that was not awaited could take effect in spite of a
   * rollback. Default false.
   */
  readonly isForOneTransaction?: boolean;
  /**
   * For an adapter that is one SQLite connection to its users, but has a SqlConnection for each query or transaction: they share
   * last_insert_rowid() and changes(), and `PRAGMA foreign_keys` from `release` on. Default: a connection that was just opened,
   * or with `isForOneTransaction` one whose values are not known.
   */
  readonly tracker?: ConnectionTracker;
}

export class SqlConnection {
  readonly #db: Database;
  readonly #options: TransactionOptions;
  readonly #isForOneTransaction: boolean;
  /** No statement may follow. */
  #isOver = false;
  /** Resolves when the transaction that is beginning or ending has done so. */
  #transition: Promise<void> | null = null;
  #isBeginning = false;
  /** Statements that wait for the transition. */
  #waiting = 0;
  #open: HeldTransaction | null = null;
  /** It was begun with IMMEDIATE, but has not executed anything: no node has it open. */
  #isUnopened = false;
  /** Why the last COMMIT failed. As in SQLite, its transaction then lasts until ROLLBACK, but it executes nothing more. */
  #commitFailure: { readonly error: unknown } | null = null;
  readonly #tracker: ConnectionTracker;
  #hasSetKeys = false;
  /** The savepoints of a transaction that a SAVEPOINT has begun, and that ends with them; else null. */
  #savepoints: Savepoints | null = null;

  /** @param options for its transactions */
  constructor(
    db: Database,
    { isForOneTransaction = false, tracker, ...options }: SqlConnectionOptions = {},
  ) {
    const shared = tracker ?? new ConnectionTracker(isForOneTransaction ? NO_STATE : undefined);
    this.#tracker = shared.fork();
    if (options.foreignKeys !== undefined) this.#tracker.keys = "default";
    this.#db = db.with(trackedBy(this.#tracker));
    this.#options = options;
    this.#isForOneTransaction = isForOneTransaction;
  }

  /** For calls outside of its transactions that belong to this connection. */
  get db(): Database {
    return this.#db;
  }

  /** Outside of a transaction, a SqlConnection whose tracker begins with this state can continue in its place. */
  get state(): ConnectionState {
    return this.#tracker.state;
  }

  /** See ConnectionTracker. */
  get defersNext(): boolean {
    return this.#tracker.defersNext;
  }

  /** In a transaction that can still commit. */
  get isOpen(): boolean {
    return this.#open !== null;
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
    if (this.#hasSetKeys) this.#tracker.shareKeys();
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
    const parsed = controlOf(sql);
    // Knex does not wait for the pragma that it sends after a transaction, so that must not be delayed.
    if (parsed.kind === "none" || this.#isBeginning || this.#waiting > 0) {
      this.#waiting += 1;
      while (this.#transition !== null) await this.#transition;
      this.#waiting -= 1;
    }
    const control = this.#control(parsed) ?? this.#savepoint(sql);
    if (control !== null) {
      await control;
      return { ...emptyResult<R>(), lastInsertRowid: this.#tracker.rowid };
    }
    const run = (on: Database | Transaction) => {
      const statement = on.prepare(sql);
      return (raw ? statement.raw() : statement).query(args) as Promise<object>;
    };
    const open = this.#transaction();
    if (open !== null) {
      this.#isUnopened = false;
      return (await open.run(run)) as StatementResult<R>;
    }
    return (await run(this.#db)) as StatementResult<R>;
  }

  /** Executes a script as one request, or as one step of the open transaction: all or nothing. */
  async exec(script: string): Promise<void> {
    while (this.#transition !== null) await this.#transition;
    await (this.#transaction()?.run((tx) => tx.exec(script)) ?? this.#db.exec(script));
  }

  /** Executes statements as one request, or as one step of the open transaction: all or nothing. */
  async step(statements: readonly StatementInput[]): Promise<void> {
    while (this.#transition !== null) await this.#transition;
    await (this.#transaction()?.run((tx) => tx.batch(statements)) ?? this.#db.batch(statements));
  }

  /** Executes a whole transaction as one request: all or nothing. Rows are lists of values. */
  async batch(statements: readonly StatementInput[]): Promise<StatementResult<Value[]>[]> {
    this.#transaction();
    const sent = statements.map(inTransaction);
    return this.#db.batch<Value[]>(sent, { raw: true });
  }

  /** In a transaction, all rows are read before the first is returned. */
  async *iterate(sql: string, parameters: Parameters = []): AsyncIterableIterator<Row> {
    while (this.#transition !== null) await this.#transition;
    if (this.#transaction() !== null || routeOf(sql) !== "read") {
      yield* (await this.query(sql, parameters)).rows;
      return;
    }
    const rows = this.#db.prepare(sql).iterate(parameters as Value[]);
    // The first row fixes the snapshot.
    const first = await this.#tracker.order.run("read", () => () => rows.next());
    if (first.done === true) return;
    try {
      yield first.value;
      yield* rows;
    } finally {
      await rows.return?.();
    }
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

  /** Makes later statements wait. */
  #waitFor(change: Promise<unknown>): void {
    const transition = Promise.allSettled([change]).then(() => {
      if (this.#transition === transition) this.#transition = null;
    });
    this.#transition = transition;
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
        // As in SQLite, it has no effect in a transaction.
        return this.isInTransaction ? Promise.resolve() : this.#setKeys(control.isOff);
      case "defer":
        if (this.isInTransaction) return null;
        this.#tracker.defersNext = !control.isOff;
        return Promise.resolve();
      case "none":
        return null;
    }
  }

  #setKeys(isOff: boolean): Promise<void> {
    return this.#tracker.order.pragma(() => {
      const set = setForeignKeys(this.#db, this.#tracker, isOff);
      this.#hasSetKeys = true;
      // Knex does not wait for the pragma with which it restores the keys after a transaction.
      if (this.#isOver) this.#tracker.shareKeys();
      return set;
    });
  }

  /** Executes a savepoint statement outside of BEGIN and COMMIT; null for any other statement. */
  #savepoint(sql: string): Promise<void> | null {
    const isFirst = !this.isInTransaction && !this.#isOver && opensSavepoint(sql);
    if (isFirst) this.#savepoints = new Savepoints(async () => {});
    const savepoints = this.#savepoints;
    const noted = savepoints?.run(sql) ?? null;
    if (noted === null) return null;
    const isLast = savepoints?.isEmpty === true;
    const send = () => this.#transaction()?.run((tx) => tx.exec(sql));
    if (isLast) return this.#end(true);
    const sent = isFirst
      ? this.#begin({ isReadOnly: false, isImmediate: false }).then(send)
      : send();
    return Promise.all([noted, sent]).then(() => {});
  }

  async #begin({
    isReadOnly,
    isImmediate,
  }: {
    isReadOnly: boolean;
    isImmediate: boolean;
  }): Promise<void> {
    if (this.#open !== null) throw refused("cannot start a transaction within a transaction");
    this.#commitFailure = null;
    // The statements cannot be repeated, so the transaction must not run again.
    const options = { ...this.#options, retries: 0 };
    if (isReadOnly) options.readOnly = true;
    if (isImmediate) options.locking = "pessimistic";
    // In a later turn, so that a read beside the connection does not wait for the transaction whose function awaits it.
    const begun = HeldTransaction.begin(this.#db, options).then(async (open) => {
      await nextTurn();
      return open;
    });
    this.#waitFor(begun);
    this.#isBeginning = true;
    try {
      this.#open = await begun;
    } finally {
      this.#isBeginning = false;
    }
    this.#isUnopened = isImmediate;
  }

  #end(isCommit: boolean): Promise<void> {
    const ended = this.#finish(isCommit);
    // A statement that was not awaited in the transaction must not take effect by itself, even after a rollback.
    // One turn later the query builder has released the connection, which refuses the statement, unless it continues to use it.
    this.#waitFor(Promise.allSettled([ended]).then(() => nextTurn()));
    return ended;
  }

  async #finish(isCommit: boolean): Promise<void> {
    const [open, failed] = [this.#open, this.#commitFailure];
    this.#open = null;
    this.#savepoints = null;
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

/**
 * Executes `PRAGMA foreign_keys = …` outside of a transaction. Call it in `tracker.order.pragma`.
 *
 * @throws BalsaError REFUSED for ON if the cluster has them off
 */
export async function setForeignKeys(
  db: Database,
  tracker: ConnectionTracker,
  isOff: boolean,
): Promise<void> {
  tracker.keys = isOff ? "off" : "default";
  if (isOff) return;
  // With a tracker of its own, because the calls of `tracker` wait for this one.
  const fresh = db.with(trackedBy(new ConnectionTracker()));
  const [isOn] = (await fresh.prepare("PRAGMA foreign_keys").raw().get()) ?? [];
  if (Number(isOn) === 1) return;
  const message =
    "PRAGMA foreign_keys = ON has no effect, because they are off in the whole cluster: use balsa setting foreign_keys on";
  throw new BalsaError("REFUSED", message);
}

/** A statement of a batch that stands for a transaction, in which `PRAGMA foreign_keys` has no effect, as in SQLite. */
export function inTransaction(statement: StatementInput): StatementInput {
  return controlOf(statement.sql).kind === "keys" ? NO_EFFECT : statement;
}

/** As SQLite itself refuses it. */
function refused(message: string): SqlError {
  return new SqlError("SQLITE_ERROR", message);
}
