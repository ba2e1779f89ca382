/** Divides a worker's concurrency among its databases, which take turns. */

import { clearTimeout, setTimeout } from "../../std/timers.ts";

/** The loop of one database. */
export interface Claimant {
  /**
   * Whether it could send a claim now. Otherwise it keeps its place in the queue, and others go
   * first.
   */
  readonly isReady: boolean;
  wake(): void;
}

export class Slots {
  /** The number of slots without a running job, including the reserved ones. */
  #free: number;
  #reserved = 0;
  /** The loops that have jobs to claim, in order of arrival. */
  readonly #queue = new Set<Claimant>();

  constructor(concurrency: number) {
    this.#free = concurrency;
  }

  /** Adds a loop to the queue, or removes it. Call it whenever `isReady` changes, too. */
  request(claimant: Claimant, hasJobs: boolean): void {
    if (hasJobs) this.#queue.add(claimant);
    else this.#queue.delete(claimant);
    this.#wakeFirst();
  }

  /** Returns how many jobs a ready loop may claim now. */
  shareOf(claimant: Claimant, hasTurn: boolean): number {
    const available = this.#free - this.#reserved;
    if (available <= 0 || !(hasTurn || (this.#first() ?? claimant) === claimant)) return 0;
    return Math.ceil(available / Math.max(1, this.#queue.size));
  }

  /**
   * Uses a loop's turn, and reserves slots for its claim until the returned function is called, or
   * for at most `limitMs`.
   */
  reserve(claimant: Claimant, count: number, limitMs: number): () => void {
    if (count === 0) return () => {};
    let held = count;
    const release = () => {
      clearTimeout(timer);
      this.#reserved -= held;
      held = 0;
      this.#wakeFirst();
    };
    const timer = setTimeout(release, limitMs);
    this.#reserved += count;
    this.request(claimant, false);
    return release;
  }

  /**
   * Occupies a slot for a claimed job. Returns false if there is none, which can happen after a
   * reservation has expired.
   */
  acquire(): boolean {
    if (this.#free === 0) return false;
    this.#free -= 1;
    return true;
  }

  release(): void {
    this.#free += 1;
    this.#wakeFirst();
  }

  #first(): Claimant | null {
    for (const claimant of this.#queue) if (claimant.isReady) return claimant;
    return null;
  }

  #wakeFirst(): void {
    if (this.#free > this.#reserved) this.#first()?.wake();
  }
}
