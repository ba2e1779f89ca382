/** Disk faults: slow, hanging, full, failing and corrupting disks, and restored copies. */

import { holdsEntry } from "../../../src/node/consensus/restore-raft.ts";
import type { Rot } from "../disk-faults.ts";
import { syncedCopy, worstCase } from "../sim-log.ts";
import { anyHost, type Strike } from "./strike.ts";

export function slowDisk(strike: Strike): void {
  const { world, random } = strike;
  const { faults } = anyHost(strike);
  world.coverage.add("disk slow");
  faults.slowMs = random.next() * random.next() * 60;
  faults.tail = random.next() * 0.05;
  strike.mend(1_000 + random.next() * 4_000, () => {
    faults.slowMs = 0;
    faults.tail = 0;
  });
}

/** Stalls a disk for a while, or until the end of the fault phase. */
export function hangDisk(strike: Strike): void {
  const { world, random } = strike;
  const { faults } = anyHost(strike);
  const comesBack = random.chance(0.7);
  world.coverage.add(comesBack ? "disk stalls" : "disk hangs");
  faults.hang();
  if (comesBack) strike.mend(random.next() * 3_000, () => faults.answer());
}

export function fillDisk(strike: Strike): void {
  const { world, random } = strike;
  const { faults } = anyHost(strike);
  world.coverage.add("disk full");
  faults.isFull = true;
  strike.mend(200 + random.next() * 4_000, () => {
    faults.isFull = false;
  });
}

export function failDisk(strike: Strike): void {
  const { world, random } = strike;
  const host = anyHost(strike);
  if (host.life === null || !world.atlas.allows(host.id, world.configurations())) return;
  world.atlas.suspect(host.id);
  const what = random.chance(0.5) ? "write" : "sync";
  world.coverage.add(what === "write" ? "failed writes" : "failed syncs");
  host.faults.fail(what, 1 + random.below(3));
}

export function rot(strike: Strike): void {
  const { world, random } = strike;
  const host = anyHost(strike);
  if (!world.atlas.allows(host.id, world.configurations())) return;
  const kind = random.pick<Rot>(["bit", "bit", "lost", "misdirected"]);
  if (!world.rot(host, kind)) return;
  if (kind === "bit") world.coverage.add("bits flipped");
  else world.coverage.add(kind === "lost" ? "sectors lost" : "sectors misdirected");
  // Force a restart later, so that the log is checked.
  strike.mend(500 + random.next() * 4_000, () => {
    if (world.atlas.isSuspect(host.id)) world.end(host, "killed");
    world.start(host);
  });
}

/** Simulates another program writing to main or the catalog of a running node, at most twice. */
export function changeData(strike: Strike): void {
  const { world, random } = strike;
  // With a shorter log, lagging voters would need a snapshot before they can compare, and no
  // healthy node might have one.
  if (!world.keepsWholeLog) return;
  // Often pick the leader, which is the harder case.
  const leader = world.hosts.find(({ life }) => life?.node.status().role === "leader");
  const host = leader !== undefined && random.chance(0.4) ? leader : anyHost(strike);
  if (host.life === null || host.dataChanges >= 2) return;
  if (!world.atlas.allows(host.id, world.configurations()) || !world.changeData(host)) return;
  host.dataChanges += 1;
  world.coverage.add("databases changed");
}

/** Cuts the power during a write, which leaves garbage in the affected sectors. */
export function garble(strike: Strike): void {
  const { world, random } = strike;
  const host = anyHost(strike);
  if (host.life === null || !world.atlas.allows(host.id, world.configurations())) return;
  host.faults.garble = 0.5;
  const before = host.faults.garbled;
  world.end(host, "power cut");
  host.faults.garble = 0;
  if (host.faults.garbled > before) {
    world.coverage.add("sectors garbled");
    world.atlas.suspect(host.id);
  }
  strike.mend(50 + random.next() * 1_000, () => world.start(host));
}

/**
 * Takes a snapshot of a running machine, and restores it after the node has acknowledged more
 * entries to a leader.
 */
export function restoreOlderCopy(strike: Strike): void {
  const { world, random } = strike;
  const host = anyHost(strike);
  const { id, incarnation, faults } = host;
  const isIntact = () => world.atlas.isWhole(id) && !host.isInjured && faults.refusals.EIO === 0;
  // A single founder refuses to start with a log that it cannot trust.
  if (world.founders.length < 2 || host.life?.view.raft == null || !isIntact()) return;
  const disk = syncedCopy(faults.disk);
  const log = worstCase(id, faults.disk);
  const database = host.store.copy();
  if (!holdsEntry(log, database.mark)) return;
  strike.later(50 + random.next() * 1_500, () => {
    const witness = world.running.find(({ view }) => {
      const matchIndex = view.progress.find((peer) => peer.id === id)?.matchIndex ?? 0;
      return view.id !== id && matchIndex > log.lastIndex();
    });
    const isAllowed = isIntact() && world.atlas.allows(id, world.configurations());
    if (witness === undefined || host.incarnation !== incarnation || !isAllowed) return;
    world.end(host, "power cut");
    world.restore(host, disk, database, witness.transport);
    strike.mend(random.next() * 500, () => world.start(host));
    // All nodes that could prove the rollback may be gone. In that case, the operator empties the
    // directory.
    strike.mend(3_000, () => {
      if (host.rollbackWitness !== null) world.replaceByHand(host);
    });
  });
}
