/**
 * Writes protobuf messages of unknown size into a growing buffer; lengths of nested messages are
 * inserted afterwards. The writer is reusable and never overwrites a finished message.
 *
 * It implements the subset of protobufjs's Writer that the generated encoders use: they call
 * `uint32(tag)`, then write the value.
 */

// The global `Buffer` is a getter, which adds overhead to every access.
import { Buffer } from "node:buffer";

const TWO_32 = 2 ** 32;
/** A buffer that has grown beyond this size is released when the message is finished. */
const KEEP_BYTES = 1024 * 1024;
const START_BYTES = 16 * 1024;
/**
 * A string of up to this many UTF-16 code units always has a one-byte length prefix (3 × 42 = 126).
 */
const SHORT_STRING = 42;

/**
 * For strings up to this length, reserve the worst-case size, because computing the UTF-8 length is
 * as slow as encoding.
 */
const MIDDLE_STRING = 127;

/**
 * Messages up to this size are returned as views, and the next message starts after them. Longer
 * messages are copied.
 */
const SHORT_MESSAGE = 2 * 1024;

const float64 = new Float64Array(1);
const float64Bytes = new Uint8Array(float64.buffer);
/**
 * Splits a bigint into its low and high words, which is much faster than `Number()` or bigint
 * arithmetic.
 */
const int64 = new BigInt64Array(1);
const int64Words = new Uint32Array(int64.buffer);

export class MessageWriter {
  #buffer: Buffer;
  /**
   * The offset of the current message. The bytes before it belong to messages that were already
   * returned.
   */
  #begin = 0;
  #position = 0;
  /** The start offset and the `atLeast` value of each open `fork`. */
  readonly #forks: number[] = [];

  constructor(buffer: Buffer = Buffer.allocUnsafeSlow(START_BYTES)) {
    this.#buffer = buffer;
  }

