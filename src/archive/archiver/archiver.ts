/**
 * Uploads a node's log and copies of its database to the cluster's archive, while the node serves.
 *
 * Every node with an archive runs one. It works in rounds: read the archive, derive its situation from what is there, and add
 * what is missing. The first follower acts at once, the others only when work has been waiting for too long
 * (docs/decisions/archive.md). Two at once do no harm, because a log index has the same entry on all nodes.
 */

import { BalsaError } from "../../model/errors.ts";
import type { Problem } from "../../model/problems.ts";
import type { Environment, Logger, Timer } from "../../ports/environment.ts";
import type { Log, LogHold } from "../../ports/log.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type { CopyChecker, SnapshotFiles } from "../../ports/snapshot.ts";
import type { LogIndex, Term } from "../../raft/entry.ts";
import { backoffMs } from "../../std/backoff.ts";
import { messageOf } from "../../std/error-message.ts";
import { Archive } from "../archive.ts";
import { type BaseManifest, isReplaced } from "../base-copy.ts";
import { LeaderEngines } from "../engine-guard.ts";
import { type EngineIdentity, encodeEngine, engineDifferences } from "../engine-identity.ts";
import { LOG_OBJECT_BYTES } from "../log-object.ts";
import type { ObjectStore } from "../store.ts";
import { archiveProblems, forkText, markedText } from "./archive-problems.ts";
import { ArchiveView, type ReadDepth } from "./archive-view.ts";
import { BaseUploader } from "./base-uploader.ts";
import type { KnownArchives } from "./known-archives.ts";
import { collectEntries, type ReadableLog } from "./node-log.ts";
import { PendingAge } from "./pending-age.ts";
import { removeExpired } from "./retention.ts";
import { nextSituation, type Situation } from "./situation.ts";
import { WaitingCalls } from "./waiting-calls.ts";
import { WatchedStore } from "./watched-store.ts";

export interface ArchiverParts {
  readonly store: ObjectStore;
  readonly log: Pick<Log, "firstIndex" | "term" | "entries" | "tailFrom">;
  readonly files: Pick<SnapshotFiles, "offer"> & CopyChecker;
  readonly environment: Environment;
  readonly logger: Logger;
  status(): LocalStatus;
  /** The entry as of which this node last fetched its database from another one; 0: never. */
  originIndex(): LogIndex;
  /** Longest time that an entry waits for its upload. */
  readonly intervalMs: number;
  /** Payload bytes of the log that are kept until they are archived. */
  readonly holdBytes: number;
  readonly known: KnownArchives;
  /** Moments of this time can be restored; 0: all since the beginning. */
  readonly keepMs: number;
  /** Of this node. */
  readonly engine: EngineIdentity;
}

/** For monitoring. */
export interface ArchiveState {
  /** Age of the oldest entry that is not known to be archived; 0: all are. */
  readonly lagMs: number;
  /** The last entry that can be restored; 0: none, or not known yet. */
  readonly archivedIndex: LogIndex;
  /** Gaps that copies declare, and holes in the log after the newest copy; null: the archive was not read yet. */
  readonly gaps: number | null;
}

/** The next node in order makes a copy that the archive needs when no piece of one has appeared for this much longer. */
const URGENT_COPY_TAKEOVER_MS = 60_000;
/** The same for the daily copy. */
const COPY_TAKEOVER_MS = 3_600_000;
/** How long a node that has taken over goes on, before it waits for the first one again. */
const DUTY_MS = 600_000;
/** Shortest time between two rounds that calls demand: those that come meanwhile share the next one. */
const DEMAND_MS_MIN = 200;
/** How often an archiver looks whether the entries that calls wait for have been applied. */
const DEMAND_TICK_MS = 20;
/** Objects in one answer of a bucket to a listing. */
const PAGE_OBJECTS = 1_000;
/** A longer log is listed as a whole at most once in this time for each page: on demand, and regularly. */
const DEMANDED_PAGE_MS = 1_000;
const REGULAR_PAGE_MS = 30_000;
const BASE_MS = 86_400_000;
/** Entries that a restore replays at most, plus what is written while a copy is made. */
const BASE_ENTRIES = 20_000_000;
/** Time limit of the last upload of a node that stops. */
const FLUSH_MS_MAX = 4_000;
/** Time that a round may spend verifying objects before it lets the next upload run. */
const VERIFY_MS_MAX = 1_000;

