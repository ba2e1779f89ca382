/**
 * Runs transactions with both kinds of locking on a few accounts while processes are killed and
 * paused and the network is partitioned. They must be strictly serializable, and each must take
 * effect at most once and as reported.
 */

import { afterEach, expect, it } from "vitest";
import { FaultCluster } from "../support/clusters/cluster.ts";
import { FAULT_NAMES, type FaultName, Nemesis } from "../support/faults/nemesis.ts";
import { Bank } from "../support/histories/bank.ts";
import { cases, isSoak, seed } from "../support/runner/cases.ts";

let cluster: FaultCluster;

afterEach((context) => cluster.finish(context));

/** The faults of a short run. faults.test.ts has others. */
const FAULTS: readonly FaultName[] = [
  "kill the leader",
  "isolate the leader",
  "reset the clients' connections",
];

it("concurrent transactions stay serializable under faults", { timeout: 900_000 }, async () => {
  cluster = await FaultCluster.start({ freezesClocks: true });
  const nemesis = new Nemesis(cluster, { seed });
  const bank = new Bank(cluster, seed);
  await bank.start();
  try {
    for (const name of isSoak ? nemesis.draw(2 * FAULT_NAMES.length) : FAULTS) {
      await bank.progress(cases(100, 15));
      await nemesis.strike(name);
    }
    await bank.progress(cases(30, 15));
    await bank.finish();
  } finally {
    const results = JSON.stringify(Object.fromEntries(bank.results));
    process.stdout.write([`seed ${seed}`, ...nemesis.done, results, ""].join("\n"));
  }
  await cluster.caughtUp();
  const [first, ...others] = await cluster.contents();
  for (const other of others) expect(other).toBe(first);
});
