/**
 * Compares the rates of reads, writes and transactions with those of another built checkout.
 *
 * Both clusters run all the time and take the load in turns of a quarter of a second. The speed of
 * a shared machine changes within seconds, so only neighbouring turns can be compared. Two clusters
 * of the same build can differ by 10 % for as long as they run, so the comparison is repeated with
 * new clusters. The builds take turns to start and warm up first, because that one has measured up
 * to 10 % slower.
 */

import * as own from "./bed.ts";
import { closedLoop, median } from "./measure.ts";
import type { Settings } from "./settings.ts";

const TURN_SECONDS = 0.25;
const ROWS = 10_000;

type Call = (caller: number, turn: number) => Promise<unknown>;

/**
 * @returns for each metric, the median rates, the median ratio own / other, and the ratio of each
 *   pair of clusters
 */
export async function compareBuilds(settings: Settings): Promise<Record<string, unknown>[]> {
  // The client and the nodes must be of one build.
  const other = await own.bedModuleOf(settings.against);
  const pairs: Awaited<ReturnType<typeof comparePair>>[] = [];
  for (let pair = 0; pair < settings.pairs; pair += 1)
    pairs.push(await comparePair(settings, other, pair % 2 === 1));
  return (pairs[0] ?? []).map(({ metric, clients }, at) => {
    const all = (name: "own" | "other" | "ratio") => pairs.map((pair) => pair[at]?.[name] ?? 0);
    const ratios = all("ratio").map((ratio) => ratio.toFixed(3));
    return {
      metric,
      clients,
      own: median(all("own")),
      other: median(all("other")),
      ratio: median(all("ratio")).toFixed(3),
      ratios: ratios.sort().join(" "),
    };
  });
}

async function comparePair(settings: Settings, other: typeof own, isOtherFirst: boolean) {
  const beds: own.Bed[] = [];
  for (const { Bed } of isOtherFirst ? [other, own] : [own, other])
    beds.push(await Bed.make(settings, () => {}));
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
    const transactions = beds.map((bed): Call => {
      return (caller, turn) =>
        bed.db.transaction(async (tx) => {
          await tx.prepare(own.SELECT).get(((caller * 7919 + turn) % ROWS) + 1);
          await tx.prepare(own.INSERT).run(bed.key(), own.TEXT);
        });
    });
    const figures = [];
    const all = { read: reads, write: writes, transaction: transactions };
    for (const [metric, calls] of Object.entries(all)) {
      for (const call of calls) await closedLoop(64, settings.warmup, call);
      for (const clients of settings.callers) {
        const ownFirst = isOtherFirst ? calls.toReversed() : calls;
        figures.push({ metric, clients, ...(await alternate(ownFirst, clients, settings.rounds)) });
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
  const ratio = median(ours.map((rate, at) => rate / (theirs[at] ?? 0)));
  return { own: median(ours), other: median(theirs), ratio };
}
