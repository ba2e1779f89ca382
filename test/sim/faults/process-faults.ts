/** Process and machine faults: kills, power cuts, pauses, incorrect clocks and lost disks. */

import type { Host } from "../host.ts";
import { anyHost, type Strike } from "./strike.ts";

/**
 * Crashes one node, or occasionally all of them. A node sometimes stays down for so long that it
 * needs a snapshot.
 */
export function crash(strike: Strike): void {
  const { world, random } = strike;
  const how = random.chance(0.4) ? "killed" : "power cut";
  const victims = random.chance(0.12) ? world.hosts : [anyHost(strike)];
  for (const host of victims) {
    if (host.life === null) continue;
    world.coverage.add(how === "killed" ? "kills" : "power cuts");
    world.end(host, how);
    const awayMs = random.chance(0.15) ? 6_000 : 1_500;
    strike.mend(20 + random.next() * awayMs, () => world.start(host));
  }
}

export function pause(strike: Strike): void {
  const { world, random } = strike;
  const host = anyHost(strike);
  if (host.life === null || host.paused) return;
  world.coverage.add("pauses");
  strike.mend(random.next() * 2_500, () => world.resume(host));
  world.pause(host, random.chance(0.5) ? "alone" : "with its clock");
}

/** Changes the clock's speed by up to 10 %, or the wall clock by up to an hour. */
export function clock(strike: Strike): void {
  const { world, random } = strike;
  const host = anyHost(strike);
  if (random.chance(0.5)) {
    world.coverage.add("clock drifts");
    host.clockRate = 0.9 + random.next() * 0.2;
    host.life?.environment.drift(host.clockRate);
    return;
  }
  world.coverage.add("wall clock jumps");
  host.wallOffsetMs += Math.floor((random.next() - 0.5) * 7_200_000);
  if (host.life !== null) host.life.environment.wallOffsetMs = host.wallOffsetMs;
}

/** Replaces a disk with an empty one, if the cluster can survive that. */
export function wipe(strike: Strike): void {
  const { world, random } = strike;
  const host = anyHost(strike);
  if (!world.atlas.allows(host.id, world.configurations())) return;
  world.coverage.add("wipes");
  replaceDisk(strike, host);
  strike.mend(50 + random.next() * 1_500, () => world.start(host));
}

export function replaceDisk({ world }: Strike, host: Host): void {
  world.end(host, "power cut");
  world.wipe(host);
}
