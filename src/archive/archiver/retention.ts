/**
 * Removes what no restore needs: copies of the database that are too old, and the log before the first one that stays.
 *
 * Ages are log times, which follow a majority of the nodes' clocks. A clock that jumps ahead can still make everything seem old,
 * so each new copy removes at most a few.
 */

import type { Archive } from "../archive.ts";
import type { BaseManifest } from "../base-copy.ts";
import { demandReadable, listCopies, timeOfCopy } from "../coverage.ts";

/** Complete copies that always stay. */
const BASES_MIN = 2;
/** There is a new copy every day, so this is enough to catch up. */
const REMOVED_MAX = 2;
/** A restore that began when its moment was just recent enough may go on for this time. */
const RUNNING_MS_MAX = 86_400_000;

/** Returns the first copy that must stay, so that every moment of the last `keepMs` can be restored. Null: all must. */
function firstToKeep(bases: readonly BaseManifest[], keepMs: number): BaseManifest | null {
  const newest = bases.at(-1);
  if (newest === undefined) return null;
  const oldestMs = timeOfCopy(newest) - keepMs - RUNNING_MS_MAX;
  let first = 0;
  // A copy is needed until the next one is old enough to begin with.
  while (first < Math.min(REMOVED_MAX, bases.length - BASES_MIN)) {
    const next = bases[first + 1];
    if (next === undefined || timeOfCopy(next) > oldestMs) break;
    first += 1;
  }
  const kept = bases[first];
  // Objects before a younger copy are within the period, even if they seem damaged now.
  return kept !== undefined && timeOfCopy(kept) <= oldestMs ? kept : null;
}

/** Damaged copies do not count as a start for restores. After an interruption the next call removes the rest. */
export async function removeExpired(archive: Archive, keepMs: number): Promise<void> {
  const copies = await listCopies(archive);
  demandReadable(copies);
  const { usable: bases, forks } = copies;
  // The newer copies may be those of the wrong cluster.
  if (forks.length > 0) return;
  const first = firstToKeep(bases, keepMs);
  if (first === null || bases.length < BASES_MIN) return;
  const expired: string[] = [];
  for await (const { key } of archive.baseObjects()) {
    if (archive.baseIndexOf(key) >= first.index) break;
    expired.push(key);
  }
  // Manifests sort last in their folder, and must go first: a copy without its pieces must not count.
  for (const key of expired.filter(isManifest)) await archive.remove(key);
  for (const key of expired) if (!isManifest(key)) await archive.remove(key);
  for await (const object of archive.logs(0)) {
    if (object.last > first.index) break;
    await archive.removeLog(object);
  }
}

function isManifest(key: string): boolean {
  return key.endsWith(".json");
}
