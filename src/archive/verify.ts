/**
 * Verifies an archive by reading every object and working out what can be restored despite any damage. Does not replay the
 * log.
 */

import { BalsaError } from "../model/errors.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { Archive } from "./archive.ts";
import { type BaseManifest, baseFolder } from "./base-copy.ts";
import {
  type ArchiveCoverage,
  indexOfCopy,
  listCopies,
  readCoverage,
  requireReadable,
} from "./coverage.ts";
import { EngineChange } from "./engine-guard.ts";
import {
  type CopyTarget,
  type FetchedDatabase,
  fetchCopy,
  findingIn,
  isVerified,
} from "./fetch-copy.ts";
import { type KnownDamage, readLog } from "./log-reader.ts";
import type { ArchivePart, EntryRange } from "./planner.ts";

export interface VerifyOptions extends Omit<CopyTarget, "fetched" | "wants"> {
  /** Reports that the log has been read up to `index`, out of the given range. */
  progress(index: LogIndex, range: EntryRange): Promise<void>;
}

export interface Verification extends ArchiveCoverage {
  /** Copies whose stored values match the digest in their manifest. */
  readonly verified: readonly LogIndex[];
  /** Copies in which a database needs a different engine, so that only its checksums could be compared. */
  readonly unverified: readonly LogIndex[];
  /** Ranges between an engine change and the next base copy, which no single engine can restore. */
  readonly mixed: readonly EntryRange[];
  /** One line for each database of a copy that is damaged or was not checked. */
  readonly findings: readonly string[];
  /** The exceptions to `parts`: ranges in which one database cannot be restored, because no copy before them has it intact. */
  readonly unrestorable: readonly (EntryRange & { readonly database: string })[];
}

/** Whether the archive has a problem. A declared gap, or an engine change followed by a base copy, does not count as one. */
export function hasProblems(
  found: ArchiveCoverage & Partial<Pick<Verification, "mixed" | "unrestorable">>,
): boolean {
  const { parts, gaps, damaged, forks, mixed = [], unrestorable = [] } = found;
  const isLost = gaps.some(({ reason }) => reason === null);
  const isEndMixed = mixed.some(({ last }) => last === parts.at(-1)?.last);
  return (
    parts.length === 0 ||
    isLost ||
    isEndMixed ||
    damaged.length + forks.length + unrestorable.length > 0
  );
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
  const findings: string[] = [];
  const damagedIn = new Map<string, FetchedDatabase[]>();
  const note = (base: BaseManifest, databases: readonly FetchedDatabase[]) => {
    const bad = databases.filter(({ check }) => check.kind === "damaged");
    const lines = databases.flatMap((one) => findingIn(base, one) ?? []);
    if (bad.length > 0 && databases.length === 1)
      return void damage.set(baseFolder(base), lines.join());
    findings.push(...lines);
    damagedIn.set(baseFolder(base), bad);
    const intact = databases.filter(({ check }) => check.kind === "intact");
    if (intact.length > 0) (intact.every(isVerified) ? verified : unverified).push(base.index);
  };
  for (const [at, base] of manifests.entries()) {
    if (usable.includes(base)) {
      const fetched = () => progress(base.index);
      const copy = await fetchCopy(archive, base, { ...options, wants: () => true, fetched });
      if (copy.kind === "damagedObjects") damage.set(baseFolder(base), copy.problem);
      else note(base, copy.databases);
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
  const mixed = mixedRanges(coverage, changes);
  const unrestorable = coverage.parts.flatMap((part) => unrestorableIn(part, damagedIn));
  return { ...coverage, damaged, verified, unverified, mixed, findings, unrestorable };
}

/** A database that is damaged in the first copy of a part cannot be restored until a copy has it intact, or no longer has it. */
function unrestorableIn(
  { bases, first, last }: ArchivePart,
  damagedIn: ReadonlyMap<string, readonly FetchedDatabase[]>,
): Verification["unrestorable"] {
  const [initially = [], ...later] = bases.map((base) => damagedIn.get(baseFolder(base)) ?? []);
  return initially.flatMap(({ id, name: database }) => {
    const healed = bases.slice(1).find((_, at) => !later[at]?.some((one) => one.id === id));
    const end = healed === undefined ? last : Math.min(last, indexOfCopy(healed) - 1);
    return end < first ? [] : [{ database, first, last: end }];
  });
}

/** Returns the ranges that span an engine change. `changes` is keyed by the index of the preceding base copy. */
function mixedRanges(
  { parts }: ArchiveCoverage,
  changes: ReadonlyMap<LogIndex, EngineChange>,
): EntryRange[] {
  return parts.flatMap((part) =>
    part.bases.flatMap(({ index }, at) => {
      const first = changes.get(index)?.index ?? null;
      const next = part.bases[at + 1];
      const last = next === undefined ? part.last : Math.min(part.last, indexOfCopy(next) - 1);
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
