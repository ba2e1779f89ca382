/** The patches that keep Sequelize's transactions all or nothing, and its large integers exact. */

import { exactNumber } from "../../../client/adapter/better-sqlite3.ts";
import {
  exposeAwaits,
  resumeAsCallback,
  runAsCallback,
} from "../../../client/adapter/callback-context.ts";
import { Nesting } from "../../../client/adapter/nesting.ts";
import type { OuterReadGuard } from "../../../client/tracking/transaction-scope.ts";
import {
  callsPending,
  rolledBack,
  untilCallsArrive,
} from "../../../client/transaction/open-calls.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { Row } from "../../../model/value.ts";

/** The open transaction of a `Database`. */
export interface OrmConnection {
  /** Prevents the commit if a call is pending. */
  expectIdle(): void;
  preventCommit(error: BalsaError): void;
  guard(): OuterReadGuard | undefined;
}

interface Transaction {
  readonly id: string;
  readonly connection?: object;
  readonly parent?: Transaction;
  readonly finished?: "commit" | "rollback";
  /** `findOrCreate` passes its own options. */
  readonly options: { readonly where?: unknown };
  /** The transactions that were begun directly in this one. */
  readonly savepoints: readonly Transaction[];
  readonly _afterCommitHooks: ((transaction: object) => unknown)[];
  prepareEnvironment(...args: unknown[]): Promise<unknown>;
  begin(): Promise<unknown>;
  commit(): Promise<void>;
  /** Closes the connection of an outermost transaction. */
  cleanup(): void;
  /** Runs instead of `cleanup` after a failed COMMIT or ROLLBACK. */
  forceCleanup(): Promise<void>;
}

interface Query {
  readonly connection: object;
  readonly instance?: object;
  readonly options: { readonly type?: string; readonly transaction?: Transaction | null };
  run(sql: string, ...rest: unknown[]): Promise<unknown>;
  _handleQueryResponse(
    statement: { lastID?: unknown; changes: number },
    ...rest: unknown[]
  ): unknown;
}

type Method = (this: object, ...args: unknown[]) => unknown;

/** The transaction of each of Balsa's `Database` objects. */
export const databases = new WeakMap<object, OrmConnection>();
const nestings = new WeakMap<Transaction, Nesting>();
/** The nested transactions of each connection, by the names of their savepoints. */
const savepoints = new WeakMap<object, Map<string, Nesting>>();
/** The connections that a patched copy of Sequelize has used. */
const guarded = new WeakSet<object>();
/** The connections that have looked up a table's types as Sequelize does before each query. */
const inspected = new WeakSet<object>();

/** Whether a copy of Sequelize that is not patched is beginning a transaction on the connection. */
export const isUnguardedSequelize = (connection: object): boolean =>
  typeof Reflect.get(connection, "uuid") === "string" && !guarded.has(connection);

/** Whether a copy of Sequelize that is not patched would round a result. Pass it every read. */
export function wouldRound(connection: object, sql: string, first: Row | undefined): boolean {
  if (guarded.has(connection)) return false;
  if (sql.startsWith("PRAGMA table_info(`")) inspected.add(connection);
  if (!inspected.has(connection)) return false;
  // `sum`, `min`, `max` and `aggregate` name their result after the function.
  const isAggregate = (name: string) =>
    sql.includes(`${name}(`) && sql.includes(`) AS \`${name}\``);
  return Object.keys(first ?? {}).some(
    (name) => typeof first?.[name] === "bigint" && isAggregate(name),
  );
}

const openOf = (transaction?: Transaction | null) => databases.get(transaction?.connection ?? {});

function nestingOf(transaction: Transaction): Nesting {
  const nesting = nestings.get(transaction) ?? new Nesting();
  nestings.set(transaction, nesting);
  return nesting;
}

/** Runs nested callbacks in turn, and attributes unhandled errors to their transactions. */
export function watchCallbacks(prototype: { transaction: Method }): void {
  const { transaction } = prototype;
  const watch = (callback: unknown) => {
    if (typeof callback !== "function") return callback;
    return (given: Transaction) => runAsCallback(openOf(given)?.guard(), () => callback(given));
  };
  prototype.transaction = function (...args) {
    const start = () => transaction.apply(this, args.map(watch)) as Promise<Transaction>;
    const parent: Transaction = Object(args[0]).transaction;
    const isNested = openOf(parent) !== undefined;
    if (args.some((one) => typeof one === "function"))
      return isNested ? nestingOf(parent).current.nest(start) : start();
    if (!isNested) return resumeAsCallback(start(), (begun) => openOf(begun)?.guard());
    // These do not take turns, because `findOrCreate` never ends the one that it begins.
    exposeAwaits();
    return start().then(async (begun) => {
      await nestingOf(begun).resume();
      return begun;
    });
  };
}

