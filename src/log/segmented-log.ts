/**
 * The log of a running node. It reads recent entries from memory and older entries from their
 * segments.
 *
 * After a damaged entry or a failed write, the log fails and leaves a marker so that the next
 * startup does not trust it. It also fails if one of its files is no longer on disk, because writes
 * to a deleted file succeed but store nothing.
 */

import { dirname, join } from "node:path";
import type { Identity, Log } from "../ports/log.ts";
import type { Entry, EntryId, HardState } from "../raft/entry.ts";
import { invariant } from "../std/invariant.ts";
import type { Batch } from "./batch.ts";
import { BatchWriter, type WriterOptions } from "./batch-writer.ts";
import type { Disk, DiskFile } from "./disk.ts";
import type { EntryIndex } from "./entry-index.ts";
import {
  classifyFailure,
  isOutOfSpace,
  LogCopiedError,
  LogCorruptionError,
  LogMissingError,
  LogUntrustedError,
  unreadable,
} from "./errors.ts";
import {
  isPayloadIntact,
  RECORD_HEADER_BYTES,
  RecordType,
  readRecord,
  recordBytes,
} from "./format.ts";
import type { IdentityStore } from "./identity-store.ts";
import { writeMarker } from "./marker.ts";
import { RecentEntries } from "./recent-entries.ts";
import { Scrub } from "./scrub.ts";
import { brokenSegment, type Segment } from "./segment.ts";
import { applyMask, maskOf } from "./torn.ts";

/** Maximum bytes in a single read of consecutive entries. */
const READ_SPAN_BYTES_MAX = 1024 * 1024;
/** The delay between attempts to sync the directory while too many files are open. */
const SYNC_RETRY_MS = 1_000;
/** Changes to a directory within this time may get the same timestamp. */
const DIRECTORY_TIMESTAMP_MS = 1_100;

export interface OpenedState {
  readonly identity: Identity;
  readonly identities: IdentityStore;
  readonly hardState: HardState;
  readonly index: EntryIndex;
  readonly segments: readonly Segment[];
  readonly spare: Segment | null;
  readonly position: number;
  readonly sequence: number;
  readonly previous: number;
}

export interface SegmentedLogOptions extends WriterOptions {
  readonly cacheBytes: number;
  /** The pause between scrubs, or 0 to disable them. */
  readonly scrubIntervalMs: number;
}

export class SegmentedLog implements Log {
  readonly hardState: HardState;
  onFailure: (error: Error) => void = (error) => {
    throw error;
  };
  onSpace: (isFull: boolean) => void = () => {};
  missingFile: string | null = null;
  readonly #directory: string;
  readonly #disk: Disk;
  readonly #index: EntryIndex;
  readonly #recent: RecentEntries;
  readonly #writer: BatchWriter;
  readonly #identities: IdentityStore;
  readonly #segments = new Map<number, Segment>();
  #identity: Identity;
  #failed = false;
  #closing: (() => void) | null = null;
  #writerIsClosed = false;
  #isDropping = false;
  #isMarking = false;
  #isFull = false;
  /** A lower bound for the indexes in the current segment. */
  #currentFrom = 1;
  /** The directory's version when all files were last checked. */
  #directoryVersion: string | null = null;
  #versionSinceMs = 0;
  /** Whether the files were checked so long after that version that any later change shows. */
  #isVersionReliable = false;
  readonly #scrub: Scrub | null;

  constructor(
    options: SegmentedLogOptions,
    state: OpenedState,
    parts: { readonly disk: Disk; readonly random: () => number },
  ) {
    this.#directory = options.directory;
    this.#disk = parts.disk;
    this.#identity = state.identity;
    this.#identities = state.identities;
    this.hardState = state.hardState;
    this.#index = state.index;
    this.#recent = new RecentEntries(options.cacheBytes, state.index.last + 1);
    for (const segment of state.segments) this.#segments.set(segment.number, segment);
    this.#writer = new BatchWriter(
      options,
      {
        ...state,
        active: state.segments.at(-1) ?? null,
        lastIndex: state.index.last,
        base: state.index.base,
      },
      {
        disk: parts.disk,
        random: parts.random,
        events: {
          begun: (segment) => {
            this.#segments.set(segment.number, segment);
            this.#currentFrom = Number.POSITIVE_INFINITY;
          },
          confirm: (segment) => this.#confirm(segment),
          durable: (batch, segment, at) => this.#durable(batch, segment, at),
          full: (isFull) => {
            this.#isFull = isFull;
            this.#disk.defer(() => this.onSpace(isFull));
          },
          failed: (error) => this.#fail(error),
        },
      },
    );
    const { scrubIntervalMs: intervalMs, nodeId, incarnation } = options;
    this.#scrub =
      intervalMs === 0
        ? null
        : new Scrub(
            { intervalMs, nodeId, incarnation },
            {
              disk: parts.disk,
              sealed: () => [...this.#segments.values()].slice(0, -1),
              damaged: (error) => this.#writer.fail(error),
            },
          );
  }

