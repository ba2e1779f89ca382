/**
 * What a node knows about the newest part of its archive: the newest complete copy of the database, and the log after it.
 *
 * Each read replaces the knowledge about what it lists, so objects that have disappeared are noticed. New objects are compared
 * with the node's log, which reveals a second cluster with the same id.
 */

import type { LogIndex } from "../../raft/entry.ts";
import type { Archive, ForkMark } from "../archive.ts";
import { type BaseManifest, baseFolder } from "../base-copy.ts";
import { demandReadable, listCopies } from "../coverage.ts";
import { LOG_OBJECT_ENTRIES_MAX, type LogRange } from "../log-object.ts";
import { type ArchiveGap, EntryRanges, planCoverage } from "../planner.ts";
import { entryChecksum, hasSameEntries, type ReadableLog } from "./node-log.ts";

/** `tail`: the log since the last read. `copies`: also the newest copy and fork marks. `all`: also the log since that copy. */
export type ReadDepth = "tail" | "copies" | "all";

/** `differs`: the archive has other entries than the node's log, after `agreed`. `extended`: another node has added to it. */
export type ReadResult = "same" | "extended" | "differs";

export interface ArchiveViewParts {
  readonly log: ReadableLog;
  /** The last entry that is committed and in the node's log. */
  applied(): LogIndex;
  /** Lets the node do something else. */
  turn(): Promise<void>;
}

interface Copies {
  /** The newest complete copy; null: there is none. */
  readonly base: BaseManifest | null;
  /** A copy after it is damaged. */
  readonly isDamaged: boolean;
  /** As in `ListedCopies`: it grows while a copy is being uploaded. */
  readonly lastKey: string | null;
  readonly forks: readonly ForkMark[];
  /** Gaps that the copies declare. */
  readonly gaps: number;
}

export class ArchiveView {
  readonly archive: Archive;
  readonly #parts: ArchiveViewParts;
  copies: Copies = { base: null, isDamaged: false, lastKey: null, forks: [], gaps: 0 };
  #ranges = new EntryRanges();
  /** Log objects after the copy, as of the last read of all of them. */
  objects = 0;
  /** The archive has the same history as the node's log up to this entry; 0: unknown. */
  agreed: LogIndex = 0;
  /** The last listed object that was compared with the log, or is older than the log. */
  #compared: LogRange | null = null;
  /** Digests of the node's own uploads since the last read, which need no comparison. */
  readonly #own = new Set<string>();
  /** Digests of overlapping objects that were compared out of order. */
  readonly #overlapping = new Set<string>();
  /** First entry of the object that ends at `agreed`. A restarted node needs the log from there to compare it. */
  agreedFrom: LogIndex = 1;

  constructor(archive: Archive, parts: ArchiveViewParts) {
    this.archive = archive;
    this.#parts = parts;
  }

