/**
 * Truncates the start of the log once its entries are durable in the databases' files.
 * A tail is retained so that a node can catch up from a brief outage without a snapshot. The leader
 * retains additional entries for lagging followers. If the log has an age limit, old entries are
 * not retained, so that deleted data leaves the disk.
 */

import type { Engine } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import type { Log, LogHold } from "../../ports/log.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

export interface CompactionLimits {
  /** The size of the retained tail, in entries and in payload bytes. The smaller limit applies. */
  readonly tailEntries: number;
  readonly tailBytes: number;
  /** Maximum payload bytes retained for lagging followers. */
  readonly holdBytes: number;
  /** The time within which an entry leaves the disk, or 0 for no limit. */
  readonly keepMs: number;
}

export interface CompactionParts {
  readonly log: Log;
  readonly logger: Logger;
  readonly limits: CompactionLimits;
  readonly raft: Pick<RaftLoop, "progress">;
  readonly engine: Pick<Engine, "readCommitTime">;
  wallMs(): number;
  /** Whether disk space is so low that the tail should be shortened. */
  isDiskTight?(): boolean;
  /** Whether the log has published files that it does not contain. */
  hasImages?(): boolean;
  /** Returns the entries that the archive still needs, or null if there are none. */
  archiveHold?(): LogHold | null;
}

/**
 * Truncation requires a disk write, so the log is allowed to grow to this multiple of the tail size
 * first.
 */
const SLACK = 1.125;

const TIGHT_TAIL = { tailEntries: 10_000, tailBytes: 2 * 1024 * 1024 };

/**
 * These are fractions of `keepMs`. An entry expires, and at the next check its segment is ended.
 * That segment is deleted when its last entry has expired too, so the total is at most two ages and
 * three intervals.
 */
const AGE_PART = 1 / 4;
const INTERVAL_PART = 1 / 8;

export class Compaction {
  readonly #parts: CompactionParts;
  /** All entries up to this index are durable in the databases' files. */
  #checkpoint: LogIndex = 0;
  #isBusy = false;
  /** The entries up to this index are too old for the tail. */
  #expired: LogIndex = 0;
  #expiredAtMs = Number.NEGATIVE_INFINITY;

  constructor(parts: CompactionParts) {
    this.#parts = parts;
  }

  checkpointed(index: LogIndex): void {
    this.#checkpoint = Math.max(this.#checkpoint, index);
  }

  /**
   * Called when a snapshot at `index` has replaced the files. The new writer reports how much of
   * the rest is durable.
   */
  replaced(index: LogIndex): void {
    this.#checkpoint = Math.min(this.#checkpoint, index);
  }

  /** Truncates the log if it has grown too long. Called periodically. */
  run(): void {
    const { log, logger } = this.#parts;
    const base = log.firstIndex() - 1;
    if (this.#isBusy) return;
    if (this.#isExpiryDue()) return this.#expire();
    if (this.#checkpoint <= base) return;
    // Without the first entry, an empty node fetches a snapshot, which has the images' databases.
    const due = Math.max(this.#expired, this.#parts.hasImages?.() === true ? 1 : 0);
    if (due <= base && this.#beforeTail(SLACK) <= base) return;
    const wanted = Math.min(Math.max(due, this.#beforeTail(1)), this.#checkpoint);
    const index = this.#keepForArchive(this.#keepForFollowers(wanted, base));
    if (index <= base) return;
    this.#isBusy = true;
    log.compactTo(index, () => {
      this.#isBusy = false;
      logger.debug({ index, checkpoint: this.#checkpoint }, "dropped the oldest log entries");
    });
  }

  #isExpiryDue(): boolean {
    const { limits, wallMs } = this.#parts;
    if (limits.keepMs === 0 || this.#checkpoint === 0) return false;
    return Math.abs(wallMs() - this.#expiredAtMs) >= limits.keepMs * INTERVAL_PART;
  }

  #expire(): void {
    const { log, logger, limits, wallMs } = this.#parts;
    this.#expiredAtMs = wallMs();
    try {
      this.#expired = this.#lastBefore(this.#expiredAtMs - limits.keepMs * AGE_PART);
    } catch (error) {
      logger.warn({ error: messageOf(error) }, "cannot read the age of the log's entries");
    }
    this.#isBusy = true;
    log.rotate(() => {
      this.#isBusy = false;
    });
  }

  /**
   * Finds the last checkpointed entry up to a log time. An entry without a time counts as old as
   * the one before it.
   */
  #lastBefore(timeMs: number): LogIndex {
    const { log, engine } = this.#parts;
    const timeOf = (index: LogIndex) => {
      const [entry] = log.entries(index, index + 1, 0);
      return entry?.kind === "command" ? engine.readCommitTime(entry.payload) : 0;
    };
    let [low, high] = [log.firstIndex() - 1, Math.min(this.#checkpoint, log.lastIndex())];
    while (low < high) {
      const middle = Math.ceil((low + high) / 2);
      let timed = middle;
      while (timed > low + 1 && timeOf(timed) === 0) timed -= 1;
      if (timeOf(timed) <= timeMs) low = middle;
      else high = timed - 1;
    }
    return low;
  }

  /** Returns the index of the last entry before the tail, with the tail size scaled by `factor`. */
  #beforeTail(factor: number): LogIndex {
    const { log, limits, raft, isDiskTight } = this.#parts;
    const before = ({ tailEntries, tailBytes }: typeof TIGHT_TAIL) =>
      log.tailFrom(factor * tailEntries, factor * tailBytes) - 1;
    if (isDiskTight?.() !== true) return before(limits);
    // Keep the normal tail for an offline member, since there may be no space for the snapshot it
    // would otherwise need.
    const stored = raft.progress().map(({ matchIndex }) => matchIndex);
    return Math.max(before(limits), Math.min(before(TIGHT_TAIL), ...stored));
  }

  #keepForArchive(wanted: LogIndex): LogIndex {
    const hold = this.#parts.archiveHold?.() ?? null;
    if (hold === null || wanted < hold.from) return wanted;
    const limitIndex = this.#parts.log.tailFrom(Number.MAX_SAFE_INTEGER, hold.bytes) - 1;
    return Math.max(hold.from - 1, Math.min(wanted, limitIndex));
  }

  /** Retains the entries that reachable followers still need, up to a total of `holdBytes`. */
  #keepForFollowers(wanted: LogIndex, base: LogIndex): LogIndex {
    const { log, limits, raft } = this.#parts;
    let index = wanted;
    for (const peer of raft.progress()) {
      if (!peer.isReachable) continue;
      // A follower that is fetching a snapshot will need the subsequent entries, but the snapshot's
      // index is unknown here.
      index = Math.min(index, peer.state === "snapshot" ? base : peer.matchIndex);
    }
    if (index === wanted) return wanted;
    const limitIndex = log.tailFrom(Number.MAX_SAFE_INTEGER, limits.holdBytes) - 1;
    return Math.max(index, Math.min(wanted, limitIndex));
  }
}
