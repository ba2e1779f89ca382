/**
 * Faults of one database, on one node, on the leader or on all nodes. They are not limited to a
 * minority.
 */

import { writeFileSync } from "node:fs";
import { removeDatabaseFiles } from "../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { corruptIndex } from "../../support/faults/damage.ts";
import { anyHost, type Strike } from "./strike.ts";

/** @param value differs between nodes, so that they diverge without a majority */
const HARMS = {
  "goes missing": (path: string) => removeDatabaseFiles(path),
  "does not open": (path: string) => {
    removeDatabaseFiles(path);
    writeFileSync(path, "not a database");
  },
  "has a corrupt index": (path: string) => corruptIndex(path),
  diverges: (path: string, value: number) =>
    withDatabaseFile(path, {}, (file) => file.exec(`INSERT INTO t VALUES (${value}, -1)`)),
};
const KINDS = [...Object.keys(HARMS), "diverges", "crashes the writer", "crashes its check"];

export function breakDatabase(strike: Strike): void {
  const { world, random } = strike;
  const leader = world.hosts.find(({ life }) => life?.node.status().role === "leader");
  const hosts = random.pick([
    [anyHost(strike)],
    [anyHost(strike)],
    [leader ?? anyHost(strike)],
    world.hosts,
  ]);
  const kind = random.pick(KINDS);
  for (const host of hosts) {
    const { store, life } = host;
    const victim = store.locate?.(world.victim ?? "");
    if (victim === undefined) continue;
    world.note(host, `the victim ${kind}`);
    world.victimFaults += 1;
    const harm = HARMS[kind as keyof typeof HARMS];
    if (harm === undefined) {
      store.poison = { id: victim.id, crashes: kind === "crashes the writer" ? "writer" : "check" };
      strike.mend(200 + random.next() * 2_000, () => {
        store.poison = undefined;
      });
      // It must not keep a node from starting either.
      if (random.chance(0.3)) {
        world.end(host, "killed");
        world.start(host);
      }
      continue;
    }
    // With the file open, the writer would notice the change at once.
    life?.engine.crash();
    try {
      harm(victim.path, host.id);
    } catch (error) {
      // The file is broken already, or has no table yet.
      if (!/SQLITE_/.test(`${(error as { code?: string }).code}`)) throw error;
    }
  }
}
