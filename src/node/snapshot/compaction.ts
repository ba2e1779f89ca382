/**
 * Truncates the start of the log once the database file holds its entries durably.
 * A tail stays, so that a node that was away briefly needs no snapshot; a leader keeps more for followers that are behind.
 */

import type { Logger } from "../../ports/environment.ts";
import type { Log, LogHold } from "../../ports/log.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

export interface CompactionLimits {
  /** Entries kept, and bytes of their payloads: whichever is less. */
  readonly tailEntries: number;
  readonly tailBytes: number;
  /** Most payload bytes that are kept for followers that are behind. */
  readonly holdBytes: number;
}

export interface CompactionParts {
  readonly log: Log;
  readonly logger: Logger;
  readonly limits: CompactionLimits;
  readonly raft: Pick<RaftLoop, "progress">;
  /** The disk needs the space of the tail. */
  isDiskTight?(): boolean;
  /** Entries that an archive still needs; null: none. */
  archiveHold?(): LogHold | null;
}

/** The log may exceed its tail by this factor before it is truncated: that costs a write. */
const SLACK = 1.125;

const TIGHT_TAIL = { tailEntries: 10_000, tailBytes: 2 * 1024 * 1024 };

export class Compaction {
  readonly #parts: CompactionParts;
  /** The database file alone holds everything up to here, durably. */
  #checkpoint: LogIndex = 0;
  #isBusy = false;

  constructor(parts: CompactionParts) {
    this.#parts = parts;
  }

  checkpointed(index: LogIndex): void {
    this.#checkpoint = Math.max(this.#checkpoint, index);
  }

  /** The database was replaced by a file that holds everything up to `index`. */
  replaced(index: LogIndex): void {
    this.#checkpoint = index;
  }

  /** Called regularly. */
  run(): void {
    const { log, logger } = this.#parts;
    const base = log.firstIndex() - 1;
    if (this.#isBusy || this.#checkpoint <= base) return;
    if (this.#beforeTail(SLACK) <= base) return;
    const wanted = Math.min(this.#beforeTail(1), this.#checkpoint);
    const index = this.#keepForArchive(this.#keepForFollowers(wanted, base));
    if (index <= base) return;
    this.#isBusy = true;
    log.compactTo(index, () => {
      this.#isBusy = false;
      logger.debug({ index, checkpoint: this.#checkpoint }, "dropped the oldest log entries");
    });
  }

  /** The last entry before a tail of this multiple of its size. */
  #beforeTail(factor: number): LogIndex {
    const { log, limits, raft, isDiskTight } = this.#parts;
    const before = ({ tailEntries, tailBytes }: typeof TIGHT_TAIL) =>
      log.tailFrom(factor * tailEntries, factor * tailBytes) - 1;
    if (isDiskTight?.() !== true) return before(limits);
    // A member that is away keeps the usual tail: there may be no space for the snapshot that it would need.
    const stored = raft.progress().map(({ matchIndex }) => matchIndex);
    return Math.max(before(limits), Math.min(before(TIGHT_TAIL), ...stored));
  }

  #keepForArchive(wanted: LogIndex): LogIndex {
    const hold = this.#parts.archiveHold?.() ?? null;
    if (hold === null || wanted < hold.from) return wanted;
    const most = this.#parts.log.tailFrom(Number.MAX_SAFE_INTEGER, hold.bytes) - 1;
    return Math.max(hold.from - 1, Math.min(wanted, most));
  }

  /** Keeps the entries that reachable followers still need, within `holdBytes`. */
  #keepForFollowers(wanted: LogIndex, base: LogIndex): LogIndex {
    const { log, limits, raft } = this.#parts;
    let index = wanted;
    for (const peer of raft.progress()) {
      if (!peer.isReachable) continue;
      // A follower that fetches a snapshot needs the entries after it, and its index is not known here.
      index = Math.min(index, peer.state === "snapshot" ? base : peer.matchIndex);
    }
    if (index === wanted) return wanted;
    const most = log.tailFrom(Number.MAX_SAFE_INTEGER, limits.holdBytes) - 1;
    return Math.max(index, Math.min(wanted, most));
  }
}
