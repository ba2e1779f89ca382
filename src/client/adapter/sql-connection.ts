/**
 * Emulates a SQLite connection for query builders and libSQL clients
 * (docs/decisions/clients.md#connections).
 *
 * It accepts BEGIN, COMMIT, ROLLBACK, SAVEPOINT and the foreign key pragmas as SQL, and carries
 * last_insert_rowid() and changes() from one statement to the next. It is built on `db.transaction`
 * and runs one transaction at a time.
 */

import { throwWithCaller } from "../../model/caller-stack.ts";
import { withoutChecks } from "../../model/check-pragmas.ts";
import type { ConnectionState } from "../../model/connection.ts";
import { type Control, controlOf, pragmaSwitchOf } from "../../model/control-statement.ts";
import { isMain } from "../../model/databases.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { emptyResult, type StatementResult } from "../../model/result.ts";
import type { StatementInput } from "../../model/statement.ts";
import { routeOf } from "../../model/statement-route.ts";
import type { Args, Row, Value } from "../../model/value.ts";
import { nextTurn } from "../../std/timers.ts";
import type { Database } from "../database/database.ts";
import {
  type Attempts,
  attemptsIn,
  type TransactionOptions,
  trackedBy,
} from "../options/options.ts";
import { ConnectionTracker } from "../tracking/connection-tracker.ts";
import type { OuterReadGuard } from "../tracking/transaction-scope.ts";
import { opensSavepoint, Savepoints } from "../transaction/savepoints.ts";
import type { Transaction } from "../transaction/transaction.ts";
import { withExactArithmetic } from "./exact-arithmetic.ts";
import { HeldTransaction } from "./held-transaction.ts";
import { takeRowLockOptions } from "./with-row-locks.ts";

/** The state of a connection whose history is unknown. */
const NO_STATE: ConnectionState = { rowid: null, changes: null, keys: "default" };
/** A statement that is accepted and does nothing. */
const NO_EFFECT = { sql: "PRAGMA shrink_memory" };
const WRITABLE_SCHEMA = { sql: "PRAGMA writable_schema = ON" };
const SCHEMA_EDIT = /\bupdate\s+\S*sqlite_(?:master|schema)\b/i;

/** Query builders type their values as `unknown`. */
type Parameters = Args | readonly unknown[];

export interface SqlConnectionOptions extends TransactionOptions {
  /**
   * Rejects statements that arrive after the first transaction ends. Otherwise, a statement that
   * was not awaited could take effect despite a rollback. Default false.
   */
  readonly isForOneTransaction?: boolean;
  /**
   * Shared state for an adapter that presents a single SQLite connection but creates a
   * SqlConnection for each query or transaction. These share last_insert_rowid() and changes(), and
   * share `PRAGMA foreign_keys` after `release`. Defaults to the state of a new connection, or to
   * an unknown state with `isForOneTransaction`.
   */
  readonly tracker?: ConnectionTracker;
}

export class SqlConnection {
  readonly #db: Database;
  readonly #options: TransactionOptions;
  readonly #isForOneTransaction: boolean;
  /** Whether further statements are rejected. */
  #isOver = false;
  #transition: Promise<void> | null = null;
  #isBeginning = false;
  /** Number of statements waiting for the transition. */
  #waiting = 0;
  #open: HeldTransaction | null = null;
  /**
   * Why the last COMMIT failed, until a ROLLBACK, BEGIN or write. As in SQLite, the transaction
   * stays open after a constraint violation, but it rejects other statements. After any other error
   * it is lost, and the connection is in autocommit mode.
   */
  #commitFailure: { readonly error: unknown; readonly isLost: boolean } | null = null;
  #lostCommits = 0;
  /** The retry state of the last transaction, if `withRowLocks` began it. */
  #attempts: Attempts | undefined;
  readonly #tracker: ConnectionTracker;
  #hasSetKeys = false;
  #isSchemaWritable = false;
  /**
   * The savepoint stack if SAVEPOINT started the transaction, or null otherwise. The transaction
   * ends when the stack is empty.
   */
  #savepoints: Savepoints | null = null;

  /** @param options apply to the connection's transactions */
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

  /** The database for calls that belong to this connection but run outside its transactions. */
  get db(): Database {
    return this.#db;
  }

  /**
   * The connection's state. Outside a transaction, a new SqlConnection with this state can replace
   * this one.
   */
  get state(): ConnectionState {
    return this.#tracker.state;
  }

