/** Reads all objects of an archive, and plans with what it has found. It does not replay the log. */

import { BalsaError } from "../model/errors.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { Archive } from "./archive.ts";
import { type BaseManifest, baseFolder } from "./base-copy.ts";
import { type ArchiveCoverage, demandReadable, listCopies, readCoverage } from "./coverage.ts";
import { EngineChange } from "./engine-guard.ts";
import { type CopyTarget, fetchCopy } from "./fetch-copy.ts";
import { type KnownDamage, readLog } from "./log-reader.ts";
import type { EntryRange } from "./planner.ts";

export interface VerifyOptions extends Omit<CopyTarget, "fetched"> {
  /** The log is read up to `index`, of the entries from `first` to `last`. */
  progress(index: LogIndex, range: EntryRange): Promise<void>;
}

export interface Verification extends ArchiveCoverage {
  /** Copies whose stored values match the digest in their manifest. */
  readonly verified: readonly LogIndex[];
  /** Copies of which only the checksums could be compared, because they need another engine. */
  readonly unverified: readonly LogIndex[];
  /** Moments between a change of the engine and the next copy. No single engine restores them. */
  readonly mixed: readonly EntryRange[];
}

/** Whether something is wrong with the archive. A declared gap, or an engine change before a copy, is only a limit. */
export function hasProblems(
  found: ArchiveCoverage & Partial<Pick<Verification, "mixed">>,
): boolean {
  const { parts, gaps, damaged, forks, mixed = [] } = found;
  const isLost = gaps.some(({ reason }) => reason === null);
  const isEndMixed = mixed.some(({ last }) => last === parts.at(-1)?.last);
  return parts.length === 0 || isLost || isEndMixed || damaged.length > 0 || forks.length > 0;
}

/** `options.path` is a scratch file for each copy in turn; the caller removes it. @throws an error of the store */
export async function verifyArchive(
  archive: Archive,
  options: VerifyOptions,
): Promise<Verification> {
  const damage: KnownDamage = new Map();
  const copies = await listCopies(archive);
  demandReadable(copies);
  const { manifests, usable, indexes } = copies;
  // The result leaves out what is uploaded from now on.
  let until = indexes.at(-1) ?? 0;
  for await (const { last } of archive.logs(until)) until = last;
  const [verified, unverified, conflicts]: [LogIndex[], LogIndex[], string[]] = [[], [], []];
  const changes = new Map<LogIndex, EngineChange>();
  let change: EngineChange | undefined;
  const range = { first: manifests[0]?.index ?? 0, last: until };
  const progress = (index: LogIndex) => options.progress(index, range);
  for (const [at, base] of manifests.entries()) {
    if (usable.includes(base)) {
      const fetched = () => progress(base.index);
      const copy = await fetchCopy(archive, base, { ...options, fetched });
      if (copy.kind === "verified") verified.push(base.index);
      else if (copy.kind === "unverified") unverified.push(base.index);
      else damage.set(baseFolder(base), copy.problem);
    }
    // A restore avoids a damaged copy, and replays the log from the one before.
    if (change === undefined || (usable.includes(base) && !damage.has(baseFolder(base)))) {
      change = new EngineChange(base);
      changes.set(base.index, change);
    }
    const limit = manifests[at + 1]?.index ?? until;
    const conflict = await checkLog(archive, damage, base, limit, change, progress);
    if (conflict !== null && !conflicts.includes(conflict)) conflicts.push(conflict);
  }
  const coverage = await readCoverage(archive, damage, until);
  const damaged = [...coverage.damaged, ...conflicts];
  return { ...coverage, damaged, verified, unverified, mixed: mixedRanges(coverage, changes) };
}

/** @param changes by the index of the copy before them */
function mixedRanges(
  { parts }: ArchiveCoverage,
  changes: ReadonlyMap<LogIndex, EngineChange>,
): EntryRange[] {
  return parts.flatMap((part) =>
    part.bases.flatMap(({ index }, at) => {
      const first = changes.get(index)?.index ?? null;
      const last = (part.bases[at + 1]?.index ?? part.last + 1) - 1;
      return first === null || first > last ? [] : [{ first, last }];
    }),
  );
}

/** @returns how objects contradict each other or the copy; null: they do not */
async function checkLog(
  archive: Archive,
  damage: KnownDamage,
  base: BaseManifest,
  until: LogIndex,
  change: EngineChange,
  progress: (index: LogIndex) => Promise<void>,
): Promise<string | null> {
  try {
    for await (const { entries } of readLog(archive, damage, base, { until })) {
      change.read(entries);
      await progress(entries.at(-1)?.index ?? 0);
    }
    return null;
  } catch (error) {
    if (error instanceof BalsaError && error.code === "REFUSED") return error.message;
    throw error;
  }
}