  /** Prepares the next segment in the background. */
  start(): void {
    this.#writer.start();
    this.#scrub?.start();
  }

  get isFull(): boolean {
    return this.#isFull;
  }

  get writes(): number {
    return this.#writer.durableSequence;
  }

  get identity(): Identity {
    return this.#identity;
  }

  firstIndex(): number {
    return this.#index.base.index + 1;
  }

  lastIndex(): number {
    return this.#index.last;
  }

  term(index: number): number {
    return this.#index.term(index);
  }

  entries(from: number, to: number, maxBytes: number): readonly Entry[] {
    invariant(from >= this.firstIndex(), `entry ${from} was dropped`);
    invariant(to <= this.lastIndex() + 1, `entries up to ${to} are beyond the log's end`);
    const end = this.#fitting(from, to, maxBytes);
    const found: Entry[] = [];
    const onDiskTo = Math.min(end, this.#recent.first);
    let index = from;
    try {
      while (index < onDiskTo) index = this.#readSpan(index, onDiskTo, found);
    } catch (error) {
      if (error instanceof LogUntrustedError) this.#writer.fail(error);
      throw error;
    }
    if (index < end) this.#recent.read(index, end, found);
    return found;
  }

  append(hardState: HardState | null, entries: readonly Entry[], done: () => void): void {
    invariant(this.#closing === null, "append to a closed log");
    if (this.#failed) return;
    if (hardState !== null) this.#writer.addHardState(hardState);
    for (const entry of entries) {
      this.#index.put(entry.index, entry.term, entry.payload.length);
      this.#writer.addEntry(entry, this.#recent);
    }
    this.#writer.flush(done);
  }

  /**
   * Drops the entries up to `index`. Segments that hold no later entries are deleted in the
   * background.
   */
  compactTo(index: number, done: () => void): void {
    invariant(this.#closing === null, "compaction of a closed log");
    invariant(index >= this.#index.base.index, `entries up to ${index} were dropped before`);
    invariant(index <= this.#index.last, `entry ${index} is beyond the log's end`);
    invariant(index < this.#writer.pinnedFrom, `entry ${index} is not durable yet`);
    if (this.#failed) return;
    const base = { index, term: this.#index.term(index) };
    this.#index.rebase(base);
    this.#writer.addBase(base);
    this.#writer.flush(() => {
      this.#dropSegments();
      done();
    });
  }

  restart(base: EntryId, done: () => void): void {
    invariant(this.#closing === null, "restart of a closed log");
    invariant(base.index >= this.#index.base.index, "the log's base must not go backwards");
    if (this.#failed) return;
    this.#index.restart(base);
    this.#recent.clear(base.index + 1);
    this.#writer.addRestart(base);
    this.#writer.flush(() => {
      this.#dropSegments();
      done();
    });
  }

  rotate(done: () => void): void {
    invariant(this.#closing === null, "rotation of a closed log");
    if (this.#failed) return;
    this.#removeBroken();
    if (this.#currentFrom > this.#index.base.index) return this.#disk.defer(done);
    this.#writer.endSegment();
    this.compactTo(this.#index.base.index, done);
  }

  #removeBroken(): void {
    const oldest = this.#segments.keys().next().value ?? 0;
    try {
      for (const name of this.#disk.listNow(this.#directory))
        if ((brokenSegment(name) ?? oldest) < oldest)
          this.#disk.removeNow(join(this.#directory, name));
    } catch {
      // The log does not depend on these files, and the next rotation tries again.
    }
  }

  tailFrom(entries: number, bytes: number): number {
    return this.#index.tailFrom(entries, bytes);
  }

  /** Stores a new identity. The `identity` property changes only once it is durable. */
  setIdentity(identity: Identity, done: () => void): void {
    invariant(this.#closing === null, "a change of identity in a closed log");
    const { nodeId, incarnation } = this.#identity;
    const same = identity.nodeId === nodeId && identity.incarnation === incarnation;
    invariant(same, "node id and incarnation of a directory never change");
    if (this.#failed) return;
    this.#identities.set(identity, (error) => {
      if (this.#failed) return;
      if (error !== null) {
        this.#writer.fail(error);
        return;
      }
      if (!this.checkFiles()) return;
      this.#identity = identity;
      done();
      this.#finishClosing();
    });
  }

  distrust(message: string): void {
    if (!this.#failed) this.#writer.fail(new LogCopiedError(message));
  }

  checkFiles(): boolean {
    if (this.#failed) return false;
    const version = this.#disk.directoryVersionNow(this.#directory);
    const nowMs = this.#disk.wallMs();
    if (version !== this.#directoryVersion) this.#versionSinceMs = nowMs;
    this.#directoryVersion = version;
    this.#isVersionReliable = nowMs - this.#versionSinceMs > DIRECTORY_TIMESTAMP_MS;
    const missing = this.#findMissing();
    if (missing !== null) this.#writer.fail(missing);
    return missing === null;
  }

  /**
   * Checks that a written segment is still on disk. To keep syncs cheap, the other files are
   * checked only if the directory has changed. The segment's own path is skipped too if the
   * directory vouches for it, because since Linux 6.13 a stat makes the next write slower.
   */
  #confirm({ file }: Segment): boolean {
    const version = this.#disk.directoryVersionNow(this.#directory);
    if (version === null || version !== this.#directoryVersion) return this.checkFiles();
    return (
      (this.#isVersionReliable ? file.isIntactNow() : file.isInPlaceNow()) || this.checkFiles()
    );
  }

  #findMissing(): LogMissingError | null {
    const segments = [...this.#segments.values(), this.#writer.spare];
    const files = [
      ...segments.flatMap((segment) => segment?.file ?? []),
      ...this.#identities.files,
    ];
    const missing = files.find((file) => !file.isInPlaceNow());
    return missing === undefined ? null : new LogMissingError(missing.path);
  }

  /** Closes the log, after making all appends durable unless the log has failed. */
  close(done: () => void): void {
    invariant(this.#closing === null, "the log was closed twice");
    this.#closing = done;
    this.#writer.close(() => {
      this.#writerIsClosed = true;
      this.#finishClosing();
    });
  }

  /**
   * Deletes unneeded segments, oldest first. Each deletion is synced, so that a power cut cannot
   * leave a gap.
   */
  #dropSegments(): void {
    if (this.#isDropping || this.#failed || this.#closing !== null) return;
    const oldest = this.#segments.values().next().value;
    if (oldest === undefined || oldest.number >= this.#oldestNeeded()) return;
    this.#isDropping = true;
    this.#segments.delete(oldest.number);
    const then = (next: () => void) => (error: Error | null) => {
      if (error === null) {
        next();
        return;
      }
      this.#isDropping = false;
      this.#writer.fail(error);
      this.#finishClosing();
    };
    const next = (): void => {
      this.#isDropping = false;
      this.#dropSegments();
      this.#finishClosing();
    };
    const { path } = oldest.file;
    const sync = (): void =>
      this.#disk.syncDirectory(dirname(path), (error) => {
        // Syncing needs a free file descriptor.
        if (isOutOfSpace(error)) this.#disk.after(SYNC_RETRY_MS, sync);
        else then(next)(error);
      });
    const remove = (): void => oldest.file.close(then(() => this.#disk.remove(path, then(sync))));
    if (this.#scrub === null) remove();
    else this.#scrub.release(oldest.number, remove);
  }

  /**
   * Returns the oldest segment that is still needed. Earlier segments contain only dropped entries.
   */
  #oldestNeeded(): number {
    const { base, last } = this.#index;
    if (base.index === last) return this.#writer.segmentNumber;
    // Stored entries are still needed until the pending entries that replace them are durable.
    return base.index + 1 < this.#writer.pinnedFrom ? this.#index.segment(base.index + 1) : 0;
  }

  #finishClosing(): void {
    const done = this.#closing;
    if (done === null || !this.#writerIsClosed) return;
    if (this.#isMarking || this.#isDropping || (!this.#identities.isIdle && !this.#failed)) return;
    this.#writerIsClosed = false;
    const files = [...this.#segments.values()].map(({ file }) => file);
    const spare = this.#writer.takeSpare();
    if (spare !== null) files.push(spare.file);
    const close = (): void => closeAll([...files, ...this.#identities.files], done);
    if (this.#scrub === null) close();
    else this.#scrub.stop(close);
  }

  #durable(batch: Batch, segment: Segment, at: number): void {
    const { entryIndexes, entryOffsets } = batch;
    this.#currentFrom = Math.min(this.#currentFrom, batch.firstIndex);
    for (let i = 0; i < entryIndexes.length; i += 1) {
      const offset = at + (entryOffsets[i] as number);
      this.#index.place(entryIndexes[i] as number, segment.number, offset);
    }
    this.#recent.evict(this.#writer.pinnedFrom);
  }

  /** Reports the failure immediately, and writes the marker in the background. */
  #fail(reason: Error): void {
    this.#failed = true;
    // Missing files cause other errors too, and a marker must not be written into a directory that
    // has replaced this one.
    const error = this.#findMissing() ?? classifyFailure(reason, this.#directory);
    if (error instanceof LogMissingError) this.missingFile = error.file;
    this.#disk.defer(() => this.onFailure(error));
    if (!(error instanceof LogUntrustedError)) return;
    this.#isMarking = true;
    writeMarker(this.#disk, this.#directory, error, () => {
      this.#isMarking = false;
      this.#finishClosing();
    });
  }

  /**
   * Returns the end of the range of entries that fit in maxBytes. The first entry is always
   * included.
   */
  #fitting(from: number, to: number, maxBytes: number): number {
    let bytes = 0;
    for (let index = from; index < to; index += 1) {
      bytes += this.#index.payloadBytes(index);
      if (bytes > maxBytes && index > from) return index;
    }
    return to;
  }

  /**
   * Reads consecutive entries from one segment.
   * @returns the index that follows the last entry read
   */
  #readSpan(from: number, to: number, found: Entry[]): number {
    const number = this.#index.segment(from);
    const start = this.#index.offset(from);
    let end = start;
    let next = from;
    while (next < to && this.#index.segment(next) === number) {
      const after = this.#index.offset(next) + recordBytes(this.#index.payloadBytes(next));
      if (next > from && after - start > READ_SPAN_BYTES_MAX) break;
      end = after;
      next += 1;
    }
    const segment = this.#segments.get(number);
    invariant(segment !== undefined, `segment ${number} is not open`);
    const bytes = Buffer.allocUnsafeSlow(end - start);
    let count: number;
    try {
      count = segment.file.readNow(bytes, start);
    } catch (error) {
      throw unreadable(error, segment.file.path, start);
    }
    if (count !== bytes.length)
      throw corrupt(segment.file, start + count, "the file ends unexpectedly");
    for (let index = from; index < next; index += 1) {
      const at = this.#index.offset(index);
      found.push(this.#decode(segment, bytes, at - start, at, index));
    }
    return next;
  }

  #decode(segment: Segment, bytes: Buffer, at: number, fileAt: number, index: number): Entry {
    const { file, segmentId } = segment;
    const record = readRecord(bytes, at, bytes.length);
    if (record === null) throw corrupt(file, fileAt, "the record's header is damaged");
    const term = this.#index.term(index);
    const { kind, payloadAt, payloadBytes } = record;
    const expected =
      record.type === RecordType.Entry && record.index === index && record.term === term;
    if (!expected || kind === undefined) {
      throw corrupt(file, fileAt, `entry ${index} of term ${term} is missing`);
    }
    if (!isPayloadIntact(bytes, at, record)) {
      throw corrupt(file, fileAt + RECORD_HEADER_BYTES, "the record's payload is damaged");
    }
    const payload = new Uint8Array(bytes.buffer, bytes.byteOffset + payloadAt, payloadBytes);
    if (record.mask !== 0) applyMask(payload, maskOf(segmentId, record.mask));
    return { index, term, kind, payload };
  }
}

function corrupt(file: DiskFile, offset: number, reason: string): LogCorruptionError {
  return new LogCorruptionError(file.path, offset, reason);
}

/**
 * Closes the files, ignoring errors because everything that must be durable has already been
 * synced.
 */
function closeAll(files: readonly DiskFile[], done: () => void): void {
  let open = files.length;
  for (const file of files) {
    file.close(() => {
      open -= 1;
      if (open === 0) done();
    });
  }
}
