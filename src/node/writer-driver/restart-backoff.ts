/**
 * Decides when to restart the writer process after it exits.
 * Most exits cause an immediate restart. Exponential backoff applies if the system is out of disk
 * space, file descriptors or processes, or if the same log entry keeps crashing the writer. A
 * request that crashes the writer twice is rejected, and a database that does so is quarantined.
 * The node halts only if it cannot open its catalog at startup.
 */

import { type Failure, failure } from "../../model/errors.ts";
import { type Problem, problem } from "../../model/problems.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import type { NodeId } from "../../raft/entry.ts";
import { backoffMs } from "../../std/backoff.ts";
import { noSpace } from "../unavailable-errors.ts";
import type { WriteRequest } from "./write-request.ts";

/** The node halts at startup after this many failed attempts to open the catalog. */
const START_ATTEMPTS_MAX = 5;
const DELAY_MS_MIN = 1_000;
const DELAY_MS_MAX = 30_000;
/**
 * Maximum delay during a resource shortage. It is short because the shortage can end at any moment.
 */
const SHORTAGE_DELAY_MS_MAX = 4_000;
/**
 * Matches errors that indicate a full disk, or a process that could not be spawned or could not
 * open its files.
 */
const SHORTAGE = /\b(NO_SPACE|SQLITE_FULL|EMFILE|ENFILE)\b|\bspawn .*\b(EAGAIN|ENOMEM)\b/;
/**
 * Matches other errors that a full disk can cause, for example in the WAL index or when a file is
 * created.
 */
const POSSIBLE_SHORTAGE = /\bSQLITE_(IOERR|CANTOPEN)/;
/**
 * Matches exits that are caused by the state of the catalog or the host rather than by the request.
 */
const ENGINE_FAULT = /^(SQLITE_|UNKNOWN_SQLITE_|ENGINE)/;
/** This many crashes within `CRASHES_MINUTES` are a problem. A single faulty request causes two. */
const CRASHES_MIN = 3;
const CRASHES_MINUTES = 5;

export interface WriterExit {
  readonly reason: string;
  /**
   * The requests that were executing, in order. Empty if the process was applying entries,
   * committing or idle.
   */
  readonly executing: readonly WriteRequest[];
  /**
   * Whether the process is known to have been opening, repairing or applying entries to one
   * database.
   */
  readonly isInDatabase?: boolean;
  /** Whether that database is quarantined already. */
  readonly isRepairing?: boolean;
  /** Whether the disk is nearly full. */
  readonly isLowOnSpace: boolean;
  /** The first entry that has not been applied, or null if no writer has opened the catalog yet. */
  readonly nextIndex: number | null;
}

export class RestartBackoff {
  readonly #environment: Environment;
  readonly #onPaused: (error: Failure | null) => void;
  #delayMs = DELAY_MS_MIN;
  #timer: Timer | null = null;
  #isActive = false;
  /** The number of consecutive exits without progress. */
  #exits = 0;
  /**
   * The most recent crashes, latest first. A shortage is not a crash, and is reported as a full
   * disk.
   */
  #crashes: readonly { readonly atMs: number; readonly reason: string }[] = [];

  /**
   * `onPaused` receives the reason when a backoff begins, and null when the writer has recovered.
   */
  constructor(environment: Environment, onPaused: (error: Failure | null) => void) {
    this.#environment = environment;
    this.#onPaused = onPaused;
  }

  /**
   * Classifies an exit and returns the action to take. A `Failure` means a restart with backoff and
   * explains why.
   * The requests that were executing are retried one at a time, so that a second crash identifies
   * the culprit.
   */
  exited(exit: WriterExit): Failure | "restart" | "quarantine" | "halt" {
    const { reason, executing, isLowOnSpace, nextIndex } = exit;
    if (SHORTAGE.test(reason) || (isLowOnSpace && POSSIBLE_SHORTAGE.test(reason))) {
      return noSpace(`the writer ran out of disk space, file descriptors or processes: ${reason}`);
    }
    this.#exits += 1;
    const crash = { atMs: this.#environment.monotonicMs(), reason };
    this.#crashes = [crash, ...this.#crashes].slice(0, CRASHES_MIN);
    // An operator or the kernel can kill the process at any moment, so that counts only if it
    // recurs without progress.
    const mayBeChance =
      reason.endsWith("signal SIGKILL") && this.#exits === 1 && exit.isRepairing !== true;
    if (exit.isInDatabase === true && !mayBeChance) {
      this.#exits = 0;
      return "quarantine";
    }
    if (nextIndex === null) return this.#exits < START_ATTEMPTS_MAX ? "restart" : "halt";
    for (const request of executing) request.crashes += 1;
    const [first] = executing;
    const isCulprit = executing.length === 1 && first !== undefined && first.crashes > 1;
    if (isCulprit && !ENGINE_FAULT.test(reason)) first.fail(crashed(reason));
    else if (isCulprit || (executing.length === 0 && this.#exits > 1)) {
      const where = isCulprit
        ? "while executing a write"
        : `before applying log entry ${nextIndex}`;
      const times = this.#exits > 1 ? ` ${this.#exits} times in a row` : "";
      const message = `this node's writer process exited${times} ${where}: ${reason}`;
      return failure("UNAVAILABLE", `${message}; restarting it with backoff`);
    }
    return "restart";
  }

  /** Reports repeated crashes, even if each new writer makes progress. */
  problems(id: NodeId): Problem[] {
    const sinceMs = this.#environment.monotonicMs() - CRASHES_MINUTES * 60_000;
    const recent = this.#crashes.filter(({ atMs }) => atMs > sinceMs);
    if (recent.length < CRASHES_MIN) return [];
    const count = `at least ${CRASHES_MIN} times in the last ${CRASHES_MINUTES} minutes`;
    const reason = recent[0]?.reason.replaceAll(/\s+/g, " ");
    const message = `the writer process of node ${id} has crashed ${count}, most recently: ${reason}`;
    return [problem("WRITER_CRASHING", message, "find the cause in the node's log")];
  }

  /** Calls `restart` after the current delay, and doubles the delay. */
  schedule(error: Failure, restart: () => void): void {
    this.#timer = this.#environment.after(this.#delayMs, restart);
    const max = error.code === "NO_SPACE" ? SHORTAGE_DELAY_MS_MAX : DELAY_MS_MAX;
    this.#delayMs = backoffMs(this.#delayMs, 1, max);
    if (this.#isActive) return;
    this.#isActive = true;
    this.#onPaused(error);
  }

  /** Ends the backoff because the writer has applied all committed entries. */
  recovered(): void {
    if (!this.#isActive) return;
    this.#isActive = false;
    this.#onPaused(null);
  }

  /** Ends the backoff and resets the delay, because the writer has made progress. */
  reset(): void {
    this.#exits = 0;
    this.#delayMs = DELAY_MS_MIN;
    this.recovered();
  }

  /** Called when all files have been replaced, which may have removed the cause. */
  forgetCrashes(): void {
    this.#crashes = [];
  }

  cancel(): void {
    this.#timer?.cancel();
  }
}

export function crashed(reason: string): Failure {
  const message =
    "the write crashed the writer process on every attempt, so it was not applied and will not be retried";
  return failure("PROCESS_CRASHED", `${message}: ${reason}`, "not-applied", { reason });
}
