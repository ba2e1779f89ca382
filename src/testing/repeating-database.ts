/**
 * A client whose transactions with `retries` run their function twice.
 *
 * A function that has side effects fails a service's tests this way, not its first conflict in production.
 */

import { Client } from "../client/client.ts";
import { Database } from "../client/database.ts";
import {
  type CallOptions,
  type ConnectOptions,
  type ResolvedCallOptions,
  resolveCallOptions,
  resolveConnectOptions,
  resolveTransactionOptions,
  type TransactionOptions,
} from "../client/options.ts";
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

  override async transaction<T>(
    run: (tx: Transaction) => Promise<T>,
    options: TransactionOptions = {},
  ): Promise<T> {
    checkFunction(run);
    const { retries } = resolveTransactionOptions(this.#options, options).call;
    if (retries === 0) return super.transaction(run, options);
    let isRepeated = false;
    const runTwice = async (tx: Transaction): Promise<T> => {
      if (isRepeated) return run(tx);
      isRepeated = true;
      // A conflict discards errors too.
      await Promise.allSettled([(async () => run(tx))()]);
      const message = "the function runs again, because this client has repeatTransactions";
      throw new BalsaError("TRANSACTION_ABORTED", message, { facts: { reason: "conflict" } });
    };
    // The additional run uses none of the service's retries, unless it has the maximum.
    return super.transaction(runTwice, { ...options, retries: Math.min(retries + 1, 100) });
  }
}
