/** Normalizes the ways to pass parameters: `run(1, "a")`, `run([1, "a"])` and `run({ id: 1 })`. */

import type { Args, BindValue } from "./value.ts";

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
