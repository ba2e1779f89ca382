/**
 * The format of a log segment. Numbers are little-endian, 64-bit numbers are safe integers, and
 * CRCs are CRC-32 (IEEE).
 *
 * A segment is a fixed-size file. It is filled with zeros before it is renamed into place, and each
 * byte is written once:
 *
 *   | segment header 64 | batch | batch | … | zeros to the end |
 *
 * Segment header, written together with the first batch:
 *
 *    0  8  "BALSALOG"
 *    8  2  version, 1   (magic, version and CRC have the same place in all versions)
 *   10  2  zero
 *   12  4  number of the segment, from 1, as in the file's name
 *   16  8  segment id, random: distinguishes its batches from those of any other segment
 *   24  8  node id
 *   32  8  first 8 bytes of the node's incarnation
 *   40  8  index of the next entry when the segment was started
 *   48  4  size of the file in bytes
 *   52  4  CRC of the last batch header before this segment; 0 in segment 1
 *   56  4  zero
 *   60  4  CRC of bytes 0..60
 *
 * A batch is written and synced as a unit. It is aligned to 64 bytes, so that its header never
 * spans two sectors:
 *
 *   | batch header 64 | record | record | … | 0xA5 up to a multiple of 64 |
 *
 *    0  4  "BTCH"
 *    4  2  version, 1
 *    6  2  zero
 *    8  8  segment id
 *   16  8  batch sequence, from 1, without gaps, through all segments
 *   24  8  durable sequence: the last durable batch when this one was written
 *   32  8  index of the last entry of the log after this batch
 *   40  4  length of the batch in bytes, with header and padding
 *   44  4  number of records
 *   48  4  CRC of the previous header (of a batch, or of the segment before its first batch): a
 *          chain
 *   52  4  CRC of the rest of the batch
 *   56  4  zero
 *   60  4  CRC of bytes 0..60
 *
 * The header comes first so that the length of a torn batch is known (see torn.ts).
 *
 * Record, aligned to 8 bytes:
 *
 *    0  4  length of the payload
 *    4  1  type: 1 Entry, 2 HardState, 3 Base, 4 Restart
 *    5  1  Entry: 1 command, 2 noop, 3 configuration; else 0
 *    6  1  mask: 0, or number of the mask with which the payload is XORed (see torn.ts)
 *    7  1  0xB5
 *    8  8  index   Entry: its index. HardState: commitIndex. Base, Restart: the last dropped one
 *   16  8  term    Entry: its term. HardState: currentTerm. Base, Restart: that of the index
 *   24  4  CRC of the payload as stored
 *   28  4  CRC of bytes 0..28, so that the header can be checked without the payload
 *   32  n  payload. HardState: votedFor, 8 bytes. Base, Restart: none.
 *       …  0xA5 up to a multiple of 8
 *
 * An Entry replaces all entries from its index onward, but durable bytes are never overwritten. A
 * Base drops the entries up to its index (compaction). A Restart drops all entries, and the next
 * entry follows its index (snapshot installation). The first batch of a segment begins with copies
 * of the latest HardState and Base, so that older segments can be deleted.
 */

import type { EntryId, EntryKind, HardState } from "../raft/entry.ts";
import { checksum } from "../std/crc.ts";
import { KIND_CODES, KINDS_BY_CODE } from "../std/entry-kind-codes.ts";
import { applyMask } from "./torn.ts";

export const FORMAT_VERSION = 1;
export const SEGMENT_HEADER_BYTES = 64;
export const BATCH_HEADER_BYTES = 64;
export const RECORD_HEADER_BYTES = 32;
export const HARD_STATE_BYTES = RECORD_HEADER_BYTES + 8;
export const BATCH_ALIGNMENT = 64;
export const PADDING = 0xa5;

const SEGMENT_MAGIC = Buffer.from("BALSALOG", "latin1");
/** "BTCH" */
const BATCH_MAGIC = 0x48435442;
const RECORD_MARK = 0xb5;
const HEADER_CRC_AT = 60;
const RECORD_CRC_AT = 28;
const TWO_32 = 0x1_0000_0000;

export const RecordType = { Entry: 1, HardState: 2, Base: 3, Restart: 4 } as const;

export interface SegmentHeader {
  readonly number: number;
  readonly segmentId: number;
  readonly nodeId: number;
  /** 16 hex digits. */
  readonly incarnation: string;
  readonly nextIndex: number;
  readonly bytes: number;
  readonly previous: number;
}

