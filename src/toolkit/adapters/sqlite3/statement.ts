/** A replacement for the `Statement` class of the `sqlite3` package. */

import { EventEmitter } from "node:events";
import { routeOf } from "../../../model/statement-route.ts";
import type { Row } from "../../../model/value.ts";
import type { Sqlite3Connection } from "./connection.ts";
import { driverError, toDriverError } from "./errors.ts";
import { type Bindings, bindingsOf, ParsedStatement } from "./parameters.ts";
import { type Callback, popCallback, respond, type Scheduler, type Work } from "./scheduler.ts";

/** The arguments of a call: optional parameters followed by an optional callback. */
export type CallArguments<C> = (C | Value)[];

/** Anything but a function, so that TypeScript infers the parameters of a callback. */
type Value = string | number | bigint | boolean | null | undefined | object;

export type RunCallback = (this: Statement, error: Error | null) => void;
export type ResultCallback<T> = (this: Statement, error: Error | null, result: T) => void;

/** The parts of a `Database` that its statements use. */
export interface StatementOwner {
  readonly database: EventEmitter;
  readonly scheduler: Scheduler;
  /** See `SqlConnection.lostCommits`. */
  lostCommits(): number;
  /** Reports the error of a call. If nothing receives it, the open transaction cannot commit. */
  fail(target: EventEmitter, callback: Callback | undefined, error: unknown): void;
  /** @throws Error if the database is closed or could not be opened */
  connection(): Sqlite3Connection;
}

/**
 * A prepared statement, as returned by `db.prepare`. Methods take optional parameters and a
 * callback, and can be chained. A call without parameters reuses the previous ones. A call without
 * a callback reports errors through the `error` event.
 */
export class Statement extends EventEmitter {
  declare readonly sql: string;
  /**
   * The rowid of the connection's last insert. Valid in the `run` callback. Beyond 2^53 it is a
   * bigint, like any integer in a result.
   */
  declare lastID: number;
  /**
   * The number of rows changed by the connection's last INSERT, UPDATE or DELETE. Valid in the
   * `run` callback.
   */
  declare changes: number;
  readonly #owner: StatementOwner;
  readonly #parsed: ParsedStatement;
  /**
   * Calls that are queued until the scheduler admits the statement, or null once it has been
   * admitted.
   */
  #queued: Work[] | null = [];
  /** The error that all further calls fail with. */
  #failure: Error | null = null;
  /** Whether the statement failed to compile. */
  #isInvalid = false;
  #bindings: Bindings = [];
  /** The remaining rows, for subsequent calls to `get`. */
  #cursor: Iterator<Row, undefined> | null = null;

