/**
 * The differential test: `make differential RUNS=4000 SEED=1`, or `ARGS=--help`.
 *
 * Random requests run on both Balsa and plain better-sqlite3. The test compares results, SQLite
 * error codes, change counts, last rowids and the content of every table on every node. A third of
 * the statements deliberately fail after their first change (half-way.ts). Any difference is a bug
 * in Balsa, except for those listed in test/README.md.
 *
 * A run has about 250 steps and its own schema, and depends only on its seed. There are two modes:
 *
 * - in this process, through the state machine and a reader, with a follower that applies the log
 *   at the end (run.ts);
 * - with `--cluster`, through the real client on three nodes, using every method and consistency
 *   level (cluster.ts).
 *
 * A failing run prints its seed. `make differential REPRODUCE=7` reproduces run 7 in this process
 * and shrinks it to a small SQL script.
 *
 * The generator is shared with test/soak/determinism, which only compares nodes with each other. A
 * bug that affects all nodes equally passes that test but is caught by this one.
 */

import { Command } from "commander";
import {
  isSeedWorker,
  runSeeds,
  serveSeeds,
  wholeNumber,
} from "../../support/runner/seed-workers.ts";
import { Coverage } from "../determinism/plan.ts";
import { playOnCluster } from "./cluster.ts";
import { makePlan } from "./make-plan.ts";
import { play, type RunReport, run } from "./run.ts";
import { script, shrink } from "./shrink.ts";

interface Given {
  readonly runs: number;
  readonly seed: number;
  readonly reproduce?: number;
  readonly cluster: boolean;
  readonly coverage: boolean;
}

const program = new Command("differential")
  .description(
    "Compares Balsa with plain SQLite, request by request, over random schemas and statements.",
  )
  .option(
    "--runs <n>",
    "how many runs, over all cores; each has some 250 requests",
    wholeNumber,
    400,
  )
  .option("--seed <n>", "the first run's seed", wholeNumber, 1)
  .option("--reproduce <seed>", "play this run alone and make it smaller if it fails", wholeNumber)
  .option("--cluster", "through the real client on three real nodes; needs a build", false)
  .option("--coverage", "list what happened, and how often", false);

function reproduce(seed: number): number {
  const plan = makePlan(seed);
  const report = play(plan);
  if (report.failure === null) {
    console.log(`run ${seed}: ${report.requests} requests, no difference`);
    return 0;
  }
  console.log(`run ${seed} differs at request ${report.at}; shortening …\n`);
  console.log(script(shrink(plan, report)));
  return 1;
}

async function many({ seed: from, runs, cluster, coverage: isListed }: Given): Promise<number> {
  const startedAt = performance.now();
  const coverage = new Coverage();
  let [passed, failed, requests] = [0, 0, 0];
  const onReport = (report: RunReport): void => {
    coverage.merge(report.coverage);
    requests += report.requests;
    if (report.failure === null) passed += 1;
    else {
      failed += 1;
      console.log(
        `\nrun ${report.seed}, request ${report.at}: ${report.kind}: ${report.failure.slice(0, 1_000)}`,
      );
      console.log(`make it smaller with: make differential REPRODUCE=${report.seed}`);
    }
    if ((passed + failed) % 200 === 0)
      console.log(`${passed + failed} of ${runs} runs, ${failed} failed`);
  };
  // Three nodes keep all cores busy.
  const lost = await runSeeds({ from, count: runs, onReport, ...(cluster ? { workers: 1 } : {}) });
  if (isListed) {
    for (const [kind, count] of [...coverage.counts].sort())
      console.log(String(count).padStart(9), kind);
  }
  const seconds = (performance.now() - startedAt) / 1_000;
  console.log(`${runs} runs from seed ${from} in ${seconds.toFixed(1)} s: ${requests} requests`);
  console.log(`${passed} passed, ${failed + lost} failed`);
  return failed + lost === 0 ? 0 : 1;
}

const given = program.parse().opts<Given>();
if (isSeedWorker) serveSeeds((seed) => (given.cluster ? playOnCluster(makePlan(seed)) : run(seed)));
else
  process.exitCode = given.reproduce === undefined ? await many(given) : reproduce(given.reproduce);