  /** See ConnectionTracker. */
  get defersNext(): boolean {
    return this.#tracker.defersNext;
  }

  /** Whether `PRAGMA legacy_alter_table` is on, which `state` does not include. */
  get isLegacyAlter(): boolean {
    return this.#tracker.isLegacyAlter;
  }

  /** Whether a transaction is open and can still commit. */
  get isOpen(): boolean {
    return this.#open !== null;
  }

  get isInTransaction(): boolean {
    return this.#open !== null || this.#commitFailure?.isLost === false;
  }

  /** Whether a transaction is open, or a ROLLBACK may still follow its failed COMMIT. */
  get acceptsRollback(): boolean {
    return this.#open !== null || this.#commitFailure !== null;
  }

  /**
   * The number of COMMITs that have failed because their transaction was lost, and of BEGINs that
   * have failed. Read it when a statement is issued.
   */
  get lostCommits(): number {
    return this.#lostCommits;
  }

  /**
   * Checks that a statement may still run. If it was issued before a lost COMMIT was answered, it
   * may belong to that transaction or depend on it, and must not run in autocommit mode. ROLLBACK
   * and the connection's pragmas are always allowed.
   *
   * @param lostCommits the value of `lostCommits` when the statement was issued
   * @throws BalsaError TRANSACTION_ABORTED
   */
  checkIssued(lostCommits: number, sql = ""): void {
    if (lostCommits === this.#lostCommits) return;
    if (["rollback", "keys", "defer"].includes(controlOf(sql).kind)) return;
    const message = "the statement was not executed, because the BEGIN or COMMIT before it failed";
    throw new BalsaError("TRANSACTION_ABORTED", message, { cause: this.#commitFailure?.error });
  }

  /**
   * Forgets a lost transaction, because a later ROLLBACK or COMMIT would otherwise claim that a
   * write had no effect.
   */
  #beforeWrite(): void {
    if (this.#commitFailure?.isLost === true) this.#commitFailure = null;
  }

  /**
   * Resolves when the BEGIN, COMMIT or ROLLBACK in progress has finished. It is null if there is
   * none.
   */
  get transition(): Promise<void> | null {
    return this.#transition;
  }

  /** Waits for a BEGIN, COMMIT or ROLLBACK in progress. */
  async #afterTransition(): Promise<void> {
    const issued = this.#lostCommits;
    while (this.#transition !== null) await this.#transition;
    this.checkIssued(issued);
  }

  /**
   * Calls a function. During a transaction, writes through `db` in the function are rejected
   * because they would deadlock.
   */
  enter<T>(run: () => T): T {
    return this.#open === null ? run() : this.#open.enter(run);
  }

  /**
   * Prevents `withRowLocks` from rerunning the transaction, because its callback has written
   * outside of it.
   */
  preventRetry(): void {
    if (this.#attempts !== undefined) this.#attempts.mayRetry = false;
  }

  /** Makes the COMMIT of the open transaction, if there is one, roll back and fail. */
  preventCommit(error: BalsaError): void {
    if (this.#open !== null) this.#open.commitRefusal ??= error;
  }

  /** The guard of the open transaction, if there is one. */
  get outerReadGuard(): OuterReadGuard | undefined {
    return this.#open?.outerReadGuard;
  }

  /**
   * Called when the query builder releases the connection. Rolls back any open transaction, which
   * would block other writes.
   */
  async release(): Promise<void> {
    this.#isOver = true;
    if (this.#hasSetKeys) this.#tracker.shareKeys();
    if (this.#isBeginning) await this.#transition;
    if (this.#open !== null) await this.#end(false);
  }

  /** Executes a statement and returns its rows as objects keyed by column name. */
  query(sql: string, parameters: Parameters = []): Promise<StatementResult> {
    return this.#query(sql, parameters as Args, false);
  }

  /**
   * Executes a statement and returns its rows as arrays, which preserves columns with duplicate
   * names.
   */
  queryRaw(sql: string, parameters: Parameters = []): Promise<StatementResult<Value[]>> {
    return this.#query(sql, parameters as Args, true);
  }

  async #query<R extends object>(
    sql: string,
    args: Args,
    raw: boolean,
  ): Promise<StatementResult<R>> {
    const parsed = controlOf(sql);
    // Knex does not await the pragma that it sends after a transaction, so the pragma must not be
    // delayed.
    const isPragma = parsed.kind === "keys" || parsed.kind === "defer";
    if (!isPragma || this.#isBeginning || this.#waiting > 0) {
      const issued = this.#lostCommits;
      this.#waiting += 1;
      while (this.#transition !== null) await this.#transition;
      this.#waiting -= 1;
      this.checkIssued(issued, sql);
    }
    const control = this.#control(parsed) ?? this.#savepoint(sql);
    if (control !== null) {
      await control.catch(throwWithCaller);
      return { ...emptyResult<R>(), lastInsertRowid: this.#tracker.rowid };
    }
    this.#isSchemaWritable = pragmaSwitchOf(sql, "writable_schema") ?? this.#isSchemaWritable;
    // The cluster forgets the pragma after each transaction, so it is sent again with each edit.
    const isEdit = this.#isSchemaWritable && SCHEMA_EDIT.test(sql);
    const run = (on: Database | Transaction) => {
      if (isEdit) {
        const results = on.batch([WRITABLE_SCHEMA, { sql, args }]) as Promise<
          [unknown, StatementResult]
        >;
        return results.then(([, edit]) =>
          raw ? { ...edit, rows: edit.rows.map(Object.values) } : edit,
        );
      }
      const statement = on.prepare(this.#tracker.trackLegacyAlter(withExactArithmetic(sql, args)));
      return (raw ? statement.raw() : statement).query(args) as Promise<object>;
    };
    const open = this.#transaction();
    if (open !== null) return (await open.run(run)) as StatementResult<R>;
    if (this.#commitFailure !== null && routeOf(sql) !== "read") this.#beforeWrite();
    return (await run(this.#db)) as StatementResult<R>;
  }

  /** Executes a script atomically, as one request or as one step of the open transaction. */
  async exec(script: string): Promise<void> {
    if (this.#transition !== null) await this.#afterTransition();
    this.#beforeWrite();
    const sql = withoutChecks(script);
    await (this.#transaction()?.run((tx) => tx.exec(sql)) ?? this.#db.exec(sql));
  }

  /** Executes statements atomically, as one request or as one step of the open transaction. */
  async step(statements: readonly StatementInput[]): Promise<StatementResult[]> {
    if (this.#transition !== null) await this.#afterTransition();
    this.#beforeWrite();
    return this.#transaction()?.run((tx) => tx.batch(statements)) ?? this.#db.batch(statements);
  }

  /** Executes a whole transaction atomically as one request. Rows are returned as arrays. */
  async batch(statements: readonly StatementInput[]): Promise<StatementResult<Value[]>[]> {
    this.#transaction();
    this.#beforeWrite();
    const sent = statements.map(inTransaction);
    return this.#db.batch<Value[]>(sent, { raw: true });
  }

  /** In a transaction, all rows are read before the first is returned. */
  async *iterate(sql: string, parameters: Parameters = []): AsyncIterableIterator<Row> {
    if (this.#transition !== null) await this.#afterTransition();
    if (this.#transaction() !== null || routeOf(sql) !== "read") {
      yield* (await this.query(sql, parameters)).rows;
      return;
    }
    const rows = this.#db.prepare(sql).iterate(parameters as Value[]);
    // Reading the first row pins the snapshot.
    const first = await this.#tracker.order.run("read", () => () => rows.next());
    if (first.done === true) return;
    try {
      yield first.value;
      yield* rows;
    } finally {
      await rows.return?.();
    }
  }

  /**
   * Returns the open transaction, if any.
   * @throws BalsaError TRANSACTION_ABORTED if further statements are not allowed
   */
  #transaction(): HeldTransaction | null {
    if (this.#commitFailure?.isLost === false) throw this.#afterFailedCommit();
    if (!this.#isOver) return this.#open;
    const message = "the transaction has ended: await each statement in it";
    throw new BalsaError("TRANSACTION_ABORTED", message);
  }

  #afterFailedCommit(): BalsaError {
    const message = "the COMMIT of this transaction failed: send ROLLBACK";
    return new BalsaError("TRANSACTION_ABORTED", message, { cause: this.#commitFailure?.error });
  }

  /** Makes later statements wait until the change is complete. */
  #waitFor(change: Promise<unknown>): void {
    const transition = Promise.allSettled([change]).then(() => {
      if (this.#transition === transition) this.#transition = null;
    });
    this.#transition = transition;
  }

  /**
   * Executes a control statement that this class handles itself. Returns null for any other
   * statement.
   */
  #control(control: Control): Promise<void> | null {
    switch (control.kind) {
      case "begin":
        return this.#begin(control);
      case "commit":
      case "rollback":
        return this.#end(control.kind === "commit");
      case "keys":
        // As in SQLite, this pragma has no effect inside a transaction.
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
      // Knex does not await the pragma that re-enables foreign keys after a transaction.
      if (this.#isOver) this.#tracker.shareKeys();
      return set;
    });
  }

  /**
   * Executes a savepoint statement outside BEGIN and COMMIT. Returns null for any other statement.
   */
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
    // Only `withRowLocks` can rerun the code that sends the statements.
    const options = { ...this.#options, ...(takeRowLockOptions() ?? { retries: 0 }) };
    this.#attempts = attemptsIn(options);
    if (isReadOnly) options.readOnly = true;
    if (isImmediate) options.locking = "database";
    // Resume in a later turn, so that a read outside this connection does not wait for a
    // transaction that is awaiting it.
    const begun = HeldTransaction.begin(this.#db, options, isImmediate).then(async (open) => {
      await nextTurn();
      return open;
    });
    this.#waitFor(begun);
    this.#isBeginning = true;
    try {
      this.#open = await begun;
    } catch (error) {
      this.#lostCommits += 1;
      throw error;
    } finally {
      this.#isBeginning = false;
    }
  }

  #end(isCommit: boolean): Promise<void> {
    const ended = this.#finish(isCommit);
    // A statement that was not awaited in the transaction must not autocommit, even after a
    // rollback. One turn later, the query builder has either released the connection, which then
    // rejects the statement, or is still using it.
    this.#waitFor(Promise.allSettled([ended]).then(() => nextTurn()));
    return ended;
  }

  async #finish(isCommit: boolean): Promise<void> {
    const [open, failed] = [this.#open, this.#commitFailure];
    this.#open = null;
    this.#savepoints = null;
    this.#isOver ||= this.#isForOneTransaction;
    if (failed !== null) {
      if (isCommit) throw failed.error;
      this.#commitFailure = null;
      // A successful ROLLBACK guarantees that the transaction had no effect.
      if (failed.error instanceof BalsaError && failed.error.outcome !== "not-applied")
        throw failed.error;
      return;
    }
    if (open === null) {
      throw refused(`cannot ${isCommit ? "commit" : "rollback"} - no transaction is active`);
    }
    if (!isCommit) return open.rollback();
    await open.commit().catch((error: unknown) => {
      this.#commitFailure = { error, isLost: !(error instanceof SqlError) };
      if (this.#commitFailure.isLost) this.#lostCommits += 1;
      throw error;
    });
  }
}

/**
 * Executes `PRAGMA foreign_keys = …` outside of a transaction. Call it in `tracker.order.pragma`.
 *
 * @throws BalsaError REFUSED when enabling foreign keys that are disabled for all clients
 */
export async function setForeignKeys(
  db: Database,
  tracker: ConnectionTracker,
  isOff: boolean,
): Promise<void> {
  tracker.keys = isOff ? "off" : "default";
  if (isOff) return;
  // Use a separate tracker, because calls on `tracker` wait for this one.
  const fresh = db.with(trackedBy(new ConnectionTracker()));
  const [isOn] = (await fresh.prepare("PRAGMA foreign_keys").raw().get()) ?? [];
  if (Number(isOn) === 1) return;
  const flag = isMain(db.databaseName) ? "" : ` --database ${db.databaseName}`;
  const message =
    "PRAGMA foreign_keys = ON has no effect because foreign keys are off for all clients: " +
    `run balsa setting foreign_keys on${flag}`;
  throw new BalsaError("REFUSED", message);
}

/**
 * Adapts a statement for a batch that emulates a transaction, where `PRAGMA foreign_keys` has no
 * effect, as in SQLite, and where sums stay exact.
 */
export function inTransaction(statement: StatementInput): StatementInput {
  if (controlOf(statement.sql).kind === "keys") return NO_EFFECT;
  const sql = withExactArithmetic(statement.sql, statement.args);
  return sql === statement.sql ? statement : { ...statement, sql };
}

/** Creates the error that SQLite itself would report. */
function refused(message: string): SqlError {
  return new SqlError("SQLITE_ERROR", message);
}
