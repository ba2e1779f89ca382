/**
 * Received frames of one stream. Decodes and starts their requests in slices: in a flood all streams together use a
 * few milliseconds of each turn of the event loop, so that heartbeats are not delayed and the node keeps its
 * leadership.
 */

import type { Request } from "../../wire/generated/messages.ts";
import { ClientFrameReader } from "../../wire/sql-codec.ts";

const TURN_MS = 5;
/** Requests that each stream starts in each turn without checking the time, which has a cost too. */
const REQUESTS_BETWEEN = 32;

/** The time for requests in a turn of the event loop; shared by all streams of a node. */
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
  /** Whether to continue; if not, it calls `goOn` later. */
  mayBegin(): boolean;
  /** All received requests have begun. */
  emptied(): void;
  /** The frame is malformed: PROTOCOL. */
  failed(error: unknown): void;
}

export class RequestInbox {
  readonly #owner: InboxOwner;
  readonly #budget: TurnBudget;
  readonly #frames: ClientFrameReader[] = [];
  /** Its next slice is due, or waits for `goOn`. */
  #state: "idle" | "due" | "waiting" = "idle";

  constructor(owner: InboxOwner, budget: TurnBudget) {
    this.#owner = owner;
    this.#budget = budget;
  }

  get isEmpty(): boolean {
    return this.#frames.length === 0;
  }

  /** Begins its requests, the first ones at once if none waited. */
  add(frame: Uint8Array): void {
    this.#frames.push(new ClientFrameReader(frame));
    if (this.#state === "idle") this.#slice();
  }

  /** The owner may begin more. */
  goOn(): void {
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

/** Copies a small part of a frame. A request that waits would otherwise keep the whole frame, and count only its own bytes. */
export function detached(part: Uint8Array): Uint8Array {
  // Up to 8 KiB a copy gains nothing, because it keeps a piece of Node's buffer pool.
  const isWasteful = part.buffer.byteLength > Math.max(2 * part.length, 8 * 1024);
  return isWasteful ? Buffer.from(part) : part;
}
