/**
 * Tests linearizability while processes are killed and paused and the network is partitioned. `make soak` runs at least 20,000
 * operations and every fault twice.
 */

import { afterEach, expect, it } from "vitest";
import { isSoak, seed } from "../support/cases.ts";
import { FaultCluster } from "../support/cluster.ts";
import { assertLinearizable } from "../support/linearizability.ts";
import { appendList, register } from "../support/linearizability-models.ts";
import { Load } from "../support/load.ts";
import { FAULT_NAMES, type FaultName, Nemesis } from "../support/nemesis.ts";

let cluster: FaultCluster;

afterEach((context) => cluster.finish(context));

/**
 * A short test makes three runs with a few faults each, and a soak test makes one run with every fault twice. Each run has its
 * own cluster.
 */
const RUNS: readonly (readonly FaultName[])[] = [
  [
    "kill the leader",
    "pause the leader",
    "isolate the leader",
    "kill a follower",
    "starve all processes of CPU time",
  ],
  ["cut the links from the leader", "kill all", "cut the clients off the leader", "a slow leader"],
];

const runs = isSoak
  ? [{ name: "every fault, twice", faults: [] }]
  : RUNS.map((faults) => ({ name: faults.join(", "), faults }));

it.for(runs)(
  "results stay linearizable under these faults: $name",
  { timeout: 900_000 },
  async ({ faults }) => {
    cluster = await FaultCluster.start({ args: ["--readers-max", "1"] });
    const load = new Load(cluster, { seed, occupiesLeader: true });
    const nemesis = new Nemesis(cluster, { seed });
    await load.start();
    await expect.poll(() => load.spreadReads, { timeout: 120_000 }).toBeGreaterThan(0);
    for (const name of isSoak ? nemesis.draw(2 * FAULT_NAMES.length) : faults) {
      await load.progress(isSoak ? 500 : 250);
      await nemesis.strike(name);
    }
    await load.progress(isSoak ? Math.max(500, 20_500 - load.answered) : 250, 300_000);
    await load.stop();
    await load.readAll();
    const facts = [
      `seed ${seed}`,
      `${load.spreadReads} reads of lists moved to followers`,
      ...nemesis.done,
      JSON.stringify(Object.fromEntries(load.failures)),
    ];
    try {
      load.expectNoAnomalies();
      const cells = assertLinearizable(register, load.registers.operations());
      const lists = assertLinearizable(appendList, load.lists.operations());
      const unknown = cells.unknown + lists.unknown;
      facts.push(
        `${cells.operations + lists.operations} operations, ${unknown} of unknown outcome`,
      );
      if (isSoak) expect(load.answered).toBeGreaterThan(20_000);
      await cluster.caughtUp();
      const [first, ...others] = await cluster.contents();
      for (const other of others) expect(other).toBe(first);
    } finally {
      process.stdout.write(`${facts.join("\n")}\n`);
    }
  },
);
