/**
 * Reads protobuf messages without copying. All lengths are checked, and malformed input raises a
 * PROTOCOL error.
 * It implements the subset of protobufjs's Reader that the generated decoders use.
 */

// The global `Buffer` is a getter, which adds overhead to every access.
import { Buffer } from "node:buffer";
import { BalsaError } from "../model/errors.ts";
import type { TextCache } from "./text-cache.ts";

const TWO_32 = 2 ** 32;
const HIGH_LIMIT = 2 ** 21;
/**
 * ASCII strings shorter than this are decoded in JavaScript, which is cheaper than a call into C++.
 */
const SHORT_TEXT = 16;

const WIRE_VARINT = 0;
const WIRE_FIXED64 = 1;
const WIRE_BYTES = 2;
const WIRE_FIXED32 = 5;

export class MessageReader {
  readonly #buffer: Buffer;
  /** Offset of the next byte. */
  pos: number;
  /** Offset of the end of the current message. */
  len: number;
  #low = 0;
  #high = 0;

  constructor(bytes: Uint8Array) {
    this.#buffer = Buffer.isBuffer(bytes)
      ? bytes
      : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    this.pos = 0;
    this.len = bytes.length;
  }

  /** The next field's tag (number × 8 + wire type), or 0 at the end of the message. */
  tag(): number {
    if (this.pos >= this.len) return 0;
    const tag = this.#buffer[this.pos] ?? 0;
    if (tag < 0x80 && tag > 7) {
      this.pos++;
      return tag;
    }
    const long = this.uint64();
    if (long < 8 || long >= TWO_32) throw malformed("invalid field number");
    return long;
  }

  /**
   * Whether the end of the message has been reached. This is needed for packed lists, which have no
   * tags.
   */
  get done(): boolean {
    return this.pos >= this.len;
  }

  /** Enters a nested message. Pass the return value to `leave`. */
  enter(): number {
    const length = this.#length();
    const outer = this.len;
    this.len = this.pos + length;
    return outer;
  }

  leave(outer: number): void {
    this.len = outer;
  }

  /** Reads a nested message. */
  inside<T>(read: (reader: MessageReader) => T): T {
    const outer = this.enter();
    const message = read(this);
    this.leave(outer);
    return message;
  }

