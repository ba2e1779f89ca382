/**
 * Schedules the writer's checkpoints and the background copy passes
 * (docs/decisions/nodes.md#latency).
 * Only the writer's own checkpoint, made between two transactions, proves that the database file is
 * complete.
 */

import type { WriterEngine } from "../shared/ipc/child-engines.ts";
import { encodeEntryId, encodeJson, FROM_WRITER } from "../shared/ipc/pipe-messages.ts";
import { EngineFault } from "../shared/sqlite/engine-fault.ts";
import type { Copier } from "./checkpointer-client.ts";
import { WAL_FRAME_BYTES, type WalSize } from "./database/wal-state.ts";

/** This many attempts are enough to outlast short reads that pin the WAL, but not long ones. */
const ATTEMPTS = 3;
const PAUSE_MS = 1;
/**
 * If the last checkpoint is old enough, a busy writer checkpoints at this fraction of the maximum
 * WAL size to shorten the stall.
 */
const EARLY_PART = 1 / 8;
const EARLY_PACE_MS = 2_000;
/**
 * The minimum interval between checkpoints when disk space is tight. Readers may cause every
 * attempt to fail.
 */
const TIGHT_PACE_MS = 50;
/**
 * Background copying starts at this fraction of the maximum WAL size. A pass copies only the latest
 * version of each page, so starting earlier would copy the same index pages more often.
 */
const COPY_PART = 1 / 2;
/** If at most this fraction remains to be copied, the writer's own checkpoint will be quick. */
const SHORT_PART = 1 / 64;
/**
 * Maximum number of background passes that may delay a due checkpoint while the writer keeps adding
 * pages.
 */
const PASSES_MAX = 2;
/** After a failure, the writer copies the WAL itself for this long. */
const ALONE_MS = 60_000;
/** The time limit for a pass, in addition to the time that the WAL takes on a very slow disk. */
const PASS_MS_MAX = 300_000;
const SLOW_DISK_BYTES_PER_MS = 1_000;

export interface CheckpointsParts {
  readonly engine: Pick<WriterEngine, "walSize" | "checkpoint" | "state" | "space" | "hasUnsynced">;
  readonly channel: {
    send(type: number, id: number, ...parts: readonly Uint8Array[]): void;
    flush(): void;
  };
  /** The WAL size that forces a busy writer to checkpoint. */
  readonly walBytesMax: number;
  /** The background checkpointer, or null if the writer copies the WAL itself. */
  readonly copier: Copier | null;
  /** Returns monotonic time in milliseconds. */
  readonly nowMs?: () => number;
}

export class Checkpoints {
  readonly #parts: CheckpointsParts;
  readonly #nowMs: () => number;
  /** The writer pauses to checkpoint once this many bytes are waiting to be copied. */
  #boundBytes: number;
  #attemptedAtMs: number;
  /** The WAL size at the last attempt (0 after a reset), and its size when it was last read. */
  #attemptedAtBytes = 0;
  #seenBytes = 0;
  /** The bytes that the last pass or attempt could not copy because of readers. */
  #heldBytes = 0;
  /** True if a background pass has been started and its result has not been read yet. */
  #isCopying = false;
  /** The number of background passes since a checkpoint became due. */
  #passes = 0;
  #aloneUntilMs = Number.NEGATIVE_INFINITY;
  #hasReportedFailure = false;

  constructor(parts: CheckpointsParts) {
    this.#parts = parts;
    this.#nowMs = parts.nowMs ?? (() => performance.now());
    this.#boundBytes = parts.walBytesMax;
    this.#attemptedAtMs = this.#nowMs();
  }

