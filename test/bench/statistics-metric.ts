/**
 * Measures what the statement statistics cost: the CPU time of all processes for each read by key
 * and each insert, on pairs of clusters that have them on and off and take turns.
 */

import { Bed, INSERT, SELECT, TEXT } from "./bed.ts";
import { closedLoop, median, rounded } from "./measure.ts";
import { exactCpuMs, processesOf } from "./processes.ts";
import type { Settings } from "./settings.ts";

const CALLERS = 64;
const ROWS = 10_000;
const TURN_SECONDS = 0.25;

type Call = (caller: number, turn: number) => Promise<unknown>;

const WORKLOADS: { readonly [name: string]: (bed: Bed) => Call } = {
  read(bed) {
    const select = bed.db.prepare(SELECT);
    return (caller, turn) => select.get(((caller * 7919 + turn) % ROWS) + 1);
  },
  insert(bed) {
    const insert = bed.db.prepare(INSERT);
    return () => insert.run(bed.key(), TEXT);
  },
};

export async function statistics(
  settings: Settings,
  print: (figure: object) => void,
): Promise<void> {
  const pairs: Map<string, { on: number; off: number }>[] = [];
  for (let pair = 0; pair < settings.pairs; pair += 1)
    pairs.push(await measurePair(settings, pair % 2 === 0 ? ["on", "off"] : ["off", "on"]));
  for (const name of Object.keys(WORKLOADS)) {
    const figures = pairs.flatMap((pair) => pair.get(name) ?? []);
    const ratios = figures.map(({ on, off }) => on / off);
    print({
      metric: "statistics",
      name,
      clients: CALLERS,
      cpuUsOn: rounded(median(figures.map(({ on }) => on))),
      cpuUsOff: rounded(median(figures.map(({ off }) => off))),
      ratio: median(ratios).toFixed(3),
      ratios: ratios.map((ratio) => ratio.toFixed(3)).join(" "),
    });
  }
}

async function measurePair(settings: Settings, states: readonly ("on" | "off")[]) {
  const beds: Bed[] = [];
  const figures = new Map<string, { on: number; off: number }>();
  try {
    for (const state of states)
      beds.push(await Bed.make(settings, () => {}, 3, ["--statement-statistics", state]));
    for (const bed of beds) await bed.fill(ROWS);
    for (const [name, workload] of Object.entries(WORKLOADS)) {
      const series = beds.map((bed) => ({ bed, call: workload(bed), cpuUs: [] as number[] }));
      for (const { call } of series) await closedLoop(CALLERS, settings.warmup, call);
      for (let round = 0; round < settings.rounds; round += 1)
        for (const { bed, call, cpuUs } of round % 2 === 0 ? series : series.toReversed())
          cpuUs.push(await cpuUsOfTurn(bed, call));
      const of = (state: "on" | "off") => median(series[states.indexOf(state)]?.cpuUs ?? []);
      figures.set(name, { on: of("on"), off: of("off") });
    }
    return figures;
  } finally {
    for (const { cluster } of beds) await cluster.stop();
  }
}

async function cpuUsOfTurn({ cluster }: Bed, call: Call): Promise<number> {
  const children = cluster.nodes.flatMap(({ pid }) => processesOf(pid ?? 0));
  const pids = [process.pid, ...children.map(({ pid }) => pid)];
  const cpuMs = () => pids.reduce((sum, pid) => sum + exactCpuMs(pid), 0);
  const beforeMs = cpuMs();
  let calls = 0;
  await closedLoop(CALLERS, TURN_SECONDS, (caller, turn) => {
    calls += 1;
    return call(caller, turn);
  });
  return ((cpuMs() - beforeMs) * 1_000) / calls;
}
