/**
 * Restores the database of a cluster as of any log entry or time in its archive.
 *
 * The planned copy is fetched and checked, and the log entries after it are replayed through the writer's own code. After a
 * damaged object, or a copy that leads to other results than the cluster had, the restore is planned again without it.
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
  /** Replays SQL that the cluster executed with another SQLite, platform or set of extensions. */
  readonly allowOtherEngine?: boolean;
  /** Restores entries that may be those of a second cluster with the same id. */
  readonly acceptFork?: boolean;
  /** Begins with a copy that has damaged pages if no intact one leads to the target. */
  readonly keepDamaged?: boolean;
}

export interface RestoreOptions extends AcceptedRisks {
  readonly target: RestoreTarget;
  /** A file that is replaced. After a failure it may remain. */
  readonly path: string;
  readonly extensions: readonly KnownExtension[];
  readonly events: {
    /** Called again after a damaged object. */
    planned(plan: RestorePlan): void;
    fetched(bytes: number, total: number): Promise<void>;
    replayed(index: LogIndex): Promise<void>;
  };
}

/** An entry and its commit time, ms since 1970. */
export interface Moment {
  readonly index: LogIndex;
  readonly timeMs: number;
}

export interface Restored extends Moment {
  readonly plan: RestorePlan;
  /** The first write after a target time; null: there is none, or the target is no time. */
  readonly next: Moment | null;
  /** The last entry as of which all stored values were compared with a digest that a majority confirmed; null: none. */
  readonly verifiedIndex: LogIndex | null;
  /** The copy has the digest that the node which made it computed. That shows no fault which the node already had. */
  readonly matchesManifest: boolean;
  /** Only with `keepDamaged`. */
  readonly isDamaged: boolean;
  readonly warnings: readonly string[];
  /** Settings of the cluster at that moment. */
  readonly settings: ClusterSettings;
}

/** More than the clocks of two machines should differ. */
const AHEAD_MS_MAX = 5_000;

/**
 * Writes a node's database as of the target to `path`.
 *
 * @throws BalsaError INVALID_ARGUMENT if the target is outside the archive; REFUSED if objects are missing or damaged, or a risk
 * was not accepted; INTERNAL if the replay has other results than the cluster. Other errors are those of the store or the disk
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
  // The second round uses a suspect copy, because no other one leads to the target.
  for (;;) {
    try {
      return await restoreFromAny(archive, options, search);
    } catch (error) {
      if (!(error instanceof BalsaError) || error.code === "UNAVAILABLE") throw error;
      const { avoidsSuspect, hasAvoided, differs } = search;
      if (avoidsSuspect && hasAvoided)
        Object.assign(search, { avoidsSuspect: false, differs: null });
      else if (differs === null || error instanceof ReplayDiffers) throw error;
      else throw new ReplayDiffers(`${differs.message}. No older copy helps: ${error.message}`);
    }
  }
}

/** The state of the search for a copy with the cluster's values. */
interface Search {
  avoidsSuspect: boolean;
  hasAvoided: boolean;
  /** Why the first copy was given up during its replay; null: none was. */
  differs: ReplayDiffers | null;
}

