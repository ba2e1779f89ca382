/**
 * Makes the transactions of Knex and Sequelize all or nothing. Both decide on their own what to do
 * with a failed COMMIT and with queries that were not awaited, so their loaded copies are patched.
 * So are the methods in which Sequelize would round an integer.
 */

import { guardKnexTransactions, isGuarded } from "../../../client/adapter/knex-transaction.ts";
import { BalsaError } from "../../../model/errors.ts";
import {
  databases,
  guardTransactions,
  keepAggregatesExact,
  type OrmConnection,
  watchCallbacks,
  watchQueries,
} from "./sequelize.ts";

const ORM_FILE = /(?:transaction|sequelize|query-interface|sqlite[\\/]query)\.js$/;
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

function patch(file: string, exports: NodeJS.Module["exports"]): void {
  if (!ORM_FILE.test(file)) return;
  // They are recognized by their methods, because an alias or a fork has another folder name.
  const prototype = exports?.prototype ?? exports?.QueryInterface?.prototype;
  if (!(prototype instanceof Object) || patched.has(prototype)) return;
  const has = (...methods: string[]) => methods.every((name) => Object.hasOwn(prototype, name));
  if (has("query", "rollbackTo", "isCompleted"))
    guardKnexTransactions(prototype, (connection) => databases.has(connection), guardOf);
  else if (has("afterCommit", "prepareEnvironment")) guardTransactions(prototype);
  else if (has("transaction", "getQueryInterface")) watchCallbacks(prototype);
  else if (has("run", "_handleQueryResponse")) watchQueries(prototype);
  else if (has("rawSelect")) keepAggregatesExact(prototype);
  patched.add(prototype);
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
