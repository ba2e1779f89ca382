/**
 * Reads and checks all segments when a log is opened.
 *
 * Recovery finds the position of each entry, and distinguishes a torn last write from corruption
 * (torn.ts). It never writes.
 */

import { join } from "node:path";
import type { EntryId, HardState } from "../raft/entry.ts";
import { NO_NODE } from "../raft/entry.ts";
import { checksum } from "../std/crc.ts";
import { upgradeAdvice } from "../std/upgrade-advice.ts";
import { batchFault, segmentFault } from "./chain.ts";
import type { Disk, DiskFile } from "./disk.ts";
import { EntryIndex } from "./entry-index.ts";
import { LogCorruptionError, LogOpenError, unreadable } from "./errors.ts";
import {
  BATCH_ALIGNMENT,
  BATCH_HEADER_BYTES,
  type BatchHeader,
  batchHeaderFault,
  decodeBatchHeader,
  decodeSegmentHeader,
  type HeaderFault,
  headerCrc,
  isPayloadIntact,
  RecordType,
  type RecordView,
  readRecord,
  readVote,
  SEGMENT_HEADER_BYTES,
  type SegmentHeader,
  segmentHeaderFault,
} from "./format.ts";
import { type Segment, segmentName, segmentNumber } from "./segment.ts";
import { hasZeroSector, isZero, lastNonZero } from "./torn.ts";

/**
 * The remains of a torn write, in bytes [from .. to) of a segment, which must be overwritten with
 * zeros.
 */
export interface Cut {
  readonly segment: Segment;
  readonly from: number;
  readonly to: number;
}

export interface Recovered {
  readonly index: EntryIndex;
  readonly hardState: HardState;
  /** The segments in use, in ascending order. */
  readonly segments: readonly Segment[];
  /** The segments that will be unused once the torn writes have been zeroed. */
  readonly spares: readonly Segment[];
  /** Offset of the next batch in the last segment. */
  readonly position: number;
  readonly sequence: number;
  readonly previous: number;
  readonly cuts: readonly Cut[];
}

/** The node that the segments must belong to. */
export interface LogOwner {
  readonly nodeId: number;
  readonly incarnation: string;
}

/**
 * Recovers a log. `owner` is null if it has no identity.
 * @throws LogCorruptionError, LogOpenError, or a disk error
 */
export function recover(disk: Disk, directory: string, owner: LogOwner | null): Recovered {
  const numbers = disk
    .listNow(directory)
    .flatMap((name) => segmentNumber(name) ?? [])
    .sort((left, right) => left - right);
  return new Recovery(disk, directory, owner).run(numbers);
}

/** The end of the valid batches in a segment. `torn` is true if an incomplete batch follows. */
interface SegmentEnd {
  readonly at: number;
  readonly torn: boolean;
}

/**
 * A segment is read in this many pieces. A buffer for all of it would stay allocated until the next
 * full garbage collection, which an idle node never runs.
 */
const PIECES = 32;

class Recovery {
  readonly #disk: Disk;
  readonly #directory: string;
  readonly #owner: LogOwner | null;
  readonly #index = new EntryIndex({ index: 0, term: 0 });
  #base: EntryId = { index: 0, term: 0 };
  #hardState: HardState = { currentTerm: 0, votedFor: NO_NODE, commitIndex: 0 };
  /** Sequence and header CRC of the last batch. */
  #sequence = 0;
  #previous = 0;
  /** The segment that was read last, and the range of it that is in the buffer. */
  #path = "";
  #from = 0;
  #to = 0;
  #buffer: Buffer = Buffer.alloc(0);

  constructor(disk: Disk, directory: string, owner: LogOwner | null) {
    this.#disk = disk;
    this.#directory = directory;
    this.#owner = owner;
  }