  /** Starts a new message, discarding any partial output from an earlier one. */
  start(): this {
    this.#position = this.#begin;
    if (this.#forks.length > 0) this.#forks.length = 0;
    return this;
  }

  /** Bytes written since `start`. */
  get length(): number {
    return this.#position - this.#begin;
  }

  /** Discards everything written after the first `length` bytes. */
  truncate(length: number): void {
    this.#position = this.#begin + length;
  }

  /** Returns the finished message. Its bytes are never overwritten. */
  finish(): Buffer {
    const [begin, end] = [this.#begin, this.#position];
    if (end - begin > SHORT_MESSAGE) return this.#copy(begin, end);
    const bytes = this.#buffer.subarray(begin, end);
    this.#begin = end;
    if (this.#buffer.length - end < SHORT_MESSAGE) this.#renew();
    return bytes;
  }

  /** Returns a view of the message without copying it. The view is valid until the next `start`. */
  detach(): Buffer {
    return this.#buffer.subarray(this.#begin, this.#position);
  }

  #copy(begin: number, end: number): Buffer {
    const bytes = Buffer.allocUnsafe(end - begin);
    this.#buffer.copy(bytes, 0, begin, end);
    this.#position = begin;
    if (this.#buffer.length > KEEP_BYTES) this.#renew();
    return bytes;
  }

  #renew(): void {
    this.#buffer = Buffer.allocUnsafeSlow(START_BYTES);
    this.#begin = 0;
    this.#position = 0;
  }

  /**
   * Starts a nested message. Pass the return value and the same `atLeast` to `endMessage`.
   * `atLeast` is a lower bound on the message's size, which avoids moving a long message to make
   * room for its length prefix.
   */
  beginMessage(tag: number, atLeast = 0): number {
    this.#reserve(16);
    this.#varint32(tag);
    this.#position += varintSize(atLeast);
    return this.#position;
  }

  endMessage(begin: number, atLeast = 0): void {
    const length = this.#position - begin;
    if (length < 0x80 && atLeast < 0x80) this.#buffer[begin - 1] = length;
    else this.#endLongMessage(begin, length, atLeast);
  }

  #endLongMessage(begin: number, length: number, atLeast: number): void {
    const room = varintSize(atLeast);
    const more = varintSize(length) - room;
    if (more !== 0) {
      this.#reserve(Math.max(0, more));
      this.#buffer.copyWithin(begin + more, begin, this.#position);
    }
    const end = this.#position + more;
    this.#position = begin - room;
    this.#varint32(length);
    this.#position = end;
  }

  /**
   * Starts a nested message whose tag is already written. End it with `ldelim`. See `beginMessage`
   * for `atLeast`.
   */
  fork(atLeast = 0): this {
    this.#reserve(8);
    this.#position += varintSize(atLeast);
    this.#forks.push(this.#position, atLeast);
    return this;
  }

  ldelim(): this {
    const atLeast = this.#forks.pop() as number;
    this.endMessage(this.#forks.pop() as number, atLeast);
    return this;
  }

  uint32(value: number): this {
    // Fast path: nearly all tags are one byte long.
    if (value >>> 7 === 0 && this.#position < this.#buffer.length) {
      this.#buffer[this.#position++] = value;
      return this;
    }
    this.#reserve(8);
    this.#varint32(value);
    return this;
  }

  /** Writes a non-negative safe integer. */
  uint64(value: number): this {
    this.#reserve(16);
    if (value < TWO_32) this.#varint32(value);
    else this.#varint64(value >>> 0, Math.floor(value / TWO_32));
    return this;
  }

  bool(value: boolean): this {
    return this.uint32(value ? 1 : 0);
  }

  int64(value: number | bigint): this {
    this.#reserve(16);
    if (typeof value === "bigint") {
      int64[0] = value;
      this.#varint64(int64Words[0] as number, int64Words[1] as number);
    } else if (value >= 0 && value < TWO_32) this.#varint32(value);
    else this.#varint64(value >>> 0, Math.floor(value / TWO_32) >>> 0);
    return this;
  }

  /** Writes a nested message whose only field is an int64. Both tags must be one byte long. */
  int64Message(tag: number, field: number, value: bigint): void {
    this.#reserve(16);
    const buffer = this.#buffer;
    const begin = this.#position;
    buffer[begin] = tag;
    buffer[begin + 2] = field;
    this.#position = begin + 3;
    int64[0] = value;
    this.#varint64(int64Words[0] as number, int64Words[1] as number);
    buffer[begin + 1] = this.#position - begin - 2;
  }

  double(value: number): this {
    this.#reserve(8);
    float64[0] = value;
    for (let i = 0; i < 8; i++) this.#buffer[this.#position++] = float64Bytes[i] ?? 0;
    return this;
  }

  fixed32(value: number): this {
    this.#reserve(4);
    this.#position = this.#buffer.writeUInt32LE(value >>> 0, this.#position);
    return this;
  }

  /** Writes a string as UTF-8. Lone surrogates become U+FFFD. */
  string(value: string): this {
    const units = value.length;
    if (units > MIDDLE_STRING) {
      const size = Buffer.byteLength(value);
      this.#reserve(size + 16);
      this.#varint32(size);
      this.#position += this.#buffer.write(value, this.#position);
      return this;
    }
    this.#reserve(3 * MIDDLE_STRING + 16);
    const begin = ++this.#position;
    const buffer = this.#buffer;
    if (units > SHORT_STRING) {
      // Assume a one-byte length prefix, which is nearly always correct.
      this.#position += buffer.write(value, begin);
      this.endMessage(begin);
      return this;
    }
    for (let i = 0; i < units; i++) {
      const unit = value.charCodeAt(i);
      if (unit > 0x7f) {
        const size = buffer.write(value, begin);
        buffer[begin - 1] = size;
        this.#position = begin + size;
        return this;
      }
      buffer[begin + i] = unit;
    }
    buffer[begin - 1] = units;
    this.#position = begin + units;
    return this;
  }

  bytes(value: Uint8Array): this {
    this.#reserve(value.length + 16);
    this.#varint32(value.length);
    this.#buffer.set(value, this.#position);
    this.#position += value.length;
    return this;
  }

  /** Appends fields that are already encoded. */
  encoded(fields: Uint8Array): void {
    this.#reserve(fields.length);
    this.#buffer.set(fields, this.#position);
    this.#position += fields.length;
  }

  #varint32(value: number): void {
    let rest = value >>> 0;
    const buffer = this.#buffer;
    let at = this.#position;
    for (; rest >= 0x80; rest >>>= 7) buffer[at++] = (rest & 0x7f) | 0x80;
    buffer[at] = rest;
    this.#position = at + 1;
  }

  #varint64(low: number, high: number): void {
    let lo = low >>> 0;
    let hi = high >>> 0;
    while (hi > 0) {
      this.#buffer[this.#position++] = (lo & 0x7f) | 0x80;
      lo = ((lo >>> 7) | (hi << 25)) >>> 0;
      hi >>>= 7;
    }
    this.#varint32(lo);
  }

  #reserve(size: number): void {
    if (this.#position + size > this.#buffer.length) this.#grow(this.#position + size);
  }

  #grow(needed: number): void {
    const begin = this.#begin;
    const grown = Buffer.allocUnsafeSlow(Math.max(needed, this.#buffer.length * 2));
    // Keep the same offsets, because open nested messages refer to them.
    this.#buffer.copy(grown, begin, begin, this.#position);
    this.#buffer = grown;
  }
}

function varintSize(value: number): number {
  if (value < 0x80) return 1;
  if (value < 0x4000) return 2;
  if (value < 0x20_0000) return 3;
  return value < 0x1000_0000 ? 4 : 5;
}
