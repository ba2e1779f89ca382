/** Tracks the slowest statements since the node started, with their values redacted. */

import type { SlowRequest } from "../../node/node-metrics.ts";
import type { SlowStatement } from "../../wire/generated/messages.ts";
import { textOf } from "../../wire/statement-text.ts";

const STATEMENTS_MAX = 100;
const THRESHOLD_MS_MIN = 10;
/**
 * The threshold doubles after this many slow requests in one second, because under load every
 * request is slow.
 */
const RATE_MAX = 100;

export class SlowStatements {
  /** Keyed by statement text. */
  readonly #statements = new Map<string, SlowStatement>();
  #thresholdMs = THRESHOLD_MS_MIN;
  #secondSinceMs = Number.NEGATIVE_INFINITY;
  #examined = 0;

  /** Returns the statements, slowest first. */
  list(): SlowStatement[] {
    return [...this.#statements.values()].sort((one, other) => other.slowestMs - one.slowestMs);
  }

  /** Records a slow request. `nowMs` must come from a monotonic clock. */
  add(request: SlowRequest, nowMs: number): void {
    if (!this.#admits(request.durationMs, nowMs)) return;
    const text = textOf(request);
    if (text === null) return;
    const durationMs = Math.round(request.durationMs);
    const known = this.#statements.get(text);
    this.#statements.set(text, {
      text,
      database:
        known !== undefined && known.slowestMs > durationMs ? known.database : request.database,
      count: (known?.count ?? 0) + 1,
      totalMs: (known?.totalMs ?? 0) + durationMs,
      slowestMs: Math.max(known?.slowestMs ?? 0, durationMs),
    });
    if (this.#statements.size <= STATEMENTS_MAX) return;
    const fastest = this.list().at(-1);
    if (fastest !== undefined) this.#statements.delete(fastest.text);
  }

  #admits(durationMs: number, nowMs: number): boolean {
    if (nowMs - this.#secondSinceMs >= 1_000) {
      this.#secondSinceMs = nowMs;
      this.#examined = 0;
      this.#thresholdMs = Math.max(THRESHOLD_MS_MIN, this.#thresholdMs / 2);
    }
    if (durationMs < this.#thresholdMs) return false;
    this.#examined += 1;
    if (this.#examined === RATE_MAX) {
      this.#examined = 0;
      this.#thresholdMs *= 2;
    }
    return true;
  }
}
