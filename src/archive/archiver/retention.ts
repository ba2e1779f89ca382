/**
 * Retention: removes expired base copies and the log before the oldest remaining copy.
 *
 * Ages use log time, which follows a majority of the nodes' clocks. A forward clock jump can still make everything look old, so
 * each run removes only a few copies.
 */

import type { Archive } from "../archive.ts";
import { type BaseManifest, damagedIds } from "../base-copy.ts";
import { listCopies, requireReadable, timeOfCopy } from "../coverage.ts";

/** Minimum number of complete base copies to keep. */
const BASES_MIN = 2;
/** Maximum copies removed per run. One copy is added per day, so this is enough to catch up. */
const REMOVED_MAX = 2;
/** Grace period for restores that started just before their target expired. */
const GRACE_MS = 86_400_000;

/** Returns the oldest copy needed to restore every point in the last `keepMs`, or null if nothing may be removed. */
function firstToKeep(bases: readonly BaseManifest[], keepMs: number): BaseManifest | null {
  const newest = bases.at(-1);
  if (newest === undefined) return null;
  const oldestMs = timeOfCopy(newest) - keepMs - GRACE_MS;
  let first = 0;
  // A copy is needed until its successor is old enough to cover the whole retention period.
  while (first < bases.length - BASES_MIN) {
    const next = bases[first + 1];
    if (next === undefined || timeOfCopy(next) > oldestMs) break;
    first += 1;
  }
  // A database that is damaged in that copy is restored from the newest earlier one that has it intact.
  const damaged = bases.slice(0, first + 1).map(damagedIds);
  const sources = (damaged[first] ?? []).map((id) =>
    damaged.findLastIndex((ids) => !ids.includes(id)),
  );
  const kept = bases[Math.max(0, Math.min(first, REMOVED_MAX, ...sources))];
  // If that copy is more recent, the objects before it are still within the retention period, even if they look damaged.
  return kept !== undefined && timeOfCopy(kept) <= oldestMs ? kept : null;
}

/** Removes expired objects. Damaged copies do not count as starting points. An interrupted run is completed by the next one. */
export async function removeExpired(archive: Archive, keepMs: number): Promise<void> {
  const copies = await listCopies(archive);
  requireReadable(copies);
  const { complete: bases, forks } = copies;
  // After a fork, the newer copies may belong to the wrong cluster.
  if (forks.length > 0) return;
  const first = firstToKeep(bases, keepMs);
  if (first === null || bases.length < BASES_MIN) return;
  const expired: string[] = [];
  for await (const { key } of archive.baseObjects()) {
    if (archive.baseIndexOf(key) >= first.index) break;
    expired.push(key);
  }
  // Remove the manifests first, so that a copy never appears complete while pieces are missing.
  for (const key of expired.filter(isManifest)) await archive.remove(key);
  for (const key of expired) if (!isManifest(key)) await archive.remove(key);
  for await (const object of archive.logs(0)) {
    if (object.last > first.index) break;
    await archive.remove(archive.logKey(object));
  }
}

function isManifest(key: string): boolean {
  return key.endsWith(".json");
}
