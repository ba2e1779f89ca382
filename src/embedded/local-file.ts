/** An app's read-only connection to its node's database file. It reconnects when a snapshot has replaced the file. */

import { statSync } from "node:fs";
import Database from "better-sqlite3";
import { loadExtensions } from "../engine/extension/extension-files.ts";
import { ConnectionFunctions } from "../engine/query/connection-functions.ts";
import { SchemaWatch } from "../engine/statement/prepared-statement.ts";
import {
  type ReadingText,
  readingText,
  SHOWN_SCHEMA,
} from "../engine/statement/read-only-statement.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import type { ColumnDefinition } from "../model/result.ts";
import { isError } from "../std/error-message.ts";
import { performance } from "../std/timers.ts";

/** The form of the rows; see better-sqlite3's methods with these names. */
export interface RowFormat {
  readonly pluck: boolean;
  readonly raw: boolean;
  readonly safeIntegers: boolean;
}

/** A prepared statement. Its arguments are converted already. */
export interface Prepared {
  get(...args: readonly unknown[]): unknown;
  all(...args: readonly unknown[]): unknown[];
  iterate(...args: readonly unknown[]): IterableIterator<unknown>;
  columns(): ColumnDefinition[];
}

/** The writer holds its lock only briefly. */
const BUSY_TIMEOUT_MS = 1_000;
/** Interval at which reads check whether the file was replaced: a check costs about as much as a read. */
const CHECK_MS = 100;

/** Not in the signature of a public method: the package's types would need those of better-sqlite3. */
interface Connection {
  readonly database: Database.Database;
  readonly schema: SchemaWatch;
  readonly begin: Database.Statement;
  readonly end: Database.Statement;
}

export class LocalFile {
  readonly #path: string;
  readonly #extensions: readonly Extension[];
  #connection: Connection | null = null;
  #schema: object = {};
  #inode = 0n;
  #checkAtMs = 0;
  #inTransaction = false;
  #closed = false;
  /** Reads fail until the file has this log index; 0: none is missing. */
  #demanded = 0;

  /** @param path of main.db. @param extensions as the node has them. */
  constructor(path: string, extensions: readonly Extension[] = []) {
    this.#path = path;
    this.#extensions = extensions;
  }

  /** Changes with the schema: then statements must be prepared again. Up to date inside `query` and `transaction`. */
  get schema(): object {
    return this.#schema;
  }

  /** Connects to the present file. A transaction keeps its connection. */
  connect(): void {
    this.#current();
  }

  /** @returns the connection to the present file, or that of the transaction */
  #current(): Connection {
    if (!this.#inTransaction && performance.now() >= this.#checkAtMs) this.refresh();
    if (this.#demanded !== 0 && !this.#inTransaction) this.#checkDemand();
    return this.#connection ?? this.#open();
  }

  /** Refuses reads until the file has this log index. */
  demand(index: number): void {
    this.#demanded = Math.max(this.#demanded, index);
  }

  #checkDemand(): void {
    if (!this.#closed && !this.has(this.#demanded)) {
      const message =
        `this node has not yet applied a write of node.db (log entry ${this.#demanded}), so node.local would miss it: ` +
        "read through node.db, or await node.barrier(); node.db.status() shows why the node is behind";
      throw new BalsaError("UNAVAILABLE", message);
    }
    this.#demanded = 0;
  }

