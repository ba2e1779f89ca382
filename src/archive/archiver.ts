/**
 * Uploads a node's log and copies of its database to the cluster's archive, while the node serves.
 *
 * Every node with an archive runs one. Which of them uploads follows from the archive itself: the first follower does so at
 * once, the others only when entries have been waiting for too long (docs/decisions/archive.md). Two at once do no harm, because
 * a log index has the same entry on all nodes.
 */

import type { Environment, Logger, Timer } from "../ports/environment.ts";
import type { Log, LogHold } from "../ports/log.ts";
import type { NodeStatus } from "../ports/node-service.ts";
import type { CopyChecker, SnapshotFiles } from "../ports/snapshot.ts";
import type { LogIndex, NodeId } from "../raft/entry.ts";
import { BalsaError } from "../sql/errors.ts";
import { type Problem, problem } from "../sql/problems.ts";
import { checksum } from "../std/crc.ts";
import { messageOf } from "../std/error-message.ts";
import { Archive } from "./archive.ts";
import type { BaseManifest } from "./base-copy.ts";
import { BaseUploader } from "./base-uploader.ts";
import type { Engine } from "./engine.ts";
import type { KnownArchives } from "./known-archives.ts";
import { LOG_OBJECT_BYTES, type LogRange } from "./log-object.ts";
import { collectEntries, hasSameEntries } from "./node-log.ts";
import { PendingAge } from "./pending-age.ts";
import { removeExpired } from "./retention.ts";
import type { ObjectStore } from "./store.ts";
import { WaitingCalls } from "./waiting-calls.ts";

export interface ArchiverParts {
  readonly store: ObjectStore;
  readonly log: Pick<Log, "firstIndex" | "term" | "entries" | "tailFrom">;
  readonly files: Pick<SnapshotFiles, "offer"> & CopyChecker;
  readonly environment: Environment;
  readonly logger: Logger;
  status(): NodeStatus;
  /** Longest time that an entry waits for its upload. */
  readonly intervalMs: number;
  /** Payload bytes of the log that are kept until they are archived. */
  readonly holdBytes: number;
  readonly known: Pick<KnownArchives, "path" | "has" | "add">;
  /** Moments of this time can be restored; 0: all since the beginning. */
  readonly keepMs: number;
  readonly engine: Engine;
}

/** For monitoring. */
export interface ArchiveState {
  /** Age of the oldest entry that is not archived; 0: all are. */
  readonly lagMs: number;
  /** The last archived entry; 0: none, or not known yet. */
  readonly archivedIndex: LogIndex;
  /** Why nothing is archived at the moment; empty: it works. */
  readonly problem: string;
  /** Copies that declare entries before them as missing; null: the archive was not read yet. */
  readonly gaps: number | null;
}

/** The next node in order uploads when entries have been waiting this much longer. */
const TAKEOVER_MS = 10_000;
/** The same for the first copy of the database, while no piece of one appears. */
const BASE_TAKEOVER_MS = 60_000;
/** How long a node that has taken over goes on, before it waits for the first one again. */
const DUTY_MS = 600_000;
/** A leader whose log lacks archived entries for this time was started from an old copy of its disk. */
const AHEAD_MS_MAX = 30_000;
/** Entries are missing on this node, and no other node has continued for this time: they are given up. */
const GAP_MS = 120_000;
const RETRY_MS_MAX = 60_000;
/** Shortest time between two uploads that calls demand: those that come meanwhile share the next one. */
const DEMAND_MS_MIN = 200;
/** How often an archiver looks whether the entries that calls wait for have been applied. */
const DEMAND_TICK_MS = 20;
const BASE_MS = 86_400_000;
/** Entries that a restore replays at most, plus what is written while a copy is made. */
const BASE_ENTRIES = 20_000_000;

const NO_BASE = "the archive has no copy of the database yet";

/** The end of what is archived without a gap. */
interface End {
  readonly index: LogIndex;
  /** The object that ends there; null: a copy of the database. */
  readonly object: LogRange | null;
  /** This node's log has the same entry there. */
  readonly isConfirmed: boolean;
}

/** Follows the objects, sorted by their first entry, as far as there is no gap. */
function extend(from: End, objects: readonly LogRange[]): End {
  let end = from;
  for (const object of objects) {
    if (object.first > end.index + 1 || object.last <= end.index) continue;
    end = { index: object.last, object, isConfirmed: false };
  }
  return end;
}

/** The archiver was stopped, or its node's log is closed. */
class Stopped extends Error {}

export class Archiver {
  readonly #parts: ArchiverParts;
  readonly #age = new PendingAge();
  #archive: Archive | null = null;
  #timer: Timer | null = null;
  #isStopped = false;
  #isBusy = false;

