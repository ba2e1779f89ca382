/**
 * Entry point "balsa/gather": runs a query across databases by copying rows from each into a local
 * SQLite file.
 */

import { type DatabaseOrUrl, withClient } from "../../client/adapter/to-database.ts";
import { type Database, Databases } from "../../client/index.ts";
import { invalid } from "../../client/options/options.ts";
import { BalsaError, SqlError, toError, toFailure } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import { checkNames } from "../../model/option-names.ts";
import type { StatementInput } from "../../model/statement.ts";
import { routeOf } from "../../model/statement-route.ts";
import type { IntegerMode, Row, Value } from "../../model/value.ts";
import { toInteger } from "../../wire/value-codec.ts";
import { hasCode, onShard } from "../shards/shard.ts";
import { declarationsOf } from "./declarations.ts";
import { GatheredRows } from "./gather-client.ts";

/** Options for `gather`. A query is SQL text, or `{ sql, args }`. */
export interface GatherOptions {
  /** The query that runs on every database, by the name of the table that receives its rows. */
  readonly tables: { readonly [name: string]: string | StatementInput };
  /**
   * The query that runs on those tables. Each has the additional column `database`, which names the
   * source of the row.
   */
  readonly sql: string | StatementInput;
  /** Reads only the databases whose names begin with this. */
  readonly prefix?: string | undefined;
  /**
   * The call fails if the streamed rows of one database are larger than this, as an endless view's
   * are. Defaults to 256 MiB.
   */
  readonly bytesPerDatabase?: number | undefined;
  /** Aborting this signal makes the call fail with CANCELLED. */
  readonly signal?: AbortSignal | undefined;
}

type Table = readonly [name: string, query: StatementInput];

/** How many databases are read at once. */
const CONCURRENCY = 16;
const BYTES_PER_DATABASE = 256 * 1024 * 1024;
const ATTEMPTS_MAX = 3;
/** A stream of rows is stored in parts of about this size. */
const PART_BYTES = 256 * 1024;

/**
 * Queries all named databases, and returns the rows of `sql`. It does not read main.
 *
 * Each database is read from one snapshot, with the client's options. There is no common snapshot.
 * The rows are stored in a temporary file, and `sql` runs on a worker thread. Values keep their
 * storage class, and columns have the affinity and collation that they have in the first database.
 *
 * @param database a client from `connect` or `connectShards`, or a connection URL
 * @throws SqlError or BalsaError if any read fails, naming `facts.database` and its `facts.shard`;
 *   SqlError if `sql` fails
 * @throws BalsaError INVALID_ARGUMENT if a query writes, or its columns differ between databases;
 *   NO_SUCH_DATABASE if no name begins with `prefix`
 * @example
 * const rows = await gather(db, {
 *   prefix: "tenant-",
 *   tables: {
 *     sales: "SELECT country, total(price) AS amount, count(price) AS n FROM orders GROUP BY 1",
 *   },
 *   sql: "SELECT country, sum(amount) / sum(n) AS average FROM sales GROUP BY 1",
 * });
 */
export function gather<R extends object = Row>(
  database: DatabaseOrUrl,
  options: GatherOptions,
): Promise<R[]> {
  return withClient(database, "gather(db, { tables, sql })", (db) => gatherFrom<R>(db, options));
}

async function gatherFrom<R>(client: Database, options: GatherOptions): Promise<R[]> {
  const { databases, integers } = client;
  checkNames("gather", options, ["tables", "sql", "prefix", "bytesPerDatabase", "signal"]);
  const { prefix, bytesPerDatabase: bytesMax = BYTES_PER_DATABASE, signal } = options;
  if (typeof bytesMax !== "number" || !(bytesMax > 0))
    throw invalid("bytesPerDatabase", "must be a positive number");
  const tables = tablesOf(options.tables);
  const query = queryOf("sql", options.sql);
  const names = await Databases.listAll(databases, { prefix, signal });
  const [{ routes }] = Databases.partsOf(databases);
  const gathered = new GatheredRows(signal);
  const waiting = names.values();
  /** The columns' declarations for each table, from the first database that could be read. */
  let declarations: string[][] | undefined;
  const copyNext = async (isFirst: boolean) => {
    for (let next = waiting.next(); !next.done && !gathered.isClosed; next = waiting.next()) {
      const name = next.value;
      const db = client.database(name).with({ signal, raw: true, integers: "bigint" });
      const read = async () => {
        const found =
          declarations ?? (await Promise.all(tables.map(([, each]) => declarationsOf(db, each))));
        await copy(db, tables, gathered, bytesMax);
        declarations = found;
      };
      await read().catch(async (error: unknown) => {
        // A database that was dropped after it was listed is skipped. A read can fail in this way
        // only before its first row.
        const isListed = async () =>
          (await databases.list({ prefix: name, signal, consistency: "linearizable" })).includes(
            name,
          );
        if (hasCode(error, "NO_SUCH_DATABASE") && !(await isListed())) return;
        const { shard } = routes.linkOf({ writeOptions: { database: name } });
        throw withDatabaseName(name, shard === null ? error : onShard(shard, error));
      });
      if (isFirst && declarations !== undefined) return;
    }
  };
  try {
    await copyNext(true);
    await Promise.all(Array.from({ length: CONCURRENCY }, () => copyNext(false)));
    if (declarations === undefined) {
      const which = prefix ? `database whose name begins with "${prefix}"` : "named database";
      throw new BalsaError("NO_SUCH_DATABASE", `there is no ${which} to gather rows from`);
    }
    for (const [at, [table]] of tables.entries())
      await gathered.declare(table, declarations[at] ?? []);
    // The caller declares the type of the rows; it is not checked.
    return (await gathered.query(query)).map((row) => toRow(row, integers)) as R[];
  } finally {
    gathered.close();
  }
}

