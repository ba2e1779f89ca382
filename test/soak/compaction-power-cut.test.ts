/**
 * Tests power cuts during log compaction and snapshot installation. The database file must contain
 * everything that the log has dropped, and an installed snapshot must be durable.
 */

import { setTimeout as pause } from "node:timers/promises";
import { afterEach, describe, expect, it } from "vitest";
import { FaultCluster } from "../support/clusters/cluster.ts";
import { untilDropped } from "../support/clusters/log-compaction.ts";
import type { RewindOptions } from "../support/faults/power-cut.ts";
import { Load } from "../support/histories/load.ts";
import { cases, seed } from "../support/runner/cases.ts";

const TAIL = 40;

let cluster: FaultCluster;

afterEach((context) => cluster?.finish(context));

function start(): Promise<FaultCluster> {
  const args = ["--log-tail-entries", `${TAIL}`, "--log-level", "debug"];
  return FaultCluster.start({ powerCut: { realSync: false }, args, directConnections: true });
}

function has(id: number, message: string): boolean {
  return cluster.logOf(id).includes(`"msg":"${message}"`);
}

async function until(what: string, condition: () => boolean): Promise<void> {
  const end = performance.now() + 60_000;
  while (!condition()) {
    if (performance.now() > end) throw new Error(`${what}: not within 60 s`);
    await pause(2);
  }
}

describe("a power cut", { tags: ["power-cut"], timeout: 600_000 }, () => {
  it("no acknowledged write is lost when all nodes lose power after compacting their logs", async () => {
    cluster = await start();
    const load = new Load(cluster, { seed, paceMs: 5 });
    // A busy node checkpoints rarely, and drops no entries until it does.
    await load.start();
    await load.progress(400);
    await load.stop();
    for (const id of cluster.ids) await untilDropped(TAIL, () => cluster.logOf(id));
    for (let round = 0; round < 3; round += 1) {
      await load.start();
      await load.progress(400);
      await cluster.cutPower({ seed: seed + round, ...(round === 1 ? { keep: 0.5 } : {}) });
      await load.stop();
      await cluster.restart(...cluster.ids);
      await cluster.recovered();
    }
    await load.readAll();
    load.expectLinearizable();
    await cluster.caughtUp();
    expect(new Set(await cluster.contents()).size).toBe(1);
  });

  const installed = "the database was replaced by a snapshot";
  const moments: readonly [string, string, RewindOptions][] = [
    ["just after a snapshot is installed", installed, {}],
    ["just before a snapshot is installed", "received a snapshot", {}],
    [
      "that keeps some unsynced data just after a snapshot is installed",
      installed,
      { keep: 0.5, names: "all" },
    ],
  ];

  it.each(moments.slice(0, cases(moments.length, 1)))(
    "a node recovers from a power cut %s",
    async (_when, message, cut) => {
      cluster = await start();
      const db = cluster.connect({ deadlineMs: 60_000 });
      await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, blob BLOB)");
      const insert = db.prepare("INSERT INTO t(blob) VALUES (randomblob(5000))");
      const [away] = await cluster.followers();
      if (away === undefined) throw new Error("no follower");
      await cluster.kill(away);
      const insertRows = async (rows: number) => {
        for (let at = 0; at < rows; at += 50)
          await Promise.all(Array.from({ length: 50 }, () => insert.run()));
      };
      await insertRows(500);
      const { index } = await insert.run();
      await insertRows(50);
      // The leader first drops only the entries that the node has, and keeps the rest until it
      // considers the node unreachable.
      for (const id of cluster.ids)
        if (id !== away) await untilDropped(index, () => cluster.logOf(id));
      await cluster.restart(away);
      await until(message, () => has(away, message));
      // A later checkpoint would hide a missing sync.
      const synced = cluster.power
        ?.trace()
        .filter(({ fate, blocks }) => fate === "synced" && blocks > 0);
      const sizes = synced?.filter(({ path }) =>
        path.startsWith(`node${away}/snapshots/databases-incoming/`),
      );
      expect(sizes?.reduce((sum, { blocks }) => sum + blocks * 512, 0)).toBeGreaterThan(2_500_000);
      await cluster.cutPower({ seed, ...cut });
      await cluster.restart(...cluster.ids);
      await cluster.recovered();
      await insert.run();
      expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 552 });
      await cluster.caughtUp();
      expect(new Set(await cluster.contents()).size).toBe(1);
    },
  );
});
