/**
 * Adds the caller to the stack of an error that was created elsewhere, such as in a timer or when a
 * response arrived.
 *
 * In a rejection handler, V8 lists the async functions that await the promise. That costs nothing
 * until a call fails, but works only while each promise in the chain has a single handler.
 * `Statement` avoids the extra promise with `answerOf`.
 */

import { BalsaError, SqlError } from "./errors.ts";

/** Makes the promises returned by a class's methods reject with `addCaller` applied. */
export function traceCallers({ prototype }: { readonly prototype: object }): void {
  for (const name of Reflect.ownKeys(prototype)) {
    const method: unknown = Object.getOwnPropertyDescriptor(prototype, name)?.value;
    if (name === "constructor" || typeof method !== "function") continue;
    function traced(this: unknown, ...args: unknown[]): unknown {
      const result: unknown = Reflect.apply(method as () => unknown, this, args);
      return result instanceof Promise ? result.catch(throwWithCaller) : result;
    }
    Reflect.set(prototype, name, traced);
  }
}

/** A rejection handler that rethrows the error after `addCaller`. */
export function throwWithCaller(error: unknown): never {
  addCaller(error, currentFrames(throwWithCaller));
  throw error;
}

/** Returns the lines of the current stack, starting with the caller of `below`. */
export function currentFrames(below: (...args: never) => unknown = currentFrames): string[] {
  const holder: { stack?: unknown } = {};
  Error.captureStackTrace(holder, below);
  return typeof holder.stack === "string" ? holder.stack.split("\n").slice(1) : [];
}

/** Appends the frames that the stack lacks. The application's own errors are left alone. */
export function addCaller(error: unknown, frames: readonly string[]): void {
  if (!(error instanceof BalsaError || error instanceof SqlError)) return;
  const { stack } = error;
  if (typeof stack !== "string") return;
  error.stack = [stack, ...frames.filter((frame) => !stack.includes(frame))].join("\n");
}
