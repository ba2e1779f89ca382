/** Cache of prepared statements of one connection, and the binding of their parameters. */

import type { Database, Statement } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import type { ColumnDefinition } from "../../model/result.ts";
import { onlyStatement, type SplitStatement } from "../../model/tokenizer.ts";
import { invariant } from "../../std/invariant.ts";
import { encodeHeader } from "../../wire/result-codec.ts";
import type { BoundArgs } from "../../wire/statement-codec.ts";
import type { SqliteValue } from "../../wire/value-codec.ts";
import { describedStatement, descriptionQuery, isExecutedByBalsa } from "./describe-statement.ts";
import type { UndeclaredNames } from "./nondeterministic-names.ts";
import { readerText, writerText } from "./read-only-statement.ts";
import type { SchemaFacts } from "./schema-facts.ts";
import { classify, DoesNotRead, type PolicyMode, type StatementClass } from "./statement-policy.ts";
import { type ParameterList, type StatementShape, shapeOf } from "./statement-shape.ts";

/** A statement that the statement policy allows. SQLite may not have compiled it yet. */
export interface ClassifiedStatement {
  readonly shape: StatementShape;
  /** Its class by the text alone. */
  readonly policy: StatementClass;
  /** Of DESCRIBE: the statement after that word. */
  readonly described?: ClassifiedStatement | undefined;
}

export interface PreparedStatement extends ClassifiedStatement {
  /** If it returns no rows, run() gives the rowid as a number, which is exact only for safe integers. */
  readonly statement: Statement<unknown[], SqliteValue[]>;
  /** Its class by the text and SQLite's `readonly`. */
  readonly class: Exclude<StatementClass, "sqlite" | "switch" | "ignored">;
  /** Column names; null if it returns no rows. */
  readonly columns: readonly string[] | null;
  /** Names and declared types of the columns, encoded for a result. */
  readonly header: Uint8Array;
  /** Each row ends with its rowid, which the caller did not request (max-rowid.ts). */
  readonly givesRowids: boolean;
  /** Set by single-write-fast-path.ts, for one schema. */
  plain: {
    readonly facts: SchemaFacts;
    readonly isPlain: boolean;
    readonly inserts: boolean;
    /** See isAtomic in statement-program.ts; null until a second request has this text. */
    isAtomic: boolean | null;
  } | null;
  /** See statement-program.ts; null: not known yet. */
  givesOneRow: boolean | null;
  /** See statement-program.ts; null: not known yet. */
  isShort: boolean | null;
  /** See fts5-index.ts; null: not known yet. */
  opensFts5Index: boolean | null;
  /** Since the cache last looked for a statement to remove. */
  wasUsed: boolean;
}

/** Longer texts are not kept: they contain values, and would fill the cache. */
const KEEP_TEXT = 16 * 1024;

export interface StatementCacheOptions {
  /** Number of statements kept. Default 500. */
  readonly size?: number;
  /** Names of extensions that a write must not use. Default null. */
  readonly undeclared?: UndeclaredNames | null;
  /** The text with the rowid of each written row as its last column; null if that is not needed. */
  readonly withRowids?: (shape: StatementShape) => string | null;
  /** Counts the uses of the current time. Default: always 0. */
  readonly clockUses?: () => number;
}

export class StatementCache {
  readonly #database: Database;
  readonly #mode: PolicyMode;
  readonly #size: number;
  readonly #undeclared: UndeclaredNames | null;
  readonly #withRowids: (shape: StatementShape) => string | null;
  readonly #clockUses: () => number;
  readonly #statements = new Map<string, PreparedStatement>();

  constructor(
    database: Database,
    mode: PolicyMode,
    {
      size = 500,
      undeclared = null,
      withRowids = () => null,
      clockUses = () => 0,
    }: StatementCacheOptions = {},
  ) {
    this.#database = database;
    this.#mode = mode;
    this.#size = size;
    this.#undeclared = undeclared;
    this.#withRowids = withRowids;
    this.#clockUses = clockUses;
  }

  /** After a change of the schema, which may change the columns. */
  clear(): void {
    this.#statements.clear();
  }

  /** Null if the text is not in the cache. */
  known(text: string): PreparedStatement | null {
    const known = this.#statements.get(text);
    if (known === undefined) return null;
    known.wasUsed = true;
    return known;
  }

