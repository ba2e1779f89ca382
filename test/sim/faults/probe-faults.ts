/**
 * Replaces a leader while a client confirms its reads. The client still reaches all nodes,
 * including those that stay with the old leader.
 */

import { isJoint } from "../../../src/raft/membership.ts";
import { isVoter } from "../../../src/raft/quorum.ts";
import type { Host, Life } from "../host.ts";
import { ProbingReader } from "../probing-reader.ts";
import type { World } from "../world.ts";
import { READ } from "./lease-faults.ts";
import { clock } from "./process-faults.ts";
import { type Strike, shuffled } from "./strike.ts";

const READS = 50;
/** How long a fault may wait for a joint configuration, which lasts only a few round trips. */
const AMBUSH_MS = 2_000;

export function deposeProbed(strike: Strike): void {
  const { world, random } = strike;
  if (world.hosts.length > world.founders.length) ambush(strike, AMBUSH_MS);
  const leader = leaderOf(world);
  if (leader !== undefined && world.hosts.length > 1) depose(strike, leader, random.next() * 40);
}

function leaderOf({ hosts }: World): Host | undefined {
  return hosts.find(({ life, paused }) => !paused && life?.view.raft?.status().role === "leader");
}

/** Deposes the leader of a joint configuration. Slow disks prolong that, but not the rounds. */
function ambush(strike: Strike, leftMs: number): void {
  const { world, random } = strike;
  if (leftMs <= 0) return;
  const isPlanned = [...world.intents].some((steps) => steps.length > 1);
  const leader = isPlanned ? leaderOf(world) : undefined;
  const stepMs = isPlanned ? 1 : 20;
  if (leader?.life == null || !isJoint(leader.life.view.status.configuration))
    return strike.later(stepMs, () => ambush(strike, leftMs - stepMs));
  for (const { faults } of world.hosts) {
    faults.slowMs = 40;
    strike.mend(50, () => {
      faults.slowMs = 0;
    });
  }
  depose(strike, leader, 2 + random.next() * 10);
}

function depose(strike: Strike, leader: Host, afterMs: number): void {
  const { life } = leader;
  if (life === null) return;
  const reader = new ProbingReader(strike.world, strike.random);
  const read = () => reader.query(life, READ, { chunk() {}, failed() {} });
  for (let at = 0; at < READS; at += 1) strike.later(at < 10 ? at : 4 * at - 30, read);
  strike.later(afterMs, () => split(strike, leader, life));
}

/** Cuts off the leader, some learners and some voters, and makes the rest elect a leader. */
function split(strike: Strike, leader: Host, life: Life): void {
  const { world, random } = strike;
  if (leader.life !== life) return;
  const { configuration } = life.view.status;
  const others = shuffled(
    world.hosts.filter((host) => host !== leader),
    random,
  );
  const voters = others.filter(({ id }) => isVoter(configuration, id));
  const leaving = voters.slice(0, Math.floor(configuration.voters.length / 2) + 1);
  const staying = [
    leader,
    ...others.filter((host) => !leaving.includes(host) && random.chance(0.8)),
  ];
  if (!leader.paused && leaving[0] !== undefined && random.chance(0.2))
    life.node.transferLeadership({ to: leaving[0].id, timeoutMs: 500 }, { done() {}, failed() {} });
  strike.later(random.next() * 3, () => {
    for (const host of others.filter((other) => !staying.includes(other))) {
      for (const { id } of staying) world.network.cutBothWays(id, host.id);
      world.network.reset(leader.id, host.id);
    }
    if (random.chance(0.3)) clock(strike);
    for (const host of staying) {
      if (host.life === null || host.paused || !random.chance(0.4)) continue;
      world.pause(host, "with its clock");
      strike.mend(40 + random.next() * 60, () => world.resume(host));
    }
  });
  strike.mend(200 + random.next() * 300, () => world.network.heal());
}
