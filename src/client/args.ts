/**
 * Normalizes the forms of parameters: `run(1, "a")`, `run([1, "a"])` and `run({ id: 1 })`. Their types and sizes are
 * checked by the encoder.
 */

import { BalsaError } from "../model/errors.ts";
import { tokenize } from "../model/tokenizer.ts";
import type { Args, BindValue } from "../model/value.ts";

/** One parameter by position, or, alone, all of them as a list or by name. */
export type Given<N = never> = readonly (BindValue | Args | (N & Named<N>))[];

/** Parameters by name whose type is an interface, which has no index signature and so is no `Args`. */
type Named<N> = object & { readonly [name in keyof N]: BindValue };

export function toArgs(given: readonly unknown[]): Args {
  const [first] = given;
  if (given.length === 1 && typeof first === "object" && first !== null) {
    if (Array.isArray(first) || isNamed(first)) return first as Args;
  }
  return given as readonly BindValue[];
}

/** A plain object of any realm, such as a result of `response.json()` in jest. A Date, a blob or another instance is a value. */
function isNamed(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return (
    prototype === Object.prototype ||
    prototype === null ||
    Object.getPrototypeOf(prototype) === null
  );
}

/** For the arguments of `exec`. @throws BalsaError INVALID_ARGUMENT if the second one seems to be parameters, and not options */
export function refuseParameters(sql: unknown, second: unknown): void {
  if (second === undefined) return;
  const isObject = typeof second === "object" && second !== null && !Array.isArray(second);
  if (isObject && Object.keys(second).every((name) => !hasParameter(String(sql), name))) return;
  const message = "exec takes no parameters: use prepare(sql).run(…), or the template sql`…`";
  throw new BalsaError("INVALID_ARGUMENT", message);
}

function hasParameter(sql: string, name: string): boolean {
  if (![":", "@", "$"].some((prefix) => sql.includes(prefix + name))) return false;
  return tokenize(sql).some(
    ({ kind, start, end }) => kind === "parameter" && sql.slice(start + 1, end) === name,
  );
}