  /** Checks a text with one statement. @throws BalsaError REFUSED or INVALID_ARGUMENT. */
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
    const shape = shapeOf(split);
    return { shape, policy: classify(shape, this.#mode, this.#undeclared) };
  }

  /** A reader describes writes too. */
  #classifyDescribed(shape: StatementShape): ClassifiedStatement {
    if (isExecutedByBalsa(shape)) return { shape, policy: "ignored" };
    try {
      return { shape, policy: classify(shape, this.#mode, this.#undeclared) };
    } catch (error) {
      if (!(error instanceof DoesNotRead)) throw error;
      return { shape, policy: classify(shape, "write") };
    }
  }

  /** Compiles a statement only to learn its columns. */
  #columnsOf({ shape, policy }: ClassifiedStatement): readonly ColumnDefinition[] {
    if (policy === "switch" || policy === "ignored") return [];
    const statement = this.#database.prepare(this.#sourceOf(shape));
    return statement.reader ? statement.columns() : [];
  }

  #sourceOf(shape: StatementShape): string {
    return this.#mode === "read" ? readerText(shape) : writerText(shape);
  }

  /** Prepares the result of `find` or `classify`. @throws SQLite's error */
  prepare(text: string, classified: ClassifiedStatement): PreparedStatement {
    const known = this.known(text);
    if (known !== null) return known;
    const { policy, described } = classified;
    const shape = described ? descriptionQuery(this.#columnsOf(described)) : classified.shape;
    // SQLite applies such a pragma when it compiles it.
    invariant(policy !== "switch" && policy !== "ignored", `${policy} is never prepared`);
    const clockUses = this.#clockUses();
    let statement = this.#database.prepare<unknown[], SqliteValue[]>(this.#sourceOf(shape));
    const definitions = statement.reader ? statement.columns() : [];
    let columns = statement.reader ? definitions.map(({ name }) => name) : null;
    // After the caller's own text, so that errors refer to that.
    const extended = this.#withRowids(shape);
    if (extended !== null) {
      statement = this.#database.prepare(extended);
      columns ??= [];
    }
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
      givesRowids: extended !== null,
      plain: null,
      givesOneRow: null,
      isShort: null,
      opensFts5Index: null,
      wasUsed: false,
    };
    // With statistics, SQLite chooses the plan by the current time. A node that kept it would visit rows in another order.
    const isDated = this.#clockUses() > clockUses;
    if (text.length <= KEEP_TEXT && !isDated) this.#keep(text, prepared);
    return prepared;
  }

  /** Removes another statement if the cache is full. */
  #keep(text: string, prepared: PreparedStatement): void {
    if (this.#statements.size >= this.#size) this.#evict();
    this.#statements.set(text, prepared);
  }

  /** Removes the oldest statement that was not used since the last time. Cheaper than LRU, which changes the map at each use. */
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
 * Detects schema changes on a read-only connection, after which its statements must be prepared again.
 *
 * SQLite would recompile them by itself, but with the values bound at that moment: the new plan may use a partial index that is
 * right for these values alone, and SQLite keeps it for others (seen in SQLite 3.53.2).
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

  /** Whether the schema has changed since the last call. Call it before each use of a kept statement. */
  hasChanged(): boolean {
    const version = this.#version.get();
    if (version === this.#known) return false;
    // SQLite compiles against the schema in its memory, which only a query of a table updates.
    this.#load ??= this.#database.prepare("SELECT 1 FROM main.sqlite_schema LIMIT 1");
    this.#load.get();
    this.#known = version;
    return true;
  }
}

/** Arguments for better-sqlite3. @throws BalsaError INVALID_ARGUMENT if values are missing, or too many */
export function bindArguments(prepared: PreparedStatement, args: BoundArgs): readonly unknown[] {
  const { parameters } = prepared.shape;
  if (args.kind === "named") return bindNamed(parameters, args.values);
  const { values } = args;
  if (values.length !== parameters.count) throw wrongCount(parameters, values.length);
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
      const message =
        "the statement has parameters without a name (?); give all values by position";
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    if (!Object.hasOwn(values, name)) missing.push(name);
  }
  if (missing.length > 0) {
    const message = `no value for the parameter ${missing.join(", ")}`;
    throw new BalsaError("INVALID_ARGUMENT", message, { facts: { parameter: missing.join(", ") } });
  }
  if (parameters.count === 0 && Object.keys(values).length > 0) throw wrongCount(parameters, -1);
  return parameters.count === 0 ? [] : [values];
}

function wrongCount(parameters: ParameterList, given: number): BalsaError {
  const { count } = parameters;
  const facts = { parameters: String(count), values: String(Math.max(given, 0)) };
  const has = count === 1 ? "1 parameter" : `${count} parameters`;
  const values =
    given < 0 ? "values by name were given" : `${given} ${given === 1 ? "was" : "were"} given`;
  const message = `the statement has ${has}, ${values}`;
  return new BalsaError("INVALID_ARGUMENT", message, { facts });
}
