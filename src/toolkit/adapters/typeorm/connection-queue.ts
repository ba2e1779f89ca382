/**
 * Shares the single connection of a data source among concurrent callers.
 *
 * On better-sqlite3 every call joins the open transaction, which is safe because no other request
 * runs between its statements. Over a network, requests interleave, so only the code that began the
 * transaction joins it. Other calls wait for it to end. See docs/decisions/clients.md#adapters.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { SqlConnection } from "../../../client/adapter/sql-connection.ts";
import { BalsaError } from "../../../model/errors.ts";
import { clearTimeout, setTimeout } from "../../../std/timers.ts";

/** Identifies a transaction. It is created before the BEGIN is sent. */
export interface Ticket<Owner> {
  readonly owner: Owner;
}

interface Waiter<Owner> {
  /** The transaction that the statement begins, or null if it does not begin one. */
  readonly ticket: Ticket<Owner> | null;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

/** The connections of a data source. `ConnectionQueue` describes the members. */
export type Connections<Owner> = Pick<
  ConnectionQueue<Owner>,
  "joined" | "isInTransaction" | "enter" | "run" | "close"
>;

/**
 * A queue of statements waiting for the connection. `Owner` is the type of the query runners that
 * issue them.
 */
export class ConnectionQueue<Owner> {
  readonly #connection: SqlConnection;
  readonly #idleMs: number;
  readonly #context = new AsyncLocalStorage<Ticket<Owner>>();
  readonly #waiting: Waiter<Owner>[] = [];
  /** The open transaction. */
  #holder: Ticket<Owner> | null = null;
  /** The number of statements in progress. If a transaction is open, they all belong to it. */
  #running = 0;
  #idleTimer: NodeJS.Timeout | undefined;
  /**
   * Whether the open transaction has been idle for too long, probably because it is deadlocked with
   * a queued call.
   */
  #isStalled = false;

  /** @param idleMs after this time, the leader rolls back an idle transaction */
  constructor(connection: SqlConnection, idleMs: number) {
    this.#idleMs = idleMs;
    this.#connection = connection;
  }

  /** The owner of the open transaction, if the calling code began it. */
  get joined(): Owner | undefined {
    return this.#holder === this.#context.getStore() ? this.#holder?.owner : undefined;
  }

  isInTransaction(owner: Owner): boolean {
    return this.#holder?.owner === owner || this.joined !== undefined;
  }

  /**
   * Marks the calling code, and everything it starts or awaits from now on, as part of the owner's
   * next transaction.
   */
  enter(owner: Owner): Ticket<Owner> {
    const ticket = { owner };
    this.#context.enterWith(ticket);
    return ticket;
  }

  /**
   * Executes a statement once the connection is available to it.
   *
   * @param ticket from `enter`, if the statement begins a transaction
   * @throws BalsaError NESTED_CALL if the statement is waiting for another caller's transaction,
   *   which has stalled
   */
  async run<T>(
    owner: Owner,
    ticket: Ticket<Owner> | null,
    execute: (connection: SqlConnection) => Promise<T>,
  ): Promise<T> {
    if (this.isInTransaction(owner)) {
      this.#running += 1;
      // Yield once, like the other branch, so that the statement cannot overtake its BEGIN.
      await Promise.resolve();
    } else {
      await new Promise<void>((resolve, reject) => {
        this.#waiting.push({ ticket, resolve, reject });
        this.#admit();
      });
    }
    clearTimeout(this.#idleTimer);
    this.#isStalled = false;
    try {
      return await execute(this.#connection);
    } finally {
      this.#running -= 1;
      if (this.#running === 0) this.#onIdle();
    }
  }

  /** Releases the connection, rolling back any open transaction. */
  async close(): Promise<void> {
    await this.#connection.release();
    this.#onIdle();
  }

  #onIdle(): void {
    clearTimeout(this.#idleTimer);
    if (this.#connection.isInTransaction) {
      this.#idleTimer = setTimeout(() => {
        this.#isStalled = true;
        this.#admit();
      }, this.#idleMs);
    } else {
      this.#holder = null;
      this.#isStalled = false;
      this.#admit();
    }
  }

  #admit(): void {
    if (this.#isStalled)
      for (const { reject } of this.#waiting.splice(0)) reject(stalled(this.#idleMs));
    while (this.#holder === null) {
      const [next] = this.#waiting;
      if (next === undefined || (next.ticket !== null && this.#running > 0)) return;
      this.#waiting.shift();
      this.#holder = next.ticket;
      this.#running += 1;
      next.resolve();
    }
  }
}

function stalled(idleMs: number): BalsaError {
  const message =
    `this call is blocked by a transaction on the same data source that has been idle for ${idleMs / 1000} s: ` +
    "if the call belongs to that transaction, use its queryRunner.manager; otherwise commit or roll back the transaction";
  return new BalsaError("NESTED_CALL", message);
}
