/**
 * The liveness phase first repairs a random quorum, which must make progress, and then repairs all
 * nodes.
 */

import { isQuorum } from "./checkers/configuration-chain.ts";
import { shuffled } from "./faults/strike.ts";
import type { Host } from "./host.ts";
import { FAIR } from "./network.ts";
import type { Prng } from "./prng.ts";
import type { World } from "./world.ts";

/** Chooses nodes with intact disks that form a quorum of every possible configuration. */
export function chooseCore(world: World, random: Prng): readonly Host[] {
  const configurations = world.configurations();
  const core: Host[] = [];
  for (const host of shuffled(world.hosts, random)) {
    const isBlank = world.referee.disks.of(host.id).lastIndex === 0;
    if (isBlank || !world.atlas.isWhole(host.id)) continue;
    core.push(host);
    const ids = core.map(({ id }) => id);
    if (configurations.every((configuration) => isQuorum(configuration, ids))) return core;
  }
  return world.hosts;
}

export function mendCore(world: World, core: readonly Host[], random: Prng): void {
  world.network.weather = FAIR;
  for (const host of core) mendHost(world, host);
  for (const a of core) {
    for (const b of core) if (a !== b) world.network.mend(a.id, b.id);
  }
  for (const host of world.hosts) if (!core.includes(host)) giveUp(world, host, core, random);
}

function giveUp(world: World, host: Host, core: readonly Host[], random: Prng): void {
  const { network } = world;
  if (random.chance(0.5)) {
    world.end(host, "killed");
    world.givenUp.add(host);
  }
  for (const { id } of core) {
    if (random.chance(0.5)) network.link(id, host.id).isCut = true;
    if (random.chance(0.5)) network.link(host.id, id).isCut = true;
  }
  network.givenUp.add(host.id);
}

export function mendAll(world: World): void {
  world.givenUp.clear();
  world.network.givenUp.clear();
  world.network.weather = FAIR;
  world.network.heal();
  for (const host of world.hosts) mendHost(world, host);
}

function mendHost(world: World, host: Host): void {
  host.faults.mend();
  world.resume(host);
  world.start(host);
}
