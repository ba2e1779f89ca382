/** Network faults: partitions, loss, latency, broken connections and redelivered messages. */

import type { NodeId } from "../../../src/raft/entry.ts";
import { FAIR } from "../network.ts";
import { anyHost, anyPair, type Strike, shuffled } from "./strike.ts";

type Cut = (strike: Strike, ids: readonly NodeId[]) => void;

const CUTS: readonly Cut[] = [oneAlone, oneWay, halves, ring, bridge, swizzle];

export function cut(strike: Strike): void {
  const { world, random } = strike;
  const ids = world.hosts.map(({ id }) => id);
  if (ids.length < 2) return;
  // Heal first, or partitions would accumulate until all nodes are isolated.
  world.network.heal();
  random.pick(CUTS)(strike, ids);
  if (random.chance(0.7)) strike.mend(300 + random.next() * 4_000, () => world.network.heal());
}

export function heal({ world }: Strike): void {
  world.network.heal();
  world.network.weather = FAIR;
}

function oneAlone({ world, random }: Strike, ids: readonly NodeId[]): void {
  world.coverage.add("partitions: one alone");
  const victim = random.pick(ids);
  for (const id of ids) if (id !== victim) world.network.cutBothWays(victim, id);
}

/** Restricts one node to only receiving, only sending, or sending to only some nodes. */
function oneWay({ world, random }: Strike, ids: readonly NodeId[]): void {
  world.coverage.add("partitions: one way");
  const { network } = world;
  const victim = random.pick(ids);
  const kind = random.below(3);
  for (const id of ids) {
    if (id === victim) continue;
    if (kind === 0) network.link(victim, id).isCut = true;
    else if (kind === 1) network.link(id, victim).isCut = true;
    else if (random.chance(0.5)) network.link(id, victim).isCut = true;
  }
}

function halves({ world, random }: Strike, ids: readonly NodeId[]): void {
  world.coverage.add("partitions: halves");
  const order = shuffled(ids, random);
  const left = order.slice(0, Math.floor(order.length / 2));
  const right = order.slice(left.length);
  for (const a of left) for (const b of right) world.network.cutBothWays(a, b);
}

/** Lets each node reach only its two neighbours. */
function ring({ world, random }: Strike, ids: readonly NodeId[]): void {
  world.coverage.add("partitions: ring");
  const order = shuffled(ids, random);
  order.forEach((a, at) => {
    order.forEach((b, other) => {
      const apart = Math.abs(at - other);
      if (apart > 1 && apart < order.length - 1) world.network.cutBothWays(a, b);
    });
  });
}

/**
 * Splits the cluster into two groups that share one node. All other nodes reach only their own
 * group.
 */
function bridge({ world, random }: Strike, ids: readonly NodeId[]): void {
  world.coverage.add("partitions: bridge");
  const [, ...others] = shuffled(ids, random);
  const middle = Math.ceil(others.length / 2);
  for (const a of others.slice(0, middle)) {
    for (const b of others.slice(middle)) world.network.cutBothWays(a, b);
  }
}

/** Isolates nodes one after another, and reconnects them in a different order. */
function swizzle(strike: Strike, ids: readonly NodeId[]): void {
  const { world, random } = strike;
  const { network } = world;
  world.coverage.add("partitions: swizzle");
  const victims = shuffled(ids, random).slice(0, Math.ceil(ids.length * random.next()));
  victims.forEach((victim, at) => {
    strike.later(at * 150, () => {
      for (const id of ids) if (id !== victim) network.cutBothWays(victim, id);
    });
  });
  shuffled(victims, random).forEach((victim, at) => {
    strike.mend(victims.length * 150 + 400 + at * 150, () => {
      for (const id of ids) {
        network.mend(victim, id);
        network.mend(id, victim);
      }
    });
  });
}

export function storm({ world, random }: Strike): void {
  world.coverage.add("storms");
  world.network.weather = {
    loss: random.next() * 0.3,
    duplicate: random.next() * 0.3,
    straggle: random.next() * 0.2,
    latencyMs: 0.2 + random.next() * 20,
  };
}

/** Holds back all messages on a link, and then delivers them in a burst. */
export function clog(strike: Strike): void {
  const { world, random } = strike;
  const pair = anyPair(strike);
  if (pair === null) return;
  world.coverage.add("links blocked");
  const [from, to] = pair;
  world.network.clog(from.id, to.id);
  strike.mend(100 + random.next() * 3_000, () => world.network.unclog(from.id, to.id));
}

export function slowLink(strike: Strike): void {
  const { world, random } = strike;
  const pair = anyPair(strike);
  if (pair === null) return;
  world.coverage.add("links slow");
  const link = world.network.link(pair[0].id, pair[1].id);
  link.extraMs = random.next() * 150;
  link.tail = random.next() * 0.1;
}

export function redeliver(strike: Strike): void {
  const { world } = strike;
  const host = anyHost(strike);
  world.coverage.add("redeliveries");
  for (const { id } of world.hosts) if (id !== host.id) world.network.redeliver(id, host.id);
}

export function reset(strike: Strike): void {
  const pair = anyPair(strike);
  if (pair === null) return;
  strike.world.coverage.add("connections reset");
  strike.world.network.reset(pair[0].id, pair[1].id);
}
