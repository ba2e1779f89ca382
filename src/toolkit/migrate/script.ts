/** Builds the statements that apply one migration, for a run and a dry run alike. */

import type { Database, Transaction } from "../../client/index.ts";
import { controlOf } from "../../model/control-statement.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { foldCase, quoteText } from "../../model/tokenizer.ts";
import { drizzleIndexesOf, type Migration } from "./migration-files.ts";
import {
  dropStatement,
  findRebuilds,
  keyOf,
  type ScriptStep,
  type StoredDefinition,
  withKeptObjects,
} from "./rebuilds.ts";
import { type Head, type MigrationStatement, Schema, statementsOf } from "./statements.ts";

type StatementError = SqlError | BalsaError;

export const KEYS_OFF = "PRAGMA foreign_keys = OFF";
/** A rebuild by Prisma, Drizzle or Atlas, which lists all indexes that their schema still has. */
const GENERATED_REBUILD = /-- RedefineTables?\b|CREATE TABLE `(?:__)?new_/;
/** An index as those tools write it. A partial index or an expression is usually added by hand. */
const GENERATED_INDEX =
  /^CREATE (?:UNIQUE )?INDEX ([`"])[^`"]+\1 ON \1[^`"]+\1 ?\((?:\1[^`"]+\1(?: ASC| DESC)?(?:, ?)?)+\)$/;

/** What a migration does to the schema. */
interface Outline {
  readonly heads: readonly Head[];
  readonly rebuilt: readonly string[];
}

/** Every migration may need the outlines of all others, in every database. */
const outlines = new WeakMap<Migration, Outline>();

function outlineOf(migration: Migration): Outline {
  let outline = outlines.get(migration);
  if (outline === undefined) {
    const statements = statementsOf(migration.sql);
    const rebuilt = [...findRebuilds(statements).values()].map(({ table }) => table);
    outline = { heads: statements.flatMap(({ head }) => head ?? []), rebuilt };
    outlines.set(migration, outline);
  }
  return outline;
}

/** Whether the error was caused by a statement rather than by the cluster. */
export function isStatementError(error: unknown): error is StatementError {
  if (error instanceof SqlError) return true;
  return error instanceof BalsaError && ["REFUSED", "LIMIT_EXCEEDED"].includes(error.code);
}

/** Appends a semicolon to each statement on a new line, in case it ends with a line comment. */
export function joined(statements: readonly string[]): string {
  return statements.map((sql) => `${sql}\n;`).join("");
}

/** One migration on one database. After `build`, pass a failure to `recover` and build again. */
export class MigrationScript {
  readonly migration: Migration;
  readonly #earlier: readonly Migration[];
  readonly #later: readonly Migration[];
  /** The objects that have turned out not to fit the new schema. */
  readonly #abandoned = new Set<string>();
  /** The triggers and indexes that the last build has read. */
  #attached: readonly StoredDefinition[] = [];
  #steps: readonly ScriptStep[] = [];

  constructor(migration: Migration, folder: readonly Migration[]) {
    const at = folder.indexOf(migration);
    this.migration = migration;
    this.#earlier = folder.slice(0, at);
    this.#later = folder.slice(at + 1);
  }

  /** Returns the file's statements, with foreign keys set as its tool would have them. */
  own(): MigrationStatement[] {
    const { sql, keys } = this.migration;
    let isInTransaction = keys === "off-in-transaction";
    return statementsOf(sql).map((statement) => {
      if (keys !== "off-in-transaction") return statement;
      const { kind } = controlOf(statement.text);
      if (kind === "begin" || kind === "commit") isInTransaction = kind === "begin";
      return kind === "keys" && isInTransaction ? { ...statement, text: KEYS_OFF } : statement;
    });
  }

  /** @returns the statements, and a condition that holds while the schema is as they assume */
  async build(db: Database | Transaction): Promise<{ statements: string[]; condition: string }> {
    const own = this.own();
    const { heads, rebuilt } = outlineOf(this.migration);
    const hasRebuilt = () => this.#earlier.some((each) => outlineOf(each).rebuilt.length > 0);
    const schema =
      rebuilt.length > 0 || (heads.length > 0 && hasRebuilt()) ? await readSchema(db) : [];
    const mentioned = new Set(heads.map(keyOf));
    this.#attached = schema.filter(({ type }) => type === "trigger" || type === "index");
    const replaced = this.#carriedOver(
      this.#attached.filter(
        (each) => mentioned.has(keyOf(each)) || this.#abandoned.has(keyOf(each)),
      ),
    );
    const isManaged = await this.#managedIndexes();
    const mayKeep = (object: StoredDefinition) =>
      !this.#abandoned.has(keyOf(object)) && !(object.type === "index" && isManaged(object));
    // A file that was written for SQLite creates again what an earlier rebuild has lost there.
    const drops = new Map<number, ScriptStep[]>();
    for (const object of replaced) {
      const first = own.find(({ head }) => head !== null && keyOf(head) === keyOf(object));
      if (first !== undefined && first.head?.verb !== "create") continue;
      const at = this.#abandoned.has(keyOf(object)) ? 0 : (first?.at ?? 0);
      drops.set(at, [...(drops.get(at) ?? []), { sql: dropStatement(object), at }]);
    }
    const steps = withKeptObjects(own, schema, mayKeep).flatMap((step) => {
      const before = drops.get(step.at) ?? [];
      drops.delete(step.at);
      return [...before, step];
    });
    this.#steps = this.migration.keys === "on" ? steps : [{ sql: KEYS_OFF, at: 0 }, ...steps];
    const tables = new Set([...rebuilt, ...steps.flatMap(({ keeps }) => keeps?.table ?? [])]);
    return { statements: this.#steps.map(({ sql }) => sql), condition: unchanged(tables, schema) };
  }

  /** Returns a test for the indexes that this file would list if its tool still wanted them. */
  async #managedIndexes(): Promise<(index: StoredDefinition) => boolean> {
    if (!GENERATED_REBUILD.test(this.migration.sql)) return () => false;
    const previous = this.#earlier.at(-1);
    const known = previous === undefined ? null : await drizzleIndexesOf(previous);
    return ({ name, sql }) => known?.includes(name) ?? GENERATED_INDEX.test(sql);
  }

  /** Selects the objects that exist only because the rebuild of an earlier file has kept them. */
  #carriedOver(objects: readonly StoredDefinition[]): StoredDefinition[] {
    if (objects.length === 0) return [];
    const plain = new Schema();
    const known = new Set<string>();
    for (const { heads, rebuilt } of this.#earlier.map(outlineOf)) {
      plain.applyHeads(heads);
      for (const name of [...rebuilt, ...heads.map(keyOf)]) known.add(name);
    }
    return objects.filter(
      (each) =>
        (known.has(each.table) || known.has(keyOf(each))) &&
        plain.tables.get(each.table)?.has(keyOf(each)) !== true,
    );
  }

  /**
   * Gives up the object that has caused an error, if that loses nothing: a later migration replaces
   * or drops it, or it is an index on a column that no longer exists.
   *
   * @param first the index of the first built statement in the script that was sent
   * @throws the error with its file and line, if there is no such object
   */
  recover(error: StatementError, first: number): void {
    const step = this.#steps[error.statementIndex - first];
    const message = foldCase(error.message);
    const culprit =
      step?.keeps ??
      this.#carriedOver(
        this.#attached.filter((each) =>
          [":", " after "].some((end) => message.startsWith(`error in ${keyOf(each)}${end}`)),
        ),
      )[0];
    if (
      culprit === undefined ||
      this.#abandoned.has(keyOf(culprit)) ||
      !(error instanceof SqlError)
    )
      throw this.#located(error, step);
    const key = keyOf(culprit);
    const isObsolete =
      (culprit.type === "index" && message.includes("no such column")) ||
      this.#later.some((each) => outlineOf(each).heads.map(keyOf).includes(key));
    if (!isObsolete) throw this.#located(error, step);
    this.#abandoned.add(key);
  }

  #located(error: StatementError, step: ScriptStep | undefined): StatementError {
    const { path, sql } = this.migration;
    const start = statementsOf(sql)[step?.at ?? -1]?.start;
    const line = start === undefined ? "" : `:${sql.slice(0, start).split("\n").length}`;
    const kept = step?.keeps;
    const reason =
      kept === undefined
        ? error.message + keysAdvice(this.migration, error.code)
        : `the ${keyOf(kept)} does not fit the rebuilt table (${error.message}): ` +
          `add ${dropStatement(kept)} to this or a later migration, and create it again if it is still needed`;
    const [message, statementIndex] = [`${path}${line}: ${reason}`, step?.at ?? 0];
    if (error instanceof SqlError) return new SqlError(error.code, message, statementIndex);
    return new BalsaError(error.code, message, { facts: error.facts, statementIndex });
  }
}

