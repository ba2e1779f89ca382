/**
 * The requests that one process is executing for the leader, and the deadlines of the running one.
 * The writer and each side writer have their own.
 */

import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import type { Engine, Writer } from "../../ports/engine.ts";
import { Deque } from "../../std/deque.ts";
import {
  RUN_MS_MIN,
  type RunningRequest,
  reasonToStop,
  SLOW_CPU_MS_MIN,
  type StopReason,
} from "./run-limits.ts";
import type { WriteRequest } from "./write-request.ts";

export interface ExecutionLimits {
  readonly engine: Pick<Engine, "untrusted">;
  readonly writeDeadlineMs: number;
  readonly procedureDeadlineMs: number;
}

/** How the running request affects other requests. */
export type Contention = Pick<
  RunningRequest,
  "isMovable" | "hasSideWriter" | "isContended" | "blocksCommit"
>;

export const MAY_APPLY = "The write may still be applied";

export class Execution {
  /** Requests that were sent to the process and have no outcome yet, in order. */
  readonly requests: Deque<WriteRequest>;
  /** When the first of them started to run. */
  headSinceMs = 0;
  readonly #limits: ExecutionLimits;
  /**
   * Whether the process has loaded its procedures. The time that this takes does not count against
   * the first call.
   */
  #hasProcedures = false;
  /** The call that waited for the import. */
  #firstCall: WriteRequest | undefined;
  /** The call that had exceeded its time limit at the last check. */
  #overdueCall: WriteRequest | null = null;

  constructor(limits: ExecutionLimits, requests = new Deque<WriteRequest>()) {
    this.requests = requests;
    this.#limits = limits;
  }

  sent(request: WriteRequest, nowMs: number): void {
    if (this.requests.length === 0) this.headSinceMs = nowMs;
    this.requests.push(request);
  }

  proceduresLoaded(nowMs: number): void {
    this.#hasProcedures = true;
    this.#firstCall = this.requests.first();
    this.headSinceMs = nowMs;
  }

  /** Removes and returns the requests, because the process is gone. */
  lose(): WriteRequest[] {
    this.#hasProcedures = false;
    return this.requests.drain();
  }

  isSlow({ busyMs }: Pick<Writer, "busyMs">, nowMs: number): boolean {
    return busyMs >= SLOW_CPU_MS_MIN && nowMs - this.headSinceMs >= SLOW_CPU_MS_MIN;
  }

  /** Returns why the running request must stop, or null. Call this periodically. */
  check(writer: Writer, nowMs: number, contention: Contention): StopReason | null {
    const head = this.requests.first();
    if (head === undefined) return null;
    const { procedureDeadlineMs, writeDeadlineMs, engine } = this.#limits;
    const ranMs = nowMs - this.headSinceMs;
    const isOverdue = head.isCall && this.#hasProcedures && ranMs >= procedureDeadlineMs;
    // A call gets one more interval, because its outcome may be waiting in the pipe if this process
    // has been paused.
    const isRunaway = isOverdue && this.#overdueCall === head;
    this.#overdueCall = isOverdue ? head : null;
    const isImporting = head.isCall && !this.#hasProcedures;
    let isExpired = nowMs >= head.deadlineAtMs && ranMs >= RUN_MS_MIN;
    // Replacing the writer would discard the import, so callers with short deadlines could prevent
    // it from ever completing.
    if (isExpired && (isImporting || head === this.#firstCall)) {
      const message = `the call timed out because the leader had to import its procedures. ${MAY_APPLY}`;
      if (!head.isOver) head.fail(failure("DEADLINE_EXCEEDED", message, "unknown"));
      isExpired = false;
    }
    return reasonToStop({
      ...contention,
      ranMs,
      isSlow: this.isSlow(writer, nowMs),
      isDiscarded: head.isDiscarded,
      isExpired,
      limit: isRunaway
        ? { what: "procedure", ms: procedureDeadlineMs }
        : { what: "write", ms: head.isLongRunning ? Infinity : writeDeadlineMs },
      isImporting,
      ownLimit: writer.timeLimit,
      isUntrusted: engine.untrusted?.has(head.database),
    });
  }
}

export function tooMuchMemory(bytes: number, limitBytes: number): Failure {
  const subject = `the process that executed the write (${bytes} bytes of memory)`;
  return toFailure(limitExceeded("memoryBytes", limitBytes, subject, "split the write"));
}
