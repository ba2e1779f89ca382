/** Logs refused and administrative calls, in lines with `audit: true`. A flood of refusals cannot fill the disk. */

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

  /** Never omitted. */
  administered(facts: { readonly user: string; readonly method: string }): void {
    this.#logger.info({ audit: true, ...facts }, "an administrator's call");
  }

  /** Never omitted. `owner`, `client`: of the request that `user` has cancelled. */
  cancelled(facts: { readonly [name in "user" | "activity" | "owner" | "client"]: string }): void {
    this.#logger.info({ audit: true, ...facts }, "cancelled a request");
  }

  /** Omitted, and counted in the next line, above 20 lines a second. */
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
