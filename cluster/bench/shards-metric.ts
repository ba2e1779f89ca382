/**
 * Metrics of shards: how long a move pauses writes, and how many databases a third cluster takes
 * over.
 */

import { deepStrictEqual } from "node:assert";
import { randomInt } from "node:crypto";
import type { Database } from "../../src/client/index.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { connectShards, ShardAdmin } from "../../src/toolkit/shards/index.ts";
import { median, rounded } from "./measure.ts";
import type { Settings } from "./settings.ts";

const DATABASES_MAX = 1_000;
const ROWS_PER_MIB = 256;
const PATIENT = { deadlineMs: 60_000 };

export async function shards(settings: Settings, print: (figure: object) => void): Promise<void> {
  const start = () => TestCluster.start({ directConnections: true });
  const clusters = [await start(), await start(), await start()] as const;
  const [a, b, c] = clusters;
  const admin = new ShardAdmin(a.url, PATIENT);
  const db = connectShards(a.url, PATIENT);
  try {
    await admin.add("a", a.endpoints);
    await admin.add("b", b.endpoints);
    for (const mib of [10, settings.mib]) {
      const allMs = await pausesOf(admin, db.database("large"), mib, Math.min(3, settings.trials));
      print({ metric: `longest write while ${mib} MiB move`, medianMs: median(allMs), allMs });
    }
    const count = Math.min(DATABASES_MAX, settings.databases);
    const names = Array.from({ length: count }, (_, at) => `tenant-${at}`).values();
    const create = async () => {
      for (const name of names) {
        await db.databases.create(name);
        await db.database(name).exec("CREATE TABLE t AS SELECT 1 AS n");
      }
    };
    await Promise.all(Array.from({ length: 16 }, create));
    await admin.add("c", c.endpoints);
    const startedAt = performance.now();
    const { moved } = await admin.rebalance();
    print({
      metric: `rebalance ${count} databases from two clusters to three`,
      movedPercent: rounded((100 * moved.length) / count),
      seconds: rounded((performance.now() - startedAt) / 1_000),
      perShard: (await admin.status()).shards.map(({ databases }) => databases?.length),
    });
  } finally {
    await Promise.all([admin.close(), db.close()]);
    await Promise.all(clusters.map((cluster) => cluster.stop()));
  }
}

/**
 * Moves a database back and forth while one caller updates random rows, and returns the longest
 * update of each move.
 */
async function pausesOf(
  admin: ShardAdmin,
  db: Database,
  mib: number,
  moves: number,
): Promise<number[]> {
  const name = db.databaseName;
  await db.databases.create(name);
  await db.exec("CREATE TABLE t (n, data)");
  const fill = `WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT ${ROWS_PER_MIB})
    INSERT INTO t SELECT 0, randomblob(4000) FROM s`;
  for (let at = 0; at < mib; at += 1) await db.exec(fill);
  let updates = 0;
  const pauses: number[] = [];
  for (let move = 0; move < moves; move += 1) {
    let [isMoving, longestMs] = [true, 0];
    const write = async () => {
      while (isMoving) {
        const startedAt = performance.now();
        await db.sql`UPDATE t SET n = n + 1 WHERE rowid = ${1 + randomInt(mib * ROWS_PER_MIB)}`.run();
        updates += 1;
        longestMs = Math.max(longestMs, performance.now() - startedAt);
      }
    };
    const to = (await admin.abort(name)) === "a" ? "b" : "a";
    const moved = admin.move(name, to).finally(() => {
      isMoving = false;
    });
    await Promise.all([write(), moved]);
    pauses.push(Math.round(longestMs));
  }
  deepStrictEqual(await db.sql`SELECT sum(n) AS updates FROM t`.get(), { updates });
  await db.databases.drop(name);
  return pauses;
}
