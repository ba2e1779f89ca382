/**
 * A node's view of the newest part of its archive: the newest complete base copy and the log after
 * it.
 *
 * Each read replaces the cached listing for its range, so deleted objects are detected. New objects
 * are compared with the node's log to detect a second cluster with the same id.
 */

import type { LogIndex } from "../../raft/entry.ts";
import type { Archive, ForkMark } from "../archive.ts";
import { type BaseManifest, baseFolder, chainStart } from "../base-copy.ts";
import type { ListingStart } from "../copy-finder.ts";
import { listCopies, listRecentCopies, RECENT_DAYS, requireReadable } from "../coverage.ts";
import { LOG_OBJECT_ENTRIES_MAX, type LogRange } from "../log-object.ts";
import { type KnownDamage, readUsableLog } from "../log-reader.ts";
import { type ArchiveGap, EntryRanges, planCoverage } from "../planner.ts";
import { entryChecksum, hasSameEntries, type ReadableLog } from "./node-log.ts";

/**
 * How much a read lists. `tail` lists the log since the last read. `copies` adds the newest base
 * copy and the fork markers. `all` also lists the entire log after that copy.
 */
export type ReadDepth = "tail" | "copies" | "all";

/**
 * The outcome of a read. `differs` means that the archive conflicts with the node's log after
 * `agreed`, and `extended` means that another node has uploaded new objects.
 */
export type ReadResult = "same" | "extended" | "differs";

export interface ArchiveViewParts {
  readonly log: ReadableLog;
  /** Returns the last committed entry in the node's log. */
  applied(): LogIndex;
  /** Yields to the event loop. */
  turn(): Promise<void>;
}

interface Copies {
  /** The newest complete base copy, if any. */
  readonly base: BaseManifest | null;
  /** The copies that a restore from `base` reads, from the full copy up to `base` itself. */
  readonly chain: readonly BaseManifest[];
  /** Whether a newer base copy exists but is damaged. */
  readonly isDamaged: boolean;
  /** See `ListedCopies.lastKey`, which advances while a copy is being uploaded. */
  readonly lastKey: string | null;
  readonly forks: readonly ForkMark[];
  /** Number of gaps that the base copies of the last days declare. */
  readonly gaps: number;
  /** The ids of the databases that are damaged in `base`, by name. */
  readonly damaged: ReadonlyMap<string, number>;
}

/** The first copy declares all earlier entries as missing, but that is not a gap. */
function countGaps(copies: readonly BaseManifest[]): number {
  return copies.slice(1).filter(({ missing }) => missing !== null).length;
}

export class ArchiveView {
  readonly archive: Archive;
  readonly #parts: ArchiveViewParts;
  copies: Copies = {
    base: null,
    chain: [],
    isDamaged: false,
    lastKey: null,
    forks: [],
    gaps: 0,
    damaged: new Map(),
  };
  #start: ListingStart | null = null;
  #ranges = new EntryRanges();
  /** Number and size of the log objects after the base copy, as of the last full listing. */
  objects = 0;
  logBytes = 0;
  /** The archive matches the node's log up to this entry; 0 if unknown. */
  agreed: LogIndex = 0;
  /** The last listed object that has been compared with the log or is older than the log. */
  #compared: LogRange | null = null;
  /** Digests of this node's uploads since the last read, which do not need to be compared. */
  readonly #own = new Set<string>();
  /** Digests of overlapping objects that were compared out of order. */
  readonly #overlapping = new Set<string>();
  /**
   * The first entry in the object that ends at `agreed`. The log is retained from this entry so
   * that a restarted node can compare that object.
   */
  agreedFrom: LogIndex = 1;

  constructor(archive: Archive, parts: ArchiveViewParts) {
    this.archive = archive;
    this.#parts = parts;
  }

