/**
 * Lists an archive and feeds the planner (planner.ts) to find out what can be restored, and from
 * which objects.
 */

import { BalsaError } from "../model/errors.ts";
import type { LogIndex } from "../raft/entry.ts";
import { isError } from "../std/error-message.ts";
import type { RestorableRange } from "../wire/generated/messages.ts";
import {
  type Archive,
  ArchiveDamaged,
  type ForkMark,
  isInColdStorage,
  MANIFEST,
  type StoredLog,
} from "./archive.ts";
import {
  type BaseManifest,
  baseFolder,
  chainStart,
  isEssentialPiece,
  nameOfPiece,
} from "./base-copy.ts";
import { findListingStart, type ListingStart } from "./copy-finder.ts";
import { ArchiveKeyError } from "./encryption/archive-keys.ts";
import { indexText, LOG_OBJECT_ENTRIES_MAX } from "./log-object.ts";
import { type KnownDamage, readUsableLog } from "./log-reader.ts";
import {
  type ArchiveGap,
  type ArchivePart,
  type EntryRange,
  EntryRanges,
  planCoverage,
} from "./planner.ts";
import { ObjectMissing, type StoredObject } from "./store.ts";

/** How many days the status and the nodes check, unless they are asked for more. */
export const RECENT_DAYS = 7;
const DAY_MS = 86_400_000;
const IS_COLD = "is in cold storage";

/**
 * The point to restore. A `time` target includes everything committed up to that time, in
 * milliseconds since the epoch.
 */
export type RestoreTarget =
  | { readonly kind: "index"; readonly index: LogIndex }
  | { readonly kind: "time"; readonly timeMs: number }
  | { readonly kind: "latest" };

/** The base copies in an archive, sorted by index. */
export interface ListedCopies {
  /** The copies before this entry were not listed. */
  readonly start: LogIndex;
  /** All readable manifests, including those of damaged copies. */
  readonly manifests: readonly BaseManifest[];
  /** The copies that a restore can start from, even if they lack the pieces of some databases. */
  readonly usable: readonly BaseManifest[];
  /** The usable copies that have all of their pieces, and all pages of their chain. */
  readonly complete: readonly BaseManifest[];
  /** Indexes of all copies, including those with a damaged manifest. */
  readonly indexes: readonly LogIndex[];
  /** One message per damaged or unreadable copy. */
  readonly damaged: readonly string[];
  /**
   * Copies whose manifests could not be downloaded. They may be intact, so a caller that needs such
   * a copy rethrows the error.
   */
  readonly unreadable: readonly { readonly index: LogIndex; readonly error: Error }[];
  /** Indexes of the copies whose manifest is in cold storage. */
  readonly cold: readonly LogIndex[];
  readonly forks: readonly ForkMark[];
  /**
   * The last key of any copy, including one that is still being uploaded. Null if there are no
   * copies.
   */
  readonly lastKey: string | null;
}

export interface ArchiveCoverage {
  /**
   * The restorable ranges. If `first` is after `last`, a copy has entries that the log lacks, and
   * only `latest` is accepted. `lastTimeMs` is the commit time of the last entry in milliseconds
   * since the epoch, or 0 if unknown.
   */
  readonly parts: readonly (ArchivePart & { readonly lastTimeMs: number })[];
  readonly gaps: readonly ArchiveGap[];
  /** One message per object that is known to be damaged. */
  readonly damaged: readonly string[];
  readonly forks: readonly ForkMark[];
}

/** A range in which one database cannot be restored, or none if `database` is null. */
export interface Unrestorable extends EntryRange {
  readonly database: string | null;
  readonly reason: string;
}

export interface RestorePlan {
  /** The copies from the chain of `base` on. */
  readonly copies: ListedCopies;
  readonly base: BaseManifest;
  /**
   * The last entry to apply. For a time target, the roll-forward stops earlier, at the first commit
   * after that time.
   */
  readonly lastIndex: LogIndex;
  /** Upper bounds on the number and total size of the log objects to read. */
  readonly logObjects: number;
  readonly logBytes: number;
  /**
   * The last entry found by the listing. Only the log after the newest copy can extend beyond it.
   */
  readonly archivedIndex: LogIndex;
}

/** A copy whose manifest is readable, and its pieces that the listing does not show as intact. */
interface ListedCopy {
  readonly manifest: BaseManifest;
  readonly lost: readonly { readonly at: number; readonly why: string }[];
}

