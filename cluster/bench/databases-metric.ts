/**
 * Metrics of named databases: what idle ones cost main, the rates when the load is spread over
 * many, and administration.
 */

import type { Database } from "../../src/client/index.ts";
import { Bed, INSERT, SELECT, TEXT } from "./bed.ts";
import { gapOf } from "./fault-metrics.ts";
import { type CallOf, closedLoop, median, rounded } from "./measure.ts";
import { processesOf, pssMib } from "./processes.ts";
import type { Settings } from "./settings.ts";

const CALLERS = 64;
const TURN_SECONDS = 1;
/**
 * The number of databases that have 20 tables. The others have one, which keeps the setup short.
 */
const FULL_MAX = 1_000;
const FORK_MIB = 100;
const SCHEMA = Array.from({ length: 19 }, (_, at) => {
  return `CREATE TABLE t${at} (id INTEGER PRIMARY KEY, a, b); CREATE INDEX t${at}_a ON t${at} (a);`;
}).join("");
const TABLE = "CREATE TABLE bench (id INTEGER PRIMARY KEY, value TEXT)";

export async function databases(
  settings: Settings,
  print: (figure: object) => void,
): Promise<void> {
  const [plain, bed] = [await Bed.make(settings, print), await Bed.make(settings, print)];
  try {
    const views = await create(bed);
    await measureStarts(plain, bed);
    await measureLoads(plain, bed, views);
    await plain.cluster.stop();
    await measurePauses(bed, views);
    await measureAdministration(bed);
  } finally {
    await plain.cluster.stop();
    await bed.cluster.stop();
  }
}

/**
 * A start also reads the log, so `plain` is measured twice: when it is new, and with as many
 * entries as `bed`.
 */
async function measureStarts(plain: Bed, bed: Bed): Promise<void> {
  const compare = async (metric: string) => {
    const [mibs, times]: [number[], number[]] = [[], []];
    for (let trial = 0; trial < Math.min(3, bed.settings.trials); trial += 1) {
      const [without, within] = [await restart(plain), await restart(bed)];
      mibs.push(within.mib - without.mib);
      times.push(within.startMs - without.startMs);
    }
    bed.print({
      metric,
      count: bed.settings.databases,
      moreMibPerNode: rounded(median(mibs)),
      moreStartMs: Math.round(median(times)),
    });
  };
  await compare("idle databases, against a new cluster");
  const write = ({ db }: Bed) => db.prepare(INSERT).run(bed.key(), TEXT);
  const { index } = await write(bed);
  await forEach(plain, "fill the log", Array.from({ length: index }), () => write(plain));
  await compare("idle databases, against a cluster with an equally long log");
}

/** @param plain a cluster that keeps only main, for comparison */
async function measureLoads(plain: Bed, bed: Bed, views: readonly Database[]): Promise<void> {
  const { databases: count, warmup, window, windows } = bed.settings;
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
  // Reading the catalog at startup grows V8's young generation, as any load does.
  const moreMibPerNode = rounded(mibPerNode(bed) - mibPerNode(plain));
  bed.print({ metric: "idle databases, after load on main", count, moreMibPerNode });
  await compare("write", {
    main: writes([bed.db]),
    "1 named": writes(views.slice(0, 1)),
    "16 named": writes(views.slice(0, 16)),
    "200 named": writes(views.slice(0, 200)),
  });
  await compare("write", { [`${count} named`]: writes(views) });
  await compare("read", { [`${count} named`]: reads(views) });
}

async function measurePauses(bed: Bed, views: readonly Database[]): Promise<void> {
  // A new client has no sessions, and the writes to the first 300 databases close all others.
  const fresh = bed.cluster.connect();
  const times: number[] = [];
  for (const name of namesOf(bed).slice(0, 400)) {
    times.push(await msOf(() => fresh.database(name).prepare(INSERT).run(bed.key(), TEXT)));
  }
  bed.print({ metric: "first write to a closed database", medianMs: median(times.slice(-100)) });

  const gaps: number[] = [];
  for (let trial = 0; trial < Math.min(5, bed.settings.trials); trial += 1) {
    const active = views.slice(0, 200);
    await Promise.all(active.map((view) => view.prepare(INSERT).run(bed.key(), TEXT)));
    gaps.push(rounded((await gapOf(bed, "SIGKILL", active)).ms));
  }
  bed.print({ metric: "failover with 200 active databases", medianMs: median(gaps), allMs: gaps });
}

