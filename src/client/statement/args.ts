/** The conversion of parameters for a local SQLite, and the check that `exec` receives none. */

import { types } from "node:util";
import { DATE_PROBLEM } from "../../model/args.ts";
import { BalsaError } from "../../model/errors.ts";
import { tokenize } from "../../model/tokenizer.ts";
import { type Args, type BindValue, Real } from "../../model/value.ts";

/**
 * Validates the arguments of `exec`.
 *
 * @throws BalsaError INVALID_ARGUMENT if the second argument looks like parameters rather than
 *   options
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

/**
 * Converts parameters for better-sqlite3. Whole numbers bind as INTEGER, as in the client; it would
 * bind them as REAL.
 */
export function toBinding(given: BindValue | Args): unknown {
  if (typeof given === "number") return Number.isSafeInteger(given) ? BigInt(given) : given;
  if (typeof given === "boolean") return given ? 1n : 0n;
  if (typeof given !== "object" || given === null || ArrayBuffer.isView(given)) return given;
  if (given instanceof Real) return given.value;
  if (types.isDate(given)) throw new BalsaError("INVALID_ARGUMENT", `a parameter ${DATE_PROBLEM}`);
  if (Array.isArray(given)) return given.map(toBinding);
  return Object.fromEntries(Object.entries(given).map(([name, value]) => [name, toBinding(value)]));
}
