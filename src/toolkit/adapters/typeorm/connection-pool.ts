/**
 * Gives each transaction of a data source its own connection, so that transactions that lock rows
 * run concurrently. As with TypeORM's PostgreSQL driver, other calls do not wait for them.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { SqlConnection } from "../../../client/adapter/sql-connection.ts";
import type { Database } from "../../../client/database/database.ts";
import { ConnectionTracker } from "../../../client/tracking/connection-tracker.ts";
import type { Connections, Ticket } from "./connection-queue.ts";

/** A connection, for one transaction or for one statement outside transactions. */
interface Checkout<Owner> {
  readonly ticket: Ticket<Owner> | null;
  readonly connection: SqlConnection;
  /** The number of statements in progress. */
  running: number;
}

export class ConnectionPool<Owner> implements Connections<Owner> {
  readonly #db: Database;
  readonly #tracker = new ConnectionTracker();
  readonly #context = new AsyncLocalStorage<Ticket<Owner>>();
  readonly #transactions = new Map<Owner, Checkout<Owner>>();

  constructor(db: Database) {
    this.#db = db;
  }

  get joined(): Owner | undefined {
    const ticket = this.#context.getStore();
    const isOpen = ticket !== undefined && this.#transactions.get(ticket.owner)?.ticket === ticket;
    return isOpen ? ticket.owner : undefined;
  }

  isInTransaction(owner: Owner): boolean {
    return this.#transactionOf(owner) !== undefined;
  }

  #transactionOf(owner: Owner): Checkout<Owner> | undefined {
    return this.#transactions.get(owner) ?? this.#transactions.get(this.joined ?? owner);
  }

  enter(owner: Owner): Ticket<Owner> {
    const ticket = { owner };
    this.#context.enterWith(ticket);
    return ticket;
  }

  async run<T>(
    owner: Owner,
    ticket: Ticket<Owner> | null,
    execute: (connection: SqlConnection) => Promise<T>,
  ): Promise<T> {
    const checkout = this.#transactionOf(owner) ?? this.#checkOut(ticket);
    const { connection } = checkout;
    checkout.running += 1;
    try {
      return await execute(connection);
    } finally {
      checkout.running -= 1;
      if (checkout.running === 0 && !connection.isInTransaction) {
        if (checkout.ticket !== null) this.#transactions.delete(checkout.ticket.owner);
        await connection.release();
      }
    }
  }

  #checkOut(ticket: Ticket<Owner> | null): Checkout<Owner> {
    const connection = new SqlConnection(this.#db, { tracker: this.#tracker });
    const checkout = { ticket, connection, running: 0 };
    if (ticket !== null) this.#transactions.set(ticket.owner, checkout);
    return checkout;
  }

  async close(): Promise<void> {
    const open = [...this.#transactions.values()];
    this.#transactions.clear();
    await Promise.all(open.map(({ connection }) => connection.release()));
  }
}
