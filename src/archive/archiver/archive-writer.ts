/**
 * The active half of an archiver. It decides when it is this node's turn to upload, and uploads log
 * objects and base copies.
 */

import { MAIN_ID } from "../../model/databases.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import { backoffMs } from "../../std/backoff.ts";
import { messageOf } from "../../std/error-message.ts";
import type { Archive } from "../archive.ts";
import { type BaseManifest, damagedIds } from "../base-copy.ts";
import { type Publication, publicationsIn } from "../image-marks.ts";
import { LOG_OBJECT_BYTES } from "../log-object.ts";
import type { ArchiveMonitor } from "./archive-monitor.ts";
import type { ReadDepth } from "./archive-view.ts";
import {
  type ArchiverParts,
  appliedOf,
  type Lifecycle,
  rankOf,
  timingOf,
} from "./archiver-parts.ts";
import { BaseUploader } from "./base-uploader.ts";
import { isEarlyCopyDue } from "./copy-policy.ts";
import { collectEntries, firstCommitMs } from "./node-log.ts";
import { removeExpired, removeUnusedImages } from "./retention.ts";

/**
 * In the `ranked` state, the node defers to the higher-ranked nodes.
 * In the `takeover` state, those nodes have failed to upload, so this node acts as the first-ranked
 * node.
 */
type Duty = { readonly kind: "ranked" } | { readonly kind: "takeover"; readonly untilMs: number };

/**
 * How much longer each node waits than the node ranked before it, before making an urgently needed
 * base copy. With large databases, it waits as long as a copy takes at the given rate instead.
 */
const URGENT_COPY_TAKEOVER_MS = 60_000;
const COPY_BYTES_PER_MS = 5_000;
/** The per-rank delay before a node makes the daily base copy. */
const COPY_TAKEOVER_MS = 3_600_000;
/** How long a takeover lasts before the node defers to the first-ranked node again. */
const DUTY_MS = 600_000;
/**
 * A new base copy is due after this much time or this many entries, which bounds the roll-forward
 * during a restore. A cheap copy may be taken earlier (copy-policy.ts).
 */
const BASE_MS = 86_400_000;
const BASE_ENTRIES = 20_000_000;
/**
 * The first delay before a copy with a damaged database is repeated. It doubles while the new
 * copies have damage too.
 */
const REPEAT_MS = 300_000;
/** Minimum time between searches for leftovers while uploads fail. */
const FREE_SPACE_MS = 10_000;

export class ArchiveWriter {
  readonly bases: BaseUploader;
  readonly #parts: ArchiverParts;
  readonly #lifecycle: Lifecycle;
  readonly monitor: ArchiveMonitor;
  #duty: Duty = { kind: "ranked" };
  /**
   * The number of copies that have called for a repetition since the last one without damage, and
   * the index of the newest.
   */
  #repeats = { count: 0, index: 0 };
  /** The index of the last copy whose damage has made an `archived` call wait, or 0. */
  #demandedAfter = 0;
  /** The commit time at the start of the pending entries, cached to save reads of the log. */
  #oldest: { readonly index: number; readonly timeMs: number } | null = null;
  /** When this node last uploaded a log object. */
  uploadedAtMs = Number.NEGATIVE_INFINITY;
  /** When the newest base copy became due for replacement, or null if it is current. */
  copyDueSinceMs: number | null = null;
  /** Whether expired objects are being removed in the background. */
  isRemoving = false;
  /** Why retention has failed after the base copy at `index`, or null if it has succeeded. */
  retentionFailure: { readonly index: number; readonly message: string } | null = null;
  #freedAtMs = Number.NEGATIVE_INFINITY;

  /**
   * @param onCopyUploaded called when all pieces of a base copy have been uploaded and its manifest
   *   can be published
   */
  constructor(
    parts: ArchiverParts,
    lifecycle: Lifecycle,
    monitor: ArchiveMonitor,
    onCopyUploaded: () => void,
  ) {
    this.#parts = parts;
    this.#lifecycle = lifecycle;
    this.monitor = monitor;
    this.bases = new BaseUploader(parts, lifecycle, onCopyUploaded);
  }

