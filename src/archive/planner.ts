/**
 * The restore planner, which decides what an archive can restore and from which base copies.
 *
 * The planner is a pure function of the usable objects. Callers omit objects known to be damaged,
 * so plans route around them.
 */

import type { LogIndex } from "../raft/entry.ts";
import type { BaseManifest } from "./base-copy.ts";

/** Log entries from `first` to `last`, inclusive. */
export interface EntryRange {
  readonly first: LogIndex;
  readonly last: LogIndex;
}

/** The fields of a base copy that the planner needs. */
export type PlannedBase = Pick<BaseManifest, "index" | "missing">;

/** A range of the log in which every entry can be restored. */
export interface ArchivePart<Base = BaseManifest> extends EntryRange {
  /** The base copies in this range, sorted by index. The first copy is at entry `first`. */
  readonly bases: readonly Base[];
}

/** Entries that no restore can apply. */
export interface ArchiveGap extends EntryRange {
  /** The reason declared by the next base copy, or null if objects were lost or damaged. */
  readonly reason: string | null;
}

export interface Coverage<Base = BaseManifest> {
  /** The restorable ranges in log order. Empty if there is no usable base copy. */
  readonly parts: readonly ArchivePart<Base>[];
  /** The gaps between the parts and after the last part, in log order. */
  readonly gaps: readonly ArchiveGap[];
}

/**
 * A set of log entries, stored as sorted ranges. Memory use grows with the number of gaps, not the
 * number of objects.
 */
export class EntryRanges implements Iterable<EntryRange> {
  readonly #ranges: EntryRange[] = [];

  /** Adds a range. Ranges may overlap and arrive in any order; ascending order is the fast path. */
  add({ first, last }: EntryRange): void {
    const ranges = this.#ranges;
    let to = ranges.length;
    while ((ranges[to - 1]?.first ?? 0) > last + 1) to -= 1;
    let from = to;
    while (from > 0 && (ranges[from - 1]?.last ?? 0) + 1 >= first) from -= 1;
    if (from === to) ranges.splice(from, 0, { first, last });
    else {
      ranges.splice(from, to - from, {
        first: Math.min(first, ranges[from]?.first ?? first),
        last: Math.max(last, ranges[to - 1]?.last ?? last),
      });
    }
  }

  [Symbol.iterator](): Iterator<EntryRange> {
    return this.#ranges.values();
  }
}

/**
 * Computes the restorable ranges and the gaps between them. Copies and log objects may be in any
 * order and may overlap.
 *
 * @param bases the complete base copies
 * @param log the usable log objects, or their `EntryRanges`
 * @param knownLast the last entry known to have been archived, even if its object is damaged
 */
export function planCoverage<Base extends PlannedBase>(
  bases: readonly Base[],
  log: Iterable<EntryRange>,
  knownLast: LogIndex = 0,
): Coverage<Base> {
  const merged = new EntryRanges();
  for (const range of log) merged.add(range);
  const ranges = [...merged];
  const parts: (EntryRange & { readonly bases: Base[] })[] = [];
  const gaps: ArchiveGap[] = [];
  for (const base of [...bases].sort((one, other) => one.index - other.index)) {
    const { index } = base;
    const before = parts.at(-1);
    if (before !== undefined && index <= before.last) {
      before.bases.push(base);
      continue;
    }
    if (before !== undefined) gaps.push(...gapsBefore(base, before.last + 1));
    const following = ranges.find(({ first, last }) => first <= index + 1 && last > index);
    parts.push({ first: index, last: following?.last ?? index, bases: [base] });
  }
  const end = parts.at(-1)?.last;
  const last = Math.max(knownLast, ranges.at(-1)?.last ?? 0);
  if (end !== undefined && last > end) gaps.push({ first: end + 1, last, reason: null });
  return { parts, gaps };
}

/**
 * Returns the gaps before a base copy. A gap only has a reason if the copy declares its entries as
 * missing.
 */
function gapsBefore({ index: last, missing }: PlannedBase, first: LogIndex): ArchiveGap[] {
  if (missing === null || missing.first > last) return [{ first, last, reason: null }];
  if (missing.first <= first) return [{ first, last, reason: missing.reason }];
  return [
    { first, last: missing.first - 1, reason: null },
    { first: missing.first, last, reason: missing.reason },
  ];
}
