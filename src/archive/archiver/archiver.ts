/**
 * Continuously uploads a node's log and base copies of its database to the cluster's archive.
 *
 * Every node with an archive runs an archiver, which works in rounds: `ArchiveMonitor` reads the
 * archive, and `ArchiveWriter` uploads anything that is missing. The first follower uploads
 * promptly; the other nodes step in only when work is overdue (docs/decisions/backups.md#archive).
 * Concurrent uploads are harmless, because a committed entry is identical on all nodes.
 */

import { MAIN } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import type { Problem } from "../../model/problems.ts";
import type { Timer } from "../../ports/environment.ts";
import type { LogHold } from "../../ports/log.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type { ImageRecipient } from "../../ports/snapshot.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { backoffMs } from "../../std/backoff.ts";
import { messageOf } from "../../std/error-message.ts";
import type {
  ArchiveRangesRequest,
  ArchiveRangesResponse,
  SearchArchiveRequest,
  SearchArchiveResponse,
} from "../../wire/generated/messages.ts";
import { Archive, isClusterId } from "../archive.ts";
import { ArchiveKeyError } from "../encryption/archive-keys.ts";
import { cannotArchiveImage, ImageWriter } from "../image.ts";
import { searchPage } from "../search.ts";
import { type ArchiveStatus, describeStatus, readStatus } from "../status.ts";
import { ArchiveMonitor } from "./archive-monitor.ts";
import { archiveProblems, forkMarkerText } from "./archive-problems.ts";
import type { ReadDepth } from "./archive-view.ts";
import { ArchiveWriter } from "./archive-writer.ts";
import {
  type ArchiverParts,
  appliedOf,
  Lifecycle,
  rankOf,
  STOPPING,
  timingOf,
} from "./archiver-parts.ts";
import { foreignHistoryText } from "./situation.ts";
import { WaitingCalls } from "./waiting-calls.ts";

/** The archiver's progress, as reported in the node's status and metrics. */
export interface ArchiveState {
  /** Age of the oldest entry that is not known to be archived and intact, or 0 if there is none. */
  readonly lagMs: number;
  /**
   * The last entry that can be restored from verified objects, or 0 if there is none or it is not
   * yet known.
   */
  readonly archivedIndex: LogIndex;
  /**
   * Number of gaps declared by recent base copies or found after the newest copy. Null until the
   * archive has been read.
   */
  readonly gaps: number | null;
}

/**
 * Minimum time between rounds triggered by `archived`. Calls that arrive in between share the next
 * round.
 */
const DEMAND_MS_MIN = 200;
/** How often to check whether the entries requested by pending calls have been applied. */
const DEMAND_TICK_MS = 20;
/** Objects per page of an S3 listing. */
const PAGE_OBJECTS = 1_000;
/**
 * Minimum time between full listings, per page of log objects, for on-demand and for periodic
 * checks.
 */
const DEMANDED_PAGE_MS = 1_000;
const REGULAR_PAGE_MS = 30_000;
/** Time limit for the final upload during shutdown. */
const FLUSH_MS_MAX = 4_000;
/** How long a round may spend verifying objects before yielding to the next upload. */
const VERIFY_MS_MAX = 1_000;

const NO_BASE = "the archive has no complete copy of the database yet";

export class Archiver {
  readonly #parts: ArchiverParts;
  readonly #url: string;
  readonly #lifecycle: Lifecycle;
  readonly #calls: WaitingCalls;
  /** The writer and its monitor are created once the node knows its cluster id. */
  #writer: ArchiveWriter | null = null;
  /** The round in progress. */
  #round: Promise<void> | null = null;
  /**
   * The last round's error and the number of consecutive failures, or null if the round succeeded.
   */
  #failure: { readonly message: string; readonly count: number; readonly isKey: boolean } | null =
    null;
  /** Earliest start of the next periodic round, and of the next round triggered by `archived`. */
  readonly #notBeforeMs = { periodic: 0, demanded: 0 };
  #timer: Timer | null = null;
  #callTimer: Timer | null = null;
  /** The listings in progress for `ranges`, by their days. Concurrent calls share them. */
  readonly #listings = new Map<number | undefined, Promise<ArchiveStatus>>();

