/**
 * Queues the frames received on one stream, and decodes and starts their requests in time slices.
 * Under heavy load, all streams together use only a few milliseconds per event loop turn, so that
 * heartbeats are not delayed and the node keeps its leadership.
 */

import type { Request } from "../../wire/generated/messages.ts";
import { ClientFrameReader } from "../../wire/sql-codec.ts";

const TURN_MS = 5;
/**
 * Number of requests that a stream starts between clock checks, since reading the clock also has a
 * cost.
 */
const REQUESTS_BETWEEN = 32;

/**
 * The time budget for starting requests in one event loop turn, shared by all of a node's streams.
 */
export class TurnBudget {
  #untilMs = 0;
  #running = false;

  hasTime(): boolean {
    const nowMs = performance.now();
    if (!this.#running) {
      this.#running = true;
      this.#untilMs = nowMs + TURN_MS;
      setImmediate(() => {
        this.#running = false;
      });
    }
    return nowMs < this.#untilMs;
  }
}

export interface InboxOwner {
  begin(request: Request): void;
  /** Whether more requests may start. If it returns false, the owner must call `resume` later. */
  mayBegin(): boolean;
  /** Called when all received requests have started. */
  emptied(): void;
  /** Called with a PROTOCOL error if a frame is malformed. */
  failed(error: unknown): void;
}

export class RequestInbox {
  readonly #owner: InboxOwner;
  readonly #budget: TurnBudget;
  readonly #frames: ClientFrameReader[] = [];
  /**
   * `due` means that the next slice is scheduled, and `waiting` means that the inbox is paused
   * until `resume` is called.
   */
  #state: "idle" | "due" | "waiting" = "idle";

  constructor(owner: InboxOwner, budget: TurnBudget) {
    this.#owner = owner;
    this.#budget = budget;
  }

  get isEmpty(): boolean {
    return this.#frames.length === 0;
  }

  /** Queues a frame. If the inbox was idle, the frame's first requests start immediately. */
  add(frame: Uint8Array): void {
    this.#frames.push(new ClientFrameReader(frame));
    if (this.#state === "idle") this.#slice();
  }

  /** Resumes starting requests after `mayBegin` returned false. */
  resume(): void {
    if (this.#state !== "waiting") return;
    this.#state = "due";
    setImmediate(() => this.#slice());
  }

  clear(): void {
    this.#frames.length = 0;
  }

  #slice(): void {
    this.#state = "due";
    try {
      for (;;) {
        if (!this.isEmpty && !this.#owner.mayBegin()) {
          this.#state = "waiting";
          return;
        }
        for (let count = 0; count < REQUESTS_BETWEEN; count += 1) {
          const request = this.#frames[0]?.next();
          if (request === undefined) {
            this.#state = "idle";
            return this.#owner.emptied();
          }
          if (request === null) this.#frames.shift();
          else this.#owner.begin(request);
        }
        if (!this.isEmpty && !this.#budget.hasTime()) break;
      }
      setImmediate(() => this.#slice());
    } catch (error) {
      this.#state = "idle";
      this.clear();
      this.#owner.failed(error);
    }
  }
}

/**
 * Copies a small slice of a frame, so that a waiting request does not retain more memory than it is
 * charged for.
 */
export function detached(part: Uint8Array): Uint8Array {
  // Copying gains nothing for frames up to 8 KiB, because the copy would retain a slab of Node's
  // buffer pool.
  const isWasteful = part.buffer.byteLength > Math.max(2 * part.length, 8 * 1024);
  return isWasteful ? Buffer.from(part) : part;
}
