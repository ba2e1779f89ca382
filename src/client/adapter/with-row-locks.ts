/**
 * Runs the transaction of an ORM or query builder with row locks, and reruns it after an abort.
 *
 * The async context passes the options to the transaction's BEGIN. The decision to retry is made in
 * run-transaction.ts, from the transaction's actual outcome, because the tool or the callback may
 * wrap, replace or swallow errors.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { BalsaError } from "../../model/errors.ts";
import { checkNames } from "../../model/option-names.ts";
import {
  type Attempts,
  attemptOf,
  checkTransactionOptions,
  type TransactionOptions,
} from "../options/options.ts";

const OPTION_NAMES = ["retries", "deadlineMs", "signal", "idleMs", "totalMs"] as const;

/** Options for `withRowLocks`, with the same meanings and defaults as for `db.transaction`. */
export type RowLockOptions = Pick<TransactionOptions, (typeof OPTION_NAMES)[number]>;

/** The object that a Prisma, Kysely, TypeORM or Knex client passes to its transaction callbacks. */
export type TransactionOf<Orm> = Orm extends { $transaction(run: (tx: infer Tx) => never): unknown }
  ? Tx
  : Orm extends { transaction(): { execute(run: (tx: infer Tx) => never): unknown } }
    ? Tx
    : Orm extends { readonly manager: infer Tx }
      ? Tx
      : Orm extends { transaction(run: (tx: infer Tx) => never): unknown }
        ? Tx
        : never;

/** The options for the next BEGIN, or null once a transaction has taken them. */
interface Offer {
  options: TransactionOptions | null;
}

const offers = new AsyncLocalStorage<Offer>();

/**
 * Runs a Kysely, Knex, Prisma or TypeORM transaction with `locking: "rows"`, and returns the
 * callback's result.
 *
 * After a deadlock or another abort, the callback runs again up to `retries` times, so it must have
 * no effects outside `tx`. A transaction that committed, or may have committed, is never rerun.
 *
 * @param orm a Kysely or Knex instance, a Prisma client or a TypeORM data source that uses Balsa's
 *   adapter
 * @param options for Prisma, `totalMs` also sets the transaction's `timeout`
 * @throws the same errors as the tool's own transactions
 * @throws BalsaError INVALID_ARGUMENT, without running the callback, if an option is invalid, or if
 *   `orm` does not use Balsa's adapter or is itself a transaction
 * @example
 * import { Kysely } from "kysely";
 *
 * const kysely = new Kysely<{ city: City }>({ dialect: new BalsaDialect({ database: db }) });
 * await withRowLocks(
 *   kysely,
 *   async (trx) => {
 *     const city = await trx
 *       .selectFrom("city")
 *       .selectAll()
 *       .where("id", "=", id)
 *       .executeTakeFirstOrThrow();
 *     await trx
 *       .updateTable("city")
 *       .set({ population: city.population + 1 })
 *       .where("id", "=", id)
 *       .execute();
 *   },
 *   { retries: 10 },
 * );
 */
export async function withRowLocks<
  Orm extends { readonly transaction: unknown } | { readonly $transaction: unknown },
  T,
>(
  orm: Orm,
  run: (tx: TransactionOf<Orm>) => PromiseLike<T>,
  options: RowLockOptions = {},
): Promise<T> {
  checkNames("withRowLocks", options, OPTION_NAMES);
  checkTransactionOptions(options);
  if (typeof run !== "function") throw misused();
  const attempts: Attempts = { retried: 0, conflicts: 0, mayRetry: true };
  for (;;) {
    const { retried } = attempts;
    const offer: Offer = { options: { ...options, locking: "rows", ...attemptOf(attempts) } };
    const callback = (tx: unknown): Promise<T> => {
      if (offer.options !== null) throw misused();
      return Promise.resolve(run(tx as TransactionOf<Orm>));
    };
    try {
      const result = await offers.run(offer, transact, orm, callback, options);
      if (attempts.retried === retried) return result as T;
    } catch (error) {
      if (attempts.retried === retried) throw error;
    } finally {
      offer.options = null;
    }
  }
}

/**
 * Returns the options for a BEGIN that `withRowLocks` has requested, or null for any other BEGIN.
 * They are returned only once, before the callback runs, so they cannot reach other work that
 * inherits the async context.
 */
export function takeRowLockOptions(): TransactionOptions | null {
  const offer = offers.getStore();
  if (offer === undefined) return null;
  const { options } = offer;
  offer.options = null;
  return options;
}

/** Calls the tool's own transaction method. */
function transact(orm: unknown, callback: unknown, { totalMs }: RowLockOptions): unknown {
  const tool = Object(orm);
  // Check for Prisma first, because its client has a `transaction` property if a model has that
  // name.
  if (typeof tool.$transaction === "function") {
    return tool.$transaction(callback, { timeout: totalMs });
  }
  if (typeof tool.transaction !== "function") throw misused();
  const started = tool.transaction(callback);
  // Kysely ignores the argument and returns a builder.
  return typeof started?.execute === "function" ? started.execute(callback) : started;
}

function misused(): BalsaError {
  const message =
    "withRowLocks(orm, callback) expects a Kysely, Knex, Prisma or TypeORM client that uses Balsa's adapter and is not in a " +
    'transaction. With db.transaction or Drizzle, pass { locking: "rows", retries } instead';
  return new BalsaError("INVALID_ARGUMENT", message);
}
