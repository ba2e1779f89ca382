/**
 * Orders the reads and writes that a client issues to one database in one turn, such as the calls
 * in a `Promise.all`. Reads of other turns, which may belong to other requests, do not wait.
 * See docs/SQL.md#the-order-of-concurrent-calls.
 */

import { isInTransaction } from "./transaction-scope.ts";
import { atTurnEnd } from "./turns.ts";

/** A call, or the promise of its result. */
type Work = Promise<unknown> | { untilEnd(): Promise<void> | null };

/** Calls in progress. Adding one costs no promise until another call has to wait for it. */
class Issued {
  #added: Work[] | null = null;
  #ended: Promise<unknown> | null = null;

  add(work: Work): void {
    if (this.#added === null) this.#added = [work];
    else this.#added.push(work);
  }

  /** Resolves when all calls so far have finished. Null if there have been none. */
  get ended(): Promise<unknown> | null {
    if (this.#added !== null) {
      const ends = this.#added.map((work) => ("untilEnd" in work ? work.untilEnd() : work));
      this.#ended = Promise.allSettled([this.#ended, ...ends]);
      this.#added = null;
    }
    return this.#ended;
  }
}

export class Turn {
  readonly reads = new Issued();
  /** Includes transactions. */
  readonly writes = new Issued();

  /** Returns what a read must wait for: nothing in a transaction, which may block the writes. */
  beforeRead(): Promise<unknown> | null {
    const { ended } = this.writes;
    return ended === null || isInTransaction() ? null : ended;
  }
}

export class TurnOrder {
  #turn: Turn | null = null;
  /** Resolves when the last waiting write may be sent. After that, the session keeps the order. */
  #unsent: Promise<unknown> | null = null;
  readonly #deferred: (() => void)[] = [];
  readonly #endTurn = (): void => {
    this.#turn = null;
  };

  get isIdle(): boolean {
    return this.#turn === null && this.#unsent === null && this.#deferred.length === 0;
  }

  /** Returns the turn of a call that is being issued. */
  current(): Turn {
    this.issueDeferred();
    if (this.#turn !== null) return this.#turn;
    atTurnEnd(this.#endTurn);
    this.#turn = new Turn();
    return this.#turn;
  }

  /**
   * Returns what a write must wait for. The caller must send it as soon as that resolves.
   * @param turn is null if the call need not wait for reads
   */
  beforeWrite(turn: Turn | null): Promise<unknown> | null {
    const reads = turn?.reads.ended ?? null;
    if (reads === null && this.#unsent === null) return null;
    const ready = Promise.all([reads, this.#unsent]);
    const unsent = Promise.allSettled([ready]).then(() => {
      if (this.#unsent === unsent) this.#unsent = null;
    });
    this.#unsent = unsent;
    return ready;
  }

  /** Runs a transaction at its place in the order. */
  transaction<T>(isReadOnly: boolean, run: () => Promise<T>): Promise<T> {
    const turn = this.current();
    const ready = isReadOnly ? turn.beforeRead() : this.beforeWrite(turn);
    const result = ready === null ? run() : ready.then(run);
    if (!isReadOnly) turn.writes.add(result);
    return result;
  }

  /** Makes the next call, or `issueDeferred`, call `issue` first. */
  defer(issue: () => void): void {
    this.#deferred.push(issue);
  }

  issueDeferred(): void {
    if (this.#deferred.length > 0) for (const issue of this.#deferred.splice(0)) issue();
  }
}
