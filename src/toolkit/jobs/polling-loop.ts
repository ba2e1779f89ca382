/** Shared code of the loops in which workers and schedules poll one database for due jobs. */

import type { Database } from "../../client/index.ts";
import { backoffMs } from "../../std/backoff.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";
import { DAY_MS } from "./job-options.ts";

/** How long a loop pauses after its first database error. */
export const ERROR_PAUSE_MS = 1_000;
const ERROR_PAUSE_MS_MAX = 30_000;
/**
 * The other databases stop waiting for a request after this long, because its database may be
 * locked or out of service.
 */
export const STALL_MS = 250;
export const NEVER = Number.POSITIVE_INFINITY;

export interface PollingLoop {
  /** Runs until it is stopped. Never rejects. */
  run(): Promise<void>;
  stop(graceMs: number): void;
  /** Makes the loop read its table again. */
  changed(): void;
}

export interface LoopParts {
  readonly db: Database;
  onError(error: unknown): void;
  /**
   * Null if the loop is the only one. Otherwise it waits for `changed`, and neither polls nor
   * watches.
   */
  readonly group: LoopGroup | null;
}

export interface LoopGroup {
  /** Aborts when the group stops. */
  readonly signal: AbortSignal;
  /**
   * Runs requests that can wait, a few at a time, because each may open a file. They are skipped
   * once the group stops.
   */
  throttle(run: () => Promise<void>): Promise<void>;
  /** Removes the loop, whose database is gone. */
  leave(): void;
}

/** An interruptible sleep. */
export class Alarm {
  #wake: () => void = () => {};

  /**
   * Resolves after the delay, which is limited to 20 days, or when `wake` is called. Only one
   * caller may sleep at a time.
   */
  sleep(delayMs: number): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, Math.min(Math.max(1, Math.ceil(delayMs)), 20 * DAY_MS));
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }

  wake(): void {
    this.#wake();
  }
}

/** Backs off after consecutive errors, and reports only the first one with each code. */
export class ErrorBackoff {
  readonly #onError: (error: unknown) => void;
  readonly #reported = new Set<string>();
  #count = 0;

  constructor(onError: (error: unknown) => void) {
    this.#onError = onError;
  }

  /**
   * Returns how long to pause. The pause stays short in an outage, so that work resumes as soon as
   * it ends.
   */
  failed(error: unknown): number {
    if (!this.#reported.has(codeOf(error))) this.#onError(error);
    this.#reported.add(codeOf(error));
    if (isOutage(error)) return ERROR_PAUSE_MS;
    return backoffMs(ERROR_PAUSE_MS, this.#count++, ERROR_PAUSE_MS_MAX);
  }

  succeeded(): void {
    this.#reported.clear();
    this.#count = 0;
  }
}

/** Whether the error may affect the whole cluster, and end at any moment. */
export function isOutage(error: unknown): boolean {
  if (isTooSlow(error)) return false;
  return /^(DEADLINE_EXCEEDED|UNAVAILABLE|NO_LEADER|OVERLOADED|NO_SPACE|CANCELLED)$/.test(
    codeOf(error),
  );
}

/** Whether a write has exceeded the time limit of its database. */
export function isTooSlow(error: unknown): boolean {
  return Object(error).facts?.limit === "writeMs";
}

export function codeOf(error: unknown): string {
  return (error as { code?: string }).code ?? "";
}
