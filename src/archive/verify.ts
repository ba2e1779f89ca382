/** Reads all objects of an archive, and plans with what it has found. It does not replay the log. */

import type { LogIndex } from "../raft/entry.ts";
import { BalsaError } from "../sql/errors.ts";
import type { Archive } from "./archive.ts";
import { type BaseManifest, baseFolder } from "./base-copy.ts";
import { type ArchiveCoverage, listCopies, readCoverage } from "./coverage.ts";
import { type CopyTarget, fetchCopy } from "./fetch-copy.ts";
import { type KnownDamage, readLog } from "./log-reader.ts";

export interface VerifyOptions extends Omit<CopyTarget, "fetched"> {
  progress(index: LogIndex): Promise<void>;
}

export interface Verification extends ArchiveCoverage {
  /** Copies whose stored values match the digest in their manifest. */
  readonly verified: readonly LogIndex[];
  /** Copies of which only the checksums could be compared, because they need another engine. */
  readonly unverified: readonly LogIndex[];
}

/** Whether something is wrong with the archive. A gap that a copy declares is only a limit of it. */
export function hasProblems({ parts, gaps, damaged, forks }: ArchiveCoverage): boolean {
  const isLost = gaps.some(({ reason }) => reason === null);
  return parts.length === 0 || isLost || damaged.length > 0 || forks.length > 0;
}

/** `options.path` is a scratch file for each copy in turn; the caller removes it. @throws an error of the store */
export async function verifyArchive(
  archive: Archive,
  options: VerifyOptions,
): Promise<Verification> {
  const damage: KnownDamage = new Map();
  const { manifests, usable, indexes } = await listCopies(archive);
  // The result leaves out what is uploaded from now on.
  let until = indexes.at(-1) ?? 0;
  for await (const { last } of archive.logs(until)) until = last;
  const [verified, unverified, conflicts]: [LogIndex[], LogIndex[], string[]] = [[], [], []];
  for (const [at, base] of manifests.entries()) {
    if (usable.includes(base)) {
      const fetched = () => options.progress(base.index);
      const copy = await fetchCopy(archive, base, { ...options, fetched });
      if (copy.kind === "verified") verified.push(base.index);
      else if (copy.kind === "unverified") unverified.push(base.index);
      else damage.set(baseFolder(base), copy.problem);
    }
    const limit = manifests[at + 1]?.index ?? until;
    const conflict = await checkLog(archive, damage, base, limit, options);
    if (conflict !== null && !conflicts.includes(conflict)) conflicts.push(conflict);
  }
  const coverage = await readCoverage(archive, damage, until);
  return { ...coverage, damaged: [...coverage.damaged, ...conflicts], verified, unverified };
}

/** @returns how objects contradict each other or the copy; null: they do not */
async function checkLog(
  archive: Archive,
  damage: KnownDamage,
  base: BaseManifest,
  until: LogIndex,
  { progress }: VerifyOptions,
): Promise<string | null> {
  try {
    for await (const { entries } of readLog(archive, damage, base, { until })) {
      await progress(entries.at(-1)?.index ?? 0);
    }
    return null;
  } catch (error) {
    if (error instanceof BalsaError && error.code === "REFUSED") return error.message;
    throw error;
  }
}
