/** The connection behind a `Database`, and the registry that maps file names to clusters. */

import type { EventEmitter } from "node:events";
import { resolve } from "node:path";
import { exactNumber, withNumbers } from "../../../client/adapter/better-sqlite3.ts";
import {
  QUOTED_DEFINITION,
  requoteDefinition,
  withOriginalNames,
  withQuotedStrings,
} from "../../../client/adapter/double-quotes.ts";
import { SqlConnection } from "../../../client/adapter/sql-connection.ts";
import { connector } from "../../../client/database/database.ts";
import type { Database } from "../../../client/index.ts";
import { resolveConnectOptions } from "../../../client/options/options.ts";
import { type ConnectTarget, toConnectOptions } from "../../../client/options/url.ts";
import { ConnectionTracker } from "../../../client/tracking/connection-tracker.ts";
import { controlOf } from "../../../model/control-statement.ts";
import { BalsaError, SqlError } from "../../../model/errors.ts";
import { routeOf } from "../../../model/statement-route.ts";
import { statementTexts } from "../../../model/tokenizer.ts";
import type { Row } from "../../../model/value.ts";
import { hideSecrets } from "../../../std/secrets.ts";
import { driverError } from "./errors.ts";
import { patchOrms, refuseRounding, refuseUnguardedOrm } from "./orm-transactions.ts";
import { type Bindings, ParsedStatement } from "./parameters.ts";
import { callUserCode, type Scheduler } from "./scheduler.ts";
import { type LockHolder, WriteLock } from "./write-lock.ts";

interface Cluster {
  connect(): Database;
  /** Shared by the open connections, because Sequelize opens one for each transaction. */
  client: Database | null;
  connections: number;
  readonly lock: WriteLock;
  /** Runs before each connection opens. */
  readonly prepare?: (client: Database, mayCreate: boolean) => Promise<void>;
  /** Wraps each statement. */
  checked?<T>(running: Promise<T>): Promise<T>;
}

/** Registered clusters, keyed by absolute file name. */
const clusters = new Map<string, Cluster>();

