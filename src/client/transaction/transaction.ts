/**
 * The interactive transaction that `db.transaction` passes to its function. Each call is a step,
 * and steps run in order.
 */

import { databaseNameOf } from "../../model/databases.ts";
import { BalsaError, SqlError, withSql } from "../../model/errors.ts";
import {
  type ExecResult,
  emptyResult,
  type RowShape,
  type StatementResult,
} from "../../model/result.ts";
import type { StatementInput } from "../../model/statement.ts";
import { routeOf } from "../../model/statement-route.ts";
import type { Row } from "../../model/value.ts";
import type { InnerStepKind } from "../../wire/generated/messages.ts";
import { decodeBatchResult } from "../../wire/result-codec.ts";
import { encodeBatch, encodeScript } from "../../wire/statement-codec.ts";
import { statementAt } from "../../wire/statement-text.ts";
import type { Served } from "../call/served.ts";
import { endingError } from "../call/transaction-call.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedTransactionOptions } from "../options/options.ts";
import { refuseParameters } from "../statement/args.ts";
import { Query, type SqlTag, tagOf } from "../statement/query.ts";
import { toExecResult } from "../statement/statement.ts";
import { type CallMethod, hasSubscribers, ObservedCall } from "../tracking/diagnostics.ts";
import { type OuterReadGuard, runInScope } from "../tracking/transaction-scope.ts";
import type { HeldSteps } from "./held-steps.ts";
import { LargeScript } from "./large-script.ts";
import type { OpenCalls } from "./open-calls.ts";
import { Savepoints } from "./savepoints.ts";
import { TransactionStatement } from "./transaction-statement.ts";
import { notAwaited, type StepResponse } from "./transaction-steps.ts";

const NO_BATCH = new Uint8Array(0);

/** State shared by a transaction and its nested transactions. */
export interface Shared {
  /** The client's `interruption` when the transaction began. */
  readonly interruption: Client["interruption"];
  readonly client: Client;
  readonly options: ResolvedTransactionOptions;
  readonly steps: HeldSteps;
  readonly calls: OpenCalls;
  /** Why the transaction ended before its commit, or null while it is open. */
  ended: BalsaError | null;
}

/**
 * The transaction passed to the `db.transaction` callback. It is used like the database, but its
 * writes take effect atomically when the function returns. A failed statement has no effect, and
 * the transaction continues if the function catches the error. It is rolled back if an error is not
 * handled, or if a call has not finished when the function returns.
 */
export class Transaction {
  /** Functions that run in place of statements with this text; see `withTransaction`. @internal */
  static readonly substitutes = new Map<string, (tx: Transaction) => Promise<unknown>>();
  readonly #shared: Shared;
  readonly #observed: ObservedCall | undefined;
  #state: "open" | "returned" | "threw" = "open";
  /** Whether a nested transaction is open. If so, only the nested transaction may be used. */
  #isNesting = false;
  readonly #savepoints = new Savepoints((kind) => this.#step(kind, NO_BATCH));

  /** Use `db.transaction` to create a `Transaction`. @internal */
  constructor(shared: Shared, observed = shared.options.call.observed) {
    this.#shared = shared;
    this.#observed = observed;
  }

  /** The transaction's node, and how fresh its reads are. `node` is 0 until it opens. */
  get served(): Served {
    return this.#shared.steps.served;
  }

