/**
 * Restores one database, or all of them, as of any log entry or time in a cluster's archive.
 *
 * The planned base copy is downloaded and checked, and the log after it is applied through the
 * writer's own code. If an object is damaged, or the roll-forward from a copy diverges from the
 * cluster's results, the restore is replanned without that object or
 * copy. When all databases are restored, one that fails is left out at first, and then restored
 * alone.
 */

import { renameSync, rmSync } from "node:fs";
import {
  quarantineSkipped,
  RollForwardClient,
  type RollForwardOutage,
} from "../engine/offline/roll-forward-client.ts";
import { extractDatabase } from "../engine/shared/copies/export-database.ts";
import { markOrigin, removeDatabaseFiles } from "../engine/shared/data-dir/pack.ts";
import { RollForwardDiffers } from "../engine/shared/ipc/roll-forward-errors.ts";
import { withDatabaseFile } from "../engine/shared/sqlite/database-file.ts";
import { EngineFault, isDamage } from "../engine/shared/sqlite/engine-fault.ts";
import {
  Catalog,
  type CatalogRow,
  catalogPath,
  databasePath,
  databasesDirectory,
} from "../engine/shared/tables/catalog.ts";
import { checkFile, findingText } from "../engine/supervisor/children/check-file.ts";
import type { FileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import { isStagingName } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import type { KnownExtension } from "../model/extension.ts";
import { survivesRestore } from "../model/moves.ts";
import { OperatorError } from "../model/operator.ts";
import type { ClusterSettings } from "../model/settings.ts";
import type { DigestMismatch, Verdict } from "../ports/engine.ts";
import type { DamagedDatabase } from "../ports/snapshot.ts";
import type { Entry, EntryId, LogIndex } from "../raft/entry.ts";
import { messageOf } from "../std/error-message.ts";
import { mayBecome } from "../wire/catalog-codec.ts";
import { decodeCommand, readCommitTime } from "../wire/log-codec.ts";
import type { Archive } from "./archive.ts";
import { type BaseManifest, baseFolder, isSuspect } from "./base-copy.ts";
import {
  forkText,
  formatTime,
  indexOfCopy,
  planRestore,
  type RestorePlan,
  type RestoreTarget,
} from "./coverage.ts";
import { ArchiveKeyError } from "./encryption/archive-keys.ts";
import { EngineGuard, missingExtensions } from "./engine-guard.ts";
import { encodeEngine, ownEngine } from "./engine-identity.ts";
import {
  type CopyTarget,
  type FetchedCopy,
  type FetchedDatabase,
  fetchCopy,
  findingIn,
  isVerified,
} from "./fetch-copy.ts";
import { fetchImage, pieceCacheOf } from "./image.ts";
import { type KnownDamage, type ReadLimit, readLog } from "./log-reader.ts";

/** Risks that the user has accepted. Each defaults to false. */
export interface AcceptedRisks {
  /**
   * Applies SQL even if the cluster ran a different SQLite version, platform or set of extensions.
   */
  readonly allowOtherEngine?: boolean;
  /** Restores entries even if they may belong to a second cluster with the same id. */
  readonly acceptFork?: boolean;
  /** Starts from a copy with damaged pages if no intact copy can reach the target. */
  readonly keepDamaged?: boolean;
}

export interface RestoreOptions
  extends AcceptedRisks,
    Pick<CopyTarget, "beforeFetch" | "copyCheck" | "leftovers"> {
  readonly target: RestoreTarget;
  /**
   * This becomes a link to main, and all files go to its `databasesDirectory`. A failure may leave
   * files.
   */
  readonly path: string;
  /** The only database to restore. By default, all are restored. */
  readonly database?: string | undefined;
  /**
   * The id of `database` at the target, if it is known. A move may have renamed it since the copy.
   */
  readonly databaseId?: number | undefined;
  /** The databases to leave out when all are restored. */
  readonly without?: readonly string[] | undefined;
  /** Whether an entry that takes far longer than on its leader is abandoned. Defaults to true. */
  readonly rollForwardLimit?: boolean | undefined;
  readonly worker: FileWorker;
  readonly extensions: readonly KnownExtension[];
  readonly events: {
    /** Called with the initial plan, and again whenever damage forces a new plan. */
    planned(plan: RestorePlan): void;
    fetched(bytes: number, total: number): Promise<void>;
    /** Called whenever the files have all entries up to this one, and may be read. */
    applied(index: LogIndex): Promise<void>;
    /**
     * Called when the roll-forward of a single database from one of the copies ends with that
     * database quarantined.
     */
    failed?(outage: RollForwardOutage): void;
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
  /**
   * The last entry at which all stored values matched a majority-confirmed digest, or null if there
   * was no such check.
   */
  readonly verifiedIndex: LogIndex | null;
  /**
   * Whether the base copy has the values that the node that made it found intact and readable. They
   * may already have been wrong on that node.
   */
  readonly matchesManifest: boolean;
  /**
   * The restored files that are damaged: either `keepDamaged` was needed, or the roll-forward has
   * reproduced the cluster's damage.
   */
  readonly damaged: readonly DamagedDatabase[];
  /** The databases that could not be restored along with the others. They have no file. */
  readonly lost: readonly DamagedDatabase[];
  /**
   * Identifies the inputs of each roll-forward. Two restores of one entry have the same content if
   * these are the same.
   */
  readonly sources: readonly string[];
  /** Where the roll-forward has lost a database, which it may have restored from another copy. */
  readonly outages: readonly RollForwardOutage[];
  readonly warnings: readonly string[];
  /** The cluster's settings at the restored entry. */
  readonly settings: ClusterSettings;
}

/** Maximum plausible clock skew between two machines. */
const AHEAD_MS_MAX = 5_000;

/**
 * A roll-forward of one database is not repeated from ever older copies, because each would take
 * longer.
 */
const FAILURES_MAX = 2;

/**
 * Writes the databases as of the target to the `databasesDirectory` of `path`.
 *
 * @throws BalsaError INVALID_ARGUMENT if the target is outside the archive; REFUSED if objects are
 *   missing or damaged, or a risk was not accepted; INTERNAL if the roll-forward diverges from the
 *   cluster's results. Store and disk errors are passed through.
 */
export async function restoreDatabase(
  archive: Archive,
  options: RestoreOptions,
): Promise<Restored> {
  const { database } = options;
  try {
    const restored = await searchCopies(archive, options);
    return database === undefined ? await restoreLost(archive, options, restored) : restored;
  } catch (error) {
    throw database === undefined ? error : withDatabaseName(error, database);
  }
}

function withDatabaseName(error: unknown, database: string): unknown {
  if (!(error instanceof BalsaError) || error instanceof OperatorError) return error;
  const message = `cannot restore database "${database}": ${error.message}`;
  if (error instanceof ArchiveKeyError) return new ArchiveKeyError(message, { database });
  return new BalsaError(error.code, message, { cause: error, facts: { ...error.facts, database } });
}

/** @throws BalsaError REFUSED if the restored file is damaged */
export function requireIntact({ damaged, warnings }: Restored): void {
  if (damaged.length === 0) return;
  const advice = "Choose an earlier point, or write the damaged file with balsa restore";
  throw new BalsaError("REFUSED", `${warnings.join("; ")}. ${advice}`);
}

/** Rethrows the error of a restored file's final check, with advice if the file is damaged. */
export function adviseRecheck(error: unknown): never {
  if (!(error instanceof BalsaError) || error.code !== "INTERNAL") throw error;
  const advice = "If the base copy has this damage, balsa restore --recheck uses an older one";
  throw new BalsaError(error.code, `${error.message}. ${advice}`, { cause: error });
}

/**
 * Whether an error concerns what the archive holds, rather than access to it. Only then may a
 * restore work around it. An OperatorError comes from one of the caller's callbacks.
 */
export function isAboutContent(error: unknown): error is BalsaError {
  if (error instanceof ArchiveKeyError || error instanceof OperatorError) return false;
  return error instanceof BalsaError && error.code !== "UNAVAILABLE";
}

/** Whether SQLite has rejected a file, rather than run out of space or memory. */
function isAboutFile(error: unknown): boolean {
  return isDamage(error) || (error as NodeJS.ErrnoException).code === "SQLITE_CANTOPEN";
}

/**
 * Restores each database that has failed along with the others on its own, which can use another
 * copy.
 */
async function restoreLost(
  archive: Archive,
  options: RestoreOptions,
  restored: Restored,
): Promise<Restored> {
  if (restored.lost.length === 0) return restored;
  const { path, without = [] } = options;
  const scratch = `${path}.one`;
  const target = { kind: "index", index: restored.index } as const;
  const lost: DamagedDatabase[] = [];
  const warnings = new Set(restored.warnings);
  const [damaged, sources] = [[...restored.damaged], [...restored.sources]];
  for (const one of restored.lost) {
    const { id, name } = one;
    removeDatabaseFiles(databasePath(path, id));
    // An upload is of no use to a new cluster.
    if (isStagingName(name) && !survivesRestore(name)) continue;
    try {
      if (without.includes(name)) throw new BalsaError("REFUSED", one.reason);
      const alone = { ...options, target, path: scratch, database: name, databaseId: id };
      const result = await searchCopies(archive, alone);
      extractDatabase(scratch, name);
      renameSync(scratch, databasePath(path, id));
      withDatabaseFile(catalogPath(path), {}, (file) => new Catalog(file).quarantine.clear(id));
      for (const warning of result.warnings) warnings.add(warning);
      damaged.push(...result.damaged);
      sources.push(`${id}: ${result.sources.join()}`);
    } catch (error) {
      if (!isAboutContent(error) && !isAboutFile(error)) throw withDatabaseName(error, name);
      removeDatabaseFiles(databasePath(path, id));
      lost.push({ id, name, reason: messageOf(error) });
    } finally {
      removeDatabaseFiles(scratch);
      rmSync(databasesDirectory(scratch), { recursive: true, force: true });
    }
  }
  return { ...restored, lost, damaged, sources, warnings: [...warnings] };
}

async function searchCopies(archive: Archive, options: RestoreOptions): Promise<Restored> {
  const search: Search = {
    avoidsSuspect: options.keepDamaged !== true,
    hasAvoided: false,
    differs: null,
    neededId: options.databaseId ?? null,
    failures: 0,
  };
  // The second attempt allows suspect copies, because no other copy can reach the target.
  for (;;) {
    try {
      return await restoreFromAny(archive, options, search);
    } catch (error) {
      if (!isAboutContent(error)) throw error;
      const { avoidsSuspect, hasAvoided, differs } = search;
      if (avoidsSuspect && hasAvoided)
        Object.assign(search, { avoidsSuspect: false, differs: null });
      else if (differs === null || error instanceof RollForwardDiffers) throw error;
      else
        throw new RollForwardDiffers(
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
  differs: RollForwardDiffers | null;
  /**
   * The id of the database that a copy must have intact. Only a roll-forward can tell which id it
   * has.
   */
  neededId: number | null;
  /** How often a roll-forward has quarantined the database. */
  failures: number;
}

/** Returns the reason the planned copy may contain wrong values, or null if there is none. */
function suspicionOf({ base, copies: { manifests } }: RestorePlan): string | null {
  if (!isSuspect(base, manifests)) return null;
  return `the copy at entry ${base.index} may have wrong values in any database that node ${base.node} later replaced`;
}

async function restoreFromAny(
  archive: Archive,
  options: RestoreOptions,
  search: Search,
): Promise<Restored> {
  const { target, events } = options;
  const damage: KnownDamage = new Map();
  /**
   * The folders of the copies in which the needed database is damaged, and whether it could still
   * be rolled forward.
   */
  const withDamagedPages = new Map<string, boolean>();
  let mayBeDamaged = false;
  // The loop repeats only after finding more damage, or once to allow damaged pages.
  for (;;) {
    let plan: RestorePlan;
    try {
      plan = await planRestore(archive, target, damage);
    } catch (error) {
      if (!isAboutContent(error)) throw error;
      const usable = [...withDamagedPages].flatMap(([folder, hasAllEntries]) =>
        hasAllEntries ? [folder] : [],
      );
      if (usable.length === 0 || mayBeDamaged) throw search.differs ?? error;
      if (options.keepDamaged !== true) {
        const file = "balsa restore --keep-damaged writes a file with the damaged pages";
        throw new BalsaError(error.code, `${error.message}. ${file}`);
      }
      for (const folder of usable) damage.delete(folder);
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
    const { base } = plan;
    const isUsable = ({ check }: FetchedDatabase) =>
      check.kind !== "damaged" || (mayBeDamaged && check.isIncomplete !== true);
    /** Avoids the copy if the needed database is damaged in it. */
    const rejects = (databases: readonly FetchedDatabase[]): boolean => {
      const found = databases.find(({ id }) => id === search.neededId);
      if (found?.check.kind !== "damaged" || isUsable(found)) return false;
      damage.set(baseFolder(base), findingIn(base, found) ?? "");
      withDamagedPages.set(baseFolder(base), found.check.isIncomplete !== true);
      return true;
    };
    if (rejects(base.marked)) continue;
    events.planned(plan);
    const names = new Set<string>();
    const wants = (name: string, id: number) => {
      names.add(name);
      return id === search.neededId || isWanted(name, options);
    };
    const copy = await fetchCopy(archive, base, { ...options, wants, fetched: events.fetched });
    if (copy.kind === "damagedObjects") damage.set(baseFolder(base), copy.problem);
    if (copy.kind === "damagedObjects" || rejects(copy.databases)) continue;
    const unusable = copy.databases.filter((one) => !isUsable(one));
    prepareCatalog(options, base, unusable);
    const known = damage.size;
    const skipped = [...copy.skipped, ...unusable.map(({ id }) => id)];
    const attempt = { archive, damage, plan, options, search, wants, names };
    const restored = await restoreFromPlan(
      attempt,
      { ...copy, skipped },
      withDamagedPages.size > 0,
    );
    const lost = restored?.lost.find(({ name }) => name === options.database);
    if (lost !== undefined) {
      search.neededId = lost.id;
      const outage = restored?.outages.find(({ id }) => id === lost.id);
      if (outage !== undefined) events.failed?.(outage);
      if (!rejects(unusable)) avoidFailedCopy(attempt, lost);
      continue;
    }
    if (restored !== null) return restored;
    if (damage.size === known) {
      throw new BalsaError("UNAVAILABLE", "objects were removed during the restore; try again");
    }
  }
}

/** Whether a database is rolled forward. A hidden one may later become the wanted database. */
function isWanted(name: string, { database, without = [] }: RestoreOptions): boolean {
  if (isStagingName(name)) return database === undefined || mayBecome(database, name);
  return name === (database ?? name) && !without.includes(name);
}

/** Records in the fetched catalog how far the files reach, and which of them cannot be used. */
function prepareCatalog(
  { path }: RestoreOptions,
  base: BaseManifest,
  unusable: readonly FetchedDatabase[],
): void {
  withDatabaseFile(catalogPath(path), {}, (catalog) =>
    catalog.transaction(() => {
      if (base.through !== undefined) markOrigin(catalog, base.through.index);
      for (const one of unusable) quarantineSkipped(catalog, one.id, findingIn(base, one) ?? "");
    })(),
  );
}

/**
 * Moves the search to an older copy after a roll-forward has quarantined the database. @throws
 * RollForwardDiffers if it gives up
 */
function avoidFailedCopy(
  { damage, plan, search }: Attempt,
  { name, reason }: DamagedDatabase,
): void {
  const { base } = plan;
  const problem = `the log cannot be applied to database "${name}" from the copy at entry ${base.index}: ${reason}`;
  search.differs ??= rollForwardFailure(problem, plan);
  search.failures += 1;
  if (search.failures >= FAILURES_MAX) throw search.differs;
  damage.set(baseFolder(base), problem);
}

/**
 * Builds the error for a failed roll-forward. It names the damaged copies, because one of them may
 * have made that roll-forward necessary.
 */
function rollForwardFailure(
  problem: string,
  { copies: { damaged } }: RestorePlan,
): RollForwardDiffers {
  const also = damaged.length === 0 ? "" : `. The archive also has damage: ${damaged.join("; ")}`;
  return new RollForwardDiffers(problem + also);
}

/**
 * Checks that the options permit a roll-forward up to `index`.
 * @throws BalsaError if extensions are missing or a fork is not accepted
 */
function requirePermitted(
  { base, copies }: RestorePlan,
  index: LogIndex,
  { extensions, acceptFork = false, allowOtherEngine = false }: RestoreOptions,
): void {
  const missing = missingExtensions(base, { extensions });
  if (missing.length > 0 && !allowOtherEngine) {
    // The archive only describes the files. The user decides which ones are loaded.
    const flags = base.extensions
      .filter(({ name }) => missing.includes(name))
      .map(({ name, entry, deterministic }) => {
        const words = [
          ...(deterministic ? ["deterministic"] : []),
          ...(entry ? [`entry=${entry}`] : []),
        ];
        return `--extension 'DIR/${name}.so${words.length > 0 ? `#${words}` : ""}'`;
      });
    const message = `the cluster loads SQLite extensions that the restore needs: pass your copies, as in ${flags.join(" ")}`;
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
  /** Is called for each database of the copy, and for each that the log creates. */
  wants(name: string, id: number): boolean;
  /** The names of those databases. */
  readonly names: ReadonlySet<string>;
}

/**
 * Rolls a plan's base copy forward.
 * @param hasAvoidedDamage whether the needed database is damaged in a later copy, which the
 *   roll-forward may reproduce
 * @returns null if planned entries are unreadable, or if the base copy may have caused a divergence
 */
async function restoreFromPlan(
  attempt: Attempt,
  { databases, skipped }: FetchedCopy & { readonly kind: "fetched" },
  hasAvoidedDamage: boolean,
): Promise<Restored | null> {
  const { damage, plan, options, search, wants } = attempt;
  const { path, extensions, allowOtherEngine = false } = options;
  const guard = new EngineGuard(plan.base, ownEngine(extensions), allowOtherEngine);
  const download = { cache: pieceCacheOf(path), fetched: options.events.fetched };
  const rollForward = new RollForwardClient(options.worker, path, {
    index: plan.base.index,
    skipped,
    wants,
    fetchImage: (target) => fetchImage(attempt.archive, { ...target, ...download }),
    isUnlimited: options.rollForwardLimit === false,
  });
  try {
    const end = await applyLog(attempt, rollForward, guard);
    if (end === null) return null;
    await applyLaterVerdicts(attempt, rollForward);
    const { at } = rollForward;
    const {
      timeMs,
      settings,
      checkedIndex,
      databases: rows,
    } = await rollForward.describe(options.database);
    await rollForward.close();
    const { findings, ...state } = await assessFiles(
      attempt,
      databases,
      rows.map((row) => withSkipFault(row, rollForward)),
      hasAvoidedDamage,
    );
    const avoided = new Set([...plan.copies.damaged, ...damage.values()]);
    // A missing piece of this copy may be the reason for a lost database.
    const mayBeNeeded = state.lost.length > 0 && !plan.copies.complete.includes(plan.base);
    const remark = mayBeNeeded ? "" : "; the restore did not need it";
    const suspicion = checkedIndex === null ? suspicionOf(plan) : null;
    const warnings = [
      ...(suspicion === null ? [] : [suspicion]),
      ...plan.copies.forks.map(forkText),
      ...[...avoided].map((problem) => problem + remark),
      ...findings,
      ...rollForward.warnings,
      ...(guard.warning === null ? [] : [guard.warning]),
      ...(at.index < indexOfCopy(plan.base)
        ? [
            `the archived log ends here, but some databases have writes up to entry ${indexOfCopy(plan.base)}`,
          ]
        : []),
      ...clockWarnings(plan, end.next?.timeMs ?? timeMs),
    ];
    // Only the cluster's own engine is sure to store the same values on any machine.
    const engine = guard.warning === null ? [] : [encodeEngine(ownEngine(extensions))];
    const sources = [plan.base.sha256, ...engine];
    const checks = {
      verifiedIndex: checkedIndex,
      outages: [...rollForward.outages.values()],
      ...state,
    };
    return { index: at.index, timeMs, ...end, plan, ...checks, sources, warnings, settings };
  } catch (error) {
    // Try an older copy, unless a content check has confirmed this one: it would fail likewise.
    if (
      error instanceof RollForwardDiffers &&
      (await rollForward.describe(options.database)).checkedIndex === null
    ) {
      const { index, node } = plan.base;
      search.differs ??= rollForwardFailure(error.message, plan);
      const problem = `node ${node}'s copy at entry ${index} produces results that differ from the cluster's`;
      damage.set(baseFolder(plan.base), problem);
      return null;
    }
    if (!(error instanceof EngineFault)) throw error;
    const message = `the log cannot be applied to the copy at entry ${plan.base.index}: ${error.message}`;
    throw new BalsaError("INTERNAL", message, { cause: error });
  } finally {
    await rollForward.close();
  }
}

/**
 * Gives a skipped database a fault. It may be wanted under the name that a move has given it since.
 */
function withSkipFault(row: CatalogRow, rollForward: RollForwardClient): CatalogRow {
  if (row.fault !== null || !rollForward.isSkipped(row.id)) return row;
  return { ...row, fault: { cause: "failed", reason: "it was left out under an earlier name" } };
}

/** Determines which databases a roll-forward has restored, and what is known about their files. */
async function assessFiles(
  { plan, options, search, names }: Attempt,
  fetched: readonly FetchedDatabase[],
  rows: readonly CatalogRow[],
  hasAvoidedDamage: boolean,
): Promise<Pick<Restored, "lost" | "damaged" | "matchesManifest"> & { findings: string[] }> {
  const kept = rows.filter(({ name }) => name === (options.database ?? name));
  const lost = lostAmong(kept, names, options);
  const ids = new Set(kept.map(({ id }) => id));
  for (const { id } of lost) ids.delete(id);
  const used = fetched.filter(({ id }) => ids.has(id));
  const findings = used.flatMap((one) => findingIn(plan.base, one) ?? []);
  const damaged = used
    .filter(({ check }) => check.kind === "damaged")
    .map((one) => ({ id: one.id, name: one.name, reason: findingIn(plan.base, one) ?? "" }));
  const needed = kept.find(({ id }) => id === search.neededId && ids.has(id));
  if (hasAvoidedDamage && damaged.length === 0 && needed !== undefined) {
    const path = databasePath(options.path, needed.id);
    const check = await checkFile(options.worker, { path, check: "integrity_check" });
    if (check.kind !== "intact") {
      const reason = `after the roll-forward, ${findingText(needed.name, check)}`;
      findings.push(reason);
      if (check.kind === "damaged") damaged.push({ id: needed.id, name: needed.name, reason });
    }
  }
  return { lost, damaged, findings, matchesManifest: used.length > 0 && used.every(isVerified) };
}

/**
 * Returns the databases that a roll-forward has not restored.
 * @param earlier further names that `without` may have, because their databases were dropped in the
 *   roll-forward
 * @throws BalsaError if `without` has an unknown name
 */
function lostAmong(
  databases: readonly Pick<CatalogRow, "id" | "name" | "fault">[],
  earlier: ReadonlySet<string>,
  { database, without = [] }: RestoreOptions,
): DamagedDatabase[] {
  const unknown = without.find(
    (one) => !earlier.has(one) && !databases.some(({ name }) => name === one),
  );
  if (database === undefined && unknown !== undefined)
    throw new BalsaError(
      "INVALID_ARGUMENT",
      `there was no database "${unknown}" at that point: check --without`,
    );
  return databases.flatMap(({ id, name, fault }) => {
    if (without.includes(name)) return [{ id, name, reason: "it was left out with --without" }];
    if (fault === null) return [];
    const advice = fault.mismatch && `. The last restorable index is ${fault.mismatch.index - 1}`;
    return [{ id, name, reason: fault.reason + (advice ?? "") }];
  });
}

/** Applies the log up to the target. @returns null if the usable log ends before the target */
async function applyLog(
  attempt: Attempt,
  rollForward: RollForwardClient,
  guard: EngineGuard,
): Promise<Pick<Restored, "next"> | null> {
  const { archive, damage, plan, options } = attempt;
  const { base } = plan;
  await rollForward.apply([]);
  if (rollForward.at.index !== base.index || rollForward.at.term !== base.term) {
    const message = `the copy at entry ${base.index} holds entry ${rollForward.at.index}`;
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
    if (wanted.length === 0) continue;
    const mismatch = await rollForward.apply(wanted);
    if (mismatch !== null) throw divergenceError(mismatch);
    await events.applied(rollForward.at.index);
  }
  return rollForward.at.index === limit.until ? { next } : null;
}

function firstAfter(entries: readonly Entry[], limitMs: number): Moment | null {
  for (const { index, kind, payload } of entries) {
    const timeMs = kind === "command" ? readCommitTime(payload) : 0;
    if (timeMs > limitMs) return { index, timeMs };
  }
  return null;
}

/**
 * Restores the databases whose disputed entry precedes the target, while the verdict on it follows
 * the target.
 */
async function applyLaterVerdicts(attempt: Attempt, rollForward: RollForwardClient): Promise<void> {
  const { databases } = await rollForward.describe(undefined);
  for (const { id, fault } of databases) {
    if (fault?.mismatch === undefined || rollForward.isSkipped(id)) continue;
    const verdict = await findVerdict(attempt, rollForward.at, fault.mismatch.index).catch(
      (error) => {
        if (isAboutContent(error)) return null;
        throw error;
      },
    );
    if (verdict !== null) await rollForward.applyVerdict(id, verdict);
  }
}

async function findVerdict(
  { archive, damage }: Attempt,
  before: EntryId,
  index: LogIndex,
): Promise<Verdict | null> {
  for await (const { entries } of readLog(archive, damage, before)) {
    for (const { index: at, kind, payload } of entries) {
      if (kind !== "command" || readCommitTime(payload) > 0) continue;
      const { action } = decodeCommand(payload);
      if (action.kind === "verdict" && action.verdict.index === index)
        return { ...action.verdict, at };
    }
  }
  return null;
}

function divergenceError({ index, detail }: DigestMismatch): BalsaError {
  const message = `entry ${index} has different effects here than it had on the leader (${detail})`;
  return new RollForwardDiffers(`${message}. The last restorable index is ${index - 1}`);
}

/**
 * Warns if log time is ahead of a clock. After a forward clock jump, log time stalls until the
 * clocks catch up.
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
