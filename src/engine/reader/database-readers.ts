/**
 * Executes each query on the connection to its database, and keeps the most recently used
 * connections open.
 */

import { existsSync } from "node:fs";
import { CATALOG, CATALOG_ID, MAIN } from "../../model/databases.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { databaseRepairing, type Fault } from "../../model/quarantine.ts";
import type { CatalogRead } from "../../ports/engine.ts";
import { encodeCatalogAnswer } from "../../wire/catalog-codec.ts";
import { readLentMarker } from "../shared/data-dir/loan-marker.ts";
import type { ReaderEngine } from "../shared/ipc/child-engines.ts";
import { corruption, faultOf, isDamage, isSqliteError } from "../shared/sqlite/engine-fault.ts";
import { fileLimits } from "../shared/sqlite/file-limits.ts";
import { CACHE_KIB, OpenFiles, type OpenLimit } from "../shared/sqlite/open-files.ts";
import { pageDamage } from "../shared/sqlite/page-checksums.ts";
import { catalogPath, databasePath, idOfFile, type ServedRow } from "../shared/tables/catalog.ts";
import { answerFromCatalog } from "./catalog-queries.ts";
import { CommitWatch } from "./commit-watch.ts";
import {
  openForReading,
  type ReadChunk,
  ReadExecutor,
  type ReadExecutorOptions,
} from "./read-executor.ts";

export interface DatabaseReadersOptions extends ReadExecutorOptions {
  /** Limits the named databases that stay open. By default, 256 do. */
  readonly openLimit?: Partial<OpenLimit> | undefined;
  /**
   * Whether the process has other connections to the files, whose locks a `CommitWatch` would
   * release.
   */
  readonly sharesProcess?: boolean;
}

interface Use {
  readonly executor: ReadExecutor;
  /**
   * The file has all entries up to this index, and may have later ones. Unless the file is behind,
   * it is the catalog's index just before the database was read.
   */
  readonly listedIndex: number;
  /** Whether the file lacks entries that a side writer is applying. */
  readonly isBehind: boolean;
}

/** Maximum number of idle databases to close at a time, because queries wait for that. */
const CLOSES_MAX = 32;

export class DatabaseReaders implements ReaderEngine {
  readonly #options: DatabaseReadersOptions;
  readonly #catalog: ReadExecutor;
  readonly #commits: CommitWatch | null;
  readonly #files: OpenFiles;
  /** main's row in the catalog, as of the last call to `#commits.hasChanged`. */
  #mainRow: ServedRow | undefined;
  /** Keyed by name, and ordered by last use. */
  readonly #open = new Map<string, { readonly row: ServedRow; readonly executor: ReadExecutor }>();
  /** The databases that have a snapshot until `release`. */
  readonly #held = new Map<string, Use>();
  #isHeld = false;
  /** The database of the latest query, or null if that has read the catalog. */
  #use: Use | null = null;
  /** The database of the latest query. */
  #name = MAIN;
  #request: "read" | "token" = "read";
  #cacheBytesMax = 0;

  /** @param options `path` is that of main.db */
  constructor(options: DatabaseReadersOptions) {
    this.#options = options;
    this.#files = new OpenFiles("reader", options.openLimit);
    this.#catalog = new ReadExecutor({ path: catalogPath(options.path), cacheKiB: CACHE_KIB });
    this.#commits = options.sharesProcess ? null : new CommitWatch(catalogPath(options.path));
  }

  get cacheBytes(): number {
    this.#cacheBytesMax = Math.max(this.#cacheBytesMax, this.#files.bytes);
    return this.#cacheBytesMax;
  }

