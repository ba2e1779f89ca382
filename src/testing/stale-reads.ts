/** Finds recorded operations that may have missed the effects of earlier ones. */

import type { Database } from "../client/index.ts";
import { performance } from "../std/timers.ts";
import { type Operation, recordingOf } from "./recorded-database.ts";

/** Violations that a message describes. */
const SHOWN_MAX = 5;

/** An operation that had finished before another one began, which did not have to see it. */
interface Violation {
  readonly late: Operation;
  readonly missed: Operation;
}

/**
 * Checks that no recorded operation saw an older state of the database than one that had finished before it began. Give it all
 * clients of one cluster whose operations belong together.
 *
 * It compares log indexes and not results, so it also reports a read that was lucky, because what it missed did not concern it.
 * A write that failed may have taken effect or not, and is never a violation.
 *
 * @throws Error that shows the operations with their times
 * @throws TypeError without a database, or for one that does not come from `record`
 */
export function assertNoStaleReads(...databases: readonly [Database, ...Database[]]): void {
  if (databases.length === 0) {
    throw new TypeError("assertNoStaleReads() needs the databases whose operations it checks");
  }
  const recordings = new Set(
    databases.map((db) => {
      const recording = recordingOf(db);
      if (recording !== undefined) return recording;
      throw new TypeError("assertNoStaleReads() takes databases that record() has returned");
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

export function findViolations(operations: readonly Operation[]): Violation[] {
  const returned = operations.toSorted((a, b) => a.returnedAt - b.returnedAt);
  const violations: Violation[] = [];
  let next = 0;
  /** Of the finished operations, the latest write and the latest of all, by log index. */
  let write: Operation | null = null;
  let any: Operation | null = null;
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
    const [verb, node] = late.kind === "read" ? ["saw", ` on node ${late.node}`] : ["became", ""];
    const beforeMs = (late.invokedAt - missed.returnedAt).toFixed(1);
    const what = missed.kind === "read" ? "had already seen" : "had become";
    return [
      `${timeOf(late.invokedAt)}  ${late.text}`,
      `              ${verb} the state after log entry ${late.index}${node}, but may have missed this:`,
      `${timeOf(missed.invokedAt)}  ${missed.text}`,
      `              ${what} log entry ${missed.index}, and finished ${beforeMs} ms before the other began`,
    ].join("\n");
  });
  const rest = violations.length - shown.length;
  return [
    `stale reads: ${violations.length} of ${count} operations may have missed what had finished before they began`,
    ...shown,
    ...(rest > 0 ? [`… and ${rest} more`] : []),
    'Reads with consistency "stale" or "session" can do this. Use "linearizable", the default, where it matters.',
  ].join("\n\n");
}

/** As in the nodes' logs: HH:MM:SS.mmm, in UTC. */
function timeOf(at: number): string {
  return new Date(performance.timeOrigin + at).toISOString().slice(11, 23);
}