/** Explains how to get cascades, if a foreign key has failed in a file that runs without them. */
export function keysAdvice({ keys }: Migration, code: string): string {
  if (keys === "on" || code !== "SQLITE_CONSTRAINT_FOREIGNKEY") return "";
  const also = keys === "off" ? "" : ", and mark it as running without a transaction";
  const advice = `if it needs their actions, begin it with PRAGMA foreign_keys = ON${also}`;
  return `. A file in this format runs with foreign keys off; ${advice}`;
}

async function readSchema(db: Database | Transaction): Promise<StoredDefinition[]> {
  const select = `SELECT type, lower(name), lower(tbl_name), sql FROM sqlite_schema WHERE sql NOT NULL`;
  const rows = await db.prepare(select).raw().all();
  return rows.map(([type, name, table, sql]) => {
    return { type: `${type}`, name: `${name}`, table: `${table}`, sql: `${sql}` };
  });
}

/** Builds an SQL condition that holds while these tables have the objects in `schema`. */
function unchanged(tables: ReadonlySet<string>, schema: readonly StoredDefinition[]): string {
  if (tables.size === 0) return "1";
  const texts = schema.filter(({ table }) => tables.has(table)).map(({ sql }) => quoteText(sql));
  return `(SELECT count(*) = ${texts.length} AND total(sql IN (${texts.join()})) = count(*)
    FROM sqlite_schema WHERE sql NOT NULL AND lower(tbl_name) IN (${[...tables].map(quoteText).join()}))`;
}
