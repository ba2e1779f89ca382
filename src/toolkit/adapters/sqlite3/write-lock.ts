/**
 * Ends the deadlock of a transaction that awaits a read on another connection, while that read is
 * queued behind a write that waits for the transaction. Sequelize has such a shared connection.
 *
 * As in SQLite, the write fails with SQLITE_BUSY. That is safe only if it has not been sent, so the
 * writes and the transactions of one file's connections take their turns here. That includes
 * transactions with row locks, because only the leader knows which writes they would block.
 */

import { clearTimeout, nextTurn, performance, setTimeout, sleep } from "../../../std/timers.ts";
import { withResolvers } from "../../../std/with-resolvers.ts";
import { driverError } from "./errors.ts";

/** No write waits for longer, and none for a transaction that the node has probably ended. */
const WAIT_MS_MAX = 5_000;
const CHECK_MS = 100;
/** After SQLITE_BUSY, new transactions wait this long, so that a retry does not meet them too. */
const RETRY_MS = 300;

/** A transaction that has locks, or has asked for them. */
export interface LockHolder {
  /** False while it is waiting for `ready`. */
  hasAsked: boolean;
  /** When its last statement ended, or Infinity while one is running. */
  idleSinceMs: number;
  /** Resolves when its first statement may be sent. */
  readonly ready: Promise<unknown>;
  readonly ended: Promise<void>;
  end(): void;
}

export class WriteLock {
  /** In the order of their first statements. */
  readonly #holders = new Set<LockHolder>();
  /** Each resolves when a waiting write has been sent or has failed. */
  readonly #writes = new Set<Promise<unknown>>();

  hold(): LockHolder {
    const { promise: ended, resolve } = withResolvers<void>();
    const end = () => {
      this.#holders.delete(holder);
      resolve();
    };
    const ready = Promise.all(this.#writes).then(() => (holder.hasAsked = true));
    const holder: LockHolder = { hasAsked: false, idleSinceMs: Infinity, ready, ended, end };
    this.#holders.add(holder);
    return holder;
  }

  /**
   * Returns what a write outside a transaction must wait for, or null.
   *
   * @param isBlocking whether a read is queued behind the write
   * @throws Error SQLITE_BUSY if so, and the lock's holder has been idle for `busyMs` of the wait
   */
  beforeWrite(busyMs: number, isBlocking: () => boolean): Promise<void> | null {
    if (this.#holders.size === 0) return null;
    const turn = this.#wait(busyMs, isBlocking);
    const sent: Promise<unknown> = turn
      .then(nextTurn, () => sleep(RETRY_MS))
      .then(() => this.#writes.delete(sent));
    this.#writes.add(sent);
    return turn;
  }

  async #wait(busyMs: number, isBlocking: () => boolean): Promise<void> {
    const startMs = performance.now();
    for (const holder of this.#holders) {
      while (holder.hasAsked && this.#holders.has(holder)) {
        const nowMs = performance.now();
        if (nowMs - holder.idleSinceMs > WAIT_MS_MAX) holder.end();
        if (nowMs - startMs > WAIT_MS_MAX) return;
        const idleMs = nowMs - Math.max(startMs, holder.idleSinceMs);
        if (idleMs >= busyMs && this.#holders.has(holder) && isBlocking())
          throw driverError("BUSY", "database is locked");
        const { promise: due, resolve } = withResolvers<void>();
        const timer = setTimeout(resolve, CHECK_MS);
        await Promise.race([holder.ended, due]);
        clearTimeout(timer);
      }
    }
  }
}
