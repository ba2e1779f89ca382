/** Finds recorded operations that may have missed the effects of earlier ones. */

import type { Database } from "../client/index.ts";
import { performance } from "../std/timers.ts";
import { type RecordedOperation, recordingOf } from "./recorded-database.ts";

/** Maximum number of violations described in the error message. */
const SHOWN_MAX = 5;

/**
 * An operation (`late`) that may not have seen another one (`missed`) that finished before it
 * began.
 */
interface Violation {
  readonly late: RecordedOperation;
  readonly missed: RecordedOperation;
}

/**
 * Asserts that no recorded operation saw an older database state than an operation that finished
 * before it began. Pass all of the cluster's clients whose operations should be checked against
 * each other.
 *
 * The check compares log indexes rather than results, so it also reports stale reads whose results
 * happened to be unaffected. A failed write may or may not have taken effect, and is never
 * reported.
 *
 * @throws Error listing the offending operations and their times
 * @throws TypeError if no database is given, or if one was not returned by `record`
 * @example
 * const writer = record(cluster.connect());
 * const reader = record(cluster.connect());
 * await writer.sql`INSERT INTO city (name) VALUES ('Faro')`.run();
 * await reader.sql`SELECT * FROM city`.all();
 * assertNoStaleReads(writer, reader);
 */
export function assertNoStaleReads(...databases: readonly [Database, ...Database[]]): void {
  if (databases.length === 0) {
    throw new TypeError("assertNoStaleReads() requires at least one database to check");
  }
  const recordings = new Set(
    databases.map((db) => {
      const recording = recordingOf(db);
      if (recording !== undefined) return recording;
      throw new TypeError("assertNoStaleReads() expects databases returned by record()");
    }),
  );
  const operations = [...recordings].flatMap((recording) => recording.operations);
  if ([...recordings].some(({ isFull }) => isFull)) {
    const text = `there were more than ${operations.length} operations, and the later ones are not recorded`;
    throw new Error(`${text}: check a shorter part of the test, with a new record()`);
  }
  const violations = findViolations(operations);
  if (violations.length > 0) throw new Error(describe(violations, operations.length));
}

export function findViolations(operations: readonly RecordedOperation[]): Violation[] {
  const returned = operations.toSorted((a, b) => a.returnedAt - b.returnedAt);
  const violations: Violation[] = [];
  let next = 0;
  /**
   * The completed write with the highest log index, and the completed operation of any kind with
   * the highest index.
   */
  let write: RecordedOperation | null = null;
  let any: RecordedOperation | null = null;
  for (const late of operations.toSorted((a, b) => a.invokedAt - b.invokedAt)) {
    for (
      let each = returned[next];
      each !== undefined && each.returnedAt < late.invokedAt;
      each = returned[next]
    ) {
      if (each.index > (any?.index ?? 0)) any = each;
      if (each.kind === "write" && each.index > (write?.index ?? 0)) write = each;
      next += 1;
    }
    const missed = [write, any].find((each) => each !== null && each.index > late.index);
    if (missed != null) violations.push({ late, missed });
  }
  return violations;
}

function describe(violations: readonly Violation[], count: number): string {
  const shown = violations.slice(0, SHOWN_MAX).map(({ late, missed }) => {
    const [verb, node] = late.kind === "read" ? ["saw", ` on node ${late.node}`] : ["produced", ""];
    const beforeMs = (late.invokedAt - missed.returnedAt).toFixed(1);
    const what = missed.kind === "read" ? "had already seen" : "had written";
    return [
      `${timeOf(late.invokedAt)}  ${late.text}`,
      `              ${verb} the state after log entry ${late.index}${node}, but may have missed this:`,
      `${timeOf(missed.invokedAt)}  ${missed.text}`,
      `              ${what} log entry ${missed.index}, and finished ${beforeMs} ms before the other began`,
    ].join("\n");
  });
  const rest = violations.length - shown.length;
  return [
    `stale reads: ${violations.length} of ${count} operations may have missed operations that finished before they began`,
    ...shown,
    ...(rest > 0 ? [`… and ${rest} more`] : []),
    'Only "stale" and "session" reads can miss an earlier write. Use "linearizable", the default, where it matters.',
  ].join("\n\n");
}

/** Formats a time as in the nodes' logs: HH:MM:SS.mmm, in UTC. */
function timeOf(at: number): string {
  return new Date(performance.timeOrigin + at).toISOString().slice(11, 23);
}
