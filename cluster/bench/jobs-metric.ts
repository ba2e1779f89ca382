/**
 * Empty jobs per second, on Balsa and on graphile-worker with the PostgreSQL cluster of the service
 * benchmark.
 *
 * In each turn, a system adds a number of jobs, and then one worker in this process runs them.
 * The backlog consists of additional waiting jobs with a lower priority.
 */

import { createRequire } from "node:module";
import { join } from "node:path";
import pg from "pg";
import { withResolvers } from "../../src/std/with-resolvers.ts";
import { cachedPackages } from "../../test/support/programs/npm-packages.ts";
import { type Meter, rounded } from "./measure.ts";
import { CpuMeter } from "./processes.ts";
import { becomesIdle, scratchDirectory } from "./service/machine.ts";
import { findPostgres, startPostgres } from "./service/postgres.ts";
import { SMALL } from "./service/workloads.ts";
import type { Settings } from "./settings.ts";

const BACKLOG = 1_000_000;
const JOBS_MIN = 500;
const JOBS_PER_SLOT = 100;
const JOBS_PER_ADD = 5_000;
const TURN_MS_MAX = 300_000;

interface Queue {
  add(count: number, priority: number): Promise<unknown>;
  /** Starts a worker, and returns a function that stops it once its completions are stored. */
  work(concurrency: number, handler: () => void): Promise<() => Promise<unknown>>;
  /** Waits for the replicas, and performs maintenance that should not happen during a turn. */
  prepare(): Promise<unknown>;
  meter?(): Promise<Meter>;
  close(): Promise<unknown>;
}

interface Turn {
  readonly perSecond: number;
  readonly addsPerSecond: number;
}

export async function jobs(settings: Settings, print: (figure: object) => void): Promise<void> {
  const postgres = settings.service.withPostgres ? findPostgres() : null;
  if (postgres === null) console.error("PostgreSQL is not in use, so only Balsa is measured.");
  const scratch = scratchDirectory();
  const queues: Queue[] = [];
  try {
    queues.push(await startBalsa());
    if (postgres !== null) queues.push(await startGraphile(postgres, scratch.dir));
    for (const backlog of [0, Math.min(settings.rows, BACKLOG)]) {
      for (const queue of queues) await fill(queue, backlog, 0);
      for (const concurrency of settings.callers) {
        const [own, other] = await compare(queues, concurrency, settings);
        const comparison = other && {
          graphilePerSecond: other.perSecond,
          graphileAddsPerSecond: other.addsPerSecond,
          ratio: rounded((own?.perSecond ?? 0) / other.perSecond),
        };
        print({ metric: "jobs", backlog, concurrency, ...own, ...comparison });
      }
    }
  } finally {
    for (const queue of queues) await queue.close();
    await scratch.remove();
  }
}

/**
 * Alternates between the systems, and returns the median turn of each. The first turn is a warm-up.
 */
async function compare(queues: readonly Queue[], concurrency: number, settings: Settings) {
  const count = Math.min(settings.entries, Math.max(JOBS_MIN, concurrency * JOBS_PER_SLOT));
  const systems = queues.map((queue) => ({ queue, turns: [] as Turn[] }));
  for (let turn = 0; turn <= settings.windows; turn += 1) {
    for (const { queue, turns } of systems) {
      const startedAt = performance.now();
      await fill(queue, count, 1);
      const addsPerSecond = rateSince(startedAt, count);
      await queue.prepare();
      await becomesIdle(1_000);
      const meter = await queue.meter?.();
      meter?.start();
      const perSecond = await drain(queue, count, concurrency);
      if (turn > 0) turns.push({ perSecond, addsPerSecond, ...meter?.stop(count) });
    }
  }
  return systems.map(({ turns }) => {
    return turns.sort((a, b) => a.perSecond - b.perSecond)[Math.floor(turns.length / 2)];
  });
}

function rateSince(startedAt: number, count: number): number {
  return Math.round((count * 1_000) / (performance.now() - startedAt));
}

async function fill(queue: Queue, count: number, priority: number): Promise<void> {
  for (let left = count; left > 0; left -= JOBS_PER_ADD) {
    await queue.add(Math.min(left, JOBS_PER_ADD), priority);
  }
}

/**
 * Returns the rate between the first and the last job, which excludes starting and stopping the
 * worker.
 */
async function drain(queue: Queue, count: number, concurrency: number): Promise<number> {
  const { promise, resolve, reject } = withResolvers<number>();
  let left = count;
  let startedAt = 0;
  const stop = await queue.work(concurrency, () => {
    if (left === count) startedAt = performance.now();
    left -= 1;
    if (left === 0) resolve(rateSince(startedAt, count - 1));
  });
  const timer = setTimeout(() => reject(new Error(`${left} jobs did not run`)), TURN_MS_MAX);
  return await promise.finally(() => clearTimeout(timer)).finally(stop);
}

async function startBalsa(): Promise<Queue> {
  const load = (name: string) => import(join(import.meta.dirname, "../../dist", name, "index.js"));
  const { TestCluster }: typeof import("../../src/testing/index.ts") = await load("testing");
  const { Jobs }: typeof import("../../src/toolkit/jobs/index.ts") = await load("toolkit/jobs");
  const cluster = await TestCluster.start({ directConnections: true });
  const queue = new Jobs(cluster.connect({ deadlineMs: TURN_MS_MAX }));
  return {
    add: (count, priority) => queue.addMany("empty", Array(count).fill({ payload: {}, priority })),
    work: async (concurrency, handler) => queue.work("empty", { concurrency }, handler).stop,
    prepare: () => cluster.caughtUp(TURN_MS_MAX),
    meter: async () => new CpuMeter(cluster, (await cluster.leader()).id),
    close: () => cluster.stop(),
  };
}

async function startGraphile(bin: string, scratch: string): Promise<Queue> {
  const dir = await cachedPackages("graphile-worker", ["graphile-worker@0.16.6"]);
  const { run, runMigrations, Logger } = createRequire(join(dir, "package.json"))(
    "graphile-worker",
  );
  const data = { ...SMALL, accounts: 1, posts: 1 };
  const postgres = await startPostgres(bin, join(scratch, "postgres-jobs"), data);
  const port = Number((await postgres.all("SHOW port"))[0]?.["port"]);
  const pgPool = new pg.Pool({
    host: "127.0.0.1",
    port,
    user: "postgres",
    max: 32,
    idleTimeoutMillis: 0,
  });
  pgPool.on("error", () => {}).on("connect", (client) => client.on("error", () => {}));
  const options = {
    pgPool,
    logger: new Logger(() => () => {}),
    noHandleSignals: true,
    crontab: "",
  };
  await runMigrations(options);
  // In graphile-worker, a lower number means a higher priority.
  const add = `SELECT count(*) FROM graphile_worker.add_jobs(ARRAY(
    SELECT ('empty', '{}', NULL, NULL, NULL, NULL, $2::int, NULL)::graphile_worker.job_spec FROM generate_series(1, $1)))`;
  return {
    add: (count, priority) => pgPool.query(add, [count, -priority]),
    async work(concurrency, empty) {
      const runner = await run({ ...options, concurrency, taskList: { empty } });
      return () => runner.stop();
    },
    async prepare() {
      await pgPool.query("VACUUM ANALYZE graphile_worker._private_jobs");
      await postgres.caughtUp();
    },
    close: () => pgPool.end(),
  };
}
