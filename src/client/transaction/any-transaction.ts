/**
 * Finds the Balsa transaction behind an ORM's transaction.
 *
 * ORMs hide their connections, but all of them can execute SQL. So a unique statement is sent
 * through the ORM, and the transaction that receives it runs a function in its place. Anywhere
 * else, the statement is a harmless query.
 */

import { randomUUID } from "node:crypto";
import { BalsaError } from "../../model/errors.ts";
import { Transaction } from "./transaction.ts";

/**
 * A transaction of Balsa, or of Drizzle, Kysely, Knex, Prisma, TypeORM or Sequelize on one of
 * Balsa's adapters.
 * For another library on these adapters, pass a function that executes the given SQL in its
 * transaction.
 */
export type AnyTransaction =
  | Transaction
  | Record<"run" | "rollback", unknown>
  | Record<"executeQuery" | "isTransaction", unknown>
  | Record<"raw" | "isCompleted", unknown>
  | Record<"$executeRawUnsafe", unknown>
  | Record<"query" | "release", unknown>
  | Record<"afterCommit", unknown>
  | ((sql: string) => PromiseLike<unknown>);

/** The methods with which Prisma, Knex, Drizzle and TypeORM execute a string. */
const RAW_METHODS = ["$executeRawUnsafe", "raw", "run", "query"];

/**
 * Calls `use` with the underlying transaction.
 * @throws BalsaError INVALID_ARGUMENT if there is none, or the errors of `use`
 */
export async function withTransaction<T>(
  tx: AnyTransaction,
  use: (tx: Transaction) => Promise<T>,
): Promise<T> {
  if (isOwn(tx)) return await use(tx);
  const sql = `SELECT 'balsa transaction ${randomUUID()}'`;
  let result = null as Promise<T> | null;
  Transaction.substitutes.set(sql, (found) => (result = use(found)));
  try {
    await execute(tx, sql);
  } catch (error) {
    // Prefer the original error to the ORM's wrapper.
    await result;
    throw error;
  } finally {
    Transaction.substitutes.delete(sql);
  }
  if (result !== null) return await result;
  const message =
    '"tx" must be an open transaction: pass the argument of the callback of db.transaction, ' +
    "or of an ORM's transaction on one of Balsa's adapters";
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "tx" } });
}

function isOwn(tx: AnyTransaction): tx is Transaction {
  return typeof Object(tx).batch === "function" && "served" in tx;
}

/** Executes SQL through an ORM. It does nothing if the object is unknown. */
function execute(tx: AnyTransaction, sql: string): unknown {
  const orm = Object(tx);
  const method = RAW_METHODS.find((name) => typeof orm[name] === "function");
  if (method !== undefined) return orm[method](sql);
  if (typeof tx === "function") return tx(sql);
  if (orm.sequelize !== undefined) return orm.sequelize.query(sql, { transaction: tx });
  // This is Kysely's `CompiledQuery.raw`.
  const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
  return orm.executeQuery?.({ sql, parameters: [], query, queryId: { queryId: sql } });
}
