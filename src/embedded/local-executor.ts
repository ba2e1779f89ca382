/**
 * Executes the statements of `node.local`. Its rows come straight from SQLite, without being
 * encoded.
 */

import { type CallMethod, hasSubscribers, ObservedCall } from "../client/tracking/diagnostics.ts";
import type { ReadExecutor } from "../engine/reader/read-executor.ts";
import { isSqliteError } from "../engine/shared/sqlite/engine-fault.ts";
import {
  bindArguments,
  type PreparedStatement,
} from "../engine/shared/statement/prepared-statement.ts";
import { BalsaError, SqlError, withSql } from "../model/errors.ts";
import { withRecipe } from "../model/missing-functions.ts";
import type { ColumnDefinition, RowShape, StatementResult } from "../model/result.ts";
import type { SyncExecutor } from "../model/sync-statement.ts";
import type { Args, Value } from "../model/value.ts";
import { isError } from "../std/error-message.ts";
import { toRow } from "../wire/result-codec.ts";
import { decodeStatement, encodeStatement } from "../wire/statement-codec.ts";

interface Snapshot {
  readonly executor: ReadExecutor;
}

/** See `LocalSnapshots`. */
interface Snapshots {
  onRead(database: string): void;
  acquire(database: string): Snapshot;
  share(snapshot: Snapshot): void;
  release(snapshot: Snapshot): void;
  explain(snapshot: Snapshot, error: unknown): unknown;
}

/** Executes a statement, with the client's rules for parameters and integers. */
export class LocalExecutor implements SyncExecutor {
  readonly #snapshots: Snapshots;
  readonly #database: string;
  readonly #sql: string;
  readonly #shape: RowShape;

  constructor(snapshots: Snapshots, database: string, sql: string, shape: RowShape) {
    this.#snapshots = snapshots;
    this.#database = database;
    this.#sql = sql;
    this.#shape = shape;
  }

