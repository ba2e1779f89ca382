/**
 * Orders concurrent calls on a single SQLite connection. It adds to the order within a turn
 * (turn-order.ts) that a read waits for the connection's writes of earlier turns. See
 * docs/SQL.md#the-order-of-concurrent-calls.
 */

import { nextTurn, setImmediate } from "../../std/timers.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import type { Turn, TurnOrder } from "./turn-order.ts";

/**
 * A snapshot is a read-only transaction. A batch of reads is sent like a write, but its result is
 * not stored. The writes of its turn therefore wait for it, or a retry could see their effects.
 */
export type CallKind = "read" | "readBatch" | "write" | "transaction" | "snapshot";

/** Calls in progress. */
class Pending {
  /** Resolves when all calls have finished. Null if no call is in progress. */
  ended: Promise<void> | null = null;

  add(call: Promise<unknown>): void {
    const ended = Promise.allSettled([this.ended, call]).then(() => {
      if (this.ended === ended) this.ended = null;
    });
    this.ended = ended;
  }
}

/** The owner of the order within a turn, such as a `Database`. */
export interface SharedOrder {
  readonly turnOrder: TurnOrder;
}

export class CallOrder {
  /**
   * Whether the transaction that the caller is beginning runs application code. If not, reads treat
   * it as a write.
   */
  hasCallback = () => true;
  /**
   * Set by an adapter that detects deadlocks, so that reads can also wait for the writes that a
   * transaction blocks. Returns what the caller's read must wait for, or null if an open
   * transaction is known to await the read.
   */
  guardRead: ((writes: Promise<unknown>) => Promise<unknown> | null) | null = null;
  readonly #writes = new Pending();
  /**
   * Writes that were issued while no transaction was open, and therefore cannot be blocked by a
   * transaction.
   */
  readonly #unblockedWrites = new Pending();
  readonly #allTransactions = new Pending();
  /**
   * For each transaction that has not sent anything yet, the function that sends its begin request,
   * oldest first.
   */
  readonly #unopened = new Set<() => void>();
  readonly #shared: SharedOrder;
  #pragma: Promise<void> | null = null;
  #transactions = 0;
  #running = 0;

  constructor(shared: SharedOrder) {
    this.#shared = shared;
  }

  /**
   * Executes a pragma. Later calls wait for it and for one more event loop turn, so that a query
   * builder can release the connection that sent it.
   */
  async pragma(execute: () => Promise<void>): Promise<void> {
    while (this.#pragma !== null) await this.#pragma;
    const done = execute();
    this.#pragma = Promise.allSettled([done]).then(async () => {
      await nextTurn();
      this.#pragma = null;
    });
    return done;
  }

  /**
   * @param prepare is called after earlier pragmas and before later ones, and returns the function
   *   that sends the call
   */
  async run<T>(kind: CallKind, prepare: () => () => Promise<T>): Promise<T> {
    const turn = this.#shared.turnOrder.current();
    while (this.#pragma !== null) await this.#pragma;
    this.#running += 1;
    if (kind === "transaction") this.#transactions += 1;
    try {
      const isWrite = kind === "write" || kind === "transaction";
      const isQueued = isWrite || kind === "readBatch";
      const result = isQueued ? this.#write(turn, kind, prepare()) : this.#read(turn, prepare());
      if (kind === "read" || kind === "readBatch") turn.reads.add(result);
      if (isWrite) turn.writes.add(result);
      if (kind === "transaction") this.#allTransactions.add(result);
      if (kind === "write" || (isWrite && !this.hasCallback())) {
        this.#writes.add(result);
        if (this.#transactions === 0) this.#unblockedWrites.add(result);
      }
      return await result;
    } finally {
      if (kind === "transaction") this.#transactions -= 1;
      // An ORM may defer a call to the next tick, which is the turn of the next response's caller.
      if (this.#running > 1) await nextTurn();
      this.#running -= 1;
    }
  }

  /** Resolves when earlier writes have finished. Call it before closing the client. */
  async drain({ transactions }: { readonly transactions: boolean }): Promise<void> {
    // A query builder may not have forwarded its calls yet.
    await nextTurn();
    if (transactions) await this.#allTransactions.ended;
    await this.#writes.ended;
  }

  /**
   * Reserves the position of a transaction that has not sent anything yet. `open` is called before
   * any later write is sent.
   *
   * @returns a function to call with true when the transaction sends its own begin request, or with
   *   false when it ends
   */
  reserve(open: () => void): (isOpening: boolean) => void {
    this.#unopened.add(open);
    return (isOpening) => {
      if (isOpening && this.#unopened.has(open)) this.#openBefore(open);
      this.#unopened.delete(open);
    };
  }

  #openBefore(later: (() => void) | null): void {
    for (const open of this.#unopened) {
      if (open === later) return;
      this.#unopened.delete(open);
      open();
    }
  }

  /**
   * Sends a read. Without `guardRead`, it waits for as few writes as possible, because a
   * transaction may be awaiting it.
   */
  #read<T>(turn: Turn, send: () => Promise<T>): Promise<T> {
    const { ended } = this.#transactions === 0 ? this.#writes : this.#unblockedWrites;
    let blocked: Promise<unknown> | null = turn.beforeRead();
    if (this.guardRead !== null && this.#transactions > 0 && (blocked ?? this.#writes.ended))
      blocked = this.guardRead(Promise.all([blocked, this.#writes.ended]));
    return ended === null && blocked === null ? send() : Promise.all([ended, blocked]).then(send);
  }

  #write<T>(turn: Turn, kind: CallKind, run: () => Promise<T>): Promise<T> {
    const send = () => {
      if (kind !== "transaction") this.#openBefore(null);
      return run();
    };
    const ready = this.#shared.turnOrder.beforeWrite(kind === "readBatch" ? null : turn);
    return ready === null ? send() : ready.then(send);
  }
}

/** The queue position of a connection's first statement. */
export interface IssuePlace {
  readonly ready: Promise<void>;
  /** Must be called when the statement is issued. */
  readonly onIssued: () => void;
}

/**
 * Issues the first statements of connections in the order in which the connections were requested,
 * as a pool of size one would. A query builder takes longer to issue the first statement of a
 * stream or a transaction, so each statement waits for its predecessor or for the next event loop
 * turn.
 */
export class IssueQueue {
  #last: Promise<void> = Promise.resolve();

  next(): IssuePlace {
    const ready = this.#last;
    const { promise, resolve } = withResolvers<void>();
    this.#last = promise;
    setImmediate(resolve);
    return { ready, onIssued: resolve };
  }
}