  /** Whether the file has this log index; false if it cannot be read. */
  has(index: number): boolean {
    try {
      this.advance();
      return indexOf(this.#connection ?? this.#open()) >= index;
    } catch {
      return false;
    }
  }

  /** Makes later reads see all that is in the file now. An open iterator keeps its snapshot, and so its connection. */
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

  /** Like `connect`, but checks in any case whether the file was replaced. */
  refresh(): void {
    const isOpen = this.#connection !== null;
    if (isOpen && this.#inTransaction) return;
    this.#checkAtMs = performance.now() + CHECK_MS;
    const inode = this.#inodeNow();
    if (!isOpen || (inode !== undefined && inode !== this.#inode)) this.#open();
  }

  /** @throws BalsaError REFUSED for statements that do not only read, INVALID_ARGUMENT for another number of statements */
  prepare(sql: string, { pluck, raw, safeIntegers }: RowFormat): Prepared {
    const { text, onlyTells } = checked(sql);
    const { database } = this.#connection ?? this.#open();
    try {
      const statement = database.prepare(text);
      if (!statement.reader || !(statement.readonly || onlyTells))
        throw refused("it does not read");
      if (pluck) statement.pluck(true);
      if (raw) statement.raw(true);
      if (safeIntegers) statement.safeIntegers(true);
      return statement as unknown as Prepared;
    } catch (error) {
      throw localFailure(error);
    }
  }

  /** @returns the applied log index of the file, or of the transaction's snapshot */
  appliedIndex(): number {
    return indexOf(this.#current());
  }

  /** Runs a query that was prepared under the present `schema`. */
  query<T>(read: () => T): T {
    return this.#during(read, true);
  }

  /** Runs `read` in one snapshot. */
  transaction<T>(read: () => T): T {
    return this.#during(read, false);
  }

  /** `mayShare`: while an open iterator prevents a transaction, its snapshot is used. */
  #during<T>(read: () => T, mayShare: boolean): T {
    const connection = this.#current();
    if (this.#inTransaction) return read();
    try {
      connection.begin.run();
    } catch (error) {
      if (!isNamed(error, "TypeError")) throw localFailure(error);
      if (!mayShare) throw openIterator(error);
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
      throw isNamed(error, "TypeError") ? openIterator(error) : localFailure(error);
    }
  }

  /** An iterator that is still open keeps its connection until it ends. */
  close(): void {
    this.#closed = true;
    this.#drop();
  }

  #open(): Connection {
    if (this.#closed) throw new BalsaError("CLOSED", "the node was closed");
    this.#drop();
    const inode = this.#inodeNow();
    if (inode === undefined) {
      throw new BalsaError("UNAVAILABLE", "this node has no database yet: await node.barrier()");
    }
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

  /** Does not open the file: closing it would drop SQLite's locks. */
  #inodeNow(): bigint | undefined {
    return statSync(this.#path, { bigint: true, throwIfNoEntry: false })?.ino;
  }

  #drop(): void {
    const old = this.#connection;
    this.#connection = null;
    try {
      old?.database.close();
    } catch {
      // An iterator is open on it: the connection is closed when that is garbage-collected.
    }
  }
}

function indexOf({ database }: Connection): number {
  return Number(database.prepare("SELECT applied_index FROM main.balsa_meta").pluck(true).get());
}

/** Checks the statement as a node's readers do. */
function checked(sql: string): ReadingText {
  if (typeof sql !== "string") {
    throw new BalsaError("INVALID_ARGUMENT", `a statement is text, not ${typeof sql}`);
  }
  try {
    return readingText(sql);
  } catch (error) {
    const isRefusal = error instanceof BalsaError && error.code === "REFUSED";
    throw isRefusal ? refused(error.message) : error;
  }
}

function refused(why: string): BalsaError {
  return new BalsaError("REFUSED", `node.local only reads, all else is for node.db: ${why}`);
}

/** Converts an error of better-sqlite3 to one of the two classes that Balsa throws. */
export function localFailure(error: unknown): unknown {
  if (error instanceof Database.SqliteError) return new SqlError(error.code, error.message);
  if (!isNamed(error, "TypeError") && !isNamed(error, "RangeError")) return error;
  const { message } = error;
  if (message.includes("busy executing a query")) return openIterator(error);
  return new BalsaError("INVALID_ARGUMENT", message, { cause: error });
}

/** While an iterator is open, no transaction can begin or end. */
function openIterator(cause: unknown): BalsaError {
  const message =
    "an iterator of node.local is open: a transaction can neither begin nor end before it has ended. Read it to " +
    "its end, leave its loop, or take all()";
  return new BalsaError("INVALID_ARGUMENT", message, { cause });
}

/** In jest, the errors of a native module are of another realm. */
function isNamed(error: unknown, name: string): error is Error {
  return isError(error) && error.name === name;
}