  /**
   * Use `db.prepare` to create an instance.
   *
   * @param prepared the arguments to `db.prepare`; if given, the statement is compiled immediately
   * @internal
   */
  constructor(owner: StatementOwner, sql: string, prepared?: unknown[]) {
    super();
    if (typeof sql !== "string") throw new TypeError("SQL query expected");
    Object.defineProperty(this, "sql", { value: sql });
    this.#owner = owner;
    this.#parsed = new ParsedStatement(sql);
    if (prepared !== undefined) {
      this.#bindAndCall(prepared, async (connection) => {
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
      const queued = this.#queued ?? [];
      this.#queued = null;
      for (const work of queued) owner.scheduler.execute(work);
    });
  }

  /**
   * Sets the parameters for later calls. The callback receives SQLITE_RANGE if the statement has no
   * such parameter.
   *
   * @example
   * const byId = new Database("app.db").prepare("SELECT * FROM city WHERE id = ?");
   * byId.bind(id).get((error, city) => console.log(error ?? city));
   */
  bind(...args: CallArguments<RunCallback>): this {
    return this.#bindAndCall(args, async () => {
      this.#parsed.values(this.#bindings);
      return [];
    });
  }

  /**
   * Executes the statement and sets `lastID` and `changes`. Errors are passed to the callback.
   *
   * @example
   * const insert = new Database("app.db").prepare("INSERT INTO city (name) VALUES (?)");
   * insert.run("Faro", function (error) {
   *   console.log(error ?? this.lastID);
   * });
   */
  run(...args: CallArguments<RunCallback>): this {
    return this.#bindAndCall(args, async (connection) => {
      await this.#execute(connection);
      this.lastID = connection.lastID as number;
      this.changes = connection.changes;
      return [];
    });
  }

  /**
   * Fetches the first row, if any. Each further call without parameters fetches the next row, until
   * `reset` is called. Errors are passed to the callback.
   *
   * @example
   * const byId = new Database("app.db").prepare("SELECT * FROM city WHERE id = ?");
   * byId.get<City>(id, (error, city) => console.log(error ?? city?.name));
   */
  get<T = Row>(...args: CallArguments<ResultCallback<T | undefined>>): this {
    return this.#bindAndCall(args, async (connection) => {
      this.#cursor ??= (await this.#execute(connection)).values();
      const { value } = this.#cursor.next();
      return value === undefined ? [] : [value];
    });
  }

  /**
   * Fetches all rows. Errors are passed to the callback.
   *
   * @example
   * const byCountry = new Database("app.db").prepare("SELECT * FROM city WHERE country = ?");
   * byCountry.all<City>("PT", (error, cities) => console.log(error ?? cities));
   */
  all<T = Row>(...args: CallArguments<ResultCallback<T[]>>): this {
    return this.#bindAndCall(args, async (connection) => [await this.#execute(connection)]);
  }

  /**
   * Fetches an object keyed by the first column. Its values are the second column, or whole rows if
   * there are more columns. Errors are passed to the callback.
   *
   * @example
   * const byCountry = new Database("app.db").prepare(
   *   "SELECT id, name FROM city WHERE country = ?",
   * );
   * byCountry.map<string>("PT", (error, names) => console.log(error ?? names[id]));
   */
  map<T = unknown>(...args: CallArguments<ResultCallback<Record<string, T>>>): this {
    return this.#bindAndCall(args, async (connection) => {
      const entries = (await this.#execute(connection)).map((row) => {
        const values = Object.values(row);
        return [values[0], values.length > 2 ? row : values[1]];
      });
      return [Object.fromEntries(entries)];
    });
  }

  /**
   * Calls the callback for each row. An optional second callback receives the row count at the end.
   * Errors are passed to the callbacks.
   *
   * @example
   * const byCountry = new Database("app.db").prepare("SELECT * FROM city WHERE country = ?");
   * byCountry.each<City>("PT", (error, city) => console.log(error ?? city.name));
   */
  each<T = Row>(...args: CallArguments<ResultCallback<T>>): this {
    const last = popCallback(args);
    const first = last && popCallback(args);
    const [onRow, onComplete] = first === undefined ? [last, undefined] : [first, last];
    let count = 0;
    const finish: Callback = (error) => {
      // As in the package, a compilation error is passed only to the last callback.
      const isInvalid = count === 0 && (error as { code?: string } | null)?.code === "SQLITE_ERROR";
      if (isInvalid) return respond(this, last, error);
      if (error !== null) respond(this, onRow, error);
      respond(this, onComplete, null, count);
    };
    return this.#bindAndCall([...args, finish], async (connection) => {
      await this.#execute(connection, (row) => {
        count += 1;
        respond(this, onRow, null, row);
      });
      return [];
    });
  }

  /**
   * Makes the next `get` start from the first row.
   *
   * @example
   * const cities = new Database("app.db").prepare("SELECT * FROM city ORDER BY name");
   * cities.get(console.log).reset().get(console.log); // prints the first row twice
   */
  reset(callback?: RunCallback): this {
    return this.#call(callback, async () => {
      this.#cursor = null;
      return [];
    });
  }

  /**
   * Finalizes the statement after its pending calls. Later calls fail with SQLITE_MISUSE. Returns
   * the database.
   *
   * @example
   * const insert = new Database("app.db").prepare("INSERT INTO city (name) VALUES (?)");
   * insert.run("Faro").finalize(() => console.log("finished"));
   */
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

  #bindAndCall(args: unknown[], work: (connection: Sqlite3Connection) => Promise<unknown[]>): this {
    const callback = popCallback(args);
    const bindings = bindingsOf(args);
    return this.#call(callback, (connection) => {
      if (bindings.length > 0) [this.#bindings, this.#cursor] = [bindings, null];
      return work(connection);
    });
  }

  /** Queues a call. @param work returns the callback's arguments, excluding the leading error */
  #call(
    callback: Callback | undefined,
    work: (connection: Sqlite3Connection) => Promise<unknown[]>,
  ): this {
    const issued = this.#owner.lostCommits();
    const { scheduler } = this.#owner;
    const reads = Number(routeOf(this.sql) === "read");
    scheduler.queuedReads += reads;
    this.#enqueue(async () => {
      scheduler.queuedReads -= reads;
      try {
        // Do not emit the error from `prepare` again for every later call.
        if (this.#isInvalid && callback === undefined) return () => {};
        if (this.#failure !== null) throw this.#failure;
        const connection = this.#owner.connection();
        connection.sql.checkIssued(issued, this.sql);
        const results = await work(connection);
        return () => respond(this, callback, null, ...results);
      } catch (error) {
        return () => this.#owner.fail(this, callback, error);
      }
    });
    return this;
  }

  #enqueue(work: Work): void {
    if (this.#queued === null) this.#owner.scheduler.execute(work);
    else this.#queued.push(work);
  }
}
