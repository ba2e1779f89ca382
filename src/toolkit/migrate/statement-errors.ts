/** The errors of a migration's statements, which a run and a dry run report alike. */

import { BalsaError, SqlError } from "../../model/errors.ts";
import { HEAD_TOKENS, placedStatements } from "../../model/tokenizer.ts";
import type { Migration } from "./migration-files.ts";

type StatementError = SqlError | BalsaError;

/** Whether the error was caused by a statement rather than by the cluster. */
export function isStatementError(error: unknown): error is StatementError {
  if (error instanceof SqlError) return true;
  return error instanceof BalsaError && ["REFUSED", "LIMIT_EXCEEDED"].includes(error.code);
}

/**
 * Adds the statement's file and line to an error. `first` is the index of the migration's first
 * statement in the script.
 */
export function withLocation(
  error: StatementError,
  { path, sql }: Migration,
  first: number,
): StatementError {
  const statementIndex = error.statementIndex - first;
  const start = [...placedStatements(sql, HEAD_TOKENS)][statementIndex]?.start;
  const line = start === undefined ? "" : `:${sql.slice(0, start).split("\n").length}`;
  const message = `${path}${line}: ${error.message}`;
  if (error instanceof SqlError) return new SqlError(error.code, message, statementIndex);
  return new BalsaError(error.code, message, { facts: error.facts, statementIndex });
}
