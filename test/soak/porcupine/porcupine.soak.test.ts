/** Checks the histories of a correct and a broken client with Porcupine. */

import { expect, test } from "vitest";
import { FaultCluster } from "../../support/clusters/cluster.ts";
import type { ListOperation } from "../../support/histories/linearizability-models.ts";
import { Load, type LoadTarget } from "../../support/histories/load.ts";
import { seed } from "../../support/runner/cases.ts";
import { askPorcupine } from "./porcupine.ts";

test.for([
  ["accepts a correct client", "linearizable", /^Ok$/],
  ["rejects a client that presents stale reads as linearizable", "stale", /^Illegal/],
] as const)("Porcupine %s", { tags: ["go"] }, async ([, consistency, verdict], context) => {
  const cluster = await FaultCluster.start();
  context.onTestFinished((finished) => cluster.finish(finished));
  await cluster.network.change(cluster.network.links(), { delayMs: 15 });
  const connect: LoadTarget["connect"] = (options) => cluster.connect({ ...options, consistency });
  const load = new Load({ ids: cluster.ids, connect }, { seed, keys: 4 });
  await load.start();
  await load.progress(3_000, 300_000);
  await load.stop();
  expect(askPorcupine("register", load.registers.operations())).toMatch(verdict);
  expect(askPorcupine("list", load.lists.operations())).toMatch(verdict);
});

const ITEMS = Array.from({ length: 12 }, (_, item) => item + 1);

test.for([
  ["accepts any order of", ITEMS.toReversed(), /^Ok$/],
  ["rejects the loss of one of", ITEMS.slice(1), /^Illegal/],
  ["rejects the loss of all", [], /^Illegal/],
] as const)("Porcupine %s twelve concurrent appends", { tags: ["go"] }, ([, values, verdict]) => {
  const list = { client: "any", key: "list" };
  const history = ITEMS.map((input): ListOperation => {
    return { ...list, kind: "append", input, output: "ok", invokedAt: input, returnedAt: 100 };
  });
  const times = { invokedAt: 200, returnedAt: 201 };
  history.push({ ...list, kind: "read", input: null, output: { values }, ...times });
  expect(askPorcupine("list", history)).toMatch(verdict);
});
