/** The connection behind a `Database`, and the clusters that file names stand for. */

import type { EventEmitter } from "node:events";
import { resolve } from "node:path";
import { withNumbers } from "../../client/better-sqlite3.ts";
import { ConnectionTracker } from "../../client/connection-tracker.ts";
import { type ConnectOptions, connect, type Database } from "../../client/index.ts";
import { resolveConnectOptions } from "../../client/options.ts";
import { SqlConnection } from "../../client/sql-connection.ts";
import { routeOf } from "../../client/sql-text.ts";
import { type ConnectTarget, toConnectOptions } from "../../client/url.ts";
import { controlOf } from "../../model/control-statement.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { splitStatements } from "../../model/tokenizer.ts";
import type { Row } from "../../model/value.ts";
import { hideSecrets } from "../../std/secrets.ts";
import { driverError } from "./errors.ts";
import { type Bindings, ParsedStatement } from "./parameters.ts";
import { guarded } from "./scheduler.ts";

interface Cluster {
  readonly options: ConnectOptions;
  /** Shared by the open connections, because Sequelize opens one for each transaction. */
  client: Database | null;
  connections: number;
}

/** By absolute file name. */
const clusters = new Map<string, Cluster>();

const QUERY = /^(?:select|with|values)\b/i;
const CREATE_TEMP = /^create\s+temp(?:orary)?\s/i;
const ROW_WRITE = /^(?:insert|replace|update|delete|with)\b/i;

/**
 * Makes a file name stand for a cluster: `new Database(filename)` then connects to it. No file is created.
 * Any other name fails with SQLITE_CANTOPEN, so that two files never become one database by accident.
 *
 * @param cluster a URL or options, as for `connect`. @throws BalsaError INVALID_ARGUMENT for a bad URL or option
 * @example
 * useCluster("app.db", "balsa://127.0.0.1:4001");
 * new Database("app.db").get("SELECT 1 AS n", (error, row) => console.log(error ?? row));
 */
export function useCluster(filename: string, cluster: ConnectTarget): void {
  const options = toConnectOptions(cluster);
  resolveConnectOptions(options);
  clusters.set(resolve(filename), { options, client: null, connections: 0 });
}

export class Sqlite3Connection {
  /** As `sqlite3_last_insert_rowid()`. */
  lastID = 0;
  /** As `sqlite3_changes()`: of the last INSERT, UPDATE or DELETE. */
  changes = 0;
  readonly #cluster: Cluster;
  readonly #sql: SqlConnection;
  readonly #isReadOnly: boolean;
  readonly #events: EventEmitter;

  /** @param events receives `trace` and `profile`. @throws Error SQLITE_CANTOPEN for an unknown file name */
  constructor(filename: string, isReadOnly: boolean, events: EventEmitter) {
    const cluster = clusters.get(resolve(filename));
    if (cluster === undefined) {
      const call = `useCluster(${JSON.stringify(hideSecrets(filename))}, url)`;
      throw driverError(
        "CANTOPEN",
        `no cluster has this name: call ${call} of balsa/sqlite3 first`,
      );
    }
    cluster.client ??= connect(cluster.options);
    cluster.connections += 1;
    this.#cluster = cluster;
    const tracker = new ConnectionTracker({ rowid: 0n, changes: 0, keys: "off" });
    this.#sql = new SqlConnection(cluster.client, { tracker });
    this.#isReadOnly = isReadOnly;
    this.#events = events;
  }

  /** Compiles a statement that reads or writes rows, without executing it. @throws SqlError such as a syntax error */
  async check(statement: ParsedStatement): Promise<void> {
    if (!QUERY.test(statement.text) && !ROW_WRITE.test(statement.text)) return;
    const { sql, args } = statement.request(statement.values([]));
    await this.#sql.query(`EXPLAIN QUERY PLAN ${sql}`, args).catch((error: unknown) => {
      // Any other error is reported when the statement is executed.
      if (error instanceof SqlError) throw error;
    });
  }

  /** Executes a statement. With `onRow`, the rows go to that function, and those of a query are streamed. */
  async execute(
    statement: ParsedStatement,
    bindings: Bindings,
    onRow?: (row: Row) => void,
  ): Promise<Row[]> {
    const values = statement.values(bindings);
    const { sql, args } = statement.request(values);
    const isWrite = routeOf(sql) !== "read";
    if (isWrite && this.#isReadOnly && !/^pragma\s+foreign_keys\b/i.test(sql)) {
      throw driverError("READONLY", "attempt to write a readonly database");
    }
    if (this.#events.listenerCount("trace") > 0) {
      guarded(() => this.#events.emit("trace", statement.expanded(values)));
    }
    const start = performance.now();
    let rows: Row[] = [];
    if (onRow !== undefined && !isWrite && QUERY.test(sql)) {
      for await (const row of this.#sql.iterate(sql, args)) onRow(withNumbers(row));
    } else {
      const result = await this.#sql.query(sql, args).catch((error: unknown) => {
        if (error instanceof SqlError) this.#note(error.facts);
        throw error;
      });
      if (isWrite && ROW_WRITE.test(sql)) this.#note(result);
      rows = result.rows.map(withNumbers);
      if (onRow !== undefined) for (const row of rows) onRow(row);
    }
    guarded(() => this.#events.emit("profile", statement.text, performance.now() - start));
    return rows;
  }

  /** A temporary table exists for one request, so a script that has one is sent whole, without the pragmas at its ends. */
  async exec(script: string): Promise<void> {
    const texts = splitStatements(script).map(({ text }) => text);
    if (this.#isReadOnly || !texts.some((text) => CREATE_TEMP.test(text))) return this.#each(texts);
    const isOther = (text: string) => !/^pragma\b/i.test(text) || controlOf(text).kind === "defer";
    const [start, end] = [texts.findIndex(isOther), texts.findLastIndex(isOther) + 1];
    const whole = texts.slice(start, end);
    if (whole.some((text) => controlOf(text).kind === "keys")) {
      const message =
        "a script with a temporary table is one transaction: move PRAGMA foreign_keys to its beginning or its end";
      throw new BalsaError("REFUSED", message);
    }
    await this.#each(texts.slice(0, start));
    for (const text of whole) guarded(() => this.#events.emit("trace", text));
    await this.#sql.exec(whole.join("\n;"));
    const { rowid, changes } = this.#sql.state;
    this.#note({ lastInsertRowid: rowid, changes });
    await this.#each(texts.slice(end));
  }

  async #each(texts: readonly string[]): Promise<void> {
    for (const text of texts) await this.execute(new ParsedStatement(text), []);
  }

  #note(last: { readonly lastInsertRowid?: unknown; readonly changes?: unknown }): void {
    this.lastID = Number(last.lastInsertRowid ?? this.lastID);
    this.changes = Number(last.changes ?? this.changes);
  }

  /** Rolls back an open transaction. */
  async close(): Promise<void> {
    try {
      await this.#sql.release();
    } finally {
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
