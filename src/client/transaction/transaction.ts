/** An interactive transaction, as the function given to `db.transaction` uses it. Each call is a step, in order. */

import { BalsaError, SqlError, withSql } from "../../model/errors.ts";
import { type ExecResult, emptyResult, type StatementResult } from "../../model/result.ts";
import type { StatementInput } from "../../model/statement.ts";
import type { Row } from "../../model/value.ts";
import type { InnerStepKind } from "../../wire/generated/messages.ts";
import { decodeBatchResult } from "../../wire/result-codec.ts";
import { encodeBatch, encodeScript } from "../../wire/statement-codec.ts";
import { statementAt } from "../../wire/statement-text.ts";
import { refuseParameters } from "../args.ts";
import { BLOB_TABLES, isKeyWithoutTables } from "../blob/blob-tables.ts";
import type { Client } from "../client.ts";
import type { Served } from "../connection/served.ts";
import { type CallMethod, hasSubscribers, ObservedCall } from "../diagnostics.ts";
import type { ResolvedTransactionOptions } from "../options.ts";
import { type SqlTag, tagOf } from "../query.ts";
import { toExecResult } from "../statement.ts";
import type { OpenCalls } from "./open-calls.ts";
import { Savepoints } from "./savepoints.ts";
import { endingError } from "./transaction-call.ts";
import { runInScope } from "./transaction-scope.ts";
import { TransactionStatement } from "./transaction-statement.ts";
import type { StepResponse, TransactionSteps } from "./transaction-steps.ts";

const NO_BATCH = new Uint8Array(0);

/** What all transactions nested in one share. */
export interface Shared<S extends TransactionSteps = TransactionSteps> {
  /** That of the client when the transaction began. */
  readonly interruption: Client["interruption"];
  readonly client: Client;
  readonly options: ResolvedTransactionOptions;
  readonly steps: S;
  readonly calls: OpenCalls;
  /** Why it is over before its commit; null while it is open. */
  ended: BalsaError | null;
}

/**
 * Given to the function of `db.transaction`. It is used as the database is, but what it does takes effect when the
 * function has returned, all together or not at all. A statement that fails leaves nothing; the transaction goes on,
 * unless its error is thrown out of the function.
 */
export class Transaction {
  readonly #shared: Shared;
  readonly #observed: ObservedCall | undefined;
  #state: "open" | "over" = "open";
  /** A nested transaction is open, and the only one to be used. */
  #isNesting = false;
  readonly #savepoints = new Savepoints((kind) => this.#step(kind, NO_BATCH));

  /** Made by `Database.transaction`. */
  constructor(shared: Shared, observed = shared.options.call.observed) {
    this.#shared = shared;
    this.#observed = observed;
  }

  /** Which node it runs on, and how fresh what it reads is. Node 0: none has it open, or not before its first statement. */
  get served(): Served {
    return this.#shared.steps.served;
  }

  /** A statement that can be executed many times in this transaction. */
  prepare<R extends object = Row>(sql: string): TransactionStatement<R> {
    const { options, calls } = this.#shared;
    const execute = (method: CallMethod, statement: StatementInput, raw: boolean) => {
      return this.#observe(method, [statement], () => this.#only(statement, raw));
    };
    return new TransactionStatement<R>(sql, options.call.raw, execute, calls);
  }

  /** The tag for statements with their values, as `db.sql`. */
  get sql(): SqlTag {
    return tagOf(this);
  }

