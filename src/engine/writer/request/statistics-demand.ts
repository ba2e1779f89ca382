/**
 * Records the reasons to check one database's planner statistics: `PRAGMA optimize`, and many
 * changed rows. planner-statistics.ts does the check.
 */

import { BalsaError } from "../../../model/errors.ts";
import { type BoundBatch, encodeScript } from "../../../wire/statement-codec.ts";
import type { ClassifiedStatement } from "../../shared/statement/prepared-statement.ts";
import { namesStatistics } from "../../shared/statement/statement-policy.ts";
import type { TransactionProgress } from "./request-outcome.ts";
import { needsKeysOn, type RequestStep } from "./request-steps.ts";

/** The statistics are checked whenever this many rows have changed. */
const CHECK_ROWS = 1_000;
/** A smaller database is not checked after an import or a schema change. */
export const CHECKED_BYTES_MIN = 256 * 1024;

/** Analyzes nothing, but creates the statistics tables, and makes every connection load them. */
export const LOAD_STATISTICS = "ANALYZE main.sqlite_schema";
export const OPTIMIZE = encodeScript("PRAGMA optimize");
/** The batch that the leader sends itself, which obeys the setting `auto_analyze`. */
export const AUTOMATIC_OPTIMIZE = encodeScript("PRAGMA optimize = automatic");

export class StatisticsDemand {
  /** The rows changed since the last check, including by triggers and by the entries of the log. */
  changedRows = 0;
  /** Whether a client's `PRAGMA optimize` is waiting for the end of a write. */
  isRequested = false;

  /**
   * Starts the count at an arbitrary point, so that a database is also checked now and then if it
   * is closed after every few writes.
   */
  opened(appliedIndex: number): void {
    this.changedRows = appliedIndex % CHECK_ROWS;
  }

  schemaChanged(databaseBytes: number): void {
    if (databaseBytes >= CHECKED_BYTES_MIN) this.changedRows = CHECK_ROWS;
  }

  refreshed(isComplete: boolean): void {
    this.changedRows = isComplete ? 0 : CHECK_ROWS;
  }

  /** Returns whether an automatic check is due, and restarts the count if so. */
  takeDue(): boolean {
    if (this.changedRows < CHECK_ROWS) return false;
    this.changedRows = 0;
    return true;
  }

  /** Returns `isRequested`, and resets it. */
  takeRequest(): boolean {
    const { isRequested } = this;
    this.isRequested = false;
    return isRequested;
  }
}

/** As in SQLite, the mask of `PRAGMA optimize` must have bit 2 (analyze) without bit 1 (debug). */
export function optimizeKindOf({ shape }: ClassifiedStatement): "explicit" | "automatic" | null {
  const { pragma } = shape;
  if (pragma?.name !== "optimize" || pragma.schema === "temp") return null;
  if (pragma.value === "automatic") return "automatic";
  return (Number(pragma.value ?? 2) & 3) === 2 ? "explicit" : null;
}

/**
 * Whether a request deletes planner statistics, which a further step must then reload.
 * @throws BalsaError REFUSED if no step can be added to it
 */
export function deletesStatistics(
  { onError }: BoundBatch,
  steps: readonly RequestStep[],
  transaction: TransactionProgress | null,
): boolean {
  const statementIndex = steps.findIndex(isStatisticsDeletion);
  if (statementIndex < 0) return false;
  const isMixed = steps.some(({ keys }) => keys === "off") && steps.some(needsKeysOn);
  if (onError === "stop" && transaction?.kind !== "procedure" && !isMixed) return true;
  const message =
    "planner statistics cannot be deleted in a procedure, in a batch that continues after an error, or in a " +
    "script that writes with foreign keys both off and on: send this statement on its own";
  throw new BalsaError("REFUSED", message, { statementIndex });
}

function isStatisticsDeletion({ classified: { shape } }: RequestStep): boolean {
  return shape.verb === "delete" && !shape.explain && namesStatistics(shape);
}
