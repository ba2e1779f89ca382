/** Normalizes the ways to pass parameters: `run(1, "a")`, `run([1, "a"])` and `run({ id: 1 })`. */

import { BalsaError } from "./errors.ts";
import { tokenize } from "./tokenizer.ts";
import type { Args, BindValue } from "./value.ts";

/**
 * The arguments of a statement method: positional values, a single array of values, or an object of
 * named values.
 */
export type Given<N = never> = readonly (BindValue | Args | (N & Named<N>))[];

/**
 * Named parameters typed as an interface. An interface has no index signature, so it is not
 * assignable to `Args`.
 */
type Named<N> = object & { readonly [name in keyof N]: BindValue };

const MAY_BE_NUMBERED = /[$:@]\d/;
const NUMBERED = /^[$:@]\d+$/;

/**
 * Completes "parameter 1 …". No text format compares correctly with both `datetime()` and ISO 8601,
 * so none is the default.
 */
export const DATE_PROBLEM =
  "is a Date, and SQLite has no type for dates: pass it in the format of its column, such as date.toISOString() or " +
  "date.getTime(). To match datetime() and CURRENT_TIMESTAMP, write datetime(?) and pass date.toISOString()";

/**
 * Values in the order of SQLite's parameter indexes, where even `$2` is a name that gets the next
 * free index.
 */
export class IndexedArgs extends Array<BindValue> {}

export function toArgs(given: readonly unknown[]): Args {
  const [first] = given;
  if (given.length === 1 && typeof first === "object" && first !== null) {
    if (Array.isArray(first) || isNamed(first)) return first as Args;
  }
  return given as readonly BindValue[];
}

/**
 * Whether the value is a plain object from any realm (Jest has its own). Dates, blobs and other
 * instances are not.
 */
function isNamed(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return (
    prototype === Object.prototype ||
    prototype === null ||
    Object.getPrototypeOf(prototype) === null
  );
}

/**
 * Whether a statement may contain a parameter such as `$1`. This is much faster than tokenizing it.
 */
export function mayBeNumbered(sql: string): boolean {
  return MAY_BE_NUMBERED.test(sql);
}

/**
 * Names the values of an array if the parameters are `$1`, `:1` or `@1`, which SQLite would bind in
 * order of appearance. The sender does this, so that a log entry has the same meaning in every
 * version.
 *
 * @throws BalsaError INVALID_ARGUMENT if the numbers do not match the values, or are mixed with
 *   other parameters
 */
export function byNumber(sql: string, args: Args): Args {
  if (!Array.isArray(args) || !mayBeNumbered(sql) || args instanceof IndexedArgs) return args;
  // The node decides whether values are missing, because EXPLAIN needs none.
  if (args.length === 0) return args;
  const parameters = tokenize(sql)
    .filter(({ kind }) => kind === "parameter")
    .map(({ start, end }) => sql.slice(start, end));
  const numbered = parameters.find((parameter) => NUMBERED.test(parameter));
  if (numbered === undefined) return args;
  const named: { [name: string]: BindValue } = {};
  let count = 0;
  for (const parameter of parameters) {
    if (!NUMBERED.test(parameter))
      throw invalid(`the statement mixes ${numbered} with ${parameter}: use one kind of parameter`);
    const name = parameter.slice(1);
    const number = Number(name);
    if (number === 0) throw invalid(`the statement has ${parameter}: number its parameters from 1`);
    named[name] = args[number - 1];
    count = Math.max(count, number);
  }
  if (count !== args.length) throw wrongCount(count, args.length);
  return named;
}

/**
 * Creates the error for too few or too many values.
 * @param given the number of values, or −1 if they are named
 */
export function wrongCount(count: number, given: number): BalsaError {
  const facts = { parameters: String(count), values: String(Math.max(given, 0)) };
  const has = count === 1 ? "1 parameter" : `${count} parameters`;
  const values =
    given < 0 ? "named values were given" : `${given} ${given === 1 ? "was" : "were"} given`;
  const message = `the statement has ${has}, but ${values}`;
  return new BalsaError("INVALID_ARGUMENT", message, { facts });
}

/**
 * @throws BalsaError INVALID_ARGUMENT for a call such as better-sqlite3's `raw(false)`, which would
 *   have the opposite effect
 */
export function refuseOff(isOn: unknown): void {
  if (isOn === undefined || isOn === true) return;
  throw invalid(
    "raw, pluck and safeIntegers return a copy and cannot be turned off: use the original statement",
  );
}

/** @throws BalsaError INVALID_ARGUMENT unless the text of a statement is a string */
export function checkSource(source: unknown): void {
  if (typeof source !== "string")
    throw invalid(`a statement must be a string, not ${typeof source}`);
}

function invalid(message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message);
}
