/**
 * Executes queries on one read-only connection, one at a time, and returns their rows in chunks.
 *
 * The executor does not enforce deadlines; the node kills the process instead.
 */

import { performance } from "node:perf_hooks";
import type Database from "better-sqlite3";
import { READ_FEED, READ_FEED_STATUS } from "../../model/changes.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import type { Extension } from "../../model/extension.ts";
import { DEFAULT_LIMITS, type Limits, limitExceeded } from "../../model/limits.ts";
import { fileSize } from "../../std/files.ts";
import { invariant } from "../../std/invariant.ts";
import { encodeHeader, RowChunkWriter, withTables } from "../../wire/result-codec.ts";
import { type BoundStatement, decodeStatement } from "../../wire/statement-codec.ts";
import type { SqliteValue } from "../../wire/value-codec.ts";
import { isSqliteError } from "../shared/sqlite/engine-fault.ts";
import { loadExtensions } from "../shared/sqlite/extension-files.ts";
import { fileLimits } from "../shared/sqlite/file-limits.ts";
import { localTime } from "../shared/sqlite/local-time.ts";
import { openConnection } from "../shared/sqlite/page-checksums.ts";
import { givesOneRow } from "../shared/statement/bytecode.ts";
import {
  bindArguments,
  type PreparedStatement,
  SchemaWatch,
  StatementCache,
} from "../shared/statement/prepared-statement.ts";
import { SHOWN_SCHEMA } from "../shared/statement/read-only-statement.ts";
import { checkStatement } from "../shared/statement/request-limits.ts";
import { statementMeter } from "../shared/statement/statement-meter.ts";
import { SEND_AS_WRITE } from "../shared/statement/statement-policy.ts";
import { tablesOf } from "../shared/statement/statement-tables.ts";
import { Catalog, type ServedRow } from "../shared/tables/catalog.ts";
import { requireChecksums } from "../shared/tables/meta-table.ts";
import { MoveTable } from "../shared/tables/move-table.ts";
import { TokenReader } from "../shared/tables/token-table.ts";
import { ConnectionFunctions } from "./connection-functions.ts";
import { FeedReader } from "./feed-reader.ts";
import { prepareQuery, ReadSnapshot, writes } from "./read-snapshot.ts";
import { RowCallback } from "./row-callback.ts";

export interface ReadExecutorOptions {
  readonly path: string;
  readonly limits?: Limits;
  /** A chunk ends as soon as it reaches this size in bytes. Defaults to 64 KiB. */
  readonly chunkBytes?: number;
  /** The size of SQLite's page cache. Defaults to that of better-sqlite3. */
  readonly cacheKiB?: number;
  /** Extensions to load into the connection. None are loaded by default. */
  readonly extensions?: readonly Extension[];
}

export interface ReadChunk {
  /** An encoded balsa.v1.RowChunk. The first chunk also contains the columns. */
  readonly bytes: Buffer;
  readonly done: boolean;
}

const CHUNK_BYTES = 64 * 1024;
/**
 * A chunk also ends at the first row after this much time, so that a slow query delivers its rows
 * steadily.
 */
const CHUNK_MS = 250;
/**
 * If a query's last result fit in this many chunks, its first chunk may be that large. A result in
 * a single chunk needs no flow control, and does not move the queries behind it to other readers.
 * Streams are excluded, because an error discards its chunk.
 */
const MERGED_CHUNKS = 4;
/** An ordinary page of a change feed fits into one chunk, and then needs no flow control. */
const FEED_CHUNK_BYTES = 1024 * 1024;
/** A query uses the row callback if it last returned at least this many rows. */
const CALLBACK_ROWS_MIN = 16;
const BUSY_TIMEOUT_MS = 1000;

interface OpenQuery {
  readonly prepared: PreparedStatement;
  /** Yields each row or, with the row callback, a placeholder for each full chunk. */
  readonly steps: Iterator<unknown>;
  readonly usesCallback: boolean;
  rows: number;
  bytes: number;
}

export function openForReading(path: string): Database.Database {
  return openConnection(path, { readonly: true, timeout: BUSY_TIMEOUT_MS });
}