export interface BatchHeader {
  readonly segmentId: number;
  readonly sequence: number;
  readonly durableSequence: number;
  readonly lastIndex: number;
  readonly length: number;
  readonly records: number;
  readonly previous: number;
  readonly bodyCrc: number;
}

/** `version` means that the header is intact but has an unknown version. */
export type HeaderFault = "damaged" | "version" | null;

export function alignUp(value: number, alignment: number): number {
  return Math.ceil(value / alignment) * alignment;
}

/** Size of a record with its padding. */
export function recordBytes(payloadBytes: number): number {
  return RECORD_HEADER_BYTES + alignUp(payloadBytes, 8);
}

function writeU64(target: Buffer, value: number, at: number): void {
  target.writeUInt32LE(value % TWO_32, at);
  target.writeUInt32LE(Math.floor(value / TWO_32), at + 4);
}

function readU64(source: Buffer, at: number): number {
  return source.readUInt32LE(at + 4) * TWO_32 + source.readUInt32LE(at);
}

/** @returns the header's CRC, to which the first batch is chained */
export function encodeSegmentHeader(target: Buffer, at: number, header: SegmentHeader): number {
  target.fill(0, at, at + SEGMENT_HEADER_BYTES);
  SEGMENT_MAGIC.copy(target, at);
  target.writeUInt16LE(FORMAT_VERSION, at + 8);
  target.writeUInt32LE(header.number, at + 12);
  writeU64(target, header.segmentId, at + 16);
  writeU64(target, header.nodeId, at + 24);
  target.write(header.incarnation, at + 32, 8, "hex");
  writeU64(target, header.nextIndex, at + 40);
  target.writeUInt32LE(header.bytes, at + 48);
  target.writeUInt32LE(header.previous, at + 52);
  return seal(target, at);
}

export function segmentHeaderFault(source: Buffer, at: number): HeaderFault {
  const magic = source.subarray(at, at + SEGMENT_MAGIC.length).equals(SEGMENT_MAGIC);
  if (!magic || !isSealed(source, at)) return "damaged";
  return source.readUInt16LE(at + 8) === FORMAT_VERSION ? null : "version";
}

/** Decodes a segment header that has already been validated. */
export function decodeSegmentHeader(source: Buffer, at: number): SegmentHeader {
  return {
    number: source.readUInt32LE(at + 12),
    segmentId: readU64(source, at + 16),
    nodeId: readU64(source, at + 24),
    incarnation: source.toString("hex", at + 32, at + 40),
    nextIndex: readU64(source, at + 40),
    bytes: source.readUInt32LE(at + 48),
    previous: source.readUInt32LE(at + 52),
  };
}

/** @returns the header's CRC, to which the next batch is chained */
export function encodeBatchHeader(target: Buffer, at: number, header: BatchHeader): number {
  target.fill(0, at, at + BATCH_HEADER_BYTES);
  target.writeUInt32LE(BATCH_MAGIC, at);
  target.writeUInt16LE(FORMAT_VERSION, at + 4);
  writeU64(target, header.segmentId, at + 8);
  writeU64(target, header.sequence, at + 16);
  writeU64(target, header.durableSequence, at + 24);
  writeU64(target, header.lastIndex, at + 32);
  target.writeUInt32LE(header.length, at + 40);
  target.writeUInt32LE(header.records, at + 44);
  target.writeUInt32LE(header.previous, at + 48);
  target.writeUInt32LE(header.bodyCrc, at + 52);
  return seal(target, at);
}

export function batchHeaderFault(source: Buffer, at: number): HeaderFault {
  if (source.readUInt32LE(at) !== BATCH_MAGIC || !isSealed(source, at)) return "damaged";
  return source.readUInt16LE(at + 4) === FORMAT_VERSION ? null : "version";
}

/** Decodes a batch header that has already been validated. */
export function decodeBatchHeader(source: Buffer, at: number): BatchHeader {
  return {
    segmentId: readU64(source, at + 8),
    sequence: readU64(source, at + 16),
    durableSequence: readU64(source, at + 24),
    lastIndex: readU64(source, at + 32),
    length: source.readUInt32LE(at + 40),
    records: source.readUInt32LE(at + 44),
    previous: source.readUInt32LE(at + 48),
    bodyCrc: source.readUInt32LE(at + 52),
  };
}

/** Returns the CRC of a header that has already been validated. */
export function headerCrc(source: Buffer, at: number): number {
  return source.readUInt32LE(at + HEADER_CRC_AT);
}

function seal(target: Buffer, at: number): number {
  const crc = checksum(target, at, at + HEADER_CRC_AT);
  target.writeUInt32LE(crc, at + HEADER_CRC_AT);
  return crc;
}

