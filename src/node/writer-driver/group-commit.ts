/**
 * Group commit: decides when the leader commits its open SQLite transaction, so that many writes
 * share one COMMIT.
 */

import type { Environment } from "../../ports/environment.ts";
import { BUSY_WRITES_MIN, UNREAD_TRANSACTION_MS, type WriterProgress } from "./writer-state.ts";

/**
 * How long to delay a COMMIT when nothing is waiting for it, so that it can include a sequential
 * client's next write. Otherwise, the COMMIT would account for a third of each write's latency.
 */
const DELAY_MS = 3;
/**
 * A COMMIT is forced after this much time or this many requests. Otherwise it is sent when no
 * request is in flight.
 */
const OPEN_MS_MAX = 10;
const REQUESTS_MAX = 1_000;

export class GroupCommit {
  readonly #progress: Pick<WriterProgress, "readUntilMs">;
  #isOpen = false;
  #sinceMs = 0;
  /** When a COMMIT first became possible after the last request, or null if it has not. */
  #idleSinceMs: number | null = null;
  #requests = 0;
  #isDelayed = false;

  constructor(progress: Pick<WriterProgress, "readUntilMs">) {
    this.#progress = progress;
  }

  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** Whether the group contains no requests, only entries such as configurations. */
  get isEmpty(): boolean {
    return this.#requests === 0;
  }

  /** Opens a group unless one is already open. */
  open(nowMs: number): void {
    if (this.#isOpen) return;
    this.#isOpen = true;
    this.#sinceMs = nowMs;
    this.#requests = 0;
  }

  add(): void {
    this.#idleSinceMs = null;
    this.#requests += 1;
  }

  end(): void {
    this.#isOpen = false;
  }

  /**
   * Delays the COMMIT if the group was opened recently, and calls `onExpired` afterwards. Returns
   * true if it was delayed. The delay is longer if the COMMIT would force an open transaction to
   * rerun (`isHeld`), or if the node serves no reads. In a long group, the delay starts again after
   * each request.
   */
  delay(environment: Environment, isHeld: boolean, onExpired: () => void): boolean {
    const nowMs = environment.monotonicMs();
    this.#idleSinceMs ??= nowMs;
    const isExtended = !isHeld && this.#isLong(nowMs) && !this.isDue(nowMs);
    const fromMs = isExtended ? this.#idleSinceMs : this.#sinceMs;
    const isUnread = nowMs >= this.#progress.readUntilMs;
    const remainingMs = fromMs + (isHeld || isUnread ? OPEN_MS_MAX : DELAY_MS) - nowMs;
    if (remainingMs <= 0) return false;
    if (this.#isDelayed) return true;
    this.#isDelayed = true;
    environment.after(remainingMs, () => {
      this.#isDelayed = false;
      onExpired();
    });
    return true;
  }

  /**
   * Whether the group has reached its limit and must be committed before another request is
   * executed.
   */
  isDue(nowMs: number): boolean {
    const openMsMax = this.#isLong(nowMs) ? UNREAD_TRANSACTION_MS : OPEN_MS_MAX;
    return this.#requests >= REQUESTS_MAX || nowMs - this.#sinceMs >= openMsMax;
  }

  /** Whether the node is busy with writes and serves no reads. */
  #isLong(nowMs: number): boolean {
    return this.#requests >= BUSY_WRITES_MIN && nowMs >= this.#progress.readUntilMs;
  }
}
