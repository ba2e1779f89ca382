/**
 * Runs the seeds of a randomized test in worker processes, which are additional instances of the
 * running program.
 */

import { type ChildProcess, fork } from "node:child_process";
import { availableParallelism } from "node:os";
import { InvalidArgumentError } from "commander";

const WORKER = "BALSA_SEED_WORKER";

/** If this is true, the program must call `serveSeeds` instead of `runSeeds`. */
export const isSeedWorker = process.env[WORKER] === "1";

export interface SeedRun<Report> {
  readonly from: number;
  readonly count: number;
  /** The default is one worker per core. */
  readonly workers?: number;
  /**
   * A seed that takes longer than this has hung. The default is five minutes, while most seeds take
   * under a second.
   */
  readonly timeoutMs?: number;
  onReport(report: Report): void;
}

/**
 * Gives each idle worker the next seed. If a worker dies or hangs, this prints its seed and
 * continues with a new worker.
 *
 * @returns the number of seeds without a report
 */
export async function runSeeds<Report>(run: SeedRun<Report>): Promise<number> {
  const { from, count, workers = availableParallelism(), timeoutMs = 300_000, onReport } = run;
  const [program = "", ...args] = process.argv.slice(1);
  let next = from;
  let lost = 0;
  const work = async (): Promise<void> => {
    let worker: ChildProcess | null = null;
    while (next < from + count) {
      const seed = next++;
      worker ??= fork(program, args, { env: { ...process.env, [WORKER]: "1" } });
      const result = await request<Report>(worker, seed, timeoutMs);
      if ("report" in result) onReport(result.report);
      else {
        console.log(`\nseed ${seed} failed: ${result.failure}\n`);
        lost += 1;
        worker.kill("SIGKILL");
        worker = null;
      }
    }
    if (worker?.connected) worker.disconnect();
  };
  await Promise.all(Array.from({ length: workers }, work));
  return lost;
}

function request<Report>(worker: ChildProcess, seed: number, timeoutMs: number) {
  return new Promise<{ report: Report } | { failure: string }>((resolve) => {
    const finish = (result: Parameters<typeof resolve>[0]) => {
      clearTimeout(timer);
      worker.removeAllListeners("message").removeAllListeners("exit");
      resolve(result);
    };
    const timer = setTimeout(finish, timeoutMs, { failure: `no result within ${timeoutMs} ms` });
    worker.once("message", (report) => finish({ report: report as Report }));
    worker.once("exit", (code, signal) =>
      finish({ failure: `its worker died (${signal ?? code})` }),
    );
    worker.send(
      seed,
      (error) => error && finish({ failure: `its worker died (${error.message})` }),
    );
  });
}

/** Runs in a worker and responds to each seed with its report, until the parent disconnects. */
export function serveSeeds(play: (seed: number) => object | Promise<object>): void {
  process.on("message", async (seed) => {
    process.send?.(await play(seed as number));
  });
}

/** Parses a seed or a count on the command line. */
export function wholeNumber(text: string): number {
  const value = Number(text);
  if (text !== "" && Number.isSafeInteger(value) && value >= 0) return value;
  throw new InvalidArgumentError("It takes a whole number.");
}
