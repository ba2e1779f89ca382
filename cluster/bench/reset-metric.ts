/** The time until a test has an empty cluster: by starting one, and by `reset()`. */

import { TestCluster } from "../../src/testing/cluster.ts";
import { median, rounded } from "./measure.ts";
import type { Settings } from "./settings.ts";

const STARTS = 3;
const RESETS = 10;
const TABLES = 20;

export async function reset(_: Settings, print: (figure: object) => void): Promise<void> {
  const starts: number[] = [];
  const resets: number[] = [];
  const afterKills: number[] = [];
  for (let turn = 0; turn < STARTS; turn += 1) {
    const cluster = await timed(starts, () => TestCluster.start());
    try {
      const db = cluster.connect();
      const tables = Array.from({ length: TABLES }, (__, at) => {
        return `CREATE TABLE t${at} (id INTEGER PRIMARY KEY, other REFERENCES t0); INSERT INTO t${at} VALUES (1, 1);`;
      });
      for (let test = 0; test < RESETS; test += 1) {
        await db.exec(tables.join(""));
        await timed(resets, () => cluster.reset());
      }
      await cluster.killLeader();
      await db.exec(tables.join(""));
      await timed(afterKills, () => cluster.reset());
    } finally {
      await cluster.stop();
    }
  }
  const [startMs, resetMs] = [median(starts), median(resets)];
  const figure = { startMs, resetMs, ratio: rounded(startMs / resetMs) };
  print({ metric: "reset", ...figure, afterKillMs: median(afterKills) });
}

async function timed<T>(times: number[], run: () => Promise<T>): Promise<T> {
  const startedAt = performance.now();
  const result = await run();
  times.push(rounded(performance.now() - startedAt));
  return result;
}
