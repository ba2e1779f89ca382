/**
 * Batches the consecutive inserts of a script into fewer requests. The result matches sequential
 * execution: if one insert fails, the earlier ones take effect and the later ones do not. See
 * docs/decisions/operations.md#shell.
 */

import { BalsaError, SqlError, type StatementInput } from "../../client/index.ts";
import type { SplitStatement } from "../../model/tokenizer.ts";
import { toInput } from "../sql-file.ts";

export interface QueuedInsert {
  readonly statement: SplitStatement;
  /** The statement with its literals replaced by parameters. */
  readonly input: StatementInput;
  readonly line: number;
}

export interface InsertTarget {
  /** Executes the inserts atomically in one request. */
  insert(inserts: readonly QueuedInsert[]): Promise<void>;
  /**
   * Returns false if batching the inserts could give a different result than running them one by
   * one.
   */
  mayCombine(): Promise<boolean>;
}

/** Wraps an error with the range of script lines covered by the failed request. */
export class LineError extends Error {
  readonly first: number;
  readonly last: number;

  constructor(cause: unknown, first: number, last = first) {
    super("a statement in a script failed", { cause });
    this.first = first;
    this.last = last;
  }
}

/** Batches are small because other writes wait while a request runs. */
const STATEMENTS_MAX = 2_000;
const BYTES_MAX = 1024 * 1024;
/**
 * Statements that cannot be batched, because they return rows or read values that a failed request
 * changes.
 */
const UNBATCHABLE = /\b(returning|last_insert_rowid|changes)\b/i;
/** Error codes indicating that the request had no effect and that a smaller request may succeed. */
const STATEMENT_ERRORS: ReadonlySet<string> = new Set([
  "REFUSED",
  "LIMIT_EXCEEDED",
  "INVALID_ARGUMENT",
]);

export class InsertQueue {
  readonly #target: InsertTarget;
  #inserts: QueuedInsert[] = [];
  #bytes = 0;

  constructor(target: InsertTarget) {
    this.#target = target;
  }

  get isFull(): boolean {
    return this.#inserts.length >= STATEMENTS_MAX || this.#bytes >= BYTES_MAX;
  }

  /** Queues a statement, or returns false if it must be executed on its own. */
  add(statement: SplitStatement, line: number): boolean {
    const { input, effect, bytes } = toInput(statement);
    if (effect !== "rows" || UNBATCHABLE.test(input.sql)) return false;
    this.#inserts.push({ statement, input, line });
    this.#bytes += bytes;
    return true;
  }

  /** Executes the queued statements. @throws LineError */
  async flush(): Promise<void> {
    const inserts = this.#inserts;
    this.#inserts = [];
    this.#bytes = 0;
    // If the check fails, the first statement fails too and reports its line.
    if (inserts.length > 1 && (await this.#target.mayCombine().catch(() => false))) {
      return this.#send(inserts);
    }
    for (const insert of inserts) await this.#send([insert]);
  }

  /** Sends a batch, and bisects it on failure to find the failing statement. */
  async #send(inserts: readonly QueuedInsert[]): Promise<void> {
    try {
      await this.#target.insert(inserts);
    } catch (error) {
      const lineOf = (at: number) => inserts.at(at)?.line ?? 0;
      if (inserts.length === 1 || !isStatementError(error)) {
        throw new LineError(error, lineOf(0), lineOf(-1));
      }
      const half = inserts.length >> 1;
      try {
        await this.#send(inserts.slice(0, half));
        await this.#send(inserts.slice(half));
      } catch (later) {
        // The first error may have ended the transaction, as INSERT OR ROLLBACK does.
        const { cause } = later as LineError;
        const isOver =
          cause === error || (cause instanceof BalsaError && cause.code === "TRANSACTION_ABORTED");
        throw isOver ? new LineError(error, lineOf(error.statementIndex)) : later;
      }
    }
  }
}

function isStatementError(error: unknown): error is SqlError | BalsaError {
  if (error instanceof SqlError) return true;
  return (
    error instanceof BalsaError &&
    error.outcome === "not-applied" &&
    STATEMENT_ERRORS.has(error.code)
  );
}
