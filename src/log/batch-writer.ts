/**
 * Group commit for the log: writes batches durably, one at a time.
 *
 * While one batch is being written, the next one collects all new records so that they share one
 * sync. The next segment is preallocated. After a failed write or sync, nothing more is written,
 * because the kernel may have marked the pages clean and a second sync would succeed without
 * storing them (trap F2). If there is no space for the next segment, the writer waits and retries.
 */

import type { Entry, EntryId, HardState } from "../raft/entry.ts";
import { checksum } from "../std/crc.ts";
import { invariant } from "../std/invariant.ts";
import { Arena, Batch } from "./batch.ts";
import type { Disk } from "./disk.ts";
import { isOutOfSpace } from "./errors.ts";
import {
  alignUp,
  BATCH_ALIGNMENT,
  BATCH_HEADER_BYTES,
  encodeBase,
  encodeBatchHeader,
  encodeHardState,
  encodeSegmentHeader,
  HARD_STATE_BYTES,
  maskRecord,
  PADDING,
  RECORD_HEADER_BYTES,
  recordBytes,
  SEGMENT_HEADER_BYTES,
} from "./format.ts";
import type { RecentEntries } from "./recent-entries.ts";
import { prepareSegment, type Segment } from "./segment.ts";
import { hasThinSector, maskOf } from "./torn.ts";

/** The delay between attempts to prepare a segment on a full disk. */
const SPACE_RETRY_MS = 1_000;

/** Maximum number of bytes that precede the first batch's records in a segment. */
const HEAD_BYTES_MAX = SEGMENT_HEADER_BYTES + HARD_STATE_BYTES + RECORD_HEADER_BYTES;

export interface WriterOptions {
  readonly directory: string;
  readonly nodeId: number;
  /** 32 hex digits. */
  readonly incarnation: string;
  readonly segmentBytes: number;
  readonly batchBytesMax: number;
}

/** The end of the log, where writing continues. */
export interface BatchWriterState {
  /** The segment being written, or null if the log is new. */
  readonly active: Segment | null;
  /** Offset of the next batch in the active segment. */
  readonly position: number;
  /** The next segment, already filled with zeros. */
  readonly spare: Segment | null;
  /** Sequence and header CRC of the last batch. */
  readonly sequence: number;
  readonly previous: number;
  readonly lastIndex: number;
  readonly hardState: HardState;
  readonly base: EntryId;
}

export interface BatchWriterEvents {
  /** The first batch of a segment is being written. */
  begun(segment: Segment): void;
  /**
   * Called when a write to this segment completes. @returns false if the write must not be
   * acknowledged because the writer has failed
   */
  confirm(segment: Segment): boolean;
  /**
   * Called when the batch is durable, before its callbacks run. Entry i is at offset `at` +
   * entryOffsets[i] in the segment.
   */
  durable(batch: Batch, segment: Segment, at: number): void;
  /** Whether the disk has no space for the next segment. */
  full(isFull: boolean): void;
  /** The writer has failed. This is called once, and no other events follow. */
  failed(error: Error): void;
}

interface Write {
  readonly batch: Batch;
  readonly segment: Segment;
  /** The file offset of the write. `recordsAt` is the offset of the batch's own records. */
  readonly at: number;
  readonly recordsAt: number;
  readonly bytes: Buffer;
  readonly begins: boolean;
}

export class BatchWriter {
  readonly #options: WriterOptions;
  readonly #disk: Disk;
  readonly #random: () => number;
  readonly #events: BatchWriterEvents;
  readonly #arena = new Arena();
  #active: Segment | null;
  #position: number;
  #spare: Segment | null;
  #preparing = false;
  /** Whether the active segment ends as soon as the next one is ready. */
  #isEnding = false;
  /** Whether the disk was last reported as full. */
  #isFull = false;
  /** True while waiting to retry on a full disk. #preparing stays true during the wait. */
  #isPausing = false;
  #sequence: number;
  #durableSequence: number;
  #previous: number;
  /** The last index of the log, including entries that have not been written yet. */
  #lastIndex: number;
  /** The last index, hard state and base as of the last batch that was submitted to the disk. */
  #writtenLast: number;
  #hardState: HardState;
  #base: EntryId;
  /** Full batches, oldest first. */
  readonly #full: Batch[] = [];
  /** The batch that is collecting new records. */
  #gathering: Batch | null = null;
  #writing: Batch | null = null;
  /**
   * Callbacks for flushes that had nothing to write. They are deferred, because callbacks must
   * never run synchronously.
   */
  readonly #idleCallbacks: (() => void)[] = [];
  #state: "open" | "failed" | "closing" | "closed" = "open";
  #onClosed: (() => void) | null = null;