  /** Checkpoints or starts a background pass if needed. Called after each commit. */
  ifDue(): void {
    this.ifDiskIsTight();
    const size = this.#readSize();
    const copier = this.#copierNow();
    const { walBytesMax } = this.#parts;
    // One large commit, such as a migration's, does not mean that the writer outruns the copying.
    const isLarge = size.uncopied >= this.#boundBytes + walBytesMax;
    if (isLarge && copier !== null && !this.#isCopying && this.#passes === 0)
      this.#boundBytes = size.uncopied + walBytesMax;
    const isOver = size.uncopied >= this.#boundBytes;
    if (copier === null) {
      if (isOver || this.#isEarly(size.uncopied)) this.#attempt(0);
      return;
    }
    if (this.#isCopying && !isOver) return;
    if (this.#isCopying) this.#awaitPass(copier);
    if (isOver) return this.#attempt(0);
    const since = size.all - this.#attemptedAtBytes;
    const isDue = since >= walBytesMax || this.#isEarly(since);
    if (isDue && (this.#isShort(size) || this.#passes >= PASSES_MAX)) return this.#attempt(0);
    if (isDue) this.#passes += 1;
    if (isDue || size.uncopied >= this.#heldBytes + this.#part(COPY_PART)) this.#begin(copier);
  }

  /** Checkpoints if the disk needs the space used by the WAL. */
  ifDiskIsTight(): void {
    if (this.#nowMs() - this.#attemptedAtMs < TIGHT_PACE_MS) return;
    if (this.#parts.engine.space?.isWalTooLarge() !== true) return;
    this.#copierNow();
    if (!this.#isCopying) this.#attempt(0);
  }

  /**
   * Handles the node's request for a checkpoint. A `copying` response means that the node should
   * ask again.
   */
  request(id: number): void {
    const size = this.#readSize();
    const copier = this.#copierNow();
    const isShort = !this.#isCopying && this.#isShort(size);
    if (copier === null || isShort) return this.#attempt(id);
    if (!this.#isCopying) this.#begin(copier);
    this.#parts.channel.send(FROM_WRITER.copying, id);
  }

  #part(part: number): number {
    return this.#parts.walBytesMax * part;
  }

  #isEarly(bytes: number): boolean {
    if (this.#nowMs() - this.#attemptedAtMs < EARLY_PACE_MS) return false;
    // The log cannot be compacted until the databases are synced, however little they have filled
    // this WAL.
    return bytes >= this.#part(EARLY_PART) || this.#parts.engine.hasUnsynced === true;
  }

  /**
   * Whether only a small part of the WAL remains to be copied, not counting pages that readers are
   * pinning.
   */
  #isShort({ uncopied }: WalSize): boolean {
    return uncopied <= this.#heldBytes + this.#part(SHORT_PART);
  }

  #readSize(): WalSize {
    const size = this.#parts.engine.walSize();
    if (size.all < this.#seenBytes) this.#attemptedAtBytes = 0;
    this.#seenBytes = size.all;
    return size;
  }

  #begin(copier: Copier): void {
    copier.begin();
    this.#isCopying = true;
  }

  /** Returns the checkpointer unless it has failed, and reads the result of its last pass. */
  #copierNow(): Copier | null {
    const { copier } = this.#parts;
    if (copier === null) return null;
    if (this.#isCopying && copier.state !== "copying") this.#passed(copier);
    return this.#nowMs() < this.#aloneUntilMs ? null : copier;
  }

  #passed({ state, reason, heldPages }: Copier): void {
    this.#isCopying = false;
    this.#heldBytes = heldPages * WAL_FRAME_BYTES;
    if (state !== "failed") return;
    this.#aloneUntilMs = this.#nowMs() + ALONE_MS;
    if (this.#hasReportedFailure) return;
    this.#hasReportedFailure = true;
    this.#parts.channel.send(FROM_WRITER.copierFailed, 0, Buffer.from(reason));
  }

  /**
   * Blocks the writer until the pass ends, because the WAL is growing faster than it can be copied.
   */
  #awaitPass(copier: Copier): void {
    this.#parts.channel.flush();
    const msMax = PASS_MS_MAX + Math.round(this.#seenBytes / SLOW_DISK_BYTES_PER_MS);
    if (!copier.wait(msMax))
      throw new EngineFault(`copying the WAL has taken longer than ${msMax} ms`);
    this.#passed(copier);
  }

  /** Checkpoints and reports the result, waiting briefly for short reads. */
  #attempt(id: number): void {
    const { engine, channel, walBytesMax } = this.#parts;
    channel.flush();
    let complete = engine.checkpoint()?.complete;
    for (let attempt = 1; complete === false && attempt < ATTEMPTS; attempt += 1) {
      Atomics.wait(PAUSE, 0, 0, PAUSE_MS);
      complete = engine.checkpoint()?.complete;
    }
    const { all, uncopied } = engine.walSize();
    this.#attemptedAtMs = this.#nowMs();
    this.#attemptedAtBytes = all;
    this.#heldBytes = uncopied;
    this.#passes = 0;
    // If readers are pinning the remaining pages, postpone the next attempt until more pages have
    // been written.
    this.#boundBytes = Math.max(walBytesMax, uncopied + walBytesMax / 2);
    if (complete !== true) {
      return channel.send(FROM_WRITER.pinned, id, encodeJson({ bytes: uncopied }));
    }
    const { appliedIndex, floor: index = appliedIndex, appliedTerm: term } = engine.state;
    const isLast = id === 0 || engine.hasUnsynced !== true;
    channel.send(FROM_WRITER.checkpointed, isLast ? id : 0, encodeEntryId({ index, term }));
    if (!isLast) channel.send(FROM_WRITER.copying, id);
  }
}

const PAUSE = new Int32Array(new SharedArrayBuffer(4));