/**
 * Lists the base copies, and checks each manifest against the names and sizes of its pieces.
 */
export async function listCopies(
  archive: Archive,
  damage: KnownDamage = new Map(),
  from: ListingStart = { index: 0 },
): Promise<ListedCopies> {
  const [manifests, usable, complete]: [BaseManifest[], BaseManifest[], BaseManifest[]] = [
    [],
    [],
    [],
  ];
  const [indexes, damaged, forks]: [LogIndex[], string[], ForkMark[]] = [[], [], []];
  const unreadable: ListedCopies["unreadable"][number][] = [];
  const cold: LogIndex[] = [];
  // A manifest sorts after its pieces.
  const sizes = new Map<string, StoredObject>();
  const listed = new Map<string, ListedCopy>();
  const { index: start, read, parents } = from;
  const after = start === 0 ? undefined : archive.baseKey(start);
  let lastKey: string | null = null;
  for await (const object of archive.baseObjects(after)) {
    const { key, version } = object;
    sizes.set(key, object);
    const fork = archive.forkOf(key);
    const forged = fork === null ? null : await archive.forkProblem(key);
    if (forged !== null) damaged.push(forged);
    else if (fork !== null) forks.push(fork);
    else lastKey = key;
    const manifest =
      (key.endsWith(`/${MANIFEST}`) ? read?.get(key.split("/").at(-2) ?? "") : undefined) ??
      parents?.cache.get(`${key} ${version}`) ??
      (await archive.readManifest(key).catch((error: Error) => error));
    if (manifest === null) continue;
    const index = archive.baseIndexOf(key);
    indexes.push(index);
    if (isError(manifest)) {
      if (!(manifest instanceof ArchiveDamaged)) unreadable.push({ index, error: manifest });
      if (isInColdStorage(manifest.cause)) cold.push(index);
      // Retention may have removed the manifest since it was listed.
      if (!(manifest.cause instanceof ObjectMissing)) damaged.push(manifest.message);
    } else {
      // Two nodes have made copies at once, and the later copy builds on an earlier chain.
      if (chainStart(manifest) < start)
        return listCopies(archive, damage, { ...from, index: chainStart(manifest) });
      const folder = baseFolder(manifest);
      if (parents?.of.parents.includes(folder)) parents.cache.set(`${key} ${version}`, manifest);
      const blocked = unreadable.find((one) =>
        manifest.parents.some(
          (parent) => !listed.has(parent) && parent.startsWith(indexText(one.index)),
        ),
      );
      // A copy is not damaged just because the manifest of a parent could not be downloaded.
      if (blocked !== undefined) unreadable.push({ index, error: blocked.error });
      manifests.push(manifest);
      listed.set(folder, { manifest, lost: lostPieces(key, manifest, sizes) });
      const known = damage.get(folder);
      const problem =
        known === undefined ? chainProblem(manifest, listed) : { text: known, isFatal: true };
      if (problem?.isFatal !== true) usable.push(manifest);
      if (problem === null) complete.push(manifest);
      else damaged.push(problem.text);
    }
    sizes.clear();
  }
  // Without a key for any copy, the archive must not look empty or damaged.
  const locked = unreadable.findLast(({ error }) => error instanceof ArchiveKeyError);
  if (locked !== undefined && usable.length === 0) throw locked.error;
  return { start, manifests, usable, complete, indexes, damaged, unreadable, cold, forks, lastKey };
}

/**
 * Lists the copies from the chain of the newest one that is early enough, so that the cost does not
 * depend on the older ones. If damage makes that listing insufficient, it lists them all.
 */
async function listCopiesBackTo(
  archive: Archive,
  damage: KnownDamage,
  isEarlyEnough: (copy: BaseManifest, newest: BaseManifest) => boolean,
  isEnough: (copies: ListedCopies) => boolean,
): Promise<ListedCopies> {
  const from = await findListingStart(archive, isEarlyEnough);
  const copies = await listCopies(archive, damage, from);
  if (copies.start === 0 || isEnough(copies)) return copies;
  return listCopies(archive, damage, { ...from, index: 0 });
}

/** Lists the chains of the last days before the newest copy, or all if none of them is complete. */
export function listRecentCopies(
  archive: Archive,
  damage: KnownDamage,
  days: number,
): Promise<ListedCopies> {
  const isOld = (copy: BaseManifest, newest: BaseManifest) =>
    timeOfCopy(copy) <= timeOfCopy(newest) - days * DAY_MS;
  return listCopiesBackTo(archive, damage, isOld, ({ complete }) => complete.length > 0);
}

