/**
 * The one connection of a data source, shared by concurrent callers.
 *
 * On better-sqlite3 every call joins an open transaction, but no other request runs between its statements. Here others do run,
 * so only the code that has begun the transaction joins it, and other calls wait for its end. See docs/decisions/adapters.md.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { SqlConnection } from "../../client/sql-connection.ts";
import { BalsaError } from "../../model/errors.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";

/** The default of `idleMs`: after this time the leader has rolled the transaction back. */
const IDLE_MS = 5_000;

/** Stands for one transaction, from before its BEGIN. */
export interface Ticket<Owner> {
  readonly owner: Owner;
}

interface Waiter<Owner> {
  /** Null for a statement outside of a transaction. */
  readonly ticket: Ticket<Owner> | null;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

/** `Owner`: a query runner. */
export class ConnectionQueue<Owner> {
  readonly #connection: SqlConnection;
  readonly #context = new AsyncLocalStorage<Ticket<Owner>>();
  readonly #waiting: Waiter<Owner>[] = [];
  /** The open transaction. */
  #holder: Ticket<Owner> | null = null;
  /** Statements in progress: either all belong to the holder, or there is no holder. */
  #running = 0;
  #idleTimer: NodeJS.Timeout | undefined;
  /** Whether the holder has been idle for too long, probably because it waits for a call that waits for it. */
  #isStalled = false;

  constructor(connection: SqlConnection) {
    this.#connection = connection;
  }

  /** The owner of the open transaction, if the calling code has begun it. */
  get joined(): Owner | undefined {
    return this.#holder === this.#context.getStore() ? this.#holder?.owner : undefined;
  }

  isInTransaction(owner: Owner): boolean {
    return this.#holder?.owner === owner || this.joined !== undefined;
  }

  /** Marks the calling code, and all that it starts or awaits from now on, as part of the next transaction of this owner. */
  enter(owner: Owner): Ticket<Owner> {
    const ticket = { owner };
    this.#context.enterWith(ticket);
    return ticket;
  }

  /**
   * Executes a statement when it is its turn.
   *
   * @param ticket from `enter`, if the statement begins a transaction
   * @throws BalsaError NESTED_CALL if the open transaction of other code does not continue
   */
  async run<T>(
    owner: Owner,
    ticket: Ticket<Owner> | null,
    execute: (connection: SqlConnection) => Promise<T>,
  ): Promise<T> {
    if (this.isInTransaction(owner)) {
      this.#running += 1;
      // Takes as long as the other branch, so that it does not overtake its BEGIN.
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

  /** Rolls back an open transaction. */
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
      }, IDLE_MS);
    } else {
      this.#holder = null;
      this.#isStalled = false;
      this.#admit();
    }
  }

  #admit(): void {
    if (this.#isStalled) for (const { reject } of this.#waiting.splice(0)) reject(stalled());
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

function stalled(): BalsaError {
  const message =
    `this call waited for a transaction of the same data source, which has been idle for ${IDLE_MS / 1000} s: ` +
    "if the call belongs to that transaction, use its queryRunner.manager; otherwise commit it or roll it back";
  return new BalsaError("NESTED_CALL", message);
}