  /** Null: not read yet, or there is no archive. */
  #end: End | null = null;
  #newestBase: BaseManifest | null = null;
  /** Key of the last object of a copy that was listed. */
  #listedBases = "";
  #isRead = false;
  #gaps = 0;
  /** This node has taken over from one that failed, and goes on without waiting for it until then. */
  #onDutyUntilMs = 0;
  /** When another node last added to a copy, or this one began to look. */
  #baseSeenMs = 0;

  readonly #bases: BaseUploader;
  #isRemoving = false;
  #aheadSinceMs: number | null = null;
  /** Since when this node's log cannot continue the archive. */
  #gapSinceMs: number | null = null;

  readonly #calls: WaitingCalls;
  #callTimer: Timer | null = null;
  /** No upload is made on demand before. */
  #demandNotBeforeMs = 0;

  #notBeforeMs = 0;
  #failures = 0;
  #problem = "";
  /** The archive contains entries of another history, so archiving has stopped. */
  #isForeign = false;

  constructor(parts: ArchiverParts) {
    this.#parts = parts;
    this.#baseSeenMs = parts.environment.monotonicMs();
    this.#calls = new WaitingCalls(parts.environment);
    const checksumOf = (index: LogIndex) => this.#checksumOf(index);
    this.#bases = new BaseUploader({ ...parts, checksumOf });
  }

