/**
 * Retention: removes expired chains of base copies and the log before the oldest remaining copy.
 *
 * Ages use log time, which follows a majority of the nodes' clocks. A forward clock jump can still
 * make everything look old, so each run removes only a few copies.
 */

import type { LogIndex } from "../../raft/entry.ts";
import { parseImageName } from "../../wire/image-codec.ts";
import { type Archive, MANIFEST } from "../archive.ts";
import { type BaseManifest, chainStart, damagedIds } from "../base-copy.ts";
import { type ListedCopies, listCopies, requireReadable, timeOfCopy } from "../coverage.ts";
import { parseMark } from "../image-marks.ts";
import type { ArchiverParts } from "./archiver-parts.ts";
import { CHAIN_MS_MAX } from "./copy-policy.ts";

/** Minimum number of complete full copies to keep. */
const BASES_MIN = 2;
/**
 * Maximum copies removed per run, unless the oldest chain has more. One copy is added per run, so
 * this is enough to catch up.
 */
const REMOVED_MAX = 2;
/** Grace period for restores that started just before their target expired. */
const GRACE_MS = 86_400_000;

/** The oldest copy to keep, and the log time from which images are needed. */
type Beginning = Pick<BaseManifest, "index" | "timeMs">;

/**
 * Returns the oldest copy needed to restore every point in the last `keepMs`, or null if nothing
 * may be removed.
 */
async function firstToKeep(
  archive: Archive,
  { complete: bases, manifests }: ListedCopies,
  keepMs: number,
): Promise<BaseManifest | null> {
  const newest = bases.at(-1);
  if (newest === undefined) return null;
  const oldestMs = timeOfCopy(newest) - keepMs - GRACE_MS;
  // The archive can begin only with a copy before which no later copy has a parent.
  const starts = bases.flatMap(({ index }, at) =>
    manifests.every((one) => one.index < index || chainStart(one) >= index) ? [at] : [],
  );
  const latest = starts.at(-BASES_MIN);
  if (latest === undefined) return null;
  let first = 0;
  // A copy is needed until its successor is old enough to cover the whole retention period.
  while (first < latest) {
    const next = bases[first + 1];
    if (next === undefined || timeOfCopy(next) > oldestMs) break;
    first += 1;
  }
  const needed = await oldestSource(archive, bases.slice(0, first + 1));
  const limit = Math.min(needed, Math.max(REMOVED_MAX, starts.find((at) => at > 0) ?? 0));
  const kept = bases[starts.findLast((at) => at <= limit) ?? -1];
  // If that copy is more recent, the objects before it are still within the retention period, even
  // if they look damaged.
  return kept !== undefined && timeOfCopy(kept) <= oldestMs ? kept : null;
}

/**
 * Like `firstToKeep`, by the times in the listing. Those do not show where a chain begins, so this
 * keeps all copies that the oldest needed one can build on.
 * @returns null unless one of those has its manifest in cold storage
 * @throws Error if they may be the last that have a database intact
 */
async function firstAmongCold(
  archive: Archive,
  { complete, cold }: ListedCopies,
  keepMs: number,
): Promise<Beginning | null> {
  const copies: { readonly index: LogIndex; readonly storedMs: number }[] = [];
  for await (const { key, storedMs = Number.NaN } of archive.baseObjects())
    if (key.endsWith(`/${MANIFEST}`)) copies.push({ index: archive.baseIndexOf(key), storedMs });
  // A forward jump of either clock alone removes nothing.
  const nowMs = Math.min(complete.at(-1)?.timeMs ?? 0, copies.at(-1)?.storedMs ?? 0);
  const needed = copies.findLast(({ storedMs }) => storedMs <= nowMs - keepMs - GRACE_MS);
  // An upload takes time, so a chain's manifests may be further apart than its copies.
  const timeMs = (needed?.storedMs ?? 0) - CHAIN_MS_MAX - GRACE_MS;
  const index = copies.find(({ storedMs }) => !(storedMs < timeMs))?.index ?? 0;
  if (!cold.some((one) => one >= index)) return null;
  if (
    needed === undefined ||
    complete.some((one) => one.index >= index && damagedIds(one).length === 0)
  )
    return { index, timeMs: Math.max(0, timeMs) };
  throw new Error(
    "all readable copies have a damaged database, and the others are in cold storage",
  );
}

