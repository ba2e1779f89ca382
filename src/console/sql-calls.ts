/**
 * The console's endpoints that run SQL: the editor, live results, CSV downloads, the schema browser
 * and the jobs.
 */

import { isUtf8 } from "node:buffer";
import type { Database } from "../client/index.ts";
import { withKeysOff } from "../client/options/options.ts";
import { controlOf } from "../model/control-statement.ts";
import { LIBRARY_TABLE } from "../model/databases.ts";
import { BalsaError, SqlError, toFailure } from "../model/errors.ts";
import type { StatementResult } from "../model/result.ts";
import { routeOf } from "../model/statement-route.ts";
import { quoteName, statementTexts } from "../model/tokenizer.ts";
import type { Value } from "../model/value.ts";
import { Jobs } from "../toolkit/jobs/index.ts";
import { JOB_STATES } from "../toolkit/jobs/job.ts";
import { COUNT, isWithoutJobTables } from "../toolkit/jobs/job-tables.ts";
import { consoleError } from "./console-answer.ts";
import type {
  ConsoleJobState,
  ConsoleJobs,
  ConsoleStreams,
  JobsRequest,
  PlanStep,
  SchemaTable,
  SqlRequest,
  SqlResponse,
  SqlResult,
  TableRowsRequest,
  WatchEvent,
} from "./protocol.ts";
import { BoundedRows, csvLine } from "./sql-values.ts";

const ALIVE_MS = 3_000;
/** The approximate number of characters in each piece of a CSV download. */
const CSV_PIECE_LENGTH = 64 * 1024;
const NAME_LENGTH_MAX = 200;
const JOBS_MAX = 50;
const PAYLOAD_LENGTH_MAX = 8_192;

/** Returns a view whose rows are arrays, and whose numbers are always REAL values. */
function exact(db: Database, { consistency }: Pick<SqlRequest, "consistency">): Database {
  return db.with({ consistency, raw: true, integers: "bigint" });
}

/** Whether the SQL is a single query. Anything else runs as a write. */
export function isQuery(sql: string): boolean {
  return statementTexts(sql).length === 1 && routeOf(sql) === "read";
}

/** Runs one statement, or a script as one atomic write, like `balsa sql`. */
export async function runSql(given: Database, request: SqlRequest): Promise<SqlResponse> {
  const { sql } = request;
  const db = exact(given, request);
  const bounded = new BoundedRows(request.maxRows);
  const startedAt = performance.now();
  const [first, ...others] = statementTexts(sql);
  if (first === undefined)
    throw new BalsaError("INVALID_ARGUMENT", "there is no SQL statement to run");
  if (isQuery(sql)) {
    const source = db.prepare<Value[]>(sql).iterate();
    const taken = await bounded.take(source);
    const { node = null, lagMs = null, index = 0 } = source.served ?? {};
    const results = [{ columns: columnsOf(source), ...taken, changes: 0 }];
    return { results, node, lagMs, index, durationMs: performance.now() - startedAt };
  }
  // A dump that turns foreign keys off may contain orphaned rows.
  const control = controlOf(first);
  const isKeysOff = others.length > 0 && control.kind === "keys" && control.isOff;
  const written = await (isKeysOff ? db.with(withKeysOff()) : db).exec(sql);
  const durationMs = performance.now() - startedAt;
  const results: SqlResult[] = [];
  for (const result of written.results) {
    const taken = await bounded.take(result.rows as readonly object[] as readonly Value[][]);
    results.push({ columns: columnsOf(result), ...taken, changes: result.changes });
  }
  return { results, node: null, lagMs: null, index: written.index, durationMs };
}

function columnsOf({
  columns,
  types,
}: Pick<StatementResult, "columns" | "types">): SqlResult["columns"] {
  return columns.map((name, at) => {
    const type = types[at] ?? null;
    return { name: shorten(name, NAME_LENGTH_MAX), type: type && shorten(type, NAME_LENGTH_MAX) };
  });
}

function shorten(text: string, lengthMax: number): string {
  return text.length > lengthMax ? `${text.slice(0, lengthMax)}…` : text;
}

/** Returns the only statement of `sql`. @throws BalsaError INVALID_ARGUMENT */
function onlyStatement(sql: string, feature: string): string {
  const [first, ...others] = statementTexts(sql);
  if (first !== undefined && others.length === 0) return first;
  throw new BalsaError("INVALID_ARGUMENT", `${feature} requires exactly one statement`);
}

