/** Runs many seeds with one worker process per core, and aggregates their reports. */

import { runSeeds } from "../support/runner/seed-workers.ts";
import { COVERED, Coverage } from "./coverage.ts";
import type { SimReport } from "./run.ts";

/** In a run of at least this many seeds, every counted event must occur. */
const COVERING_SEEDS = 1_000;

class Totals {
  passed = 0;
  failed = 0;
  virtualMs = 0;
  acknowledged = 0;
  reads = 0;
  readonly coverage = new Coverage();

  add(report: SimReport): void {
    if (report.ok) this.passed += 1;
    else this.failed += 1;
    this.virtualMs += report.virtualMs;
    this.acknowledged += report.acknowledged;
    this.reads += report.reads;
    this.coverage.merge(report.coverage);
  }
}

/**
 * Calls `show` for each failed seed, and returns the exit code.
 * @param hasAllEngines whether the seeds choose their engines. No single engine has all counted
 *   events.
 */
export async function runMany(
  from: number,
  count: number,
  hasAllEngines: boolean,
  show: (report: SimReport) => void,
): Promise<number> {
  const startedAt = Date.now();
  const totals = new Totals();
  const onReport = (report: SimReport) => {
    totals.add(report);
    if (!report.ok) show(report);
    const done = totals.passed + totals.failed;
    if (done % 100 === 0) console.log(`${done} of ${count} seeds, ${totals.failed} failed`);
  };
  const missing = await runSeeds({ from, count, onReport });
  const demanded = hasAllEngines && count >= COVERING_SEEDS ? COVERED : [];
  const unseen = demanded.filter((name) => totals.coverage.of(name) === 0);
  describe(totals, count, (Date.now() - startedAt) / 1_000);
  if (unseen.length > 0) console.log(`never happened: ${unseen.join(", ")}`);
  console.log(`${totals.passed} passed, ${totals.failed + missing + unseen.length} failed`);
  return totals.failed + missing + unseen.length === 0 ? 0 : 1;
}

function describe(totals: Totals, count: number, seconds: number): void {
  const hours = totals.virtualMs / 3_600_000;
  const counts = COVERED.map((name) => `${name} ${totals.coverage.of(name)}`);
  console.log(
    `${count} seeds in ${seconds.toFixed(1)} s (${(count / seconds).toFixed(1)} a second, ` +
      `${((hours * 60) / seconds).toFixed(1)} simulated hours a minute): ` +
      `${totals.acknowledged} writes acknowledged, ${totals.reads} reads`,
  );
  console.log(counts.join(" · "));
}
