/**
 * Logs connection failures. Each reason is logged at most once every ten seconds, so that a flood
 * cannot fill the disk.
 */

import type { Logger } from "../ports/environment.ts";

const REPEAT_MS = 10_000;
const REASONS_MAX = 100;

export class ConnectionLog {
  readonly #logger: Logger;
  /** The time at which each reason was last logged. */
  readonly #logged = new Map<string, number>();

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  write(level: "info" | "warn", facts: { readonly [name: string]: unknown }, reason: string): void {
    const nowMs = performance.now();
    if (nowMs - (this.#logged.get(reason) ?? Number.NEGATIVE_INFINITY) < REPEAT_MS) return;
    if (this.#logged.size >= REASONS_MAX) this.#logged.clear();
    this.#logged.set(reason, nowMs);
    this.#logger[level](facts, reason);
  }
}
