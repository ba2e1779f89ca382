/** A replacement for the `Database` class of the `sqlite3` package. */

import { EventEmitter } from "node:events";
import { basename, extname, resolve } from "node:path";
import { Databases } from "../../../client/database/databases.ts";
import { callsPending, unhandledFailure } from "../../../client/transaction/open-calls.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { Row } from "../../../model/value.ts";
import { Backup, copyToFile } from "./backup.ts";
import { Sqlite3Connection } from "./connection.ts";
import { driverError, toDriverError } from "./errors.ts";
import { guardOrmTransactions } from "./orm-transactions.ts";
import { popCallback, respond, Scheduler } from "./scheduler.ts";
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
 * A connection to the cluster that `useCluster` registered for a file name. Foreign keys are off
 * until a pragma enables them. The connection keeps the process alive until it is closed. Events:
 * `open`, `close`, `error`, `trace` and `profile`.
 *
 * SQLite errors have an `errno` and a `code` such as SQLITE_CONSTRAINT. Cluster errors are
 * instances of `BalsaError`.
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
  /** The open connection, or the error to report while the database is not open. */
  #connection: Sqlite3Connection | Error = driverError("MISUSE", "Database is not open");

  /**
   * @param mode `OPEN_READONLY` rejects writes; `OPEN_CREATE` matters only with the preload, and
   *   other flags are ignored
   */
  constructor(filename: string, mode?: number | DoneCallback, callback?: DoneCallback) {
    super();
    if (typeof filename !== "string") throw new TypeError("String expected");
    this.filename = filename;
    this.mode = typeof mode === "number" ? mode : DEFAULT_MODE;
    this.#owner = {
      database: this,
      scheduler: this.#scheduler,
      connection: () => this.#requireOpen(),
      lostCommits: () => (this.#connection instanceof Error ? 0 : this.#connection.sql.lostCommits),
      fail: (target, onDone, error) => {
        if (onDone === undefined && target.listenerCount("error") === 0)
          this.#preventCommit(unhandledFailure(error));
        respond(target, onDone, toDriverError(error));
      },
    };
    guardOrmTransactions(this, {
      expectIdle: () => {
        if (!this.#scheduler.isIdle) this.#preventCommit(callsPending());
      },
      preventCommit: (error) => this.#preventCommit(error),
      guard: () =>
        this.#connection instanceof Error ? undefined : this.#connection.sql.outerReadGuard,
    });
    this.on("newListener", (event) => {
      if (event === "change")
        throw unsupported('the "change" event', "use a trigger that records changes in a table");
    });
    const open = async () => {
      try {
        this.#connection = await new Sqlite3Connection(
          filename,
          (this.mode & OPEN_FLAGS.OPEN_READONLY) !== 0,
          this,
          this.#scheduler,
        ).open((this.mode & OPEN_FLAGS.OPEN_CREATE) !== 0);
      } catch (error) {
        this.#connection = toDriverError(error);
        throw error;
      }
    };
    this.#exclusive(typeof mode === "function" ? mode : callback, open, "open");
  }

  get open(): boolean {
    return this.#connection instanceof Sqlite3Connection;
  }

  /**
   * Compiles a statement and binds any parameters. Compilation errors are passed to the callback.
   *
   * @throws TypeError if `sql` is not a string
   * @example
   * const insert = new Database("app.db").prepare("INSERT INTO city (name) VALUES (?)");
   * insert.run("Faro").run("Porto").finalize();
   */
  prepare(sql: string, ...args: CallArguments<RunCallback>): Statement {
    return new Statement(this.#owner, sql, args);
  }

  /**
   * Executes a statement. See `Statement.run`.
   *
   * @throws TypeError if `sql` is not a string. SQLite and cluster errors are passed to the
   *   callback.
   * @example
   * new Database("app.db").run("DELETE FROM city WHERE id = ?", id, function (error) {
   *   console.log(error ?? this.changes);
   * });
   */
  run(sql: string, ...args: CallArguments<RunCallback>): this {
    new Statement(this.#owner, sql).run(...args);
    return this;
  }

  /**
   * Fetches the first row of a query. See `Statement.get`.
   *
   * @throws TypeError if `sql` is not a string. SQLite and cluster errors are passed to the
   *   callback.
   * @example
   * new Database("app.db").get<City>("SELECT * FROM city WHERE id = ?", id, (error, city) =>
   *   console.log(error ?? city),
   * );
   */
  get<T = Row>(sql: string, ...args: CallArguments<ResultCallback<T | undefined>>): this {
    new Statement(this.#owner, sql).get(...args);
    return this;
  }

  /**
   * Fetches all rows of a query. See `Statement.all`.
   *
   * @throws TypeError if `sql` is not a string. SQLite and cluster errors are passed to the
   *   callback.
   * @example
   * new Database("app.db").all<City>("SELECT * FROM city", (error, cities) =>
   *   console.log(error ?? cities),
   * );
   */
  all<T = Row>(sql: string, ...args: CallArguments<ResultCallback<T[]>>): this {
    new Statement(this.#owner, sql).all(...args);
    return this;
  }

  /**
   * Calls the callback for each row of a query. See `Statement.each`.
   *
   * @throws TypeError if `sql` is not a string. SQLite and cluster errors are passed to the
   *   callback.
   * @example
   * new Database("app.db").each<City>("SELECT * FROM city", (error, city) =>
   *   console.log(error ?? city.name),
   * );
   */
  each<T = Row>(sql: string, ...args: CallArguments<ResultCallback<T>>): this {
    new Statement(this.#owner, sql).each(...args);
    return this;
  }

  /**
   * Fetches the rows of a query as an object keyed by the first column. See `Statement.map`.
   *
   * @throws TypeError if `sql` is not a string. SQLite and cluster errors are passed to the
   *   callback.
   * @example
   * new Database("app.db").map<string>("SELECT id, name FROM city", (error, names) =>
   *   console.log(error ?? names[id]),
   * );
   */
  map<T = unknown>(sql: string, ...args: CallArguments<ResultCallback<Record<string, T>>>): this {
    new Statement(this.#owner, sql).map(...args);
    return this;
  }

  /**
   * Executes a script one statement at a time, stopping at the first error. Earlier statements are
   * not rolled back.
   * A script that creates a temporary table or view runs atomically instead, and the table or view
   * lasts until the script ends.
   *
   * @throws TypeError if `sql` is not a string. SQLite and cluster errors are passed to the
   *   callback.
   * @example
   * new Database("app.db").exec(
   *   "CREATE TABLE city (name TEXT); CREATE INDEX city_name ON city (name)",
   *   (error) => {
   *     if (error) console.error(error);
   *   },
   * );
   */
  exec(sql: string, callback?: DoneCallback): this {
    if (typeof sql !== "string") throw new TypeError("Argument 0 must be a string");
    const issued = this.#owner.lostCommits();
    return this.#exclusive(callback, () => {
      const connection = this.#requireOpen();
      connection.sql.checkIssued(issued, sql);
      return connection.exec(sql);
    });
  }

  /**
   * Makes each call wait for all earlier calls, including calls made by their callbacks. Applies
   * within `run` if it is given, and to all later calls otherwise.
   *
   * @example
   * const db = new Database("app.db");
   * db.serialize(() => {
   *   db.run("CREATE TABLE city (name TEXT)");
   *   db.run("INSERT INTO city (name) VALUES (?)", "Faro");
   * });
   */
  serialize(run?: (this: Database) => void): this {
    return this.#withMode(true, run);
  }

  /**
   * Turns off serialized mode within `run` if it is given, and for all later calls otherwise.
   * Statements still execute one at a time.
   *
   * @example
   * const db = new Database("app.db").serialize();
   * db.parallelize(() => {
   *   db.get("SELECT count(*) FROM city", console.log);
   *   db.get("SELECT count(*) FROM street", console.log);
   * });
   */
  parallelize(run?: (this: Database) => void): this {
    return this.#withMode(false, run);
  }

  /**
   * Calls the callback once all earlier calls have finished.
   *
   * @example
   * new Database("app.db").run("DELETE FROM city").wait(() => console.log("finished"));
   */
  wait(callback?: DoneCallback): this {
    this.#scheduler.schedule(() => respond(this, callback, null), true);
    return this;
  }

  /**
   * Closes the database once all earlier calls have finished, rolling back any open transaction.
   * The callback receives SQLITE_MISUSE if the database is already closed.
   *
   * @example
   * const db = new Database("app.db");
   * db.close((error) => console.log(error ?? "closed"));
   */
  close(callback?: DoneCallback): this {
    const close = () => {
      const connection = this.#requireOpen();
      this.#connection = driverError("MISUSE", "Database is closed");
      return connection.close();
    };
    return this.#exclusive(callback, close, "close");
  }

  /**
   * Sets `busyTimeout` in milliseconds (default 1,000), and ignores `trace` and `profile`. A write
   * fails with SQLITE_BUSY only if it holds up a read while an idle transaction of this
   * process has the lock for that long. Otherwise it waits until its `deadlineMs` expires.
   *
   * @throws BalsaError REFUSED for any other option
   * @example
   * new Database("app.db").configure("busyTimeout", 5_000);
   */
  configure(option: string, ...values: unknown[]): this {
    if (option === "busyTimeout") this.#scheduler.busyMs = Number(values[0]);
    if (["busyTimeout", "trace", "profile"].includes(option)) return this;
    throw unsupported(`configure("${option}")`, "pass the options of connect() to useCluster()");
  }

  /**
   * Succeeds if the nodes have an extension whose file has the same name, apart from its directory
   * and suffix. Otherwise, the callback receives REFUSED: start the nodes with `--extension`.
   *
   * @example
   * new Database("app.db").loadExtension("./vec0", (error) => console.log(error ?? "available"));
   */
  loadExtension(path: string, callback?: DoneCallback): this {
    return this.#exclusive(callback, async () => {
      const [client, options] = Databases.partsOf(this.#requireOpen().sql.db.databases);
      const { nodes } = await client.status(options);
      const loaded = nodes.flatMap(({ status }) => status?.extensions?.split(", ") ?? []);
      const names = [basename(path), basename(path, extname(path))];
      if (loaded.some((one) => names.includes(one.replace(/ \w+$/, "")))) return;
      const message = `the nodes have no extension named ${names[1]}: start them with --extension`;
      throw new BalsaError("REFUSED", message);
    });
  }

  /**
   * Prepares a copy of the database's committed data, which the first `step` writes to a plain
   * SQLite file. That takes the role `admin`, and the package `balsa` or `better-sqlite3`. The
   * variant with schema names can only copy `main` to the file.
   *
   * @example
   * new Database("app.db").backup("copy.db").step(-1, (error) => console.log(error ?? "copied"));
   */
  backup(filename: string, ...rest: unknown[]): Backup {
    const callback = popCallback(rest);
    const [from = "main", to = "main", isTarget = true] = rest;
    const backup = new Backup(this.#scheduler, async () => {
      if (from !== "main" || to !== "main" || isTarget !== true)
        throw unsupported("this kind of backup()", "use balsa export or balsa database import");
      if (resolve(filename) === resolve(this.filename))
        throw driverError("ERROR", "source and destination must be distinct");
      return copyToFile(this.#requireOpen().sql.db, filename);
    });
    return callback === undefined
      ? backup
      : backup.step(0, (error) => callback.call(backup, error));
  }

  /**
   * Always throws, because this driver cannot interrupt statements. Limit their duration instead.
   *
   * @throws BalsaError REFUSED
   * @example
   * useCluster("app.db", { endpoints: ["127.0.0.1:4001"], deadlineMs: 2_000 });
   */
  interrupt(): never {
    throw unsupported("interrupt()", "pass deadlineMs to useCluster()");
  }

  #requireOpen(): Sqlite3Connection {
    if (this.#connection instanceof Sqlite3Connection) return this.#connection;
    throw this.#connection;
  }

  #preventCommit(error: BalsaError): void {
    if (this.#connection instanceof Sqlite3Connection) this.#connection.sql.preventCommit(error);
  }

  #withMode(isSerialized: boolean, run: ((this: Database) => void) | undefined): this {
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

  /** Schedules an exclusive call. @param event emitted after the callback if the work succeeded */
  #exclusive(callback: DoneCallback | undefined, work: () => unknown, event?: string): this {
    const run = async () => {
      try {
        await work();
      } catch (error) {
        return () => this.#owner.fail(this, callback, error);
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