  /** The name of the database that the transaction runs in. */
  get databaseName(): string {
    return databaseNameOf(this.#shared.options.call);
  }

  /**
   * Creates a statement that can be executed repeatedly in this transaction.
   *
   * @throws BalsaError INVALID_ARGUMENT if `sql` is not a string
   * @example
   * const insert = tx.prepare("INSERT INTO country (code) VALUES (?)");
   * for (const code of codes) await insert.run(code);
   */
  prepare<R extends object = Row>(sql: string): TransactionStatement<R> {
    const { options, calls } = this.#shared;
    const execute = (method: CallMethod, statement: StatementInput, shape: RowShape) => {
      calls.unrun.executed(statement);
      const substitute = Transaction.substitutes.get(sql);
      if (substitute !== undefined) return substitute(this).then(() => emptyResult<Row>());
      return this.#observe(method, [statement], () => this.#only(method, statement, shape));
    };
    const { raw, integers } = options.call;
    return new TransactionStatement<R>(
      sql,
      { mode: raw ? "raw" : "object", integers },
      execute,
      calls,
    );
  }

  /** A template tag for statements in this transaction; see `db.sql`. */
  get sql(): SqlTag {
    const tag = tagOf(this);
    return (strings, ...values) => this.#shared.calls.unrun.built(tag(strings, ...values), values);
  }

  /**
   * Executes a script atomically. The transaction continues even if the script fails. The result's
   * `index` is 0.
   *
   * @throws the same errors as `TransactionStatement.run`
   * @example
   * await tx.exec("DELETE FROM street; DELETE FROM city");
   */
  exec(sql: string, ...extra: readonly never[]): Promise<ExecResult> {
    return this.#shared.calls.track(() =>
      this.#observe("exec", [{ sql }], () => this.#exec(sql, extra)),
    );
  }

  async #exec(sql: string, extra: readonly unknown[]): Promise<ExecResult> {
    refuseParameters(sql, extra[0]);
    refuseOptions("exec", extra);
    this.#check();
    const { client, options } = this.#shared;
    const large = LargeScript.of(sql, client.requestLimits);
    if (large !== null) return this.#nest((inner) => large.run(inner), [], this.#observed);
    const savepoint = this.#savepoints.run(sql);
    if (savepoint !== null) {
      await savepoint;
      return toExecResult([emptyResult()], 0, options.call);
    }
    this.#shared.steps.hasWritten = true;
    return toExecResult(await this.#run(encodeScript(sql, client.requestLimits)), 0, options.call);
  }

