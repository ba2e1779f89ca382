/**
 * Frames on the pipe between a node and its child processes.
 *
 *   offset 0   u32 little endian   bytes of the payload
 *          4   u8                  type
 *          5   u32 little endian   id
 *          9   …                   payload
 */

// Imported explicitly because the global of the same name is a slow getter.
import { Buffer } from "node:buffer";
import { FrameParser } from "../../../std/frame-parser.ts";

export const FRAME_HEADER_BYTES = 9;
/**
 * The frame type that a child sends after flushing its responses on a poke. The id field holds its
 * memory use in KiB. The payload consists of little-endian doubles: its total CPU time in
 * milliseconds, followed by `Outbox.activity`.
 */
export const POKED = 0;
/** The type of the first frame sent to a child, which assigns its role. */
export const BECOME = 0;
/**
 * The maximum payload, which is enough for a 64 MiB result and its log entry. A larger length
 * indicates corruption.
 */
export const FRAME_PAYLOAD_BYTES_MAX = 256 * 1024 * 1024;

/**
 * Receives a frame. `payload` may be a view of a larger chunk, so copy it if you need to retain it.
 */
export type TakeFrame = (type: number, id: number, payload: Uint8Array) => void;

export class FrameError extends Error {
  override readonly name = "FrameError";
}

export function writeFrameHeader(
  target: Uint8Array,
  offset: number,
  header: { readonly type: number; readonly id: number; readonly payloadBytes: number },
): void {
  const { type, id, payloadBytes } = header;
  target[offset] = payloadBytes & 0xff;
  target[offset + 1] = (payloadBytes >>> 8) & 0xff;
  target[offset + 2] = (payloadBytes >>> 16) & 0xff;
  target[offset + 3] = payloadBytes >>> 24;
  target[offset + 4] = type;
  target[offset + 5] = id & 0xff;
  target[offset + 6] = (id >>> 8) & 0xff;
  target[offset + 7] = (id >>> 16) & 0xff;
  target[offset + 8] = id >>> 24;
}

const BATCH_BYTES = 64 * 1024;
/** Smaller parts are copied into one buffer, which is cheaper than writing each separately. */
const COPY_BYTES_MAX = 16 * 1024;

/** Collects frames into a few buffers for a single write. */
export class FrameBatch {
  #full: Uint8Array[] = [];
  /**
   * A buffer that is shared by many small batches, because each new buffer costs an off-heap
   * allocation.
   */
  #current: Uint8Array = new Uint8Array(0);
  /** The bytes of `#current` before this offset have already been queued for writing. */
  #sealed = 0;
  #used = 0;
  #bytes = 0;

  /** The number of bytes added since the last call to `take`. */
  get bytes(): number {
    return this.#bytes;
  }

  add(type: number, id: number, ...parts: readonly Uint8Array[]): void {
    let payloadBytes = 0;
    for (const part of parts) payloadBytes += part.length;
    const head = this.#reserve(FRAME_HEADER_BYTES);
    writeFrameHeader(head, this.#used, { type, id, payloadBytes });
    this.#used += FRAME_HEADER_BYTES;
    for (const part of parts) this.#append(part);
    this.#bytes += FRAME_HEADER_BYTES + payloadBytes;
  }

  /** Returns the frames added since the last call. */
  take(): Uint8Array[] {
    this.#seal();
    const taken = this.#full;
    this.#full = [];
    this.#bytes = 0;
    return taken;
  }

  #append(part: Uint8Array): void {
    if (part.length > COPY_BYTES_MAX) {
      this.#seal();
      this.#full.push(part);
      return;
    }
    this.#reserve(part.length).set(part, this.#used);
    this.#used += part.length;
  }

  /** Returns a buffer with room for `bytes` after `#used`. */
  #reserve(bytes: number): Uint8Array {
    if (this.#used + bytes <= this.#current.length) return this.#current;
    this.#seal();
    this.#current = Buffer.allocUnsafeSlow(BATCH_BYTES);
    this.#sealed = 0;
    this.#used = 0;
    return this.#current;
  }

  #seal(): void {
    if (this.#used > this.#sealed)
      this.#full.push(this.#current.subarray(this.#sealed, this.#used));
    this.#sealed = this.#used;
  }
}

/** Parses the frames that `FrameBatch` wrote. */
export function parseFrames(take: TakeFrame): FrameParser {
  return new FrameParser({
    headerBytes: FRAME_HEADER_BYTES,
    payloadBytes(header, offset) {
      const length = header.readUInt32LE(offset);
      if (length <= FRAME_PAYLOAD_BYTES_MAX) return length;
      throw new FrameError(
        `a frame of ${length} bytes exceeds the maximum of ${FRAME_PAYLOAD_BYTES_MAX}`,
      );
    },
    frame(payload, header, offset) {
      take(header[offset + 4] ?? 0, header.readUInt32LE(offset + 5), payload);
    },
  });
}
