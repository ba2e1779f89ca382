/** Adds up the statement statistics of all nodes. */

import { createHash } from "node:crypto";
import type { BalsaError } from "../../model/errors.ts";
import { type StatementOrder, sortStatements } from "../../model/statement-columns.ts";
import type { StatementsResponse, StatementTotals } from "../../wire/generated/messages.ts";
import { sumByText } from "../../wire/statement-totals.ts";

/** A statement's totals on all nodes. */
export interface ClusterStatement extends StatementTotals {
  /** A short hash of the text, as `balsa statements --explain` takes it. */
  readonly id: string;
}

/** The statements that the nodes have executed recently. */
export interface ClusterStatements {
  readonly statements: readonly ClusterStatement[];
  /** How long ago the totals begin: at most an hour, and less after a reset or a restart. */
  readonly periodMs: number;
  /** Whether a node has dropped cheap calls to save memory, so that figures may be too low. */
  readonly isIncomplete: boolean;
  /** Members that did not respond, and whose calls are therefore not counted. */
  readonly missing: readonly { readonly node: number; readonly error: BalsaError }[];
}

/** Options for `ClusterAdmin.statements`. */
export interface StatementsOptions {
  /** Counts only this database. The default is the database in the URL, or else all of them. */
  readonly database?: string | undefined;
  /** The figure to sort by, largest first. Default "total". */
  readonly sort?: StatementOrder | undefined;
}

export function sumNodes(
  answers: readonly StatementsResponse[],
  order: StatementOrder,
): Omit<ClusterStatements, "missing"> {
  const sums = sumByText(answers.flatMap(({ statements }) => statements));
  const idOf = (text: string) => createHash("sha256").update(text).digest("hex").slice(0, 6);
  return {
    statements: sortStatements(sums, order).map((row) => ({ id: idOf(row.text), ...row })),
    periodMs: Math.max(0, ...answers.map(({ periodMs }) => periodMs)),
    isIncomplete: answers.some(({ isIncomplete }) => isIncomplete),
  };
}
