/**
 * The simulator's command line (see `make sim ARGS=--help`). Its output ends with
 * `N passed, N failed`.
 */

import { Command, InvalidArgumentError, Option } from "commander";
import { isSeedWorker, serveSeeds, wholeNumber } from "../support/runner/seed-workers.ts";
import { OPTIONAL } from "./faults/adversary.ts";
import { runMany } from "./many-seeds.ts";
import { ENGINES, type SimEngineKind, type SimOptions, type SimReport, simulate } from "./run.ts";
import { commandOf, shrink } from "./shrink.ts";

interface Given {
  readonly seeds: number;
  readonly from: number;
  readonly seed?: number;
  readonly without?: ReadonlySet<string>;
  readonly only?: ReadonlySet<number>;
  readonly engine?: SimEngineKind;
  readonly shrink: boolean;
  readonly twiceEvery: number;
}

function kinds(text: string): ReadonlySet<string> {
  const given = text.split(",").filter((kind) => kind !== "");
  const unknown = given.find((kind) => !OPTIONAL.some((known) => known === kind));
  if (unknown === undefined) return new Set(given);
  throw new InvalidArgumentError(
    `There is no fault "${unknown}". There are: ${OPTIONAL.join(", ")}.`,
  );
}

const program = new Command("sim")
  .description(
    "A whole cluster in one process on virtual time, one run a seed. Each run: faults of all kinds for 12 virtual " +
      "seconds (4 with named databases), then a healthy majority must make progress, then all nodes must become equal.",
  )
  .option("--seeds <n>", "how many seeds to run, over all cores", wholeNumber, 200)
  .option("--from <n>", "the first seed", wholeNumber, 1)
  .option("--seed <n>", "run only this one, twice, and print the log of its nodes", wholeNumber)
  .option("--without <kinds>", `leave out these faults: ${OPTIONAL.join(", ")}`, kinds)
  .option(
    "--only <numbers>",
    "inject only these faults of the run, by number, e.g. 3,7",
    (text) => {
      return new Set(text.split(",").map(wholeNumber));
    },
  )
  .addOption(
    new Option(
      "--engine <kind>",
      "default: sqlite in one seed of 8, databases in one of 32, and victim and main in one of 64 each",
    ).choices(ENGINES),
  )
  .option("--shrink", "reduce a failing seed to the faults that it needs", false)
  .option(
    "--twice-every <n>",
    "run each nth seed twice and compare the hashes of all events",
    wholeNumber,
    50,
  )
  .addHelpText(
    "after",
    "\nA failing seed is reproduced by: make sim SEED=n [WITHOUT=..] [ONLY=..] [SHRINK=1]",
  );

function optionsOf(given: Given, seed: number): SimOptions {
  const { without, only, engine: kind } = given;
  return {
    seed,
    ...(without === undefined ? {} : { without }),
    ...(only === undefined ? {} : { only }),
    ...(kind === undefined ? {} : { engine: kind }),
  };
}

/** Runs a seed twice to check that it is deterministic. */
function runTwice(options: SimOptions): SimReport {
  const [first, second] = [simulate(options), simulate(options)];
  if (first.trace === second.trace || !first.ok) return first;
  const error = `not deterministic: two runs of this seed gave ${first.trace} and ${second.trace}`;
  return { ...first, ok: false, error };
}

function runInWorker(given: Given, seed: number): SimReport {
  const options = optionsOf(given, seed);
  const isRepeated = given.twiceEvery > 0 && seed % given.twiceEvery === 0;
  return { ...(isRepeated ? runTwice(options) : simulate(options)), lines: [] };
}

function show({ seed, error, virtualMs }: SimReport): void {
  console.log(`\nseed ${seed} failed after ${virtualMs.toFixed(0)} virtual ms:`);
  console.log(error);
  console.log(
    `repeat it with: make sim SEED=${seed}, reduce it with: make sim SEED=${seed} SHRINK=1\n`,
  );
}

function reproduce(given: Given, seed: number): number {
  const options = optionsOf(given, seed);
  let report = runTwice(options);
  if (!report.ok && given.shrink) {
    const shrunk = shrink(options, report);
    report = shrunk.report;
    const strikes = report.strikes.map(({ number, kind }) => `${number} ${kind}`).join(", ");
    console.log(`${shrunk.runs} runs later these faults are left: ${strikes}`);
    console.log(`run it with: ${commandOf(shrunk.options)}`);
  }
  for (const line of report.lines) console.log(line);
  const { lines: _lines, error, ...rest } = report;
  console.log(JSON.stringify(rest));
  if (!report.ok) console.log(error);
  console.log(report.ok ? "1 passed, 0 failed" : "0 passed, 1 failed");
  return report.ok ? 0 : 1;
}

const given = program.parse().opts<Given>();
if (isSeedWorker) serveSeeds((seed) => runInWorker(given, seed));
else if (given.seed !== undefined) process.exitCode = reproduce(given, given.seed);
else process.exitCode = await runMany(given.from, given.seeds, given.engine === undefined, show);
