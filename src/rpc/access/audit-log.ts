/**
 * Logs rejected and administrative calls with `audit: true`. Rejections are rate-limited so that
 * they cannot fill the disk.
 */

import type { Logger } from "../../ports/environment.ts";

const LINES_PER_SECOND = 20;

export class AuditLog {
  readonly #logger: Logger;
  #second = 0;
  #lines = 0;
  #omitted = 0;

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  /** Logs an administrative call. These lines are never rate-limited. */
  administered(facts: { readonly user: string; readonly method: string }): void {
    this.#logger.info({ audit: true, ...facts }, "received an administrative call");
  }

  /**
   * Logs that `user` cancelled a request made by `owner` from `client`. These lines are never
   * rate-limited.
   */
  cancelled(facts: { readonly [name in "user" | "activity" | "owner" | "client"]: string }): void {
    this.#logger.info({ audit: true, ...facts }, "cancelled a request");
  }

  /**
   * Logs at most 20 lines per second. The number of omitted lines is reported in the next line that
   * is logged.
   */
  write(level: "info" | "warn", facts: { readonly [name: string]: string }, message: string): void {
    const second = Math.floor(performance.now() / 1000);
    if (second !== this.#second) {
      this.#second = second;
      this.#lines = 0;
    }
    this.#lines += 1;
    if (this.#lines > LINES_PER_SECOND) {
      this.#omitted += 1;
      return;
    }
    const omitted = this.#omitted === 0 ? {} : { omitted: this.#omitted };
    this.#omitted = 0;
    this.#logger[level]({ audit: true, ...facts, ...omitted }, message);
  }
}
