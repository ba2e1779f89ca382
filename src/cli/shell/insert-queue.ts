/**
 * Collects the consecutive inserts of a script, and sends them in few requests. The result is that of one statement after the
 * other: if one fails, those before it take effect, and no later one does. See docs/decisions/shell-scripts.md.
 */

import { BalsaError, SqlError, type StatementInput } from "../../client/index.ts";
import type { SplitStatement } from "../../model/tokenizer.ts";
import { toInput } from "../sql-file.ts";

export interface QueuedInsert {
  readonly statement: SplitStatement;
  /** The same with literals as parameters. */
  readonly input: StatementInput;
  readonly line: number;
}

export interface InsertTarget {
  /** Executes them as one request: all or none. */
  insert(inserts: readonly QueuedInsert[]): Promise<void>;
  /** False if a request of several inserts could have another result than each one alone. */
  mayCombine(): Promise<boolean>;
}

/** An error, and the lines in which the statements of the failed request begin. */
export class LineError extends Error {
  readonly first: number;
  readonly last: number;

  constructor(cause: unknown, first: number, last = first) {
    super("a statement of a script failed", { cause });
    this.first = first;
    this.last = last;
  }
}

/** Small, because other writes wait while a request runs. */
const STATEMENTS_MAX = 2_000;
const BYTES_MAX = 1024 * 1024;
/** These return rows, or read values that a failed request changes. */
const ALONE = /\b(returning|last_insert_rowid|changes)\b/i;
/** A request that fails with one of these has no effect, and a smaller one may succeed. */
const OF_A_STATEMENT: ReadonlySet<string> = new Set([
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

  /** @returns false if the statement must be executed alone */
  add(statement: SplitStatement, line: number): boolean {
    const { input, effect, bytes } = toInput(statement);
    if (effect !== "rows" || ALONE.test(input.sql)) return false;
    this.#inserts.push({ statement, input, line });
    this.#bytes += bytes;
    return true;
  }

  /** Executes the collected statements. @throws LineError */
  async flush(): Promise<void> {
    const inserts = this.#inserts;
    this.#inserts = [];
    this.#bytes = 0;
    // If the check fails, so does the first statement, with its line.
    if (inserts.length > 1 && (await this.#target.mayCombine().catch(() => false))) {
      return this.#send(inserts);
    }
    for (const insert of inserts) await this.#send([insert]);
  }

  /** Finds a statement that fails by sending halves. */
  async #send(inserts: readonly QueuedInsert[]): Promise<void> {
    try {
      await this.#target.insert(inserts);
    } catch (error) {
      const lineOf = (at: number) => inserts.at(at)?.line ?? 0;
      if (inserts.length === 1 || !isOfStatement(error)) {
        throw new LineError(error, lineOf(0), lineOf(-1));
      }
      const half = inserts.length >> 1;
      try {
        await this.#send(inserts.slice(0, half));
        await this.#send(inserts.slice(half));
      } catch (later) {
        // The first error has ended the transaction, as INSERT OR ROLLBACK does.
        const { cause } = later as LineError;
        const isOver =
          cause === error || (cause instanceof BalsaError && cause.code === "TRANSACTION_ABORTED");
        throw isOver ? new LineError(error, lineOf(error.statementIndex)) : later;
      }
    }
  }
}

function isOfStatement(error: unknown): error is SqlError | BalsaError {
  if (error instanceof SqlError) return true;
  return (
    error instanceof BalsaError && error.outcome === "not-applied" && OF_A_STATEMENT.has(error.code)
  );
}