function isSealed(source: Buffer, at: number): boolean {
  return headerCrc(source, at) === checksum(source, at, at + HEADER_CRC_AT);
}

/**
 * Writes the header and padding around a payload that is already in place.
 * @returns the end of the record
 */
function finishRecord(
  target: Buffer,
  at: number,
  word: number,
  index: number,
  term: number,
  length: number,
): number {
  const payloadAt = at + RECORD_HEADER_BYTES;
  const end = at + recordBytes(length);
  for (let fill = payloadAt + length; fill < end; fill += 1) target[fill] = PADDING;
  target.writeUInt32LE(length, at);
  target.writeUInt32LE(word, at + 4);
  writeU64(target, index, at + 8);
  writeU64(target, term, at + 16);
  target.writeUInt32LE(checksum(target, payloadAt, payloadAt + length), at + 24);
  target.writeUInt32LE(checksum(target, at, at + RECORD_CRC_AT), at + RECORD_CRC_AT);
  return end;
}

/** Bytes 4 to 7 of a record. */
function recordWord(type: number, kind: number, mask: number): number {
  return (type | (kind << 8) | (mask << 16) | (RECORD_MARK << 24)) >>> 0;
}

/**
 * Encodes an Entry whose payload is already at `at` + RECORD_HEADER_BYTES.
 * @returns the record's end
 */
export function encodeEntry(
  target: Buffer,
  at: number,
  entry: EntryId & { readonly kind: EntryKind },
  payloadBytes: number,
): number {
  const word = recordWord(RecordType.Entry, KIND_CODES[entry.kind], 0);
  return finishRecord(target, at, word, entry.index, entry.term, payloadBytes);
}

export function encodeHardState(target: Buffer, at: number, state: HardState): number {
  writeU64(target, state.votedFor, at + RECORD_HEADER_BYTES);
  const word = recordWord(RecordType.HardState, 0, 0);
  return finishRecord(target, at, word, state.commitIndex, state.currentTerm, 8);
}

export function encodeBase(target: Buffer, at: number, base: EntryId): number {
  return finishRecord(target, at, recordWord(RecordType.Base, 0, 0), base.index, base.term, 0);
}

export function encodeRestart(target: Buffer, at: number, base: EntryId): number {
  return finishRecord(target, at, recordWord(RecordType.Restart, 0, 0), base.index, base.term, 0);
}

/** XORs the payload of an encoded Entry with a repeating `mask`. */
export function maskRecord(target: Buffer, at: number, number: number, mask: Uint8Array): void {
  const length = target.readUInt32LE(at);
  const from = at + RECORD_HEADER_BYTES;
  applyMask(target.subarray(from, from + length), mask);
  target[at + 6] = number;
  target.writeUInt32LE(checksum(target, from, from + length), at + 24);
  target.writeUInt32LE(checksum(target, at, at + RECORD_CRC_AT), at + RECORD_CRC_AT);
}

export interface RecordView {
  readonly type: number;
  readonly kind: EntryKind | undefined;
  readonly mask: number;
  readonly index: number;
  readonly term: number;
  readonly payloadAt: number;
  readonly payloadBytes: number;
  readonly end: number;
}

/** Decodes a record's header. @returns null if it is damaged or extends beyond `limit` */
export function readRecord(source: Buffer, at: number, limit: number): RecordView | null {
  if (at + RECORD_HEADER_BYTES > limit) return null;
  const crc = source.readUInt32LE(at + RECORD_CRC_AT);
  if (crc !== checksum(source, at, at + RECORD_CRC_AT)) return null;
  const payloadBytes = source.readUInt32LE(at);
  const end = at + recordBytes(payloadBytes);
  if (end > limit || source[at + 7] !== RECORD_MARK) return null;
  return {
    type: source[at + 4] as number,
    kind: KINDS_BY_CODE[source[at + 5] as number],
    mask: source[at + 6] as number,
    index: readU64(source, at + 8),
    term: readU64(source, at + 16),
    payloadAt: at + RECORD_HEADER_BYTES,
    payloadBytes,
    end,
  };
}

export function isPayloadIntact(source: Buffer, at: number, record: RecordView): boolean {
  const { payloadAt, payloadBytes } = record;
  return source.readUInt32LE(at + 24) === checksum(source, payloadAt, payloadAt + payloadBytes);
}

export function readVote(source: Buffer, record: RecordView): number {
  return readU64(source, record.payloadAt);
}
