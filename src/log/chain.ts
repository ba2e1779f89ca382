/**
 * Verifies the CRC chain that links segment and batch headers.
 *
 * recovery.ts applies these rules when a log is opened. ChainCheck reads whole segments
 * incrementally, for the scrub and `balsa log`.
 */

import { checksum } from "../std/crc.ts";
import { LogCorruptionError } from "./errors.ts";
import {
  BATCH_ALIGNMENT,
  BATCH_HEADER_BYTES,
  type BatchHeader,
  batchHeaderFault,
  decodeBatchHeader,
  decodeSegmentHeader,
  headerCrc,
  SEGMENT_HEADER_BYTES,
  type SegmentHeader,
  segmentHeaderFault,
} from "./format.ts";
import { isZero } from "./torn.ts";

export interface ExpectedSegment {
  readonly number: number;
  /** Size of the file. */
  readonly bytes: number;
  readonly nodeId: number;
  /** 32 hex digits. */
  readonly incarnation: string;
}

/** Validates a segment header. @returns a description of the fault, or null if there is none */
export function segmentFault(header: SegmentHeader, expected: ExpectedSegment): string | null {
  const { number, bytes, nodeId, incarnation } = expected;
  if (header.number !== number) return `its header says that it is segment ${header.number}`;
  if (header.bytes !== bytes) {
    return `the file size is ${bytes} bytes, but its header says ${header.bytes}`;
  }
  const ours = header.nodeId === nodeId && header.incarnation === incarnation.slice(0, 16);
  return ours ? null : `it belongs to node ${header.nodeId}, incarnation ${header.incarnation}…`;
}

export interface ExpectedBatch {
  readonly segmentId: number;
  /** The expected sequence number, or null if the previous batch is unknown. */
  readonly sequence: number | null;
  /** CRC of the previous header. */
  readonly previous: number;
  /** Bytes from the batch's start to the end of the file. */
  readonly room: number;
}

/** Validates a batch header. @returns a description of the fault, or null if there is none */
export function batchFault(header: BatchHeader, expected: ExpectedBatch): string | null {
  const { length, sequence, segmentId, previous } = header;
  if (segmentId !== expected.segmentId) return "the batch belongs to another segment";
  if (expected.sequence !== null && sequence !== expected.sequence) {
    return `found batch ${sequence} instead of batch ${expected.sequence}`;
  }
  if (previous !== expected.previous) return "the batch does not follow the one before it";
  const sane =
    length % BATCH_ALIGNMENT === 0 && length > BATCH_HEADER_BYTES && length <= expected.room;
  return sane ? null : `the batch cannot be ${length} bytes long`;
}

export interface CheckedSegment extends ExpectedSegment {
  readonly path: string;
}

export class ChainCheck {
  #segment: CheckedSegment = { number: 0, bytes: 0, nodeId: 0, incarnation: "", path: "" };
  #segmentId = 0;
  /** Offset in the segment of the next byte. */
  #at = 0;
  /** The sequence number of the last batch, or null if it is unknown. */
  #sequence: number | null = null;
  /** The CRC of the last header, or null if it is unknown. */
  #previous: number | null = null;
  /** The current batch, its offset, and how many of its bytes remain to be read. */
  #header: BatchHeader | null = null;
  #headerAt = 0;
  #left = 0;
  #crc = 0;

  /**
   * Starts checking a segment. Its link to the previous segment is verified if their numbers are
   * consecutive.
   */
  begin(segment: CheckedSegment): void {
    const follows = segment.number === this.#segment.number + 1 && this.#segment.number > 0;
    if (!follows) {
      this.#sequence = null;
      this.#previous = null;
    }
    this.#segment = segment;
    this.#at = 0;
    this.#header = null;
    this.#left = 0;
  }

  /**
   * Checks the next piece of the segment. Its length must be a multiple of 64, so that no header is
   * split.
   *
   * @returns true once the end of the written data has been reached
   * @throws LogCorruptionError
   */
  take(piece: Buffer): boolean {
    const start = this.#at;
    let at = 0;
    if (start === 0) {
      this.#takeSegmentHeader(piece);
      at = SEGMENT_HEADER_BYTES;
    }
    while (at < piece.length) {
      this.#at = start + at;
      if (this.#left > 0) {
        at = this.#takeBody(piece, at);
        continue;
      }
      if (at + BATCH_HEADER_BYTES > piece.length || this.#isEnd(piece, at)) return true;
      this.#takeHeader(piece, at);
      at += BATCH_HEADER_BYTES;
    }
    this.#at = start + at;
    if (this.#at < this.#segment.bytes) return false;
    this.#expect(this.#left === 0, this.#headerAt, "the file ends within a batch");
    return true;
  }

  #takeSegmentHeader(piece: Buffer): void {
    this.#expect(piece.length >= SEGMENT_HEADER_BYTES, 0, "the file is too short for a segment");
    this.#expect(segmentHeaderFault(piece, 0) === null, 0, "the segment header is damaged");
    const header = decodeSegmentHeader(piece, 0);
    const fault = segmentFault(header, this.#segment);
    this.#expect(fault === null, 0, fault ?? "");
    const chained = this.#previous === null || this.#previous === header.previous;
    this.#expect(chained, 0, "the end of the segment before it is missing");
    this.#segmentId = header.segmentId;
    this.#previous = headerCrc(piece, 0);
  }

  #isEnd(piece: Buffer, at: number): boolean {
    if (!isZero(piece, at, at + BATCH_HEADER_BYTES)) return false;
    const isEmpty = this.#at === SEGMENT_HEADER_BYTES;
    this.#expect(!isEmpty, this.#at, "the segment's first batch is missing");
    return true;
  }

  #takeHeader(piece: Buffer, at: number): void {
    this.#expect(batchHeaderFault(piece, at) === null, this.#at, "the batch header is damaged");
    const header = decodeBatchHeader(piece, at);
    const fault = batchFault(header, {
      segmentId: this.#segmentId,
      sequence: this.#sequence === null ? null : this.#sequence + 1,
      previous: this.#previous ?? header.previous,
      room: this.#segment.bytes - this.#at,
    });
    this.#expect(fault === null, this.#at, fault ?? "");
    this.#header = header;
    this.#headerAt = this.#at;
    this.#left = header.length - BATCH_HEADER_BYTES;
    this.#crc = 0;
    this.#sequence = header.sequence;
    this.#previous = headerCrc(piece, at);
  }

  #takeBody(piece: Buffer, at: number): number {
    const end = Math.min(piece.length, at + this.#left);
    this.#crc = checksum(piece, at, end, this.#crc);
    this.#left -= end - at;
    const isIntact = this.#left > 0 || this.#crc === this.#header?.bodyCrc;
    this.#expect(isIntact, this.#headerAt, "the batch's bytes do not match its checksum");
    return end;
  }

  #expect(condition: boolean, offset: number, reason: string): void {
    if (!condition) throw new LogCorruptionError(this.#segment.path, offset, reason);
  }
}
