/**
 * Compares row locks with the database's lock for each shape of transaction, in alternating turns.
 * All callers share one client. `--against` adds another build to the turns.
 */

import { type Failures, type LOCKINGS, runShape } from "../../test/support/histories/shape-runs.ts";
import { SCHEMA, SHAPES, type Shape } from "../../test/support/histories/transaction-shapes.ts";
import { Bed, bedModuleOf } from "./bed.ts";
import { median, rounded } from "./measure.ts";
import { exactCpuMs, processesOf } from "./processes.ts";
import type { Settings } from "./settings.ts";

const DATABASE = "shapes";

/** The turns of one build with one kind of locking. */
interface Series {
  readonly bed: Bed;
  readonly locking: (typeof LOCKINGS)[number];
  readonly rates: number[];
  readonly failures: Failures;
  transactions: number;
  writerMs: number;
}

export async function shapes(settings: Settings, print: (figure: object) => void): Promise<void> {
  const { names, callers, warmup, window, rounds } = settings.shapes;
  const builds = [Bed];
  if (settings.against !== "") builds.push((await bedModuleOf(settings.against)).Bed);
  const beds: Bed[] = [];
  try {
    for (const build of builds) beds.push(await build.make(settings, print));
    await alternate(beds, SHAPES["mixed"] as Shape, 16, warmup, 1);
    for (const name of names) {
      const shape = SHAPES[name] as Shape;
      for (const clients of shape.callers === undefined ? callers : [shape.callers]) {
        const figures = await alternate(beds, shape, clients, window, rounds);
        for (const [at, figure] of figures.entries())
          print({ metric: at === 0 ? "shapes" : "shapes, other build", name, clients, ...figure });
      }
    }
  } finally {
    for (const bed of beds) await bed.cluster.stop();
  }
}

/** Measures a shape in a new database, and returns the figure of each build. */
async function alternate(
  beds: readonly Bed[],
  shape: Shape,
  callers: number,
  seconds: number,
  rounds: number,
): Promise<object[]> {
  for (const { db } of beds) {
    await db.databases.create(DATABASE);
    await db.database(DATABASE).exec(SCHEMA);
  }
  const pairs = beds.map((bed) => [seriesOf(bed, "database"), seriesOf(bed, "rows")] as const);
  const all = pairs.flat();
  for (let round = 0; round < rounds; round += 1) {
    for (const series of round % 2 === 0 ? all : all.toReversed())
      await addTurn(series, shape, callers, seconds);
  }
  for (const { db } of beds) await db.databases.drop(DATABASE);
  return pairs.map(([database, rows]) => ({
    rateRatio: rounded(median(rows.rates) / median(database.rates)),
    writerCpuRatio: rounded(writerCpuUs(rows) / writerCpuUs(database)),
    database: figureOf(database),
    rows: figureOf(rows),
  }));
}

function seriesOf(bed: Bed, locking: Series["locking"]): Series {
  return { bed, locking, rates: [], failures: {}, transactions: 0, writerMs: 0 };
}

async function addTurn(series: Series, shape: Shape, callers: number, seconds: number) {
  const { bed, locking } = series;
  const db = bed.db.database(DATABASE);
  const { pid } = await bed.cluster.leader();
  const writer = processesOf(pid ?? 0).find(({ kind }) => kind === "writer");
  if (writer === undefined) throw new Error("the leader has no writer process");
  const [startedAt, cpuBeforeMs] = [performance.now(), exactCpuMs(writer.pid)];
  const { transactions, failures } = await runShape(shape, {
    locking,
    callers: Array(callers).fill(db),
    plain: db,
    random: Math.random,
    hasMore: () => performance.now() < startedAt + seconds * 1_000,
  });
  series.rates.push((transactions * 1_000) / (performance.now() - startedAt));
  series.writerMs += exactCpuMs(writer.pid) - cpuBeforeMs;
  series.transactions += transactions;
  for (const [kind, count] of Object.entries(failures))
    series.failures[kind] = (series.failures[kind] ?? 0) + count;
}

/** The writer's CPU time per committed transaction, including failed ones and plain writes. */
function writerCpuUs({ writerMs, transactions }: Series): number {
  return Math.round((writerMs * 1_000) / transactions);
}

function figureOf(series: Series): object {
  const { rates, transactions, failures } = series;
  const perSecond = rounded(median(rates));
  return { perSecond, writerCpuUs: writerCpuUs(series), transactions, failures };
}
