/**
 * Cuts the power to all nodes simultaneously under load. Unsynced data is lost in whole or in part,
 * but acknowledged writes must survive. The soak also disables individual syncs to show that a
 * missing one would be noticed.
 */

import { afterEach, describe, expect, it } from "vitest";
import { FaultCluster } from "../support/clusters/cluster.ts";
import type { RewindOptions } from "../support/faults/power-cut.ts";
import { Load } from "../support/histories/load.ts";
import { cases, isSoak, seed } from "../support/runner/cases.ts";
import { randomOf } from "../support/runner/random.ts";

let cluster: FaultCluster;

afterEach((context) => cluster?.finish(context));

/**
 * Repeatedly puts the cluster under load, cuts its power and restarts it. Throws if an acknowledged
 * write is missing.
 */
async function cutAgainAndAgain(
  cuts: readonly RewindOptions[],
  recoveryMsMax = 60_000,
): Promise<void> {
  const load = new Load(cluster, { seed, paceMs: 5 });
  const random = randomOf(seed);
  for (const cut of cuts) {
    await load.start();
    await load.progress(100 + random() * 200);
    await cluster.cutPower({ ...cut, seed });
    await load.stop();
    await cluster.restart(...cluster.ids);
    await cluster.recovered(recoveryMsMax);
  }
  await load.readAll();
  load.expectLinearizable();
  await cluster.caughtUp();
  cluster.requireNoQuarantine();
  const [first, ...others] = await cluster.contents();
  for (const other of others) expect(other).toBe(first);
}

describe("a power cut", { tags: ["power-cut"], timeout: 600_000 }, () => {
  it("no acknowledged write is lost when all nodes lose power, even in directories that they created", async () => {
    cluster = await FaultCluster.start({
      powerCut: { realSync: false },
      directoriesMadeBy: "node",
      directConnections: true,
    });
    const kinds: RewindOptions[] = [
      {},
      { keep: 0.5, piece: "sector", names: "all" },
      { keep: 0.5, piece: "page" },
      { keep: 0.9, piece: "sector" },
    ];
    await cutAgainAndAgain(Array.from({ length: cases(24, 2) }, (_, at) => kinds[at % 4] ?? {}));
  });

  if (!isSoak) return;

  // The WAL is not listed, because its sync matters only for a power cut during a checkpoint, which
  // the test cannot time.
  const missing: readonly [string, string, RewindOptions][] = [
    ["the log's records are", "dsync:*/log/*.wal", {}],
    ["segment file names are", "dir:*/log", {}],
    ["SQLite's file is", "fsync:*/databases/1.db", { keep: 0.5, names: "all" }],
    ["the zeros in new segments are", "fdatasync:*.wal.new", {}],
    ["the node's identity is", "*/log/meta.*", {}],
  ];

  it.for(missing)(
    "a power cut loses acknowledged writes if %s not synced",
    async ([, ignored, cut]) => {
      cluster = await FaultCluster.start({
        powerCut: { realSync: false, ignore: [ignored] },
        directConnections: true,
      });
      await expect(cutAgainAndAgain([cut], 10_000)).rejects.toThrow(
        /no leader was elected|not linearizable|ended by itself|has halted|no such table|quarantined/,
      );
    },
  );
});
