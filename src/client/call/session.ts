/**
 * Assigns the sequence numbers that make a session's writes idempotent, and tracks which writes
 * have been acknowledged.
 *
 * A write whose outcome remains unknown after a timeout or cancellation counts as acknowledged.
 * Nodes then reject any late duplicate, so the write is applied at most once and a lost response
 * does not block the window.
 */

import { invariant } from "../../std/invariant.ts";

/**
 * Maximum distance between the oldest unacknowledged write and the newest one. Further writes wait.
 */
export const WINDOW = 4096;

/**
 * Size of the ring buffer: a power of two larger than the window, so that a sequence number can be
 * masked to its slot.
 */
const MARKS = 2 * WINDOW;

export class Session {
  readonly id: number;
  #next = 1;
  #floor = 0;
  readonly #settled = new Uint8Array(MARKS);

  constructor(id: number) {
    this.id = id;
  }

  /** All writes up to this sequence number have finished. */
  get acknowledgedThrough(): number {
    return this.#floor;
  }

  /** Whether every write in this session has been answered. */
  get isIdle(): boolean {
    return this.#floor === this.#next - 1;
  }

  /** Whether the window has room for another write. */
  get hasRoom(): boolean {
    return this.#next - this.#floor <= WINDOW;
  }

  /** Allocates the next sequence number, or returns 0 if the window is full. */
  take(): number {
    if (!this.hasRoom) return 0;
    const sequence = this.#next;
    this.#next += 1;
    return sequence;
  }

  /** Marks a write as finished, whether or not it received a response. */
  settle(sequence: number): void {
    invariant(sequence > this.#floor, "a write is settled once");
    invariant(sequence < this.#next, "only a numbered write is settled");
    this.#settled[sequence % MARKS] = 1;
    while (this.#settled[(this.#floor + 1) % MARKS] === 1) {
      this.#floor += 1;
      this.#settled[this.#floor % MARKS] = 0;
    }
  }
}
