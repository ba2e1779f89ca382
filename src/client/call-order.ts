/** Orders the concurrent calls of one SQLite connection. docs/decisions/connections.md has the guarantees. */

import { setImmediate as nextTurn } from "node:timers/promises";

/** Other calls never wait for a transaction or a snapshot (a read-only transaction), because its function may wait for them. */
export type CallKind = "read" | "write" | "transaction" | "snapshot";

/** Calls in progress. */
class Pending {
  /** Resolves when all have ended; null: they have. */
  ended: Promise<void> | null = null;

  add(call: Promise<unknown>): void {
    const ended = Promise.allSettled([this.ended, call]).then(() => {
      if (this.ended === ended) this.ended = null;
    });
    this.ended = ended;
  }
}

/** The calls of one callback of the event loop and of its microtasks, such as those in a `Promise.all`. */
interface Turn {
  readonly reads: Pending;
}

export class CallOrder {
  readonly #writes = new Pending();
  /** Those that were issued while no transaction was open, and so cannot be waiting for one. */
  readonly #unblockedWrites = new Pending();
  /** Writes until they are sent. From there the session keeps their order. */
  readonly #unsentWrites = new Pending();
  #turn: Turn | null = null;
  #pragma: Promise<void> | null = null;
  #transactions = 0;
  #running = 0;

  /** Later calls wait for it, and for one more turn, in which a query builder releases the connection that has sent it. */
  async pragma(execute: () => Promise<void>): Promise<void> {
    while (this.#pragma !== null) await this.#pragma;
    const done = execute();
    this.#pragma = Promise.allSettled([done]).then(async () => {
      await nextTurn();
      this.#pragma = null;
    });
    return done;
  }

  /** @param prepare is called after earlier pragmas and before later ones, and returns the function that sends the call */
  async run<T>(kind: CallKind, prepare: () => () => Promise<T>): Promise<T> {
    const turn = this.#currentTurn();
    while (this.#pragma !== null) await this.#pragma;
    this.#running += 1;
    if (kind === "transaction") this.#transactions += 1;
    try {
      const isWrite = kind === "write" || kind === "transaction";
      const result = isWrite ? this.#write(turn, prepare()) : this.#read(prepare());
      if (kind === "read") turn.reads.add(result);
      if (kind === "write") {
        this.#writes.add(result);
        if (this.#transactions === 0) this.#unblockedWrites.add(result);
      }
      return await result;
    } finally {
      if (kind === "transaction") this.#transactions -= 1;
      // Responses arrive together. If their callers continued in one turn, their next calls would wait for each other.
      if (this.#running > 1) await nextTurn();
      this.#running -= 1;
    }
  }

  #read<T>(send: () => Promise<T>): Promise<T> {
    const { ended } = this.#transactions === 0 ? this.#writes : this.#unblockedWrites;
    return ended === null ? send() : ended.then(send);
  }

  #write<T>(turn: Turn, send: () => Promise<T>): Promise<T> {
    if (turn.reads.ended === null && this.#unsentWrites.ended === null) return send();
    const ready = Promise.all([turn.reads.ended, this.#unsentWrites.ended]);
    const result = ready.then(send);
    this.#unsentWrites.add(ready);
    return result;
  }

  #currentTurn(): Turn {
    if (this.#turn !== null) return this.#turn;
    this.#turn = { reads: new Pending() };
    // A tick that a microtask requests runs after all microtasks.
    queueMicrotask(() => {
      process.nextTick(() => {
        this.#turn = null;
      });
    });
    return this.#turn;
  }
}