  /**
   * The last entry that can be restored from the newest base copy (0 if there is none), and the
   * gaps in the log after the copy.
   */
  get coverage(): { readonly end: LogIndex; readonly gaps: readonly ArchiveGap[] } {
    const { base } = this.copies;
    const { parts, gaps } = planCoverage(base === null ? [] : [base], this.#ranges);
    return { end: parts[0]?.last ?? 0, gaps };
  }

  /** The header fields of this node's log objects that do not come from its log. */
  get origin() {
    return { cluster: this.archive.cluster, salt: this.archive.encryption?.salt };
  }

  /** The last entry in any object, even if a gap precedes it. */
  get last(): LogIndex {
    return Math.max(this.copies.base?.index ?? 0, [...this.#ranges].at(-1)?.last ?? 0);
  }

  /** Returns the last entry of the gap after `end`, or infinity if no object follows. */
  gapEndAfter(end: LogIndex): LogIndex {
    const next = [...this.#ranges].find(({ first }) => first > end);
    return (next?.first ?? Number.POSITIVE_INFINITY) - 1;
  }

  uploaded(object: LogRange): void {
    this.#ranges.add(object);
    this.#own.add(object.digest);
    this.#agree(object);
  }

  /**
   * Lists the archive, falling back to a full listing after an unexpected change.
   * @throws a store error; the view remains valid for later reads
   */
  async read(depth: ReadDepth): Promise<ReadResult> {
    const before = this.coverage.end;
    const { lastKey } = this.copies;
    if (depth !== "tail") await this.#readCopies();
    const { base } = this.copies;
    const hasNewPiece =
      this.copies.lastKey !== null && (lastKey === null || this.copies.lastKey > lastKey);
    if (base === null) return hasNewPiece ? "extended" : "same";
    const tail = depth === "all" ? null : this.#compared;
    const isSameBase = this.#compareBase(base);
    const isSameLog = await this.#readLog(base, Math.max(base.index, (tail?.first ?? 1) - 1));
    const { end, gaps } = this.coverage;
    if (depth !== "all" && (end < before || gaps.length > 0)) return this.read("all");
    if (!isSameBase) this.agreed = 0;
    if (!isSameBase || !isSameLog) return "differs";
    return end > before || hasNewPiece ? "extended" : "same";
  }

  async #readCopies(): Promise<void> {
    const known = this.copies;
    const found = await this.#listCopies(this.#start);
    const [was, is] = [known, found].map(({ base }) => base && baseFolder(base));
    if (was === is) {
      this.copies = { ...found, gaps: known.gaps };
      return;
    }
    if (known.base === null) this.copies = found;
    else if (found.base === null) this.copies = await this.#listCopies(null);
    else {
      const earlier = this.archive.with({ findsCold: false });
      const { complete } = await listRecentCopies(earlier, new Map(), RECENT_DAYS);
      this.copies = { ...found, gaps: countGaps(complete) };
    }
    const { base } = this.copies;
    this.#start = base && { index: chainStart(base), parents: { of: base, cache: new Map() } };
    this.logBytes = 0;
    // The new copy may come from another cluster, so compare everything after it again.
    this.#ranges = new EntryRanges();
    this.#compared = null;
    this.#overlapping.clear();
    this.agreed = 0;
    this.agreedFrom = this.copies.base?.index ?? 1;
  }

  async #listCopies(from: ListingStart | null, damage: KnownDamage = new Map()): Promise<Copies> {
    const copies = await (from === null
      ? listRecentCopies(this.archive, damage, RECENT_DAYS)
      : listCopies(this.archive, damage, from));
    const { manifests, complete, indexes, forks, lastKey } = copies;
    const base = complete.at(-1) ?? null;
    requireReadable(copies, base?.index);
    const isDamaged = (indexes.at(-1) ?? 0) > (base?.index ?? 0);
    const gaps = countGaps(complete);
    const parts = base === null ? [] : await this.archive.damagedDatabases(base);
    if (base !== null && parts === null) {
      damage.set(baseFolder(base), "its list of databases is damaged");
      return this.#listCopies(from, damage);
    }
    const damaged = new Map(parts?.map(({ name, id }) => [name, id]));
    const chain = manifests.filter(
      (one) => one === base || base?.parents.includes(baseFolder(one)),
    );
    return { base, chain, isDamaged, lastKey, forks, gaps, damaged };
  }

  /** Returns false if the copy's last entry differs from the same entry in the node's log. */
  #compareBase({ index, term, entryChecksum: archived }: BaseManifest): boolean {
    const { log, applied } = this.#parts;
    if (index > applied() || index + 1 < log.firstIndex()) return true;
    const own = archived === null ? null : entryChecksum(log, index);
    if (log.term(index) !== term || (own !== null && own !== archived)) return false;
    this.agreed = Math.max(this.agreed, index);
    return true;
  }

  /**
   * Lists the log objects with entries after `after`.
   * @returns false if any of them differs from the node's log
   */
  async #readLog(base: BaseManifest, after: LogIndex): Promise<boolean> {
    const { log, applied } = this.#parts;
    const ranges = new EntryRanges();
    for (const { first, last } of this.#ranges) {
      if (first <= after) ranges.add({ first, last: Math.min(last, after) });
    }
    const until = Math.max(applied(), this.last) + LOG_OBJECT_ENTRIES_MAX;
    const { last: comparedTo = 0, digest: comparedDigest } = this.#compared ?? {};
    let compared = this.#compared;
    let previous: LogRange | null = null;
    let [objects, logBytes, isSame] = [0, 0, true];
    for await (const object of this.archive.logs(after, until)) {
      if (object.bytes === 0) continue;
      ranges.add(object);
      objects += 1;
      logBytes += object.bytes;
      if (isSame && previous !== null && object.first <= previous.last) {
        isSame = await this.#compareLate([previous, object], comparedTo);
        if (!isSame) compared = null;
      }
      previous = object;
      const isNew = object.last >= comparedTo && object.digest !== comparedDigest;
      if (!isSame || !isNew || object.last > applied()) continue;
      if (this.#own.has(object.digest)) this.#agree(object);
      else if (object.first >= log.firstIndex()) {
        isSame = await this.#matchesLog(object);
        // This node's own later uploads say nothing about whether this object matches.
        if (!isSame) this.agreed = Math.min(this.agreed, object.first - 1);
        else this.#agree(object);
      }
      if (isSame) compared = object;
    }
    this.#ranges = ranges;
    this.#own.clear();
    // If objects were lost, those that were compared earlier may have been replaced by different
    // objects.
    const isListed = compared !== null && compared.last <= this.coverage.end;
    this.#compared = isListed ? compared : null;
    if (after === base.index) [this.objects, this.logBytes] = [objects, logBytes];
    return isSame;
  }

  /**
   * Compares overlapping objects, which may have arrived after later objects were compared.
   * @returns false if any differs
   */
  async #compareLate(objects: readonly LogRange[], comparedTo: LogIndex): Promise<boolean> {
    const { log } = this.#parts;
    for (const object of objects) {
      const { first, last, digest } = object;
      if (last >= comparedTo || first < log.firstIndex() || this.#overlapping.has(digest)) continue;
      if (!(await this.#matchesLog(object))) {
        this.agreed = Math.min(this.agreed, first - 1);
        return false;
      }
      this.#overlapping.add(digest);
    }
    return true;
  }

  /**
   * Compares an object with the node's log.
   * @throws a store error, or an error if the object has a newer format
   */
  async #matchesLog(object: LogRange): Promise<boolean> {
    const { log, turn } = this.#parts;
    if (await hasSameEntries(log, this.origin, object, turn)) return true;
    // The same entries have a different digest in a newer format or under another key, which must
    // not be mistaken for a fork.
    const found = await readUsableLog(this.archive, new Map(), object);
    if (this.archive.encryption === undefined) return false;
    // Only an authentic object is evidence of a fork. `WatchedStore` reports the others as damaged.
    return found === null || hasSameEntries(log, found.header, object, turn);
  }

  #agree({ first, last }: LogRange): void {
    if (last < this.agreed) return;
    this.agreed = last;
    this.agreedFrom = first;
  }
}
