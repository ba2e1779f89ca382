/** The application's read-only connection to its node's database file. Reconnects when the node replaces the file. */

import { statSync } from "node:fs";
import Database from "better-sqlite3";
import { loadExtensions } from "../engine/extension/extension-files.ts";
import { ConnectionFunctions } from "../engine/query/connection-functions.ts";
import { Catalog, catalogPath } from "../engine/state-machine/catalog.ts";
import { refuseChangedMeaning } from "../engine/statement/own-data.ts";
import { SchemaWatch } from "../engine/statement/prepared-statement.ts";
import {
  checksIntegrity,
  type ReadingText,
  readingText,
  SHOWN_SCHEMA,
} from "../engine/statement/read-only-statement.ts";
import { MAIN } from "../model/databases.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import { databaseRepairing } from "../model/quarantine.ts";
import type { ColumnDefinition } from "../model/result.ts";
import { isError } from "../std/error-message.ts";
import { performance } from "../std/timers.ts";

/** How rows are returned. See the better-sqlite3 methods of the same names. */
export interface RowFormat {
  readonly pluck: boolean;
  readonly raw: boolean;
  readonly safeIntegers: boolean;
}

/** A prepared statement that expects arguments already converted for better-sqlite3. */
export interface Prepared {
  get(...args: readonly unknown[]): unknown;
  all(...args: readonly unknown[]): unknown[];
  iterate(...args: readonly unknown[]): IterableIterator<unknown>;
  columns(): ColumnDefinition[];
}

/** The writer holds its lock only briefly. */
const BUSY_TIMEOUT_MS = 1_000;
/** How often reads check whether the file was replaced. A check costs about as much as a read. */
const CHECK_MS = 100;

/** An open connection. Keep this out of public signatures, or our declarations would depend on better-sqlite3's types. */
interface Connection {
  readonly database: Database.Database;
  readonly schema: SchemaWatch;
  readonly begin: Database.Statement;
  readonly end: Database.Statement;
}

