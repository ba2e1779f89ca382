/**
 * Asks the node's thread how fresh its files are, and remembers the answers. The other end is
 * node/read/local-gate.ts.
 */

import type { Worker } from "node:worker_threads";
import { ALL_DATABASES } from "../model/databases.ts";
import type { Failure } from "../model/errors.ts";
import type { Freshness } from "../node/read/local-gate.ts";
import { clearTimeout, performance, setTimeout } from "../std/timers.ts";
import type { FromNodeThread, ToNodeThread } from "./node-thread.ts";

type Admitted = Extract<FromNodeThread, { kind: "admitted" }>;

export const LATEST: Freshness = { consistency: "linearizable", atLeast: 0, maxStalenessMs: 0 };

/**
 * What is known about the files in one epoch. It holds for every snapshot that has the entry
 * `applied`.
 */
export class KnownFreshness {
  readonly epoch: number;
  applied = 0;
  /**
   * The last entry whose effects are visible. It exceeds `applied` if the entries in between have
   * none.
   */
  readable = 0;
  /** The databases that may lack some of these entries, as of the latest answer. */
  behind: readonly string[] = [];
  /** All writes that were acknowledged before this `performance.now()` are visible. */
  confirmedAtMs = Number.NEGATIVE_INFINITY;

  constructor(epoch: number) {
    this.epoch = epoch;
  }
}

export class GateClient {
  readonly #thread: Worker;
  readonly #epoch: Int32Array;
  readonly #pending = new Map<number, (answer: Admitted | null) => void>();
  #known = new KnownFreshness(-1);
  #lastId = 0;

  constructor(thread: Worker, epoch: Int32Array) {
    this.#thread = thread;
    this.#epoch = epoch;
    thread.on("message", (message: FromNodeThread) => {
      if (message.kind === "admitted") this.#pending.get(message.id)?.(message);
      if (message.kind === "refused") this.#pending.get(message.id)?.(null);
    });
    thread.once("exit", () => {
      Atomics.add(epoch, 0, 1);
      for (const answer of this.#pending.values()) answer(null);
    });
  }

  /** Null if the node has stopped serving or begun to replace its files since its last answer. */
  get known(): KnownFreshness | null {
    return Atomics.load(this.#epoch, 0) === this.#known.epoch ? this.#known : null;
  }

  /**
   * Waits until the files are fresh enough. Resolves to null if the node refuses, or after
   * `timeoutMs`.
   */
  admit(freshness: Freshness, timeoutMs: number): Promise<KnownFreshness | null> {
    const [id, askedAtMs] = [++this.#lastId, performance.now()];
    this.#send({ kind: "admit", id, timeoutMs, ...freshness });
    return new Promise((resolve) => {
      const finish = (answer: Admitted | null): void => {
        clearTimeout(timer);
        this.#pending.delete(id);
        resolve(answer && this.#learn(freshness, askedAtMs, answer));
      };
      const timer = setTimeout(() => finish(null), timeoutMs);
      this.#pending.set(id, finish);
    });
  }

  /** Like `admit`, for one log entry in a database, or in `ALL_DATABASES`. */
  async reach(index: number, database: string, timeoutMs: number): Promise<KnownFreshness | null> {
    const { known } = this;
    const isBehind = known?.behind.some((name) => name === database || database === ALL_DATABASES);
    if (known !== null && known.readable >= index && !isBehind) return known;
    return await this.admit(
      { consistency: "session", atLeast: index, maxStalenessMs: 0, database },
      timeoutMs,
    );
  }

  readFailed(failure: Failure): void {
    this.#send({ kind: "read-failed", failure });
  }

  #learn(
    { consistency, atLeast }: Freshness,
    askedAtMs: number,
    { epoch, applied, behind, lagMs }: Admitted,
  ): KnownFreshness {
    if (epoch !== this.#known.epoch) this.#known = new KnownFreshness(epoch);
    const known = this.#known;
    known.behind = behind;
    known.applied = Math.max(known.applied, applied);
    known.readable = Math.max(known.readable, applied, atLeast);
    const ageMs = consistency === "linearizable" ? 0 : lagMs;
    if (ageMs >= 0) known.confirmedAtMs = Math.max(known.confirmedAtMs, askedAtMs - ageMs);
    return known;
  }

  #send(message: ToNodeThread): void {
    this.#thread.postMessage(message);
  }
}
