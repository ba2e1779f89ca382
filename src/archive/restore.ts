/**
 * Restores a cluster's database as of any log entry or time in its archive.
 *
 * The planned base copy is downloaded and checked, and the log after it is replayed through the writer's own code. If an object
 * is damaged, or the replay from a copy diverges from the cluster's results, the restore is replanned without that object or
 * copy.
 */

import { EngineFault } from "../engine/engine-fault.ts";
import { LogReplay, ReplayDiffers } from "../engine/import-export/log-replay.ts";
import { verdictCodec } from "../engine/state-machine/majority-verdict.ts";
import { BalsaError } from "../model/errors.ts";
import type { KnownExtension } from "../model/extension.ts";
import type { ClusterSettings } from "../model/settings.ts";
import type { DigestMismatch, Verdict } from "../ports/engine.ts";
import type { Entry, EntryId, LogIndex } from "../raft/entry.ts";
import { readCommitTime } from "../wire/log-codec.ts";
import type { Archive } from "./archive.ts";
import { baseFolder, isReplaced } from "./base-copy.ts";
import {
  forkText,
  formatTime,
  indexOfCopy,
  planRestore,
  type RestorePlan,
  type RestoreTarget,
} from "./coverage.ts";
import { EngineGuard, missingExtensions } from "./engine-guard.ts";
import { ownEngine } from "./engine-identity.ts";
import { type FetchedCopy, fetchCopy } from "./fetch-copy.ts";
import { type KnownDamage, type ReadLimit, readLog } from "./log-reader.ts";

/** Risks that the user has accepted. Each defaults to false. */
export interface AcceptedRisks {
  /** Replays SQL even if the cluster ran a different SQLite version, platform or set of extensions. */
  readonly allowOtherEngine?: boolean;
  /** Restores entries even if they may belong to a second cluster with the same id. */
  readonly acceptFork?: boolean;
  /** Starts from a copy with damaged pages if no intact copy can reach the target. */
  readonly keepDamaged?: boolean;
}

export interface RestoreOptions extends AcceptedRisks {
  readonly target: RestoreTarget;
  /** The output file for main, which is overwritten. Named databases go to its `namedDirectory`. A failure may leave files. */
  readonly path: string;
  /** The database that the caller keeps, which the result's checks describe. By default they describe all. */
  readonly database?: string | undefined;
  readonly extensions: readonly KnownExtension[];
  readonly events: {
    /** Called with the initial plan, and again whenever damage forces a new plan. */
    planned(plan: RestorePlan): void;
    fetched(bytes: number, total: number): Promise<void>;
    replayed(index: LogIndex): Promise<void>;
  };
}

/** A log entry and its commit time, in milliseconds since the epoch. */
export interface Moment {
  readonly index: LogIndex;
  readonly timeMs: number;
}

export interface Restored extends Moment {
  readonly plan: RestorePlan;
  /** The first write after the target time. Null if there is none or the target is not a time. */
  readonly next: Moment | null;
  /** The last entry at which all stored values matched a majority-confirmed digest, or null if there was no such check. */
  readonly verifiedIndex: LogIndex | null;
  /**
   * Whether the base copy matches the digest computed by the node that made it. This check cannot detect values that were
   * already wrong on that node.
   */
  readonly matchesManifest: boolean;
  /** Whether the database has damaged pages, which is possible only with `keepDamaged`. */
  readonly isDamaged: boolean;
  readonly warnings: readonly string[];
  /** The cluster's settings at the restored entry. */
  readonly settings: ClusterSettings;
}

/** Maximum plausible clock skew between two machines. */
const AHEAD_MS_MAX = 5_000;

/**
 * Writes the database as of the target to `path`.
 *
 * @throws BalsaError INVALID_ARGUMENT if the target is outside the archive; REFUSED if objects are missing or damaged, or a
 * risk was not accepted; INTERNAL if the replay diverges from the cluster's results. Store and disk errors are passed through.
 */
export async function restoreDatabase(
  archive: Archive,
  options: RestoreOptions,
): Promise<Restored> {
  const search: Search = {
    avoidsSuspect: options.keepDamaged !== true,
    hasAvoided: false,
    differs: null,
  };
  // The second attempt allows suspect copies, because no other copy can reach the target.
  for (;;) {
    try {
      return await restoreFromAny(archive, options, search);
    } catch (error) {
      if (!(error instanceof BalsaError) || error.code === "UNAVAILABLE") throw error;
      const { avoidsSuspect, hasAvoided, differs } = search;
      if (avoidsSuspect && hasAvoided)
        Object.assign(search, { avoidsSuspect: false, differs: null });
      else if (differs === null || error instanceof ReplayDiffers) throw error;
      else
        throw new ReplayDiffers(
          `${differs.message}. Restoring from an older copy also failed: ${error.message}`,
        );
    }
  }
}

