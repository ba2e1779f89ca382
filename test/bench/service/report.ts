/** The results of the service benchmark, and their Markdown form. */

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

export function markdownOf({ condition, versions, notes, errors, results }: Report): string {
  const rows = WORKLOADS.flatMap((workload) => {
    const own = results.filter((result) => result.workload === workload);
    return own.length === 0 ? [] : [cellsOf(workload, own, condition === "base")];
  });
  const header = Object.keys(rows[0] ?? {});
  const line = (cells: readonly string[]) => `| ${cells.join(" | ")} |`;
  const table = [
    line(header),
    `|${"---|".repeat(header.length)}`,
    ...rows.map((row) => line(Object.values(row))),
  ];
  const systems = Object.entries(versions).map(([name, version]) => `${name} ${version}`);
  const remarks = [
    `Operations per second; ${systems.join(", ")}.`,
    ...notes,
    ...errors.map((error) => `**Invalid:** ${error}`),
  ];
  return [
    `### ${CONDITIONS[condition]}`,
    "",
    ...(rows.length > 0 ? table : []),
    "",
    ...remarks,
    "",
  ].join("\n");
}

function cellsOf(
  workload: Workload,
  results: readonly Result[],
  hasTargets: boolean,
): Record<string, string> {
  const { title, targets } = COMPARISONS[workload];
  const of = (name: string) => results.filter(({ system }) => system === name);
  const each = (text: (result: Result, at: number) => string) => of(BALSA).map(text).join(" / ");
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
    if (hasTargets)
      cells["target"] =
        Object.keys(targets).length === 0
          ? ""
          : each(({ callers }) => `${targets[callers] ?? "–"}`);
  }
  if (of(PREVIOUS).length > 0) {
    cells[PREVIOUS] = rates(PREVIOUS);
    cells["gain"] = ratios(PREVIOUS);
  }
  return cells;
}
