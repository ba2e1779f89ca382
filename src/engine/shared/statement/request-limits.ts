/** Checks the size limits of a request. */

import { BalsaError } from "../../../model/errors.ts";
import {
  checkStatementCount,
  checkStatementText,
  type Limits,
  limitExceeded,
  requestTooLarge,
  tooManyParameters,
} from "../../../model/limits.ts";
import type { BoundBatch, BoundStatement } from "../../../wire/statement-codec.ts";
import { sqliteValueBytes } from "../../../wire/value-codec.ts";

/**
 * Limits for applying log entries. The leader has already accepted these entries, so no other node
 * may reject them.
 */
export const UNBOUNDED: Limits = {
  requestBytes: Infinity,
  transactionBytes: Infinity,
  valueBytes: Infinity,
  statementBytes: Infinity,
  statements: Infinity,
  parameters: Infinity,
  resultBytes: Infinity,
  pendingWrites: Infinity,
  pendingReads: Infinity,
  pendingBytes: Infinity,
  memoryBytes: Infinity,
};

/** @throws BalsaError LIMIT_EXCEEDED or INVALID_ARGUMENT. */
export function checkRequest(batch: BoundBatch, batchBytes: number, limits: Limits): void {
  const { statements, script } = batch;
  if (statements.length === 0) {
    throw new BalsaError("INVALID_ARGUMENT", "the batch has no statements");
  }
  if (script && statements.length > 1) {
    throw new BalsaError("INVALID_ARGUMENT", "a script must be a single text");
  }
  if (script && hasArgs(statements[0])) {
    throw new BalsaError(
      "INVALID_ARGUMENT",
      "a script cannot have parameters; use batch() to send statements with parameters",
    );
  }
  if (batchBytes > limits.requestBytes) throw requestTooLarge(batchBytes, limits.requestBytes);
  checkStatementCount(statements.length, limits.statements);
  // A small batch cannot contain a large statement.
  if (batchBytes <= Math.min(limits.statementBytes, limits.valueBytes)) return;
  for (const [index, statement] of statements.entries()) checkStatement(statement, limits, index);
}

/** Checks the number of parameters in a statement. @throws BalsaError LIMIT_EXCEEDED. */
export function checkParameters(count: number, limits: Limits): void {
  if (count > limits.parameters) throw tooManyParameters(count, limits.parameters);
}

/**
 * Checks the size of a statement and its values. `index` is its position in the request.
 * @throws BalsaError LIMIT_EXCEEDED.
 */
export function checkStatement({ sql, args }: BoundStatement, limits: Limits, index = 0): void {
  checkStatementText(sql, limits.statementBytes, index);
  const values = args.kind === "positional" ? args.values : Object.values(args.values);
  for (const value of values) {
    const bytes = sqliteValueBytes(value);
    if (bytes <= limits.valueBytes) continue;
    const advice = "split it over several rows";
    throw limitExceeded("valueBytes", limits.valueBytes, `a value (${bytes} bytes)`, advice, {
      statementIndex: index,
      size: bytes,
    });
  }
}

function hasArgs(statement: BoundStatement | undefined): boolean {
  if (statement === undefined) return false;
  return Object.keys(statement.args.values).length > 0;
}
