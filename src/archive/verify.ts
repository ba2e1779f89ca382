/**
 * Verifies an archive by reading every object and applying the log, and works out what can be
 * restored despite any damage.
 */

import type { RollForwardOutage } from "../engine/offline/roll-forward-client.ts";
import { isStagingName } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import type { KnownExtension } from "../model/extension.ts";
import { survivesRestore } from "../model/moves.ts";
import type { LogIndex } from "../raft/entry.ts";
import { type Archive, ArchiveDamaged } from "./archive.ts";
import { type BaseManifest, baseFolder, mapStart } from "./base-copy.ts";
import {
  type ArchiveCoverage,
  indexOfCopy,
  listCopies,
  rangesOfCopies,
  readCoverage,
  requireReadable,
  type Unrestorable,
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
import type { EntryRange } from "./planner.ts";
import { isAboutContent, restoreDatabase } from "./restore.ts";

export interface VerifyOptions extends Omit<CopyTarget, "fetched" | "wants"> {
  readonly extensions: readonly KnownExtension[];
  /** Reports that the log has been read up to `index`, out of the given range. */
  progress(index: LogIndex, range: EntryRange): Promise<void>;
}

export interface Verification extends ArchiveCoverage {
  /** Copies whose stored values match the digest in their manifest. */
  readonly verified: readonly LogIndex[];
  /**
   * Copies in which a database needs a different engine, so that only its checksums could be
   * compared.
   */
  readonly unverified: readonly LogIndex[];
  /** Ranges between an engine change and the next base copy, which no single engine can restore. */
  readonly mixed: readonly EntryRange[];
  /** One line for each database of a copy that is damaged or was not checked. */
  readonly findings: readonly string[];
  /**
   * The exceptions to `parts`: ranges in which one database cannot be restored, or none if
   * `database` is null.
   */
  readonly unrestorable: readonly Unrestorable[];
  /** Why the log was not applied in some ranges, such as a missing extension. */
  readonly unapplied: readonly (EntryRange & { readonly reason: string })[];
}

/**
 * Whether the archive has a problem. A declared gap, or an engine change followed by a base copy,
 * does not count as one.
 */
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

/**
 * Verifies every object. `options.path` is a scratch file, which the caller removes.
 * @throws a store error
 */
export async function verifyArchive(
  archive: Archive,
  options: VerifyOptions,
): Promise<Verification> {
  const damage: KnownDamage = new Map();
  const copies = await listCopies(archive);
  requireReadable(copies);
  const { manifests, usable, complete, indexes } = copies;
  // Ignore anything that is uploaded while the verification runs.
  let until = indexes.at(-1) ?? 0;
  for await (const { last } of archive.logs(until)) until = last;
  const [verified, unverified, problems]: [LogIndex[], LogIndex[], string[]] = [[], [], []];
  const changes = new Map<LogIndex, EngineChange>();
  let change: EngineChange | undefined;
  const range = { first: manifests[0]?.index ?? 0, last: until };
  const progress = (index: LogIndex) => options.progress(index, range);
  const findings: string[] = [];
  const note = (base: BaseManifest, databases: readonly FetchedDatabase[]) => {
    const bad = databases.filter(({ check }) => check.kind === "damaged");
    const lines = databases.flatMap((one) => findingIn(base, one) ?? []);
    if (bad.length > 0 && databases.length === 1)
      return void damage.set(baseFolder(base), lines.join());
    findings.push(...lines);
    const intact = databases.filter(({ check }) => check.kind === "intact");
    if (intact.length > 0) (intact.every(isVerified) ? verified : unverified).push(base.index);
  };
  for (const [at, base] of manifests.entries()) {
    if (usable.includes(base)) {
      const fetched = () => progress(base.index);
      const copy = await fetchCopy(archive, base, { ...options, wants: () => true, fetched });
      if (copy.kind === "damagedObjects") damage.set(baseFolder(base), copy.problem);
      else {
        note(base, copy.databases);
        // The listing has reported the pieces of an incomplete copy.
        if (complete.includes(base))
          problems.push(...copy.damagedPieces, ...(await checkMap(archive, base)));
      }
    }
    // A restore skips a damaged copy and applies the log from the previous one.
    if (change === undefined || (usable.includes(base) && !damage.has(baseFolder(base)))) {
      change = new EngineChange(base);
      changes.set(base.index, change);
    }
    const limit = manifests[at + 1]?.index ?? until;
    const conflict = await checkLog(archive, damage, base, limit, change, progress);
    if (conflict !== null && !problems.includes(conflict)) problems.push(conflict);
  }
  const coverage = await readCoverage(archive, damage, until);
  const damaged = [...new Set([...coverage.damaged, ...problems])];
  const mixed = mixedRanges(coverage, changes);
  const applied = await restoreAll(archive, coverage, { ...options, progress });
  return { ...coverage, damaged, verified, unverified, mixed, findings, ...applied };
}

/** Checks the page map of a full copy, which only the next copy reads. @returns its problems */
async function checkMap(archive: Archive, base: BaseManifest): Promise<string[]> {
  try {
    if (base.parents.length === 0) await archive.openBase(base).checkPieces(mapStart(base));
    return [];
  } catch (error) {
    if (error instanceof ArchiveDamaged) return [error.message];
    throw error;
  }
}

/**
 * Restores the last point before each copy, and of each part. That applies the whole log, as any
 * restore would.
 */
async function restoreAll(
  archive: Archive,
  { parts }: ArchiveCoverage,
  options: Omit<VerifyOptions, "progress"> & { progress(index: LogIndex): Promise<void> },
): Promise<Pick<Verification, "unrestorable" | "unapplied">> {
  const [unrestorable, unapplied]: [Unrestorable[], Verification["unapplied"][number][]] = [[], []];
  const add = (found: Unrestorable) => {
    const at = unrestorable.findIndex(
      ({ database, last }) => database === found.database && last + 1 === found.first,
    );
    const before = unrestorable[at];
    if (before === undefined) unrestorable.push(found);
    else unrestorable[at] = { ...before, last: found.last };
  };
  for (const { first, last } of parts.flatMap(rangesOfCopies)) {
    /** For each database, the first entry that none of its failed roll-forwards has reached. */
    const failsFrom = new Map<number, LogIndex>();
    const events = {
      planned() {},
      fetched: () => options.progress(first),
      applied: options.progress,
      failed({ id, first: index }: RollForwardOutage) {
        failsFrom.set(id, Math.max(index, failsFrom.get(id) ?? 0));
      },
    };
    const restore = (index: LogIndex, database?: string, databaseId?: number) =>
      restoreDatabase(archive, {
        ...options,
        target: { kind: "index", index },
        database,
        databaseId,
        events,
      }).catch((error) => {
        if (isAboutContent(error) && error.code !== "CANCELLED") return error;
        throw error;
      });
    const all = await restore(last);
    if (all instanceof BalsaError) {
      if (all.code === "INTERNAL") add({ database: null, first, last, reason: all.message });
      else unapplied.push({ first, last, reason: all.message });
      continue;
    }
    for (const { id, name, ...outage } of all.outages) {
      if ((isStagingName(name) && !survivesRestore(name)) || outage.last < first) continue;
      const alone = outage.last === last ? null : await restore(outage.last, name, id);
      const reason =
        alone instanceof BalsaError
          ? alone.message
          : [...all.lost, ...(alone ?? all).damaged].find((one) => one.id === id)?.reason;
      if (reason === undefined) continue;
      // The roll-forward from an older copy may fail only later, in which case the points before
      // that can be restored.
      const [start, later] = [Math.max(first, outage.first), failsFrom.get(id) ?? 0];
      const before = later > start ? await restore(later - 1, name, id) : null;
      const isLater = !(before instanceof BalsaError) && before?.damaged.length === 0;
      add({ database: name, first: isLater ? later : start, last: outage.last, reason });
    }
  }
  return { unrestorable, unapplied };
}

/**
 * Returns the ranges that span an engine change. `changes` is keyed by the index of the preceding
 * base copy.
 */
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

/**
 * Reads the log after a base copy.
 * @returns a description of any conflict among the objects or with the copy, or null
 */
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