/**
 * Copies the rows of one database. Only a single query can be streamed, because several need a
 * transaction.
 */
async function copy(
  db: Database,
  tables: readonly Table[],
  gathered: GatheredRows,
  bytesMax: number,
): Promise<void> {
  const database = db.databaseName;
  const [only, ...others] = tables;
  if (only === undefined || others.length > 0) {
    const queries = tables.map(([, query]) => query);
    const results = await readTogether(db, queries);
    for (const [at, { columns, rows }] of results.entries())
      await gathered.add({ database, table: tables[at]?.[0] ?? "", columns, rows });
    return;
  }
  const [table, { sql, args = [] }] = only;
  const source = db.prepare(sql).raw().iterate(args);
  let [rows, bytes, storedBytes]: [Value[][], number, number] = [[], 0, 0];
  for await (const row of source) {
    rows.push(row);
    for (const value of row) bytes += sizeOf(value);
    if (bytes > bytesMax)
      throw limitExceeded(
        "bytesPerDatabase",
        bytesMax,
        "the result",
        "select fewer rows, or raise that option",
      );
    if (bytes - storedBytes < PART_BYTES) continue;
    await gathered.add({ database, table, columns: source.columns, rows });
    [rows, storedBytes] = [[], bytes];
  }
  await gathered.add({ database, table, columns: source.columns, rows });
}

/**
 * Runs queries on one snapshot. A node takes it away if this process stalls while its other reads
 * wait, so that is retried.
 */
async function readTogether(db: Database, queries: readonly StatementInput[]) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await db.transaction(
        (tx) => Promise.all(queries.map(({ sql, args = [] }) => tx.prepare(sql).raw().query(args))),
        { readOnly: true },
      );
    } catch (error) {
      if (attempt === ATTEMPTS_MAX || !hasCode(error, "SNAPSHOT_TOO_OLD")) throw error;
    }
  }
}

function sizeOf(value: Value): number {
  return 8 + (typeof value === "string" || value instanceof Uint8Array ? value.length : 0);
}

function withDatabaseName(database: string, error: unknown): unknown {
  if (!(error instanceof SqlError || error instanceof BalsaError)) return error;
  const message = `database "${database}": ${error.message}`;
  return toError({ ...toFailure(error), message, facts: { ...error.facts, database } });
}

function tablesOf(given: GatherOptions["tables"]): Table[] {
  const isObject = typeof given === "object" && given !== null && !Array.isArray(given);
  const tables = Object.entries(isObject ? given : {});
  if (tables.length === 0)
    throw invalid("tables", 'must name at least one query, as in { city: "SELECT * FROM city" }');
  return tables.map(([name, query]) => [name, queryOf(`tables.${name}`, query)]);
}

function queryOf(option: string, given: string | StatementInput): StatementInput {
  const query = typeof given === "string" ? { sql: given } : given;
  if (typeof query?.sql !== "string") throw invalid(option, "must be SQL text or { sql, args }");
  if (routeOf(query.sql) !== "read") throw invalid(option, "must be a query that does not write");
  return query;
}

/**
 * Converts a row from the thread, whose integers are all bigints and whose blobs are no longer
 * Buffers.
 */
function toRow(row: Row, integers: IntegerMode): Row {
  const convert = (value: Value): Value => {
    if (value instanceof Uint8Array) return Buffer.from(value);
    if (typeof value !== "bigint") return value;
    return toInteger(Number.isSafeInteger(Number(value)) ? Number(value) : value, integers);
  };
  return Object.fromEntries(Object.entries(row).map(([name, value]) => [name, convert(value)]));
}
