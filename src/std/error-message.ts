/**
 * Error helpers that work across realms. Under Jest, errors from Node's built-in modules fail
 * `instanceof Error`.
 */

import { types } from "node:util";

export function isError(error: unknown): error is Error {
  return error instanceof Error || types.isNativeError(error);
}

/** Returns the message of any thrown value. */
export function messageOf(error: unknown): string {
  return isError(error) ? error.message : String(error);
}

export function toError(error: unknown): Error {
  return isError(error) ? error : new Error(String(error));
}
