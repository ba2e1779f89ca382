/** Executes each query on the connection to its database, and keeps the most recently used connections open. */

import { existsSync } from "node:fs";
import { CATALOG, CATALOG_WITH_MOVES, isDatabaseName, MAIN } from "../../model/databases.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { databaseRepairing, type Fault } from "../../model/quarantine.ts";
import { faultOf, isDamage } from "../engine-fault.ts";
import type { ReaderEngine } from "../ipc/process-engines.ts";
import { type CatalogRow, catalogPath, databasePath } from "../state-machine/catalog.ts";
import {
  openForReading,
  type ReadChunk,
  ReadExecutor,
  type ReadExecutorOptions,
} from "./read-executor.ts";

export interface DatabaseReadersOptions extends ReadExecutorOptions {
  /** Maximum number of named databases that stay open. Defaults to 128. */
  readonly openMax?: number | undefined;
}

const OPEN_MAX = 128;
/** The page cache of a named database. It is small, because many are open. */
const CACHE_KIB = 2_048;

export class DatabaseReaders implements ReaderEngine {
  readonly #options: DatabaseReadersOptions;
  readonly #catalog: ReadExecutor;
  /** Keyed by name, and ordered by last use. */
  readonly #open = new Map<string, { readonly row: CatalogRow; readonly executor: ReadExecutor }>();
  /** The databases that have a snapshot until `release`. */
  readonly #held = new Map<string, ReadExecutor>();
  #isHeld = false;
  #current: ReadExecutor;
  /** The database of the latest query. */
  #name = MAIN;

  /** @param options `path` is that of main.db */
  constructor(options: DatabaseReadersOptions) {
    this.#options = options;
    this.#catalog = new ReadExecutor({ path: catalogPath(options.path), cacheKiB: CACHE_KIB });
    this.#current = this.#catalog;
  }

  /** A file has all of its entries up to the index of the catalog, and it may have later ones. */
  get appliedIndex(): number {
    return Math.max(this.#catalog.appliedIndex, this.#current.appliedIndex);
  }

  /** @param token see `databaseToken` in `QueryCall` */
  start(statement: Uint8Array, database: string = MAIN, token?: string): ReadChunk {
    this.#current = this.#catalog;
    if (database === CATALOG && statement.length > 0)
      return token === undefined
        ? this.#catalog.listDatabases()
        : this.#listTokens(token.split(","));
    if (database === CATALOG_WITH_MOVES && statement.length > 0 && token === undefined)
      return this.#catalog.listWithMoves();
    this.#current = this.#held.get(database) ?? this.#use(database);
    // The name may belong to a new database before the node learns that the token has ended with the old one.
    if (token !== undefined && this.#catalog.tokens.find(token)?.database !== database)
      throw new BalsaError("UNAUTHENTICATED", "the token was removed while the request waited");
    this.#name = database;
    try {
      return this.#current.start(statement);
    } catch (error) {
      throw this.#explain(error);
    }
  }

  /** Turns corruption into an error that makes the node quarantine it. */
  #explain(error: unknown): unknown {
    const row = this.#open.get(this.#name)?.row;
    const isCorrupt =
      error instanceof SqlError && /^SQLITE_(CORRUPT(_INDEX)?|NOTADB)$/.test(error.code);
    return row !== undefined && isCorrupt
      ? unusable(row, { cause: "corrupt", reason: error.message })
      : error;
  }

  /** Returns tokens as JSON. @param keys hashes of tokens, or names of databases; a hash is too long to be a name */
  #listTokens(keys: readonly string[]): ReadChunk {
    const catalog = this.#catalog;
    catalog.readAppliedIndex();
    const tokens = keys.flatMap((key) => {
      if (!isDatabaseName(key)) return catalog.tokens.find(key) ?? [];
      if (catalog.findDatabase(key) === undefined) throw catalog.moves.missing(key);
      return catalog.tokens.of(key);
    });
    return { bytes: Buffer.from(JSON.stringify(tokens)), done: true };
  }

  /** Takes the snapshot of the catalog first. While it is held, no checkpoint can complete, so the file is not deleted. */
  #use(name: string): ReadExecutor {
    const row = this.#catalog.findDatabase(name);
    const known = this.#open.get(name)?.row;
    if (known?.id !== row?.id || known?.generation !== row?.generation || row?.fault !== null)
      this.#close(name);
    if (row === undefined) throw this.#catalog.moves.missing(name);
    if (row.fault !== null) throw databaseRepairing(name);
    let executor: ReadExecutor;
    try {
      const open = this.#open.get(name) ?? { row, executor: this.#connect(row) };
      this.#open.delete(name);
      this.#open.set(name, open);
      executor = open.executor;
      if (this.#isHeld) executor.hold();
      if (executor.readAppliedIndex() < row.appliedIndex)
        throw unusable(row, { cause: "failed", reason: "its file has lost writes" });
    } catch (error) {
      this.#close(name);
      const fault = isDamage(error) ? faultOf(error, () => true) : null;
      throw fault === null ? error : unusable(row, fault);
    }
    if (this.#isHeld) this.#held.set(name, executor);
    return executor;
  }

  #connect(row: CatalogRow): ReadExecutor {
    const { path: mainPath, openMax = OPEN_MAX } = this.#options;
    const named = [...this.#open.keys()].filter((name) => name !== MAIN);
    if (row.name !== MAIN && named.length >= openMax) this.#close(named[0] ?? "");
    const path = databasePath(mainPath, row.id);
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
    this.#open.get(name)?.executor.close();
    this.#open.delete(name);
    this.#held.delete(name);
  }

  next(step?: Uint8Array): ReadChunk {
    try {
      return this.#current.next(step);
    } catch (error) {
      throw this.#explain(error);
    }
  }

  stop(): void {
    this.#current.stop();
  }

  hold(): void {
    this.#isHeld = true;
    this.#catalog.hold();
  }

  release(): void {
    this.#isHeld = false;
    this.#catalog.release();
    if (this.#held.size === 0) return;
    for (const executor of this.#held.values()) executor.release();
    this.#held.clear();
  }

  closeDropped(): void {
    if (this.#isHeld) return;
    this.#current = this.#catalog;
    for (const [name, { row }] of this.#open)
      if (!existsSync(databasePath(this.#options.path, row.id))) this.#close(name);
  }

  close(): void {
    for (const name of this.#open.keys()) this.#close(name);
    this.#catalog.close();
  }
}

function unusable({ name, id, generation }: CatalogRow, fault: Fault): BalsaError {
  return databaseRepairing(name, { ...fault, id, generation });
}