export class LocalFile {
  /** Called before each read. */
  onRead = (): void => {};
  readonly #path: string;
  readonly #extensions: readonly Extension[];
  #connection: Connection | null = null;
  /** The connection to the catalog, which records how far the node has got, and whether main is in service. */
  #catalog: {
    readonly database: Database.Database;
    readonly rows: Catalog;
    readonly inode: bigint;
  } | null = null;
  #schema: object = {};
  #inode = 0n;
  #checkAtMs = 0;
  #inTransaction = false;
  #closed = false;
  /** Reads fail until this log index has been applied. The value is 0 if the file is up to date. */
  #requiredIndex = 0;
  /** Null once the node has caught up. */
  #joinIndex: (() => number) | null;

  /**
   * @param path the path of main.db
   * @param extensions the extensions that the node has loaded
   * @param joinIndex returns the log index that the node must have applied before the first read
   */
  constructor(
    path: string,
    extensions: readonly Extension[] = [],
    joinIndex: (() => number) | null = null,
  ) {
    this.#joinIndex = joinIndex;
    this.#path = path;
    this.#extensions = extensions;
  }

  /** A token that changes whenever statements must be prepared again. It is current inside `query` and `transaction`. */
  get schema(): object {
    return this.#schema;
  }

  /** Connects to the current file, unless a transaction is in progress. */
  connect(): void {
    this.#current();
  }

  /** Returns the connection to the current file, or the connection of the transaction in progress. */
  #current(): Connection {
    if (this.#joinIndex !== null) this.#checkJoinIndex(this.#joinIndex());
    if (!this.#inTransaction && performance.now() >= this.#checkAtMs) this.refresh();
    if (this.#requiredIndex !== 0 && !this.#inTransaction) this.#checkRequiredIndex();
    return this.#connection ?? this.#open();
  }

  #checkJoinIndex(index: number): void {
    if (!this.has(index)) {
      this.#requireInService();
      const message = "this node has not caught up with its cluster yet: await node.db.ready()";
      throw new BalsaError("UNAVAILABLE", message);
    }
    this.#joinIndex = null;
  }

  /** Makes reads fail until this log index is applied. */
  requireIndex(index: number): void {
    this.#requiredIndex = Math.max(this.#requiredIndex, index);
  }

  #checkRequiredIndex(): void {
    if (!this.#closed && !this.has(this.#requiredIndex)) {
      this.#requireInService();
      const message =
        `this node has not yet applied a write from node.db (log entry ${this.#requiredIndex}), so node.local would miss it: ` +
        "read through node.db, or await node.barrier(); node.db.status() shows why the node is behind";
      throw new BalsaError("UNAVAILABLE", message);
    }
    this.#requiredIndex = 0;
  }

  /** Whether this log index has been applied. Returns false if the file cannot be read. */
  has(index: number): boolean {
    try {
      this.advance();
      return indexOf(this.#openCatalog()) >= index && this.#isComplete();
    } catch {
      return false;
    }
  }

  /** Ensures that subsequent reads see the file's current contents. An open iterator keeps its snapshot and connection. */
  advance(): void {
    if (this.#inTransaction) return;
    try {
      this.#connection?.begin.run();
      this.#connection?.end.run();
    } catch {
      this.#drop();
    }
    this.refresh();
  }

  /** Like `connect`, but always checks whether the file was replaced. */
  refresh(): void {
    const isOpen = this.#connection !== null;
    if (isOpen && this.#inTransaction) return;
    const inode = inodeOf(this.#path);
    this.#requireInService();
    this.#checkAtMs = performance.now() + CHECK_MS;
    if (!isOpen || (inode !== undefined && inode !== this.#inode)) this.#open();
  }

  /** @throws BalsaError DATABASE_REPAIRING if the node has quarantined main */
  #requireInService(): void {
    const { rows } = this.#openCatalog();
    if (!rows.exists) throw noDatabase();
    if (rows.main().fault === null) return;
    this.#checkAtMs = 0;
    throw databaseRepairing(MAIN);
  }

  /** Whether main.db has every entry up to the catalog's index. It may have lost some in a power cut. */
  #isComplete(): boolean {
    const { appliedIndex } = this.#openCatalog().rows.main();
    return indexOf(this.#connection ?? this.#open()) >= appliedIndex;
  }

  #openCatalog() {
    if (this.#closed) throw closed();
    const path = catalogPath(this.#path);
    const inode = inodeOf(path);
    if (this.#catalog !== null && this.#catalog.inode === (inode ?? this.#catalog.inode))
      return this.#catalog;
    this.#catalog?.database.close();
    this.#catalog = null;
    if (inode === undefined) throw noDatabase();
    const database = new Database(path, { readonly: true, timeout: BUSY_TIMEOUT_MS });
    this.#catalog = { database, rows: new Catalog(database), inode };
    return this.#catalog;
  }

  /**
   * Prepares a query.
   * @throws BalsaError REFUSED if it is not read-only; INVALID_ARGUMENT unless `sql` is exactly one statement
   */
  prepare(sql: string, { pluck, raw, safeIntegers }: RowFormat): Prepared {
    const { shape, text, isInformational } = checkStatement(sql);
    const { database } = this.#connection ?? this.#open();
    try {
      const statement = database.prepare(text);
      if (!statement.reader || !(statement.readonly || isInformational))
        throw refused("the statement is not a query");
      refuseChangedMeaning(database, shape);
      if (pluck) statement.pluck(true);
      if (raw) statement.raw(true);
      if (safeIntegers) statement.safeIntegers(true);
      const prepared = statement as unknown as Prepared;
      return checksIntegrity(shape) ? withReconnect(database, prepared) : prepared;
    } catch (error) {
      throw localFailure(error);
    }
  }

  /** Returns the applied log index of the file, or of the transaction's snapshot. */
  appliedIndex(): number {
    return indexOf(this.#current());
  }

  /** Runs a query that was prepared for the current `schema`. */
  query<T>(read: () => T): T {
    return this.#inSnapshot(read, true);
  }

  /** Runs `read` against a single snapshot. */
  transaction<T>(read: () => T): T {
    return this.#inSnapshot(read, false);
  }

  /** Runs `read` in a transaction. If an open iterator prevents that, `mayShare` allows using the iterator's snapshot. */
  #inSnapshot<T>(read: () => T, mayShare: boolean): T {
    this.onRead();
    const connection = this.#current();
    if (this.#inTransaction) return read();
    try {
      connection.begin.run();
    } catch (error) {
      if (!isNamed(error, "TypeError")) throw localFailure(error);
      if (!mayShare) throw openIteratorError(error);
      this.#renewSchema(connection);
      return read();
    }
    this.#inTransaction = true;
    try {
      this.#renewSchema(connection);
      return read();
    } finally {
      this.#inTransaction = false;
      this.#endTransaction(connection);
    }
  }

  #renewSchema({ schema }: Connection): void {
    try {
      if (schema.hasChanged()) this.#schema = {};
    } catch (error) {
      throw localFailure(error);
    }
  }

  #endTransaction(connection: Connection): void {
    const { database, end } = connection;
    try {
      end.run();
    } catch (error) {
      if (!database.open || !database.inTransaction) return;
      // An open iterator keeps this snapshot; later reads use a new connection.
      if (connection === this.#connection) this.#drop();
      throw isNamed(error, "TypeError") ? openIteratorError(error) : localFailure(error);
    }
  }

  /** Closes the file. An open iterator keeps its connection until it finishes. */
  close(): void {
    this.#closed = true;
    this.#drop();
    this.#catalog?.database.close();
  }

  #open(): Connection {
    if (this.#closed) throw closed();
    this.#drop();
    const inode = inodeOf(this.#path);
    if (inode === undefined) throw noDatabase();
    const database = new Database(this.#path, { readonly: true, timeout: BUSY_TIMEOUT_MS });
    new ConnectionFunctions(database);
    loadExtensions(database, this.#extensions);
    database.exec(SHOWN_SCHEMA);
    database.pragma("query_only = ON");
    const [begin, end] = [database.prepare("BEGIN"), database.prepare("ROLLBACK")];
    const connection = { database, schema: new SchemaWatch(database), begin, end };
    this.#connection = connection;
    this.#schema = {};
    this.#inode = inode;
    this.#checkAtMs = performance.now() + CHECK_MS;
    return connection;
  }

  #drop(): void {
    const old = this.#connection;
    this.#connection = null;
    try {
      old?.database.close();
    } catch {
      // An iterator is still open. The connection closes when the iterator is garbage-collected.
    }
  }
}

/** Returns a file's inode without opening it, because closing a descriptor would release SQLite's POSIX locks. */
function inodeOf(path: string): bigint | undefined {
  return statSync(path, { bigint: true, throwIfNoEntry: false })?.ino;
}

function closed(): BalsaError {
  return new BalsaError("CLOSED", "the node was closed");
}

function noDatabase(): BalsaError {
  return new BalsaError("UNAVAILABLE", "this node has no database yet: await node.barrier()");
}

/** Reconnects the virtual tables before each execution (see `checksIntegrity`). */
function withReconnect(database: Database.Database, prepared: Prepared): Prepared {
  const reconnected = () => {
    try {
      database.pragma("writable_schema = RESET");
    } catch (error) {
      // An open iterator prevents it.
      if (!isNamed(error, "TypeError")) throw error;
    }
    return prepared;
  };
  return {
    get: (...args) => reconnected().get(...args),
    all: (...args) => reconnected().all(...args),
    iterate: (...args) => reconnected().iterate(...args),
    columns: () => prepared.columns(),
  };
}

function indexOf({ database }: Pick<Connection, "database">): number {
  return Number(database.prepare("SELECT applied_index FROM main.balsa_meta").pluck(true).get());
}

/** Validates a statement with the same rules as a node's readers. */
function checkStatement(sql: string): ReadingText {
  if (typeof sql !== "string") {
    throw new BalsaError("INVALID_ARGUMENT", `a statement must be a string, not ${typeof sql}`);
  }
  try {
    return readingText(sql);
  } catch (error) {
    const isRefusal = error instanceof BalsaError && error.code === "REFUSED";
    throw isRefusal ? refused(error.message) : error;
  }
}

function refused(why: string): BalsaError {
  return new BalsaError("REFUSED", `node.local is read-only, so use node.db instead: ${why}`);
}

/** Converts a better-sqlite3 error to a `SqlError` or `BalsaError`. */
export function localFailure(error: unknown): unknown {
  if (error instanceof Database.SqliteError) return new SqlError(error.code, error.message);
  if (!isNamed(error, "TypeError") && !isNamed(error, "RangeError")) return error;
  const { message } = error;
  if (message.includes("busy executing a query")) return openIteratorError(error);
  return new BalsaError("INVALID_ARGUMENT", message, { cause: error });
}

/** Creates the error for beginning or ending a transaction while an iterator is open. */
function openIteratorError(cause: unknown): BalsaError {
  const message =
    "cannot begin or end a transaction while a node.local iterator is open: " +
    "finish the iteration, break out of the loop, or use all()";
  return new BalsaError("INVALID_ARGUMENT", message, { cause });
}

/** Checks an error by name, because under Jest, errors from native modules belong to another realm. */
function isNamed(error: unknown, name: string): error is Error {
  return isError(error) && error.name === name;
}