  get #current(): ReadExecutor {
    return this.#use?.executor ?? this.#catalog;
  }

  get appliedIndex(): number {
    return Math.max(this.#use?.listedIndex ?? 0, this.#current.appliedIndex);
  }

  /** See `Use.isBehind`, for the latest query. */
  get isBehind(): boolean {
    return this.#use?.isBehind === true;
  }

  /** @param token see `databaseToken` in `QueryCall` */
  start(
    statement: Uint8Array,
    database: string = MAIN,
    token?: string,
    isTenant = token !== undefined,
  ): ReadChunk {
    this.#use = null;
    this.#name = database;
    try {
      // main has no tokens of its own, and a read that misses its replaced file is retried.
      if (this.#isHeld && database !== MAIN) this.#catalog.hold();
      this.#use = this.#held.get(database) ?? this.#begin(database);
      // The name may belong to a new database before the node learns that the token has ended with
      // the old one.
      if (token !== undefined && this.#catalog.tokens.find(token)?.database !== database)
        throw new BalsaError("UNAUTHENTICATED", "the token was removed while the request waited");
      this.#request = isTenant ? "token" : "read";
      fileLimits.impose(this.#request);
      return this.#current.start(statement);
    } catch (error) {
      throw this.explain(error);
    }
  }

  /** Turns corruption into an error that makes the node repair the database or the catalog. */
  explain(error: unknown, name = this.#name): unknown {
    if (!(error instanceof SqlError || isSqliteError(error))) return error;
    // A virtual table may report a damaged page with another code.
    const { path = null } = pageDamage.peek() ?? {};
    const damagedId = path === null ? null : idOfFile(this.#options.path, path);
    const fault = corruption(error.message);
    if (damagedId === CATALOG_ID) return databaseRepairing(name, { ...fault, id: CATALOG_ID });
    const row = this.#open.get(name)?.row;
    const isCorrupt =
      damagedId === row?.id || /^SQLITE_(CORRUPT(_INDEX)?|NOTADB)$/.test(error.code);
    return row !== undefined && isCorrupt ? unusable(row, fault) : error;
  }

  readCatalog(query: CatalogRead): ReadChunk {
    this.#use = null;
    try {
      if (this.#isHeld) this.#catalog.hold();
      const answer = answerFromCatalog(query, this.#catalog, this.#options.path);
      return { bytes: encodeCatalogAnswer(answer), done: true };
    } catch (error) {
      throw this.explain(error, CATALOG);
    }
  }

  /**
   * Takes the snapshot of the catalog first. While it is held, no checkpoint can complete, so the
   * file is not deleted.
   */
  #begin(name: string, isCatalogUnchanged = false): Use {
    const known = this.#open.get(name)?.row;
    const row = this.#find(name, isCatalogUnchanged);
    if (
      known?.id !== row?.id ||
      known?.generation !== row?.generation ||
      row?.isQuarantined !== false
    )
      this.#close(name);
    if (row === undefined) throw this.#catalog.moves.missing(name);
    if (row.isQuarantined) throw databaseRepairing(name);
    let executor: ReadExecutor;
    let lentIndex: number | null = null;
    try {
      const open = this.#open.get(name) ?? { row, executor: this.#connect(row) };
      this.#open.delete(name);
      this.#open.set(name, open);
      executor = open.executor;
      if (name !== MAIN) this.#files.used(row.id, executor);
      if (this.#isHeld) executor.hold();
      if (executor.readAppliedIndex() < row.appliedIndex)
        lentIndex = this.#whyBehind(row, executor);
    } catch (error) {
      this.#close(name);
      const fault = isDamage(error) ? faultOf(error, () => true) : null;
      throw fault === null ? error : unusable(row, fault);
    }
    const use = {
      executor,
      listedIndex: lentIndex ?? row.catalogIndex,
      isBehind: lentIndex !== null,
    };
    if (this.#isHeld) this.#held.set(name, use);
    return use;
  }

  /**
   * Returns the index up to which a lent file is complete, or null if it has just caught up.
   * @throws BalsaError DATABASE_REPAIRING if it is behind for no reason
   */
  #whyBehind(row: ServedRow, executor: ReadExecutor): number | null {
    const complete = readLentMarker(databasePath(this.#options.path, row.id));
    if (complete !== null) return complete;
    executor.release();
    if (this.#isHeld) executor.hold();
    if (executor.readAppliedIndex() >= row.appliedIndex) return null;
    throw unusable(row, { cause: "failed", reason: "its file has lost writes" });
  }

  /** Caches the row of main, whose lookup would add a tenth to the latency of a read. */
  #find(name: string, isCatalogUnchanged: boolean): ServedRow | undefined {
    if (name !== MAIN || this.#catalog.isHeld) return this.#catalog.findDatabase(name);
    if (!isCatalogUnchanged && this.#commits?.hasChanged() !== false) this.#mainRow = undefined;
    this.#mainRow ??= this.#catalog.findDatabase(name);
    return this.#mainRow;
  }

  #connect(row: ServedRow): ReadExecutor {
    for (const name of row.name === MAIN ? [] : this.#open.keys()) {
      if (!this.#files.isFull) break;
      if (name !== MAIN) this.#close(name);
    }
    const path = databasePath(this.#options.path, row.id);
    if (!existsSync(path)) throw unusable(row, { cause: "failed", reason: "its file is missing" });
    const database = openForReading(path);
    try {
      const cache = row.name === MAIN ? {} : { cacheKiB: CACHE_KIB };
      return new ReadExecutor({ ...this.#options, path, ...cache }, database);
    } catch (error) {
      database.close();
      throw error;
    }
  }

  #close(name: string): void {
    const open = this.#open.get(name);
    open?.executor.close();
    this.#files.closed(open?.row.id ?? 0);
    this.#open.delete(name);
    this.#held.delete(name);
  }

  next(step?: Uint8Array): ReadChunk {
    if (step !== undefined) fileLimits.impose(this.#request);
    try {
      return this.#current.next(step);
    } catch (error) {
      throw this.explain(error);
    }
  }

  stop(): void {
    this.#current.stop();
  }

  hold(): void {
    this.#isHeld = true;
  }

  /** Like `hold`, but takes the snapshot of a database now. @returns its applied index */
  holdDatabase(database: string): number {
    this.hold();
    if (database !== MAIN) this.#catalog.hold();
    this.#use = this.#held.get(database) ?? this.#begin(database);
    return this.appliedIndex;
  }

  /**
   * Like `holdDatabase`, for a caller that executes the statements itself, and may keep the
   * snapshot for long. The catalog is therefore not held.
   *
   * @param isCatalogUnchanged whether the last lookup of main may be reused
   * @throws BalsaError REFUSED if a tenant could block the application with a slow view
   */
  holdForApplication(database: string, isCatalogUnchanged: boolean): ReadExecutor {
    this.#use = null;
    this.hold();
    if (database !== MAIN) this.#catalog.hold();
    this.#use = this.#begin(database, isCatalogUnchanged);
    if (this.mayBeHostile(database)) {
      const message =
        `database "${database}" is untrusted or has a token that can write, ` +
        "so its views could block the application: read through node.db";
      throw new BalsaError("REFUSED", message, { facts: { database } });
    }
    if (this.#catalog.isHeld) this.#catalog.release();
    return this.#use.executor;
  }

  /**
   * Whether a tenant may have created a view. Its token counts too, because a file commits before
   * the catalog marks it.
   */
  mayBeHostile(database: string): boolean {
    if (database === MAIN) return false;
    return this.#catalog.isUntrusted(database) ?? this.#catalog.tokens.canWrite(database);
  }

  release(): void {
    this.#isHeld = false;
    this.#catalog.release();
    if (this.#held.size === 0) return;
    for (const { executor } of this.#held.values()) executor.release();
    this.#held.clear();
  }

  closeDropped(): void {
    if (this.#isHeld) return;
    this.#use = null;
    this.#files.tick();
    let closes = 0;
    for (const [name, { row }] of this.#open) {
      const isSurplus = name !== MAIN && this.#files.isSurplus(row.id) && closes++ < CLOSES_MAX;
      if (isSurplus || !existsSync(databasePath(this.#options.path, row.id))) this.#close(name);
    }
  }

  close(): void {
    for (const name of this.#open.keys()) this.#close(name);
    this.#catalog.close();
    this.#commits?.close();
  }
}

function unusable({ name, id, generation }: ServedRow, fault: Fault): BalsaError {
  return databaseRepairing(name, { ...fault, id, generation });
}
