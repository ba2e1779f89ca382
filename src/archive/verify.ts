/**
 * Verifies an archive by reading every object and working out what can be restored despite any damage. Does not replay the
 * log.
 */

import { BalsaError } from "../model/errors.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { Archive } from "./archive.ts";
import { type BaseManifest, baseFolder } from "./base-copy.ts";
import { type ArchiveCoverage, listCopies, readCoverage, requireReadable } from "./coverage.ts";
import { EngineChange } from "./engine-guard.ts";
import { type CopyTarget, fetchCopy } from "./fetch-copy.ts";
import { type KnownDamage, readLog } from "./log-reader.ts";
import type { EntryRange } from "./planner.ts";

export interface VerifyOptions extends Omit<CopyTarget, "fetched"> {
  /** Reports that the log has been read up to `index`, out of the given range. */
  progress(index: LogIndex, range: EntryRange): Promise<void>;
}

export interface Verification extends ArchiveCoverage {
  /** Copies whose stored values match the digest in their manifest. */
  readonly verified: readonly LogIndex[];
  /** Copies that require a different engine, so only their checksums could be compared. */
  readonly unverified: readonly LogIndex[];
  /** Ranges between an engine change and the next base copy, which no single engine can restore. */
  readonly mixed: readonly EntryRange[];
}

/** Whether the archive has a problem. A declared gap, or an engine change followed by a base copy, does not count as one. */
export function hasProblems(
  found: ArchiveCoverage & Partial<Pick<Verification, "mixed">>,
): boolean {
  const { parts, gaps, damaged, forks, mixed = [] } = found;
  const isLost = gaps.some(({ reason }) => reason === null);
  const isEndMixed = mixed.some(({ last }) => last === parts.at(-1)?.last);
  return parts.length === 0 || isLost || isEndMixed || damaged.length > 0 || forks.length > 0;
}

/** Verifies every object. `options.path` is a scratch file, which the caller removes. @throws a store error */
export async function verifyArchive(
  archive: Archive,
  options: VerifyOptions,
): Promise<Verification> {
  const damage: KnownDamage = new Map();
  const copies = await listCopies(archive);
  requireReadable(copies);
  const { manifests, usable, indexes } = copies;
  // Ignore anything that is uploaded while the verification runs.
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
    // A restore skips a damaged copy and replays the log from the previous one.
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

/** Returns the ranges that span an engine change. `changes` is keyed by the index of the preceding base copy. */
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

/** Reads the log after a base copy. @returns a description of any conflict among the objects or with the copy, or null */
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
