/** The types of statement parameters, and the check that `exec` receives none. */

import { BalsaError } from "../model/errors.ts";
import { tokenize } from "../model/tokenizer.ts";
import type { Args, BindValue } from "../model/value.ts";

/** The arguments of a statement method: positional values, a single array of values, or an object of named values. */
export type Given<N = never> = readonly (BindValue | Args | (N & Named<N>))[];

/** Named parameters typed as an interface. An interface has no index signature, so it is not assignable to `Args`. */
type Named<N> = object & { readonly [name in keyof N]: BindValue };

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
