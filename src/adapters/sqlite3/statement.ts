/** The class `Statement` of the `sqlite3` package. */

import { EventEmitter } from "node:events";
import type { Row } from "../../model/value.ts";
import type { Sqlite3Connection } from "./connection.ts";
import { driverError, toDriverError } from "./errors.ts";
import { type Bindings, bindingsOf, ParsedStatement } from "./parameters.ts";
import { type Callback, popCallback, respond, type Scheduler, type Work } from "./scheduler.ts";

/** Parameters, and then a callback; both are optional. */
export type CallArguments<C> = (C | Value)[];

/** Anything but a function, so that TypeScript infers the parameters of a callback. */
type Value = string | number | bigint | boolean | null | undefined | object;

export type RunCallback = (this: Statement, error: Error | null) => void;
export type ResultCallback<T> = (this: Statement, error: Error | null, result: T) => void;

/** What a statement needs of its database. */
export interface StatementOwner {
  readonly database: EventEmitter;
  readonly scheduler: Scheduler;
  /** @throws Error if the database is closed or could not be opened */
  connection(): Sqlite3Connection;
}

/**
 * A statement from `db.prepare`. Each method takes parameters and then a callback, both optional, and returns the statement.
 * Without parameters, the last ones are used again. Without a callback, an error is emitted as the event `error`.
 */
export class Statement extends EventEmitter {
  declare readonly sql: string;
  /** In the callback of `run`: the rowid of the connection's last insert. */
  declare lastID: number;
  /** In the callback of `run`: the rows that the connection's last INSERT, UPDATE or DELETE has changed. */
  declare changes: number;
  readonly #owner: StatementOwner;
  readonly #parsed: ParsedStatement;
  /** Calls that were made before the statement's turn; null after that. */
  #early: Work[] | null = [];
  /** Why no call can succeed. */
  #failure: Error | null = null;
  /** Whether it did not compile. */
  #isInvalid = false;
  #bindings: Bindings = [];
  /** The rows that further calls of `get` return. */
  #cursor: Iterator<Row, undefined> | null = null;

  /** Made by `Database`. @param prepared the arguments of `db.prepare`, which also compiles the statement */
  constructor(owner: StatementOwner, sql: string, prepared?: unknown[]) {
    super();
    if (typeof sql !== "string") throw new TypeError("SQL query expected");
    Object.defineProperty(this, "sql", { value: sql });
    this.#owner = owner;
    this.#parsed = new ParsedStatement(sql);
    if (prepared !== undefined) {
      this.#bound(prepared, async (connection) => {
        await connection.check(this.#parsed).catch((error: unknown) => {
          this.#failure = toDriverError(error);
          this.#isInvalid = true;
          throw error;
        });
        this.#parsed.values(this.#bindings);
        return [];
      });
    }
    owner.scheduler.schedule(() => {
      const early = this.#early ?? [];
      this.#early = null;
      for (const work of early) owner.scheduler.execute(work);
    });
  }

  /** Sets the parameters for later calls. */
  bind(...args: CallArguments<RunCallback>): this {
    return this.#bound(args, async () => {
      this.#parsed.values(this.#bindings);
      return [];
    });
  }

  /** Executes it, and sets `lastID` and `changes`. */
  run(...args: CallArguments<RunCallback>): this {
    return this.#bound(args, async (connection) => {
      await this.#execute(connection);
      this.lastID = connection.lastID;
      this.changes = connection.changes;
      return [];
    });
  }

  /** Passes the first row, or nothing. Each further call without parameters passes the next row, until `reset`. */
  get<T = Row>(...args: CallArguments<ResultCallback<T | undefined>>): this {
    return this.#bound(args, async (connection) => {
      this.#cursor ??= (await this.#execute(connection)).values();
      const { value } = this.#cursor.next();
      return value === undefined ? [] : [value];
    });
  }

  /** Passes all rows. */
  all<T = Row>(...args: CallArguments<ResultCallback<T[]>>): this {
    return this.#bound(args, async (connection) => [await this.#execute(connection)]);
  }

  /** Passes an object whose keys are the first column. Its values are the second column, or the rows if there are more. */
  map<T = unknown>(...args: CallArguments<ResultCallback<Record<string, T>>>): this {
    return this.#bound(args, async (connection) => {
      const entries = (await this.#execute(connection)).map((row) => {
        const values = Object.values(row);
        return [values[0], values.length > 2 ? row : values[1]];
      });
      return [Object.fromEntries(entries)];
    });
  }

  /** Calls the callback for each row. A second callback then gets the number of rows. */
  each<T = Row>(...args: CallArguments<ResultCallback<T>>): this {
    const last = popCallback(args);
    const first = last && popCallback(args);
    const [onRow, onComplete] = first === undefined ? [last, undefined] : [first, last];
    let count = 0;
    const finish: Callback = (error) => {
      // As in the package, only the last callback gets the error of a statement that does not compile.
      const isInvalid = count === 0 && (error as { code?: string } | null)?.code === "SQLITE_ERROR";
      if (isInvalid) return respond(this, last, error);
      if (error !== null) respond(this, onRow, error);
      respond(this, onComplete, null, count);
    };
    return this.#bound([...args, finish], async (connection) => {
      await this.#execute(connection, (row) => {
        count += 1;
        respond(this, onRow, null, row);
      });
      return [];
    });
  }

  /** Makes the next `get` start from the first row. */
  reset(callback?: RunCallback): this {
    return this.#call(callback, async () => {
      this.#cursor = null;
      return [];
    });
  }

  /** Ends the statement after its pending calls; later ones fail with SQLITE_MISUSE. Returns the database. */
  finalize(callback?: (this: Statement, error?: Error) => void): EventEmitter {
    this.#enqueue(async () => {
      this.#failure = driverError("MISUSE", "Statement is already finalized");
      this.#cursor = null;
      return () => callback?.call(this);
    });
    return this.#owner.database;
  }

  #execute(connection: Sqlite3Connection, onRow?: (row: Row) => void): Promise<Row[]> {
    this.#cursor = null;
    return connection.execute(this.#parsed, this.#bindings, onRow);
  }

  #bound(args: unknown[], work: (connection: Sqlite3Connection) => Promise<unknown[]>): this {
    const callback = popCallback(args);
    const bindings = bindingsOf(args);
    return this.#call(callback, (connection) => {
      if (bindings.length > 0) [this.#bindings, this.#cursor] = [bindings, null];
      return work(connection);
    });
  }

  /** @param work returns the arguments of the callback after the error */
  #call(
    callback: Callback | undefined,
    work: (connection: Sqlite3Connection) => Promise<unknown[]>,
  ): this {
    this.#enqueue(async () => {
      try {
        // The error of `prepare` is not emitted again for each later call.
        if (this.#isInvalid && callback === undefined) return () => {};
        if (this.#failure !== null) throw this.#failure;
        const results = await work(this.#owner.connection());
        return () => respond(this, callback, null, ...results);
      } catch (error) {
        return () => respond(this, callback, toDriverError(error));
      }
    });
    return this;
  }

  #enqueue(work: Work): void {
    if (this.#early === null) this.#owner.scheduler.execute(work);
    else this.#early.push(work);
  }
}
