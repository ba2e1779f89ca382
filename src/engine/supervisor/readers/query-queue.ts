/** The queries that are waiting for a reader, with a separate queue for each user. */

import { CancellableQueue } from "../../../std/deque.ts";
import type { PooledQuery } from "./pooled-query.ts";

export class QueryQueue {
  /** The users' queues, in round-robin order. */
  readonly #queues = new Map<string, UserQueue>();
  /** A fast path for the common case where only one user has a queue. */
  #only: UserQueue | null = null;
  readonly #readersOf: (user: string) => number;
  readonly #isThrottled: (query: PooledQuery) => boolean;

  /**
   * @param readersOf counts the readers that a user occupies
   * @param isThrottled whether a query must wait for its own user's queries, so that other users
   *   overtake it
   */
  constructor(readersOf: (user: string) => number, isThrottled = (_: PooledQuery) => false) {
    this.#isThrottled = isThrottled;
    this.#readersOf = readersOf;
  }

  get size(): number {
    let size = 0;
    for (const queue of this.#queues.values()) size += queue.size;
    return size;
  }

  sizeOf(user: string): number {
    return this.#queues.get(user)?.size ?? 0;
  }

  add(query: PooledQuery): void {
    this.#queueOf(query.user).add(query);
  }

  /** Adds queries at the front, in this order. */
  putBack(queries: readonly PooledQuery[]): void {
    for (const user of new Set(queries.map((query) => query.user)))
      this.#queueOf(user).putBack(queries.filter((query) => query.user === user));
  }

  /**
   * Returns the next query from the user occupying the fewest readers, without removing it from the
   * queue.
   */
  first(): PooledQuery | null {
    if (this.#only !== null) {
      const query = this.#only.first();
      return query !== null && this.#isThrottled(query) ? null : query;
    }
    let best: PooledQuery | null = null;
    for (const [user, queue] of this.#queues) {
      const query = queue.first();
      // There can be thousands of users.
      if (queue.size === 0) this.#queues.delete(user);
      if (query === null || this.#isThrottled(query)) continue;
      if (best === null || this.#readersOf(query.user) < this.#readersOf(best.user)) best = query;
    }
    return best;
  }

  /** Removes the query that `first` returns, and ends its user's turn. */
  shift(): void {
    if (this.#only !== null) return this.#only.shift();
    const user = this.first()?.user;
    if (user === undefined) return;
    const queue = this.#queueOf(user);
    queue.shift();
    if (queue.size === 0) return;
    this.#queues.delete(user);
    this.#queues.set(user, queue);
  }

  /** Removes a query that has just ended. */
  remove(query: PooledQuery): void {
    this.#queueOf(query.user).remove(query);
  }

  /** Moves a query to the back of the queue once its client has stopped applying backpressure. */
  rejoin(query: PooledQuery): void {
    this.#queueOf(query.user).rejoin(query);
  }

  toArray(): PooledQuery[] {
    return [...this.#queues.values()].flatMap((queue) => queue.toArray());
  }

  drain(): PooledQuery[] {
    return [...this.#queues.values()].flatMap((queue) => queue.drain());
  }

  #queueOf(user: string): UserQueue {
    let queue = this.#queues.get(user);
    if (queue === undefined) {
      queue = new UserQueue();
      this.#queues.set(user, queue);
      this.#only = this.#queues.size === 1 ? queue : null;
    }
    return queue;
  }
}

/** A single user's queries. Queries whose clients are applying backpressure are skipped. */
class UserQueue {
  readonly #queue = new CancellableQueue<PooledQuery>(({ ended }) => ended);
  readonly #held = new Set<PooledQuery>();

  get size(): number {
    return this.#queue.size + this.#held.size;
  }

  add(query: PooledQuery): void {
    query.isWaiting = true;
    this.#queue.push(query);
  }

  /** Adds queries at the front, in this order. */
  putBack(queries: readonly PooledQuery[]): void {
    for (const query of queries) query.isWaiting = true;
    this.#queue.unshift(queries);
  }

  /** Returns the next query that is not under backpressure, without removing it from the queue. */
  first(): PooledQuery | null {
    for (let query = this.#queue.first(); query !== undefined; query = this.#queue.first()) {
      if (!query.isHeld) return query;
      this.#queue.shift();
      this.#held.add(query);
    }
    return null;
  }

  /** Removes the query that `first` returned. */
  shift(): void {
    const query = this.#queue.shift();
    if (query !== undefined) query.isWaiting = false;
  }

  /** Removes a query that has just ended. */
  remove(query: PooledQuery): void {
    query.isWaiting = false;
    if (!this.#held.delete(query)) this.#queue.cancelled();
  }

  /** Moves a query to the back of the queue once its client has stopped applying backpressure. */
  rejoin(query: PooledQuery): void {
    if (this.#held.delete(query)) this.#queue.push(query);
  }

  toArray(): PooledQuery[] {
    return [...this.#queue.toArray(), ...this.#held].filter(({ ended }) => !ended);
  }

  drain(): PooledQuery[] {
    const queries = [...this.#queue.drain(), ...this.#held];
    for (const query of queries) query.isWaiting = false;
    this.#held.clear();
    return queries;
  }
}