  get(args: Args): unknown {
    return this.#read("local.get", args, (prepared) => {
      const values = prepared.statement.get(...this.#bind(prepared, args));
      return values && this.#toRow(prepared, values);
    });
  }

  all(args: Args): unknown[] {
    return this.#read("local.all", args, (prepared) => this.#rows(prepared, args));
  }

  query(args: Args): StatementResult<unknown> {
    return this.#read("local.all", args, (prepared) => {
      const definitions = prepared.statement.columns();
      return {
        columns: definitions.map(({ name }) => name),
        types: definitions.map(({ type }) => type),
        rows: this.#rows(prepared, args),
        changes: 0,
        lastInsertRowid: 0,
      };
    });
  }

  iterate(args: Args): IterableIterator<unknown> {
    const call = this.#start("local.iterate", args);
    const failed = (error: unknown) => this.#fail(error, call);
    try {
      return this.#run((prepared, snapshot) => {
        // Use a separate statement, so that the cached one can still run while the iterator is
        // open.
        const { database, source } = prepared.statement;
        const statement = database.prepare<unknown[], Value[]>(source).raw(true);
        const rows = statement.iterate(...this.#bind(prepared, args));
        this.#snapshots.share(snapshot);
        const ended = () => {
          this.#snapshots.release(snapshot);
          call?.end();
        };
        return new LocalRows(
          rows,
          (values) => this.#toRow(prepared, values),
          (error) => failed(this.#snapshots.explain(snapshot, error)),
          ended,
        );
      });
    } catch (error) {
      return failed(error);
    }
  }

  columns(): ColumnDefinition[] {
    try {
      return this.#run(({ statement }) => statement.columns());
    } catch (error) {
      return this.#fail(error, undefined);
    }
  }

  #read<T>(method: CallMethod, args: Args, read: (prepared: PreparedStatement) => T): T {
    const call = this.#start(method, args);
    try {
      return this.#run(read);
    } catch (error) {
      return this.#fail(error, call);
    } finally {
      call?.end();
    }
  }

  #run<T>(read: (prepared: PreparedStatement, snapshot: Snapshot) => T): T {
    this.#snapshots.onRead(this.#database);
    const snapshot = this.#snapshots.acquire(this.#database);
    try {
      return read(this.#prepare(snapshot), snapshot);
    } catch (error) {
      throw this.#snapshots.explain(snapshot, error);
    } finally {
      this.#snapshots.release(snapshot);
    }
  }

  #prepare({ executor }: Snapshot): PreparedStatement {
    try {
      return executor.prepare(this.#sql);
    } catch (error) {
      if (!(error instanceof BalsaError) || error.code !== "REFUSED") throw error;
      const message = `node.local is read-only, so use node.db instead: ${error.message}`;
      throw new BalsaError("REFUSED", message);
    }
  }

  /** Validates and converts the values by encoding them, as the client does. */
  #bind(prepared: PreparedStatement, args: Args): readonly unknown[] {
    // The encoder needs the text only for parameters such as $1.
    const sql = prepared.shape.parameters.plain ? "?" : this.#sql;
    return bindArguments(prepared, decodeStatement(encodeStatement({ sql, args })).args);
  }

  #rows(prepared: PreparedStatement, args: Args): unknown[] {
    const rows = prepared.statement.all(...this.#bind(prepared, args));
    return rows.map((values) => this.#toRow(prepared, values));
  }

  #toRow({ columns }: PreparedStatement, stored: readonly Value[]): unknown {
    const { mode, integers } = this.#shape;
    const values = integers === "bigint" ? stored : stored.map(narrow);
    if (mode === "object") return toRow(columns ?? [], values);
    return mode === "raw" ? values : values[0];
  }

  /** Publishes the start of a call, if there are subscribers. */
  #start(method: CallMethod, args: Args): ObservedCall | undefined {
    if (!hasSubscribers()) return undefined;
    const call = new ObservedCall(method, [{ sql: this.#sql, args }], this.#database);
    call.start();
    return call;
  }

  /** Converts an error, publishes it to subscribers, and throws it. */
  #fail(cause: unknown, call: ObservedCall | undefined): never {
    const error = withSql(toLocalError(cause), this.#sql);
    call?.fail(error);
    throw error;
  }
}

/** Converts a bigint to a number if that is exact. */
function narrow(value: Value): Value {
  if (typeof value !== "bigint") return value;
  const number = Number(value);
  return Number.isSafeInteger(number) ? number : value;
}

/** Converts a better-sqlite3 error to a `SqlError` or `BalsaError`. */
function toLocalError(error: unknown): unknown {
  if (isSqliteError(error)) return new SqlError(error.code, withRecipe(error.message));
  // This compares names, because under Jest, errors from native modules belong to another realm.
  if (!isError(error) || (error.name !== "TypeError" && error.name !== "RangeError")) return error;
  return new BalsaError("INVALID_ARGUMENT", error.message, { cause: error });
}

/** Wraps a row iterator to convert its rows and errors, and to report its end once. */
class LocalRows implements IterableIterator<unknown> {
  readonly #rows: Iterator<Value[]>;
  readonly #toRow: (values: Value[]) => unknown;
  readonly #failed: (error: unknown) => never;
  #ended: (() => void) | null;

  constructor(
    rows: Iterator<Value[]>,
    toRow: (values: Value[]) => unknown,
    failed: (error: unknown) => never,
    ended: () => void,
  ) {
    this.#rows = rows;
    this.#toRow = toRow;
    this.#failed = failed;
    this.#ended = ended;
  }

  [Symbol.iterator](): this {
    return this;
  }

  next(): IteratorResult<unknown> {
    if (this.#ended === null) return this.return();
    let result: IteratorResult<Value[]> | undefined;
    try {
      result = this.#rows.next();
      return result.done ? this.return() : { value: this.#toRow(result.value), done: false };
    } catch (error) {
      return this.#failed(error);
    } finally {
      if (result === undefined) this.return();
    }
  }

  return(): IteratorResult<unknown> {
    const ended = this.#ended;
    this.#ended = null;
    if (ended !== null) this.#rows.return?.();
    ended?.();
    return { value: undefined, done: true };
  }
}
