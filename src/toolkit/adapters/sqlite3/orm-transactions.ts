/**
 * Makes the transactions of Knex and Sequelize all or nothing. Both decide on their own what to do
 * with a failed COMMIT and with queries that were not awaited, so their loaded copies are patched.
 * So are the methods in which Sequelize would round an integer.
 */

import {
  guardKnexTransactions,
  isGuarded,
  watchKnexClient,
} from "../../../client/adapter/knex-transaction.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { Row } from "../../../model/value.ts";
import {
  databases,
  guardTransactions,
  isUnguardedSequelize,
  keepAggregatesExact,
  type OrmConnection,
  watchCallbacks,
  watchQueries,
  wouldRound,
} from "./sequelize.ts";

const ORM_FILE =
  /(?:transaction|sequelize|query-interface|sqlite[\\/]query|sqlite3[\\/]index)\.js$/;
const GUARD_ADVICE =
  "with Sequelize 6, call sqlite3.guardSequelize(sequelize) first, or keep sequelize out of the bundle";
const patched = new WeakSet<object>();
const guardOf = (database: object) => databases.get(database)?.guard();

/** Call this when a `Database` is created, by which time the ORM that uses it has been loaded. */
export function guardOrmTransactions(database: object, transaction: OrmConnection): void {
  databases.set(database, transaction);
  patchOrms();
}

/**
 * Patches the ORMs that are loaded, now or later. Call this early, because Sequelize creates its
 * first `Database` inside a patched method.
 */
export function patchOrms(): void {
  const Module = process.getBuiltinModule("module");
  const { cache } = Module.createRequire(process.execPath);
  for (const file in cache) if (cache[file]?.loaded) patch(file, cache[file].exports);
  const modules = Module.prototype as NodeJS.Module & { load(file: string): void };
  if (patched.has(modules)) return;
  patched.add(modules);
  const { load } = modules;
  modules.load = function (file) {
    load.call(this, file);
    patch(file, this.exports);
  };
}

/**
 * Lets a copy of Sequelize 6 run transactions and aggregate large integers if Node has not loaded
 * it itself, as in a bundle or under jest. Call it before the first query. Other copies do not
 * need it.
 *
 * @param sequelize an instance of `Sequelize`
 * @throws BalsaError INVALID_ARGUMENT for anything else
 * @example
 * function setUp(sequelize: object) {
 *   useCluster("app.db", "balsa://127.0.0.1:4001");
 *   guardSequelize(sequelize);
 * }
 */
export function guardSequelize(sequelize: object): void {
  const { Sequelize, dialect } = Object(sequelize);
  const classes = [Sequelize, Sequelize?.Transaction, Sequelize?.QueryInterface, dialect?.Query];
  if (classes.some((one) => typeof one !== "function"))
    throw new BalsaError("INVALID_ARGUMENT", "guardSequelize expects an instance of Sequelize 6");
  for (const one of classes) patchClass(one);
}

function patch(file: string, exports: NodeJS.Module["exports"]): void {
  if (ORM_FILE.test(file)) patchClass(exports?.prototype ? exports : exports?.QueryInterface);
}

/** Recognizes a class by its methods, because an alias or a fork has another folder name. */
function patchClass(exported: NodeJS.Module["exports"]): void {
  const prototype = exported?.prototype;
  if (!(prototype instanceof Object) || patched.has(prototype)) return;
  const has = (...methods: string[]) => methods.every((name) => Object.hasOwn(prototype, name));
  if (has("query", "rollbackTo", "isCompleted"))
    guardKnexTransactions(prototype, (connection) => databases.has(connection), guardOf);
  else if (has("transaction", "acquireRawConnection")) watchKnexClient(prototype);
  else if (has("afterCommit", "prepareEnvironment")) guardTransactions(prototype);
  else if (has("transaction", "getQueryInterface")) watchCallbacks(prototype);
  else if (has("run", "_handleQueryResponse")) watchQueries(prototype);
  else if (has("rawSelect")) keepAggregatesExact(prototype);
  patched.add(prototype);
}

/**
 * Call this with the result of each read.
 * @throws BalsaError REFUSED if a copy of Sequelize that is not patched would round it
 */
export function refuseRounding(database: object, sql: string, rows: readonly Row[]): void {
  if (!wouldRound(database, sql, rows[0])) return;
  const message = `this copy of Sequelize would round an integer beyond 2^53: ${GUARD_ADVICE}`;
  throw new BalsaError("REFUSED", message);
}

/**
 * Call this before BEGIN.
 * @throws BalsaError REFUSED if it comes from a copy of Knex or Sequelize that is not patched
 */
export function refuseUnguardedOrm(database: object): void {
  if (isUnguardedSequelize(database)) {
    const message = `this copy of Sequelize could commit part of a transaction: ${GUARD_ADVICE}`;
    throw new BalsaError("REFUSED", message);
  }
  if (Reflect.get(database, "__knexTxId") === undefined || isGuarded(database)) return;
  const message =
    "this copy of Knex would report a lost transaction as committed: " +
    "use balsa/knex, or keep knex out of the bundle";
  throw new BalsaError("REFUSED", message);
}
