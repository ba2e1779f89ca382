/** Suggests row locks in the log, if transactions often wait for the lock of a database. */

import type { Environment, Logger } from "../../ports/environment.ts";

/** The advice is logged after this many waits within `PERIOD_MS`, and at most once a day. */
const WAITS_MIN = 1_000;
const PERIOD_MS = 60_000;
const REPEAT_MS = 86_400_000;

interface LockingAdviceParts {
  readonly environment: Pick<Environment, "monotonicMs">;
  readonly logger: Pick<Logger, "info">;
}

export class LockingAdvice {
  readonly #parts: LockingAdviceParts;
  #waits = 0;
  #periodEndsAtMs = Number.NEGATIVE_INFINITY;
  #quietUntilMs = Number.NEGATIVE_INFINITY;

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
      'They can run concurrently if their clients set locking: "rows", or ?locking=rows in the URL (docs/SQL.md#locking)';
    this.#parts.logger.info({ database }, message);
  }
}
