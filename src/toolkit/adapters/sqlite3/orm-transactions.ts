/**
 * Makes the transactions of Knex and Sequelize all or nothing. Both decide on their own what to do
 * with a failed COMMIT and with queries that were not awaited, so their loaded copies are patched.
 */

import { guardKnexTransactions, isGuarded } from "../../../client/adapter/knex-transaction.ts";
import { untilCallsArrive } from "../../../client/transaction/open-calls.ts";
import { BalsaError } from "../../../model/errors.ts";

interface SequelizeTransaction {
  readonly connection?: object;
  readonly parent?: object;
  readonly _afterCommitHooks: ((transaction: object) => unknown)[];
  commit(): Promise<void>;
}

/** For each `Database`, a function that prevents its commit if one of its calls is pending. */
const databases = new WeakMap<object, () => void>();
const patched = new WeakSet<object>();

/** Call this when a `Database` is created, by which time the ORM that uses it has been loaded. */
export function guardOrmTransactions(database: object, expectIdle: () => void): void {
  databases.set(database, expectIdle);
  const { cache } = process.getBuiltinModule("module").createRequire(process.execPath);
  for (const file in cache) {
    if (!file.endsWith("transaction.js")) continue;
    // They are recognized by their methods, because an alias or a fork has another folder name.
    const prototype = cache[file]?.exports?.prototype;
    if (!(prototype instanceof Object) || patched.has(prototype)) continue;
    const has = (...methods: string[]) => methods.every((name) => Object.hasOwn(prototype, name));
    if (has("query", "rollbackTo", "isCompleted"))
      guardKnexTransactions(prototype, (connection) => databases.has(connection));
    else if (has("afterCommit", "prepareEnvironment")) guardSequelize(prototype);
    patched.add(prototype);
  }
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
    const expectIdle = this.parent ? undefined : databases.get(this.connection ?? this);
    if (expectIdle === undefined) return commit.call(this);
    await untilCallsArrive();
    expectIdle();
    // Sequelize would run these even if the commit fails.
    const hooks = this._afterCommitHooks.splice(0);
    await commit.call(this);
    for (const hook of hooks) await hook.call(this, this);
  };
}