  /** Reads the archive, and ends a takeover if another node has resumed uploading. */
  async refresh(depth: ReadDepth): Promise<void> {
    if ((await this.monitor.read(depth)) === "extended") this.#duty = { kind: "ranked" };
  }

  // --- log ---------------------------------------------------------------------------------------

  /**
   * @param isRetry whether the last round failed, in which case only a successful upload shows that
   *   the store has recovered
   */
  isUploadDue(isRetry: boolean): boolean {
    const { environment, intervalMs, log, status } = this.#parts;
    const { view, situation, age } = this.monitor;
    if (situation.kind !== "continuing") return false;
    const { end, gaps } = view.coverage;
    const now = status();
    if (appliedOf(now) <= end) return false;
    if (gaps.length > 0 || this.bases.upload.kind === "uploaded" || isRetry) return true;
    const nowMs = environment.monotonicMs();
    const rank = this.#hasTakenOver(nowMs) ? 0 : rankOf(now);
    if (age.ageMs(nowMs) >= intervalMs + rank * timingOf(this.#parts).takeoverMs) return true;
    if (rank > 0) return false;
    if (log.tailFrom(Number.MAX_SAFE_INTEGER, LOG_OBJECT_BYTES) > end + 1) return true;
    // A node that has restarted or caught up has applied these entries long after their commit.
    if (this.#oldest?.index !== end + 1) {
      const timeMs = firstCommitMs(this.monitor.log, end + 1, appliedOf(now));
      this.#oldest = timeMs === null ? null : { index: end + 1, timeMs };
    }
    return this.#oldest !== null && environment.wallMs() - this.#oldest.timeMs >= intervalMs;
  }

  #hasTakenOver(nowMs: number): boolean {
    return this.#duty.kind === "takeover" && nowMs < this.#duty.untilMs;
  }

  /**
   * Uploads the entries that are missing from the archive, including entries whose objects were
   * lost.
   */
  async uploadLog(): Promise<void> {
    const { environment, intervalMs, status } = this.#parts;
    const { view, situation, age, log } = this.monitor;
    const { turn } = this.#lifecycle;
    if (situation.kind !== "continuing") return;
    const nowMs = environment.monotonicMs();
    const isOverdue = age.ageMs(nowMs) >= intervalMs + timingOf(this.#parts).takeoverMs;
    if (isOverdue && !this.#hasTakenOver(nowMs))
      this.#duty = { kind: "takeover", untilMs: nowMs + DUTY_MS };
    const applied = appliedOf(status());
    for (let { end } = view.coverage; end < applied; { end } = view.coverage) {
      await turn();
      // This node cannot append at this point, so list the whole archive to decide what to do next.
      if (view.agreed < end || log.firstIndex() > end + 1) return this.refresh("all");
      const range = { first: end + 1, last: Math.min(applied, view.gapEndAfter(end)) };
      const published: Publication[] = [];
      const entries: typeof log.entries = (...wanted) => {
        const some = log.entries(...wanted);
        published.push(...publicationsIn(some));
        return some;
      };
      const writer = await collectEntries({ ...log, entries }, view.origin, range, turn);
      await this.monitor.marker.mark(published);
      const object = writer.seal();
      await view.archive.putLog(object, await writer.compress());
      view.uploaded(object);
      this.uploadedAtMs = environment.monotonicMs();
      age.archived(view.coverage.end);
    }
  }

  // --- base copies -------------------------------------------------------------------------------

  /**
   * Hastens the next copy, because a call is waiting for a database that is damaged in the newest
   * one.
   */
  demandCopy(id: number): void {
    const { base } = this.monitor.view.copies;
    if (base !== null && !this.#parts.isQuarantined(id)) this.#demandedAfter = base.index;
  }

  /** Returns whether this node should start a base copy now. Also updates `copyDueSinceMs`. */
  shouldStartCopy(): boolean {
    const status = this.#parts.status();
    const { situation } = this.monitor;
    const nowMs = this.#parts.environment.monotonicMs();
    const isDue = this.#isCopyOutdated(status);
    this.copyDueSinceMs = isDue ? (this.copyDueSinceMs ?? nowMs) : null;
    if (!isDue && situation.kind !== "needsCopy") this.bases.clearFailure();
    // Without a leader the nodes may disagree about their ranks, and two of them would start a
    // copy.
    const isReady = this.monitor.followsLeader(status) && !status.unavailableReason;
    return isReady && this.bases.canStart && this.#isOwnTurn(status, nowMs);
  }

  /**
   * Whether the archive needs a base copy, and this node should not wait for another node to make
   * it.
   */
  #isOwnTurn(status: LocalStatus, nowMs: number): boolean {
    const { view, situation } = this.monitor;
    const urgentMs = Math.max(URGENT_COPY_TAKEOVER_MS, status.databaseBytes / COPY_BYTES_PER_MS);
    if (situation.kind === "needsCopy") {
      return nowMs - situation.sinceMs >= situation.waitMs + rankOf(status) * urgentMs;
    }
    if (situation.kind !== "continuing" || view.agreed === 0 || this.copyDueSinceMs === null)
      return false;
    const { base } = view.copies;
    const { isQuarantined, isRepairing } = this.#parts;
    const isReplaced = this.monitor.isReplaced(base);
    const { rebuiltIndex = 0, rebuiltId = 0 } = this.#parts.rebuilt?.() ?? {};
    // A copy would mark the databases that this node has yet to fetch as damaged.
    const isRebuilt = base !== null && base.index <= rebuiltIndex;
    const awaitsMore = isReplaced && (isQuarantined(MAIN_ID) || isRepairing());
    if (awaitsMore || (isRebuilt && isQuarantined(rebuiltId)))
      return nowMs - this.copyDueSinceMs >= urgentMs;
    // Other nodes cannot know that this node has replaced its database, so there is no point in
    // waiting for them.
    if (isReplaced || base?.index === this.#demandedAfter) return true;
    // Another node may have an intact file where this node's last copy had a damaged one.
    const wasDamaged = base?.node === status.id && damagedIds(base).length > 0;
    // Nodes with the same content can have different pages, so the same node should continue.
    const rank = rankOf(status, base?.node);
    const place = wasDamaged && status.members.length > 1 ? rank + 2 : rank;
    const isUrgent = this.monitor.hasNewEngine || this.monitor.lacksImage;
    const takeoverMs = Math.max(urgentMs, isUrgent ? 0 : COPY_TAKEOVER_MS);
    return nowMs - this.copyDueSinceMs >= place * takeoverMs;
  }

  #isCopyOutdated({ appliedIndex }: LocalStatus): boolean {
    const { copies, logBytes } = this.monitor.view;
    const { base, chain, isDamaged } = copies;
    if (base === null || appliedIndex <= base.index) return false;
    if (isDamaged || this.monitor.lacksImage || this.monitor.isReplaced(base)) return true;
    const nowMs = this.#parts.environment.wallMs();
    const isOld = Math.abs(nowMs - base.madeAtMs) >= this.#lifetimeMs(base);
    if (isEarlyCopyDue(chain, logBytes, nowMs)) return true;
    return isOld || appliedIndex - base.index >= BASE_ENTRIES || this.monitor.hasNewEngine;
  }

  /**
   * Returns the age at which a copy is replaced. It is lower if this node serves a database that is
   * damaged in the copy.
   */
  #lifetimeMs(base: BaseManifest): number {
    const ids = damagedIds(base);
    if (ids.length === 0) this.#repeats.count = 0;
    if (ids.every((id) => this.#parts.isQuarantined(id))) return BASE_MS;
    if (this.#repeats.index !== base.index)
      this.#repeats = { count: this.#repeats.count + 1, index: base.index };
    // Only the first repetition is immediate, so that calls cannot cause one copy after another.
    if (this.#repeats.count === 1 && base.index === this.#demandedAfter) return 0;
    return backoffMs(REPEAT_MS, this.#repeats.count - 1, BASE_MS);
  }

  /** Publishes the uploaded base copy, if there is one, and starts a new copy if one is due. */
  async advanceCopy(): Promise<void> {
    const { logger, status } = this.#parts;
    const { view, situation } = this.monitor;
    const { upload } = this.bases;
    if (upload.kind === "uploaded") {
      const copy = upload.manifest;
      if (situation.kind === "ahead") return;
      const isObsolete =
        copy.index <= (view.copies.base?.index ?? 0) || this.monitor.isReplaced(copy);
      if (situation.kind === "forked" || isObsolete) {
        await view.archive.removeIncomplete(copy.node);
      } else {
        // Publish the manifest once the log is archived up to the copy, or else record the missing
        // entries in it.
        const isReached = view.coverage.end >= copy.index;
        const missing = !isReached && situation.kind === "needsCopy" ? situation.missing : null;
        if (!isReached && missing === null) return;
        await view.archive.putManifest({ ...copy, missing });
        const facts = { index: copy.index, bytes: copy.bytes, parents: copy.parents.length };
        logger.info(facts, "archived a copy of the database");
        // Pieces may have been deleted during the upload.
        await this.refresh("all");
        await this.uploadLog();
      }
      this.bases.finish();
    }
    const isContinuing = this.monitor.situation.kind === "continuing";
    // After a loss, a copy does not depend on the objects that are left.
    const { chain, isDamaged } = view.copies;
    if (this.shouldStartCopy())
      this.bases.start(this.#background, status(), { chain, isIntact: isContinuing && !isDamaged });
    else if (upload.kind === "uploaded" && isContinuing) void this.#cleanUp();
  }

  /** The archive for work outside the rounds, which waits for the end of an outage. */
  get #background(): Archive {
    return this.monitor.view.archive.with({ findsCold: false, retries: this.#lifecycle.clock });
  }

  // --- cleanup -----------------------------------------------------------------------------------

  /**
   * Removes the leftovers of interrupted uploads, because they may be what fills the archive. It
   * runs within a round, so no base copy can start until it ends. Never rejects.
   */
  async freeSpace(): Promise<void> {
    const { environment, status } = this.#parts;
    const nowMs = environment.monotonicMs();
    if (!this.#mayRemove || nowMs - this.#freedAtMs < FREE_SPACE_MS) return;
    this.#freedAtMs = nowMs;
    await this.removeAbandonedImages();
    const { archive, copies } = this.monitor.view;
    if (this.bases.upload.kind !== "idle" || copies.forks.length > 0) return;
    const plain = archive.with({ findsCold: false });
    // The failure that has led here is already reported.
    await plain.removeIncomplete(status().id, copies.base?.index).catch(() => {});
  }

  /** Never rejects: the cleanup after the next base copy makes another attempt. */
  async removeAbandonedImages(): Promise<void> {
    const archive = this.monitor.view.archive.with({ findsCold: false });
    if (this.#mayRemove) await removeUnusedImages(archive, this.#parts, 0).catch(() => {});
  }

  /** Whether the archive is known to be this cluster's. */
  get #mayRemove(): boolean {
    const { kind } = this.monitor.situation;
    return this.#lifecycle.phase === "running" && (kind === "continuing" || kind === "needsCopy");
  }

  /**
   * Removes expired objects and abandoned uploads. Runs in the background because there may be
   * thousands. Never rejects.
   */
  async #cleanUp(): Promise<void> {
    const { keepMs, logger } = this.#parts;
    const archive = this.#background;
    if (this.isRemoving || this.#lifecycle.phase !== "running") return;
    this.isRemoving = true;
    this.retentionFailure = null;
    try {
      const beginsMs = keepMs > 0 ? await removeExpired(archive, keepMs) : 0;
      await removeUnusedImages(archive, this.#parts, beginsMs);
      await archive.removeLeftovers();
    } catch (error) {
      const message =
        "cannot remove expired objects from the archive; will retry after the next base copy";
      logger.warn({ error: messageOf(error) }, message);
      const index = this.monitor.view.copies.base?.index ?? 0;
      if (keepMs > 0) this.retentionFailure = { index, message: messageOf(error) };
    }
    this.isRemoving = false;
  }
}
