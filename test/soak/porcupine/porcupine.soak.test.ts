/** Checks the histories of a correct and a broken client with Porcupine. */

import { afterEach, expect, test } from "vitest";
import { FaultCluster } from "../../support/clusters/cluster.ts";
import { Load, type LoadTarget } from "../../support/histories/load.ts";
import { seed } from "../../support/runner/cases.ts";
import { askPorcupine } from "./porcupine.ts";

let cluster: FaultCluster;

afterEach((context) => cluster.finish(context));

test.for([
  ["accepts a correct client", "linearizable", /^Ok$/],
  ["rejects a client that presents stale reads as linearizable", "stale", /^Illegal/],
] as const)("Porcupine %s", { tags: ["go"] }, async ([, consistency, verdict]) => {
  cluster = await FaultCluster.start();
  await cluster.network.change(cluster.network.links(), { delayMs: 15 });
  const connect: LoadTarget["connect"] = (options) => cluster.connect({ ...options, consistency });
  const load = new Load({ ids: cluster.ids, connect }, { seed, keys: 4 });
  await load.start();
  await load.progress(3_000, 300_000);
  await load.stop();
  expect(askPorcupine("register", load.registers.operations())).toMatch(verdict);
  expect(askPorcupine("list", load.lists.operations())).toMatch(verdict);
});