  run(numbers: readonly number[]): Recovered {
    const all = this.#open(numbers);
    const usedCount = all.findLastIndex(({ file }) => !isUnused(file)) + 1;
    const used = all.slice(0, usedCount);
    const spares = all.slice(usedCount);
    const cuts: Cut[] = [];
    let position = 0;
    for (const [at, segment] of used.entries()) {
      const before = { at: position, previous: this.#previous };
      const end = this.#readBatches(segment, at === 0);
      position = end.at;
      if (at < used.length - 1) {
        if (end.torn) this.#corrupt(end.at, "a batch is damaged and a later segment exists");
        continue;
      }
      cuts.push(...this.#cutsAfter(segment, end, spares));
      if (end.torn && end.at === SEGMENT_HEADER_BYTES) {
        // Its first batch is torn, so the segment counts as unused, and its header is not part of
        // the chain.
        used.pop();
        spares.unshift(segment);
        position = before.at;
        this.#previous = before.previous;
        cuts.push(...this.#leftovers(used.at(-1), position));
      }
    }
    if (usedCount === 0) {
      for (const spare of spares) cuts.push(...this.#cutsOfUnused(spare, cuts));
    }
    this.#finish(used);
    return {
      index: this.#index,
      hardState: {
        ...this.#hardState,
        commitIndex: Math.min(this.#hardState.commitIndex, this.#index.last),
      },
      segments: used,
      spares,
      position,
      sequence: this.#sequence,
      previous: this.#previous,
      cuts,
    };
  }

  #open(numbers: readonly number[]): Segment[] {
    return numbers.map((number, at) => {
      const path = join(this.#directory, segmentName(number));
      const before = numbers[at - 1];
      if (before !== undefined && number !== before + 1) {
        throw new LogCorruptionError(path, 0, `the segment before it, ${before + 1}, is missing`);
      }
      const file = this.#disk.openNow(path);
      return { number, file, bytes: file.size(), segmentId: 0 };
    });
  }

  /** Returns bytes [from .. to) of a segment, which are valid until the next call. */
  #read({ file, bytes }: Segment, from: number, to: number): Buffer {
    if (file.path !== this.#path || from < this.#from || to > this.#to) {
      const length = Math.min(bytes - from, Math.max(to - from, Math.ceil(bytes / PIECES)));
      if (this.#buffer.length < length) this.#buffer = Buffer.alloc(length);
      [this.#path, this.#from, this.#to] = [file.path, from, from + length];
      let count: number;
      try {
        count = file.readNow(this.#buffer.subarray(0, length), from);
      } catch (error) {
        throw unreadable(error, file.path, from);
      }
      if (count !== length) this.#corrupt(from + count, "the file ends unexpectedly");
    }
    return this.#buffer.subarray(from - this.#from, to - this.#from);
  }

  /**
   * Returns the offset just after the segment's last nonzero byte, or `from` if it has only zeros
   * from there on.
   */
  #lastNonZero(segment: Segment, from: number): number {
    const step = Math.ceil(segment.bytes / PIECES);
    let last = from;
    for (let at = from; at < segment.bytes; at += step) {
      const piece = this.#read(segment, at, Math.min(segment.bytes, at + step));
      const end = lastNonZero(piece, 0, piece.length);
      if (end > 0) last = at + end;
    }
    return last;
  }

  #corrupt(offset: number, reason: string): never {
    throw new LogCorruptionError(this.#path, offset, reason);
  }

  #check(condition: boolean, offset: number, reason: string): asserts condition {
    if (!condition) this.#corrupt(offset, reason);
  }

  /** Intact data in an unknown format is not corrupt, so the log must not be set aside. */
  #needsUpgrade(what: string): never {
    throw new LogOpenError("UNKNOWN_VERSION", `cannot open ${this.#path}: ${upgradeAdvice(what)}`);
  }

  #checkHeader(fault: HeaderFault, offset: number, what: string): void {
    if (fault === "version") this.#needsUpgrade(`an unknown version of the ${what}`);
    this.#check(fault === null, offset, `the ${what} is damaged`);
  }

  #readBatches(segment: Segment, isFirst: boolean): SegmentEnd {
    const size = segment.bytes;
    const head = this.#read(segment, 0, Math.min(size, SEGMENT_HEADER_BYTES));
    this.#check(size >= SEGMENT_HEADER_BYTES, 0, "the file is too short for a segment");
    this.#check(!isZero(head, 0, SEGMENT_HEADER_BYTES), 0, "the segment header is missing");
    this.#checkHeader(segmentHeaderFault(head, 0), 0, "segment header");
    this.#checkOwner(segment, decodeSegmentHeader(head, 0), isFirst);
    this.#previous = headerCrc(head, 0);
    let at = SEGMENT_HEADER_BYTES;
    while (at + BATCH_HEADER_BYTES <= size) {
      const start = this.#read(segment, at, at + BATCH_HEADER_BYTES);
      if (isZero(start, 0, BATCH_HEADER_BYTES)) break;
      this.#checkHeader(batchHeaderFault(start, 0), at, "batch header");
      const header = decodeBatchHeader(start, 0);
      this.#checkBatch(segment, at, header);
      const end = at + header.length;
      const batch = this.#read(segment, at, end);
      if (header.bodyCrc !== checksum(batch, BATCH_HEADER_BYTES, batch.length)) {
        this.#checkIsTorn(segment, at, header, batch);
        return { at, torn: true };
      }
      this.#loadBatch(segment, at, header, batch);
      this.#sequence = header.sequence;
      this.#previous = headerCrc(batch, 0);
      at = end;
    }
    this.#check(at > SEGMENT_HEADER_BYTES, at, "the segment's first batch is missing");
    return { at, torn: false };
  }

  #checkOwner(segment: Segment, header: SegmentHeader, isFirst: boolean): void {
    const owner = this.#owner;
    if (owner === null) this.#corrupt(0, "the log exists, but its node identity is missing");
    const fault = segmentFault(header, { ...owner, number: segment.number, bytes: segment.bytes });
    if (fault !== null) this.#corrupt(0, fault);
    const chained = isFirst
      ? header.number > 1 || (header.previous === 0 && header.nextIndex === 1)
      : header.previous === this.#previous && header.nextIndex === this.#index.last + 1;
    this.#check(chained, 0, "the end of the segment before it is missing");
    segment.segmentId = header.segmentId;
    // Earlier entries may have been dropped, which #finish verifies against the base.
    if (isFirst) this.#index.restart({ index: header.nextIndex - 1, term: 0 });
  }

  #checkBatch(segment: Segment, at: number, header: BatchHeader): void {
    // After a compaction the oldest segment may begin with any sequence.
    const sequence = this.#sequence === 0 && segment.number > 1 ? null : this.#sequence + 1;
    const { segmentId } = segment;
    const expected = { segmentId, sequence, previous: this.#previous, room: segment.bytes - at };
    const fault = batchFault(header, expected);
    if (fault !== null) this.#corrupt(at, fault);
  }

  /**
   * Verifies that a batch with an intact header and a damaged body is the result of a torn write.
   */
  #checkIsTorn(segment: Segment, at: number, header: BatchHeader, batch: Buffer): void {
    const torn = hasZeroSector(batch, 0, batch.length, at);
    this.#check(torn, at, "the batch's bytes do not match its checksum");
    this.#checkNoLater(segment, at + batch.length, header.segmentId, header.sequence);
  }

