/** The class `Database` of the `sqlite3` package. */

import { EventEmitter } from "node:events";
import { BalsaError } from "../../model/errors.ts";
import type { Row } from "../../model/value.ts";
import { Sqlite3Connection } from "./connection.ts";
import { driverError, toDriverError } from "./errors.ts";
import { respond, Scheduler } from "./scheduler.ts";
import {
  type CallArguments,
  type ResultCallback,
  type RunCallback,
  Statement,
  type StatementOwner,
} from "./statement.ts";

export const OPEN_FLAGS = {
  OPEN_READONLY: 0x1,
  OPEN_READWRITE: 0x2,
  OPEN_CREATE: 0x4,
  OPEN_URI: 0x40,
  OPEN_FULLMUTEX: 0x10000,
  OPEN_SHAREDCACHE: 0x20000,
  OPEN_PRIVATECACHE: 0x40000,
} as const;

const DEFAULT_MODE = OPEN_FLAGS.OPEN_READWRITE | OPEN_FLAGS.OPEN_CREATE | OPEN_FLAGS.OPEN_FULLMUTEX;

export type DoneCallback = (this: Database, error: Error | null) => void;

/**
 * One connection to the cluster that `useCluster` has given this file name. Foreign keys are off until a pragma turns them on.
 * It keeps the process alive until `close`. Events: `open`, `close`, `error`, `trace` and `profile`.
 *
 * An error of SQLite has a `code` such as SQLITE_CONSTRAINT, and an `errno`. An error of the cluster is a `BalsaError`.
 *
 * @example
 * const db = new Database("app.db");
 * db.run("INSERT INTO city (name) VALUES (?)", "Faro", function (error) {
 *   console.log(error ?? this.lastID);
 * });
 * db.close();
 */
export class Database extends EventEmitter {
  readonly filename: string;
  readonly mode: number;
  readonly #scheduler = new Scheduler();
  readonly #owner: StatementOwner;
  /** An error if it is not open. */
  #connection: Sqlite3Connection | Error = driverError("MISUSE", "Database is not open");

  /** @param mode `OPEN_READONLY` refuses writes; the other flags have no effect */
  constructor(filename: string, mode?: number | DoneCallback, callback?: DoneCallback) {
    super();
    if (typeof filename !== "string") throw new TypeError("String expected");
    this.filename = filename;
    this.mode = typeof mode === "number" ? mode : DEFAULT_MODE;
    this.#owner = { database: this, scheduler: this.#scheduler, connection: () => this.#opened() };
    this.on("newListener", (event) => {
      if (event === "change")
        throw unsupported('the event "change"', "write to a table in a trigger");
    });
    const open = () => {
      try {
        this.#connection = new Sqlite3Connection(
          filename,
          (this.mode & OPEN_FLAGS.OPEN_READONLY) !== 0,
          this,
        );
      } catch (error) {
        this.#connection = error as Error;
        throw error;
      }
    };
    this.#exclusive(typeof mode === "function" ? mode : callback, open, "open");
  }

  get open(): boolean {
    return this.#connection instanceof Sqlite3Connection;
  }

  /** Compiles a statement, and binds the parameters if there are any. The callback gets an error such as a syntax error. */
  prepare(sql: string, ...args: CallArguments<RunCallback>): Statement {
    return new Statement(this.#owner, sql, args);
  }

  /** As `Statement.run`. */
  run(sql: string, ...args: CallArguments<RunCallback>): this {
    new Statement(this.#owner, sql).run(...args);
    return this;
  }

  /** As `Statement.get`. */
  get<T = Row>(sql: string, ...args: CallArguments<ResultCallback<T | undefined>>): this {
    new Statement(this.#owner, sql).get(...args);
    return this;
  }

  /** As `Statement.all`. */
  all<T = Row>(sql: string, ...args: CallArguments<ResultCallback<T[]>>): this {
    new Statement(this.#owner, sql).all(...args);
    return this;
  }

  /** As `Statement.each`. */
  each<T = Row>(sql: string, ...args: CallArguments<ResultCallback<T>>): this {
    new Statement(this.#owner, sql).each(...args);
    return this;
  }

  /** As `Statement.map`. */
  map<T = unknown>(sql: string, ...args: CallArguments<ResultCallback<Record<string, T>>>): this {
    new Statement(this.#owner, sql).map(...args);
    return this;
  }

  /**
   * Executes the statements of a script one by one, and stops at the first error. Those before it stay in effect, unless the
   * script creates a temporary table or view, which lasts until its end.
   */
  exec(sql: string, callback?: DoneCallback): this {
    if (typeof sql !== "string") throw new TypeError("Argument 0 must be a string");
    return this.#exclusive(callback, () => this.#opened().exec(sql));
  }

  /** Each call in the function, or from now on, waits for all earlier calls and for those that their callbacks make. */
  serialize(run?: (this: Database) => void): this {
    return this.#inMode(true, run);
  }

  /** Ends `serialize` for the calls in the function, or from now on. Statements still execute one at a time. */
  parallelize(run?: (this: Database) => void): this {
    return this.#inMode(false, run);
  }

  /** Calls back when all earlier calls have finished. */
  wait(callback?: DoneCallback): this {
    this.#scheduler.schedule(() => respond(this, callback, null), true);
    return this;
  }

  /** Closes it after all earlier calls, and rolls back an open transaction. */
  close(callback?: DoneCallback): this {
    const close = () => {
      const connection = this.#opened();
      this.#connection = driverError("MISUSE", "Database is closed");
      return connection.close();
    };
    return this.#exclusive(callback, close, "close");
  }

  /** Accepts `busyTimeout`, which has no effect: a write waits for others until its `deadlineMs`. @throws BalsaError REFUSED */
  configure(option: string, ..._values: unknown[]): this {
    if (["busyTimeout", "trace", "profile"].includes(option)) return this;
    throw unsupported(`configure("${option}")`, "pass the options of connect() to useCluster()");
  }

  /** Always fails with REFUSED. */
  loadExtension(_path: string, callback?: DoneCallback): this {
    return this.#exclusive(callback, () => {
      throw unsupported("loadExtension()", "start the nodes with --extension");
    });
  }

  /** @throws BalsaError REFUSED */
  backup(): never {
    throw unsupported("backup()", "use the command balsa export");
  }

  /** @throws BalsaError REFUSED */
  interrupt(): never {
    throw unsupported("interrupt()", "pass deadlineMs to useCluster()");
  }

  #opened(): Sqlite3Connection {
    if (this.#connection instanceof Sqlite3Connection) return this.#connection;
    throw this.#connection;
  }

  #inMode(isSerialized: boolean, run: ((this: Database) => void) | undefined): this {
    const before = this.#scheduler.isSerialized;
    this.#scheduler.isSerialized = isSerialized;
    try {
      run?.call(this);
    } finally {
      if (run !== undefined) this.#scheduler.isSerialized = before;
    }
    this.#scheduler.admitWaiting();
    return this;
  }

  /** @param event emitted after the callback, if the work has succeeded */
  #exclusive(callback: DoneCallback | undefined, work: () => unknown, event?: string): this {
    const run = async () => {
      try {
        await work();
      } catch (error) {
        return () => respond(this, callback, toDriverError(error));
      }
      return () => {
        respond(this, callback, null);
        if (event !== undefined) this.emit(event);
      };
    };
    this.#scheduler.schedule(() => this.#scheduler.execute(run, true), true);
    return this;
  }
}

function unsupported(what: string, instead: string): BalsaError {
  return new BalsaError("REFUSED", `${what} does not work on a cluster: ${instead}`);
}
