/**
 * Validates options against a valibot schema. The client must not import this file, because loading
 * valibot takes 12 ms.
 */

import * as v from "valibot";
import { BalsaError } from "./errors.ts";
import { checkNames } from "./option-names.ts";

export const STRING = v.string("must be a string");
export const BOOLEAN = v.boolean("must be true or false");

/** A schema for an integer in the inclusive range. */
export function integer(min: number, max: number) {
  const range = v.pipe(v.number(), v.integer(), v.minValue(min), v.maxValue(max));
  return withMessage(range, `must be an integer from ${min} to ${max}`);
}

/** A schema for a number in the inclusive range. */
export function number(min: number, max: number) {
  const range = v.pipe(v.number(), v.minValue(min), v.maxValue(max));
  return withMessage(range, `must be a number from ${min} to ${max}`);
}

/** A schema for one of the given strings. */
export function oneOf<T extends string>(choices: readonly T[]) {
  return v.picklist(choices, `must be one of ${choices.join(", ")}`);
}

/**
 * Reports any violation of `schema`, however deeply nested, as a single message about the whole
 * option.
 */
export function withMessage<T>(schema: v.GenericSchema<T>, message: string) {
  return v.custom<T>((value) => v.is(schema, value), message);
}

type Parsed<T extends v.ObjectEntries> = v.InferOutput<v.ObjectSchema<T, undefined>>;

/**
 * Validates options and fills in their defaults.
 *
 * @throws BalsaError INVALID_ARGUMENT, with the name of the first invalid option in `facts.option`
 */
export function parseOptions<T extends v.ObjectEntries>(entries: T, options: object): Parsed<T> {
  const result = v.safeParse(v.object(entries, "is required"), options, { abortEarly: true });
  if (result.success) return result.output;
  const [issue] = result.issues;
  const option = v.getDotPath(issue) ?? "options";
  const isAboutValue = issue.expected !== "never" && issue.input !== undefined;
  const actual = isAboutValue && typeof issue.input !== "object" ? `, not ${issue.received}` : "";
  const message = `option "${option}" ${issue.message}${actual}`;
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option } });
}

/**
 * Like `parseOptions`, but also rejects unknown options and suggests the intended name. `caller`
 * names the function.
 */
export function parseStrictOptions<T extends v.ObjectEntries>(
  caller: string,
  entries: T,
  options: object,
): Parsed<T> {
  checkNames(caller, options, Object.keys(entries));
  return parseOptions(entries, options);
}
