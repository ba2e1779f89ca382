/**
 * Removes the parts of a batch that have no effect on it before it is logged: unknown or repeated
 * fields, unused parameters, and statements that failed. Most batches are logged as they arrived.
 */

import {
  type BoundBatch,
  type BoundStatement,
  encodeBoundBatch,
} from "../../../wire/statement-codec.ts";
import { sqliteValueBytes } from "../../../wire/value-codec.ts";
import { isWithoutEffect } from "../../shared/statement/statement-rules.ts";
import { NO_ARGS, type RequestStep } from "./request-steps.ts";

export interface ExecutedBatch {
  readonly batch: BoundBatch;
  /** The step of each statement, or null if it failed. A script has other steps. */
  readonly steps: readonly (RequestStep | null)[];
}

/** A batch may exceed the size of its content by this much, so small ones are never examined. */
export const SLACK_BYTES = 256;
/** An upper bound on the tags and lengths of a statement, name or value, or on a whole number. */
const FRAMING_BYTES = 13;
const FAILED: BoundStatement = { sql: "", args: NO_ARGS };

/** Returns the encoded balsa.v1.Batch to log. */
export function loggedBatch(encoded: Uint8Array, executed: ExecutedBatch | undefined): Uint8Array {
  if (executed === undefined || encoded.length <= SLACK_BYTES) return encoded;
  const { batch, steps } = executed;
  const statements = batch.script
    ? batch.statements
    : batch.statements.map(({ sql }, at) => usedPart(sql, steps[at] ?? null));
  return isPadded(encoded, statements) ? encodeBoundBatch({ ...batch, statements }) : encoded;
}

/** Whether an encoded balsa.v1.Batch is larger than these statements need. */
export function isPadded(encoded: Uint8Array, statements: readonly BoundStatement[]): boolean {
  let bytes = SLACK_BYTES;
  for (const { sql, args } of statements) {
    bytes += FRAMING_BYTES + Buffer.byteLength(sql);
    const values =
      args.kind === "named"
        ? [...Object.keys(args.values), ...Object.values(args.values)]
        : args.values;
    for (const value of values) bytes += FRAMING_BYTES + sqliteValueBytes(value);
  }
  return encoded.length > bytes;
}

function usedPart(sql: string, step: RequestStep | null): BoundStatement {
  if (step === null) return FAILED;
  const { classified, args } = step;
  if (isWithoutEffect(classified)) return { sql, args: NO_ARGS };
  const { names, unused } = classified.shape.parameters;
  if (args.kind === "named") {
    const used = names.map((name) => [name, args.values[name ?? ""] ?? null] as const);
    return { sql, args: { kind: "named", values: Object.fromEntries(used) } };
  }
  if (unused.size === 0) return { sql, args };
  const values = args.values.map((value, at) => (unused.has(at) ? null : value));
  return { sql, args: { kind: "positional", values } };
}