const QUERY = /^(?:select|with|values)\b/i;
const CREATE_TEMP = /^create\s+temp(?:orary)?\s/i;
/** How Sequelize saves a table's rows before it drops the table and creates it again. */
const SEQUELIZE_BACKUP = /^INSERT INTO `([^`]+)_backup` SELECT .* FROM `\1`;?$/s;
const ROW_WRITE = /^(?:insert|replace|update|delete|with)\b/i;

/**
 * Maps a file name to a cluster, so that `new Database(filename)` connects to that cluster. No file
 * is created. Opening an unregistered name fails with SQLITE_CANTOPEN, so two files never share a
 * database by accident.
 *
 * @param cluster a connection URL, or the options of `connect`
 * @throws BalsaError INVALID_ARGUMENT if the URL or an option is invalid
 * @example
 * useCluster("app.db", "balsa://127.0.0.1:4001");
 * new Database("app.db").get("SELECT 1 AS n", (error, row) => console.log(error ?? row));
 */
export function useCluster(filename: string, cluster: ConnectTarget): void {
  const options = toConnectOptions(cluster);
  resolveConnectOptions(options);
  patchOrms();
  clusters.set(resolve(filename), { connect: connector(options), ...unused() });
}

/** Like `useCluster`, for the preload. It keeps an existing registration. */
export function redirectFile(
  path: string,
  target: Pick<Cluster, "connect" | "prepare" | "checked">,
): void {
  if (!clusters.has(path)) clusters.set(path, { ...target, ...unused() });
}

function unused() {
  return { client: null, connections: 0, lock: new WriteLock() };
}

/** As in the `sqlite3` package, a new connection has foreign keys off. */
function newConnection(client: Database): SqlConnection {
  const tracker = new ConnectionTracker({ rowid: 0n, changes: 0, keys: "off" });
  return new SqlConnection(client, { tracker });
}

export class Sqlite3Connection {
  /** The equivalent of `sqlite3_last_insert_rowid()`. */
  lastID: number | bigint = 0;
  /**
   * The equivalent of `sqlite3_changes()`: the number of rows changed by the last INSERT, UPDATE or
   * DELETE.
   */
  changes = 0;
  readonly #cluster: Cluster;
  readonly sql: SqlConnection;
  readonly #isReadOnly: boolean;
  readonly #events: EventEmitter;
  readonly #scheduler: Pick<Scheduler, "busyMs" | "queuedReads">;
  /** Null unless the open transaction has asked for a lock. */
  #holder: LockHolder | null = null;
  /** The next write of a rebuild by Sequelize, or null if the last write did not begin one. */
  #rebuildDrop: string | null = null;

  /**
   * @param events emits the `trace` and `profile` events.
   * @throws Error SQLITE_CANTOPEN if the file name is not registered
   */
  constructor(
    filename: string,
    isReadOnly: boolean,
    events: EventEmitter,
    scheduler: Pick<Scheduler, "busyMs" | "queuedReads">,
  ) {
    const cluster = clusters.get(resolve(filename));
    if (cluster === undefined) {
      const call = `useCluster(${JSON.stringify(hideSecrets(filename))}, url)`;
      throw driverError(
        "CANTOPEN",
        `no cluster is registered for this file name: call ${call} from balsa/sqlite3 first`,
      );
    }
    cluster.client ??= cluster.connect();
    cluster.connections += 1;
    this.#cluster = cluster;
    this.sql = newConnection(cluster.client);
    this.#isReadOnly = isReadOnly;
    this.#events = events;
    this.#scheduler = scheduler;
  }

  /** Call this before the first statement. If it fails, the connection is closed. */
  async open(mayCreate: boolean): Promise<this> {
    const { prepare, client } = this.#cluster;
    await prepare?.(client as Database, mayCreate).catch(async (error: unknown) => {
      await this.close();
      throw error;
    });
    return this;
  }

  /**
   * Compiles a statement that reads or writes rows, without executing it.
   * @throws SqlError such as a syntax error
   */
  async check(statement: ParsedStatement): Promise<void> {
    if (!QUERY.test(statement.text) && !ROW_WRITE.test(statement.text)) return;
    const { sql, args } = statement.request(statement.values([]));
    await withQuotedStrings(`EXPLAIN QUERY PLAN ${sql}`, (text) =>
      this.sql.query(text, args),
    ).catch((error: unknown) => {
      // Any other error is reported when the statement is executed.
      if (error instanceof SqlError) throw error;
    });
  }

  /**
   * Executes a statement. If `onRow` is given, it receives each row, and read-only queries are
   * streamed.
   */
  async execute(
    statement: ParsedStatement,
    bindings: Bindings,
    onRow?: (row: Row) => void,
  ): Promise<Row[]> {
    const values = statement.values(bindings);
    const { sql, args } = statement.request(values);
    const isWrite = routeOf(sql) !== "read";
    if (/^begin\b/i.test(sql)) refuseUnguardedOrm(this.#events);
    if (isWrite && this.#isReadOnly && !/^pragma\s+foreign_keys\b/i.test(sql)) {
      throw driverError("READONLY", "attempt to write a readonly database");
    }
    if (this.#events.listenerCount("trace") > 0) {
      callUserCode(() => this.#events.emit("trace", statement.expanded(values)));
    }
    const start = performance.now();
    const given = QUOTED_DEFINITION.test(sql) ? await requoteDefinition(this.sql, sql) : sql;
    const connection = isWrite ? this.#connectionFor(sql) : this.sql;
    const rows = await this.#run(given, async (text, strings) => {
      const toRow = (row: Row) => withOriginalNames(withNumbers(row), strings);
      if (onRow !== undefined && !isWrite && QUERY.test(sql)) {
        for await (const row of this.sql.iterate(text, args)) onRow(toRow(row));
        return [];
      }
      const result = await connection.query(text, args).catch((error: unknown) => {
        if (error instanceof SqlError) this.#recordLastValues(error.facts);
        throw error;
      });
      if (isWrite && ROW_WRITE.test(sql)) this.#recordLastValues(result);
      return result.rows.map(toRow);
    });
    if (!isWrite) refuseRounding(this.#events, statement.text, rows);
    if (onRow !== undefined) for (const row of rows) onRow(row);
    callUserCode(() => this.#events.emit("profile", statement.text, performance.now() - start));
    return rows;
  }

  /**
   * Sequelize rebuilds a table with separate writes, and leaves foreign keys on. Its DROP TABLE
   * runs with them off, so that the rows that refer to the table are kept.
   */
  #connectionFor(write: string): SqlConnection {
    const isRebuild = this.#rebuildDrop !== null && write.replace(/;$/, "") === this.#rebuildDrop;
    const table = SEQUELIZE_BACKUP.exec(write)?.[1];
    this.#rebuildDrop = table === undefined ? null : `DROP TABLE \`${table}\``;
    if (!isRebuild || this.sql.isInTransaction) return this.sql;
    return newConnection(this.#cluster.client as Database);
  }

  /**
   * Executes a script, one statement at a time. Temporary tables only last for one transaction, so
   * a script that creates one outside a transaction is sent as a single request, except for its
   * leading and trailing pragmas.
   */
  async exec(script: string): Promise<void> {
    const texts = statementTexts(script);
    if (
      this.#isReadOnly ||
      this.sql.isInTransaction ||
      !texts.some((text) => CREATE_TEMP.test(text))
    )
      return this.#executeAll(texts);
    const isOther = (text: string) => !/^pragma\b/i.test(text) || controlOf(text).kind === "defer";
    const [start, end] = [texts.findIndex(isOther), texts.findLastIndex(isOther) + 1];
    const whole = texts.slice(start, end);
    if (whole.some((text) => controlOf(text).kind === "keys")) {
      const message =
        "a script that creates a temporary table runs as one transaction: move PRAGMA foreign_keys to its start or end";
      throw new BalsaError("REFUSED", message);
    }
    await this.#executeAll(texts.slice(0, start));
    for (const text of whole) callUserCode(() => this.#events.emit("trace", text));
    await this.#run(whole.join("\n;"), (text) => this.sql.exec(text));
    const { rowid, changes } = this.sql.state;
    this.#recordLastValues({ lastInsertRowid: rowid, changes });
    await this.#executeAll(texts.slice(end));
  }

  async #run<T>(
    sql: string,
    send: (text: string, strings: readonly string[]) => Promise<T>,
  ): Promise<T> {
    const run = () => withQuotedStrings(sql, send);
    const turn = this.#takeTurn(sql);
    if (turn !== null) await turn;
    try {
      return await (this.#cluster.checked?.(run()) ?? run());
    } finally {
      if (!this.sql.isOpen) this.#releaseLock();
      else if (this.#holder !== null) this.#holder.idleSinceMs = performance.now();
    }
  }

  /** Returns what a statement must wait for before it is sent, or null. See `WriteLock`. */
  #takeTurn(sql: string): Promise<unknown> | null {
    const { lock } = this.#cluster;
    if (this.#holder !== null) {
      this.#holder.idleSinceMs = Infinity;
      return null;
    }
    const control = controlOf(sql);
    if (control.kind === "none" && !this.sql.isOpen) {
      const isBlocking = () => this.#scheduler.queuedReads > 0;
      return routeOf(sql) === "read" ? null : lock.beforeWrite(this.#scheduler.busyMs, isBlocking);
    }
    if (control.kind !== "none" && !(control.kind === "begin" && control.isImmediate)) return null;
    this.#holder = lock.hold();
    return this.#holder.ready;
  }

  #releaseLock(): void {
    this.#holder?.end();
    this.#holder = null;
  }

  async #executeAll(texts: readonly string[]): Promise<void> {
    for (const text of texts) await this.execute(new ParsedStatement(text), []);
  }

  #recordLastValues(last: {
    readonly lastInsertRowid?: unknown;
    readonly changes?: unknown;
  }): void {
    this.lastID = exactNumber(last.lastInsertRowid ?? this.lastID);
    this.changes = Number(last.changes ?? this.changes);
  }

  /** Closes the connection, rolling back any open transaction. */
  async close(): Promise<void> {
    try {
      await this.sql.release();
    } finally {
      this.#releaseLock();
      const cluster = this.#cluster;
      cluster.connections -= 1;
      if (cluster.connections === 0) {
        const { client } = cluster;
        cluster.client = null;
        await client?.close();
      }
    }
  }
}
