/**
 * Normalizes the ways to pass parameters: `run(1, "a")`, `run([1, "a"])` and `run({ id: 1 })`. The encoder checks their types
 * and sizes.
 */

import { BalsaError } from "../model/errors.ts";
import { tokenize } from "../model/tokenizer.ts";
import type { Args, BindValue } from "../model/value.ts";

/** The arguments of a statement method: positional values, a single array of values, or an object of named values. */
export type Given<N = never> = readonly (BindValue | Args | (N & Named<N>))[];

/** Named parameters typed as an interface. An interface has no index signature, so it is not assignable to `Args`. */
type Named<N> = object & { readonly [name in keyof N]: BindValue };

export function toArgs(given: readonly unknown[]): Args {
  const [first] = given;
  if (given.length === 1 && typeof first === "object" && first !== null) {
    if (Array.isArray(first) || isNamed(first)) return first as Args;
  }
  return given as readonly BindValue[];
}

/** Whether the value is a plain object from any realm (Jest has its own). Dates, blobs and other instances are not. */
function isNamed(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return (
    prototype === Object.prototype ||
    prototype === null ||
    Object.getPrototypeOf(prototype) === null
  );
}

/**
 * Validates the arguments of `exec`.
 *
 * @throws BalsaError INVALID_ARGUMENT if the second argument looks like parameters rather than options
 */
export function refuseParameters(sql: unknown, second: unknown): void {
  if (second === undefined) return;
  const isObject = typeof second === "object" && second !== null && !Array.isArray(second);
  if (isObject && Object.keys(second).every((name) => !hasParameter(String(sql), name))) return;
  const message = "exec does not accept parameters: use prepare(sql).run(…) or the sql`…` template";
  throw new BalsaError("INVALID_ARGUMENT", message);
}

function hasParameter(sql: string, name: string): boolean {
  if (![":", "@", "$"].some((prefix) => sql.includes(prefix + name))) return false;
  return tokenize(sql).some(
    ({ kind, start, end }) => kind === "parameter" && sql.slice(start + 1, end) === name,
  );
}