/**
 * Returns the only statement of `sql`, which must not write.
 * @throws BalsaError INVALID_ARGUMENT
 */
function onlyQuery(sql: string, feature: string): string {
  const text = onlyStatement(sql, feature);
  if (routeOf(text) === "read") return text;
  throw new BalsaError("INVALID_ARGUMENT", `${feature} requires a query that does not write`);
}

export async function planOf(db: Database, sql: string): Promise<PlanStep[]> {
  const query = onlyStatement(sql, "a query plan").replace(/^\s*explain(\s+query\s+plan)?\b/i, "");
  const rows = await db
    .prepare<PlanStep>(`EXPLAIN QUERY PLAN ${query}`)
    .with({ consistency: "session" })
    .all();
  return rows.map(({ id, parent, detail }) => ({ id, parent, detail }));
}

/**
 * Yields the results of a live query. An error before the first result is thrown, and a later one
 * is the last event.
 */
export async function* watchSql(
  db: Database,
  request: SqlRequest,
): AsyncGenerator<WatchEvent, void> {
  const watch = exact(db, request)
    .prepare<Value[]>(onlyQuery(request.sql, "a live result"))
    .watch();
  const startedAt = performance.now();
  let next = Promise.resolve(await watch.next());
  const durationMs = performance.now() - startedAt;
  let timer: NodeJS.Timeout | undefined;
  try {
    for (;;) {
      const quiet = new Promise<null>((resolve) => {
        timer = setTimeout(resolve, ALIVE_MS, null);
      });
      const found = await Promise.race([next, quiet]).finally(() => clearTimeout(timer));
      if (found === null) yield { kind: "alive" };
      else if (found.done === true) return;
      else {
        const { rows, node, lagMs, index } = found.value;
        const taken = await new BoundedRows(request.maxRows).take(rows);
        const results = [{ columns: columnsOf(found.value), ...taken, changes: 0 }];
        yield { kind: "result", response: { results, node, lagMs, index, durationMs } };
        next = watch.next();
      }
    }
  } catch (error) {
    yield { kind: "error", error: consoleError(toFailure(error)) };
  } finally {
    await watch.return?.();
  }
}

/** Yields all rows of a query as CSV. */
export async function* csvOf(
  db: Database,
  request: ConsoleStreams["csv"]["request"],
): AsyncGenerator<string, void> {
  const query = onlyQuery(request.sql, "a CSV download");
  const source = exact(db, request).prepare<Value[]>(query).iterate();
  let piece: string | null = null;
  let isChecked = false;
  for await (const row of source) {
    if (!isChecked && row.some((value) => typeof value === "string" && value.includes("\uFFFD"))) {
      await checkUtf8(exact(db, request), query, row.length);
      isChecked = true;
    }
    piece = (piece ?? csvLine(source.columns)) + csvLine(row);
    if (piece.length < CSV_PIECE_LENGTH) continue;
    yield piece;
    piece = "";
  }
  yield piece ?? csvLine(source.columns);
}

/**
 * Reads a query's text again as bytes, because a string does not show whether U+FFFD has replaced
 * invalid UTF-8.
 */
async function checkUtf8(db: Database, query: string, width: number): Promise<void> {
  const names = Array.from({ length: width }, (_, at) => `c${at}`);
  const bytes = names.map((name) => `iif(typeof(${name}) = 'text', CAST(${name} AS BLOB), NULL)`);
  const sql = `WITH "CSV download"(${names}) AS (${query}\n) SELECT ${bytes} FROM "CSV download"`;
  for await (const row of db.prepare<(Buffer | null)[]>(sql).iterate()) {
    const at = row.findIndex((value) => value !== null && !isUtf8(value));
    if (at < 0) continue;
    const message = `column ${at + 1} has text that is not UTF-8: select it with CAST(… AS BLOB) to get its bytes`;
    throw new BalsaError("REFUSED", message);
  }
}

interface SchemaRow {
  readonly type: "table" | "view" | "index" | "trigger";
  readonly name: string;
  readonly owner: string;
  readonly sql: string;
}

