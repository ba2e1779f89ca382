/**
 * Makes the transactions of Knex and Sequelize all or nothing. Both decide on their own what to do
 * with a failed COMMIT and with queries that were not awaited, so their loaded copies are patched.
 * So is the method in which Sequelize would round an aggregate.
 */

import { runAsCallback } from "../../../client/adapter/callback-context.ts";
import { guardKnexTransactions, isGuarded } from "../../../client/adapter/knex-transaction.ts";
import type { OuterReadGuard } from "../../../client/tracking/transaction-scope.ts";
import { untilCallsArrive } from "../../../client/transaction/open-calls.ts";
import { BalsaError } from "../../../model/errors.ts";

interface SequelizeTransaction {
  readonly connection?: object;
  readonly parent?: object;
  readonly _afterCommitHooks: ((transaction: object) => unknown)[];
  commit(): Promise<void>;
}

/** The open transaction of a `Database`. */
interface OpenTransaction {
  /** Prevents the commit if a call is pending. */
  expectIdle(): void;
  guard(): OuterReadGuard | undefined;
}

type Method = (this: object, ...args: unknown[]) => unknown;

const ORM_FILE = /(?:transaction|sequelize|query-interface)\.js$/;
const databases = new WeakMap<object, OpenTransaction>();
const patched = new WeakSet<object>();
const guardOf = (database: object) => databases.get(database)?.guard();

/** Call this when a `Database` is created, by which time the ORM that uses it has been loaded. */
export function guardOrmTransactions(database: object, transaction: OpenTransaction): void {
  databases.set(database, transaction);
  patchLoadedOrms();
}

/** Call this early too, because Sequelize creates its first `Database` inside a patched method. */
export function patchLoadedOrms(): void {
  const { cache } = process.getBuiltinModule("module").createRequire(process.execPath);
  for (const file in cache) {
    if (!ORM_FILE.test(file) || !cache[file]?.loaded) continue;
    // They are recognized by their methods, because an alias or a fork has another folder name.
    const { exports } = cache[file];
    const prototype = exports?.prototype ?? exports?.QueryInterface?.prototype;
    if (!(prototype instanceof Object) || patched.has(prototype)) continue;
    const has = (...methods: string[]) => methods.every((name) => Object.hasOwn(prototype, name));
    if (has("query", "rollbackTo", "isCompleted"))
      guardKnexTransactions(prototype, (connection) => databases.has(connection), guardOf);
    else if (has("afterCommit", "prepareEnvironment")) guardSequelize(prototype);
    else if (has("transaction", "getQueryInterface")) watchCallbacks(prototype);
    else if (has("rawSelect")) keepAggregatesExact(prototype);
    patched.add(prototype);
  }
}

/** Makes an unhandled error count against the Sequelize transaction whose callback caused it. */
function watchCallbacks(prototype: { transaction: Method }): void {
  const { transaction } = prototype;
  const watch = (callback: unknown) => {
    if (typeof callback !== "function") return callback;
    return (given: SequelizeTransaction) =>
      runAsCallback(guardOf(given.connection ?? given), () => callback(given));
  };
  prototype.transaction = function (...args) {
    return transaction.apply(this, args.map(watch));
  };
}

/** Sequelize passes the result of `sum`, `min` and `max` through `parseInt` or `parseFloat`. */
function keepAggregatesExact(prototype: { rawSelect: Method }): void {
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

/**
 * Call this before BEGIN.
 * @throws BalsaError REFUSED if it comes from a copy of Knex that could not be patched
 */
export function refuseUnguardedKnex(database: object): void {
  if (Reflect.get(database, "__knexTxId") === undefined || isGuarded(database)) return;
  const message =
    "this copy of Knex would report a lost transaction as committed: " +
    "use balsa/knex, or keep knex out of the bundle";
  throw new BalsaError("REFUSED", message);
}

function guardSequelize(prototype: SequelizeTransaction): void {
  const { commit } = prototype;
  prototype.commit = async function () {
    const open = this.parent ? undefined : databases.get(this.connection ?? this);
    if (open === undefined) return commit.call(this);
    await untilCallsArrive();
    open.expectIdle();
    // Sequelize would run these even if the commit fails.
    const hooks = this._afterCommitHooks.splice(0);
    await commit.call(this);
    for (const hook of hooks) await hook.call(this, this);
  };
}
