/** Metrics of named databases: what idle ones cost main, and the rates when the load is spread over many. */

import type { Database } from "../../src/client/index.ts";
import { Bed, INSERT, SELECT, TEXT } from "./bed.ts";
import { type CallOf, closedLoop, median, rounded } from "./measure.ts";
import { processesOf, pssMib } from "./processes.ts";
import type { Settings } from "./settings.ts";

const CALLERS = 64;
const TURN_SECONDS = 1;
const SCHEMA = Array.from({ length: 19 }, (_, at) => {
  return `CREATE TABLE t${at} (id INTEGER PRIMARY KEY, a, b); CREATE INDEX t${at}_a ON t${at} (a);`;
})
  .concat("CREATE TABLE bench (id INTEGER PRIMARY KEY, value TEXT)")
  .join("");

export async function databases(
  settings: Settings,
  print: (figure: object) => void,
): Promise<void> {
  const [plain, bed] = [await Bed.make(settings, print), await Bed.make(settings, print)];
  try {
    await measure(plain, bed);
  } finally {
    await plain.cluster.stop();
    await bed.cluster.stop();
  }
}

/** @param plain a cluster that keeps only main, for comparison */
async function measure(plain: Bed, bed: Bed): Promise<void> {
  const { databases: count, warmup, window, windows } = bed.settings;
  const views = await create(bed, count);
  const [without, within] = [await restart(plain), await restart(bed)];
  bed.print({
    metric: "idle databases",
    count,
    moreMibPerNode: rounded(within.mib - without.mib),
    moreStartMs: Math.round(within.startMs - without.startMs),
  });

  /** Runs the loads in alternating turns, and prints each rate with its ratio to the first. */
  const compare = async (verb: string, loads: { readonly [name: string]: CallOf }) => {
    const turns = Object.entries(loads).map(([name, call]) => ({
      name,
      call,
      rates: [] as number[],
    }));
    for (const { call } of turns) await closedLoop(CALLERS, warmup, call);
    for (let round = 0; round < (window * windows) / TURN_SECONDS; round += 1) {
      for (const { call, rates } of round % 2 === 0 ? turns : turns.toReversed()) {
        const { perSecond, firstError } = await closedLoop(CALLERS, TURN_SECONDS, call);
        if (firstError !== undefined) throw new Error(firstError);
        rates.push(perSecond);
      }
    }
    for (const { name, rates } of turns) {
      const ratio = median(rates.map((rate, at) => rate / (turns[0]?.rates[at] ?? 0)));
      bed.print({ metric: `${verb} ${name}`, perSecond: median(rates), ratio: ratio.toFixed(3) });
    }
  };
  const spread = (
    targets: readonly Database[],
    sql: string,
    args: () => (number | string)[],
  ): CallOf => {
    const statements = targets.map((view) => view.prepare(sql));
    let next = 0;
    return () => {
      next = (next + 1) % statements.length;
      return sql === INSERT
        ? (statements[next]?.run(...args()) as Promise<unknown>)
        : (statements[next]?.get(...args()) as Promise<unknown>);
    };
  };
  const writes = (targets: readonly Database[]) => spread(targets, INSERT, () => [bed.key(), TEXT]);
  const reads = (targets: readonly Database[]) => spread(targets, SELECT, () => [1]);
  await compare("write", {
    "main, alone": writes([plain.db]),
    "main, beside idle": writes([bed.db]),
  });
  await compare("read", { "main, alone": reads([plain.db]), "main, beside idle": reads([bed.db]) });
  await compare("write", {
    main: writes([bed.db]),
    "1 named": writes(views.slice(0, 1)),
    "16 named": writes(views.slice(0, 16)),
    "200 named": writes(views.slice(0, 200)),
  });
  await compare("write", { [`${count} named`]: writes(views) });
  await compare("read", { [`${count} named`]: reads(views) });
}

async function create(bed: Bed, count: number): Promise<Database[]> {
  const db = bed.db.with({ deadlineMs: 60_000 });
  const names = Array.from({ length: count }, (_, at) => `d${at}`);
  const timed = async (metric: string, step: (name: string) => Promise<unknown>) => {
    const startedAt = performance.now();
    const left = names.values();
    const worker = async () => {
      for (const name of left) await step(name);
    };
    await Promise.all(Array.from({ length: 16 }, worker));
    bed.print({ metric, secondsPer1000: rounded((performance.now() - startedAt) / count) });
  };
  await timed("create", (name) => db.databases.create(name));
  await timed("create 20 tables", (name) => db.database(name).exec(SCHEMA));
  return names.map((name) => db.database(name));
}

/** Restarts all nodes, and returns the time until the first read and the memory of a node afterwards. */
async function restart({ cluster, db }: Bed): Promise<{ startMs: number; mib: number }> {
  await cluster.caughtUp();
  await cluster.stopNodes();
  const startedAt = performance.now();
  for (const node of cluster.nodes) node.start();
  await db.ready({ deadlineMs: 60_000 });
  const startMs = performance.now() - startedAt;
  await cluster.caughtUp();
  const mibOf = (pid: number) =>
    processesOf(pid).reduce((sum, child) => sum + pssMib(child.pid), 0);
  return { startMs, mib: median(cluster.nodes.map(({ pid }) => mibOf(pid ?? 0))) };
}
