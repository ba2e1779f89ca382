/**
 * A client whose transactions with `retries` run their function twice.
 *
 * This way, a function with side effects fails in a service's tests rather than on its first
 * conflict in production.
 */

import { Client } from "../client/core/client.ts";
import { Database } from "../client/database/database.ts";
import {
  type CallOptions,
  type ConnectOptions,
  inDatabase,
  type ResolvedCallOptions,
  resolveCallOptions,
  resolveConnectOptions,
  resolveTransactionOptions,
  type TransactionOptions,
} from "../client/options/options.ts";
import { checkFunction, type Transaction } from "../client/transaction/transaction.ts";
import { BalsaError } from "../model/errors.ts";

export function connectRepeating(options: ConnectOptions): Database {
  const { client, call } = resolveConnectOptions(options);
  return new RepeatingDatabase(new Client(client), call);
}

class RepeatingDatabase extends Database {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;

  constructor(client: Client, options: ResolvedCallOptions) {
    super(client, options);
    this.#client = client;
    this.#options = options;
  }

  override with(options: CallOptions): RepeatingDatabase {
    return new RepeatingDatabase(this.#client, resolveCallOptions(this.#options, options));
  }

  override database(name: string): RepeatingDatabase {
    const options = { ...inDatabase(this.#options, name), tracker: undefined };
    return new RepeatingDatabase(this.#client, options);
  }

  override async transaction<T>(
    run: (tx: Transaction) => Promise<T>,
    options: TransactionOptions = {},
  ): Promise<T> {
    checkFunction(run);
    const { call, attempts } = resolveTransactionOptions(this.#options, options);
    const { retries } = call;
    if (retries === 0) return super.transaction(run, options);
    let isRepeated = attempts !== undefined && attempts.retried > 0;
    const runTwice = async (tx: Transaction): Promise<T> => {
      if (isRepeated) return run(tx);
      isRepeated = true;
      // Ignore errors from the first run, as a real conflict would.
      await Promise.allSettled([(async () => run(tx))()]);
      const message = "the transaction is being rerun because repeatTransactions is enabled";
      throw new BalsaError("TRANSACTION_ABORTED", message, { facts: { reason: "conflict" } });
    };
    // The extra run does not count against the service's retries, unless they are already at the
    // maximum.
    return super.transaction(runTwice, { ...options, retries: Math.min(retries + 1, 100) });
  }
}
