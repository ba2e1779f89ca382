/**
 * Restores the database of a cluster as of any log entry or time in its archive.
 *
 * The newest copy before that moment is fetched, and the log entries after it are replayed through the writer's own code. A gap,
 * a damaged object or an effect that differs is an error, so a restored database is complete.
 */

import { open } from "node:fs/promises";
import { LogReplay } from "../machine/import-export/log-replay.ts";
import { verdictCodec } from "../machine/state-machine/majority-verdict.ts";
import type { DigestMismatch, Verdict } from "../ports/machine.ts";
import type { Entry, EntryId, LogIndex } from "../raft/entry.ts";
import { BalsaError } from "../sql/errors.ts";
import type { KnownExtension } from "../sql/extension.ts";
import type { ClusterSettings } from "../sql/settings.ts";
import { PRIVATE_FILE, writeFully } from "../std/files.ts";
import { readCommitTime } from "../wire/log-codec.ts";
import type { Archive } from "./archive.ts";
import type { BaseManifest } from "./base-copy.ts";
import { EntriesMissing, type ReadLimit, type ReadStart, readLog } from "./log-reader.ts";

/** The moment to restore. `time`: everything that was written up to then, ms since 1970. */
export type RestoreTarget =
  | { readonly kind: "index"; readonly index: LogIndex }
  | { readonly kind: "time"; readonly timeMs: number }
  | { readonly kind: "latest" };

export interface RestorePlan {
  readonly base: BaseManifest;
  /** The next copy; null: there is none. */
  readonly following: BaseManifest | null;
  /** Objects of the log that are read at most, and their bytes. */
  readonly logObjects: number;
  readonly logBytes: number;
  /** The last entry in them. */
  readonly lastIndex: LogIndex;
  /** The last entry in the archive. */
  readonly archivedIndex: LogIndex;
}

export interface Restored {
  readonly index: LogIndex;
  /** Log time of that entry, ms since 1970. */
  readonly timeMs: number;
  readonly replayed: number;
  readonly contentChecks: number;
  /** Settings of the cluster at that moment. */
  readonly settings: ClusterSettings;
}

/** @throws BalsaError INVALID_ARGUMENT if the archive does not reach back so far */
export async function planRestore(archive: Archive, target: RestoreTarget): Promise<RestorePlan> {
  const bases = await archive.bases();
  const isBefore = ({ index, timeMs, madeAtMs }: BaseManifest): boolean => {
    if (target.kind === "latest") return true;
    // An imported file has no log time.
    const atMs = timeMs || madeAtMs;
    return target.kind === "index" ? index <= target.index : atMs <= target.timeMs;
  };
  const base = bases.filter(isBefore).at(-1);
  if (base === undefined) throw beginsLater(archive, bases[0]);
  let [logObjects, logBytes, lastIndex] = [0, 0, base.index];
  let archivedIndex = bases.at(-1)?.index ?? 0;
  const following = bases.find(({ index }) => index > base.index) ?? null;
  for await (const { first, last, bytes } of archive.logs(base.index)) {
    archivedIndex = Math.max(archivedIndex, last);
    if (target.kind === "index" && first > target.index) continue;
    // The target lies before the next copy.
    if (target.kind === "time" && following !== null && first > following.index) continue;
    logObjects += 1;
    logBytes += bytes;
    lastIndex = last;
  }
  return { base, following, logObjects, logBytes, lastIndex, archivedIndex };
}

function beginsLater({ cluster }: Archive, first: BaseManifest | undefined): BalsaError {
  const message =
    first === undefined
      ? `the archive of cluster ${cluster} has no complete copy of the database yet`
      : `the archive begins later, with entry ${first.index} of ${formatTime(first.timeMs)}`;
  return new BalsaError("INVALID_ARGUMENT", message);
}

export function formatTime(timeMs: number): string {
  return timeMs === 0 ? "an unknown time" : new Date(timeMs).toISOString();
}

/**
 * Replays the archive's log on the copy of `base`, up to the target.
 *
 * @throws BalsaError INVALID_ARGUMENT if the archive ends before the target; REFUSED if entries are missing; INTERNAL if an entry
 * has other effects than on its leader; ArchiveDamaged
 */
async function replayTo(
  archive: Archive,
  { base, following }: Pick<RestorePlan, "base" | "following">,
  target: RestoreTarget,
  replay: LogReplay,
  progress: (index: LogIndex) => Promise<void> = async () => {},
): Promise<Restored> {
  if (replay.at.index !== base.index || replay.at.term !== base.term) {
    throw new Error(`the copy of entry ${base.index} holds entry ${replay.at.index}`);
  }
  for (;;) {
    const after = replay.at.index === base.index ? base : replay.at;
    const outcome = await replaySome(archive, after, target, replay, progress);
    if (outcome === "reached") break;
    if (outcome === "ended") {
      if (following === null) throw endsEarlier(replay);
      throw explainGap(new EntriesMissing(replay.at.index + 1, following.index));
    }
    const mismatch = outcome;
    const verdict = await findVerdict(archive, replay.at, mismatch.index);
    if (verdict === null) throw differs(mismatch, base);
    replay.settle(verdict);
  }
  const { index } = replay.at;
  const { timeMs, contentChecks, settings } = replay;
  return { index, timeMs, replayed: index - base.index, contentChecks, settings };
}