  /** Executes a script. It takes effect as a whole or fails as a whole; the transaction goes on in either case. `index` is 0. */
  exec(sql: string, ...beside: readonly never[]): Promise<ExecResult> {
    return this.#shared.calls.track(() =>
      this.#observe("exec", [{ sql }], () => this.#exec(sql, beside)),
    );
  }

  async #exec(sql: string, beside: readonly unknown[]): Promise<ExecResult> {
    refuseParameters(sql, beside[0]);
    refuseOptions("exec", beside);
    this.#check();
    const savepoint = this.#savepoints.run(sql);
    const { client, options } = this.#shared;
    if (savepoint !== null) {
      await savepoint;
      return toExecResult([emptyResult()], 0, options.call);
    }
    return toExecResult(await this.#run(encodeScript(sql, client.requestLimits)), 0, options.call);
  }

  /** Executes statements in one round trip, and returns a result each. If one fails, none of them leaves anything. */
  batch(
    statements: readonly StatementInput[],
    ...beside: readonly never[]
  ): Promise<StatementResult[]> {
    return this.#shared.calls.track(() =>
      this.#observe("batch", statements, () => this.#batch(statements, beside)),
    );
  }

  async #batch(
    statements: readonly StatementInput[],
    beside: readonly unknown[],
  ): Promise<StatementResult[]> {
    refuseOptions("batch", beside);
    if (!Array.isArray(statements)) {
      throw new BalsaError("INVALID_ARGUMENT", "batch() takes a list of { sql, args }");
    }
    if (statements.length === 0) return [];
    return this.#run(encodeBatch(statements, this.#shared.client.requestLimits));
  }

  /** A transaction inside this one: if the function throws, what it did is undone, and this one goes on. */
  transaction<T>(run: (tx: Transaction) => Promise<T>, ...beside: readonly never[]): Promise<T> {
    return this.#shared.calls.track(() =>
      this.#observe("transaction", [], (observed) => this.#nest(run, beside, observed)),
    );
  }

  async #nest<T>(
    run: (tx: Transaction) => Promise<T>,
    beside: readonly unknown[],
    observed: ObservedCall | undefined,
  ): Promise<T> {
    checkFunction(run);
    refuseOptions("transaction", beside);
    this.#check();
    this.#isNesting = true;
    const inner = new Transaction(this.#shared, observed);
    try {
      await this.#step("savepoint", NO_BATCH);
      let result: T;
      try {
        result = await inner.enter(run);
      } catch (error) {
        if (this.#shared.ended === null) {
          await inner.#savepoints.end("rollbackTo");
          await this.#step("rollbackTo", NO_BATCH);
        }
        throw error;
      }
      await this.#step("release", NO_BATCH);
      return result;
    } finally {
      this.#isNesting = false;
    }
  }

  /** For run-transaction.ts alone: runs the function, after which nothing more can be done here. */
  async enter<T>(run: (tx: Transaction) => Promise<T>): Promise<T> {
    const { client, options } = this.#shared;
    const call = async (): Promise<T> => run(this);
    try {
      const result = await (options.readOnly ? call() : runInScope(client, call));
      if (!this.#isNesting) {
        await this.#savepoints.end("release");
        return result;
      }
    } finally {
      this.#state = "over";
    }
    throw new BalsaError("INVALID_ARGUMENT", "a nested transaction was not awaited");
  }

  #observe<T>(
    method: CallMethod,
    statements: readonly StatementInput[],
    run: (observed?: ObservedCall) => Promise<T>,
  ): Promise<T> {
    if (!hasSubscribers()) return run();
    const observed = new ObservedCall(method, statements, this.#observed);
    return observed.observe(() => run(observed));
  }

  async #only(statement: StatementInput, raw: boolean): Promise<StatementResult> {
    this.#check();
    const savepoint = this.#savepoints.run(statement.sql);
    if (savepoint !== null) {
      await savepoint;
      return emptyResult();
    }
    const batch = encodeBatch([statement], this.#shared.client.requestLimits);
    const [result] = await this.#run(batch, raw);
    if (result === undefined) throw new BalsaError("PROTOCOL", "an answer without a result");
    return result;
  }

  async #run(batch: Uint8Array, raw = this.#shared.options.call.raw): Promise<StatementResult[]> {
    this.#check();
    const send = (bytes: Uint8Array) =>
      this.#step("run", bytes).catch(async (error: unknown) => {
        if (!isKeyWithoutTables(error)) throw error;
        await this.#step("run", encodeScript(BLOB_TABLES, this.#shared.client.requestLimits));
        return this.#step("run", bytes);
      });
    const { tracked, call } = this.#shared.options;
    const { result, rowids } = await (tracked?.send(batch, send) ?? send(batch));
    const { integers } = call;
    const results = decodeBatchResult(result, integers, raw, tracked?.rowidBefore);
    rowids?.watch(results, integers);
    return results;
  }

  #check(): void {
    if (this.#state === "over") {
      throw new BalsaError(
        "INVALID_ARGUMENT",
        "the transaction has ended: await each statement in it",
      );
    }
    const { client, interruption, ended } = this.#shared;
    if (ended !== null) throw ended;
    if (client.interruption !== interruption)
      throw new BalsaError("CANCELLED", client.interruption?.message ?? "");
    if (!this.#isNesting) return;
    const message = "a nested transaction is open: use the tx that its function receives";
    throw new BalsaError("INVALID_ARGUMENT", message);
  }

  async #step(kind: InnerStepKind, batch: Uint8Array): Promise<StepResponse> {
    const { steps, options } = this.#shared;
    // A nested transaction that only reads has nothing to undo.
    if (options.readOnly && kind !== "run") return { result: NO_BATCH, rowids: null };
    try {
      return await steps.step(kind, batch);
    } catch (cause) {
      const error = endingError(this.#shared.ended) ?? this.#shared.ended ?? cause;
      throw error instanceof SqlError
        ? withSql(error, statementAt(batch, error.statementIndex))
        : error;
    }
  }
}

/** Options that have no effect here are refused, not ignored. */
function refuseOptions(method: string, beside: readonly unknown[]): void {
  if (beside.every((one) => one === undefined)) return;
  const message =
    `tx.${method}() takes no options: those of db.transaction hold for all of it. ` +
    "A statement that fails leaves nothing: catch its error to go on, or let it out to roll back";
  throw new BalsaError("INVALID_ARGUMENT", message);
}

export function checkFunction(run: unknown): void {
  if (typeof run === "function") return;
  throw new BalsaError("INVALID_ARGUMENT", "transaction() takes a function of one argument, tx");
}