/**
 * Rethrows the store error of the newest unreadable copy whose index is greater than `after` and at
 * most `until`.
 */
export function requireReadable(
  { unreadable }: ListedCopies,
  after: LogIndex = 0,
  until: LogIndex = Number.MAX_SAFE_INTEGER,
): void {
  const needed = unreadable.filter(({ index }) => index > after && index <= until).at(-1);
  if (needed !== undefined) throw needed.error;
}

function lostPieces(
  manifestKey: string,
  manifest: BaseManifest,
  sizes: ReadonlyMap<string, StoredObject>,
): ListedCopy["lost"] {
  const folder = manifestKey.slice(0, manifestKey.lastIndexOf("/") + 1);
  return manifest.pieceBytes.flatMap((expected, at) => {
    const name = nameOfPiece(manifest, at);
    const found = sizes.get(folder + name);
    if (found?.bytes === expected) return [];
    const size = found?.isCold ? IS_COLD : `has ${found?.bytes} bytes instead of ${expected}`;
    return [{ at, why: `${name} ${found === undefined ? "is missing" : size}` }];
  });
}

/**
 * Describes the worst loss among the objects that a copy needs: its own, and the manifests and
 * pages of its parents.
 */
function chainProblem(
  manifest: BaseManifest,
  listed: ReadonlyMap<string, ListedCopy>,
): { readonly text: string; readonly isFatal: boolean } | null {
  const own = baseFolder(manifest);
  const address = `${manifest.cluster}/base/${own}/`;
  let partial: string | null = null;
  for (const folder of [own, ...manifest.parents]) {
    const copy = listed.get(folder);
    const where = folder === own ? "" : `it builds on ${folder}/, whose `;
    if (copy === undefined)
      return { text: `${address} cannot be used: ${where}manifest is lost`, isFatal: true };
    for (const { at, why } of copy.lost) {
      const hasPages = at < copy.manifest.pieceEnds.length;
      if (!hasPages && folder !== own) continue;
      if (isEssentialPiece(manifest, copy.manifest, at))
        return { text: `${address} cannot be used: ${where}${why}`, isFatal: true };
      const use = hasPages ? "some databases" : "incremental copies";
      partial ??= `${address} cannot be used for ${use}: ${where}${why}`;
    }
  }
  return partial === null ? null : { text: partial, isFatal: false };
}

/** Lists the log objects that may contain entries after `after` and up to `until`. */
async function listLog(archive: Archive, damage: KnownDamage, after: LogIndex, until: LogIndex) {
  const ranges = new EntryRanges();
  const damaged: string[] = [];
  let [logObjects, logBytes, last] = [0, 0, after];
  for await (const object of archive.logs(after)) {
    last = object.last;
    const problem = damage.get(object.digest) ?? emptyProblem(archive, object);
    if (problem === null) ranges.add(object);
    if (object.last - LOG_OBJECT_ENTRIES_MAX >= until) break;
    if (object.first > until) continue;
    if (problem !== null) damaged.push(problem);
    logObjects += 1;
    logBytes += object.bytes;
  }
  return { ranges, damaged, logObjects, logBytes, last };
}

function emptyProblem(archive: Archive, object: StoredLog): string | null {
  if (object.bytes > 0) return null;
  return `${archive.logKey(object)} cannot be used: it ${object.isCold ? IS_COLD : "is empty"}`;
}

/**
 * Computes what can be restored from the objects' names and sizes. Downloads only the manifests and
 * the end of each range.
 * @param until ignore later entries and copies
 * @param days see `listRecentCopies`. By default, the whole archive is listed
 */
