/**
 * Decides when the writer checkpoints, and when the background checkpointer copies (docs/decisions/latency-and-memory.md).
 * Only the writer's own checkpoint, between two transactions, counts as one.
 */

import { EngineFault } from "../engine-fault.ts";
import { encodeEntryId, encodeJson, FROM_WRITER } from "../ipc/pipe-messages.ts";
import type { WriterEngine } from "../ipc/process-engines.ts";
import { WAL_FRAME_BYTES, type WalSize } from "../state-machine/wal-state.ts";
import type { Copier } from "./checkpointer-client.ts";

/** Waits for short reads that pin the WAL, not for long ones. */
const ATTEMPTS = 3;
const PAUSE_MS = 1;
/** A busy writer checkpoints at this part of the maximum if the last checkpoint is old enough: a shorter stall. */
const EARLY_PART = 1 / 8;
const EARLY_PACE_MS = 2_000;
/** Minimum interval of checkpoints on a tight disk: readers may prevent each of them. */
const TIGHT_PACE_MS = 50;
/** The background copy starts at this part of the maximum. More passes would mean more syncs. */
const COPY_PART = 1 / 16;
/** With no more than this left to copy, the writer's own checkpoint is short. */
const SHORT_PART = 1 / 64;
/** Background passes before a checkpoint that is due, if the writer keeps adding pages. */
const PASSES_MAX = 2;
/** After a failure the writer copies the WAL itself for this time. */
const ALONE_MS = 60_000;
/** Time limit of a pass: far more than a healthy disk needs for the whole WAL. */
const PASS_MS_MAX = 300_000;

export interface CheckpointsParts {
  readonly engine: Pick<WriterEngine, "walSize" | "checkpoint" | "state" | "space">;
  readonly channel: {
    send(type: number, id: number, ...parts: readonly Uint8Array[]): void;
    flush(): void;
  };
  /** Size of the WAL at which a busy writer checkpoints at the latest. */
  readonly walBytesMax: number;
  /** Null: the writer copies the WAL itself. */
  readonly copier: Copier | null;
  /** Monotonic milliseconds. */
  readonly nowMs?: () => number;
}

export class Checkpoints {
  readonly #parts: CheckpointsParts;
  readonly #nowMs: () => number;
  /** At this number of uncopied bytes the writer stops to checkpoint. */
  #boundBytes: number;
  #attemptedAtMs: number;
  /** Size of the WAL at the last attempt (0 after a reset), and when it was last read. */
  #attemptedAtBytes = 0;
  #seenBytes = 0;
  /** Bytes that readers kept the last pass or attempt from copying. */
  #heldBytes = 0;
  /** A background pass was started, and its result was not read yet. */
  #isCopying = false;
  /** Background passes since a checkpoint is due. */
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
    const isOver = size.uncopied >= this.#boundBytes;
    if (copier === null) {
      if (isOver || this.#isEarly(size.uncopied)) this.#attempt(0);
      return;
    }
    if (this.#isCopying && !isOver) return;
    if (this.#isCopying) this.#awaitPass(copier);
    if (isOver) return this.#attempt(0);
    const since = size.all - this.#attemptedAtBytes;
    const isDue = since >= this.#parts.walBytesMax || this.#isEarly(since);
    if (isDue && (this.#isShort(size) || this.#passes >= PASSES_MAX)) return this.#attempt(0);
    if (isDue) this.#passes += 1;
    if (isDue || size.uncopied >= this.#heldBytes + this.#part(COPY_PART)) this.#begin(copier);
  }

  /** Checkpoints if the disk needs the space of the WAL. */
  ifDiskIsTight(): void {
    if (this.#nowMs() - this.#attemptedAtMs < TIGHT_PACE_MS) return;
    if (this.#parts.engine.space?.isWalTooLarge() !== true) return;
    this.#copierNow();
    if (!this.#isCopying) this.#attempt(0);
  }

  /** Answers the node's request for a checkpoint; `copying` means that it shall be repeated. */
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
    if (bytes < this.#part(EARLY_PART)) return false;
    return this.#nowMs() - this.#attemptedAtMs >= EARLY_PACE_MS;
  }

  /** Is little left to copy, apart from what readers hold back? */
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

  /** Blocks the writer until the pass ends: the WAL grows faster than it is copied. */
  #awaitPass(copier: Copier): void {
    this.#parts.channel.flush();
    if (!copier.wait(PASS_MS_MAX)) {
      throw new EngineFault(`copying the WAL has taken longer than ${PASS_MS_MAX} ms`);
    }
    this.#passed(copier);
  }

  /** Checkpoints and reports the result; waits a moment for short reads. */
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
    // If readers pin the rest, the next attempt waits for more pages.
    this.#boundBytes = Math.max(walBytesMax, uncopied + walBytesMax / 2);
    if (complete !== true) {
      return channel.send(FROM_WRITER.pinned, id, encodeJson({ bytes: uncopied }));
    }
    const { appliedIndex: index, appliedTerm: term } = engine.state;
    channel.send(FROM_WRITER.checkpointed, id, encodeEntryId({ index, term }));
  }
}

const PAUSE = new Int32Array(new SharedArrayBuffer(4));