/** Throws BalsaError and SqlError for failed queries. */
export class ReadExecutor {
  readonly #database: Database.Database;
  readonly #catalog: Catalog;
  /** Only the catalog has tokens and moves. */
  readonly tokens: TokenReader;
  readonly moves: MoveTable;
  readonly #cache: StatementCache;
  readonly #schema: SchemaWatch;
  readonly #functions: ConnectionFunctions;
  readonly #callback: RowCallback;
  readonly #limits: Limits;
  readonly #chunkBytes: number;
  readonly #writer = new RowChunkWriter();
  readonly #begin: Database.Statement;
  readonly #end: Database.Statement;
  readonly #selectApplied: Database.Statement<[], number>;
  readonly #selectVersion: Database.Statement<[], number>;
  /** Changes with every commit. Most snapshots see the same one, and so need no further checks. */
  #dataVersion: number | undefined;
  appliedIndex = 0;
  #query: OpenQuery | null = null;
  /** The size and the time at which the current chunk ends. */
  #fullBytes = 0;
  #dueAtMs = 0;
  #snapshot: ReadSnapshot | null = null;
  #feed: FeedReader | undefined;
  /**
   * Whether the transaction started by `hold` is open. It is cached because querying SQLite would
   * add 10% to each read.
   */
  #isHeld = false;
  /** Whether the cached statements match the schema of the held snapshot. */
  #isCurrent = false;