/** The state of the search for a base copy whose values match the cluster's. */
interface Search {
  avoidsSuspect: boolean;
  hasAvoided: boolean;
  /** The first divergence that caused a copy to be abandoned, if any. */
  differs: ReplayDiffers | null;
}

/** Returns the reason the planned copy may contain wrong values, or null if there is none. */
function suspicionOf({ base, copies: { manifests } }: RestorePlan): string | null {
  const next = manifests.find(({ index }) => index > base.index);
  if (next === undefined || !isReplaced(base, next)) return null;
  return `the copy at entry ${base.index} may have wrong values: node ${base.node} later replaced its database`;
}

async function restoreFromAny(
  archive: Archive,
  options: RestoreOptions,
  search: Search,
): Promise<Restored> {
  const { target, events } = options;
  const damage: KnownDamage = new Map();
  const withDamagedPages: string[] = [];
  let mayBeDamaged = false;
  // The loop repeats only after finding more damage, or once to allow damaged pages.
  for (;;) {
    let plan: RestorePlan;
    try {
      plan = await planRestore(archive, target, damage);
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      if (withDamagedPages.length === 0) throw search.differs ?? error;
      if (options.keepDamaged !== true) {
        const advice = "balsa restore --keep-damaged writes a file with the damaged pages";
        throw new BalsaError(error.code, `${error.message}. ${advice}`);
      }
      for (const folder of withDamagedPages.splice(0)) damage.delete(folder);
      mayBeDamaged = true;
      continue;
    }
    const suspicion = search.avoidsSuspect ? suspicionOf(plan) : null;
    if (suspicion !== null) {
      damage.set(baseFolder(plan.base), suspicion);
      search.hasAvoided = true;
      continue;
    }
    requirePermitted(plan, target.kind === "time" ? plan.base.index : plan.lastIndex, options);
    events.planned(plan);
    const copy = await fetchCopy(archive, plan.base, { ...options, fetched: events.fetched });
    if (copy.kind === "damagedObjects" || (copy.kind === "damagedPages" && !mayBeDamaged)) {
      damage.set(baseFolder(plan.base), copy.problem);
      if (copy.kind === "damagedPages") withDamagedPages.push(baseFolder(plan.base));
      continue;
    }
    const known = damage.size;
    const restored = await replayPlan({ archive, damage, plan, options, search }, copy);
    if (restored !== null) return restored;
    if (damage.size === known) {
      throw new BalsaError("UNAVAILABLE", "objects were removed during the restore; try again");
    }
  }
}

/**
 * Checks that the options permit a replay up to `index`.
 * @throws BalsaError if extensions are missing or a fork is not accepted
 */
