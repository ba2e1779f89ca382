/** The text that is stored for a failed attempt. Its first line says why the attempt failed. */

import { inspect } from "node:util";
import { isError } from "../../std/error-message.ts";

const MESSAGE_LENGTH_MAX = 400;
const CAUSE_LENGTH_MAX = 1_200;
/** The errors that wrap the innermost cause share this many characters. */
const WRAPPERS_LENGTH_MAX = 800;
const DEPTH_MAX = 8;

/** Describes the innermost cause of an error, followed by the errors that wrap it. Never throws. */
export function describeFailure(thrown: unknown): string {
  try {
    const [cause, ...wrappers] = chainOf(thrown).reverse();
    const length = Math.floor(WRAPPERS_LENGTH_MAX / wrappers.length);
    const parts = [
      describeCause(cause).slice(0, CAUSE_LENGTH_MAX),
      ...wrappers.map((each) => `Wrapped in ${describeWrapper(each as Error)}`.slice(0, length)),
    ];
    // The round trip through UTF-8 replaces unpaired surrogates.
    return Buffer.from(parts.join("\n")).toString();
  } catch {
    return "the handler threw a value that cannot be inspected";
  }
}

/** Lists an error and its causes, from the outside in. */
function chainOf(thrown: unknown): unknown[] {
  const chain = [thrown];
  for (let last = thrown; isError(last) && chain.length < DEPTH_MAX; ) {
    // A connection to a host with several addresses fails with an AggregateError without a message.
    last = last.cause ?? (last.name === "AggregateError" ? Object(last).errors?.[0] : null) ?? null;
    if (last === null || chain.includes(last)) break;
    chain.push(last);
  }
  return chain;
}

function describeCause(cause: unknown): string {
  if (typeof cause === "string" && cause !== "") return cause;
  if (!isError(cause)) return inspect(cause, { breakLength: Number.POSITIVE_INFINITY });
  const properties = { ...cause };
  const hasProperties = Object.keys(properties).some((name) => name !== "name");
  const details = hasProperties ? [inspect(properties, { depth: 1, maxStringLength: 100 })] : [];
  return [headlineOf(cause), ...framesOf(cause).slice(0, 5), ...details].join("\n");
}

function describeWrapper(error: Error): string {
  return [headlineOf(error), ...framesOf(error)].join("\n");
}

/** Shortens a message in the middle, because some ORMs put the reason after the query. */
function headlineOf({ name, message }: Error): string {
  const line = `${name}: ${message}`.replace(/\s+/g, " ").trim();
  const half = MESSAGE_LENGTH_MAX / 2;
  return line.length > MESSAGE_LENGTH_MAX ? `${line.slice(0, half)} … ${line.slice(-half)}` : line;
}

function framesOf({ stack }: Error): string[] {
  return `${stack}`.match(/^ {4}at .*/gm) ?? [];
}
