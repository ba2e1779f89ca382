/**
 * Tests linearizability while processes are killed and paused and the network is partitioned.
 * `make soak` runs at least 20,000 operations and every fault twice.
 */

import { afterEach, expect, it } from "vitest";
import { FaultCluster } from "../support/clusters/cluster.ts";
import { FAULT_NAMES, type FaultName, Nemesis } from "../support/faults/nemesis.ts";
import { Load } from "../support/histories/load.ts";
import { cases, isSoak, seed } from "../support/runner/cases.ts";

let cluster: FaultCluster;

afterEach((context) => cluster.finish(context));

/** The faults of a short run. transactions.test.ts has others. */
const FAULTS: readonly FaultName[] = [
  "kill the leader",
  "freeze the leader and its clock",
  "isolate the leader",
  "starve all processes of CPU time",
  "cut the links from the leader",
  "cut the clients off the leader",
];

it("results stay linearizable under faults", { timeout: 900_000 }, async () => {
  cluster = await FaultCluster.start({ args: ["--readers-max", "1"], freezesClocks: true });
  const load = new Load(cluster, { seed, occupiesLeader: true, paceMs: isSoak ? 20 : 100 });
  const nemesis = new Nemesis(cluster, { seed });
  await load.start();
  // On a busy machine, followers are rarely fast enough to receive reads.
  if (isSoak) await expect.poll(() => load.spreadReads, { timeout: 120_000 }).toBeGreaterThan(0);
  for (const name of isSoak ? nemesis.draw(2 * FAULT_NAMES.length) : FAULTS) {
    await load.progress(cases(500, 100));
    await nemesis.strike(name);
  }
  await load.progress(isSoak ? Math.max(500, 20_500 - load.answered) : 100, 300_000);
  await load.stop();
  await load.readAll();
  const facts = [
    `seed ${seed}`,
    `${load.spreadReads} reads of lists moved to followers`,
    ...nemesis.done,
    JSON.stringify(Object.fromEntries(load.failures)),
  ];
  try {
    facts.push(load.expectLinearizable());
    if (isSoak) expect(load.answered).toBeGreaterThan(20_000);
    await cluster.caughtUp();
    const [first, ...others] = await cluster.contents();
    for (const other of others) expect(other).toBe(first);
  } finally {
    process.stdout.write(`${facts.join("\n")}\n`);
  }
});