  /** Reads a uint64. Values beyond the safe integer range are rejected as malformed. */
  uint64(): number {
    // Fast path: nearly all values are one or two bytes long.
    const first = this.#buffer[this.pos] ?? 0;
    const rest = this.len - this.pos;
    if (first < 0x80 && rest > 0) {
      this.pos += 1;
      return first;
    }
    const second = this.#buffer[this.pos + 1] ?? 0;
    if (second < 0x80 && rest > 1) {
      this.pos += 2;
      return (first & 0x7f) | (second << 7);
    }
    this.#varint();
    if (this.#high >= HIGH_LIMIT) throw malformed("a number exceeds 2^53");
    return this.#high * TWO_32 + this.#low;
  }

  /** Reads a uint32, discarding any higher bits. */
  uint32(): number {
    this.#varint();
    return this.#low;
  }

  bool(): boolean {
    this.#varint();
    return this.#low !== 0 || this.#high !== 0;
  }

  /** Reads an int64 as a number if it is a safe integer, and as a bigint otherwise. */
  int64(): number | bigint {
    this.#varint();
    const high = this.#high | 0;
    if (high >= -HIGH_LIMIT && high < HIGH_LIMIT) {
      const value = high * TWO_32 + this.#low;
      if (value !== -Number.MAX_SAFE_INTEGER - 1) return value;
    }
    return (BigInt(high) << 32n) | BigInt(this.#low);
  }

  /**
   * Fast path for a nested message whose only field is `tag`, with an integer below 2^28.
   * Returns -1 for any other message, which is left unread.
   */
  smallIntegerMessage(tag: number): number {
    const buffer = this.#buffer;
    const begin = this.pos;
    const length = buffer[begin] ?? 0;
    const last = begin + length;
    if (length < 2 || length > 5 || last >= this.len || buffer[begin + 1] !== tag) return -1;
    let value = buffer[last] as number;
    if (value >= 0x80) return -1;
    for (let at = last - 1; at > begin + 1; at--) {
      const byte = buffer[at] as number;
      if (byte < 0x80) return -1;
      value = (value << 7) | (byte & 0x7f);
    }
    this.pos = last + 1;
    return value;
  }

  bigint64(): bigint {
    this.#varint();
    const high = this.#high | 0;
    if (high >= -HIGH_LIMIT && high < HIGH_LIMIT) return BigInt(high * TWO_32 + this.#low);
    return (BigInt(high) << 32n) | BigInt(this.#low);
  }

  double(): number {
    const at = this.#advance(8);
    return this.#buffer.readDoubleLE(at);
  }

  fixed32(): number {
    const at = this.#advance(4);
    const buffer = this.#buffer;
    const low = (buffer[at] as number) | ((buffer[at + 1] as number) << 8);
    return (low | ((buffer[at + 2] as number) << 16) | ((buffer[at + 3] as number) << 24)) >>> 0;
  }

  string(): string {
    const length = this.#length();
    const start = this.#advance(length);
    if (length >= SHORT_TEXT) return this.#buffer.toString(undefined, start, start + length);
    let text = "";
    for (let i = start; i < start + length; i++) {
      const byte = this.#buffer[i] ?? 0;
      if (byte > 0x7f) return this.#buffer.toString("utf8", start, start + length);
      text += String.fromCharCode(byte);
    }
    return text;
  }

  /** Reads a string, using a cache to avoid decoding repeated values. */
  knownString(cache: TextCache): string {
    const length = this.#length();
    const start = this.#advance(length);
    return cache.text(this.#buffer, start, start + length);
  }

  /** Reads a bytes field as a view of the input, without copying it. */
  bytes(): Buffer {
    const length = this.#length();
    const start = this.#advance(length);
    return this.#buffer.subarray(start, start + length);
  }

  /** Skips a field that is unknown to this version. */
  skip(tag: number): void {
    this.skipType(tag & 7);
  }

  skipType(wireType: number): void {
    switch (wireType) {
      case WIRE_VARINT:
        this.#varint();
        return;
      case WIRE_FIXED64:
        this.#advance(8);
        return;
      case WIRE_BYTES:
        this.#advance(this.#length());
        return;
      case WIRE_FIXED32:
        this.#advance(4);
        return;
      default:
        throw malformed(`unsupported wire type ${wireType}`);
    }
  }

  #length(): number {
    const length = this.uint64();
    if (length > this.len - this.pos) throw malformed("a field is longer than its message");
    return length;
  }

  #advance(count: number): number {
    const at = this.pos;
    if (count > this.len - at) throw malformed("the input ends inside a field");
    this.pos = at + count;
    return at;
  }

  /** Reads a 64-bit varint into #low and #high, both unsigned. */
  #varint(): void {
    let low = 0;
    let high = 0;
    for (let shift = 0; shift < 70; shift += 7) {
      if (this.pos >= this.len) throw malformed("the input ends inside a number");
      const byte = this.#buffer[this.pos++] ?? 0;
      const bits = byte & 0x7f;
      if (shift < 28) low |= bits << shift;
      else if (shift === 28) {
        low |= bits << 28;
        high = bits >> 4;
      } else high |= bits << (shift - 32);
      if (byte < 0x80) {
        this.#low = low >>> 0;
        this.#high = high >>> 0;
        return;
      }
    }
    throw malformed("a varint is longer than ten bytes");
  }
}

export function malformed(what: string): BalsaError {
  return new BalsaError("PROTOCOL", `malformed message: ${what}`);
}