  /** @param url the URL that the store was opened from, if any */
  constructor(parts: ArchiverParts, url: string | null = null) {
    this.#url = url ?? parts.store.name;
    this.#parts = parts;
    this.#lifecycle = new Lifecycle(parts.environment);
    this.#calls = new WaitingCalls(parts.environment);
  }

  start(): void {
    if (this.#lifecycle.phase !== "running") return;
    this.#timer = this.#parts.environment.after(timingOf(this.#parts).tickMs, () => this.start());
    void this.tick();
  }

  /**
   * Uploads pending entries and stops. Call this after the last write and before closing the log.
   * Takes at most four seconds, logs a warning if entries remain unarchived, and never rejects.
   */
  async close(): Promise<void> {
    if (this.#lifecycle.phase !== "running") return;
    this.#lifecycle.phase = "flushing";
    const { environment, logger, status, store } = this.#parts;
    const { appliedIndex, role } = status();
    let timer: Timer | undefined;
    const timeout = new Promise<string>((resolve) => {
      timer = environment.after(FLUSH_MS_MAX, () => resolve("the upload timed out"));
    });
    const flushed = role === "halted" ? "the node has halted" : this.#flush(appliedIndex);
    const reason = await Promise.race([flushed, timeout]);
    timer?.cancel();
    this.stop();
    if (reason === null || appliedIndex === 0) return;
    logger.warn(
      { archive: store.name, archivedIndex: this.state.archivedIndex, appliedIndex, reason },
      "the node is stopping before its last writes are archived; keep its data directory until a node has archived them",
    );
  }

  /** @returns null if all entries up to `index` are archived, otherwise the reason they are not */
  async #flush(index: LogIndex): Promise<string | null> {
    await this.#round;
    const writer = this.#open(this.#parts.status());
    if (writer === null) return NO_BASE;
    const { monitor, bases } = writer;
    await this.#runRound(writer, true);
    if (monitor.awaitsCopy) {
      if (bases.upload.kind === "copying") await bases.upload.done;
      await this.#runRound(writer, true);
    }
    const isHealthy = this.#failure === null && monitor.situation.kind === "continuing";
    return isHealthy && index <= monitor.reachable ? null : this.#explain(index);
  }

  /** Abandons all work immediately. */
  stop(): void {
    this.#lifecycle.phase = "stopped";
    this.#timer?.cancel();
    this.#callTimer?.cancel();
    this.#calls.fail("UNAVAILABLE", STOPPING);
  }

  /**
   * Checks the archive and uploads pending entries immediately, even if another node would normally
   * do so.
   * Resolves once a listing that started after the call shows that all entries up to `index` can be
   * restored.
   * While the database is damaged in the newest base copy, the call waits for the next copy.
   *
   * @throws BalsaError UNAVAILABLE if this node cannot archive right now; REFUSED if two clusters
   *   have used the archive; DEADLINE_EXCEEDED after `timeoutMs`
   */
  async archived(index: LogIndex, timeoutMs: number, database: string = MAIN): Promise<void> {
    if (this.#lifecycle.phase !== "running") throw new BalsaError("UNAVAILABLE", STOPPING);
    if (this.#writer?.monitor.situation.kind === "forked")
      throw new BalsaError("REFUSED", this.#explain(index));
    if (this.#failure !== null) throw new BalsaError("UNAVAILABLE", this.#explain(index));
    const waiting = this.#calls.wait(index, database, timeoutMs, () => [
      this.#explain(index, database),
      this.#isMerelyBehind(index, database),
    ]);
    this.#serveCalls();
    return waiting;
  }

  /**
   * Lists the archive, and returns the periods that can be restored.
   * @throws BalsaError UNAVAILABLE
   */
  async ranges({ days }: ArchiveRangesRequest = {}): Promise<ArchiveRangesResponse> {
    const { store, status, extensions = [] } = this.#parts;
    const { clusterId } = status();
    if (clusterId === undefined) throw new BalsaError("UNAVAILABLE", NO_BASE);
    const place = { clusterId, url: this.#url, extensions };
    if (days === 0) return { ...place, ranges: [], problems: [] };
    try {
      const listing = this.#listings.get(days) ?? readStatus(new Archive(store, clusterId), days);
      this.#listings.set(days, listing);
      return { ...place, ...describeStatus(await listing) };
    } catch (error) {
      throw new BalsaError("UNAVAILABLE", `the archive cannot be read: ${messageOf(error)}`);
    } finally {
      this.#listings.delete(days);
    }
  }

  /** Returns one page of matching writes. @throws BalsaError INVALID_ARGUMENT or UNAVAILABLE */
  async search(request: SearchArchiveRequest): Promise<SearchArchiveResponse> {
    const { store, status } = this.#parts;
    const { clusterId = status().clusterId } = request;
    if (clusterId === undefined) throw new BalsaError("UNAVAILABLE", NO_BASE);
    if (!isClusterId(clusterId))
      throw new BalsaError(
        "INVALID_ARGUMENT",
        "a cluster's id has 32 digits; see balsa archive list",
      );
    return searchPage(new Archive(store, clusterId), request).catch((error) => {
      throw new BalsaError("UNAVAILABLE", `the archive cannot be read: ${messageOf(error)}`);
    });
  }

  /**
   * Begins to archive an image.
   * @returns null if the archive has another cluster's history
   * @throws BalsaError UNAVAILABLE if this node cannot archive right now
   */
  receiveImage(name: string): ImageRecipient | null {
    const { store } = this.#parts;
    const { situation, view } = this.#writer?.monitor ?? {};
    if (situation?.kind === "forked") return null;
    if (view === undefined || situation?.kind === "unread" || this.#failure !== null)
      throw cannotArchiveImage(this.#failure?.message ?? "it has not been read yet");
    void this.#writer?.removeAbandonedImages();
    return new ImageWriter(new Archive(store, view.archive.cluster), name, this.#lifecycle.clock);
  }

  #serveCalls(): void {
    if (this.#callTimer !== null || this.#calls.isEmpty) return;
    this.#callTimer = this.#parts.environment.after(DEMAND_TICK_MS, () => {
      this.#callTimer = null;
      void this.tick().then(() => this.#serveCalls());
    });
    void this.tick();
  }

  /** Whether this node knows of no reason why the archive should not reach the entry. */
  #isMerelyBehind(index: LogIndex, database: string): boolean {
    const { monitor, bases } = this.#writer ?? {};
    if (this.#failure !== null || bases?.failure || monitor?.view.copies.damaged.has(database))
      return false;
    const isWorking =
      monitor?.situation.kind === "continuing" || monitor?.situation.kind === "needsCopy";
    return isWorking && this.#parts.status().appliedIndex >= index;
  }

  /** Explains why an entry is not archived yet. */
  #explain(index: LogIndex, database = ""): string {
    const { monitor, bases } = this.#writer ?? {};
    const { appliedIndex } = this.#parts.status();
    if (monitor?.situation.kind === "forked") return foreignHistoryText(monitor.situation.index);
    if (this.#failure !== null) return `the archive cannot be written: ${this.#failure.message}`;
    if (appliedIndex < index)
      return `this node has only applied the log up to entry ${appliedIndex}`;
    if (monitor === undefined || monitor.situation.kind === "unread")
      return "the archive has not been read yet";
    const { situation, awaitsCopy, view, store } = monitor;
    if (situation.kind === "ahead") return "the archive has entries that this node's log lacks";
    if (awaitsCopy && bases?.failure) return bases.failure.message;
    if (view.coverage.end === 0) return NO_BASE;
    if (monitor.lacksImage)
      return "the archive lacks the file of a copied database, and the new base copy is not archived yet";
    if (situation.kind === "continuing" && awaitsCopy) {
      const what = monitor.hasNewEngine ? "the cluster's engine" : "this node's database file";
      return `${what} has changed, and the new base copy is not archived yet`;
    }
    if (view.copies.damaged.has(database))
      return `database "${database}" is damaged in the newest base copy, and no intact copy has followed; see balsa status`;
    if (store.unverified > 0)
      return `this node has yet to verify ${store.unverified} archived objects`;
    if (monitor.restorable === view.coverage.end) return "the upload is still in progress";
    return "this node's log begins after the end of the archive";
  }

  get state(): ArchiveState {
    const monitor = this.#writer?.monitor;
    const lagMs = monitor?.age.ageMs(this.#parts.environment.monotonicMs()) ?? 0;
    if (monitor === undefined || monitor.listedAtMs === null)
      return { lagMs, archivedIndex: 0, gaps: null };
    const { copies, coverage } = monitor.view;
    const { index, ageMs } = monitor.store.backlog(copies.chain);
    const gaps = copies.gaps + coverage.gaps.length;
    const archivedIndex = Math.min(monitor.reachable, index);
    return { lagMs: Math.max(lagMs, ageMs), archivedIndex, gaps };
  }

  problems(): Problem[] {
    return this.#writer === null ? [] : archiveProblems(this.#parts, this.#writer, this.#failure);
  }

  /** Whether a round, a base copy upload or a cleanup is in progress. */
  get hasBackgroundWork(): boolean {
    const isCopying = this.#writer?.bases.upload.kind === "copying";
    return this.#round !== null || isCopying || this.#writer?.isRemoving === true;
  }

  /** Returns the part of the log that compaction must keep. */
  readonly hold = (): LogHold => {
    const view = this.#writer?.monitor.view;
    const from = view === undefined ? 1 : Math.min(view.agreedFrom, view.coverage.end + 1);
    return { from, bytes: this.#parts.holdBytes };
  };

  // --- rounds ------------------------------------------------------------------------------------

  /** Runs a round if one is due and none is in progress. Never rejects. */
  async tick(): Promise<void> {
    if (this.#lifecycle.phase !== "running") return;
    const status = this.#parts.status();
    const writer = this.#open(status);
    if (writer === null) return;
    const { monitor, bases } = writer;
    const nowMs = this.#parts.environment.monotonicMs();
    monitor.age.applied(status.appliedIndex, nowMs);
    if (this.#round !== null) return;
    const isBlocked = bases.upload.kind === "copying" && monitor.awaitsCopy;
    const mayDemand = nowMs >= this.#notBeforeMs.demanded && !isBlocked;
    const isDemanded = mayDemand && this.#calls.hasUpTo(status.appliedIndex);
    const startsCopy = writer.shouldStartCopy() && this.#failure === null;
    if (nowMs < this.#notBeforeMs.periodic && !isDemanded && !startsCopy) return;
    if (isDemanded) this.#notBeforeMs.demanded = nowMs + DEMAND_MS_MIN;
    this.#round = this.#runRound(writer, isDemanded);
    await this.#round;
    this.#round = null;
  }

  /**
   * Returns the writer, or null while the node has nothing to archive.
   * A node without a leader still archives what it has applied.
   */
  #open(status: LocalStatus): ArchiveWriter | null {
    const { role, clusterId, appliedIndex } = status;
    const isMember = role === "leader" || role === "follower" || role === "candidate";
    if (!isMember || !clusterId || appliedIndex === 0) return null;
    if (this.#writer === null) {
      const monitor = new ArchiveMonitor(this.#parts, this.#lifecycle, clusterId);
      this.#writer = new ArchiveWriter(this.#parts, this.#lifecycle, monitor, () => {
        this.#notBeforeMs.periodic = 0;
      });
    }
    this.#writer.monitor.noteEngine(status);
    return this.#writer;
  }

  async #runRound(writer: ArchiveWriter, isDemanded: boolean): Promise<void> {
    const { environment, logger, store } = this.#parts;
    const { retryMs } = timingOf(this.#parts);
    try {
      await this.#work(writer, isDemanded);
      if (this.#failure !== null) logger.info({}, "archiving has recovered");
      this.#failure = null;
      const isWaiting =
        writer.monitor.situation.kind !== "continuing" || writer.bases.upload.kind === "uploaded";
      this.#notBeforeMs.periodic = isWaiting ? environment.monotonicMs() + retryMs : 0;
    } catch (error) {
      if (this.#lifecycle.phase === "stopped") return;
      const message = messageOf(error);
      if (message !== this.#failure?.message) {
        logger.warn({ archive: store.name, error: message }, "archiving failed; retrying");
      }
      const count = (this.#failure?.count ?? 0) + 1;
      this.#failure = { message, count, isKey: error instanceof ArchiveKeyError };
      this.#notBeforeMs.periodic = environment.monotonicMs() + backoffMs(500, count, retryMs);
      this.#calls.fail("UNAVAILABLE", this.#explain(0));
    }
  }

  async #work(writer: ArchiveWriter, isDemanded: boolean): Promise<void> {
    const { monitor } = writer;
    const { environment, status } = this.#parts;
    const { view, store } = monitor;
    const isRetry = this.#failure !== null;
    let depth = this.#depthDue(writer, isDemanded);
    if (depth === null && !writer.isUploadDue(isRetry) && store.unverified === 0) return;
    // Yield first, so that calls that arrive together share this round.
    await this.#lifecycle.turn();
    const resolveCalls = isDemanded ? this.#calls.select() : null;
    const hasFailed = isRetry || writer.bases.failure !== null;
    if (hasFailed && this.#failure?.isKey !== true) await writer.freeSpace();
    // Finding a damaged object invalidates the listing. Each object is reported only once, so the
    // loop terminates.
    do {
      if (depth !== null) await writer.refresh(depth);
      if (isDemanded || writer.isUploadDue(isRetry)) await writer.uploadLog();
      if (depth !== null && depth !== "tail") await writer.advanceCopy();
      const untilMs = environment.monotonicMs() + VERIFY_MS_MAX;
      await store.verify(view.copies.chain, () => environment.monotonicMs() < untilMs);
      depth = "all";
    } while (monitor.listedAtMs === null);
    const { damaged } = view.copies;
    resolveCalls?.(monitor.restorable, damaged);
    for (const [name, id] of damaged) if (this.#calls.hasFor(name)) writer.demandCopy(id);
    const { kind } = monitor.situation;
    const { forks } = view.copies;
    const { end } = view.coverage;
    if (kind === "forked") this.#calls.fail("REFUSED", this.#explain(0));
    if (isDemanded && forks.length > 0) this.#calls.fail("REFUSED", forkMarkerText(forks));
    const cannotCompare = kind === "continuing" && view.agreed < end && end <= appliedOf(status());
    const awaitsOtherNode = monitor.awaitsCopy && writer.bases.upload.kind === "idle";
    if (cannotCompare || awaitsOtherNode) this.#calls.fail("UNAVAILABLE", this.#explain(0));
  }

  /**
   * Decides how much of the archive this round lists, if anything. Listings make up most of the S3
   * bill.
   */
  #depthDue(writer: ArchiveWriter, isDemanded: boolean): ReadDepth | null {
    const { environment, intervalMs, status } = this.#parts;
    const { checkMs, retryMs } = timingOf(this.#parts);
    const { view, listedAtMs, situation } = writer.monitor;
    if (listedAtMs === null) return "all";
    const nowMs = environment.monotonicMs();
    const sinceMs = nowMs - listedAtMs;
    const pages = Math.floor(view.objects / PAGE_OBJECTS);
    const rank = rankOf(status());
    if (sinceMs >= (rank + 1) * Math.max(checkMs, pages * REGULAR_PAGE_MS)) return "all";
    const hasProblem = situation.kind !== "continuing" || this.#failure !== null;
    // Poll while there is a fork marker, so that the alarm clears soon after the marker is removed.
    const pollsMarker = view.copies.forks.length > 0 && sinceMs >= retryMs * (pages + 1);
    const hasCopyWork = writer.bases.upload.kind === "uploaded" || writer.shouldStartCopy();
    if (isDemanded || hasProblem || pollsMarker || hasCopyWork) {
      return sinceMs >= pages * DEMANDED_PAGE_MS ? "all" : "copies";
    }
    // While the first-ranked node is uploading continuously, no other node uploads, so a listing
    // would show nothing new.
    const isContinuous =
      rank === 0 && nowMs - writer.uploadedAtMs < Math.min(2 * intervalMs, 30_000);
    return writer.isUploadDue(false) && !isContinuous ? "tail" : null;
  }
}
