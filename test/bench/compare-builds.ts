/**
 * Compares the rates of writes and reads with those of another built checkout.
 *
 * Both clusters run all the time and take the load in turns of a quarter of a second. The speed of a shared machine changes
 * within seconds, so only neighbouring turns can be compared.
 */

import { join, resolve } from "node:path";
import * as own from "./bed.ts";
import { closedLoop, median } from "./measure.ts";
import type { Settings } from "./settings.ts";

const TURN_SECONDS = 0.25;
const ROWS = 10_000;

type Call = (caller: number, turn: number) => Promise<unknown>;

/** @returns for writes and reads, the median rates and the quartiles of the ratio own / other */
export async function compareBuilds(settings: Settings): Promise<Record<string, unknown>[]> {
  // The client and the nodes must be of one build.
  const other: typeof own = await import(join(resolve(settings.against), "test/bench/bed.ts"));
  const beds = [await own.Bed.make(settings, () => {}), await other.Bed.make(settings, () => {})];
  try {
    for (const bed of beds) await bed.fill(ROWS);
    const writes = beds.map((bed): Call => {
      const insert = bed.db.prepare(own.INSERT);
      return () => insert.run(bed.key(), own.TEXT);
    });
    const reads = beds.map((bed): Call => {
      const select = bed.db.prepare(own.SELECT);
      return (caller, turn) => select.get(((caller * 7919 + turn) % ROWS) + 1);
    });
    const figures = [];
    for (const [metric, calls] of Object.entries({ read: reads, write: writes })) {
      for (const call of calls) await closedLoop(64, settings.warmup, call);
      for (const clients of settings.callers) {
        figures.push({ metric, clients, ...(await alternate(calls, clients, settings.rounds)) });
      }
    }
    return figures;
  } finally {
    for (const bed of beds) await bed.cluster.stop();
  }
}

async function alternate(calls: readonly Call[], clients: number, rounds: number) {
  const builds = calls.map((call) => ({ call, rates: [] as number[] }));
  for (let round = 0; round < rounds; round += 1) {
    for (const { call, rates } of round % 2 === 0 ? builds : builds.toReversed()) {
      rates.push((await closedLoop(clients, TURN_SECONDS, call)).perSecond);
    }
  }
  const [ours = [], theirs = []] = builds.map(({ rates }) => rates);
  const ratios = ours.map((rate, at) => rate / (theirs[at] ?? 0)).sort((a, b) => a - b);
  const quartile = (number: number) => ratios[Math.floor((ratios.length * number) / 4)]?.toFixed(3);
  return {
    own: median(ours),
    other: median(theirs),
    ratio: quartile(2),
    quartiles: `${quartile(1)} to ${quartile(3)}`,
  };
}
