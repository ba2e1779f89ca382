/** An in-memory batch of records, and the allocator for its memory. */

import type { Entry, EntryId, HardState } from "../raft/entry.ts";
import {
  alignUp,
  BATCH_ALIGNMENT,
  BATCH_HEADER_BYTES,
  encodeBase,
  encodeEntry,
  encodeHardState,
  encodeRestart,
  HARD_STATE_BYTES,
  PADDING,
  RECORD_HEADER_BYTES,
  recordBytes,
} from "./format.ts";

const CHUNK_BYTES = 1024 * 1024;

/** Maximum number of free chunks that are kept for reuse. */
const SPARES_MAX = 2;

/**
 * A reference-counted buffer. Batches and recent entries hold references, and the arena reuses it
 * once none remain.
 */
export class PooledBuffer {
  readonly bytes: Buffer;
  readonly #arena: Arena | null;
  #users = 0;

  constructor(bytes: Buffer, arena: Arena | null = null) {
    this.bytes = bytes;
    this.#arena = arena;
  }

  get isFree(): boolean {
    return this.#users === 0;
  }

  hold(): void {
    this.#users += 1;
  }

  release(): void {
    this.#users -= 1;
    if (this.#users === 0) this.#arena?.freed(this);
  }
}

/**
 * Allocates contiguous memory for batches, and reuses it. Allocating a new buffer for each batch
 * produced megabytes of garbage that lived for a second, which made V8 run a full collection every
 * other second.
 */
export class Arena {
  #chunk = new PooledBuffer(Buffer.alloc(0));
  #used = 0;
  readonly #spares: PooledBuffer[] = [];

  /**
   * Grows the region of `keep` bytes at `start` in `from` by `bytes`, moving it if there is no room
   * after it. If the region moves to another chunk, the new chunk is held and the old one is
   * released.
   *
   * @returns the chunk that contains the region, which starts at `reservedAt`
   */
  reserve(bytes: number, from: PooledBuffer | null, start: number, keep: number): PooledBuffer {
    let chunk = this.#chunk;
    const isLast = from === chunk && start + keep === this.#used;
    let at = isLast ? start : this.#used;
    if (at + keep + bytes > chunk.bytes.length) {
      chunk = this.#next(keep + bytes);
      at = 0;
    }
    if (from !== chunk) chunk.hold();
    if (!isLast || from !== chunk) from?.bytes.copy(chunk.bytes, at, start, start + keep);
    if (from !== chunk) from?.release();
    this.reservedAt = at;
    this.#used = at + keep + bytes;
    return chunk;
  }

  /**
   * The second result of `reserve`. Returning an object instead would double its per-entry cost.
   */
  reservedAt = 0;

  #next(bytes: number): PooledBuffer {
    const former = this.#chunk;
    // Only chunks of the usual size are reused.
    const room = bytes <= CHUNK_BYTES ? CHUNK_BYTES : 2 * bytes;
    const spare = room === CHUNK_BYTES ? this.#spares.pop() : undefined;
    this.#chunk = spare ?? new PooledBuffer(Buffer.allocUnsafeSlow(room), this);
    if (former.isFree) this.freed(former);
    return this.#chunk;
  }

  /** Called when the last reference to a chunk is released. */
  freed(chunk: PooledBuffer): void {
    const isReusable = chunk !== this.#chunk && chunk.bytes.length === CHUNK_BYTES;
    if (isReusable && this.#spares.length < SPARES_MAX) this.#spares.push(chunk);
  }
}

export class Batch {
  readonly #arena: Arena;
  #chunk: PooledBuffer;
  #start: number;
  #end: number;
  #records = 0;
  /** Index of each entry, and offset of its record in the batch. */
  readonly entryIndexes: number[] = [];
  readonly entryOffsets: number[] = [];
  readonly callbacks: (() => void)[] = [];
  /** The lowest entry index in the batch, or Infinity if it has no entries. */
  firstIndex = Number.POSITIVE_INFINITY;
  /** The log's last index once this batch is stored. */
  lastIndex: number;
  hardState: HardState | null = null;
  base: EntryId | null = null;

  constructor(arena: Arena, lastIndex: number) {
    this.#arena = arena;
    this.#chunk = arena.reserve(BATCH_HEADER_BYTES, null, 0, 0);
    this.#start = arena.reservedAt;
    this.#end = this.#start + BATCH_HEADER_BYTES;
    this.lastIndex = lastIndex;
  }

  get records(): number {
    return this.#records;
  }

  /** The batch's size on disk, including its header and padding. */
  get length(): number {
    return alignUp(this.#end - this.#start, BATCH_ALIGNMENT);
  }

  /**
   * Pads the batch, after which no more records may be added. @returns space for the header,
   * followed by the records and padding
   */
  close(): Buffer {
    const filling = this.length - (this.#end - this.#start);
    if (filling > 0) {
      const from = this.#grow(filling);
      this.#chunk.bytes.fill(PADDING, from, from + filling);
    }
    return this.#chunk.bytes.subarray(this.#start, this.#end);
  }

  /** Releases the batch's memory once it has been stored. */
  release(): void {
    this.#chunk.release();
  }

  addHardState(state: HardState): void {
    const at = this.#grow(HARD_STATE_BYTES);
    encodeHardState(this.#chunk.bytes, at, state);
    this.#records += 1;
    this.hardState = state;
  }

  addBase(base: EntryId): void {
    const at = this.#grow(RECORD_HEADER_BYTES);
    encodeBase(this.#chunk.bytes, at, base);
    this.#records += 1;
    this.base = base;
  }

  addRestart(base: EntryId): void {
    const at = this.#grow(RECORD_HEADER_BYTES);
    encodeRestart(this.#chunk.bytes, at, base);
    this.#records += 1;
    this.base = base;
    this.lastIndex = base.index;
  }

  /** The chunk that holds the last record. */
  get chunk(): PooledBuffer {
    return this.#chunk;
  }

  /** Adds an entry by copying its payload. @returns the payload's offset in `chunk` */
  addEntry(entry: Entry): number {
    const { index, payload } = entry;
    const at = this.#grow(recordBytes(payload.length));
    const payloadAt = at + RECORD_HEADER_BYTES;
    this.#chunk.bytes.set(payload, payloadAt);
    encodeEntry(this.#chunk.bytes, at, entry, payload.length);
    this.#records += 1;
    this.entryIndexes.push(index);
    this.entryOffsets.push(at - this.#start);
    this.firstIndex = Math.min(this.firstIndex, index);
    this.lastIndex = index;
    return payloadAt;
  }

  /**
   * Extends the batch, moving it to another chunk if necessary.
   * @returns the offset of the new bytes in the chunk
   */
  #grow(bytes: number): number {
    const used = this.#end - this.#start;
    this.#chunk = this.#arena.reserve(bytes, this.#chunk, this.#start, used);
    this.#start = this.#arena.reservedAt;
    this.#end = this.#start + used + bytes;
    return this.#end - bytes;
  }
}
