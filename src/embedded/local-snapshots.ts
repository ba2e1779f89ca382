/**
 * Provides `node.local` with snapshots of the node's databases, using the same code as a reader
 * process. It ensures that they are fresh enough, and reconnects when the node replaces its files.
 */

import { statSync } from "node:fs";
import { DatabaseReaders } from "../engine/reader/database-readers.ts";
import type { ReadExecutor } from "../engine/reader/read-executor.ts";
import { isSqliteError } from "../engine/shared/sqlite/engine-fault.ts";
import { catalogPath } from "../engine/shared/tables/catalog.ts";
import { MAIN } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import type { RowShape } from "../model/result.ts";
import { clearTimeout, performance, setInterval } from "../std/timers.ts";
import { LocalExecutor } from "./local-executor.ts";

/** How often reads check for replaced files and a quarantined main. A check costs several reads. */
const CHECK_MS = 100;
const SWEEP_MS = 1_000;
/**
 * Each open iterator or transaction occupies a set of connections. This many unused sets stay open.
 */
const IDLE_MAX = 2;
/** The application needs file descriptors too. */
const OPEN_LIMIT = { count: 64 };

interface Connections {
  readonly readers: DatabaseReaders;
  /** The value of `#inodes` when they were opened. */
  readonly inodes: string;
  /** The value of `#checks` when they last looked up main in the catalog. */
  checks: number;
}

/**
 * A snapshot of one database. Queries share it while an iterator or a transaction keeps it open.
 */
interface LocalSnapshot {
  readonly database: string;
  readonly connections: Connections;
  readonly executor: ReadExecutor;
  readonly index: number;
  users: number;
  isInTransaction: boolean;
}

