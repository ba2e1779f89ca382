/** Errors of any realm: in jest, those of Node's own modules are no instances of the test's `Error`. */

import { types } from "node:util";

export function isError(error: unknown): error is Error {
  return error instanceof Error || types.isNativeError(error);
}

/** Returns the message of anything that was thrown. */
export function messageOf(error: unknown): string {
  return isError(error) ? error.message : String(error);
}

export function toError(error: unknown): Error {
  return isError(error) ? error : new Error(String(error));
}
