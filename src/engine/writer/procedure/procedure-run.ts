/**
 * Runs a procedure's function, and provides the `tx` through which it executes statements.
 *
 * The function can catch SQLite's errors. Any other error is recorded here before it is thrown, and
 * fails the call regardless of what the function does next.
 */

import { createHook } from "node:async_hooks";
import { fileURLToPath } from "node:url";
import { withoutChecks } from "../../../model/check-pragmas.ts";
import { BalsaError, type Failure, failure, toError, toFailure } from "../../../model/errors.ts";
import type { Limits } from "../../../model/limits.ts";
import type { ProcedureTransaction } from "../../../model/procedure.ts";
import {
  type ColumnDefinition,
  plucked,
  type RowShape,
  type StatementResult,
} from "../../../model/result.ts";
import { type SyncExecutor, SyncQuery, SyncStatement } from "../../../model/sync-statement.ts";
import { UnrunQueries } from "../../../model/unrun-queries.ts";
import type { Args } from "../../../model/value.ts";
import type { ExecuteOutcome } from "../../../ports/engine.ts";
import { packageFile } from "../../../std/package-files.ts";
import {
  decodeArguments,
  encodeReturned,
  type ProcedureCall,
} from "../../../wire/procedure-codec.ts";
import { type DecodedResult, decodeBatchResult } from "../../../wire/result-codec.ts";
import { encodeBatch, encodeScript } from "../../../wire/statement-codec.ts";
import { EngineFault } from "../../shared/sqlite/engine-fault.ts";
import { isSqlite } from "../request/request-outcome.ts";
import { isRequiring } from "./required-files.ts";

export type ProcedureFunction = (tx: ProcedureTransaction, ...args: unknown[]) => unknown;

type Outcome = Extract<ExecuteOutcome, { kind: "answer" | "failure" | "broken" }>;

/** The open transaction in which a procedure runs. */
export interface ProcedureSteps {
  /** Executes an encoded balsa.v1.Batch. If `isOneRowEnough`, a read stops after its first row. */
  run(batch: Uint8Array, isOneRowEnough: boolean): Outcome;
  nest(kind: "savepoint" | "release" | "rollbackTo"): Outcome;
}

type State =
  | { readonly kind: "idle" | "returned" }
  /** A step has started. The state remains if the stack overflows in the middle of the step. */
  | { readonly kind: "stepping" }
  | { readonly kind: "failed"; readonly outcome: Exclude<Outcome, { kind: "answer" }> }
  /** A step threw an error that is meant for the executor or ends the process. */
  | { readonly kind: "interrupted"; readonly error: unknown };

const IDLE: State = { kind: "idle" };
const STEPPING: State = { kind: "stepping" };
const RETURNED: State = { kind: "returned" };
/** Maximum length of each text that is copied from a thrown error. */
const TEXT_MAX = 4_000;
/**
 * The errors that `tx` has thrown for SQLite. They reach the caller unchanged, unlike errors that a
 * procedure creates.
 */
const sqliteErrors = new WeakMap<object, Failure>();

let running: ProcedureRun | null = null;

const ASYNCHRONOUS: ReadonlyMap<string, string> = new Map([
  ["PROMISE", "a promise"],
  ["Timeout", "a timer"],
  ["Immediate", "a timer"],
  ["FSREQCALLBACK", "an asynchronous file operation"],
]);
/**
 * Detects work that would silently never run, because the writer does not return to the event loop.
 */
const asynchronousWork = createHook({
  init(_id, type) {
    const what = ASYNCHRONOUS.get(type);
    if (what === undefined || running === null || isLoadingModule()) return;
    running.refuse(`created ${what}; procedures must be synchronous, so remove async and await`);
  },
});

/**
 * Whether the top-level code of a required or built-in module is running. That code may not use
 * `tx`, so its asynchronous work is ignored, as it is during the import. Only the stack reveals
 * that Node is loading a built-in module.
 */
function isLoadingModule(): boolean {
  const { stackTraceLimit } = Error;
  Reflect.set(Error, "stackTraceLimit", Number.POSITIVE_INFINITY);
  const { stack } = new Error();
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  return /node:internal\/(modules\/cjs\/loader|bootstrap\/realm):/.test(String(stack));
}

/**
 * Makes calls fail if they create promises or timers. This slows down all promises, so only the
 * writer process enables it.
 */
export function detectAsynchronousWork(): void {
  asynchronousWork.enable();
}

/**
 * Fails the running call, if there is one.
 * @param problem completes the sentence "procedure NAME …"
 */
export function refuseRunningCall(problem: string): void {
  running?.refuse(problem);
}

/** Returns the running call, or null if there is none or it is executing a statement. */
export function activeRun(): ProcedureRun | null {
  return running?.isStepping === false ? running : null;
}

/**
 * Runs `callback` as soon as the running procedure has returned.
 * @returns false if the procedure's own code is not running
 */