export class LocalSnapshots {
  /** Called before each read. */
  onRead = (_database: string): void => {};
  /** Called with the error that makes the node repair a damaged file. */
  onDamage = (_error: BalsaError): void => {};
  readonly #path: string;
  readonly #extensions: readonly Extension[];
  readonly #sweeper = setInterval(() => this.#sweep(), SWEEP_MS).unref();
  readonly #idle: Connections[] = [];
  /** The open snapshots that further queries share, by database. */
  readonly #shared = new Map<string, LocalSnapshot>();
  /** Identifies the files of the catalog and of main, as of the last check. */
  #inodes = "";
  #checks = 0;
  #checkAtMs = 0;
  #isClosed = false;
  /** Reads fail unless this log index has been applied. */
  #requiredIndex = 0;
  /** The same by database, which is all that counts while its file lags behind the others. */
  readonly #requiredIn = new Map<string, number>();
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
    this.#path = path;
    this.#extensions = extensions;
    this.#joinIndex = joinIndex;
  }

  executor(database: string, sql: string, shape: RowShape): LocalExecutor {
    return new LocalExecutor(this, database, sql, shape);
  }

  /** Returns the log index that the next read of a database would reflect. */
  appliedIndex(database: string): number {
    this.#checkAtMs = 0;
    const snapshot = this.acquire(database);
    this.release(snapshot);
    return snapshot.index;
  }

  /** Runs `read` against a single snapshot of a database. */
  transaction<T>(database: string, read: () => T): T {
    this.onRead(database);
    const open = this.#shared.get(database);
    if (open?.isInTransaction === true) return read();
    if (open !== undefined) throw openIterator();
    const snapshot = this.acquire(database);
    snapshot.isInTransaction = true;
    this.#shared.set(database, snapshot);
    try {
      const result = read();
      if (snapshot.users > 1) throw openIterator();
      return result;
    } finally {
      this.#unshare(snapshot);
      this.release(snapshot);
    }
  }

  /** Returns the open snapshot of a database, or takes a new one. Call `release` afterwards. */
  acquire(database: string): LocalSnapshot {
    if (this.#isClosed) throw new BalsaError("CLOSED", "the node was closed");
    const snapshot = this.#shared.get(database) ?? this.#takeSnapshot(database);
    snapshot.users += 1;
    return snapshot;
  }

  /** Makes the queries of the snapshot's database use it. This needs its own `release`. */
  share(snapshot: LocalSnapshot): void {
    snapshot.users += 1;
    this.#shared.set(snapshot.database, snapshot);
  }

  /** Makes later queries take a new snapshot. Open iterators keep this one. */
  #unshare(snapshot: LocalSnapshot): void {
    if (this.#shared.get(snapshot.database) === snapshot) this.#shared.delete(snapshot.database);
  }

  release(snapshot: LocalSnapshot): void {
    snapshot.users -= 1;
    if (snapshot.users > 0) return;
    this.#unshare(snapshot);
    this.#putBack(snapshot.connections);
  }

  /**
   * Ensures that subsequent reads outside of a transaction see the current content of the files.
   */
  refresh(): void {
    this.#checkAtMs = 0;
    for (const snapshot of this.#shared.values())
      if (!snapshot.isInTransaction) this.#unshare(snapshot);
  }

  /** Makes reads fail until this log index, of a write to this database, is applied. */
  requireIndex(index: number, database = MAIN): void {
    this.#requiredIn.set(database, Math.max(this.#requiredIn.get(database) ?? 0, index));
    this.#requiredIndex = Math.max(this.#requiredIndex, index);
    this.refresh();
  }

  /** Whether this log index has been applied. Returns false if the catalog cannot be read. */
  has(index: number): boolean {
    if (this.#isClosed) return false;
    this.#checkAtMs = 0;
    let connections: Connections | undefined;
    try {
      connections = this.#connect();
      connections.readers.readCatalog({ subject: "index" });
      return connections.readers.appliedIndex >= index;
    } catch {
      return false;
    } finally {
      if (connections !== undefined) this.#putBack(connections);
    }
  }

  #takeSnapshot(database: string, mayRetry = true): LocalSnapshot {
    const connections = this.#connect();
    const { readers } = connections;
    try {
      const executor = readers.holdForApplication(database, connections.checks === this.#checks);
      const index = readers.appliedIndex;
      if (database === MAIN) connections.checks = this.#checks;
      this.#checkIndex(index, readers.isBehind ? (this.#requiredIn.get(database) ?? 0) : undefined);
      return { database, connections, executor, index, users: 0, isInTransaction: false };
    } catch (thrown) {
      const error = readers.explain(thrown, database);
      this.#putBack(connections);
      this.#checkAtMs = 0;
      if (!(error instanceof BalsaError)) throw catalogError(error);
      // The entry that creates the database may be among those that this node lacks.
      if (error.code === "NO_SUCH_DATABASE") this.#checkIndex(readers.appliedIndex);
      if (error.facts["fault"] === undefined) throw error;
      // The file is missing or lacks writes. It may have been replaced since it was opened.
      if (mayRetry) return this.#takeSnapshot(database, false);
      throw this.#damaged(database, error);
    }
  }

  /** Returns the error for a statement that has failed, and has a damaged file repaired. */
  explain({ database, connections }: LocalSnapshot, thrown: unknown): unknown {
    const error = connections.readers.explain(thrown, database);
    return error !== thrown && error instanceof BalsaError ? this.#damaged(database, error) : error;
  }

  #damaged(database: string, cause: BalsaError): BalsaError {
    this.onDamage(cause);
    const message = `this node's copy of database "${database}" is incomplete or damaged: read through node.db`;
    return new BalsaError("UNAVAILABLE", message, { cause });
  }

  #checkIndex(index: number, required = this.#requiredIndex): void {
    if (this.#joinIndex !== null) {
      const joinIndex = this.#joinIndex();
      const message = "this node has not caught up with its cluster yet: await node.db.ready()";
      if (index < joinIndex) throw new BalsaError("UNAVAILABLE", message);
      this.#joinIndex = null;
    }
    if (index >= required) return;
    const message =
      `this node has not yet applied a write from node.db (log entry ${required}), so node.local would miss it: ` +
      "read through node.db, or await node.barrier(); node.db.status() shows why the node is behind";
    throw new BalsaError("UNAVAILABLE", message);
  }

  #connect(): Connections {
    if (performance.now() >= this.#checkAtMs) this.#checkFiles();
    const idle = this.#idle.pop();
    if (idle !== undefined) return idle;
    try {
      const options = { path: this.#path, extensions: this.#extensions, openLimit: OPEN_LIMIT };
      const readers = new DatabaseReaders({ ...options, sharesProcess: true });
      return { readers, inodes: this.#inodes, checks: -1 };
    } catch (error) {
      throw catalogError(error);
    }
  }

  #putBack(connections: Connections): void {
    const isCurrent = !this.#isClosed && connections.inodes === this.#inodes;
    if (!isCurrent || this.#idle.length >= IDLE_MAX) return connections.readers.close();
    connections.readers.release();
    this.#idle.push(connections);
  }

  /** Closes the connections to replaced files. While a file is missing, they are still used. */
  #checkFiles(): void {
    this.#checks += 1;
    this.#checkAtMs = performance.now() + CHECK_MS;
    const inodes = [catalogPath(this.#path), this.#path].map(inodeOf);
    if (inodes.includes(undefined) || inodes.join() === this.#inodes) return;
    this.#inodes = inodes.join();
    this.#closeIdle();
  }

  /** Also keeps an abandoned iterator from hiding new writes. */
  #sweep(): void {
    this.#shared.clear();
    for (const { readers } of this.#idle) readers.closeDropped();
  }

  #closeIdle(): void {
    for (const { readers } of this.#idle.splice(0)) readers.close();
  }

  /** Closes the files. An open iterator keeps its connections until it finishes. */
  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#sweeper);
    this.#closeIdle();
  }
}

/**
 * Explains an error that means that the catalog does not exist, or lacks some of its tables yet.
 */
function catalogError(cause: unknown): unknown {
  if (!isSqliteError(cause) || !/^SQLITE_(CANTOPEN|ERROR)$/.test(cause.code)) return cause;
  const message = "this node has no database yet: await node.barrier()";
  return new BalsaError("UNAVAILABLE", message, { cause });
}

function openIterator(): BalsaError {
  const message =
    "cannot begin or end a transaction while a node.local iterator is open: " +
    "finish the iteration, break out of the loop, or use all()";
  return new BalsaError("INVALID_ARGUMENT", message);
}

/**
 * Returns a file's inode without opening it, because closing a descriptor would release SQLite's
 * POSIX locks.
 */
function inodeOf(path: string): bigint | undefined {
  return statSync(path, { bigint: true, throwIfNoEntry: false })?.ino;
}