export function guardTransactions(prototype: Transaction): void {
  const { begin, commit, forceCleanup, prepareEnvironment } = prototype;
  prototype.begin = function () {
    if (this.connection !== undefined) guarded.add(this.connection);
    return begin.call(this);
  };
  prototype.prepareEnvironment = function (...args) {
    const { parent } = this;
    if (parent?.connection !== undefined && databases.has(parent.connection)) {
      const outer = nestingOf(parent).current;
      const nesting = outer.isStarting ? outer : new Nesting(outer);
      const named = savepoints.get(parent.connection) ?? new Map<string, Nesting>();
      const name = `${this.id}-sp-${named.size + 1}`;
      savepoints.set(parent.connection, named.set(name, nesting));
      nestings.set(this, nesting);
      // Sequelize repeats its names at each depth, and overwrites a parent's with its child's.
      Object.defineProperty(this, "name", { get: () => name, set() {} });
    }
    return prepareEnvironment.apply(this, args);
  };
  prototype.commit = async function () {
    const open = openOf(this);
    if (open === undefined) return commit.call(this);
    if (this.parent) {
      const nesting = nestingOf(this);
      if (this.finished === undefined && hasEnded(this)) {
        nesting.end();
        throw parentEnded("the nested transaction was rolled back");
      }
      if (nesting.isIdle && !hasOpenChild(this))
        return commit.call(this).finally(() => nesting.end());
      // Sequelize does not roll back after a failed commit, so the outermost transaction must.
      const error = nesting.isIdle ? childOpen() : callsPending();
      open.preventCommit(error);
      nesting.end();
      throw error;
    }
    await untilCallsArrive();
    open.expectIdle();
    const { isIdle, refusal } = nestingOf(this);
    if (!isIdle || refusal !== null) open.preventCommit(refusal ?? callsPending());
    else if (hasOpenChild(this)) open.preventCommit(childOpen());
    // Sequelize would run these even if the commit fails.
    const hooks = this._afterCommitHooks.splice(0);
    await commit.call(this);
    for (const hook of hooks) await hook.call(this, this);
  };
  // On SQLite, Sequelize would leave the connection open.
  prototype.forceCleanup = async function () {
    return openOf(this) === undefined ? forceCleanup.call(this) : this.cleanup();
  };
}

/** Whether it or a transaction around it has been rolled back, or the outermost one has ended. */
function hasEnded({ finished, parent }: Transaction): boolean {
  return parent ? finished === "rollback" || hasEnded(parent) : finished !== undefined;
}

/** Ignores the transactions of `findOrCreate`, which it never ends. */
function hasOpenChild({ savepoints: children }: Transaction): boolean {
  return children.some(
    (child) =>
      child.finished === undefined && (child.options.where === undefined || hasOpenChild(child)),
  );
}

function childOpen(): BalsaError {
  return rolledBack("a nested transaction was still open: await its commit() or rollback() first");
}

function parentEnded(outcome: string): BalsaError {
  const message = `${outcome}, because a transaction around it has ended: await each nested transaction`;
  return new BalsaError("TRANSACTION_ABORTED", message);
}

export function watchQueries(prototype: Query): void {
  const { run, _handleQueryResponse: respond } = prototype;
  prototype.run = function (sql, ...rest) {
    const { transaction } = this.options;
    guarded.add(this.connection);
    // Sequelize checks only the statement's own transaction.
    const isOrphan = transaction?.parent && openOf(transaction) && hasEnded(transaction);
    if (isOrphan) return Promise.reject(parentEnded("the statement was not executed"));
    const result = run.call(this, sql, ...rest);
    const named = savepoints.get(transaction?.connection ?? this);
    if (!transaction || named === undefined) return result;
    // Sequelize sends a savepoint's statements through the parent.
    const owner = named.get(/SAVEPOINT `(.+)`;$/.exec(sql)?.[1] ?? "");
    (owner ?? nestingOf(transaction)).note(sql, result);
    return result;
  };
  // Sequelize counts back from the last rowid of a bulk insert, and does so with numbers.
  prototype._handleQueryResponse = function (statement, ...rest) {
    const { lastID, changes } = Object(statement);
    if (typeof lastID !== "bigint" || this.instance || this.options.type !== "INSERT")
      return respond.call(this, statement, ...rest);
    const relative = Object.create(statement, {
      lastID: { value: 0 },
      changes: { value: changes },
    });
    const result = respond.call(this, relative, ...rest) as [unknown, ...unknown[]];
    const toId = (offset: unknown) => exactNumber(lastID + BigInt(offset as number));
    const toRow = (row: object) =>
      Object.fromEntries(Object.entries(row).map(([name, offset]) => [name, toId(offset)]));
    return [Array.isArray(result[0]) ? result[0].map(toRow) : lastID, ...result.slice(1)];
  };
}

/** Sequelize passes the result of `sum`, `min` and `max` through `parseInt` or `parseFloat`. */
export function keepAggregatesExact(prototype: { rawSelect: Method }): void {
  const { rawSelect } = prototype;
  prototype.rawSelect = async function (...args) {
    const sequelize = Reflect.get(this, "sequelize");
    if (sequelize.getDialect() !== "sqlite") return rawSelect.apply(this, args);
    let value: unknown;
    const query = async (...given: unknown[]) => {
      const row = await sequelize.query(...given);
      value = row?.[args[2] as string];
      return row;
    };
    const observed = Object.create(this, {
      sequelize: { value: Object.create(sequelize, { query: { value: query } }) },
    });
    const result = await rawSelect.apply(observed, args);
    return typeof value === "bigint" ? value : result;
  };
}