export function deferInRunningCall(callback: () => void): boolean {
  return !isRequiring() && activeRun()?.deferred.push(callback) !== undefined;
}

export class ProcedureRun {
  /**
   * The callbacks of `process.nextTick` and `queueMicrotask`. Streams need them, but they must not
   * use `tx`.
   */
  readonly deferred: (() => void)[] = [];
  readonly limits: Limits;
  readonly unrun = new UnrunQueries();
  readonly #call: ProcedureCall;
  readonly #steps: ProcedureSteps;
  #state: State = IDLE;
  #hasReturned = false;
  #abandoned: Failure | null = null;

  constructor(call: ProcedureCall, steps: ProcedureSteps, limits: Limits) {
    this.#call = call;
    this.#steps = steps;
    this.limits = limits;
  }

  get isStepping(): boolean {
    return this.#state === STEPPING;
  }

  /**
   * Calls the function and encodes its result. The caller must commit or roll back.
   *
   * @throws whatever a step threw, such as NeedsSavepoint or EngineFault
   */
  run(procedure: ProcedureFunction): Outcome {
    let outcome: Outcome;
    running = this;
    try {
      outcome = this.#invoke(procedure);
    } catch (error) {
      outcome = { kind: "failure", failure: thrownFailure(this.#call.name, error) };
    }
    this.#hasReturned = true;
    for (const callback of this.deferred) {
      try {
        callback();
      } catch (error) {
        if (outcome.kind === "answer") this.#fail(thrownFailure(this.#call.name, error));
      }
    }
    running = null;
    const state = this.#state;
    this.#state = RETURNED;
    if (this.#abandoned !== null)
      return { kind: "broken", failure: this.#abandoned, scope: "writer" };
    if (state.kind === "interrupted") throw state.error;
    if (state.kind === "stepping") throw new EngineFault("a procedure interrupted a statement");
    return state.kind === "failed" ? state.outcome : outcome;
  }

  #invoke(procedure: ProcedureFunction): Outcome {
    const args = this.check(() => decodeArguments(this.#call));
    const value = this.#synchronous(procedure(this.#transaction(), ...args));
    const write = this.unrun.findWrite();
    if (write !== null) this.refuse(`built ${write} and never ran it; end each write with .run()`);
    const bytesMax = Math.min(this.limits.requestBytes, this.limits.resultBytes);
    const result = this.check(() => encodeReturned(this.#call.name, value, bytesMax));
    return { kind: "answer", result, index: 0 };
  }

  #transaction(): ProcedureTransaction {
    const tx: ProcedureTransaction = {
      prepare: (sql) =>
        this.check(() => new SyncStatement(sql, (shape) => new StepExecutor(this, sql, shape))),
      sql: (strings, ...values) =>
        this.check(() =>
          this.unrun.built(new SyncQuery(strings, values, (sql) => tx.prepare(sql)), values),
        ),
      exec: (sql) => void this.execute(() => encodeScript(withoutChecks(sql), this.limits), false),
      batch: (statements) => {
        if (!Array.isArray(statements))
          this.refuse("must pass an array of { sql, args } to batch()");
        if (statements.length === 0) return [];
        for (const statement of statements) this.unrun.executed(statement);
        return decodeBatchResult(
          this.execute(() => encodeBatch(statements, this.limits), false),
          "auto",
        );
      },
      transaction: (run) => this.#savepoint(() => run(tx)),
    };
    return tx;
  }

  #savepoint<T>(run: () => T): T {
    this.#step(() => this.#steps.nest("savepoint"));
    const { count } = this.unrun;
    let value: T;
    try {
      value = this.#synchronous(run());
    } catch (error) {
      this.unrun.discardSince(count);
      this.#step(() => this.#steps.nest("rollbackTo"));
      throw error;
    }
    this.#step(() => this.#steps.nest("release"));
    return value;
  }

  #synchronous<T>(value: T): T {
    if (value instanceof Promise) this.refuse("returned a promise; procedures must be synchronous");
    return value;
  }

  /** Executes a batch. @returns an encoded balsa.v1.BatchResult */
  execute(encode: () => Uint8Array, isOneRowEnough: boolean): Uint8Array {
    const batch = this.check(encode);
    return this.#step(() => this.#steps.run(batch, isOneRowEnough));
  }

  #step(run: () => Outcome): Uint8Array {
    if (this.#hasReturned) this.refuse("used tx after it returned; procedures must be synchronous");
    if (isRequiring())
      this.refuse("used tx in the top-level code of a required file; move that code to a function");
    if (this.#state !== IDLE) throw this.#unusable();
    this.#state = STEPPING;
    let outcome: Outcome;
    try {
      outcome = run();
    } catch (error) {
      this.#state = { kind: "interrupted", error };
      throw this.#unusable();
    }
    if (outcome.kind === "answer") {
      this.#state = IDLE;
      return outcome.result;
    }
    const isCatchable = outcome.kind === "failure" && isSqlite(outcome.failure);
    this.#state = isCatchable ? IDLE : { kind: "failed", outcome };
    const error = toError(outcome.failure);
    if (isCatchable) sqliteErrors.set(error, outcome.failure);
    throw error;
  }

  /** Calls a function whose BalsaError must fail the call. */
  check<T>(run: () => T): T {
    try {
      return run();
    } catch (error) {
      if (error instanceof BalsaError) this.#fail(toFailure(error));
      throw error;
    }
  }

  refuse(problem: string): void {
    this.#fail(this.#refusal(problem));
  }

  /**
   * Fails the call and makes the node replace the writer, so that later calls cannot see what the
   * module did about the error.
   */
  abandon(problem: string): void {
    this.#abandoned ??= this.#refusal(problem);
    this.#fail(this.#abandoned);
  }

  #refusal(problem: string): Failure {
    const { name: procedure } = this.#call;
    return failure("REFUSED", `procedure ${procedure} ${problem}`, "not-applied", { procedure });
  }

  #fail(reason: Failure): void {
    if (this.#state !== IDLE) return;
    this.#state = { kind: "failed", outcome: { kind: "failure", failure: reason } };
  }

  #unusable(): Error {
    if (this.#state.kind === "failed") return toError(this.#state.outcome.failure);
    if (this.#state !== RETURNED)
      return new BalsaError("TRANSACTION_ABORTED", "the call was interrupted");
    const problem =
      "used a tx or a statement from an earlier call; prepare statements in each call";
    refuseRunningCall(problem);
    return new BalsaError("REFUSED", `a procedure ${problem}`);
  }
}

class StepExecutor implements SyncExecutor {
  readonly #run: ProcedureRun;
  readonly #sql: string;
  readonly #shape: RowShape;

  constructor(run: ProcedureRun, sql: string, shape: RowShape) {
    this.#run = run;
    this.#sql = sql;
    this.#shape = shape;
  }

  get(args: Args): unknown {
    return this.all(args, true)[0];
  }

  iterate(args: Args): IterableIterator<unknown> {
    return this.all(args).values();
  }

  columns(): ColumnDefinition[] {
    const shape: RowShape = { mode: "object", integers: "auto" };
    return new StepExecutor(this.#run, `DESCRIBE ${this.#sql}`, shape).all(
      [],
    ) as ColumnDefinition[];
  }

  all(args: Args, isOneRowEnough = false): readonly unknown[] {
    const { columns, rows } = this.query(args, isOneRowEnough);
    if (columns.length === 0) {
      const problem = "read rows from a statement that returns none; use run(), or add RETURNING";
      this.#run.refuse(problem);
      throw new BalsaError("REFUSED", `a procedure ${problem}`);
    }
    return rows;
  }

  query(args: Args, isOneRowEnough = false): StatementResult<unknown> {
    const { mode, integers } = this.#shape;
    const statement = { sql: this.#sql, args };
    this.#run.unrun.executed(statement);
    const encode = () => encodeBatch([statement], this.#run.limits);
    const bytes = this.#run.execute(encode, isOneRowEnough);
    const result = decodeBatchResult(bytes, integers, mode !== "object")[0] as DecodedResult;
    return mode === "pluck" ? plucked(result) : result;
  }
}

/** Describes whatever a procedure threw. */
function thrownFailure(procedure: string, error: unknown): Failure {
  const facts: { [name: string]: string } = { procedure };
  let message = "the procedure threw a value that cannot be converted to a string";
  try {
    const fields: { readonly [name: string]: unknown } = Object(error);
    const location = locationOf(fields["stack"]);
    if (location !== null) facts["location"] = location.slice(0, TEXT_MAX);
    const known = sqliteErrors.get(fields);
    if (known !== undefined) return { ...known, facts };
    message = String(fields["message"] ?? error).slice(0, TEXT_MAX);
    for (const name of ["name", "code"]) {
      if (fields[name] !== undefined) facts[name] = String(fields[name]).slice(0, TEXT_MAX);
    }
  } catch {
    // A getter or toString() threw, so report what is known so far.
  }
  return failure("PROCEDURE_FAILED", message, "not-applied", facts);
}

/** Frames name the build or, with source maps, the source, either as a URL or as a path. */
const OWN_CODE = ["dist/", "src/"]
  .map(packageFile)
  .flatMap((url) => [url.href, fileURLToPath(url)]);

/** Returns the innermost stack frame outside Balsa. */
function locationOf(stack: unknown): string | null {
  const frames = typeof stack === "string" ? (stack.match(/(?<=^ {4}at ).*/gm) ?? []) : [];
  return frames.find((frame) => !OWN_CODE.some((own) => frame.includes(own))) ?? null;
}
