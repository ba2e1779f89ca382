/**
 * Keeps `startTransaction()` from committing while its queries are pending. Kysely queues the
 * commit behind them, where the driver cannot tell that they were not awaited. It also attributes
 * unhandled errors to the transaction whose code has caused them.
 */

import type { DatabaseConnection } from "kysely";
import * as kysely from "kysely";
import { resumeAsCallback } from "../../../client/adapter/callback-context.ts";
import type { OuterReadGuard } from "../../../client/tracking/transaction-scope.ts";
import { untilCallsArrive } from "../../../client/transaction/open-calls.ts";

let isInstalled = false;

/**
 * Installs the wrapper, which changes only the transactions of Balsa's dialect.
 * @param onPending is called before the commit of a transaction with a pending query
 */
export function guardControlledCommits(
  isOwn: (adapter: object) => boolean,
  onPending: (connection: DatabaseConnection) => void,
  guardOf: (connection: DatabaseConnection) => OuterReadGuard | undefined,
): void {
  if (isInstalled) return;
  isInstalled = true;
  // With an unsupported version, importing these names would fail before the check.
  const { Command, ControlledTransaction, ControlledTransactionBuilder } = Object.assign(
    {},
    kysely,
  );
  const builder: kysely.ControlledTransactionBuilder<unknown> =
    ControlledTransactionBuilder.prototype;
  const { execute } = builder;
  builder.execute = function () {
    return resumeAsCallback(
      execute.call(this),
      (transaction) => {
        const executor = transaction.getExecutor();
        if (!isOwn(executor.adapter)) return undefined;
        return executor.provideConnection(async (connection) => guardOf(connection));
      },
      true,
    );
  };
  const prototype: kysely.ControlledTransaction<unknown> = ControlledTransaction.prototype;
  const { commit } = prototype;
  prototype.commit = function (this: typeof prototype) {
    const [command, executor] = [commit.call(this), this.getExecutor()];
    if (!isOwn(executor.adapter) || this.isCommitted || this.isRolledBack) return command;
    return new Command(async () => {
      let isLate = false;
      await Promise.all([
        untilCallsArrive().then(() => (isLate = true)),
        executor.provideConnection(async (connection) => isLate && onPending(connection)),
        command.execute(),
      ]);
    });
  };
}