/**
 * @returns the entry before which it has stopped because its effects differ; `ended`: the archive ends before the target
 */
async function replaySome(
  archive: Archive,
  after: ReadStart,
  target: RestoreTarget,
  replay: LogReplay,
  progress: (index: LogIndex) => Promise<void>,
): Promise<DigestMismatch | "reached" | "ended"> {
  const limit: ReadLimit = {
    until: target.kind === "index" ? target.index : Number.MAX_SAFE_INTEGER,
  };
  try {
    for await (const { entries, timeMs } of readLog(archive, after, limit)) {
      // Log time never runs back, so most objects need no closer look.
      if (target.kind === "time" && timeMs > target.timeMs) {
        const later = entries.find((entry) => timeOf(entry) > target.timeMs);
        if (later !== undefined) limit.until = Math.min(limit.until, later.index - 1);
      }
      const wanted = entries.filter(({ index }) => index <= limit.until);
      const mismatch = wanted.length === 0 ? null : replay.apply(wanted);
      if (mismatch !== null) return mismatch;
      await progress(replay.at.index);
    }
  } catch (error) {
    throw error instanceof EntriesMissing ? explainGap(error) : error;
  }
  return target.kind === "latest" || replay.at.index === limit.until ? "reached" : "ended";
}

function timeOf({ kind, payload }: Entry): number {
  return kind === "command" ? readCommitTime(payload) : 0;
}

function explainGap({ message, first, last }: EntriesMissing): BalsaError {
  const way =
    `index ${first - 1} is the last moment before them, and index ${last} or later ` +
    "may be restored from a later copy";
  return new BalsaError("REFUSED", `${message}: ${way}`);
}

function endsEarlier({ at: { index }, timeMs }: LogReplay): BalsaError {
  const message =
    `the archive ends with entry ${index} of ${formatTime(timeMs)}, before the moment to restore: later writes would be ` +
    "missing. If there were none, or to have what is there, use --latest, or openArchive() without at and index";
  return new BalsaError("INVALID_ARGUMENT", message);
}

function differs({ index, detail }: DigestMismatch, { machineVersion }: BaseManifest): BalsaError {
  const by =
    machineVersion === ""
      ? ""
      : ` The cluster ran ${machineVersion}: restore with the same version.`;
  const message = `entry ${index} has other effects here than on its leader (${detail}).${by}`;
  return new BalsaError("INTERNAL", `${message} The last verified moment is index ${index - 1}`);
}

/** The majority's verdict about an entry whose leader had diverged. */
async function findVerdict(
  archive: Archive,
  before: EntryId,
  index: LogIndex,
): Promise<Verdict | null> {
  for await (const { entries } of readLog(archive, before)) {
    for (const entry of entries) {
      const verdict = verdictCodec.read(entry);
      if (verdict?.index === index) return verdict;
    }
  }
  return null;
}

export interface RestoreOptions {
  readonly plan: RestorePlan;
  readonly target: RestoreTarget;
  /** A new file. After a failure it may remain. */
  readonly path: string;
  readonly extensions: readonly KnownExtension[];
  readonly events: {
    fetched(bytes: number, total: number): void;
    replayed(index: LogIndex): Promise<void>;
  };
}

/** Writes a node's database as of the target to `path`. @throws as `replayTo` */
export async function restoreDatabase(
  archive: Archive,
  { plan, target, path, extensions, events }: RestoreOptions,
): Promise<Restored> {
  demandExtensions(plan.base, extensions);
  const file = await open(path, "wx", PRIVATE_FILE);
  try {
    await archive.readBase(plan.base, async (piece, at) => {
      await writeFully(file, piece, at);
      events.fetched(at + piece.length, plan.base.bytes);
    });
  } finally {
    await file.close();
  }
  const replay = new LogReplay(path, extensions);
  try {
    return await replayTo(archive, plan, target, replay, events.replayed);
  } finally {
    replay.close();
  }
}

function demandExtensions(
  { extensions: needed }: BaseManifest,
  given: readonly KnownExtension[],
): void {
  const missing = needed
    .map(({ name }) => name)
    .filter((name) => !given.some((extension) => extension.name === name));
  if (missing.length === 0) return;
  const message = `the cluster loads SQLite extensions that the restore needs too: name ${missing.join(", ")} with --extension`;
  throw new BalsaError("INVALID_ARGUMENT", message);
}
