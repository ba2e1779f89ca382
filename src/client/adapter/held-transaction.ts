/**
 * Adapts `db.transaction` for clients that control a transaction with explicit BEGIN and COMMIT
 * statements.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { BalsaError } from "../../model/errors.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import type { Database } from "../database/database.ts";
import type { TransactionOptions } from "../options/options.ts";
import { ROLLED_BACK } from "../tracking/diagnostics.ts";
import type { OuterReadGuard } from "../tracking/transaction-scope.ts";
import type { Transaction } from "../transaction/transaction.ts";

type End = "commit" | "rollback";

interface Started {
  readonly tx: Transaction;
  readonly enter: <T>(run: () => T) => T;
}

export class HeldTransaction {
  /**
   * Calls a function in the transaction's scope, where writes through `db` are rejected because
   * they would deadlock.
   */
  readonly enter: Started["enter"];
  readonly #tx: Transaction;
  readonly #finish: (end: End) => void;
  /** Rejects with `ROLLED_BACK` after a rollback. */
  readonly #outcome: Promise<void>;
  /** Why the transaction ended, or null while it is open. */
  #failure: unknown = null;
  /** The error for a later COMMIT, or null if the transaction may commit. */
  commitRefusal: BalsaError | null = null;

  private constructor({ tx, enter }: Started, finish: (end: End) => void, outcome: Promise<void>) {
    this.enter = enter;
    this.#tx = tx;
    this.#finish = finish;
    this.#outcome = outcome;
  }

  /** @param isImmediate whether to wait for the database's lock, instead of the first statement */
  static async begin(
    db: Database,
    options: TransactionOptions,
    isImmediate: boolean,
  ): Promise<HeldTransaction> {
    const { promise: end, resolve: finish } = withResolvers<End>();
    const { promise: opened, resolve: open } = withResolvers<Started>();
    const outcome = db.transaction(async (tx) => {
      if (isImmediate) await tx.lockDatabase();
      open({ tx, enter: AsyncLocalStorage.snapshot() });
      if ((await end) === "rollback") throw ROLLED_BACK;
    }, options);
    const started = await Promise.race([opened, outcome]);
    if (started === undefined) {
      throw new BalsaError("INTERNAL", "the transaction ended without a commit or rollback");
    }
    return new HeldTransaction(started, finish, outcome);
  }

  /**
   * Executes statements in the transaction.
   * @throws their errors, or BalsaError TRANSACTION_ABORTED if it has ended
   */
  async run<T>(use: (tx: Transaction) => Promise<T>): Promise<T> {
    if (this.#failure !== null) throw this.#over(": send ROLLBACK");
    try {
      return await use(this.#tx);
    } catch (error) {
      // Any other error affects only the statement, and the transaction continues.
      if (error instanceof BalsaError && error.code.startsWith("TRANSACTION_")) {
        this.#failure = error;
      }
      throw error;
    }
  }

  get outerReadGuard(): OuterReadGuard {
    return this.#tx.outerReadGuard;
  }

  /** Commits the transaction. If the commit fails, the transaction has ended too. */
  async commit(): Promise<void> {
    if (this.#failure !== null || this.commitRefusal !== null) {
      await this.rollback();
      throw this.#failure === null ? this.commitRefusal : this.#over("");
    }
    this.#finish("commit");
    try {
      await this.#outcome;
    } catch (error) {
      this.#failure = error;
      throw error;
    }
  }

  /** @throws BalsaError if the transaction read data that may never have been committed */
  async rollback(): Promise<void> {
    this.#finish("rollback");
    try {
      await this.#outcome;
    } catch (error) {
      // Do not report a failure that the client has already seen.
      if (error !== ROLLED_BACK && this.#failure === null) throw error;
    }
  }

  /**
   * The error for statements after the transaction has failed, which would otherwise take effect
   * outside it.
   */
  #over(advice: string): BalsaError {
    const message = `the transaction was rolled back after an earlier error${advice}`;
    return new BalsaError("TRANSACTION_ABORTED", message, { cause: this.#failure });
  }
}
