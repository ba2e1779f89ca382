/** Keeps a transaction whole if its statements were sent before the client could see a failure. */

import { opensSavepoint } from "../client/transaction/savepoints.ts";
import { controlOf } from "../model/control-statement.ts";
import { BalsaError } from "../model/errors.ts";
import { tokensOf, wordOf } from "../model/tokenizer.ts";

/** Tracks whether a statement of a transaction, or its BEGIN, has failed in one HTTP request. */
export class PipelinedFailure {
  #hasFailed = false;

  /** Records a failure. `sql` is empty if the request was invalid. */
  note(sql: string, wasInTransaction: boolean): void {
    const { kind } = controlOf(sql);
    if (kind === "commit" || kind === "rollback") return;
    this.#hasFailed ||= wasInTransaction || kind === "begin" || opensSavepoint(sql);
  }

  /**
   * Checks a statement that the client has sent unconditionally.
   * @throws BalsaError TRANSACTION_ABORTED if it would commit the rest of the transaction
   */
  check(sql: string, isInTransaction: boolean): void {
    if (!this.#hasFailed) return;
    const [first] = tokensOf(sql);
    const word = wordOf(sql, first);
    const { kind } = controlOf(sql);
    if (word === "rollback") this.#hasFailed = false;
    const commits = isInTransaction ? kind === "commit" || word === "release" : kind !== "keys";
    if (!this.#hasFailed || !commits) return;
    const message =
      "the statement was not executed, because an earlier statement of its transaction failed in the same request: " +
      "send ROLLBACK, and wait for each result before you send COMMIT";
    throw new BalsaError("TRANSACTION_ABORTED", message);
  }
}