function requirePermitted(
  { base, copies }: RestorePlan,
  index: LogIndex,
  { extensions, acceptFork = false, allowOtherEngine = false }: RestoreOptions,
): void {
  const missing = missingExtensions(base, { extensions });
  if (missing.length > 0 && !allowOtherEngine) {
    const names = missing.join(", ");
    const message = `the cluster loads SQLite extensions that the restore needs: pass ${names} with --extension`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  const [fork] = copies.forks;
  if (fork === undefined || index < fork.index || acceptFork) return;
  const advice = `Restore up to --index ${fork.index - 1}, or pass --accept-fork (openArchive: acceptFork) and check the data`;
  throw new BalsaError("REFUSED", `${forkText(fork)}. ${advice}`);
}

interface Attempt {
  readonly archive: Archive;
  readonly damage: KnownDamage;
  readonly plan: RestorePlan;
  readonly options: RestoreOptions;
  readonly search: Search;
}

/** Replays a plan. @returns null if planned entries are unreadable, or if the base copy may have caused a divergence */
async function replayPlan(attempt: Attempt, copy: FetchedCopy): Promise<Restored | null> {
  const { damage, plan, options } = attempt;
  const { path, extensions, allowOtherEngine = false } = options;
  const guard = new EngineGuard(plan.base, ownEngine(extensions), allowOtherEngine);
  let replay: LogReplay | undefined;
  try {
    replay = new LogReplay(path, extensions);
    const end = await replayLog(attempt, replay, guard);
    if (end === null) return null;
    const { at, timeMs, settings } = replay;
    const checkedIndex = replay.checkedIndex(options.database);
    const avoided = new Set([...plan.copies.damaged, ...damage.values()]);
    const suspicion = checkedIndex === null ? suspicionOf(plan) : null;
    const warnings = [
      ...(suspicion === null ? [] : [suspicion]),
      ...plan.copies.forks.map(forkText),
      ...[...avoided].map((problem) => `${problem}; the restore did not need it`),
      ...(copy.kind === "damagedPages" ? [copy.problem] : []),
      ...(guard.warning === null ? [] : [guard.warning]),
      ...(at.index < indexOfCopy(plan.base)
        ? [
            `the archived log ends here, but some named databases have writes up to entry ${indexOfCopy(plan.base)}`,
          ]
        : []),
      ...clockWarnings(plan, end.next?.timeMs ?? timeMs),
    ];
    const checks = { verifiedIndex: checkedIndex, matchesManifest: copy.kind === "verified" };
    const isDamaged = copy.kind === "damagedPages";
    return { index: at.index, timeMs, ...end, plan, ...checks, isDamaged, warnings, settings };
  } catch (error) {
    // Try an older copy, unless a content check has confirmed this one, in which case an older copy would fail in the same way.
    if (error instanceof ReplayDiffers && replay?.checkedIndex() === null) {
      const { index, node } = plan.base;
      attempt.search.differs ??= error;
      const problem = `node ${node}'s copy at entry ${index} produces results that differ from the cluster's`;
      damage.set(baseFolder(plan.base), problem);
      return null;
    }
    if (!(error instanceof EngineFault)) throw error;
    const message = `the log cannot be replayed on the copy at entry ${plan.base.index}: ${error.message}`;
    throw new BalsaError("INTERNAL", message, { cause: error });
  } finally {
    replay?.close();
  }
}

/** Replays the log up to the target. @returns null if the usable log ends before the target */
async function replayLog(
  attempt: Attempt,
  replay: LogReplay,
  guard: EngineGuard,
): Promise<Pick<Restored, "next"> | null> {
  const { archive, damage, plan, options } = attempt;
  const { base } = plan;
  if (replay.at.index !== base.index || replay.at.term !== base.term) {
    const message = `the copy at entry ${base.index} holds entry ${replay.at.index}`;
    throw new BalsaError("INTERNAL", message);
  }
  const { target, events } = options;
  const limit: ReadLimit = { until: plan.lastIndex };
  let next: Moment | null = null;
  for await (const { entries, timeMs } of readLog(archive, damage, base, limit)) {
    // Commit times never decrease, so most objects do not need to be searched.
    if (target.kind === "time" && timeMs > target.timeMs)
      next ??= firstAfter(entries, target.timeMs);
    if (next !== null) limit.until = Math.min(limit.until, next.index - 1);
    const wanted = entries.filter(({ index }) => index <= limit.until);
    requirePermitted(plan, wanted.at(-1)?.index ?? 0, options);
    guard.admit(wanted);
    await applyAll(attempt, replay, wanted);
    await events.replayed(replay.at.index);
  }
  return replay.at.index === limit.until ? { next } : null;
}

function firstAfter(entries: readonly Entry[], limitMs: number): Moment | null {
  for (const { index, kind, payload } of entries) {
    const timeMs = kind === "command" ? readCommitTime(payload) : 0;
    if (timeMs > limitMs) return { index, timeMs };
  }
  return null;
}

/** Applies entries. If an entry's effects differ from those on the leader, the majority's result in the log is authoritative. */
async function applyAll(
  attempt: Attempt,
  replay: LogReplay,
  entries: readonly Entry[],
): Promise<void> {
  let resolvedIndex = 0;
  for (let rest = entries; rest.length > 0; ) {
    const mismatch = replay.apply(rest);
    if (mismatch === null) return;
    const verdict = await findVerdict(attempt, replay.at, mismatch.index);
    if (verdict === null || resolvedIndex === mismatch.index) throw divergenceError(mismatch);
    resolvedIndex = mismatch.index;
    replay.settle(verdict);
    rest = rest.filter(({ index }) => index > replay.at.index);
  }
}

async function findVerdict(
  { archive, damage }: Attempt,
  before: EntryId,
  index: LogIndex,
): Promise<Verdict | null> {
  for await (const { entries } of readLog(archive, damage, before)) {
    for (const entry of entries) {
      const verdict = verdictCodec.read(entry);
      if (verdict?.index === index) return verdict;
    }
  }
  return null;
}

function divergenceError({ index, detail }: DigestMismatch): BalsaError {
  const message = `entry ${index} has different effects here than it had on the leader (${detail})`;
  return new ReplayDiffers(`${message}. The last restorable index is ${index - 1}`);
}

/**
 * Warns if log time is ahead of a clock. After a forward clock jump, log time stalls until the clocks catch up.
 * @param latestMs the latest commit time that the restore has read
 */
function clockWarnings({ base, copies: { manifests } }: RestorePlan, latestMs: number): string[] {
  const following = manifests.find(({ index }) => index > base.index) ?? base;
  const seen = [
    { timeMs: latestMs, clockMs: Date.now(), owner: "this machine" },
    { timeMs: following.timeMs, clockMs: following.madeAtMs, owner: `node ${following.node}` },
  ];
  const ahead = seen.find(({ timeMs, clockMs }) => timeMs - clockMs > AHEAD_MS_MAX);
  if (ahead === undefined) return [];
  return [
    `log time was ahead of the clock: it had reached ${formatTime(ahead.timeMs)} when the clock of ${ahead.owner} showed ` +
      `${formatTime(ahead.clockMs)}. --at may omit writes made since the jump, whose timestamps are too late; use --index`,
  ];
}