  /**
   * Checks that no batch after `from` has a higher `sequence`, which would prove that the bytes at
   * `from` were durable.
   */
  #checkNoLater(segment: Segment, from: number, segmentId: number | null, sequence: number): void {
    const to = this.#lastNonZero(segment, from);
    for (
      let at = from;
      at < to && at + BATCH_HEADER_BYTES <= segment.bytes;
      at += BATCH_ALIGNMENT
    ) {
      const bytes = this.#read(segment, at, at + BATCH_HEADER_BYTES);
      if (batchHeaderFault(bytes, 0) !== null) continue;
      const later = decodeBatchHeader(bytes, 0);
      const ours = segmentId === null || later.segmentId === segmentId;
      const proof = `batch ${later.sequence} at byte ${at} is intact, so these bytes were durable`;
      this.#check(!(ours && later.sequence > sequence), from, proof);
    }
  }

  /** Finds the ranges to zero after the end of the last used segment and in the unused segments. */
  #cutsAfter(segment: Segment, end: SegmentEnd, spares: readonly Segment[]): Cut[] {
    const from = end.torn && end.at === SEGMENT_HEADER_BYTES ? 0 : end.at;
    const to = this.#lastNonZero(segment, end.at);
    if (!end.torn && to > end.at) {
      this.#checkNoLater(segment, end.at, segment.segmentId, this.#sequence + 1);
    }
    const cuts: Cut[] = to > end.at ? [{ segment, from, to }] : [];
    for (const spare of spares) cuts.push(...this.#cutsOfUnused(spare, cuts));
    return cuts;
  }

  /**
   * Finds the ranges to zero in a headerless segment, which either is empty or contains the remains
   * of a torn first batch.
   */
  #cutsOfUnused(spare: Segment, before: readonly Cut[]): Cut[] {
    const to = this.#lastNonZero(spare, 0);
    if (to === 0) return [];
    const torn = before[0];
    if (torn !== undefined) {
      const reason = "a batch is damaged and something was written to a later segment";
      throw new LogCorruptionError(torn.segment.file.path, torn.from, reason);
    }
    this.#checkNoLater(spare, SEGMENT_HEADER_BYTES, null, this.#sequence + 1);
    return [{ segment: spare, from: 0, to }];
  }

  /**
   * Finds stray bytes to zero after the end of a segment that has become the last segment again.
   */
  #leftovers(segment: Segment | undefined, end: number): Cut[] {
    if (segment === undefined) return [];
    const to = this.#lastNonZero(segment, end);
    return to > end ? [{ segment, from: end, to }] : [];
  }

  #loadBatch(segment: Segment, batchAt: number, header: BatchHeader, batch: Buffer): void {
    let inBatch = BATCH_HEADER_BYTES;
    for (let count = 0; count < header.records; count += 1) {
      const at = batchAt + inBatch;
      const record = readRecord(batch, inBatch, batch.length);
      if (record === null) this.#corrupt(at, "the record's header is damaged");
      this.#check(isPayloadIntact(batch, inBatch, record), at, "the record's payload is damaged");
      this.#loadRecord(segment, at, record, batch);
      inBatch = record.end;
    }
    const last = this.#index.last;
    if (header.lastIndex !== last)
      this.#corrupt(batchAt, `the log should end at ${header.lastIndex} here, but ends at ${last}`);
  }

  #loadRecord(segment: Segment, at: number, record: RecordView, batch: Buffer): void {
    const { type, index, term } = record;
    if (type === RecordType.HardState) {
      this.#check(record.payloadBytes === 8, at, "the hard state has the wrong length");
      const votedFor = readVote(batch, record);
      this.#check(term >= this.#hardState.currentTerm, at, "the term goes backwards");
      this.#hardState = { currentTerm: term, votedFor, commitIndex: index };
    } else if (type === RecordType.Base) {
      this.#rebase(at, { index, term });
    } else if (type === RecordType.Restart) {
      this.#check(index >= this.#base.index, at, "the base goes backwards");
      this.#base = { index, term };
      this.#index.restart(this.#base);
    } else {
      if (type !== RecordType.Entry) this.#needsUpgrade(`record type ${type}`);
      if (record.kind === undefined) this.#needsUpgrade(`entry ${index} has an unknown kind`);
      this.#putEntry(at, record);
      this.#index.place(index, segment.number, at);
    }
  }

  #putEntry(at: number, record: RecordView): void {
    const index = this.#index;
    if (record.index <= this.#base.index)
      this.#corrupt(at, `entry ${record.index} had been dropped`);
    if (record.index <= index.base.index) index.restart({ index: record.index - 1, term: 0 });
    if (record.index > index.last + 1)
      this.#corrupt(at, `entry ${record.index} follows entry ${index.last}`);
    index.put(record.index, record.term, record.payloadBytes);
  }

  #rebase(at: number, base: EntryId): void {
    this.#check(base.index >= this.#base.index, at, "the base goes backwards");
    this.#base = base;
    if (base.index > this.#index.last) this.#index.restart(base);
  }

  #finish(used: readonly Segment[]): void {
    const index = this.#index;
    const oldest = used[0];
    if (oldest === undefined) return;
    const missing = `entries before ${index.base.index + 1} are missing`;
    const whole = index.base.index <= this.#base.index;
    if (!whole) throw new LogCorruptionError(oldest.file.path, 0, missing);
    if (oldest.number > 1 && this.#base.index === 0) {
      throw new LogCorruptionError(oldest.file.path, 0, "the segments before it are missing");
    }
    index.rebase(this.#base);
  }
}

function isUnused(file: DiskFile): boolean {
  const head = Buffer.alloc(SEGMENT_HEADER_BYTES);
  try {
    return isZero(head, 0, file.readNow(head, 0));
  } catch (error) {
    throw unreadable(error, file.path, 0);
  }
}
