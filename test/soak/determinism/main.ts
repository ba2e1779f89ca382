/**
 * `make determinism RUNS=500 SEED=N` executes runs N to N + 499 on all cores and prints
 * their coverage. It fails if a node differs from its leader or if a feature was never covered.
 * `--reproduce N` repeats one run and, if it fails, prints a shorter script that still fails.
 */

import { Command } from "commander";
import {
  isSeedWorker,
  runSeeds,
  serveSeeds,
  wholeNumber,
} from "../../support/runner/seed-workers.ts";
import { makePlan } from "./make-plan.ts";
import { Coverage } from "./plan.ts";
import { describe, play, type RunReport, run, shorten } from "./run.ts";

const COVERING_RUNS = 500;

interface Totals {
  readonly coverage: Coverage;
  passed: number;
  failed: number;
  requests: number;
  entries: number;
}

function reproduce(seed: number): number {
  const plan = makePlan(seed);
  const report = play(plan);
  if (report.failure === null) {
    console.log(
      `run ${seed}: ${report.requests} requests, ${report.entries} entries, no difference`,
    );
    return 0;
  }
  console.log(`run ${seed} failed: ${report.failure}\nshortening …`);
  const kind = report.failure.slice(0, 30);
  const short = shorten(plan, 1_000, (failure) => failure.startsWith(kind));
  for (const step of short.steps) console.log(describe(step));
  console.log(play(short).failure);
  return 1;
}

function take(report: RunReport, totals: Totals, count: number): void {
  totals[report.failure === null ? "passed" : "failed"] += 1;
  totals.requests += report.requests;
  totals.entries += report.entries;
  totals.coverage.merge(report.coverage);
  if (report.failure !== null) {
    console.log(`\nrun ${report.seed} failed: ${report.failure}`);
    console.log(`reproduce with: make determinism REPRODUCE=${report.seed}\n`);
  }
  const done = totals.passed + totals.failed;
  if (done % 100 === 0) console.log(`${done} of ${count} runs, ${totals.failed} failed`);
}

async function many(from: number, count: number): Promise<number> {
  const startedAt = performance.now();
  const totals: Totals = {
    coverage: new Coverage(),
    passed: 0,
    failed: 0,
    requests: 0,
    entries: 0,
  };
  const onReport = (report: RunReport) => take(report, totals, count);
  const lost = await runSeeds({ from, count, onReport });
  // The long list would hide the failures.
  if (totals.failed + lost === 0) for (const line of totals.coverage.lines()) console.log(line);
  // Fewer runs may not cover everything.
  const missing = count < COVERING_RUNS ? [] : totals.coverage.missing();
  if (missing.length > 0) console.log(`never tried: ${missing.join(", ")}`);
  const seconds = (performance.now() - startedAt) / 1_000;
  console.log(
    `${count} runs from seed ${from} in ${seconds.toFixed(1)} s: ` +
      `${totals.requests} requests, ${totals.entries} entries, each applied by 4 followers`,
  );
  console.log(`${totals.passed} passed, ${totals.failed + lost} failed`);
  return totals.failed + lost + missing.length === 0 ? 0 : 1;
}

const given = new Command("determinism")
  .option("--runs <n>", "how many runs, over all cores", wholeNumber, 500)
  .option("--seed <n>", "the first run's seed", wholeNumber, 1)
  .option("--reproduce <seed>", "play this run alone and shorten it if it fails", wholeNumber)
  .parse()
  .opts<{ runs: number; seed: number; reproduce?: number }>();
if (isSeedWorker) serveSeeds(run);
else if (given.reproduce !== undefined) process.exitCode = reproduce(given.reproduce);
else process.exitCode = await many(given.seed, given.runs);
