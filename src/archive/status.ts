/**
 * Works out what can be restored from an archive's listings, for `balsa archive status` and the
 * console (docs/decisions/backups.md#status).
 */

import type { LogIndex } from "../raft/entry.ts";
import type { ArchiveRangesResponse } from "../wire/generated/messages.ts";
import type { Archive } from "./archive.ts";
import { firstFolders, manifestIn } from "./copy-finder.ts";
import {
  type ArchiveCoverage,
  forkText,
  gapText,
  periodsOf,
  readCoverage,
  timeOfCopy,
  type Unrestorable,
} from "./coverage.ts";
import { findLostImages } from "./image-marks.ts";

/** How many manifests are read to learn when the unchecked period begins. */
const FIRST_COPIES_MAX = 3;

export interface ArchiveStatus extends ArchiveCoverage {
  /** The exceptions to `parts`. */
  readonly unrestorable: readonly Unrestorable[];
  /** The start of the period that was not checked, or null. `timeMs` is 0 if it is unknown. */
  readonly unchecked: { readonly index: LogIndex; readonly timeMs: number } | null;
}

/**
 * @param days check only this many days before the newest copy, from the start of their first chain
 * @throws a store error
 */
export async function readStatus(given: Archive, days?: number): Promise<ArchiveStatus> {
  const archive = given.with({ findsCold: true });
  const { start, ...coverage } = await readCoverage(archive, new Map(), undefined, days);
  const unrestorable = await findLostImages(archive, coverage);
  return { ...coverage, unrestorable, unchecked: await periodBefore(archive, start) };
}

async function periodBefore(
  archive: Archive,
  start: LogIndex,
): Promise<ArchiveStatus["unchecked"]> {
  const folders = start === 0 ? [] : await firstFolders(archive);
  const earlier = folders.filter(({ index }) => index < start);
  for (const { name, index } of earlier.slice(0, FIRST_COPIES_MAX)) {
    const copy = await manifestIn(archive, name);
    if (copy !== null) return { index, timeMs: timeOfCopy(copy) };
  }
  return earlier[0] === undefined ? null : { index: earlier[0].index, timeMs: 0 };
}

export function unrestorableText({ database, first, last, reason }: Unrestorable): string {
  const what = database === null ? "the catalog" : `database "${database}"`;
  return `${what} cannot be restored at entries ${first} to ${last}: ${reason}`;
}

/** Returns the periods that can be restored, and a description of each problem. */
export function describeStatus(
  status: ArchiveStatus,
): Pick<ArchiveRangesResponse, "ranges" | "problems" | "uncheckedFromMs"> {
  const problems = [
    ...status.gaps.map((gap) => gapText(gap, status)),
    ...status.unrestorable.map(unrestorableText),
    ...status.damaged.map((problem) => `damaged: ${problem}`),
    ...status.forks.map((fork) => `fork: ${forkText(fork)}`),
  ];
  return { ranges: periodsOf(status), problems, uncheckedFromMs: status.unchecked?.timeMs };
}
