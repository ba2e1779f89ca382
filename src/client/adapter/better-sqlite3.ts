/**
 * Converts values and errors for the adapters that emulate better-sqlite3. See
 * docs/decisions/clients.md#adapters.
 */

import { throwWithCaller } from "../../model/caller-stack.ts";
import { SqlError } from "../../model/errors.ts";
import { type BindValue, Real } from "../../model/value.ts";
import type { OuterReadGuard } from "../tracking/transaction-scope.ts";

/**
 * Converts a parameter: every number is a REAL, a boolean is the number 0 or 1, and `undefined` is
 * NULL.
 *
 * @throws TypeError for any other value that better-sqlite3 rejects, such as a Date
 */
export function toParameter(value: unknown): BindValue {
  if (typeof value === "number" || typeof value === "boolean") return new Real(Number(value));
  if (value === undefined || value === null) return null;
  if (typeof value === "string" || typeof value === "bigint") return value;
  if (ArrayBuffer.isView(value) || value instanceof Real) return value;
  const type = typeof value === "object" ? (value.constructor?.name ?? "object") : typeof value;
  throw new TypeError(
    `SQLite3 can only bind numbers, strings, bigints, buffers, and null: convert the ${type} first`,
  );
}

/**
 * Converts the parameters of a statement.
 * @param transaction the statement's transaction, which does not commit if a failure is unhandled
 */
export function toParameters(
  values: readonly unknown[],
  transaction: OuterReadGuard | undefined,
): BindValue[] {
  try {
    return values.map(toParameter);
  } catch (error) {
    transaction?.noteFailure();
    throw error;
  }
}

/**
 * Converts a value like `Number`, except that an integer beyond 2^53, given as a bigint or as text,
 * becomes a bigint.
 */
export function exactNumber(value: unknown): number | bigint {
  const number = Number(value);
  if (Number.isSafeInteger(number)) return number;
  if (typeof value === "bigint") return value;
  return typeof value === "string" && /^-?\d+$/.test(value) ? BigInt(value) : number;
}

/** Converts the bigints of a row to numbers, in place, except for those beyond 2^53. */
export function withNumbers<R extends object>(row: R): R {
  const values = row as Record<string, unknown>;
  for (const column in values) {
    const value = values[column];
    if (typeof value === "bigint") values[column] = exactNumber(value);
  }
  return row;
}

/**
 * Rethrows an error with its caller. SQLite errors are named `SqliteError`, so that libraries like
 * Objection recognize them.
 */
export function throwAsSqliteError(error: unknown): never {
  if (error instanceof SqlError) Object.assign(error, { name: "SqliteError" });
  return throwWithCaller(error);
}
