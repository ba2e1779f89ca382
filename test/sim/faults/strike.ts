/** The context of one fault: the cluster, random values, and timers. */

import type { Host } from "../host.ts";
import type { Prng } from "../prng.ts";
import type { World } from "../world.ts";

export interface Strike {
  readonly world: World;
  /** This fault's own random stream, which is independent of the other faults. */
  readonly random: Prng;
  /** Continues the fault later, unless the fault phase is over. */
  later(delayMs: number, run: () => void): void;
  /** Ends the fault later, even if the fault phase is over by then. */
  mend(delayMs: number, run: () => void): void;
}

/** Returns a random member, whether or not it is running. */
export function anyHost({ world, random }: Strike): Host {
  return random.pick(world.hosts);
}

/** Returns two different members, or null if there is only one. */
export function anyPair({ world, random }: Strike): readonly [Host, Host] | null {
  if (world.hosts.length < 2) return null;
  const first = random.pick(world.hosts);
  const second = random.pick(world.hosts.filter((host) => host !== first));
  return [first, second];
}

/** Returns the items in random order. */
export function shuffled<T>(items: readonly T[], random: Prng): T[] {
  const order = [...items];
  for (let at = order.length - 1; at > 0; at -= 1) {
    const other = random.below(at + 1);
    [order[at], order[other]] = [order[other] as T, order[at] as T];
  }
  return order;
}