const SCHEMA = `SELECT type, name, tbl_name AS owner, sql FROM sqlite_schema
WHERE sql IS NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY name COLLATE NOCASE`;
const COLUMNS =
  'SELECT name, type, "notnull" AS required, pk FROM pragma_table_xinfo(?) WHERE hidden <> 1';
const SHADOWS = "SELECT name FROM pragma_table_list WHERE type = 'shadow'";
/** No further table is counted after this long. */
const COUNTS_MS = 3_000;

export async function schemaOf(given: Database): Promise<SchemaTable[]> {
  const db = given.with({ consistency: "session" });
  const objects = await db.prepare<SchemaRow>(SCHEMA).all();
  const describe = db.prepare<{ name: string; type: string; required: number; pk: number }>(
    COLUMNS,
  );
  const shadows = new Set((await db.prepare(SHADOWS).raw().all()).flat());
  const tables = new Map<string, SchemaTable>();
  for (const { type: kind, name, sql } of objects) {
    if (kind !== "table" && kind !== "view") continue;
    // Each table has its own query, because one broken view would make a join fail for all of them.
    const found = await describe.all(name).catch((error: unknown) => {
      if (error instanceof SqlError) return [];
      throw error;
    });
    const columns = found.map(({ name, type, required, pk }) => ({
      name,
      type,
      notNull: required > 0,
      primaryKey: pk > 0,
    }));
    const isInternal = shadows.has(name) || LIBRARY_TABLE.test(name);
    tables.set(name.toLowerCase(), { name, isInternal, kind, sql, columns, related: [] });
  }
  for (const { type: kind, name, owner, sql } of objects) {
    if (kind === "index" || kind === "trigger")
      tables.get(owner.toLowerCase())?.related.push({ kind, name, sql });
  }
  return [...tables.values()];
}

export async function countsOf(
  given: Database,
  tables: readonly string[],
  max: number,
): Promise<(number | null)[]> {
  const db = given.with({ consistency: "session" });
  const endMs = performance.now() + COUNTS_MS;
  const counts: (number | null)[] = tables.map(() => null);
  for (const [at, table] of tables.entries()) {
    if (performance.now() > endMs) break;
    const sql = `SELECT count(*) AS count FROM (SELECT 1 FROM ${quoteName(table)} LIMIT ?)`;
    // Opening the table shows the error.
    const row = await db
      .prepare<{ count: number }>(sql)
      .get(max)
      .catch(() => undefined);
    counts[at] = row?.count ?? null;
  }
  return counts;
}

export function rowsOf(
  db: Database,
  { table, offset, limit, orderBy }: TableRowsRequest,
): Promise<SqlResponse> {
  const order = orderBy
    ? `ORDER BY ${orderBy.column + 1} ${orderBy.descending ? "DESC" : "ASC"}`
    : "";
  const sql = `SELECT * FROM "${table.replaceAll('"', '""')}" ${order} LIMIT ${limit + 1} OFFSET ${offset}`;
  return runSql(db, { sql, maxRows: limit });
}

export async function jobsOf(db: Database, filter: JobsRequest): Promise<ConsoleJobs> {
  const [rows, found] = await Promise.all([
    db
      .prepare<{ name: string; state: ConsoleJobState; count: number }>(COUNT)
      .all()
      .catch((error: unknown) => {
        if (isWithoutJobTables(error)) return [];
        throw error;
      }),
    new Jobs(db).list({ ...filter, limit: JOBS_MAX + 1 }),
  ]);
  const byName = new Map<string, Record<ConsoleJobState, number>>();
  const none = Object.fromEntries(JOB_STATES.map((state) => [state, 0])) as Record<
    ConsoleJobState,
    number
  >;
  for (const { name, state, count } of rows)
    byName.set(name, { ...(byName.get(name) ?? none), [state]: count });
  const jobs = found.slice(0, JOBS_MAX).map((job) => {
    const { id, name, state, key, failures, maxAttempts, progress, error } = job;
    const payload = shorten(JSON.stringify(job.payload), PAYLOAD_LENGTH_MAX);
    const times = { runAtMs: job.runAt.getTime(), finishedAtMs: job.finishedAt?.getTime() ?? null };
    return { id, name, state, key, payload, failures, maxAttempts, progress, error, ...times };
  });
  const counts = [...byName].map(([name, states]) => ({ name, states }));
  return { counts, jobs, hasMore: found.length > JOBS_MAX };
}