/** Why the planned copy may have wrong values; null: there is no sign of that. */
function suspicionOf({ base, copies: { manifests } }: RestorePlan): string | null {
  const next = manifests.find(({ index }) => index > base.index);
  if (next === undefined || !isReplaced(base, next)) return null;
  return `the copy of entry ${base.index} may have wrong values: node ${base.node} later replaced its database`;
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
  // Each further round knows another damaged object, or is the first that accepts damaged pages.
  for (;;) {
    let plan: RestorePlan;
    try {
      plan = await planRestore(archive, target, damage);
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      if (withDamagedPages.length === 0) throw search.differs ?? error;
      if (options.keepDamaged !== true) {
        const way = "balsa restore --keep-damaged writes a file with the damaged pages";
        throw new BalsaError(error.code, `${error.message}. ${way}`);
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
    demandPermitted(plan, target.kind === "time" ? plan.base.index : plan.lastIndex, options);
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
      throw new BalsaError("UNAVAILABLE", "objects were removed during the restore: repeat it");
    }
  }
}

/** @throws BalsaError unless the plan may be followed up to the entry `index` */
function demandPermitted(
  { base, copies }: RestorePlan,
  index: LogIndex,
  { extensions, acceptFork = false, allowOtherEngine = false }: RestoreOptions,
): void {
  const missing = missingExtensions(base, { extensions });
  if (missing.length > 0 && !allowOtherEngine) {
    const names = missing.join(", ");
    const message = `the cluster loads SQLite extensions that the restore needs too: name ${names} with --extension`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  const [fork] = copies.forks;
  if (fork === undefined || index < fork.index || acceptFork) return;
  const way = `Restore up to --index ${fork.index - 1}, or give --accept-fork (openArchive: acceptFork) and check the data`;
  throw new BalsaError("REFUSED", `${forkText(fork)}. ${way}`);
}

interface Attempt {
  readonly archive: Archive;
  readonly damage: KnownDamage;
  readonly plan: RestorePlan;
  readonly options: RestoreOptions;
  readonly search: Search;
}

/** @returns null if planned entries could not be read, or the copy may be the cause of other results */
async function replayPlan(attempt: Attempt, copy: FetchedCopy): Promise<Restored | null> {
  const { damage, plan, options } = attempt;
  const { path, extensions, allowOtherEngine = false } = options;
  const guard = new EngineGuard(plan.base, ownEngine(extensions), allowOtherEngine);
  let replay: LogReplay | undefined;
  try {
    replay = new LogReplay(path, extensions);
    const end = await replayLog(attempt, replay, guard);
    if (end === null) return null;
    const { at, timeMs, checkedIndex, settings } = replay;
    const avoided = new Set([...plan.copies.damaged, ...damage.values()]);
    const suspicion = checkedIndex === null ? suspicionOf(plan) : null;
    const warnings = [
      ...(suspicion === null ? [] : [suspicion]),
      ...plan.copies.forks.map(forkText),
      ...[...avoided].map((problem) => `${problem}; the restore did not need it`),
      ...(copy.kind === "damagedPages" ? [copy.problem] : []),
      ...(guard.warning === null ? [] : [guard.warning]),
      ...clockWarnings(plan, end.next?.timeMs ?? timeMs),
    ];
    const checks = { verifiedIndex: checkedIndex, matchesManifest: copy.kind === "verified" };
    const isDamaged = copy.kind === "damagedPages";
    return { index: at.index, timeMs, ...end, plan, ...checks, isDamaged, warnings, settings };
  } catch (error) {
    // After a content check has confirmed the copy's values, an older copy would fail in the same way.
    if (error instanceof ReplayDiffers && replay?.checkedIndex === null) {
      const { index, node } = plan.base;
      attempt.search.differs ??= error;
      const problem = `node ${node}'s copy of entry ${index} leads to other results than the cluster had`;
      damage.set(baseFolder(plan.base), problem);
      return null;
    }
    if (!(error instanceof EngineFault)) throw error;
    const message = `the log cannot be replayed on the copy of entry ${plan.base.index}: ${error.message}`;
    throw new BalsaError("INTERNAL", message, { cause: error });
  } finally {
    replay?.close();
  }
}

/** @returns null if the usable log ends before the target */
async function replayLog(
  attempt: Attempt,
  replay: LogReplay,
  guard: EngineGuard,
): Promise<Pick<Restored, "next"> | null> {
  const { archive, damage, plan, options } = attempt;
  const { base } = plan;
  if (replay.at.index !== base.index || replay.at.term !== base.term) {
    const message = `the copy of entry ${base.index} holds entry ${replay.at.index}`;
    throw new BalsaError("INTERNAL", message);
  }
  const { target, events } = options;
  const limit: ReadLimit = { until: plan.lastIndex };
  let next: Moment | null = null;
  for await (const { entries, timeMs } of readLog(archive, damage, base, limit)) {
    // Commit times never decrease, so most objects need no closer look.
    if (target.kind === "time" && timeMs > target.timeMs)
      next ??= firstAfter(entries, target.timeMs);
    if (next !== null) limit.until = Math.min(limit.until, next.index - 1);
    const wanted = entries.filter(({ index }) => index <= limit.until);
    demandPermitted(plan, wanted.at(-1)?.index ?? 0, options);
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

/** If an entry has other effects than on its leader, the majority's verdict about it counts. */
async function applyAll(
  attempt: Attempt,
  replay: LogReplay,
  entries: readonly Entry[],
): Promise<void> {
  let judged = 0;
  for (let rest = entries; rest.length > 0; ) {
    const mismatch = replay.apply(rest);
    if (mismatch === null) return;
    const verdict = await findVerdict(attempt, replay.at, mismatch.index);
    if (verdict === null || judged === mismatch.index) throw differs(mismatch);
    judged = mismatch.index;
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

function differs({ index, detail }: DigestMismatch): BalsaError {
  const message = `entry ${index} has other effects here than on its leader (${detail}). The last moment is index ${index - 1}`;
  return new ReplayDiffers(message);
}

/** After a clock was ahead, log time stands still until the clock has caught up. `latestMs`: the latest time read. */
function clockWarnings({ base, copies: { manifests } }: RestorePlan, latestMs: number): string[] {
  const following = manifests.find(({ index }) => index > base.index) ?? base;
  const seen = [
    { timeMs: latestMs, clockMs: Date.now(), whose: "this machine" },
    { timeMs: following.timeMs, clockMs: following.madeAtMs, whose: `node ${following.node}` },
  ];
  const ahead = seen.find(({ timeMs, clockMs }) => timeMs - clockMs > AHEAD_MS_MAX);
  if (ahead === undefined) return [];
  return [
    `log time was ahead of the clock: it had reached ${formatTime(ahead.timeMs)} when the clock of ${ahead.whose} showed ` +
      `${formatTime(ahead.clockMs)}. --at may leave out writes since the jump, whose times are too late: use --index`,
  ];
}
