/**
 * Adds, removes, kills and wipes cluster members while clients write, and checks that no
 * acknowledged write is lost. `make soak` runs this for three minutes.
 */

import { afterEach, expect, it } from "vitest";
import { type Action, Churn } from "../support/faults/churn.ts";
import { Load } from "../support/histories/load.ts";
import { cases, isSoak, seed } from "../support/runner/cases.ts";

const LONG_MS = 3 * 60_000;

/**
 * Grows the cluster from three to five members and back, with every kind of failure along the way.
 */
const SHORT: readonly Action[] = [
  "wipe",
  "grow",
  "kill",
  "grow",
  "damage",
  "transfer",
  "shrink",
  "shrink",
];

let churn: Churn;

afterEach(async ({ task }) => {
  if (task.result?.state === "fail") process.stderr.write(`${churn.cluster.logTail(80)}\n`);
  await churn.cluster.stop();
});

it("no acknowledged write is lost while members are added, removed, killed and wiped", {
  timeout: 1_200_000,
}, async () => {
  churn = await Churn.start(seed);
  const load = new Load(churn, { seed, deadlineMs: 5_000, paceMs: isSoak ? 20 : 300 });
  await load.start();
  if (isSoak) {
    const end = performance.now() + LONG_MS;
    while (performance.now() < end) {
      await load.progress(50);
      await churn.act();
    }
    // Shrink the cluster back to three members.
    while ((await churn.members()).length > 3) await churn.act("shrink");
  } else {
    for (const action of SHORT) {
      await load.progress(20);
      await churn.act(action);
    }
  }
  await churn.settled();
  await load.progress(cases(100, 20));
  await load.stop();
  await load.readAll();
  const facts = [`seed ${seed}`, ...churn.done, JSON.stringify(churn.counts)];
  facts.push(JSON.stringify(Object.fromEntries(load.failures)));
  try {
    facts.push(load.expectLinearizable());
    const [first, ...others] = await churn.contents();
    expect(others).toHaveLength(2);
    for (const other of others) expect(other).toBe(first);
  } finally {
    process.stdout.write(`${facts.join("\n")}\n`);
  }
});
