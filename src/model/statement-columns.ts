/** The columns of the statement statistics, which the command line and the console share. */

import { formatBytes } from "../std/format-bytes.ts";
import type { StatementSample } from "./statement-sample.ts";

/** The name of a column, by which the statements can be sorted. */
export type StatementOrder =
  | "total"
  | "calls"
  | "mean"
  | "max"
  | "rows"
  | "bytes"
  | "errors"
  | "waited"
  | "blocking"
  | "idle";

type Figures = Omit<StatementSample, "text"> & {
  readonly [Name in "waitMs" | "blockingMs" | "idleMs"]: number;
};

type StatementColumn = readonly [
  format: (figure: number) => string,
  figureOf: (row: Figures) => number,
  meaning: string,
];

const count = (figure: number) => figure.toLocaleString("en");

function time(ms: number): string {
  if (ms >= 999.5) return `${(ms / 1_000).toFixed(ms < 100_000 ? 1 : 0)} s`;
  return `${ms.toFixed(ms < 1 ? 2 : ms < 10 ? 1 : 0)} ms`;
}

const COLUMNS: { readonly [Name in StatementOrder]: StatementColumn } = {
  total: [time, (row) => row.totalMs, "the time of all executions, without waiting"],
  calls: [count, (row) => row.calls, "how often the statement was sent"],
  mean: [time, (row) => row.totalMs / Math.max(1, row.calls), "the mean time of an execution"],
  max: [time, (row) => row.maxMs, "the longest execution"],
  rows: [count, (row) => row.rows, "the rows that it returned or changed"],
  bytes: [formatBytes, (row) => row.bytes, "the size of all its results"],
  errors: [count, (row) => row.errors, "the calls that failed"],
  waited: [time, (row) => row.waitMs, "its total wait for locks, queues and other nodes"],
  blocking: [
    time,
    (row) => row.blockingMs,
    "the part of total and idle in which another write waited",
  ],
  idle: [
    time,
    (row) => row.idleMs,
    "how long the transactions that it began held locks while idle",
  ],
};

export function meaningOf(column: StatementOrder): string {
  return COLUMNS[column][2];
}

export const STATEMENT_ORDERS = Object.keys(COLUMNS) as StatementOrder[];

/** Returns the rows with the largest figure first. */
export function sortStatements<Row extends Figures>(
  rows: readonly Row[],
  order: StatementOrder,
): Row[] {
  const [, figureOf] = COLUMNS[order];
  return rows.toSorted((one, other) => figureOf(other) - figureOf(one));
}

/** Formats a column's figure, such as "0.04 ms", "12.5 s" or "3,000". Zero is a dash. */
export function figureText(row: Figures, order: StatementOrder): string {
  const [format, figureOf] = COLUMNS[order];
  const figure = figureOf(row);
  return figure === 0 ? "-" : format(figure);
}

/** Shortens a statement to `length`, by omitting its result columns, and then its middle. */
export function shortStatement(text: string, length: number): string {
  if (text.length <= length) return text;
  const short = text.replace(/^(select) .{40,}? (from)\b/is, "$1 … $2");
  if (short.length <= length) return short;
  const tail = Math.floor(length / 2);
  return `${short.slice(0, length - tail - 3)} … ${short.slice(-tail)}`;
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
