/**
 * The background scrub, which periodically rereads the log's sealed segments at a low rate to
 * detect corruption.
 *
 * It reads through the page cache, so damage on the disk is found only once the affected pages have
 * been evicted.
 */

import { ChainCheck } from "./chain.ts";
import type { Disk } from "./disk.ts";
import { LogCorruptionError, unreadable } from "./errors.ts";
import type { Segment } from "./segment.ts";

/** The size of each read. It is a multiple of 64, so that no header is split. */
const PIECE_BYTES = 256 * 1024;
/** The pause between reads, which limits the scrub to 5 MiB per second. */
const PAUSE_MS = 50;

export interface ScrubOptions {
  /** Pause between two passes. */
  readonly intervalMs: number;
  readonly nodeId: number;
  readonly incarnation: string;
}

export interface ScrubParts {
  readonly disk: Disk;
  /** Returns the complete segments that are not being removed, in ascending order. */
  sealed(): readonly Segment[];
  /** Reports corruption. This is called once, and the scrub then stops. */
  damaged(error: Error): void;
}

interface Reading {
  readonly segment: Segment;
  /** Offset of the next piece. */
  at: number;
}

export class Scrub {
  readonly #options: ScrubOptions;
  readonly #parts: ScrubParts;
  readonly #piece = Buffer.allocUnsafeSlow(PIECE_BYTES);
  #check = new ChainCheck();
  #reading: Reading | null = null;
  /** The last segment that was read. */
  #number = 0;
  /** True while a read is in progress. */
  #busy = false;
  #stopped = false;
  #onIdle: (() => void) | null = null;

  constructor(options: ScrubOptions, parts: ScrubParts) {
    this.#options = options;
    this.#parts = parts;
  }

  start(): void {
    this.#parts.disk.after(this.#options.intervalMs, () => {
      this.#number = 0;
      this.#check = new ChainCheck();
      this.#nextSegment();
    });
  }

  /**
   * Stops reading a segment. `done` runs, possibly synchronously, once the segment is no longer
   * being read.
   */
  release(number: number, done: () => void): void {
    if (this.#reading?.segment.number !== number) return done();
    this.#reading = null;
    // The next segment starts a new chain.
    this.#check = new ChainCheck();
    if (this.#busy) this.#onIdle = done;
    else done();
  }

  /** Stops the scrub. `done` runs once no segment is being read. */
  stop(done: () => void): void {
    this.#stopped = true;
    this.#reading = null;
    if (this.#busy) this.#onIdle = done;
    else done();
  }

  #nextSegment(): void {
    if (this.#stopped) return;
    const segment = this.#parts.sealed().find(({ number }) => number > this.#number);
    if (segment === undefined) return this.start();
    const { number, bytes, file } = segment;
    const { nodeId, incarnation } = this.#options;
    this.#number = number;
    this.#check.begin({ number, bytes, nodeId, incarnation, path: file.path });
    this.#reading = { segment, at: 0 };
    this.#readLater();
  }

  #readLater(): void {
    this.#parts.disk.after(PAUSE_MS, () => this.#read());
  }

  #read(): void {
    if (this.#stopped) return;
    const reading = this.#reading;
    // The segment was released.
    if (reading === null) return this.#nextSegment();
    const { segment, at } = reading;
    const piece = this.#piece.subarray(0, Math.min(PIECE_BYTES, segment.bytes - at));
    this.#busy = true;
    segment.file.read(piece, at, (error, count) => {
      this.#busy = false;
      const onIdle = this.#onIdle;
      this.#onIdle = null;
      onIdle?.();
      if (this.#stopped) return;
      if (this.#reading === reading) this.#take(reading, piece, count, error);
      else this.#nextSegment();
    });
  }

  #take(reading: Reading, piece: Buffer, count: number, error: Error | null): void {
    const { segment, at } = reading;
    const { path } = segment.file;
    try {
      if (error !== null) throw unreadable(error, path, at);
      if (count < piece.length) {
        throw new LogCorruptionError(path, at + count, "the file ends unexpectedly");
      }
      const isEnd = this.#check.take(piece);
      reading.at += count;
      if (!isEnd) return this.#readLater();
      this.#reading = null;
      this.#nextSegment();
    } catch (found) {
      this.#stopped = true;
      this.#reading = null;
      this.#parts.damaged(found instanceof Error ? found : new Error(String(found)));
    }
  }
}