  constructor(
    options: WriterOptions,
    state: BatchWriterState,
    parts: {
      readonly disk: Disk;
      readonly random: () => number;
      readonly events: BatchWriterEvents;
    },
  ) {
    this.#options = options;
    this.#disk = parts.disk;
    this.#random = parts.random;
    this.#events = parts.events;
    this.#active = state.active;
    this.#position = state.position;
    this.#spare = state.spare;
    this.#sequence = state.sequence;
    this.#durableSequence = state.sequence;
    this.#previous = state.previous;
    this.#lastIndex = state.lastIndex;
    this.#writtenLast = state.lastIndex;
    this.#hardState = state.hardState;
    this.#base = state.base;
  }

  /** Prepares the next segment in the background. */
  start(): void {
    if (this.#spare === null) this.#prepare(this.#options.segmentBytes);
  }

  get segmentNumber(): number {
    return this.#active?.number ?? 0;
  }

  get spare(): Segment | null {
    return this.#spare;
  }

  /** Number of batches that this log has made durable since it was created. */
  get durableSequence(): number {
    return this.#durableSequence;
  }

  /** The lowest index that is not durable yet, or Infinity if all entries are durable. */
  get pinnedFrom(): number {
    let lowest = this.#writing?.firstIndex ?? Number.POSITIVE_INFINITY;
    for (const batch of this.#full) lowest = Math.min(lowest, batch.firstIndex);
    return Math.min(lowest, this.#gathering?.firstIndex ?? Number.POSITIVE_INFINITY);
  }

  /** Makes the next batch start a new segment, unless it would have to wait for one. */
  endSegment(): void {
    this.#isEnding = true;
  }

  addHardState(state: HardState): void {
    this.#batchFor(HARD_STATE_BYTES).addHardState(state);
  }

  addBase(base: EntryId): void {
    const batch = this.#batchFor(RECORD_HEADER_BYTES);
    batch.addBase(base);
    batch.lastIndex = Math.max(batch.lastIndex, base.index);
    this.#lastIndex = batch.lastIndex;
  }

  addRestart(base: EntryId): void {
    this.#batchFor(RECORD_HEADER_BYTES).addRestart(base);
    this.#lastIndex = base.index;
  }

  /** Adds an entry by copying its payload, and makes `recent` refer to the copy. */
  addEntry(entry: Entry, recent: RecentEntries): void {
    this.#lastIndex = entry.index;
    const batch = this.#batchFor(recordBytes(entry.payload.length));
    const at = batch.addEntry(entry);
    recent.put(entry, batch.chunk, at);
  }

  /** Starts writing. `done` runs when everything added so far is durable. */
  flush(done: () => void): void {
    if (this.#state === "failed") return;
    const last = this.#gathering ?? this.#full.at(-1) ?? this.#writing;
    if (last === null) {
      this.#idleCallbacks.push(done);
      if (this.#idleCallbacks.length === 1) this.#disk.defer(() => this.#runIdleCallbacks());
      return;
    }
    last.callbacks.push(done);
    this.#writeNext();
  }

  /**
   * Closes the writer. `done` runs once no operation is pending, and either everything is durable
   * or writing has failed.
   */
  close(done: () => void): void {
    invariant(this.#state === "open" || this.#state === "failed", "the log was closed twice");
    this.#onClosed = done;
    if (this.#state === "open") this.#state = "closing";
    this.#writeNext();
    this.#finishClosing();
  }

  /** Releases ownership of the prepared segment, so that the caller can close it. */
  takeSpare(): Segment | null {
    const spare = this.#spare;
    this.#spare = null;
    return spare;
  }

  fail(error: Error): void {
    if (this.#state === "failed") return;
    this.#state = "failed";
    this.#writing = null;
    this.#events.failed(error);
    this.#finishClosing();
  }

  #batchFor(bytes: number): Batch {
    invariant(this.#state === "open" || this.#state === "failed", "append to a closed log");
    const { segmentBytes, batchBytesMax } = this.#options;
    const capacity = Math.min(batchBytesMax, segmentBytes - HEAD_BYTES_MAX - BATCH_ALIGNMENT);
    let batch = this.#gathering;
    if (batch !== null && batch.records > 0 && batch.length + bytes > capacity) {
      batch.close();
      this.#full.push(batch);
      batch = null;
    }
    batch ??= new Batch(this.#arena, this.#lastIndex);
    this.#gathering = batch;
    return batch;
  }

  #writeNext(): void {
    if (this.#writing !== null || this.#state === "failed") return;
    const batch = this.#full[0] ?? this.#gathering;
    if (batch === null) return;
    const needed = alignUp(batch.length + HEAD_BYTES_MAX, BATCH_ALIGNMENT);
    const isEnded = this.#isEnding && (this.#spare?.bytes ?? 0) >= needed;
    const fits = !isEnded && this.#position + batch.length <= (this.#active?.bytes ?? 0);
    if (!fits && !this.#spareHas(needed)) return;
    if (this.#full.length > 0) this.#full.shift();
    else this.#gathering = null;
    this.#writing = batch;
    const write = fits ? this.#continued(batch) : this.#begun(batch);
    write.segment.file.writeDurably(write.bytes, write.at, (error) => {
      if (this.#state === "failed") return;
      if (error !== null) this.fail(error);
      else if (this.#events.confirm(write.segment)) this.#written(write);
    });
  }

  #runIdleCallbacks(): void {
    if (this.#state === "failed") return;
    for (const done of this.#idleCallbacks.splice(0)) done();
  }

  #written(write: Write): void {
    const { batch, segment } = write;
    this.#writing = null;
    this.#durableSequence = this.#sequence;
    this.#runIdleCallbacks();
    this.#events.durable(batch, segment, write.recordsAt - BATCH_HEADER_BYTES);
    batch.release();
    // Start the next write first, so that the disk is busy while the callbacks run.
    this.#writeNext();
    for (const done of batch.callbacks) done();
    if (write.begins && this.#state === "open") this.start();
    this.#finishClosing();
  }

  /** Appends a batch to the active segment. */
  #continued(batch: Batch): Write {
    const segment = this.#active;
    invariant(segment !== null, "no segment is active");
    const at = this.#position;
    const closed = batch.close();
    const bytes = masked(closed, batch.entryOffsets, at, segment.segmentId);
    this.#sealBatch(bytes, 0, batch, batch.records, segment);
    this.#position = at + bytes.length;
    return { batch, segment, at, recordsAt: at + BATCH_HEADER_BYTES, bytes, begins: false };
  }

  /** Starts the next segment with a batch, which begins with copies of the hard state and base. */
  #begun(batch: Batch): Write {
    const segment = this.#spare;
    invariant(segment !== null, "no segment is prepared");
    this.#spare = null;
    this.#isEnding = false;
    segment.segmentId = 1 + Math.floor(this.#random() * (Number.MAX_SAFE_INTEGER - 1));
    const closed = batch.close();
    const head = Buffer.alloc(HEAD_BYTES_MAX + BATCH_HEADER_BYTES);
    let end = SEGMENT_HEADER_BYTES + BATCH_HEADER_BYTES;
    end = encodeHardState(head, end, this.#hardState);
    const hasBase = this.#base.index > 0;
    if (hasBase) end = encodeBase(head, end, this.#base);
    const shift = end - BATCH_HEADER_BYTES;
    const length = alignUp(shift + closed.length, BATCH_ALIGNMENT);
    let bytes: Buffer = Buffer.alloc(length, PADDING);
    head.copy(bytes, 0, 0, end);
    closed.copy(bytes, end, BATCH_HEADER_BYTES);
    const offsets = batch.entryOffsets.map((offset) => shift + offset);
    bytes = masked(bytes, offsets, 0, segment.segmentId, SEGMENT_HEADER_BYTES);
    this.#previous = encodeSegmentHeader(bytes, 0, {
      number: segment.number,
      segmentId: segment.segmentId,
      nodeId: this.#options.nodeId,
      incarnation: this.#options.incarnation.slice(0, 16),
      nextIndex: this.#writtenLast + 1,
      bytes: segment.bytes,
      previous: this.#previous,
    });
    this.#sealBatch(bytes, SEGMENT_HEADER_BYTES, batch, batch.records + (hasBase ? 2 : 1), segment);
    this.#active = segment;
    this.#position = bytes.length;
    this.#events.begun(segment);
    return { batch, segment, at: 0, recordsAt: end, bytes, begins: true };
  }

  #sealBatch(bytes: Buffer, at: number, batch: Batch, records: number, segment: Segment): void {
    this.#sequence += 1;
    this.#previous = encodeBatchHeader(bytes, at, {
      segmentId: segment.segmentId,
      sequence: this.#sequence,
      durableSequence: this.#sequence - 1,
      lastIndex: batch.lastIndex,
      length: bytes.length - at,
      records,
      previous: this.#previous,
      bodyCrc: checksum(bytes, at + BATCH_HEADER_BYTES, bytes.length),
    });
    this.#hardState = batch.hardState ?? this.#hardState;
    this.#base = batch.base ?? this.#base;
    this.#writtenLast = batch.lastIndex;
  }

  #spareHas(bytes: number): boolean {
    if (this.#spare !== null && this.#spare.bytes >= bytes) return true;
    if (this.#preparing) return false;
    if (this.#spare === null) {
      this.#prepare(Math.max(bytes, this.#options.segmentBytes));
      return false;
    }
    // An entry that is larger than a segment gets a segment of its own, sized to fit.
    const spare = this.#spare;
    this.#spare = null;
    this.#preparing = true;
    spare.file.close((error) => {
      this.#preparing = false;
      if (error === null) this.#prepare(bytes);
      else this.fail(error);
    });
    return false;
  }

  #prepare(bytes: number): void {
    if (this.#preparing || this.#state === "failed") return;
    this.#preparing = true;
    const { directory } = this.#options;
    // It should be ready when the active segment is half full. If large writes had to wait for it,
    // the node would take its disk for stalled, and a leader would step down.
    const size = { bytes, dueBytes: () => 2 * this.#position };
    prepareSegment(this.#disk, directory, this.segmentNumber + 1, size, (error, segment) => {
      this.#preparing = false;
      if (segment !== null) this.#spare = segment;
      if (isOutOfSpace(error)) this.#waitForSpace(bytes);
      else if (error !== null) this.fail(error);
      else this.#setFull(false);
      this.#writeNext();
      this.#finishClosing();
    });
  }

  /** Schedules a retry. In the meantime, the active segment still accepts batches that fit. */
  #waitForSpace(bytes: number): void {
    this.#preparing = true;
    this.#isPausing = true;
    this.#setFull(true);
    this.#disk.after(SPACE_RETRY_MS, () => {
      this.#preparing = false;
      this.#isPausing = false;
      if (this.#state === "open") this.#prepare(this.#bytesWanted(bytes));
    });
  }

  /**
   * Returns the segment size to retry with, which is larger if a larger batch has arrived since.
   */
  #bytesWanted(bytes: number): number {
    const waiting = this.#full[0] ?? this.#gathering;
    if (waiting === null) return bytes;
    return Math.max(bytes, alignUp(waiting.length + HEAD_BYTES_MAX, BATCH_ALIGNMENT));
  }

  #setFull(isFull: boolean): void {
    if (isFull === this.#isFull || this.#state === "failed") return;
    this.#isFull = isFull;
    this.#events.full(isFull);
  }

  #finishClosing(): void {
    const idle = this.#writing === null && (this.#isPausing || !this.#preparing);
    // Records that are waiting for space were never acknowledged, so closing can drop them.
    const empty = this.#isPausing || (this.#full.length === 0 && this.#gathering === null);
    const onClosed = this.#onClosed;
    if (onClosed === null || !idle || !(empty || this.#state === "failed")) return;
    this.#onClosed = null;
    this.#disk.defer(onClosed);
  }
}

/**
 * Masks the payloads if a sector would otherwise consist almost entirely of zeros (see torn.ts).
 *
 * @returns the same bytes if no mask is needed, or else a copy, because recent entries refer to the
 *   original
 */
function masked(
  bytes: Buffer,
  entryOffsets: readonly number[],
  fileOffset: number,
  segmentId: number,
  from = 0,
): Buffer {
  // Skip the headers, which are written later and always contain enough nonzero bytes.
  const body = from + BATCH_HEADER_BYTES;
  const firstEnd = body + ((512 - ((fileOffset + body) % 512)) % 512);
  const checkFrom = Math.min(firstEnd, bytes.length);
  const thin = (candidate: Buffer): boolean =>
    hasThinSector(candidate, checkFrom, candidate.length, fileOffset + checkFrom);
  if (!thin(bytes)) return bytes;
  for (let number = 1; number < 256; number += 1) {
    const copy = Buffer.from(bytes);
    const mask = maskOf(segmentId, number);
    for (const offset of entryOffsets) maskRecord(copy, offset, number, mask);
    if (!thin(copy)) return copy;
  }
  invariant(false, "no mask fits the batch");
}
