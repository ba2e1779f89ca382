/** The results of the service benchmark, and their Markdown form. */

import { median } from "../measure.ts";
import {
  COMPARISONS,
  CONDITIONS,
  type Condition,
  WORKLOADS,
  type Workload,
} from "./comparisons.ts";

export const BALSA = "Balsa";
export const POSTGRES = "PostgreSQL";
export const PREVIOUS = "Previous build";

/** The medians of all rounds, and the rate of each round. */
export interface Result {
  readonly workload: Workload;
  readonly callers: number;
  readonly system: string;
  readonly perSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  /** CPU time per operation in the client and all nodes, in microseconds. Only for Balsa. */
  readonly cpuUs?: number;
  readonly rounds: readonly number[];
}

export interface Report {
  readonly condition: Condition;
  /** The version of each system that ran. */
  readonly versions: Record<string, string>;
  readonly notes: string[];
  /** If there are any errors, the results are not valid. */
  readonly errors: string[];
  readonly results: Result[];
}

type Rate = Pick<Result, "workload" | "callers" | "system" | "perSecond" | "cpuUs">;

/** A report in docs/benchmark.json. The chart and the tables need only the rates. */
export interface RecordedReport extends Omit<Report, "results"> {
  readonly date: string;
  readonly machine: string;
  readonly results: readonly Rate[];
}

/** One workload of the benchmark with a database for each customer, in operations per second. */
export interface TenantResult {
  readonly workload: string;
  readonly callers: number;
  readonly balsa: number;
  readonly postgres: number;
}

export interface TenantReport extends Omit<RecordedReport, "condition" | "errors" | "results"> {
  readonly results: readonly TenantResult[];
}

/** The contents of docs/benchmark.json. */
export type Recording = Record<Condition, RecordedReport> & { readonly tenants: TenantReport };

/** Combines the reports of several clusters under one condition. The notes are the first one's. */
export function combine(reports: readonly Report[]): Report {
  const first = reports[0] as Report;
  const keyOf = ({ system, workload, callers }: Result) => `${system} ${workload} ${callers}`;
  const results = first.results.map((result) => {
    const all = reports.flatMap((it) => it.results).filter((it) => keyOf(it) === keyOf(result));
    const rounds = all.flatMap((one) => one.rounds);
    const latency = (name: "p50Ms" | "p99Ms") => median(all.map((one) => one[name]));
    const latencies = { p50Ms: latency("p50Ms"), p99Ms: latency("p99Ms") };
    const cpuTimes = all.flatMap(({ cpuUs }) => cpuUs ?? []);
    const cpu = cpuTimes.length === 0 ? {} : { cpuUs: median(cpuTimes) };
    return { ...result, perSecond: median(rounds), ...latencies, ...cpu, rounds };
  });
  const notes = [...first.notes];
  if (reports.length > 1) notes.unshift(`Medians of ${reports.length} clusters of each system.`);
  return { ...first, notes, errors: reports.flatMap(({ errors }) => errors), results };
}

export function tenantTableOf({ results }: TenantReport): string[] {
  return linesOf(
    results.map(({ workload, callers, balsa, postgres }) => ({
      workload,
      callers: `${callers}`,
      [BALSA]: balsa.toLocaleString("en"),
      [POSTGRES]: postgres.toLocaleString("en"),
      ratio: (balsa / postgres).toFixed(2),
    })),
  );
}

/** Returns the lines of a Markdown table, or none if there are no results. */
export function tableOf({ results }: Report | RecordedReport): string[] {
  const rows = WORKLOADS.flatMap((workload) => {
    const own = results.filter((result) => result.workload === workload);
    return own.length === 0 ? [] : [cellsOf(workload, own)];
  });
  return linesOf(rows);
}

function linesOf(rows: readonly Record<string, string>[]): string[] {
  if (rows.length === 0) return [];
  const header = Object.keys(rows[0] ?? {});
  const line = (cells: readonly string[]) => `| ${cells.join(" | ")} |`;
  return [
    line(header),
    `|${"---|".repeat(header.length)}`,
    ...rows.map((row) => line(Object.values(row))),
  ];
}

export function markdownOf(report: Report): string {
  const { condition, versions, notes, errors } = report;
  const systems = Object.entries(versions).map(([name, version]) => `${name} ${version}`);
  const remarks = [
    `Operations per second; ${systems.join(", ")}.`,
    ...notes,
    ...errors.map((error) => `**Invalid:** ${error}`),
  ];
  return [`### ${CONDITIONS[condition]}`, "", ...tableOf(report), "", ...remarks, ""].join("\n");
}

function cellsOf(workload: Workload, results: readonly Rate[]): Record<string, string> {
  const { title } = COMPARISONS[workload];
  const of = (name: string) => results.filter(({ system }) => system === name);
  const each = (text: (result: Rate, at: number) => string) => of(BALSA).map(text).join(" / ");
  const rates = (name: string) =>
    each((_, at) => of(name)[at]?.perSecond.toLocaleString("en") ?? "");
  const ratios = (name: string) =>
    each(({ perSecond }, at) => (perSecond / (of(name)[at]?.perSecond ?? 0)).toFixed(2));
  const cells: Record<string, string> = {
    workload: title,
    callers: each(({ callers }) => `${callers}`),
    [BALSA]: rates(BALSA),
  };
  if (of(POSTGRES).length > 0) {
    cells[POSTGRES] = rates(POSTGRES);
    cells["ratio"] = ratios(POSTGRES);
  }
  if (of(PREVIOUS).length > 0) {
    cells[PREVIOUS] = rates(PREVIOUS);
    cells["gain"] = ratios(PREVIOUS);
    cells["ratio of `cpuUs`"] = each(({ cpuUs = 0 }, at) => {
      const previousUs = of(PREVIOUS)[at]?.cpuUs;
      return previousUs ? (cpuUs / previousUs).toFixed(2) : "unknown";
    });
  }
  return cells;
}
