/**
 * Decides when the writer process is started again after it has ended.
 * At once after most ends; with exponential backoff while the disk is full, processes or files are short, or the same log
 * entry ends it again. A request that ends the process twice is refused. The node halts only if it cannot open its database
 * when it starts.
 */

import { type Failure, failure } from "../../model/errors.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import { backoffMs } from "../../std/backoff.ts";
import { noSpace } from "../unavailable-errors.ts";
import type { WriteRequest } from "./write-request.ts";

/** The node halts after this many processes that could not open the database at its start. */
const STARTS_MAX = 5;
const DELAY_MS_MIN = 1_000;
const DELAY_MS_MAX = 30_000;
/** Most delay while space, files or processes are short: that may pass at any moment. */
const SHORTAGE_DELAY_MS_MAX = 4_000;
/** A full disk as SQLite reports it for a write, or a process that cannot start or open its files. */
const SHORTAGE = /\b(NO_SPACE|SQLITE_FULL|EMFILE|ENFILE)\b|\bspawn .*\b(EAGAIN|ENOMEM)\b/;
/** Other errors that a full disk can cause: in the WAL's index, or when a file is created. */
const MAYBE_SHORTAGE = /\bSQLITE_(IOERR|CANTOPEN)/;
/** The process ended itself because of the machine's state: the request is not the cause. */
const ENGINE = /^(SQLITE_|UNKNOWN_SQLITE_|ENGINE)/;

export interface WriterExit {
  readonly reason: string;
  /** Requests that were in the process, in order; empty if it applied entries, committed or was idle. */
  readonly executing: readonly WriteRequest[];
  /** The disk is nearly full. */
  readonly isLow: boolean;
  /** The first entry that the database lacks; null: no writer has opened the database yet. */
  readonly nextIndex: number | null;
}

export class RestartBackoff {
  readonly #environment: Environment;
  readonly #changed: (why: Failure | null) => void;
  #delayMs = DELAY_MS_MIN;
  #timer: Timer | null = null;
  #isActive = false;
  /** Processes that ended in a row without any progress. */
  #exits = 0;

  /** `changed`: the node has no writer for this reason; null: it has one again. */
  constructor(environment: Environment, changed: (why: Failure | null) => void) {
    this.#environment = environment;
    this.#changed = changed;
  }

  /** True if a writer that ended with this message lacked space, files or processes. */
  isShortage(reason: string, isLow: boolean): boolean {
    return SHORTAGE.test(reason) || (isLow && MAYBE_SHORTAGE.test(reason));
  }

  /**
   * Requests that were in the process are executed one at a time afterwards (`WriteRequest.deaths`), so that a second exit
   * shows which one is the cause. @returns what to do; a failure: restart with backoff, and why
   */
  exited({ reason, executing, isLow, nextIndex }: WriterExit): Failure | "restart" | "halt" {
    if (this.isShortage(reason, isLow)) {
      return noSpace(`the writer lacks space, open files or processes: ${reason}`);
    }
    this.#exits += 1;
    if (nextIndex === null) return this.#exits < STARTS_MAX ? "restart" : "halt";
    for (const request of executing) request.deaths += 1;
    const [first] = executing;
    const isFound = executing.length === 1 && first !== undefined && first.deaths > 1;
    if (isFound && !ENGINE.test(reason)) first.fail(crashed(reason));
    else if (isFound || (executing.length === 0 && this.#exits > 1)) {
      const where = isFound
        ? "while it executed a write"
        : `before log entry ${nextIndex} was applied`;
      const message = `the writer process of this node ended ${this.#exits} times in a row, ${where}: ${reason}`;
      return failure("UNAVAILABLE", `${message}; it is started again with growing pauses`);
    }
    return "restart";
  }

  begin(why: Failure, restart: () => void): void {
    this.#timer = this.#environment.after(this.#delayMs, restart);
    const max = why.code === "NO_SPACE" ? SHORTAGE_DELAY_MS_MAX : DELAY_MS_MAX;
    this.#delayMs = backoffMs(this.#delayMs, 1, max);
    if (this.#isActive) return;
    this.#isActive = true;
    this.#changed(why);
  }

  /** A writer has applied everything that is committed. */
  end(): void {
    if (!this.#isActive) return;
    this.#isActive = false;
    this.#changed(null);
  }

  /** A writer has applied or executed something. */
  progressed(): void {
    this.#exits = 0;
    this.#delayMs = DELAY_MS_MIN;
    this.end();
  }

  cancel(): void {
    this.#timer?.cancel();
  }
}

function crashed(reason: string): Failure {
  const message =
    "the write ended the writer process each time it was executed, and is not executed again; nothing of it took effect";
  return failure("PROCESS_CRASHED", `${message}: ${reason}`, "not-applied", { reason });
}
