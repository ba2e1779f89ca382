/**
 * The recorded results of the service benchmark, and the chart and tables that are generated from
 * them.
 */

import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { chartOf } from "./chart.ts";
import {
  POSTGRES,
  type Recording,
  type Report,
  type TenantResult,
  tableOf,
  tenantTableOf,
} from "./report.ts";

const ROOT = join(import.meta.dirname, "../../..");
const RESULTS = "docs/benchmark.json";
const CHART = "docs/images/benchmark.svg";
const PAGE = "docs/PERFORMANCE.md";

export function readRecording(root = ROOT): Recording {
  return JSON.parse(readFileSync(join(root, RESULTS), "utf8"));
}

function sourceOf({ date, machine, versions }: Recording[keyof Recording]): string {
  return `Recorded on ${date} with ${machine}, and PostgreSQL ${versions[POSTGRES]}.`;
}

/**
 * Returns the contents of each generated file by path. In the page, only the text between the
 * markers is replaced.
 */
export function filesOf(recording: Recording, root = ROOT): Record<string, string> {
  let page = readFileSync(join(root, PAGE), "utf8");
  for (const [condition, report] of Object.entries(recording)) {
    const begin = `<!-- generated from benchmark.json: ${condition} -->`;
    const place = new RegExp(`${begin}.*?(?=<!-- end -->)`, "s");
    if (!place.test(page)) throw new Error(`${PAGE} lacks "${begin}" or its "<!-- end -->"`);
    const isRepeated = condition !== "base" && sourceOf(report) === sourceOf(recording.base);
    const source = isRepeated ? "Same day, same machine." : sourceOf(report);
    const table = "condition" in report ? tableOf(report) : tenantTableOf(report);
    const lines = [begin, "", ...table, "", source, ...report.notes, "", ""];
    page = page.replace(place, () => lines.join("\n"));
  }
  // Each result takes one line.
  const json = JSON.stringify(recording, null, 2).replaceAll(/\{\s+"workload"[^}]*\}/g, (result) =>
    result.replaceAll(/\s+/g, " "),
  );
  return { [RESULTS]: `${json}\n`, [CHART]: chartOf(recording), [PAGE]: page };
}

export function writeRecording(recording: Recording, root = ROOT): void {
  for (const [path, text] of Object.entries(filesOf(recording, root))) {
    writeFileSync(join(root, path), text);
  }
}

/**
 * Replaces the recorded results of the report's condition, and updates the chart and the tables.
 *
 * @throws Error if the report is invalid or incomplete; no file is changed
 */
export function record(report: Report, machine: string, root = ROOT): void {
  const problem = report.versions[POSTGRES] ? report.errors[0] : "PostgreSQL did not run";
  if (problem !== undefined) throw new Error(`the results were not recorded: ${problem}`);
  const recorded = { date: today(), machine, ...report };
  writeRecording({ ...readRecording(root), [report.condition]: recorded }, root);
}

export function recordTenants(results: TenantResult[], machine: string, version: string): void {
  const tenants = { date: today(), machine, versions: { [POSTGRES]: version }, notes: [], results };
  writeRecording({ ...readRecording(), tenants });
}

function today(): string {
  return new Date().toISOString().slice(0, 10);
}