/**
 * Returns the position of the oldest copy that a restore from the last one needs. A database that
 * is damaged in the last copy is restored from the newest one that has it intact. Failing that,
 * `--keep-damaged` uses the newest one that has it whole.
 */
async function oldestSource(archive: Archive, bases: readonly BaseManifest[]): Promise<number> {
  let oldest = 0;
  let lacking: number[] | null = null;
  const newestWithAllEntries = new Map<number, number>();
  for (const [at, base] of [...bases.entries()].reverse()) {
    const parts = await archive.damagedDatabases(base);
    // A restore skips this copy too.
    if (parts === null) continue;
    const damaged = new Set(parts.map(({ id }) => id));
    if (lacking === null || lacking.some((id) => !damaged.has(id))) oldest = at;
    lacking = (lacking ?? [...damaged]).filter((id) => damaged.has(id));
    if (lacking.length === 0) break;
    for (const { id, check } of parts) {
      const hasAllEntries = check.kind === "damaged" && check.isIncomplete !== true;
      if (hasAllEntries && !newestWithAllEntries.has(id)) newestWithAllEntries.set(id, at);
    }
  }
  for (const id of lacking ?? []) oldest = Math.min(oldest, newestWithAllEntries.get(id) ?? oldest);
  return oldest;
}

/**
 * Removes expired objects. Damaged copies do not count as starting points. An interrupted run is
 * completed by the next one.
 * @returns a log time before which no image is needed
 */
export async function removeExpired(archive: Archive, keepMs: number): Promise<number> {
  const copies = await listCopies(archive);
  requireReadable(copies);
  // After a fork, the newer copies may belong to the wrong cluster.
  if (copies.forks.length > 0) return 0;
  const first =
    (copies.cold.length > 0 ? await firstAmongCold(archive, copies, keepMs) : null) ??
    (await firstToKeep(archive, copies, keepMs));
  if (first === null) return copies.manifests[0]?.timeMs ?? 0;
  const expired: string[] = [];
  for await (const { key } of archive.baseObjects()) {
    if (archive.baseIndexOf(key) >= first.index) break;
    expired.push(key);
  }
  // Remove the manifests first, so that a copy never appears complete while pieces are missing.
  // The newest goes first, so that no copy outlives its parent.
  for (const key of expired.filter(isManifest).reverse()) await archive.remove(key);
  for (const key of expired) if (!isManifest(key)) await archive.remove(key);
  for await (const object of archive.logs(0)) {
    if (object.last > first.index) break;
    await archive.remove(archive.logKey(object));
  }
  for (const mark of await archive.imageMarks()) {
    if ((parseMark(mark)?.timeMs ?? first.timeMs) < first.timeMs)
      await archive.remove(archive.imageMarkKey(mark));
  }
  return first.timeMs;
}

/**
 * Removes the images of abandoned uploads, and those that were published before the log time
 * `beginsMs`.
 */
export async function removeUnusedImages(
  archive: Archive,
  { images }: Pick<ArchiverParts, "images">,
  beginsMs: number,
): Promise<void> {
  const stored = await archive.images();
  if (stored.size === 0) return;
  const list = await images?.(beginsMs);
  // After a fork, an unknown image may belong to the other cluster.
  if (list == null || (await archive.isForked())) return;
  const needed = new Set(list.published.map(({ name }) => name));
  for (const [name, objects] of stored) {
    const { index = 0, tag = "" } = parseImageName(name) ?? {};
    if (index > list.index || list.pending.includes(tag) || needed.has(name)) continue;
    for (const { key } of objects) await archive.remove(key);
  }
}

function isManifest(key: string): boolean {
  return key.endsWith(".json");
}
