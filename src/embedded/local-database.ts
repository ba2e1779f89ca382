/** Synchronous, in-process reads of one of the node's databases. */

import { types } from "node:util";
import { checkDatabaseName, MAIN } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import type { RowShape } from "../model/result.ts";
import { type SyncExecutor, SyncQuery, SyncStatement } from "../model/sync-statement.ts";
import type { TemplateValue } from "../model/template.ts";
import type { Row } from "../model/value.ts";

/**
 * What `LocalSnapshots` provides. Naming that class would make our declarations depend on
 * better-sqlite3's.
 */
interface LocalSource {
  executor(database: string, sql: string, shape: RowShape): SyncExecutor;
  appliedIndex(database: string): number;
  transaction<T>(database: string, read: () => T): T;
}

const PREPARED_MAX = 500;

/** A read-only view of the node's copy of one database. See `EmbeddedNode.local`. */
export class LocalDatabase {
  readonly #source: LocalSource;
  readonly #name: string;
  readonly #statements = new Map<string, SyncStatement<unknown>>();

  /** Use `EmbeddedNode.local` instead of calling this constructor. @internal */
  constructor(source: LocalSource, name = MAIN) {
    this.#source = source;
    this.#name = name;
  }

  /**
   * Returns a view of another database on this node.
   *
   * Its reads fail with NO_SUCH_DATABASE if it does not exist; and with REFUSED if it is
   * `untrusted` or has a token that can write, because a tenant's view could block the application.
   *
   * @throws BalsaError INVALID_ARGUMENT if `name` is not a valid name
   * @example
   * const cities = node.local.database("acme").prepare<City>("SELECT * FROM city").all();
   */
  database(name: string): LocalDatabase {
    return new LocalDatabase(this.#source, checkDatabaseName(name));
  }

  /**
   * Prepares a read-only statement. Statements are cached by their SQL text.
   *
   * Executing it fails with REFUSED if it writes; with UNAVAILABLE if the node has not caught up
   * since it joined its cluster, or has not applied a write from `node.db`; with NESTED_CALL inside
   * `node.db.transaction`; and with CLOSED after the node is closed.
   *
   * @throws BalsaError INVALID_ARGUMENT if `sql` is not a string
   * @example
   * const byId = node.local.prepare<City>("SELECT * FROM city WHERE id = ?");
   * const city = byId.get(id);
   */
  prepare<R = Row>(sql: string): SyncStatement<R> {
    let statement = this.#statements.get(sql);
    if (statement === undefined) {
      const executors: { [shape: string]: SyncExecutor } = {};
      statement = new SyncStatement(sql, (shape) => {
        const key = shape.mode + shape.integers;
        executors[key] ??= this.#source.executor(this.#name, sql, shape);
        return executors[key];
      });
      if (this.#statements.size >= PREPARED_MAX) this.#statements.clear();
      this.#statements.set(sql, statement);
    }
    return statement as SyncStatement<R>;
  }

  /**
   * Builds a query from a tagged template, like `db.sql`.
   * @throws the same errors as `db.sql`
   * @example
   * const city = node.local.sql<City>`SELECT * FROM city WHERE id = ${id}`.get();
   */
  readonly sql = <R = Row>(
    strings: TemplateStringsArray,
    ...values: readonly TemplateValue[]
  ): SyncQuery<R> => new SyncQuery(strings, values, (sql) => this.prepare<R>(sql));

  /**
   * The log index of the local data, or of the current transaction's snapshot.
   * The data includes every write whose `RunResult.index` is at most this value. Pass it as
   * `atLeast` to a session read to ensure that the read does not return older data.
   *
   * @throws BalsaError UNAVAILABLE or CLOSED, as for `prepare`
   */
  get index(): number {
    return this.#source.appliedIndex(this.#name);
  }

  /**
   * Runs a synchronous function against a single snapshot, without blocking writes.
   *
   * @throws BalsaError INVALID_ARGUMENT if the function is async or an iterator is open; any error
   *   that the function throws
   * @example
   * const { city, streets } = node.local.transaction(() => ({
   *   city: node.local.sql<City>`SELECT * FROM city WHERE id = ${id}`.get(),
   *   streets: node.local.sql`SELECT * FROM street WHERE city = ${id}`.all(),
   * }));
   */
  transaction<T>(read: () => T): T {
    return this.#source.transaction(this.#name, () => {
      const result = read();
      if (!types.isPromise(result)) return result;
      result.catch(() => undefined);
      throw new BalsaError(
        "INVALID_ARGUMENT",
        "the function passed to node.local.transaction must not be async",
      );
    });
  }
}
