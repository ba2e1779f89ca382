/** Says in the log when row locks might help, and when they have stopped helping. */

import type { Environment, Logger } from "../../ports/environment.ts";

/** The advice is logged after this many waits within `PERIOD_MS`, and at most once a day. */
const WAITS_MIN = 1_000;
const PERIOD_MS = 60_000;
const REPEAT_MS = 86_400_000;
const FALLBACK_REPEAT_MS = 600_000;

interface LockingAdviceParts {
  readonly environment: Pick<Environment, "monotonicMs">;
  readonly logger: Pick<Logger, "info">;
}

export class LockingAdvice {
  readonly #parts: LockingAdviceParts;
  #waits = 0;
  #periodEndsAtMs = Number.NEGATIVE_INFINITY;
  #quietUntilMs = Number.NEGATIVE_INFINITY;
  #fallbackLoggedAtMs = Number.NEGATIVE_INFINITY;

  constructor(parts: LockingAdviceParts) {
    this.#parts = parts;
  }

  /** Counts a transaction that has found its database locked. */
  waited(database: string): void {
    const nowMs = this.#parts.environment.monotonicMs();
    if (nowMs >= this.#periodEndsAtMs) {
      this.#periodEndsAtMs = nowMs + PERIOD_MS;
      this.#waits = 0;
    }
    this.#waits += 1;
    if (this.#waits < WAITS_MIN || nowMs < this.#quietUntilMs) return;
    this.#quietUntilMs = nowMs + REPEAT_MS;
    const message =
      `${WAITS_MIN} transactions have waited for the lock of their database within a minute. ` +
      'Those that access rows by key can run concurrently with locking: "rows", or ?locking=rows in the URL. ' +
      "That breaks polling for ids above the last one, and Sequelize reads that omit their transaction " +
      "(docs/guides/transactions.md#row-locks)";
    this.#parts.logger.info({ database }, message);
  }

  /** Reports a transaction that asked for row locks, and takes the database's lock instead. */
  fellBack(database: string): void {
    const nowMs = this.#parts.environment.monotonicMs();
    if (nowMs < this.#fallbackLoggedAtMs + FALLBACK_REPEAT_MS) return;
    this.#fallbackLoggedAtMs = nowMs;
    const message =
      "new transactions lock the database for now, because recent ones have gained nothing from row locks " +
      "(docs/guides/transactions.md#row-locks)";
    this.#parts.logger.info({ database }, message);
  }
}
