/**
 * Returns reads that have waited longer than their `maxWaitMs`, so that their clients can try
 * another node (docs/decisions/reads.md#follower-reads). Reads are not registered here. A timer
 * finds them in the queues that hold them.
 */

import { type Failure, failure } from "../../model/errors.ts";
import type { Readers } from "../../ports/engine.ts";
import type { Environment } from "../../ports/environment.ts";
import type { ReadGate } from "./read-gate.ts";

export interface WaitLimitsParts {
  readonly environment: Pick<Environment, "after">;
  readonly gate: Pick<ReadGate, "waiters" | "isOnLeader">;
  readonly readers: Pick<Readers, "queries" | "grow">;
}

export interface LimitedRead {
  readonly hasWaitLimit: boolean;
  /** Adds to the time that the read has waited, and returns whether it has exceeded its limit. */
  addWait(ms: number): boolean;
  handBack(why: Failure): void;
}

/**
 * Waits are counted in sweeps rather than by the clock, so that a stalled event loop does not make
 * reads overdue.
 */
const SWEEP_MS = 20;

const NO_READER = returned("reader", "no reader process became free");
const NO_DATA = returned("data", "this node could not confirm that its data is fresh enough");

export class WaitLimits {
  readonly #parts: WaitLimitsParts;
  #isWatching = false;

  constructor(parts: WaitLimitsParts) {
    this.#parts = parts;
  }

  /** Starts the timer, which runs until no read with a limit is left. */
  watch(): void {
    if (this.#isWatching) return;
    this.#isWatching = true;
    this.#parts.environment.after(SWEEP_MS, () => this.#sweep());
  }

  #sweep(): void {
    this.#isWatching = false;
    const { gate, readers } = this.#parts;
    const atGate = gate.waiters().filter(isLimited);
    const admitted = (readers.queries?.() ?? []).filter(({ sink }) => isLimited(sink));
    // A running read is watched too, because it is queued again if its reader is replaced.
    if (atGate.length + admitted.length > 0) this.watch();
    // No other node has fresher data than the leader.
    if (!gate.isOnLeader) for (const read of overdue(atGate)) read.handBack(NO_DATA);
    const queued = admitted.filter(({ state }) => state === "waiting");
    const late = overdue(queued.map(({ sink }) => sink).filter(isLimited));
    // Use all of this node's readers before those of other nodes.
    if (late.length > 0 && readers.grow?.() !== true)
      for (const read of late) read.handBack(NO_READER);
  }
}

function isLimited<T extends object>(read: T): read is T & LimitedRead {
  return "hasWaitLimit" in read && read.hasWaitLimit === true;
}

function overdue(reads: readonly LimitedRead[]): LimitedRead[] {
  return reads.filter((read) => read.addWait(SWEEP_MS));
}

function returned(waitedFor: "reader" | "data", why: string): Failure {
  const message = `the read was not started within max_wait_ms: ${why}; try another node`;
  return failure("UNAVAILABLE", message, "not-applied", { waitedFor });
}