export async function readCoverage(
  archive: Archive,
  damage: KnownDamage = new Map(),
  until: LogIndex = Number.MAX_SAFE_INTEGER,
  days?: number,
): Promise<ArchiveCoverage & Pick<ListedCopies, "start">> {
  // The loop repeats only after finding another damaged object.
  for (;;) {
    const known = damage.size;
    const copies = await (days === undefined
      ? listCopies(archive, damage)
      : listRecentCopies(archive, damage, days));
    // An unreadable manifest would make restorable entries look lost.
    requireReadable(copies);
    const { start, usable, indexes, damaged, forks } = copies;
    const [oldest] = indexes;
    if (oldest === undefined) return { start, parts: [], gaps: [], damaged, forks };
    const log = await listLog(archive, damage, oldest, until);
    const last = Math.min(until, Math.max(log.last, indexes.at(-1) ?? 0));
    const bases = usable.filter(({ index }) => index <= until);
    const ranges = [...log.ranges]
      .filter(({ first }) => first <= until)
      .map((range) => ({ first: range.first, last: Math.min(range.last, until) }));
    const planned = planCoverage(bases, ranges, last);
    const parts = [];
    for (const part of planned.parts) {
      // A database may be ahead of its copy's index, so the earliest entries after that index
      // cannot be restored.
      const first = Math.min(...part.bases.map(indexOfCopy));
      parts.push({ ...part, first, lastTimeMs: await lastTimeOf(archive, damage, part) });
    }
    if (damage.size > known) continue;
    const first = planned.parts[0]?.first;
    // The entries before the first part may be restorable from a copy that was not listed.
    const isCovered = first === oldest || (start > 0 && first !== undefined);
    const before = isCovered ? [] : [{ first: oldest, last: first ?? last, reason: null }];
    const gaps = [...before, ...planned.gaps];
    return { start, parts, gaps, damaged: [...damaged, ...log.damaged], forks };
  }
}

/** Lists the whole archive, and returns the periods that its copies and its log cover. */
export async function readRanges(archive: Archive): Promise<{ ranges: RestorableRange[] }> {
  return { ranges: periodsOf(await readCoverage(archive)) };
}

export function periodsOf({ parts }: ArchiveCoverage): RestorableRange[] {
  return parts.map(({ first, last, bases: [base], lastTimeMs }) => {
    const fromMs = base === undefined ? lastTimeMs : timeOfCopy(base);
    const fromIndex = Math.min(first, last);
    return { fromIndex, toIndex: last, fromMs, toMs: Math.max(fromMs, lastTimeMs) };
  });
}

/** Divides a part into the ranges that a restore applies from each copy, whose index is `base`. */
export function rangesOfCopies({ bases, last }: ArchivePart): (EntryRange & { base: LogIndex })[] {
  const firsts = bases.map(indexOfCopy);
  return bases
    .map((copy, at) => ({
      base: copy.index,
      first: indexOfCopy(copy),
      last: Math.min(last, (firsts[at + 1] ?? last + 1) - 1),
    }))
    .filter((range) => range.first <= range.last);
}

/**
 * Finds the last commit time in a range. Searches backward, because the last objects may only hold
 * entries without a timestamp, such as no-ops.
 */
async function lastTimeOf(
  archive: Archive,
  damage: KnownDamage,
  { bases, last }: ArchivePart,
): Promise<number> {
  const { index: first = last, timeMs: firstMs = 0 } = bases.at(-1) ?? {};
  for (let to = last, span = 1; to > first; span = Math.min(span * 8, LOG_OBJECT_ENTRIES_MAX)) {
    const from = Math.max(first, to - span);
    const objects: StoredLog[] = [];
    for await (const object of archive.logs(from)) {
      if (object.last > to) break;
      objects.push(object);
    }
    for (const object of objects.reverse()) {
      const timeMs = (await readUsableLog(archive, damage, object))?.header.timeMs ?? 0;
      if (timeMs > 0) return Math.max(timeMs, firstMs);
    }
    to = from;
  }
  return firstMs;
}

/**
 * Returns the earliest time that can be restored from a copy. A copy made before the first write
 * has no log time, so its creation time is used instead.
 */
export function timeOfCopy({ through, timeMs, madeAtMs }: BaseManifest): number {
  return (through?.timeMs ?? timeMs) || madeAtMs;
}

/** Returns the earliest entry that can be restored from a copy. */
export function indexOfCopy({ through, index }: BaseManifest): LogIndex {
  return through?.index ?? index;
}

export function formatTime(timeMs: number): string {
  return timeMs === 0 ? "an unknown time" : new Date(timeMs).toISOString();
}

export function gapText({ first, last, reason }: ArchiveGap, { parts }: ArchiveCoverage): string {
  const why = reason ?? "objects were lost or damaged";
  const next = parts.find(({ bases }) => bases[0]?.index === last);
  const to = next === undefined ? last : next.first - 1;
  if (to < first)
    return `missing: entry ${last}, whose result is in a copy of the database: ${why}`;
  return `cannot be restored: entries ${first} to ${to}: ${why}`;
}

