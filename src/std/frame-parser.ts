/** Splits a byte stream into frames, each consisting of a fixed-size header and a payload. */

// Imported explicitly, because the global `Buffer` is a slow getter.
import { Buffer } from "node:buffer";

export interface FrameFormat {
  readonly headerBytes: number;
  /** Reads the payload length from a header. @throws Error if the payload is too large */
  payloadBytes(header: Buffer, offset: number): number;
  /**
   * Receives a frame. `payload` is a view into the chunk if the chunk contains the whole frame, and
   * a copy otherwise.
   */
  frame(payload: Buffer, header: Buffer, offset: number): void;
}

export class FrameParser {
  readonly #format: FrameFormat;
  readonly #header: Buffer;
  #headerFilled = 0;
  #payload: Buffer | null = null;
  #payloadFilled = 0;

  constructor(format: FrameFormat) {
    this.#format = format;
    this.#header = Buffer.alloc(format.headerBytes);
  }

  push(chunk: Buffer): void {
    const format = this.#format;
    const { headerBytes } = format;
    let offset = this.#headerFilled === 0 ? 0 : this.#keep(chunk, 0);
    while (chunk.length - offset >= headerBytes) {
      const start = offset + headerBytes;
      const end = start + format.payloadBytes(chunk, offset);
      if (end > chunk.length) break;
      format.frame(chunk.subarray(start, end), chunk, offset);
      offset = end;
    }
    if (offset < chunk.length) this.#keep(chunk, offset);
  }

  /**
   * Buffers part of a frame that spans several chunks.
   * @returns the offset after the consumed bytes
   */
  #keep(chunk: Buffer, from: number): number {
    const header = this.#header;
    let offset = from;
    if (this.#headerFilled < header.length) {
      const copied = chunk.copy(header, this.#headerFilled, offset);
      this.#headerFilled += copied;
      offset += copied;
      if (this.#headerFilled < header.length) return offset;
    }
    this.#payload ??= Buffer.allocUnsafeSlow(this.#format.payloadBytes(header, 0));
    const payload = this.#payload;
    const copied = chunk.copy(payload, this.#payloadFilled, offset);
    this.#payloadFilled += copied;
    if (this.#payloadFilled === payload.length) {
      this.#headerFilled = 0;
      this.#payload = null;
      this.#payloadFilled = 0;
      this.#format.frame(payload, header, 0);
    }
    return offset + copied;
  }
}
