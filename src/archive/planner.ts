/**
 * The restore planner: which moments an archive can restore, and from which copies of the database.
 *
 * It is a pure function of the usable objects. Callers leave out what they know to be damaged, so a plan avoids it.
 */

import type { LogIndex } from "../raft/entry.ts";
import type { BaseManifest } from "./base-copy.ts";

/** Log entries from `first` to `last`, both included. */
export interface EntryRange {
  readonly first: LogIndex;
  readonly last: LogIndex;
}

/** What the planner needs to know of a copy of the database. */
export type PlannedBase = Pick<BaseManifest, "index" | "missing">;

/** A part of the log of which every moment can be restored. */
export interface ArchivePart<Base = BaseManifest> extends EntryRange {
  /** Copies of the database in it, sorted by index. The first one has the entry `first`. */
  readonly bases: readonly Base[];
}

/** Entries that no restore can replay. */
export interface ArchiveGap extends EntryRange {
  /** The reason that the next copy declares. Null: objects were lost or damaged. */
  readonly reason: string | null;
}

export interface Coverage<Base = BaseManifest> {
  /** In the order of the log; empty: there is no usable copy of the database. */
  readonly parts: readonly ArchivePart<Base>[];
  /** Between the parts and after the last one, in the order of the log. */
  readonly gaps: readonly ArchiveGap[];
}

/** A set of log entries as sorted ranges. Its memory grows with the number of holes, not with that of objects. */
export class EntryRanges implements Iterable<EntryRange> {
  readonly #ranges: EntryRange[] = [];

  /** Ranges may overlap and come in any order. Ascending order is the fast path. */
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
 * Plans all restores. Copies and log objects may come in any order, and may overlap.
 *
 * @param bases the complete copies of the database
 * @param log the usable log objects, or an `EntryRanges` of them
 * @param knownLast the last entry that is known to have been archived, also by a damaged object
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

/** A copy explains only the entries that it declares as missing. */
function gapsBefore({ index: last, missing }: PlannedBase, first: LogIndex): ArchiveGap[] {
  if (missing === null || missing.first > last) return [{ first, last, reason: null }];
  if (missing.first <= first) return [{ first, last, reason: missing.reason }];
  return [
    { first, last: missing.first - 1, reason: null },
    { first: missing.first, last, reason: missing.reason },
  ];
}