  /** The file must have been created by a writer. */
  constructor(
    options: ReadExecutorOptions,
    database: Database.Database = openForReading(options.path),
  ) {
    this.#limits = options.limits ?? DEFAULT_LIMITS;
    this.#chunkBytes = options.chunkBytes ?? CHUNK_BYTES;
    this.#database = database;
    loadExtensions(this.#database, options.extensions ?? []);
    requireChecksums(this.#database);
    this.#database.defaultSafeIntegers(true);
    this.#functions = new ConnectionFunctions(this.#database);
    this.#callback = new RowCallback(this.#database, (values) => this.#add(values));
    this.#database.exec(SHOWN_SCHEMA);
    this.#database.pragma("query_only = ON");
    if (options.cacheKiB !== undefined) this.#database.pragma(`cache_size = -${options.cacheKiB}`);
    this.#catalog = new Catalog(this.#database);
    this.tokens = new TokenReader(this.#database);
    this.moves = new MoveTable(this.#database);
    this.#cache = new StatementCache(this.#database, "read");
    this.#schema = new SchemaWatch(this.#database);
    this.#begin = this.#database.prepare("BEGIN");
    // COMMIT would fail after a query has found corruption.
    this.#end = this.#database.prepare("ROLLBACK");
    this.#selectVersion = this.#database
      .prepare<[], number>("PRAGMA main.data_version")
      .pluck(true)
      .safeIntegers(false);
    this.#selectApplied = this.#database
      .prepare<[], number>("SELECT applied_index FROM main.balsa_meta")
      .pluck(true)
      .safeIntegers(false);
  }

  /** Starts a query on a new snapshot. The previous query must have finished or been stopped. */
  start(statement: Uint8Array): ReadChunk {
    invariant(this.#query === null && this.#snapshot === null, "one query at a time");
    try {
      if (statement.length === 0) return this.#openSnapshot();
      this.#renewStatements();
      const bound = decodeStatement(statement);
      this.#functions.state = bound.connection;
      localTime.refuse(bound.isOutsideUtc === true);
      statementMeter.start(bound.sql);
      if (bound.sql === READ_FEED || bound.sql === READ_FEED_STATUS) return this.#readFeed(bound);
      const prepared = this.#prepare(bound, statement.length);
      statementMeter.compiled();
      const args = bindArguments(prepared, bound.args);
      if (bound.wanted === "watched" && this.#isHeld) {
        const header = withTables(prepared.header, tablesOf(this.#database, prepared) ?? []);
        return this.#first(prepared, args, true, header);
      }
      const isSingle =
        this.#isHeld && (bound.wanted === "first" || givesOneRow(this.#database, prepared));
      if (isSingle) return this.#single(prepared, args);
      return this.#first(prepared, args, bound.wanted === "all");
    } catch (error) {
      throw this.#failed(error);
    }
  }

  /** See `OpenFiles.used`. The pages in the WAL are left out, because it is small. */
  size(): { fileBytes: number; statements: number } {
    return { fileBytes: fileSize(this.#database.name), statements: this.#cache.count };
  }

  get isHeld(): boolean {
    return this.#isHeld;
  }

  /** Looks up a database in the catalog, and updates `appliedIndex`. */
  findDatabase(name: string): ServedRow | undefined {
    const row = this.#catalog.served(name);
    this.appliedIndex = row?.catalogIndex ?? this.readAppliedIndex();
    return row;
  }

  /** See `Catalog.isUntrusted`. */
  isUntrusted(name: string): boolean | undefined {
    return this.#catalog.isUntrusted(name);
  }

  /**
   * Returns the tables of the catalog in a new object, which has no cached limits. Updates
   * `appliedIndex`.
   */
  currentCatalog(): Catalog {
    this.#renewStatements();
    return new Catalog(this.#database);
  }

  /** Returns the index of the held snapshot, or that of the last commit if none is held. */
  readAppliedIndex(): number {
    this.#renewStatements();
    return this.appliedIndex;
  }

  /**
   * Drops cached statements if the schema has changed. In a transaction, this query also takes the
   * snapshot.
   */
  #renewStatements(): void {
    if (this.#isCurrent) return;
    const version = this.#selectVersion.get();
    if (version !== this.#dataVersion) {
      if (this.#schema.hasChanged()) this.#cache.clear();
      this.appliedIndex = this.#selectApplied.get() ?? 0;
      this.#dataVersion = version;
    }
    this.#isCurrent = this.#isHeld;
  }

  #first(
    prepared: PreparedStatement,
    args: readonly unknown[],
    mayMerge: boolean,
    header = prepared.header,
  ): ReadChunk {
    const mergedBytes = MERGED_CHUNKS * this.#chunkBytes;
    this.#fullBytes = mayMerge && prepared.lastBytes < mergedBytes ? mergedBytes : this.#chunkBytes;
    this.#dueAtMs = performance.now() + CHUNK_MS;
    const isLarge = this.#isHeld && prepared.lastRows >= CALLBACK_ROWS_MIN;
    const calling = isLarge ? this.#callback.statementFor(prepared) : null;
    const steps = (calling ?? prepared.statement).iterate(...args);
    const query = { prepared, steps, usesCallback: calling !== null, rows: 0, bytes: 0 };
    this.#query = query;
    this.#writer.start(header);
    const first = steps.next();
    // Without a held snapshot, the schema may have changed before the first row was read.
    if (!this.#isHeld) this.#writer.start(encodeHeader(prepared.statement.columns()));
    return this.#fill(query, first);
  }

  #readFeed({ sql, args }: BoundStatement): ReadChunk {
    const isPage = sql === READ_FEED;
    // This provides the columns.
    const prepared = this.prepare(isPage ? "SELECT 1, 2, 3" : "SELECT 1");
    statementMeter.compiled();
    const [cursor = null] = args.kind === "positional" ? args.values : [];
    const isOwn = !this.#database.inTransaction;
    if (isOwn) this.#begin.run();
    let rows: SqliteValue[][];
    try {
      this.#renewStatements();
      this.#feed ??= new FeedReader(this.#database);
      rows = isPage
        ? this.#feed.page(cursor === null ? null : String(cursor))
        : [[JSON.stringify(this.#feed.status())]];
    } finally {
      if (isOwn && this.#database.inTransaction) this.#end.run();
    }
    const query = { prepared, steps: rows.values(), usesCallback: false, rows: 0, bytes: 0 };
    this.#query = query;
    this.#fullBytes = FEED_CHUNK_BYTES;
    this.#dueAtMs = performance.now() + CHUNK_MS;
    this.#writer.start(prepared.header);
    return this.#fill(query, query.steps.next());
  }

  /** Evaluates only the first row. This makes one native call, whereas an iterator makes four. */
  #single(prepared: PreparedStatement, args: readonly unknown[]): ReadChunk {
    const row = prepared.statement.get(...args);
    this.#writer.start(prepared.header);
    if (row !== undefined) this.#writer.row(row);
    if (this.#writer.length >= this.#chunkBytes) this.#checkRow(this.#chunkBytes);
    if (row !== undefined) statementMeter.addRows(1);
    statementMeter.addBytes(this.#writer.length);
    statementMeter.succeeded();
    return { bytes: this.#writer.finish(), done: true };
  }

  /**
   * Returns the next rows. In a read-only transaction, it instead runs `step`, an encoded
   * balsa.v1.Batch.
   */
  next(step?: Uint8Array): ReadChunk {
    if (step !== undefined) {
      invariant(this.#snapshot !== null, "a snapshot is held");
      return { bytes: this.#snapshot.run(step), done: false };
    }
    const query = this.#query;
    invariant(query !== null, "a query is open");
    try {
      statementMeter.start(query.prepared.shape.text);
      statementMeter.compiled();
      this.#writer.start();
      this.#fullBytes = this.#chunkBytes;
      this.#dueAtMs = performance.now() + CHUNK_MS;
      return this.#fill(query, query.steps.next());
    } catch (error) {
      throw this.#failed(error);
    }
  }

  /** Ends the open query, if any, and releases its snapshot unless `hold` is in effect. */
  stop(): void {
    this.#query?.steps.return?.();
    this.#endQuery(Number.POSITIVE_INFINITY);
    if (this.#snapshot?.isOwn === true) this.#end.run();
    this.#snapshot = null;
    if (!this.#isHeld || this.#database.inTransaction) return;
    // Some errors end the transaction. The next query takes a new snapshot.
    this.#isCurrent = false;
    this.#begin.run();
  }

  /**
   * Shares one snapshot among all queries until `release`. Acquiring and releasing a snapshot costs
   * as much as three point reads.
   */
  hold(): void {
    if (this.#isHeld) return;
    if (!this.#database.inTransaction) this.#begin.run();
    this.#isHeld = true;
  }

  release(): void {
    this.#isHeld = false;
    this.#isCurrent = false;
    if (this.#database.inTransaction) this.#end.run();
  }

  close(): void {
    this.stop();
    this.release();
    this.#database.close();
  }

  /** Begins a read-only transaction, which lasts until `stop`. */
  #openSnapshot(): ReadChunk {
    const isOwn = !this.#database.inTransaction;
    if (isOwn) this.#begin.run();
    // SQLite takes the snapshot on the first query, which this call runs.
    this.#renewStatements();
    this.#snapshot = new ReadSnapshot(this.#cache, this.#functions, this.#limits, isOwn);
    return { bytes: Buffer.alloc(0), done: false };
  }

  #prepare(bound: BoundStatement, bytes: number): PreparedStatement {
    const { statementBytes, valueBytes } = this.#limits;
    if (bytes > Math.min(statementBytes, valueBytes)) checkStatement(bound, this.#limits);
    return this.prepare(bound.sql);
  }

  /**
   * Returns a query from the cache, or checks and prepares it. The snapshot must have been taken.
   * @throws BalsaError, or SQLite's error
   */
  prepare(sql: string): PreparedStatement {
    const prepared = prepareQuery(this.#cache, sql, this.#limits);
    if (writes(prepared)) {
      throw new BalsaError("REFUSED", `the statement writes: ${SEND_AS_WRITE}`);
    }
    if (prepared.columns === null) {
      throw new BalsaError("REFUSED", `the statement returns no rows: ${SEND_AS_WRITE}`);
    }
    return prepared;
  }

  #fill(query: OpenQuery, first: IteratorResult<unknown>): ReadChunk {
    let step = first;
    if (!query.usesCallback) {
      while (step.done !== true && !this.#add(step.value as SqliteValue[]))
        step = query.steps.next();
    }
    const done = step.done === true;
    query.bytes += this.#writer.length;
    statementMeter.addBytes(this.#writer.length);
    if (done) this.#endQuery(query.bytes);
    else this.#checkRow(this.#fullBytes);
    statementMeter.succeeded();
    return { bytes: this.#writer.finish(), done };
  }

  /** Adds a row of the open query to the current chunk. @returns whether the chunk must end */
  #add(values: readonly SqliteValue[]): boolean {
    (this.#query as OpenQuery).rows += 1;
    statementMeter.addRows(1);
    this.#writer.row(values);
    return this.#writer.length >= this.#fullBytes || performance.now() >= this.#dueAtMs;
  }

  /** Forgets the open query, if any, and records the size of its result for its next execution. */
  #endQuery(bytes: number): void {
    const query = this.#query;
    if (query === null) return;
    query.prepared.lastRows = query.rows;
    query.prepared.lastBytes = bytes;
    this.#query = null;
  }

  /**
   * Rejects an oversized row. Rows are never split, so a very large row would block the node for
   * too long.
   */
  #checkRow(chunkBytes: number): void {
    const { resultBytes } = this.#limits;
    if (this.#writer.length <= resultBytes + chunkBytes) return;
    const advice = "select fewer columns, or use substr() to read part of a large value";
    throw limitExceeded("resultBytes", resultBytes, "a single row", advice);
  }

  #failed(error: unknown): unknown {
    this.stop();
    return isSqliteError(error)
      ? (fileLimits.lift() ?? localTime.refusalOf(error) ?? new SqlError(error.code, error.message))
      : error;
  }
}