async function measureAdministration(bed: Bed): Promise<void> {
  const db = bed.db.with({ deadlineMs: 600_000 });
  const timed = async (metric: string, step: () => Promise<unknown>) =>
    bed.print({ metric, seconds: rounded((await msOf(step)) / 1_000) });
  const full = namesOf(bed).slice(0, FULL_MAX);
  await forEach(bed, "add a column", full, (name) =>
    db.database(name).exec("ALTER TABLE t0 ADD COLUMN c"),
  );
  const { gather } = (await built(
    "toolkit/gather",
  )) as typeof import("../../src/toolkit/gather/index.ts");
  const { connect } = (await built("client")) as typeof import("../../src/client/index.ts");
  const client = connect({ endpoints: bed.cluster.endpoints, deadlineMs: 600_000 });
  const tables = { counts: "SELECT count(*) AS n FROM bench" };
  await timed(`gather a count from ${full.length} databases`, () =>
    gather(client, { prefix: "full-", tables, sql: "SELECT sum(n) FROM counts" }),
  );
  await client.close();
  await timed("a new node catches up", async () => {
    // This may take longer than the test kit waits.
    await bed.cluster.add().catch(() => {});
    await bed.cluster.caughtUp(600_000);
  });
  await bed.cluster.remove(bed.cluster.nodes.length);
  // A dropped database makes room for the fork, even if the cluster has the maximum number.
  const [source, fork] = full as [string, string];
  await db.databases.drop(fork);
  for (let mib = 0; mib < FORK_MIB; mib += 1)
    await db.database(source).exec("INSERT INTO t1 (b) VALUES (randomblob(1048576))");
  await timed(`fork ${FORK_MIB} MiB`, () => db.databases.create(fork, { from: source }));
}

/** The thread of `gather` runs JavaScript, and `gather` accepts only a client of its own build. */
function built(folder: string): Promise<unknown> {
  return import(new URL(`../../dist/${folder}/index.js`, import.meta.url).href);
}

function namesOf({ settings }: Bed): string[] {
  const nameOf = (at: number) => `${at < FULL_MAX ? "full" : "small"}-${at}`;
  return Array.from({ length: settings.databases }, (_, at) => nameOf(at));
}

async function create(bed: Bed): Promise<Database[]> {
  const db = bed.db.with({ deadlineMs: 60_000 });
  const names = namesOf(bed);
  await forEach(bed, "create", names, (name) => db.databases.create(name));
  await forEach(bed, "create tables", names, (name) =>
    db.database(name).exec(name.startsWith("full-") ? SCHEMA + TABLE : TABLE),
  );
  return names.map((name) => db.database(name));
}

/** Runs a step for 16 databases at a time, and prints how long that takes. */
async function forEach<Name>(
  bed: Bed,
  metric: string,
  names: readonly Name[],
  step: (name: Name) => Promise<unknown>,
): Promise<void> {
  const left = names.values();
  const worker = async () => {
    for (const name of left) await step(name);
  };
  const ms = await msOf(() => Promise.all(Array.from({ length: 16 }, worker)));
  bed.print({ metric, secondsPer1000: rounded(ms / names.length) });
}

async function msOf(step: () => Promise<unknown>): Promise<number> {
  const startedAt = performance.now();
  await step();
  return rounded(performance.now() - startedAt);
}

/**
 * Restarts all nodes, and returns the time until the first read and the memory of a node
 * afterwards.
 */
async function restart(bed: Bed): Promise<{ startMs: number; mib: number }> {
  const { cluster, db } = bed;
  await cluster.caughtUp();
  await cluster.stopNodes();
  const startedAt = performance.now();
  for (const node of cluster.nodes) node.start();
  await db.ready({ deadlineMs: 60_000 });
  const startMs = performance.now() - startedAt;
  await cluster.caughtUp();
  return { startMs, mib: mibPerNode(bed) };
}

function mibPerNode({ cluster }: Bed): number {
  const mibOf = (pid: number) =>
    processesOf(pid).reduce((sum, child) => sum + pssMib(child.pid), 0);
  return median(cluster.nodes.map(({ pid }) => mibOf(pid ?? 0)));
}
