/** Caches the prepared statements of one connection and binds their parameters. */

import type { Database, Statement } from "better-sqlite3";
import { wrongCount } from "../../../model/args.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { ColumnDefinition } from "../../../model/result.ts";
import { nameAt, onlyStatement, type SplitStatement, wordOf } from "../../../model/tokenizer.ts";
import { isError } from "../../../std/error-message.ts";
import { invariant } from "../../../std/invariant.ts";
import { encodeHeader } from "../../../wire/result-codec.ts";
import type { BoundArgs } from "../../../wire/statement-codec.ts";
import type { SqliteValue } from "../../../wire/value-codec.ts";
import type { Hooks } from "../sqlite/hooks.ts";
import { describedStatement, descriptionQuery, isExecutedByBalsa } from "./describe-statement.ts";
import type { UndeclaredNames } from "./nondeterministic-names.ts";
import { OldBlobView } from "./old-blob-view.ts";
import { readerText, writerText } from "./read-only-statement.ts";
import type { SchemaFacts } from "./schema-facts.ts";
import { classify, DoesNotRead, type PolicyMode, type StatementClass } from "./statement-policy.ts";
import { type ParameterList, type StatementShape, shapeOf } from "./statement-shape.ts";

/** A statement that the statement policy allows. SQLite may not have compiled it yet. */
export interface ClassifiedStatement {
  readonly shape: StatementShape;
  /** The statement's class, based on its text alone. */
  readonly policy: StatementClass;
  /** The statement that follows DESCRIBE, if this is a DESCRIBE statement. */
  readonly described?: ClassifiedStatement | undefined;
}

export interface PreparedStatement extends ClassifiedStatement {
  /**
   * For a statement that returns no rows, run() reports the rowid as a number, which is exact only
   * for safe integers.
   */
  readonly statement: Statement<unknown[], SqliteValue[]>;
  /** The statement's class, based on its text and SQLite's `readonly` flag. */
  readonly class: Exclude<StatementClass, "sqlite" | "switch" | "ignored">;
  /** The column names, or null if the statement returns no rows. */
  readonly columns: readonly string[] | null;
  /** Names and declared types of the columns, encoded for a result. */
  readonly header: Uint8Array;
  /**
   * The schema under which the statement last succeeded as a write, or null if it has not
   * (single-write-fast-path.ts).
   */
  wroteUnder: SchemaFacts | null;
  /**
   * How the fast path executes the statement. It is null until a second request uses the same text.
   */
  fastPlan: FastPlan | null;
  /** Cached result of `givesOneRow` in bytecode.ts, or null if it has not been computed. */
  givesOneRow: boolean | null;
  /** The number of rows that a reader produced when it last ran the query. */
  lastRows: number;
  /** The size of that result in bytes, or Infinity if the query did not finish. */
  lastBytes: number;
  /** Cached result of `isShort` in bytecode.ts, or null if it has not been computed. */
  isShort: boolean | null;
  /**
   * Whether the statement opens an FTS5 index table (fts5-index.ts), or null if that has not been
   * checked.
   */
  opensFts5Index: boolean | null;
  /** Cached result of `usesCursorId` in fts5-cursor-id.ts, or null if it has not been computed. */
  usesCursorId: boolean | null;
  /** See hazards/old-blob-data.ts, which clears it if it can. It is false for a log entry. */
  mayReadOldBlobData: boolean;
  /** Whether the statement has been used since it was last considered for eviction. */
  wasUsed: boolean;
}

/** A plan is valid only for the schema under which it was made. */
export interface FastPlan {
  readonly facts: SchemaFacts;
  /** The statement without its RETURNING clause, or null if the fast path cannot execute it. */
  readonly write: PreparedStatement | null;
  /** Reads the columns of the RETURNING clause by rowid. It is null if there is no such clause. */
  readonly readBack: PreparedStatement | null;
  /** Whether the statement sets last_insert_rowid() when it changes a row. */
  readonly inserts: boolean;
  /** Whether it inserts a row into a followed table, and cannot replace another. */
  readonly isCaptured: boolean;
  /** Whether the write calls a function, which may read the clock. */
  readonly needsClock: boolean;
  /** False if the write can cause no event of the update hook, unless it returns a large rowid. */
  readonly hasEvents: boolean;
}

/**
 * Longer statements are not cached, because they contain literal values and would flood the cache.
 */
export const KEEP_TEXT = 16 * 1024;

/**
 * This replaces VACUUM, which would renumber rows, and stop all writes while it copies the file.
 */
const BOUNDED_VACUUM = "PRAGMA incremental_vacuum(4096)";

function isPlainVacuum({ text, tokens }: SplitStatement): boolean {
  if (tokens.length > 2 || wordOf(text, tokens[0]) !== "vacuum") return false;
  return tokens.length === 1 || nameAt(text, tokens[1]) === "main";
}

export interface StatementCacheOptions {
  /** Maximum number of cached statements. Defaults to 500. */
  readonly size?: number;
  /** Names from extensions that a write must not use. Defaults to null. */
  readonly undeclared?: UndeclaredNames | null;
  /** The hooks of a connection that executes writes. Defaults to null. */
  readonly hooks?: Hooks | null;
  /**
   * Returns a number that changes with every pragma that affects compilation. By default, it always
   * returns 0.
   */
  readonly epoch?: () => number;
}

