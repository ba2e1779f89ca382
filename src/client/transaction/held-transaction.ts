/** A transaction that is ended from outside: `db.transaction` for clients that send BEGIN and COMMIT. */

import { AsyncLocalStorage } from "node:async_hooks";
import { BalsaError } from "../../model/errors.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import type { Database } from "../database.ts";
import { ROLLED_BACK } from "../diagnostics.ts";
import type { TransactionOptions } from "../options.ts";
import type { Transaction } from "./transaction.ts";

type End = "commit" | "rollback";

interface Started {
  readonly tx: Transaction;
  readonly enter: <T>(run: () => T) => T;
}

export class HeldTransaction {
  /** Calls a function as if `db.transaction` did: a write through `db` in it is refused, because it would wait forever. */
  readonly enter: Started["enter"];
  readonly #tx: Transaction;
  readonly #finish: (end: End) => void;
  /** Rejects with `ROLLED_BACK` after a rollback. */
  readonly #outcome: Promise<void>;
  /** Why it is over; null while it is open. */
  #failure: unknown = null;

  private constructor({ tx, enter }: Started, finish: (end: End) => void, outcome: Promise<void>) {
    this.enter = enter;
    this.#tx = tx;
    this.#finish = finish;
    this.#outcome = outcome;
  }

  static async begin(db: Database, options: TransactionOptions): Promise<HeldTransaction> {
    const { promise: end, resolve: finish } = withResolvers<End>();
    const { promise: opened, resolve: open } = withResolvers<Started>();
    const outcome = db.transaction(async (tx) => {
      open({ tx, enter: AsyncLocalStorage.snapshot() });
      if ((await end) === "rollback") throw ROLLED_BACK;
    }, options);
    const started = await Promise.race([opened, outcome]);
    if (started === undefined) {
      throw new BalsaError("INTERNAL", "a transaction ended before its end");
    }
    return new HeldTransaction(started, finish, outcome);
  }

  /** Executes statements in it. @throws their errors; BalsaError TRANSACTION_ABORTED if it is over */
  async run<T>(use: (tx: Transaction) => Promise<T>): Promise<T> {
    if (this.#failure !== null) throw this.#over();
    try {
      return await use(this.#tx);
    } catch (error) {
      // Any other error is the statement's: it left nothing, and the transaction goes on.
      if (error instanceof BalsaError && error.code.startsWith("TRANSACTION_")) {
        this.#failure = error;
      }
      throw error;
    }
  }

  /** If it fails, the transaction is rolled back, but its client must still send ROLLBACK. */
  async commit(): Promise<void> {
    if (this.#failure !== null) {
      await this.rollback();
      throw this.#over();
    }
    this.#finish("commit");
    try {
      await this.#outcome;
    } catch (error) {
      this.#failure = error;
      throw error;
    }
  }

  /** @throws BalsaError if what the transaction has read may never have been committed */
  async rollback(): Promise<void> {
    this.#finish("rollback");
    try {
      await this.#outcome;
    } catch (error) {
      // A failure that the client has seen already needs no second report.
      if (error !== ROLLED_BACK && this.#failure === null) throw error;
    }
  }

  /** Without it, what follows a failed statement would take effect outside of a transaction. */
  #over(): BalsaError {
    const message = "the transaction was rolled back after an earlier error: send ROLLBACK";
    return new BalsaError("TRANSACTION_ABORTED", message, { cause: this.#failure });
  }
}