  /** The last entry that can be restored from the newest copy (0: none), and the holes in the log after it. */
  get coverage(): { readonly end: LogIndex; readonly gaps: readonly ArchiveGap[] } {
    const { base } = this.copies;
    const { parts, gaps } = planCoverage(base === null ? [] : [base], this.#ranges);
    return { end: parts[0]?.last ?? 0, gaps };
  }

  /** The last entry in any object, also after a hole. */
  get last(): LogIndex {
    return Math.max(this.copies.base?.index ?? 0, [...this.#ranges].at(-1)?.last ?? 0);
  }

  /** The last entry of the hole after `end`; infinity if no object follows. */
  holeAfter(end: LogIndex): LogIndex {
    const next = [...this.#ranges].find(({ first }) => first > end);
    return (next?.first ?? Number.POSITIVE_INFINITY) - 1;
  }

  uploaded(object: LogRange): void {
    this.#ranges.add(object);
    this.#own.add(object.digest);
    this.#agree(object);
  }

  /**
   * Goes deeper than `depth` if something has changed unexpectedly.
   * @throws an error of the store; a later read still gives the right result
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
    const found = await this.#listCopies(known.base);
    const [was, is] = [known, found].map(({ base }) => base && baseFolder(base));
    if (was === is) {
      this.copies = { ...found, gaps: known.gaps };
      return;
    }
    this.copies = known.base === null ? found : await this.#listCopies(null);
    // The new copy may be that of another cluster, so everything after it is compared again.
    this.#ranges = new EntryRanges();
    this.#compared = null;
    this.#overlapping.clear();
    this.agreed = 0;
    this.agreedFrom = this.copies.base?.index ?? 1;
  }

  async #listCopies(from: BaseManifest | null): Promise<Copies> {
    const copies = await listCopies(this.archive, new Map(), from);
    const { usable, indexes, forks, lastKey } = copies;
    const base = usable.at(-1) ?? null;
    demandReadable(copies, base?.index);
    const isDamaged = (indexes.at(-1) ?? 0) > (base?.index ?? 0);
    // The first copy declares everything before it as missing, which is no gap.
    const gaps = usable.slice(1).filter(({ missing }) => missing !== null).length;
    return { base, isDamaged, lastKey, forks, gaps };
  }

  /** False if the log has another entry than the one that the copy ends with. */
  #compareBase({ index, term, entryChecksum: archived }: BaseManifest): boolean {
    const { log, applied } = this.#parts;
    if (index > applied() || index + 1 < log.firstIndex()) return true;
    const own = archived === null ? null : entryChecksum(log, index);
    if (log.term(index) !== term || (own !== null && own !== archived)) return false;
    this.agreed = Math.max(this.agreed, index);
    return true;
  }

  /** Lists the objects with entries after `after`. @returns false if one differs from the log */
  async #readLog(base: BaseManifest, after: LogIndex): Promise<boolean> {
    const { log, applied, turn } = this.#parts;
    const ranges = new EntryRanges();
    for (const { first, last } of this.#ranges) {
      if (first <= after) ranges.add({ first, last: Math.min(last, after) });
    }
    const until = Math.max(applied(), this.last) + LOG_OBJECT_ENTRIES_MAX;
    const { last: comparedTo = 0, digest: comparedDigest } = this.#compared ?? {};
    let compared = this.#compared;
    let previous: LogRange | null = null;
    let [objects, isSame] = [0, true];
    for await (const object of this.archive.logs(after, until)) {
      if (object.bytes === 0) continue;
      ranges.add(object);
      objects += 1;
      if (isSame && previous !== null && object.first <= previous.last) {
        isSame = await this.#compareLate([previous, object], comparedTo);
        if (!isSame) compared = null;
      }
      previous = object;
      const isNew = object.last >= comparedTo && object.digest !== comparedDigest;
      if (!isSame || !isNew || object.last > applied()) continue;
      if (this.#own.has(object.digest)) this.#agree(object);
      else if (object.first >= log.firstIndex()) {
        isSame = await hasSameEntries(log, this.archive.cluster, object, turn);
        // The node's own later objects prove nothing about this one.
        if (!isSame) this.agreed = Math.min(this.agreed, object.first - 1);
        else this.#agree(object);
      }
      if (isSame) compared = object;
    }
    this.#ranges = ranges;
    this.#own.clear();
    // After a loss, other objects can take the place of those that were compared.
    const isListed = compared !== null && compared.last <= this.coverage.end;
    this.#compared = isListed ? compared : null;
    if (after === base.index) this.objects = objects;
    return isSame;
  }

  /** An object can arrive after later ones were compared. It then overlaps another. @returns false if one differs */
  async #compareLate(objects: readonly LogRange[], comparedTo: LogIndex): Promise<boolean> {
    const { log, turn } = this.#parts;
    for (const object of objects) {
      const { first, last, digest } = object;
      if (last >= comparedTo || first < log.firstIndex() || this.#overlapping.has(digest)) continue;
      if (!(await hasSameEntries(log, this.archive.cluster, object, turn))) {
        this.agreed = Math.min(this.agreed, first - 1);
        return false;
      }
      this.#overlapping.add(digest);
    }
    return true;
  }

  #agree({ first, last }: LogRange): void {
    if (last < this.agreed) return;
    this.agreed = last;
    this.agreedFrom = first;
  }
}