export function forkText({ index, node, address }: ForkMark): string {
  return (
    "two clusters with the same id have used this archive, such as production and a copy of its data directory: " +
    `node ${node} found that entry ${index} and later ones may belong to the wrong cluster (${address})`
  );
}

/**
 * Plans a restore from the newest usable base copy before the target. An older copy would only
 * require more log entries.
 *
 * @throws BalsaError INVALID_ARGUMENT if the target is outside the archive; REFUSED if objects are
 *   missing or damaged
 */
export async function planRestore(
  archive: Archive,
  target: RestoreTarget,
  damage: KnownDamage = new Map(),
): Promise<RestorePlan> {
  const fits = (copy: BaseManifest) => isAtOrBefore(copy, target) && !damage.has(baseFolder(copy));
  const copies = await listCopiesBackTo(archive, damage, fits, ({ usable }) => usable.some(fits));
  const base = copies.usable.filter((copy) => isAtOrBefore(copy, target)).at(-1);
  if (base === undefined) {
    requireReadable(copies, 0, target.kind === "index" ? target.index : copies.usable[0]?.index);
    throw noCopy(archive, copies, target);
  }
  const bases = copies.usable.slice(copies.usable.indexOf(base));
  const next = bases[1] === undefined ? Number.MAX_SAFE_INTEGER : indexOfCopy(bases[1]);
  const until = target.kind === "index" ? target.index : next;
  const { ranges, damaged, last, ...size } = await listLog(archive, damage, base.index, until);
  const archivedIndex = Math.max(last, copies.indexes.at(-1) ?? 0);
  const { parts, gaps } = planCoverage(bases, ranges, archivedIndex);
  const [part = { first: base.index, last: base.index, bases }] = parts;
  const [gap] = gaps;
  const plan = { copies, base, lastIndex: Math.min(part.last, until), ...size, archivedIndex };
  if (part.last >= until || (target.kind === "latest" && gap === undefined)) return plan;
  const known = damage.size;
  const lastTimeMs = await lastTimeOf(archive, damage, part);
  if (damage.size > known) return planRestore(archive, target, damage);
  if (target.kind === "time" && target.timeMs <= lastTimeMs) return plan;
  if (gap === undefined) throw endsBeforeTarget(part.last, lastTimeMs);
  requireReadable(copies, part.last, until);
  const resumes = [...ranges].find(({ first }) => first > gap.first)?.first ?? gap.last + 1;
  const why = gap.reason ?? ([...damaged, ...copies.damaged].join("; ") || "objects were lost");
  const later = bases[1] === undefined ? "" : `, and index ${next} is the first one after them`;
  throw new BalsaError(
    "REFUSED",
    `the archive lacks the log entries ${gap.first} to ${Math.min(resumes - 1, gap.last)}: ` +
      `index ${part.last} is the last restorable point before them${later}. Its time is ${formatTime(lastTimeMs)}. Cause: ${why}`,
  );
}

function isAtOrBefore(copy: BaseManifest, target: RestoreTarget): boolean {
  if (target.kind === "latest") return true;
  return target.kind === "index"
    ? indexOfCopy(copy) <= target.index
    : timeOfCopy(copy) <= target.timeMs;
}

function noCopy(
  { cluster }: Archive,
  { manifests, usable: [first], indexes: [oldest = 0], damaged }: ListedCopies,
  target: RestoreTarget,
): BalsaError {
  const begins =
    first === undefined
      ? `the archive of cluster ${cluster} has no complete copy of the database`
      : `the archive begins later, with entry ${indexOfCopy(first)} (${formatTime(timeOfCopy(first))})`;
  const isTooEarly =
    manifests[0]?.index === oldest
      ? !isAtOrBefore(manifests[0], target)
      : target.kind === "index" && target.index < oldest;
  if (damaged.length === 0 || isTooEarly) return new BalsaError("INVALID_ARGUMENT", begins);
  return new BalsaError("REFUSED", `${begins}, because of damage: ${damaged.join("; ")}`);
}

function endsBeforeTarget(index: LogIndex, timeMs: number): BalsaError {
  const message =
    `the archive ends with entry ${index} (${formatTime(timeMs)}), before the restore target, so later writes could be ` +
    `missing. Try again in a minute, or if there were none, use --index ${index} (openArchive: index)`;
  return new BalsaError("INVALID_ARGUMENT", message, { facts: { archiveEnd: `${index}` } });
}