export class StatementCache {
  /** The time spent compiling statements so far. */
  compileMs = 0;
  readonly #database: Database;
  #mode: PolicyMode;
  readonly #size: number;
  readonly #undeclared: UndeclaredNames | null;
  readonly #hooks: Hooks | null;
  readonly #epoch: () => number;
  readonly #oldBlobView: OldBlobView;
  readonly #statements = new Map<string, PreparedStatement>();
  /** The epoch in which the cached statements were compiled. */
  #compiledIn = 0;

  constructor(
    database: Database,
    mode: PolicyMode,
    { size = 500, undeclared = null, hooks = null, epoch = () => 0 }: StatementCacheOptions = {},
  ) {
    this.#database = database;
    this.#mode = mode;
    this.#size = size;
    this.#undeclared = undeclared;
    this.#hooks = hooks;
    this.#epoch = epoch;
    this.#oldBlobView = new OldBlobView(database);
  }

  get count(): number {
    return this.#statements.size;
  }

  /** Empties the cache. Call this after a schema change, which may change the result columns. */
  clear(): void {
    this.#statements.clear();
    this.#oldBlobView.schemaChanged();
  }

  /**
   * Switches between new requests and log entries. Statements that were cached for log entries have
   * not been checked.
   */
  setMode(mode: "write" | "apply"): void {
    if (mode === "write" && this.#mode === "apply") this.clear();
    this.#mode = mode;
  }

  /** Makes SQLite reload the schema, and connect to each virtual table again. */
  reconnectTables(): void {
    try {
      this.#database.pragma("writable_schema = RESET");
    } catch (error) {
      // An open iterator of `node.local` prevents it.
      if (!isError(error) || error.name !== "TypeError") throw error;
    }
  }

  /** Returns the cached statement, or null if the text is not in the cache. */
  known(text: string): PreparedStatement | null {
    // After a pragma, a statement may no longer compile. It must then fail in `prepare`, as on a
    // node that never cached it.
    const epoch = this.#epoch();
    if (epoch !== this.#compiledIn) {
      this.#compiledIn = epoch;
      this.clear();
    }
    const known = this.#statements.get(text);
    if (known === undefined) return null;
    known.wasUsed = true;
    return known;
  }

  /**
   * Classifies text that contains a single statement.
   * @throws BalsaError REFUSED or INVALID_ARGUMENT.
   */
  find(text: string): ClassifiedStatement {
    return this.#statements.get(text) ?? this.classify(onlyStatement(text));
  }

  /** @throws BalsaError REFUSED. */
  classify(split: SplitStatement): ClassifiedStatement {
    const inner = describedStatement(split);
    if (inner !== null) {
      const described = this.#classifyDescribed(shapeOf(inner));
      return { shape: descriptionQuery([]), policy: "inspection", described };
    }
    const shape = shapeOf(isPlainVacuum(split) ? onlyStatement(BOUNDED_VACUUM) : split);
    return { shape, policy: classify(shape, this.#mode, this.#undeclared) };
  }

  /** Classifies the target of DESCRIBE, which may be a write even on a reader. */
  #classifyDescribed(shape: StatementShape): ClassifiedStatement {
    if (isExecutedByBalsa(shape)) return { shape, policy: "ignored" };
    try {
      return { shape, policy: classify(shape, this.#mode, this.#undeclared) };
    } catch (error) {
      if (!(error instanceof DoesNotRead)) throw error;
      return { shape, policy: classify(shape, "write") };
    }
  }

  /** Compiles a statement only to determine its columns. */
  #columnsOf({ shape, policy }: ClassifiedStatement): readonly ColumnDefinition[] {
    if (policy === "switch" || policy === "ignored") return [];
    const statement = this.#database.prepare(this.#sourceOf(shape));
    return statement.reader ? statement.columns() : [];
  }

  #sourceOf(shape: StatementShape): string {
    if (this.#mode !== "read") return writerText(shape);
    return this.#oldBlobView.shadowIn(readerText(shape), shape);
  }

  /** Prepares the result of `find` or `classify`. @throws SQLite's error */
  prepare(text: string, classified: ClassifiedStatement): PreparedStatement {
    const known = this.known(text);
    if (known !== null) return known;
    const { policy, described } = classified;
    const shape = described ? descriptionQuery(this.#columnsOf(described)) : classified.shape;
    // SQLite would apply such a pragma during compilation.
    invariant(policy !== "switch" && policy !== "ignored", `${policy} is never prepared`);
    const clockReads = this.#clockReads();
    const startMs = performance.now();
    const statement = this.#database.prepare<unknown[], SqliteValue[]>(this.#sourceOf(shape));
    this.compileMs += performance.now() - startMs;
    const definitions = statement.reader ? statement.columns() : [];
    const columns = statement.reader ? definitions.map(({ name }) => name) : null;
    if (columns === null) statement.safeIntegers(false);
    else statement.raw(true);
    const found = statement.readonly ? "readonly" : "replicated";
    const sort = policy === "sqlite" ? found : policy;
    const prepared: PreparedStatement = {
      statement,
      shape,
      policy,
      described,
      class: sort,
      columns,
      header: encodeHeader(definitions),
      wroteUnder: null,
      fastPlan: null,
      givesOneRow: null,
      lastRows: 0,
      lastBytes: Number.POSITIVE_INFINITY,
      isShort: null,
      opensFts5Index: null,
      usesCursorId: null,
      mayReadOldBlobData: this.#mode !== "apply" && this.#oldBlobView.mayBeUsedBy(shape),
      wasUsed: false,
    };
    // If the database has statistics, the plan can depend on the current time, so a cached plan
    // could visit rows in another order.
    const isDated = this.#clockReads() > clockReads;
    if (text.length <= KEEP_TEXT && !isDated) this.#keep(text, prepared);
    return prepared;
  }

  #clockReads(): number {
    this.#hooks?.collect();
    return this.#hooks?.clockReads ?? 0;
  }

  /** Caches a statement, evicting another if the cache is full. */
  #keep(text: string, prepared: PreparedStatement): void {
    if (this.#statements.size >= this.#size) this.#evict();
    this.#statements.set(text, prepared);
  }

  /**
   * Evicts a statement using the second-chance algorithm. This is cheaper than LRU, which updates
   * the map on every use.
   */
  #evict(): void {
    for (const [oldest, candidate] of this.#statements) {
      this.#statements.delete(oldest);
      if (!candidate.wasUsed) return;
      candidate.wasUsed = false;
      this.#statements.set(oldest, candidate);
    }
  }
}

/**
 * Detects schema changes on a read-only connection, after which its statements must be prepared
 * again.
 *
 * SQLite would recompile them automatically, but with the values bound at that moment. The new plan
 * may use a partial index that is valid only for those values, and SQLite then reuses it for other
 * values (observed in SQLite 3.53.2).
 */
export class SchemaWatch {
  readonly #version: Statement<unknown[], unknown>;
  readonly #database: Database;
  #load: Statement | null = null;
  #known: unknown;

  constructor(database: Database) {
    this.#version = database.prepare("PRAGMA main.schema_version").pluck(true);
    this.#database = database;
  }

  /**
   * Whether the schema has changed since the last call. Call this before each use of a cached
   * statement.
   */
  hasChanged(): boolean {
    const version = this.#version.get();
    if (version === this.#known) return false;
    // SQLite compiles against its in-memory schema, which it refreshes only when a table is
    // queried.
    this.#load ??= this.#database.prepare("SELECT 1 FROM main.sqlite_schema LIMIT 1");
    this.#load.get();
    this.#known = version;
    return true;
  }
}

/**
 * Converts arguments for better-sqlite3. An EXPLAIN without arguments binds NULL, as in sqlite3.
 * @throws BalsaError INVALID_ARGUMENT if there are too few or too many values
 */
export function bindArguments(
  { shape: { parameters, explain } }: Pick<PreparedStatement, "shape">,
  args: BoundArgs,
): readonly unknown[] {
  if (args.kind === "named") return bindNamed(parameters, args.values);
  const values =
    explain && args.values.length === 0 ? parameters.names.map(() => null) : args.values;
  if (values.length !== parameters.count) throw wrongCount(parameters.count, values.length);
  if (values.length === 0) return [];
  if (parameters.plain) return [values];
  // better-sqlite3 binds all other parameters by name only, without the prefix.
  const plain: SqliteValue[] = [];
  const named: { [name: string]: SqliteValue } = Object.create(null);
  parameters.names.forEach((name, index) => {
    const value = values[index] ?? null;
    if (name === null) plain.push(value);
    else if (name in named && !isSameValue(named[name] ?? null, value)) throw sameName(name);
    else named[name] = value;
  });
  return [plain, named];
}

function isSameValue(a: SqliteValue, b: SqliteValue): boolean {
  if (a instanceof Uint8Array && b instanceof Uint8Array) return Buffer.compare(a, b) === 0;
  return Object.is(a, b);
}

function sameName(name: string): BalsaError {
  const message = `two parameters called ${name} differ only in their prefix, and cannot have different values: rename one`;
  return new BalsaError("INVALID_ARGUMENT", message, { facts: { parameter: name } });
}

function bindNamed(
  parameters: ParameterList,
  values: { readonly [name: string]: SqliteValue },
): readonly unknown[] {
  const missing: string[] = [];
  for (const name of parameters.names) {
    if (name === null) {
      const message = "the statement has unnamed parameters (?); pass all values by position";
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    if (!Object.hasOwn(values, name)) missing.push(name);
  }
  if (missing.length > 0) {
    const message = `no value for the parameter ${missing.join(", ")}`;
    throw new BalsaError("INVALID_ARGUMENT", message, { facts: { parameter: missing.join(", ") } });
  }
  if (parameters.count === 0 && Object.keys(values).length > 0)
    throw wrongCount(parameters.count, -1);
  return parameters.count === 0 ? [] : [values];
}