const NO_BASE = "the archive has no complete copy of the database yet";
const STOPPING = "the node is stopping";

/** The times that follow from the interval of uploads. */
function timesOf(intervalMs: number) {
  const between = (least: number, ms: number, most: number) => Math.max(least, Math.min(most, ms));
  return {
    tickMs: between(20, intervalMs / 10, 1_000),
    /** The next node in order uploads when entries have been waiting this much longer. */
    takeoverMs: between(10_000, 3 * intervalMs, 30_000),
    /** Between two checks that nothing has disappeared, on the first node in order. */
    checkMs: between(3_000, 30 * intervalMs, 300_000),
    /** Between two rounds while something is wrong. */
    retryMs: between(1_000, intervalMs, 10_000),
  };
}

export class Archiver {
  readonly #parts: ArchiverParts;
  readonly #times: ReturnType<typeof timesOf>;
  readonly #watched: WatchedStore;
  readonly #age = new PendingAge();
  readonly #bases: BaseUploader;
  readonly #calls: WaitingCalls;
  readonly #leaderEngines = new LeaderEngines();
  /** The last uploaded or compared entry that names another engine than the newest copy did. */
  #otherEngineIndex: LogIndex = 0;
  /** Null until the node knows its cluster. */
  #view: ArchiveView | null = null;
  #situation: Situation = { kind: "unread" };
  /** Why the last round failed; null: it did not. */
  #failure: { readonly message: string; readonly count: number } | null = null;
  #phase: "running" | "flushing" | "stopped" = "running";
  /** The round in progress. */
  #round: Promise<void> | null = null;
  #isRemoving = false;
  #timer: Timer | null = null;
  #callTimer: Timer | null = null;

  /** The cluster's engine version, and the term in which its engine last changed; null: not noted since the start. */
  #noted: { readonly engineVersion: string; readonly term: Term } | null = null;

  /** When the whole log after the newest copy was last listed. */
  #checkedAtMs = Number.NEGATIVE_INFINITY;
  #uploadedAtMs = Number.NEGATIVE_INFINITY;
  /** This node has taken over from one that failed, and goes on without waiting for it until then. */
  #onDutyUntilMs = 0;
  /** Since when the newest copy should be replaced; null: it is current. */
  #copyDueSinceMs: number | null = null;
  /** No round begins before, unless a call demands it. */
  #notBeforeMs = 0;
  #demandNotBeforeMs = 0;

  constructor(parts: ArchiverParts) {
    this.#parts = parts;
    this.#times = timesOf(parts.intervalMs);
    const onDamage = (): void => {
      this.#checkedAtMs = Number.NEGATIVE_INFINITY;
    };
    this.#watched = new WatchedStore({ ...parts, onDamage });
    this.#calls = new WaitingCalls(parts.environment);
    const uploaded = (): void => {
      this.#notBeforeMs = 0;
    };
    this.#bases = new BaseUploader({ ...parts, retryMs: this.#times.retryMs, uploaded });
  }