  /**
   * Executes statements in one round trip, and returns a result for each. If one fails, none of
   * them takes effect.
   *
   * @throws the same errors as `TransactionStatement.run`
   * @example
   * await tx.batch(
   *   codes.map((code) => ({ sql: "INSERT INTO country (code) VALUES (?)", args: [code] })),
   * );
   */
  batch(
    statements: readonly StatementInput[],
    ...extra: readonly never[]
  ): Promise<StatementResult[]> {
    return this.#shared.calls.track(() =>
      this.#observe("batch", statements, () => this.#batch(statements, extra)),
    );
  }

  async #batch(
    statements: readonly StatementInput[],
    extra: readonly unknown[],
  ): Promise<StatementResult[]> {
    refuseOptions("batch", extra);
    if (!Array.isArray(statements)) {
      throw new BalsaError("INVALID_ARGUMENT", "batch() expects an array of { sql, args }");
    }
    if (statements.length === 0) return [];
    Query.checkBatch(statements, this.databaseName);
    for (const statement of statements) this.#shared.calls.unrun.executed(statement);
    return this.#run(this.#encode(statements));
  }

  #encode(statements: readonly StatementInput[]): Uint8Array {
    const { client, steps } = this.#shared;
    const batch = encodeBatch(statements, client.requestLimits);
    steps.hasWritten ||= statements.some(({ sql }) => routeOf(sql) !== "read");
    return batch;
  }

  /**
   * Runs a nested transaction. If the function throws, its changes are rolled back and the outer
   * transaction continues.
   *
   * @throws any error that the function throws
   * @throws BalsaError INVALID_ARGUMENT if options are given or another nested transaction is open;
   *   TRANSACTION_ABORTED or TRANSACTION_TIMEOUT if the outer transaction was rolled back
   * @example
   * try {
   *   await tx.transaction(transfer);
   * } catch (error) {
   *   if (!(error instanceof SqlError)) throw error;
   *   await tx.sql`INSERT INTO failed_transfer (reason) VALUES (${error.message})`.run();
   * }
   */
  transaction<T>(run: (tx: Transaction) => Promise<T>, ...extra: readonly never[]): Promise<T> {
    return this.#shared.calls.track(() =>
      this.#observe("transaction", [], (observed) => this.#nest(run, extra, observed)),
    );
  }

  async #nest<T>(
    run: (tx: Transaction) => Promise<T>,
    extra: readonly unknown[],
    observed: ObservedCall | undefined,
  ): Promise<T> {
    checkFunction(run);
    refuseOptions("transaction", extra);
    this.#check();
    this.#isNesting = true;
    const inner = new Transaction(this.#shared, observed);
    try {
      await this.#step("savepoint", NO_BATCH);
      const { unrun } = this.#shared.calls;
      const { count } = unrun;
      let result: T;
      try {
        result = await inner.enter(run);
      } catch (error) {
        unrun.discardSince(count);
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

  /** Waits for the database's lock and for all earlier writes, like BEGIN IMMEDIATE. @internal */
  async lockDatabase(): Promise<void> {
    this.#check();
    await this.#shared.steps.barrier();
    const { ended } = this.#shared;
    if (ended !== null) throw endingError(ended) ?? ended;
  }

  /** @internal */
  get outerReadGuard(): OuterReadGuard {
    return this.#shared.steps;
  }

  /** Runs the function and then closes this object to further calls. @internal */
  async enter<T>(run: (tx: Transaction) => Promise<T>): Promise<T> {
    const { client, options } = this.#shared;
    const call = async (): Promise<T> => run(this);
    try {
      const result = await (options.readOnly
        ? call()
        : runInScope(client, this.databaseName, this.outerReadGuard, call));
      if (this.#isNesting)
        throw new BalsaError("INVALID_ARGUMENT", "a nested transaction was not awaited");
      this.#state = "returned";
      await this.#savepoints.end("release");
      return result;
    } catch (error) {
      this.#state = "threw";
      throw error;
    }
  }

  #observe<T>(
    method: CallMethod,
    statements: readonly StatementInput[],
    run: (observed?: ObservedCall) => Promise<T>,
  ): Promise<T> {
    if (!hasSubscribers()) return run();
    const observed = new ObservedCall(method, statements, this.databaseName, this.#observed);
    return observed.observe(() => run(observed));
  }

  async #only(
    method: CallMethod,
    statement: StatementInput,
    shape: RowShape,
  ): Promise<StatementResult> {
    this.#check();
    const savepoint = this.#savepoints.run(statement.sql);
    if (savepoint !== null) {
      await savepoint;
      return emptyResult();
    }
    const batch = this.#encode([statement]);
    const showsRowid = method !== "get" && method !== "all";
    const [result] = await this.#run(batch, shape.mode !== "object", shape.integers, showsRowid);
    if (result === undefined) throw new BalsaError("PROTOCOL", "the response contains no result");
    return result;
  }

  async #run(
    batch: Uint8Array,
    raw = this.#shared.options.call.raw,
    integers = this.#shared.options.call.integers,
    showsRowid = true,
  ): Promise<StatementResult[]> {
    this.#check();
    const send = (bytes: Uint8Array) => this.#step("run", bytes);
    const { tracked } = this.#shared.options;
    const { result, rowids } = await (tracked?.send(batch, send) ?? send(batch));
    const results = decodeBatchResult(result, integers, raw, tracked?.rowidBefore);
    if (showsRowid) rowids?.watch(results, integers);
    return results;
  }

  #check(): void {
    if (this.#state === "returned") this.#shared.calls.hasLateCall = true;
    if (this.#state !== "open") throw notAwaited();
    const { client, interruption, ended } = this.#shared;
    if (ended !== null) throw ended;
    if (client.interruption !== interruption)
      throw new BalsaError("CANCELLED", client.interruption?.message ?? "");
    if (!this.#isNesting) return;
    const message = "a nested transaction is open: use the tx passed to its function";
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

/** Rejects options, which would have no effect inside a transaction. */
function refuseOptions(method: string, extra: readonly unknown[]): void {
  if (extra.every((one) => one === undefined)) return;
  const message =
    `tx.${method}() does not accept options: the options of db.transaction apply to the whole transaction. ` +
    "A failed statement has no effect: catch its error to continue, or let it propagate to roll back";
  throw new BalsaError("INVALID_ARGUMENT", message);
}

export function checkFunction(run: unknown): void {
  if (typeof run === "function") return;
  throw new BalsaError(
    "INVALID_ARGUMENT",
    "transaction() expects a function with one argument, tx",
  );
}
