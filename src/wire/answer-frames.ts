/** Collects a stream's responses into frames. Each response is encoded in place to avoid a copy. */

import { MessageWriter } from "./message-writer.ts";
import { type ResponseBody, responseSize, writeResponse } from "./sql-codec.ts";

/** Maximum size of a frame that holds several responses. */
const FRAME_BYTES = 900_000;
/**
 * Bounds on the initial size of a frame's buffer, which depends on the size of the previous frame.
 * A larger response gets its own frame, because growing the buffer would copy it again.
 */
const CAPACITY_MIN = 512;
const CAPACITY_MAX = 64 * 1024;

export class AnswerFrames {
  #closed: Buffer[] = [];
  #open: MessageWriter | null = null;
  #capacity = CAPACITY_MIN;

  get isEmpty(): boolean {
    return this.#open === null && this.#closed.length === 0;
  }

  /** Adds a response and returns its size in bytes. */
  add(id: number, body: ResponseBody): number {
    const size = responseSize(body);
    const isLarge = size > CAPACITY_MAX;
    if (isLarge || (this.#open?.length ?? 0) + size > FRAME_BYTES) this.#close();
    this.#open ??= new MessageWriter(Buffer.allocUnsafe(Math.max(size, this.#capacity)));
    const before = this.#open.length;
    writeResponse(this.#open, id, body);
    const added = this.#open.length - before;
    if (isLarge) this.#close();
    return added;
  }

  /**
   * Returns the frames built since the last call, in order. Their buffers are never modified
   * afterwards.
   */
  take(): Buffer[] {
    this.#close();
    const frames = this.#closed;
    this.#closed = [];
    return frames;
  }

  #close(): void {
    if (this.#open === null) return;
    const frame = this.#open.detach();
    this.#closed.push(frame);
    this.#capacity = Math.min(CAPACITY_MAX, Math.max(CAPACITY_MIN, Math.ceil(1.25 * frame.length)));
    this.#open = null;
  }
}
