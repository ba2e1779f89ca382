/**
 * A cache of the newest entries, which serves followers that are lagging slightly.
 *
 * Payloads stay in the memory of the batches that wrote them. The cache avoids allocating an object
 * per entry, because tens of thousands of objects that lived for seconds dominated V8's garbage
 * collection time.
 */

import type { Entry, EntryKind } from "../raft/entry.ts";
import type { PooledBuffer } from "./batch.ts";

/** The approximate memory used by an entry in addition to its payload. */
const ENTRY_OVERHEAD_BYTES = 96;
const BLOCK_ENTRIES = 1024;
/**
 * Payloads are copied in one operation if at most this many bytes, such as headers and padding, lie
 * between them.
 */
const GAP_BYTES_MAX = 512;

/**
 * Consecutive entries in columnar form. A block has a fixed size, because growing arrays produces
 * garbage.
 */
class Block {
  readonly chunks: (PooledBuffer | null)[] = new Array(BLOCK_ENTRIES).fill(null);
  readonly kinds: EntryKind[] = new Array(BLOCK_ENTRIES).fill("noop");
  readonly terms = new Float64Array(BLOCK_ENTRIES);
  readonly offsets = new Uint32Array(BLOCK_ENTRIES);
  readonly lengths = new Uint32Array(BLOCK_ENTRIES);
}

export class RecentEntries {
  readonly #bytesMax: number;
  readonly #blocks: Block[] = [];
  /** An empty block, for reuse. */
  #spare: Block | null = null;
  /** Position of the first entry in the first block. */
  #head = 0;
  #count = 0;
  #bytes = 0;
  /** The index of the first entry, or of the next entry if the cache is empty. */
  #first: number;

  constructor(bytesMax: number, nextIndex: number) {
    this.#bytesMax = bytesMax;
    this.#first = nextIndex;
  }

  get first(): number {
    return this.#first;
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** Adds copies of the entries from..to-1 to `found`. All of them must be cached. */
  read(from: number, to: number, found: Entry[]): void {
    for (let index = from; index < to; ) index = this.#readRun(index, to, found);
  }

  /**
   * Copies entries that are adjacent in one chunk.
   * @returns the index that follows the last copied entry
   */
  #readRun(from: number, to: number, found: Entry[]): number {
    const first = this.#head + from - this.#first;
    const chunk = this.#blockOf(first).chunks[first % BLOCK_ENTRIES] as PooledBuffer;
    const start = this.#offset(first);
    let end = start + this.#length(first);
    let at = first + 1;
    for (; at < first + to - from; at += 1) {
      const gap = this.#offset(at) - end;
      const isNext = this.#blockOf(at).chunks[at % BLOCK_ENTRIES] === chunk && gap >= 0;
      if (!isNext || gap > GAP_BYTES_MAX) break;
      end = this.#offset(at) + this.#length(at);
    }
    // Allocate at least one byte, because Node's crc32() ignores its initial value for a view of an
    // empty buffer.
    const copy = Buffer.allocUnsafeSlow(Math.max(1, end - start));
    chunk.bytes.copy(copy, 0, start, end);
    for (let place = first; place < at; place += 1) {
      const block = this.#blockOf(place);
      const payload = new Uint8Array(copy.buffer, this.#offset(place) - start, this.#length(place));
      const term = block.terms[place % BLOCK_ENTRIES] as number;
      const kind = block.kinds[place % BLOCK_ENTRIES] as EntryKind;
      found.push({ index: from + place - first, term, kind, payload });
    }
    return from + at - first;
  }

  #blockOf(at: number): Block {
    return this.#blocks[Math.floor(at / BLOCK_ENTRIES)] as Block;
  }

  #offset(at: number): number {
    return this.#blockOf(at).offsets[at % BLOCK_ENTRIES] as number;
  }

  #length(at: number): number {
    return this.#blockOf(at).lengths[at % BLOCK_ENTRIES] as number;
  }

  /**
   * Adds an entry whose payload is at `offset` in `chunk`, replacing any entries from its index
   * onward.
   */
  put(entry: Entry, chunk: PooledBuffer, offset: number): void {
    if (entry.index < this.#first) this.clear(entry.index);
    while (this.#count > entry.index - this.#first) this.#pop();
    const at = this.#head + this.#count;
    const place = at % BLOCK_ENTRIES;
    if (place === 0) this.#blocks.push(this.#spare ?? new Block());
    if (place === 0) this.#spare = null;
    const block = this.#blocks[Math.floor(at / BLOCK_ENTRIES)] as Block;
    chunk.hold();
    block.chunks[place] = chunk;
    block.kinds[place] = entry.kind;
    block.terms[place] = entry.term;
    block.offsets[place] = offset;
    block.lengths[place] = entry.payload.length;
    this.#count += 1;
    this.#bytes += cost(entry.payload.length);
  }

  #pop(): void {
    this.#count -= 1;
    const at = this.#head + this.#count;
    this.#forget(at);
    if (at % BLOCK_ENTRIES === 0) this.#spare = this.#blocks.pop() as Block;
  }

  #forget(at: number): void {
    const block = this.#blocks[Math.floor(at / BLOCK_ENTRIES)] as Block;
    const place = at % BLOCK_ENTRIES;
    this.#bytes -= cost(block.lengths[place] as number);
    block.chunks[place]?.release();
    block.chunks[place] = null;
  }

  /**
   * Evicts the oldest entries until the cache is within its limit. Entries from `pinnedFrom` onward
   * are kept, because they may not be stored yet.
   */
  evict(pinnedFrom: number): void {
    while (this.#bytes > this.#bytesMax && this.#first < pinnedFrom && this.#count > 0) {
      this.#forget(this.#head);
      this.#first += 1;
      this.#count -= 1;
      this.#head += 1;
      if (this.#head < BLOCK_ENTRIES) continue;
      this.#head = 0;
      this.#spare = this.#blocks.shift() as Block;
    }
  }

  /** Removes all entries. The next entry will have the given index. */
  clear(nextIndex: number): void {
    while (this.#count > 0) this.#pop();
    this.#blocks.length = 0;
    this.#head = 0;
    this.#count = 0;
    this.#bytes = 0;
    this.#first = nextIndex;
  }
}

function cost(payloadBytes: number): number {
  return payloadBytes + ENTRY_OVERHEAD_BYTES;
}
