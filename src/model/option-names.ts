/** Rejects misspelled options, and suggests the intended name. */

import { BalsaError } from "./errors.ts";

/** @throws BalsaError INVALID_ARGUMENT whose `facts.option` names an unknown option */
export function checkNames(where: string, options: unknown, names: readonly string[]): void {
  if (typeof options !== "object" || options === null || Array.isArray(options)) {
    throw new BalsaError("INVALID_ARGUMENT", `${where}: options must be an object`);
  }
  for (const name of Object.keys(options)) {
    if (names.includes(name)) continue;
    const meant = names.find((known) => isNear(name.toLowerCase(), known.toLowerCase()));
    const hint =
      meant === undefined ? `the options are ${names.join(", ")}` : `did you mean "${meant}"?`;
    throw new BalsaError("INVALID_ARGUMENT", `unknown option "${name}": ${hint}`, {
      facts: { option: name },
    });
  }
}

/** Whether two names differ by a typo, or one is a prefix of the other. */
export function isNear(given: string, known: string): boolean {
  if (given.length >= 4 && (known.startsWith(given) || given.startsWith(known))) return true;
  let from = 0;
  while (from < given.length && given[from] === known[from]) from += 1;
  let back = 0;
  const rest = Math.min(given.length, known.length) - from;
  while (back < rest && given[given.length - 1 - back] === known[known.length - 1 - back]) {
    back += 1;
  }
  return Math.max(given.length, known.length) - from - back <= 2;
}

/**
 * Lets optional members be explicitly undefined under `exactOptionalPropertyTypes`, as environment
 * variables can be.
 */
export type OrUndefined<T> = {
  [name in keyof T]: undefined extends T[name] ? T[name] | undefined : T[name];
};

/** Returns the options whose values are defined. */
export function definedOf<T extends object>(options: OrUndefined<T>): T {
  return Object.fromEntries(
    Object.entries(options).filter(([, value]) => value !== undefined),
  ) as T;
}
