/**
 * Checks the linearizability tests themselves: the clients' history must show each fault that is
 * injected into the nodes.
 */

import { afterEach, describe, expect, it } from "vitest";
import { FaultCluster } from "../support/clusters/cluster.ts";
import type { InjectedFault } from "../support/faults/injected-faults.ts";
import { type FaultName, Nemesis } from "../support/faults/nemesis.ts";
import { Bank } from "../support/histories/bank.ts";
import { checkLinearizable } from "../support/histories/linearizability.ts";
import { appendList, register } from "../support/histories/linearizability-models.ts";
import { Load, type LoadOptions, type Mix } from "../support/histories/load.ts";

const INSERTS: Mix = { read: 3, insert: 7, write: 0, delete: 0, "compare-and-set": 0, list: 0 };

let cluster: FaultCluster;

afterEach((context) => cluster.finish(context));

interface Trap {
  readonly load?: LoadOptions;
  readonly faults?: readonly FaultName[];
  readonly durationMs?: readonly [number, number];
}

/**
 * Runs clients and faults until the history is not linearizable. Returns the report, or "" if no
 * violation is found.
 */
async function findViolation(trap: Trap, rounds: number): Promise<string> {
  const { load: own = {}, faults = [], durationMs = [50, 200] } = trap;
  const load = new Load(cluster, { keys: 6, paceMs: 5, operationsPerKey: 300, ...own });
  const nemesis = new Nemesis(cluster, { seed: 1, durationMs });
  for (let round = 0; round < rounds; round += 1) {
    await cluster.network.change(cluster.network.links(), { delayMs: 15 });
    await load.start();
    await load.progress(150);
    for (const fault of faults) await nemesis.strike(fault);
    await load.progress(50);
    await load.stop();
    const cells = checkLinearizable(register, load.registers.operations());
    const lists = checkLinearizable(appendList, load.lists.operations());
    for (const { kind, report } of [cells, lists]) if (kind === "violation") return report;
  }
  return "";
}

const LATE_ERRORS: Trap = {
  // Two clients insert the same new rows on an isolated leader, and time out before they can retry
  // on the next leader.
  load: { keys: 2, operationsPerKey: 12, clients: 18, mix: INSERTS, deadlineMs: 400 },
  faults: ["isolate the leader"],
  durationMs: [1_200, 1_500],
};
const REPEATS: Trap = { faults: ["reset the clients' connections"] };

describe("injected faults", () => {
  const faults: readonly [InjectedFault, string, Trap][] = [
    ["answer-before-quorum", "answers before a majority has the write", {}],
    ["skip-read-index", "reads without a quorum round", {}],
    ["error-before-commit", "returns an error before its cause is committed", LATE_ERRORS],
    ["no-dedup", "applies a repeated write twice", REPEATS],
  ];

  it.for(faults)(
    "the checker detects the injected fault %s, in which a node %s",
    { timeout: 240_000 },
    async ([fault, , trap]) => {
      cluster = await FaultCluster.start({ fault });
      expect(await findViolation(trap, 20)).toMatch(/key .*: not linearizable/);
    },
  );

  const traps: readonly [string, Trap][] = [
    ["retried writes", REPEATS],
    ["errors from an isolated leader", LATE_ERRORS],
  ];

  it.for(traps)(
    "without an injected fault, the checker reports no violation for %s",
    { timeout: 240_000 },
    async ([, trap]) => {
      cluster = await FaultCluster.start();
      expect(await findViolation(trap, 2)).toBe("");
    },
  );

  it("the serializability checker detects commits whose results were not validated", async () => {
    cluster = await FaultCluster.start({ fault: "no-comparison" });
    const runRounds = async () => {
      for (let seed = 1; seed <= 20; seed += 1) {
        const bank = new Bank(cluster, seed);
        await bank.start();
        await bank.progress(100);
        await bank.finish();
      }
    };
    await expect(runRounds()).rejects.toThrow(/has read/);
  });
});
