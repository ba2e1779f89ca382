/**
 * Batches consecutive writes, from a script or a CSV file, into fewer requests. The result matches
 * sequential execution: if one write fails, the earlier ones take effect and the later ones do not.
 * See docs/decisions/operations.md#shell.
 */

import { BalsaError, SqlError } from "../../client/index.ts";
import { PART_BYTES } from "../../model/limits.ts";

export interface QueuedWrite {
  readonly input: {
    readonly sql: string;
    readonly args: readonly (string | number | Buffer | null)[];
  };
  /** The statement as the script has it, before its literals became parameters. */
  readonly text?: string;
  readonly line: number;
  /** The 1-based number of the record in a CSV file. */
  readonly record?: number;
}

export interface WriteTarget {
  /** Executes the writes atomically in one request. */
  send(writes: readonly QueuedWrite[]): Promise<void>;
  /**
   * Returns false if batching the writes could give a different result than running them one by
   * one.
   */
  mayCombine(): Promise<boolean>;
}

/** Wraps an error with the range of lines covered by the failed request. */
export class LineError extends Error {
  readonly first: number;
  readonly last: number;

  constructor(cause: unknown, first: number, last = first) {
    super("a write failed", { cause });
    this.first = first;
    this.last = last;
  }
}

/** Batches are small because other writes wait while a request runs. */
const STATEMENTS_MAX = 2_000;
/** Per-statement and per-parameter overhead in a request. */
const STATEMENT_BYTES = 32;
const VALUE_BYTES = 12;
/** Error codes indicating that the request had no effect and that a smaller request may succeed. */
const STATEMENT_ERRORS: ReadonlySet<string> = new Set([
  "REFUSED",
  "LIMIT_EXCEEDED",
  "INVALID_ARGUMENT",
]);

export class WriteBatcher {
  readonly #target: WriteTarget;
  #writes: QueuedWrite[] = [];
  #bytes = 0;

  constructor(target: WriteTarget) {
    this.#target = target;
  }

  /** Queues a write, after executing the earlier ones if their batch is full. @throws LineError */
  async add(write: QueuedWrite): Promise<void> {
    let bytes = STATEMENT_BYTES + Buffer.byteLength(write.input.sql);
    for (const value of write.input.args)
      bytes += VALUE_BYTES + (typeof value === "number" ? 0 : Buffer.byteLength(value ?? ""));
    if (this.#writes.length >= STATEMENTS_MAX || this.#bytes + bytes > PART_BYTES)
      await this.flush();
    this.#writes.push(write);
    this.#bytes += bytes;
  }

  /** Executes the queued statements. @throws LineError */
  async flush(): Promise<void> {
    const writes = this.#writes;
    this.#writes = [];
    this.#bytes = 0;
    // If the check fails, the first statement fails too and reports its line.
    if (writes.length > 1 && (await this.#target.mayCombine().catch(() => false))) {
      return this.#send(writes);
    }
    for (const write of writes) await this.#send([write]);
  }

  /** Sends a batch, and bisects it on failure to find the failing statement. */
  async #send(writes: readonly QueuedWrite[]): Promise<void> {
    try {
      await this.#target.send(writes);
    } catch (error) {
      const lineOf = (at: number) => writes.at(at)?.line ?? 0;
      if (writes.length === 1 || !isStatementError(error)) {
        throw new LineError(error, lineOf(0), lineOf(-1));
      }
      const half = writes.length >> 1;
      try {
        await this.#send(writes.slice(0, half));
        await this.#send(writes.slice(half));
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