  start(): void {
    const { environment, intervalMs } = this.#parts;
    const tickMs = Math.max(20, Math.min(1_000, intervalMs / 10));
    const tick = (): void => {
      if (this.#isStopped) return;
      this.#timer = environment.after(tickMs, tick);
      void this.tick();
    };
    tick();
  }

  /** Call it before the log is closed. An upload that is under way is abandoned. */
  stop(): void {
    this.#isStopped = true;
    this.#bases.stop();
    this.#timer?.cancel();
    this.#callTimer?.cancel();
    this.#calls.fail("UNAVAILABLE", "the node is stopping");
  }

  /**
   * Uploads without waiting for the interval, also if this is another node's task. Resolves when the archive contains all entries
   * up to `index`.
   *
   * @throws BalsaError UNAVAILABLE if this node cannot archive at the moment; REFUSED if the archive belongs to another cluster;
   * DEADLINE_EXCEEDED
   */
  async archived(index: LogIndex, timeoutMs: number): Promise<void> {
    if (this.#isForeign) throw new BalsaError("REFUSED", this.#problem);
    if (this.#end?.isConfirmed === true && index <= this.#end.index) return;
    if (this.#isStopped) throw new BalsaError("UNAVAILABLE", "the node is stopping");
    if (this.#failures > 0) throw new BalsaError("UNAVAILABLE", this.#failure());
    const explain = (): string => {
      const { appliedIndex } = this.#parts.status();
      if (appliedIndex < index) return `this node has applied the log up to entry ${appliedIndex}`;
      return this.#newestBase === null ? this.#bases.problem || NO_BASE : "the upload takes longer";
    };
    const waiting = this.#calls.wait(index, timeoutMs, explain);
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

  #failure(): string {
    return `the archive cannot be written: ${this.#problem}`;
  }

  get state(): ArchiveState {
    const nowMs = this.#parts.environment.monotonicMs();
    const archivedIndex = this.#end?.index ?? 0;
    const gaps = this.#isRead ? this.#gaps : null;
    const problem = this.#problem || this.#bases.problem;
    return { lagMs: this.#age.ageMs(nowMs), archivedIndex, problem, gaps };
  }

  problems(): Problem[] {
    const { problem: reason } = this.state;
    if (reason === "") return [];
    const message = `node ${this.#parts.status().id} cannot archive: ${reason}`;
    return [problem("ARCHIVE_FAILING", message, "make the archive writable for this node")];
  }

  /** A copy of the database is being uploaded, or old ones are being removed. */
  get hasBackgroundWork(): boolean {
    return this.#bases.isBusy || this.#isRemoving;
  }

  /** The part of the log that compaction must keep. */
  readonly hold = (): LogHold | null => {
    const { holdBytes: bytes } = this.#parts;
    if (this.#isForeign) return null;
    // With the last object, which the next archiver compares with its log.
    return { from: this.#end?.object?.first ?? this.#end?.index ?? 1, bytes };
  };

  /** Does what is due. Never rejects; does nothing while an earlier call is at work. */
  async tick(): Promise<void> {
    const { environment, status } = this.#parts;
    const now = status();
    const isFit = (now.role === "leader" || now.role === "follower") && now.clusterId !== "";
    if (this.#isStopped || !isFit || now.unavailableReason !== "") return;
    const nowMs = environment.monotonicMs();
    this.#age.applied(now.appliedIndex, nowMs);
    if (this.#isBusy || this.#isForeign) return;
    const isDemanded = nowMs >= this.#demandNotBeforeMs && this.#calls.hasUpTo(now.appliedIndex);
    if (nowMs < this.#notBeforeMs && (!isDemanded || this.#failures > 0)) return;
    if (isDemanded) this.#demandNotBeforeMs = nowMs + DEMAND_MS_MIN;
    this.#isBusy = true;
    try {
      this.#archive ??= new Archive(this.#parts.store, now.clusterId);
      await this.#work(this.#archive, isDemanded);
      this.#succeeded();
    } catch (error) {
      if (!(error instanceof Stopped)) this.#failed(error);
    } finally {
      this.#isBusy = false;
    }
  }

  #succeeded(): void {
    if (this.#failures === 0) return;
    this.#failures = 0;
    this.#problem = "";
    this.#parts.logger.info({}, "archiving works again");
  }

  #failed(error: unknown): void {
    if (this.#isStopped) return;
    const { environment, logger, store } = this.#parts;
    this.#failures += 1;
    const waitMs = Math.min(RETRY_MS_MAX, 500 * 2 ** Math.min(this.#failures, 10));
    this.#notBeforeMs = environment.monotonicMs() + waitMs;
    const message = messageOf(error);
    const isKnown = message === this.#problem;
    this.#problem = message;
    this.#calls.fail("UNAVAILABLE", this.#failure());
    if (isKnown) return;
    logger.warn({ archive: store.name, error: message }, "archiving fails, and is repeated");
  }

  // --- what is due ------------------------------------------------------------------------------------------------

  async #work(archive: Archive, isDemanded: boolean): Promise<void> {
    const { environment, intervalMs } = this.#parts;
    const nowMs = environment.monotonicMs();
    await this.#storeManifest(archive);
    const waitedMs = this.#age.ageMs(nowMs);
    const isDue = waitedMs >= intervalMs || this.#hasFullObject() || this.#aheadSinceMs !== null;
    if (this.#end !== null && !isDue && !isDemanded) return;
    await this.#read(archive);
    // Newer than the listing, or the archive could seem to be ahead of this node.
    const status = this.#parts.status();
    if (this.#end === null) return this.#beginArchive(archive, status);
    if (this.#checkAhead(status)) return;
    if (status.appliedIndex < this.#end.index) return;
    // Also if there is nothing to upload: a cluster that was started twice must notice it.
    if (!(await this.#confirmEnd(archive.cluster))) return;
    if (!this.#end.isConfirmed) {
      this.#calls.fail("UNAVAILABLE", "this node's log begins after the end of the archive");
    }
    if (status.appliedIndex === this.#end.index) return;
    // Another node may have uploaded meanwhile.
    const rank = this.#rank(status);
    const overdueMs = this.#age.ageMs(nowMs) - intervalMs;
    if (nowMs >= this.#onDutyUntilMs && rank > 0) {
      if (overdueMs >= rank * TAKEOVER_MS) this.#onDutyUntilMs = nowMs + DUTY_MS;
      else if (!isDemanded || !this.#end.isConfirmed) return this.#checkLater();
    }
    if (!this.#end.isConfirmed) return this.#replaceMissing(archive, status, this.#end.index + 1);
    while (this.#end.index < status.appliedIndex) await this.#upload(archive, status);
    await this.#storeManifest(archive);
    if (this.#needsBase(status)) this.#bases.begin(archive, status, null);
  }

  #checkLater(): void {
    const { environment, intervalMs } = this.#parts;
    this.#notBeforeMs = environment.monotonicMs() + Math.min(intervalMs, TAKEOVER_MS / 2);
  }

  #hasFullObject(): boolean {
    const end = this.#end;
    const { log, status } = this.#parts;
    if (end === null || this.#rank(status()) > 0) return false;
    return log.tailFrom(Number.MAX_SAFE_INTEGER, LOG_OBJECT_BYTES) > end.index + 1;
  }

  /** Position in the order in which the nodes upload: followers by id, the leader last. */
  #rank({ id, leader, members }: NodeStatus): number {
    const isHere = ({ role, connected }: NodeStatus["members"][number]) =>
      role === "voter" && connected;
    const voters: NodeId[] = members.filter(isHere).map((member) => member.id);
    const followers = voters.filter((voter) => voter !== leader).sort((a, b) => a - b);
    return id === leader || !followers.includes(id) ? followers.length : followers.indexOf(id);
  }

  // --- reading the archive ----------------------------------------------------------------------------------------

  /** Finds the archive's end, from where it was last seen. */
  async #read(archive: Archive): Promise<void> {
    for await (const { key } of archive.baseObjects(this.#listedBases)) {
      this.#listedBases = key;
      this.#baseSeenMs = this.#parts.environment.monotonicMs();
      const manifest = await archive.readManifest(key);
      this.#countGap(manifest);
      if (manifest !== null && manifest.index > (this.#newestBase?.index ?? 0)) {
        this.#newestBase = manifest;
      }
    }
    const base = this.#newestBase;
    this.#isRead = true;
    if (base === null) return;
    this.#parts.known.add(this.#nameOf(archive));
    const known = this.#end;
    const beginning: End = { index: base.index, object: null, isConfirmed: false };
    const found: LogRange[] = [];
    for await (const object of archive.logs((known ?? beginning).index)) found.push(object);
    found.sort((one, other) => one.first - other.first);
    const end = extend(known ?? beginning, found);
    // Where the archive lacks entries that this node still has, it goes on there. Else a copy after them counts.
    const isLost = end.index < base.index && end.index + 1 < this.#parts.log.firstIndex();
    this.#endsAt(isLost ? extend(beginning, found) : end);
    if (this.#end !== known) this.#onDutyUntilMs = 0;
  }

  /** In the background: there may be thousands of objects. */
  #removeExpired(archive: Archive): void {
    const { keepMs, logger } = this.#parts;
    if (this.#isRemoving) return;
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

  /** The first copy declares everything before it as missing, which is no gap. */
  #countGap(base: BaseManifest | null): void {
    if (base !== null && (base.missing?.first ?? 1) > 1) this.#gaps += 1;
  }

  #endsAt(end: End): void {
    this.#end = end;
    this.#age.archived(end.index);
    if (end.isConfirmed) this.#calls.archived(end.index);
  }

  /**
   * Stops archiving if a leader's log lacks archived entries for too long: then the cluster has another history. A leader that
   * was replaced may not know it yet.
   *
   * @returns whether the archive is ahead of this node's log
   */
  #checkAhead({ role, lastIndex }: NodeStatus): boolean {
    const end = this.#end?.index ?? 0;
    const isAhead = lastIndex < end;
    const nowMs = this.#parts.environment.monotonicMs();
    if (!isAhead || role !== "leader") this.#aheadSinceMs = null;
    else this.#aheadSinceMs ??= nowMs;
    if (this.#aheadSinceMs !== null && nowMs - this.#aheadSinceMs >= AHEAD_MS_MAX) {
      this.#stopForever(end);
    }
    if (isAhead) this.#checkLater();
    return isAhead;
  }

  /** Compares the last archived entries with this node's log. @returns false if they differ, and stops archiving then */
  async #confirmEnd(cluster: string): Promise<boolean> {
    const end = this.#end as End;
    const { index, object, isConfirmed } = end;
    const { log } = this.#parts;
    if (isConfirmed || (object?.first ?? index + 1) < log.firstIndex()) return true;
    const isSame =
      object === null
        ? this.#isSameCopy(index)
        : await hasSameEntries(log, cluster, object, () => this.#turn());
    if (!isSame) {
      this.#stopForever(index);
      return false;
    }
    this.#gapSinceMs = null;
    this.#endsAt({ ...end, isConfirmed: true });
    return true;
  }

  /** Whether the newest copy of the database belongs to this node's log. */
  #isSameCopy(index: LogIndex): boolean {
    const { term, entryChecksum = null } = this.#newestBase ?? {};
    const own = entryChecksum === null ? null : this.#checksumOf(index);
    return this.#parts.log.term(index) === term && (own === null || own === entryChecksum);
  }

  /** Null if the log does not hold the entry. */
  #checksumOf(index: LogIndex): number | null {
    const { log } = this.#parts;
    const [entry] = index < log.firstIndex() ? [] : log.entries(index, index + 1, 1);
    return entry === undefined ? null : checksum(entry.payload, 0, entry.payload.length);
  }

  /** The archive and this cluster have different log entries from `index` on. */
  #stopForever(index: LogIndex): void {
    const { logger, store } = this.#parts;
    this.#isForeign = true;
    this.#problem =
      `the archive has another entry ${index} than this cluster: it was started from an old copy of its disk, or twice. ` +
      "Archiving has stopped. If this cluster is the right one, stop its nodes, run balsa recover on one of them, " +
      "and add the others again: it then begins an archive of its own";
    logger.error({ archive: store.name, index }, this.#problem);
    this.#calls.fail("REFUSED", this.#problem);
  }

  // --- log --------------------------------------------------------------------------------------------------------

  async #upload(archive: Archive, { clusterId, appliedIndex }: NodeStatus): Promise<void> {
    const { log } = this.#parts;
    await this.#turn();
    const from = (this.#end?.index ?? 0) + 1;
    if (log.firstIndex() > from) {
      this.#end = { ...(this.#end as End), isConfirmed: false };
      throw new Error(`entry ${from} was dropped from the log before it was archived`);
    }
    const wanted = { first: from, last: appliedIndex };
    const writer = await collectEntries(log, clusterId, wanted, () => this.#turn());
    const object = writer.seal();
    await archive.putLog(object, await writer.compress());
    this.#endsAt({ index: object.last, object, isConfirmed: true });
  }

  /** Lets the node do something else. @throws Stopped */
  async #turn(): Promise<void> {
    await new Promise<void>((resolve) => this.#parts.environment.defer(resolve));
    if (this.#isStopped) throw new Stopped();
  }

  /** The log does not hold the entry `first`, with which the archive must continue. If no other node does, makes a new copy. */
  #replaceMissing(archive: Archive, status: NodeStatus, first: LogIndex): void {
    const { environment, logger } = this.#parts;
    const nowMs = environment.monotonicMs();
    this.#gapSinceMs ??= nowMs;
    this.#checkLater();
    const isAlone = status.members.filter(({ role }) => role === "voter").length === 1;
    if (this.#bases.isBusy || (!isAlone && nowMs - this.#gapSinceMs < GAP_MS)) return;
    const reason = "no node still had them when the archive could be written again";
    logger.error(
      { first },
      "log entries were dropped before they were archived: making a new copy",
    );
    this.#bases.begin(archive, status, { first, reason });
  }

  // --- copies of the database -------------------------------------------------------------------------------------

  #beginArchive(archive: Archive, status: NodeStatus): void {
    const { environment, logger, store, known } = this.#parts;
    if (known.has(this.#nameOf(archive))) {
      throw new Error(
        `${store.name} no longer has an archive of this cluster: is its disk mounted? If it was deleted on purpose, ` +
          `remove ${known.path} and restart the node, which then begins a new one`,
      );
    }
    const waitedMs = environment.monotonicMs() - this.#baseSeenMs;
    if (this.#bases.isBusy) return this.#checkLater();
    if (waitedMs < this.#rank(status) * BASE_TAKEOVER_MS) {
      this.#calls.fail("UNAVAILABLE", NO_BASE);
      return this.#checkLater();
    }
    logger.info({ archive: store.name }, "beginning the archive with a copy of the database");
    const reason = "the archive begins with this copy";
    this.#bases.begin(archive, status, { first: 1, reason });
  }

  #nameOf({ cluster }: Archive): string {
    return `${this.#parts.store.name}/${cluster}`;
  }

  #needsBase({ machineVersion, appliedIndex }: NodeStatus): boolean {
    const base = this.#newestBase;
    if (base === null || this.#bases.isBusy || this.#bases.uploaded !== null) return false;
    const ageMs = Math.abs(this.#parts.environment.wallMs() - base.madeAtMs);
    const isOld = ageMs >= BASE_MS || appliedIndex - base.index >= BASE_ENTRIES;
    return (
      (isOld || (machineVersion || this.#parts.engine.machineVersion) !== base.machineVersion) &&
      appliedIndex > base.index
    );
  }

  /** The manifest comes last, and only when the archive has the log up to the copy, or the copy begins a new part. */
  async #storeManifest(archive: Archive): Promise<void> {
    let base = this.#bases.uploaded;
    if (base === null) return;
    if (base.missing !== null) {
      // Another node may have begun or continued the archive meanwhile.
      await this.#read(archive);
      if ((this.#end?.index ?? 0) >= base.missing.first) base = { ...base, missing: null };
    }
    // What the archive has before its newest copy is not known here.
    const isLate = base.index <= (this.#newestBase?.index ?? 0);
    if (!isLate && base.missing === null && (this.#end?.index ?? 0) < base.index) return;
    if (isLate) {
      this.#bases.finish();
      return archive.removeIncomplete(base.node);
    }
    await archive.putManifest(base);
    this.#bases.finish();
    this.#parts.known.add(this.#nameOf(archive));
    this.#newestBase = base;
    const { index, bytes } = base;
    this.#parts.logger.info({ index, bytes }, "archived a copy of the database");
    this.#removeExpired(archive);
    if (base.missing === null) return;
    this.#endsAt({ index, object: null, isConfirmed: true });
    this.#gapSinceMs = null;
  }
}
