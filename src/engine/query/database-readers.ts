/** Executes each query on the connection to its database, and keeps the most recently used connections open. */

import { existsSync } from "node:fs";
import type { DatabaseStatus } from "../../model/database-limits.ts";
import {
  CATALOG,
  CATALOG_CHANGES,
  CATALOG_LIMITS,
  CATALOG_STATUS,
  CATALOG_WITH_MOVES,
  isDatabaseName,
  MAIN,
} from "../../model/databases.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { databaseRepairing, type Fault } from "../../model/quarantine.ts";
import { fileSize } from "../../std/files.ts";
import { decodeStatement } from "../../wire/statement-codec.ts";
import { faultOf, isDamage } from "../engine-fault.ts";
import { fileLimits } from "../hooks/file-limits.ts";
import type { ReaderEngine } from "../ipc/child-engines.ts";
import { CACHE_KIB, OpenFiles, type OpenLimit } from "../open-files.ts";
import {
  type Catalog,
  catalogPath,
  databasePath,
  type ServedRow,
} from "../state-machine/catalog.ts";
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
  /** Whether the process has other connections to the files, whose locks a `CommitWatch` would release. */
  readonly sharesProcess?: boolean;
}

interface Use {
  readonly executor: ReadExecutor;
  /** The catalog's index just before the database was read. The file has all entries up to it, and may have later ones. */
  readonly listedIndex: number;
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

  /** @param options `path` is that of main.db */
  constructor(options: DatabaseReadersOptions) {
    this.#options = options;
    this.#files = new OpenFiles("reader", options.openLimit);
    this.#catalog = new ReadExecutor({ path: catalogPath(options.path), cacheKiB: CACHE_KIB });
    this.#commits = options.sharesProcess ? null : new CommitWatch(catalogPath(options.path));
  }

  get cacheBytes(): number {
    return this.#files.bytes;
  }

  get #current(): ReadExecutor {
    return this.#use?.executor ?? this.#catalog;
  }

  get appliedIndex(): number {
    return Math.max(this.#use?.listedIndex ?? 0, this.#current.appliedIndex);
  }

  /** @param token see `databaseToken` in `QueryCall` */
  start(
    statement: Uint8Array,
    database: string = MAIN,
    token?: string,
    isTenant = token !== undefined,
  ): ReadChunk {
    this.#use = null;
    // main.db is never deleted, and has no tokens of its own.
    if (this.#isHeld && database !== MAIN) this.#catalog.hold();
    if (database === CATALOG && statement.length > 0)
      return token === undefined
        ? this.#catalog.listDatabases()
        : this.#listTokens(token.split(","));
    if (database === CATALOG_WITH_MOVES && statement.length > 0 && token === undefined)
      return this.#catalog.listWithMoves();
    if (database === CATALOG_LIMITS && statement.length > 0 && token === undefined)
      return this.#readLimits(argumentOf(statement));
    if (database === CATALOG_CHANGES && statement.length > 0 && token === undefined)
      return this.#catalog.readCatalog((catalog) => catalog.versions());
    if (database === CATALOG_STATUS && statement.length > 0 && token === undefined)
      return this.#catalog.readCatalog((catalog) => this.#describe(catalog, argumentOf(statement)));
    this.#use = this.#held.get(database) ?? this.#begin(database);
    // The name may belong to a new database before the node learns that the token has ended with the old one.
    if (token !== undefined && this.#catalog.tokens.find(token)?.database !== database)
      throw new BalsaError("UNAUTHENTICATED", "the token was removed while the request waited");
    this.#name = database;
    this.#request = isTenant ? "token" : "read";
    fileLimits.impose(this.#request);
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

  #describe(catalog: Catalog, prefix: string): DatabaseStatus[] {
    const leaving = new Set(this.#catalog.moves.leaving().map(({ name }) => name));
    return catalog.all().flatMap(({ name, id, fault }) => {
      if (!isDatabaseName(name) || !name.startsWith(prefix)) return [];
      const path = databasePath(this.#options.path, id);
      const limits = catalog.limits.inEffect(name);
      let state: DatabaseStatus["state"] = limits.readOnly === true ? "read-only" : "ok";
      if (leaving.has(name)) state = "moving";
      if (fault !== null) state = "out-of-service";
      const bytes = fileSize(path) + fileSize(`${path}-wal`);
      return { name, bytes, state, limits, readsPerSecond: 0, writesPerSecond: 0 };
    });
  }

  #readLimits(name: string): ReadChunk {
    return this.#catalog.readCatalog((catalog) => {
      if (name !== CATALOG && catalog.byName(name) === undefined)
        throw this.#catalog.moves.missing(name);
      return catalog.limits.stored(name);
    });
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
  #begin(name: string): Use {
    const known = this.#open.get(name)?.row;
    const row = this.#find(name);
    if (
      known?.id !== row?.id ||
      known?.generation !== row?.generation ||
      row?.isQuarantined !== false
    )
      this.#close(name);
    if (row === undefined) throw this.#catalog.moves.missing(name);
    if (row.isQuarantined) throw databaseRepairing(name);
    let executor: ReadExecutor;
    try {
      const open = this.#open.get(name) ?? { row, executor: this.#connect(row) };
      this.#open.delete(name);
      this.#open.set(name, open);
      executor = open.executor;
      if (name !== MAIN) this.#files.used(row.id, executor);
      if (this.#isHeld) executor.hold();
      if (executor.readAppliedIndex() < row.appliedIndex)
        throw unusable(row, { cause: "failed", reason: "its file has lost writes" });
    } catch (error) {
      this.#close(name);
      const fault = isDamage(error) ? faultOf(error, () => true) : null;
      throw fault === null ? error : unusable(row, fault);
    }
    const use = { executor, listedIndex: row.catalogIndex };
    if (this.#isHeld) this.#held.set(name, use);
    return use;
  }

  /** Caches the row of main, whose lookup would add a tenth to the latency of a read. */
  #find(name: string): ServedRow | undefined {
    if (name !== MAIN || this.#catalog.isHeld) return this.#catalog.findDatabase(name);
    if (this.#commits?.hasChanged() !== false) this.#mainRow = undefined;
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
      throw this.#explain(error);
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

  /** Whether a tenant may have created a view. Its token counts too, because a file commits before the catalog marks it. */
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

function argumentOf(statement: Uint8Array): string {
  const { args } = decodeStatement(statement);
  return args.kind === "positional" ? `${args.values[0] ?? ""}` : "";
}

function unusable({ name, id, generation }: ServedRow, fault: Fault): BalsaError {
  return databaseRepairing(name, { ...fault, id, generation });
}
