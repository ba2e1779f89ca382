/** The columns of the statement statistics, which the command line and the console share. */

/** The name of a column, by which the statements can be sorted. */
export type StatementOrder =
  | "total"
  | "calls"
  | "mean"
  | "max"
  | "rows"
  | "errors"
  | "waited"
  | "blocking"
  | "idle";

type Figures = {
  readonly [Name in
    | "calls"
    | "errors"
    | "rows"
    | `${"total" | "max" | "wait" | "blocking" | "idle"}Ms`]: number;
};

interface StatementColumn {
  readonly meaning: string;
  readonly isTime: boolean;
  figureOf(row: Figures): number;
}

const time = (meaning: string, figureOf: StatementColumn["figureOf"]) => ({
  meaning,
  isTime: true,
  figureOf,
});
const count = (meaning: string, figureOf: StatementColumn["figureOf"]) => ({
  meaning,
  isTime: false,
  figureOf,
});

export const STATEMENT_COLUMNS: { readonly [Name in StatementOrder]: StatementColumn } = {
  total: time("the time of all executions, without waiting", (row) => row.totalMs),
  calls: count("how often the statement was sent", (row) => row.calls),
  mean: time("the mean time of an execution", (row) => row.totalMs / Math.max(1, row.calls)),
  max: time("the longest execution", (row) => row.maxMs),
  rows: count("the rows that it returned or changed", (row) => row.rows),
  errors: count("the calls that failed", (row) => row.errors),
  waited: time("how long its calls waited for locks, queues and other nodes", (row) => row.waitMs),
  blocking: time(
    "how long other writes waited for it, or for its idle transactions",
    (row) => row.blockingMs,
  ),
  idle: time(
    "how long transactions that began with it held locks between statements",
    (row) => row.idleMs,
  ),
};

export const STATEMENT_ORDERS = Object.keys(STATEMENT_COLUMNS) as StatementOrder[];

/** Returns the rows with the largest figure first. */
export function sortStatements<Row extends Figures>(
  rows: readonly Row[],
  order: StatementOrder,
): Row[] {
  const { figureOf } = STATEMENT_COLUMNS[order];
  return rows.toSorted((one, other) => figureOf(other) - figureOf(one));
}

/** Formats a column's figure, such as "0.04 ms", "12.5 s" or "3,000". Zero is a dash. */
export function figureText(row: Figures, order: StatementOrder): string {
  const { isTime, figureOf } = STATEMENT_COLUMNS[order];
  const figure = figureOf(row);
  if (figure === 0) return "-";
  if (!isTime) return figure.toLocaleString("en");
  if (figure >= 999.5) return `${(figure / 1_000).toFixed(figure < 100_000 ? 1 : 0)} s`;
  return `${figure.toFixed(figure < 1 ? 2 : figure < 10 ? 1 : 0)} ms`;
}

/** Shortens a statement to `length`, first by omitting its result columns. */
export function shortStatement(text: string, length: number): string {
  if (text.length <= length) return text;
  const short = text.replace(/\b(select) .{40,}? (from)\b/is, "$1 … $2");
  return short.length <= length ? short : `${short.slice(0, length - 1)}…`;
}

/** Below this share of the period, other writes have not waited long enough to point it out. */
const BLOCKING_SHARE_MIN = 0.001;

/** Returns the statement for which other writes have waited longest, if that is worth showing. */
export function mainBlocker<Row extends Figures>(
  rows: readonly Row[],
  periodMs: number,
): Row | null {
  const [first] = sortStatements(rows, "blocking");
  return first !== undefined && first.blockingMs > periodMs * BLOCKING_SHARE_MIN ? first : null;
}