  start(): void {
    const tick = (): void => {
      if (this.#phase !== "running") return;
      this.#timer = this.#parts.environment.after(this.#times.tickMs, tick);
      void this.tick();
    };
    tick();
  }

  /**
   * Uploads what is pending and stops. Call it after the last write and before the log is closed.
   * Takes at most four seconds, and logs a warning if entries remain. Never rejects.
   */
  async close(): Promise<void> {
    if (this.#phase !== "running") return;
    this.#phase = "flushing";
    const { environment, logger, status, store } = this.#parts;
    const { appliedIndex, role } = status();
    let timer: Timer | undefined;
    const overdue = new Promise<string>((resolve) => {
      timer = environment.after(FLUSH_MS_MAX, () => resolve("the upload takes too long"));
    });
    const flushed = role === "halted" ? "the node has halted" : this.#flush(appliedIndex);
    const reason = await Promise.race([flushed, overdue]);
    timer?.cancel();
    this.stop();
    if (reason === "" || appliedIndex === 0) return;
    logger.warn(
      { archive: store.name, archivedIndex: this.state.archivedIndex, appliedIndex, reason },
      "the node stops before its last writes are archived: keep its data directory until a node has archived them",
    );
  }

  /** @returns why the entries up to `index` are not archived; empty: they are */
  async #flush(index: LogIndex): Promise<string> {
    const copied = this.#bases.close();
    await this.#round;
    const view = this.#openView(this.#parts.status());
    if (view === null) return NO_BASE;
    this.#noteEngine(this.#parts.status());
    await this.#runRound(view, true);
    if (this.#awaitsCopy()) {
      await copied;
      await this.#runRound(view, true);
    }
    const isContinued = this.#failure === null && this.#situation.kind === "continuing";
    return isContinued && index <= this.#replayable(view) ? "" : this.#explain(index);
  }

  /** Abandons all work at once. */
  stop(): void {
    this.#phase = "stopped";
    this.#bases.stop();
    this.#timer?.cancel();
    this.#callTimer?.cancel();
    this.#calls.fail("UNAVAILABLE", STOPPING);
  }

  /**
   * Checks the archive and uploads without waiting for the interval, also if this is another node's task. Resolves when all
   * entries up to `index` can be restored, by a listing that began after the call.
   *
   * @throws BalsaError UNAVAILABLE if this node cannot archive at the moment; REFUSED if two clusters have used the archive;
   * DEADLINE_EXCEEDED
   */
  async archived(index: LogIndex, timeoutMs: number): Promise<void> {
    if (this.#phase !== "running") throw new BalsaError("UNAVAILABLE", STOPPING);
    if (this.#situation.kind === "forked") throw new BalsaError("REFUSED", this.#explain(index));
    if (this.#failure !== null) throw new BalsaError("UNAVAILABLE", this.#explain(index));
    const waiting = this.#calls.wait(index, timeoutMs, () => this.#explain(index));
    this.#serveCalls();
    return waiting;
  }

  #serveCalls(): void {
    if (this.#callTimer !== null || this.#calls.isEmpty) return;
    this.#callTimer = this.#parts.environment.after(DEMAND_TICK_MS, () => {
      this.#callTimer = null;
      void this.tick().then(() => this.#serveCalls());
    });
    void this.tick();
  }

  /** Why the entry is not archived. */
  #explain(index: LogIndex): string {
    const situation = this.#situation;
    const { appliedIndex } = this.#parts.status();
    if (situation.kind === "forked") return forkText(situation.index);
    if (this.#failure !== null) return `the archive cannot be written: ${this.#failure.message}`;
    if (appliedIndex < index) return `this node has applied the log up to entry ${appliedIndex}`;
    if (situation.kind === "ahead") return "the archive has entries that this node's log lacks";
    if (situation.kind === "unread") return "the archive was not read yet";
    const { end = 0 } = this.#view?.coverage ?? {};
    if (this.#awaitsCopy() && this.#bases.problem !== "") return this.#bases.problem;
    if (end === 0) return NO_BASE;
    if (situation.kind === "continuing" && this.#awaitsCopy()) {
      return "the cluster's engine has changed, and the new copy of the database is not archived yet";
    }
    const { unverified } = this.#watched;
    if (unverified > 0) return `this node has yet to verify ${unverified} archived objects`;
    if (situation.kind === "continuing" && this.#restorable() === end)
      return "the upload takes longer";
    return "this node's log begins after the end of the archive";
  }

  /** New entries can only be restored once there is another copy. */
  #awaitsCopy(): boolean {
    if (this.#situation.kind === "needsCopy") return true;
    return this.#view !== null && this.#hasNewEngine(this.#view);
  }

  /** The last entry of this node's history that can be restored. */
  #restorable(): LogIndex {
    const view = this.#view;
    if (view === null || this.#situation.kind !== "continuing" || this.#watched.unverified > 0)
      return 0;
    return Math.min(
      this.#replayable(view),
      view.agreed,
      (view.copies.forks[0]?.index ?? Number.POSITIVE_INFINITY) - 1,
    );
  }

  /** The end of the archived log, or the newest copy after a change of the engine: no single engine replays across it. */
  #replayable(view: ArchiveView): LogIndex {
    return this.#hasNewEngine(view) ? (view.copies.base?.index ?? 0) : view.coverage.end;
  }

  get state(): ArchiveState {
    const lagMs = this.#age.ageMs(this.#parts.environment.monotonicMs());
    const view = this.#situation.kind === "unread" ? null : this.#view;
    if (view === null) return { lagMs, archivedIndex: 0, gaps: null };
    const gaps = view.copies.gaps + view.coverage.gaps.length;
    return { lagMs, archivedIndex: this.#replayable(view), gaps };
  }

  problems(): Problem[] {
    const { environment, intervalMs, status } = this.#parts;
    const { base = null, forks = [] } = this.#view?.copies ?? {};
    const nowMs = environment.monotonicMs();
    return archiveProblems({
      node: status().id,
      situation: this.#situation,
      failure: this.#failure?.message ?? "",
      lagMs: this.#age.ageMs(nowMs),
      intervalMs,
      forks,
      copyFailure: this.#bases.problem,
      copyAgeMs: base === null ? 0 : environment.wallMs() - base.madeAtMs,
      copyDueMs: nowMs - (this.#copyDueSinceMs ?? nowMs),
    });
  }

  /** A round is in progress, a copy of the database is being uploaded, or old ones are being removed. */
  get hasBackgroundWork(): boolean {
    return this.#round !== null || this.#bases.isBusy || this.#isRemoving;
  }

  /** The part of the log that compaction must keep. */
  readonly hold = (): LogHold => {
    const view = this.#view;
    const from = view === null ? 1 : Math.min(view.agreedFrom, view.coverage.end + 1);
    return { from, bytes: this.#parts.holdBytes };
  };

  // --- rounds -----------------------------------------------------------------------------------------------------

  /** Runs a round if one is due. Never rejects; does nothing while an earlier round is in progress. */
  async tick(): Promise<void> {
    const { environment, status } = this.#parts;
    const now = status();
    const view = this.#openView(now);
    if (this.#phase !== "running" || view === null) return;
    this.#noteEngine(now);
    const nowMs = environment.monotonicMs();
    this.#age.applied(now.appliedIndex, nowMs);
    if (this.#round !== null) return;
    const mayDemand =
      nowMs >= this.#demandNotBeforeMs && !(this.#bases.isBusy && this.#awaitsCopy());
    const isDemanded = mayDemand && this.#calls.hasUpTo(now.appliedIndex);
    const beginsCopy = this.#isCopyTurn(view) && this.#failure === null;
    if (nowMs < this.#notBeforeMs && !isDemanded && !beginsCopy) return;
    if (isDemanded) this.#demandNotBeforeMs = nowMs + DEMAND_MS_MIN;
    this.#round = this.#runRound(view, isDemanded);
    await this.#round;
    this.#round = null;
  }

  /** Null while the node has no log of a cluster. A node without a leader still archives what it has applied. */
  #openView({ role, clusterId, appliedIndex }: LocalStatus): ArchiveView | null {
    const isFit = role === "leader" || role === "follower" || role === "candidate";
    if (!isFit || clusterId === "" || appliedIndex === 0) return null;
    const { status } = this.#parts;
    this.#view ??= new ArchiveView(new Archive(this.#watched, clusterId), {
      log: this.#watchEngines(),
      applied: () => appliedOf(status()),
      turn: () => this.#turn(),
    });
    return this.#view;
  }

  async #runRound(view: ArchiveView, isDemanded: boolean): Promise<void> {
    const { environment, logger, store } = this.#parts;
    const { retryMs } = this.#times;
    try {
      await this.#work(view, isDemanded);
      if (this.#failure !== null) logger.info({}, "archiving works again");
      this.#failure = null;
      const waits = this.#situation.kind !== "continuing" || this.#bases.uploaded !== null;
      this.#notBeforeMs = waits ? environment.monotonicMs() + retryMs : 0;
    } catch (error) {
      if (this.#phase === "stopped") return;
      const message = messageOf(error);
      if (message !== this.#failure?.message) {
        logger.warn({ archive: store.name, error: message }, "archiving fails, and is repeated");
      }
      const count = (this.#failure?.count ?? 0) + 1;
      this.#failure = { message, count };
      this.#notBeforeMs = environment.monotonicMs() + backoffMs(500, count, retryMs);
      this.#calls.fail("UNAVAILABLE", this.#explain(0));
    }
  }

  async #work(view: ArchiveView, isDemanded: boolean): Promise<void> {
    const { environment } = this.#parts;
    let depth = this.#depthDue(view, isDemanded);
    if (depth === null && !this.#isUploadDue(view) && this.#watched.unverified === 0) return;
    // Calls that arrive together share the round.
    await this.#turn();
    const resolveCalls = isDemanded ? this.#calls.select() : null;
    do {
      if (depth !== null) await this.#read(view, depth);
      if (isDemanded || this.#isUploadDue(view)) await this.#uploadLog(view);
      if (depth !== null && depth !== "tail") await this.#advanceCopy(view);
      const untilMs = environment.monotonicMs() + VERIFY_MS_MAX;
      await this.#watched.verify(view.copies.base, () => environment.monotonicMs() < untilMs);
      depth = "all";
    } while (this.#checkedAtMs === Number.NEGATIVE_INFINITY);
    resolveCalls?.(this.#restorable());
    const { kind } = this.#situation;
    const { forks } = view.copies;
    if (isDemanded && forks.length > 0) this.#calls.fail("REFUSED", markedText(forks));
    const isUnconfirmed = kind === "continuing" && view.agreed < view.coverage.end;
    const leavesToOthers =
      this.#awaitsCopy() && !this.#bases.isBusy && this.#bases.uploaded === null;
    if (leavesToOthers || (isUnconfirmed && view.coverage.end <= appliedOf(this.#parts.status()))) {
      this.#calls.fail("UNAVAILABLE", this.#explain(0));
    }
  }

  /** How much of the archive this round reads; null: nothing. Listings are most of a bucket's bill. */
  #depthDue(view: ArchiveView, isDemanded: boolean): ReadDepth | null {
    const { environment, intervalMs, status } = this.#parts;
    const { checkMs, retryMs } = this.#times;
    const nowMs = environment.monotonicMs();
    const sinceMs = nowMs - this.#checkedAtMs;
    const pages = Math.floor(view.objects / PAGE_OBJECTS);
    const order = this.#rank(status()) + 1;
    if (sinceMs >= order * Math.max(checkMs, pages * REGULAR_PAGE_MS)) return "all";
    const isWrong = this.#situation.kind !== "continuing" || this.#failure !== null;
    // An alarm ends soon after its mark is removed.
    const watchesMark = view.copies.forks.length > 0 && sinceMs >= retryMs * (pages + 1);
    const hasCopyWork = this.#bases.uploaded !== null || this.#isCopyTurn(view);
    if (isDemanded || isWrong || watchesMark || hasCopyWork) {
      return sinceMs >= pages * DEMANDED_PAGE_MS ? "all" : "copies";
    }
    // While the first node uploads without a pause, no other node does.
    const isContinuous =
      order === 1 && nowMs - this.#uploadedAtMs < Math.min(2 * intervalMs, 30_000);
    return this.#isUploadDue(view) && !isContinuous ? "tail" : null;
  }

  /** Position in the order in which the nodes act: followers by id, the leader last. */
  #rank({ id, leader, members }: LocalStatus): number {
    const followers = members
      .filter((member) => member.role === "voter" && member.connected && member.id !== leader)
      .map((member) => member.id)
      .sort((one, other) => one - other);
    return followers.includes(id) ? followers.indexOf(id) : followers.length;
  }

  /** Lets the node do something else. @throws Error if the archiver was stopped */
  async #turn(): Promise<void> {
    await new Promise<void>((resolve) => this.#parts.environment.defer(resolve));
    if (this.#phase === "stopped") throw new Error(STOPPING);
  }

  // --- the situation ----------------------------------------------------------------------------------------------

  async #read(view: ArchiveView, depth: ReadDepth): Promise<void> {
    const { environment, log, logger, store, status } = this.#parts;
    const startedAtMs = environment.monotonicMs();
    const found = await view.read(depth);
    if (this.#watched.watchFrom(view.copies.base?.index)) return this.#read(view, "all");
    const wasArchived = await this.#checkVolume(view, depth);
    if (depth === "all") this.#checkedAtMs = startedAtMs;
    if (found === "extended") this.#onDutyUntilMs = 0;
    const before = this.#situation;
    const own = {
      status: status(),
      firstIndex: log.firstIndex(),
      nowMs: environment.monotonicMs(),
    };
    const situation = nextSituation(before, { view, found, wasArchived, ...own });
    this.#situation = situation;
    // The entries of another history are not this node's.
    const isOwn = situation.kind !== "forked" && situation.kind !== "ahead";
    this.#age.archived(isOwn ? view.coverage.end : view.agreed);
    if (situation.kind === "needsCopy" && situation.loss !== "") {
      const isNew = before.kind !== "needsCopy" || before.loss === "";
      if (isNew) logger.error({ archive: store.name }, `${situation.loss}: a new copy follows`);
    }
    if (situation.kind === "forked") {
      const { index } = situation;
      const { id } = own.status;
      if (before.kind !== "forked") logger.error({ archive: store.name, index }, forkText(index));
      const isMarked = view.copies.forks.some((mark) => mark.node === id && mark.index <= index);
      if (!isMarked) await view.archive.putFork(index, id);
      this.#calls.fail("REFUSED", forkText(index));
    }
  }

  /**
   * An archive that was emptied begins again. One whose disk is not mounted must not grow on the disk beneath.
   * @returns whether this node has seen a copy in the archive before
   */
  async #checkVolume({ archive, copies }: ArchiveView, depth: ReadDepth): Promise<boolean> {
    const { known, store } = this.#parts;
    const name = `${store.name}/${archive.cluster}`;
    const volume = (await store.volume?.()) ?? null;
    const before = known.volumeOf(name);
    const isSeen = copies.base !== null && depth !== "tail";
    if (before !== volume && isSeen) known.add(name, volume);
    else if (before !== volume && before !== undefined) {
      throw new Error(
        `${store.name} is not the directory that held this cluster's archive: is its disk mounted? If it was replaced on ` +
          `purpose, remove ${known.path}, and the node begins a new archive`,
      );
    }
    return before !== undefined;
  }

  // --- log --------------------------------------------------------------------------------------------------------

  #isUploadDue(view: ArchiveView): boolean {
    const { environment, intervalMs, log, status } = this.#parts;
    if (this.#situation.kind !== "continuing") return false;
    const { end, gaps } = view.coverage;
    const now = status();
    if (appliedOf(now) <= end) return false;
    // A failure ends only when an upload works, or none is needed.
    if (gaps.length > 0 || this.#bases.uploaded !== null || this.#failure !== null) return true;
    const nowMs = environment.monotonicMs();
    const rank = nowMs < this.#onDutyUntilMs ? 0 : this.#rank(now);
    if (this.#age.ageMs(nowMs) >= intervalMs + rank * this.#times.takeoverMs) return true;
    return rank === 0 && log.tailFrom(Number.MAX_SAFE_INTEGER, LOG_OBJECT_BYTES) > end + 1;
  }

  /** Uploads the entries that the archive lacks, also those of objects that have disappeared. */
  async #uploadLog(view: ArchiveView): Promise<void> {
    const { environment, intervalMs, log, status } = this.#parts;
    if (this.#situation.kind !== "continuing") return;
    const nowMs = environment.monotonicMs();
    const isTakeover = this.#age.ageMs(nowMs) >= intervalMs + this.#times.takeoverMs;
    if (isTakeover && nowMs >= this.#onDutyUntilMs) this.#onDutyUntilMs = nowMs + DUTY_MS;
    const applied = appliedOf(status());
    for (let { end } = view.coverage; end < applied; { end } = view.coverage) {
      await this.#turn();
      // The next read decides how the archive continues.
      if (view.agreed < end || log.firstIndex() > end + 1) return this.#read(view, "all");
      const wanted = { first: end + 1, last: Math.min(applied, view.holeAfter(end)) };
      const watched = this.#watchEngines();
      const writer = await collectEntries(watched, view.archive.cluster, wanted, () =>
        this.#turn(),
      );
      const object = writer.seal();
      await view.archive.putLog(object, await writer.compress());
      view.uploaded(object);
      this.#uploadedAtMs = environment.monotonicMs();
      this.#age.archived(view.coverage.end);
    }
  }

  /** The log, whose reads note a change of the engine: it may have happened, and been undone, while no archiver ran. */
  #watchEngines(): ReadableLog {
    const { log } = this.#parts;
    return {
      firstIndex: () => log.firstIndex(),
      term: (index) => log.term(index),
      entries: (...range) => {
        const entries = log.entries(...range);
        const base = this.#view?.copies.base ?? null;
        if (base === null || (entries.at(-1)?.index ?? 0) <= base.index) return entries;
        for (const { index, engine } of this.#leaderEngines.read(entries)) {
          if (engineDifferences(base, engine).length === 0) continue;
          this.#otherEngineIndex = Math.max(this.#otherEngineIndex, index);
        }
        return entries;
      },
    };
  }

  // --- copies of the database -------------------------------------------------------------------------------------

  /** Whether this node should begin a copy now. Also notes since when one has been due. */
  #isCopyTurn(view: ArchiveView): boolean {
    const status = this.#parts.status();
    const situation = this.#situation;
    const nowMs = this.#parts.environment.monotonicMs();
    const isDue = this.#isCopyOutdated(view, status);
    this.#copyDueSinceMs = isDue ? (this.#copyDueSinceMs ?? nowMs) : null;
    if (!isDue && situation.kind !== "needsCopy") this.#bases.forgetFailure();
    // Without a leader the order of the nodes is not settled, and two would begin.
    const isFit = this.#followsLeader(status) && status.unavailableReason === "";
    if (!isFit || !this.#bases.mayBegin) return false;
    const rank = this.#rank(status);
    if (situation.kind === "needsCopy") {
      return nowMs - situation.sinceMs >= situation.waitMs + rank * URGENT_COPY_TAKEOVER_MS;
    }
    if (situation.kind !== "continuing" || view.agreed === 0) return false;
    // Only another check can show that this node's database was repaired.
    if (this.#bases.foundDamage) return true;
    // No other node knows that this copy is due.
    if (isDue && this.#isReplaced(view.copies.base)) return true;
    const takeoverMs = this.#hasNewEngine(view) ? URGENT_COPY_TAKEOVER_MS : COPY_TAKEOVER_MS;
    return isDue && nowMs - (this.#copyDueSinceMs ?? nowMs) >= rank * takeoverMs;
  }

  #isCopyOutdated(view: ArchiveView, { appliedIndex }: LocalStatus): boolean {
    const { base, isDamaged } = view.copies;
    if (base === null || appliedIndex <= base.index) return false;
    if (this.#isReplaced(base)) return true;
    const isOld = Math.abs(this.#parts.environment.wallMs() - base.madeAtMs) >= BASE_MS;
    return (
      isOld || isDamaged || appliedIndex - base.index >= BASE_ENTRIES || this.#hasNewEngine(view)
    );
  }

  /** Whether this node made the copy, and has been repaired since. */
  #isReplaced(copy: BaseManifest | null): boolean {
    const { status, originIndex } = this.#parts;
    return copy !== null && isReplaced(copy, { node: status().id, originIndex: originIndex() });
  }

  /** Whether entries after the newest copy were executed by another engine than it records. */
  #hasNewEngine({ copies: { base } }: ArchiveView): boolean {
    const now = this.#parts.status();
    if (base === null || now.appliedIndex <= base.index) return false;
    const isChangedSince =
      base.term < (this.#noted?.term ?? 0) || base.index < this.#otherEngineIndex;
    return isChangedSince || engineDifferences(base, this.#clusterEngine(now)).length > 0;
  }

  #clusterEngine({ engineVersion }: LocalStatus): EngineIdentity {
    const { engine } = this.#parts;
    return { ...engine, engineVersion: engineVersion || engine.engineVersion };
  }

  #noteEngine(status: LocalStatus): void {
    const { clusterId, engineVersion, term } = status;
    if (this.#noted?.engineVersion === engineVersion || !this.#followsLeader(status)) return;
    const engine = encodeEngine(this.#clusterEngine(status));
    this.#noted = { engineVersion, term: this.#parts.known.noteEngine(clusterId, engine, term) };
  }

  /** The node has applied an entry of the current leader, which has this node's platform and extensions. */
  #followsLeader(status: LocalStatus): boolean {
    const { log } = this.#parts;
    const applied = appliedOf(status);
    const hasLeader = status.members.some(({ id }) => id === status.leader);
    return hasLeader && applied + 1 >= log.firstIndex() && log.term(applied) >= status.term;
  }

  /** Publishes the copy that was uploaded, or begins one. */
  async #advanceCopy(view: ArchiveView): Promise<void> {
    const { logger, status } = this.#parts;
    const { archive } = view;
    const copy = this.#bases.uploaded;
    const situation = this.#situation;
    if (copy === null) {
      if (this.#isCopyTurn(view)) this.#bases.begin(archive, status());
      return;
    }
    if (situation.kind === "ahead") return;
    const isObsolete = copy.index <= (view.copies.base?.index ?? 0) || this.#isReplaced(copy);
    if (situation.kind === "forked" || isObsolete) {
      await archive.removeIncomplete(copy.node);
    } else {
      // The manifest waits for the log up to the copy, or declares the entries that are missing.
      const isReached = view.coverage.end >= copy.index;
      if (!isReached && situation.kind !== "needsCopy") return;
      const missing = isReached || situation.kind !== "needsCopy" ? null : situation.missing;
      await archive.putManifest({ ...copy, missing });
      logger.info({ index: copy.index, bytes: copy.bytes }, "archived a copy of the database");
      // Pieces may have disappeared during the upload.
      await this.#read(view, "all");
      await this.#uploadLog(view);
    }
    this.#bases.finish();
    if (this.#isCopyTurn(view)) this.#bases.begin(archive, status());
    else if (this.#situation.kind === "continuing") this.#removeExpired(archive);
  }

  /** In the background: there may be thousands of objects. */
  #removeExpired(archive: Archive): void {
    const { keepMs, logger } = this.#parts;
    if (this.#isRemoving || this.#phase !== "running") return;
    this.#isRemoving = true;
    const expired = keepMs === 0 ? Promise.resolve() : removeExpired(archive, keepMs);
    expired
      .then(() => archive.removeLeftovers())
      .catch((error: unknown) => {
        const message = "old parts of the archive were not removed; the next copy tries it again";
        logger.warn({ error: messageOf(error) }, message);
      })
      .finally(() => {
        this.#isRemoving = false;
      });
  }
}

/** The last entry that is committed and in the node's log. */
function appliedOf({ appliedIndex, lastIndex }: LocalStatus): LogIndex {
  return Math.min(appliedIndex, lastIndex);
}
