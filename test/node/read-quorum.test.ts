/** Tests which term whole nodes report to clients, in the simulator's world. */

import { expect, test } from "vitest";
import type { Node } from "../../src/node/node.ts";
import { reportTerm } from "../../src/node/read/read-quorum.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { ModelStore } from "../sim/model-engine.ts";
import { World } from "../sim/world.ts";

function aCluster() {
  const world = new World({
    ...{ seed: 1, founders: 3, hosts: 3, victim: null },
    makeStore: (_id, random) => new ModelStore(random),
  });
  const until = (isDone: () => boolean): void => {
    const endMs = world.scheduler.nowMs + 30_000;
    while (!isDone() && world.scheduler.step(endMs)) if (world.error) throw world.error;
    expect(isDone()).toBe(true);
  };
  for (const host of world.hosts) world.start(host);
  until(() => world.running.every(({ node }) => node.status().appliedIndex > 2));
  const first = world.host(1).life?.node as Node;
  const { leader, term, clusterId } = first.status();
  const host = world.host(leader === 1 ? 2 : 1);
  return { world, until, host, term, clusterId, node: () => host.life?.node as Node };
}

test("a follower reports its cluster, its id and its term", () => {
  const { host, term, clusterId, node } = aCluster();
  expect(node().reportTerm()).toEqual({ cluster: clusterId, node: host.id, term });
});

test("a restarted node reports no term before it has heard from the leader", () => {
  const { world, until, host, term, node } = aCluster();
  world.end(host, "killed");
  for (const { id } of world.hosts) if (id !== host.id) world.network.cutBothWays(id, host.id);
  world.start(host);
  until(() => node().status().term === term);
  expect(node().reportTerm().term).toBe(0);
  world.network.heal();
  until(() => node().reportTerm().term === term);
});

test("a node that has lost its disk reports no term before it may vote", () => {
  const { world, until, host, term, node } = aCluster();
  world.end(host, "killed");
  world.wipe(host);
  world.start(host);
  until(() => node().reportTerm().term !== 0);
  expect(node().reportTerm().term).toBe(term);
  expect(host.life?.log.identity.votesFrom).toBeGreaterThan(0);
  expect(node().status().commitIndex).toBeGreaterThanOrEqual(
    host.life?.log.identity.votesFrom ?? 0,
  );
  const following = { currentTerm: 5, leader: 1, commitIndex: 8 } as RaftStatus;
  const termOf = (votesFrom: number) =>
    reportTerm({ clusterId: "ours", nodeId: 2, votesFrom }, following).term;
  expect([termOf(9), termOf(8)]).toEqual([0, 5]);
});

test("a node that has left Raft reports no term", () => {
  const { until, node } = aCluster();
  let isStopped = false;
  node().stop(() => {
    isStopped = true;
  });
  until(() => isStopped);
  expect(node().reportTerm().term).toBe(0);
});
