/** Builds the statements that apply one migration, for a run and a dry run alike. */

import type { Database, Transaction } from "../../client/index.ts";
import { withoutChecks } from "../../model/check-pragmas.ts";
import { controlOf } from "../../model/control-statement.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { quoteText } from "../../model/tokenizer.ts";
import { counterStatements } from "./counters.ts";
import { describeLosses, lossChecks } from "./losses.ts";
import { drizzleIndexesOf, type Migration } from "./migration-files.ts";
import { prismaIndexesOf } from "./prisma-schema.ts";
import { type AddedStatement, nameHistories } from "./rebuilds.ts";
import { keysOf, type MigrationStatement, statementsOf } from "./statements.ts";
import { CHECK_DELETIONS, doubtAdvice, KEYS_OFF, keyGuards } from "./unclear-keys.ts";

type StatementError = SqlError | BalsaError;

/** A rebuild by Prisma, Drizzle or Atlas, which lists all indexes that their schema still has. */
const GENERATED_REBUILD = /-- RedefineTables?\b|CREATE TABLE `(?:__)?new_/;
const INDEX_COLUMNS =
  "replace(replace(substr(old.sql, instr(old.sql, '(')), ' ASC', ''), ' DESC', '')";
/**
 * An index as those tools write it, with nothing but quoted names in its list. A condition, an
 * expression or a collation is usually added by hand.
 */
const IS_GENERATED_INDEX = `old.sql GLOB 'CREATE UNIQUE INDEX ["\`]* ON ["\`]*(["\`]*)'
  AND ${["*)*)", '*[^(, ]["`][^,)]*', '*[^"`][,)]*'].map((other) => `${INDEX_COLUMNS} NOT GLOB '${other}'`).join(" AND ")}`;

/** Every migration needs the schema changes of all others, in every database. */
const schemaChanges = new WeakMap<Migration, MigrationStatement[]>();

function schemaChangesOf(migration: Migration): MigrationStatement[] {
  const changes =
    schemaChanges.get(migration) ?? statementsOf(migration.sql).filter(({ head }) => head !== null);
  schemaChanges.set(migration, changes);
  return changes;
}

/** Whether a migration creates or drops an object whose loss the error reports. */
export function mayRestore(migration: Migration, error: Error): boolean {
  return schemaChangesOf(migration).some(
    ({ head }) =>
      head !== null && error.message.toLowerCase().includes(`the ${head.type} ${head.name}`),
  );
}

/** Whether the error was caused by a statement rather than by the cluster. */
export function isStatementError(error: unknown): error is StatementError {
  if (error instanceof SqlError) return true;
  return error instanceof BalsaError && ["REFUSED", "LIMIT_EXCEEDED"].includes(error.code);
}

/**
 * Appends a semicolon to each statement on a new line, in case it ends with a line comment. A
 * migration returns no rows, so it needs no check pragmas.
 */
export function joined(statements: readonly string[]): string {
  return withoutChecks(statements.map((sql) => `${sql}\n;`).join(""));
}

/** One migration on one database. */
export class MigrationScript {
  readonly migration: Migration;
  /** How the file depends on foreign keys; see `keysOf`. */
  readonly keys: ReturnType<typeof keysOf>;
  /** Whether it has failed because a rebuild would lose something. */
  hasLosses = false;
  readonly #own: readonly MigrationStatement[];
  readonly #earlier: readonly Migration[];
  readonly #later: readonly Migration[];
  /** The files that come after this one, but are applied. */
  readonly #applied: readonly Migration[];
  readonly #next: readonly Migration[];
  /** The built statements, with the position in the file of those that it contains. */
  #steps: readonly { readonly text: string; readonly at?: number; readonly start?: number }[] = [];

  /** @param trusted the first pending migrations, which may restore what a rebuild loses */
  constructor(
    migration: Migration,
    folder: readonly Migration[],
    pending: readonly Migration[],
    trusted: readonly Migration[],
  ) {
    const at = folder.indexOf(migration);
    this.migration = migration;
    this.#own = withKeysOfTool(migration);
    this.keys = keysOf(joined(this.#own.map(({ text }) => text)), migration.keys !== "on");
    this.#earlier = folder.slice(0, at);
    this.#later = folder.slice(at + 1);
    this.#applied = this.#later.filter((each) => !pending.includes(each));
    this.#next = trusted.slice(pending.indexOf(migration) + 1);
  }

  /** Returns the file's statements, and those that check its rebuilds and keep their counters. */
  async build(db: Database | Transaction): Promise<string[]> {
    const own = this.#own;
    const added = await this.#additions(db);
    const addedAt = (at: AddedStatement["at"]) =>
      added.filter((each) => each.at === at).map(({ sql }) => ({ text: sql }));
    // The last pragma makes the request check for new orphans, and lets it run with foreign keys
    // off if the file requires it. Statistics cannot be deleted in a request that has both modes.
    const staysOn =
      this.keys === "on" && own.some(({ write }) => write?.table.startsWith("sqlite_stat"));
    const guarded = keyGuards(this.migration, own);
    this.#steps = [
      ...(this.migration.keys === "on" ? [] : [{ text: KEYS_OFF }]),
      ...own.flatMap((statement) => [
        ...addedAt(statement.at),
        ...(guarded.get(statement) ?? [statement]),
      ]),
      ...(staysOn ? [] : [{ text: KEYS_OFF }]),
      ...addedAt("end"),
    ];
    return this.#steps.map(({ text }) => text);
  }

  async #additions(db: Database | Transaction): Promise<AddedStatement[]> {
    const own = this.#own;
    const histories = nameHistories(own);
    if (histories.size === 0) return [];
    const checks = lossChecks(histories, {
      own,
      earlier: this.#earlier.flatMap(schemaChangesOf),
      later: this.#next.flatMap(schemaChangesOf),
      // The tool cannot have known the index of a later file, which is applied if this one is late.
      isRemovedByTool: `${await this.#isRemovedByTool()} AND lower(old.name) NOT IN (${this.#indexesOfApplied().map(quoteText)})`,
      hasTool: this.migration.tool !== null,
    });
    return [...checks, ...counterStatements(own, histories, await readCounters(db))];
  }

  #indexesOfApplied(): string[] {
    return this.#applied
      .flatMap(schemaChangesOf)
      .flatMap(({ head }) => (head?.isUnique ? head.name : []));
  }

  async #isRemovedByTool(): Promise<string> {
    const previous = this.#earlier.at(-1);
    const before = previous === undefined ? null : await drizzleIndexesOf(previous);
    if (before === null) {
      if (!GENERATED_REBUILD.test(this.migration.sql)) return "0";
      // A later file may add an index again after this one has removed it.
      const later = new Set(this.#later.flatMap(schemaChangesOf).map(({ head }) => head?.name));
      const kept = (await prismaIndexesOf(this.migration)).filter((name) => !later.has(name));
      return `${IS_GENERATED_INDEX} AND lower(old.name) NOT IN (${kept.map(quoteText)})`;
    }
    const after = await drizzleIndexesOf(this.migration);
    return `lower(old.name) IN (${before.filter((name) => !after?.includes(name)).map(quoteText)})`;
  }

  /**
   * Adds the file and line to an error.
   * @param first the index of the first built statement in the script that was sent
   */
  located(error: StatementError, first: number): StatementError {
    const { path, sql } = this.migration;
    const { at: statementIndex = 0, start, text } = this.#steps[error.statementIndex - first] ?? {};
    const losses = describeLosses(error.message);
    this.hasLosses = losses !== null;
    if (losses !== null) return new BalsaError("REFUSED", `${path}: ${losses}`);
    const line = start === undefined ? "" : `:${sql.slice(0, start).split("\n").length}`;
    if (text === CHECK_DELETIONS && error instanceof SqlError) {
      const problem =
        "other rows refer to the deleted rows, and may pass to those that the file writes next";
      return new BalsaError("REFUSED", `${path}${line}: ${problem}${doubtAdvice(this.migration)}`, {
        statementIndex,
      });
    }
    const message = `${path}${line}: ${error.message}${keysAdvice(this.migration, error.code)}`;
    if (error instanceof SqlError) return new SqlError(error.code, message, statementIndex);
    return new BalsaError(error.code, message, { facts: error.facts, statementIndex });
  }
}

/** Returns a file's statements, with foreign keys set as its tool would have them. */
function withKeysOfTool({ sql, keys }: Migration): MigrationStatement[] {
  let isInTransaction = true;
  return statementsOf(sql).map((statement) => {
    if (keys !== "off-in-transaction") return statement;
    const { kind } = controlOf(statement.text);
    if (kind === "begin" || kind === "commit") isInTransaction = kind === "begin";
    return kind === "keys" && isInTransaction ? { ...statement, text: KEYS_OFF } : statement;
  });
}

/** Explains how to get cascades, if a foreign key has failed in a file that runs without them. */
export function keysAdvice(migration: Migration, code: string): string {
  const { keys, keysDoubt } = migration;
  if (keys === "on" || code !== "SQLITE_CONSTRAINT_FOREIGNKEY") return "";
  if (keysDoubt !== null) return doubtAdvice(migration);
  const also = keys === "off" ? "" : ", and mark it as running without a transaction";
  const advice = `if it needs their actions, begin it with PRAGMA foreign_keys = ON${also}`;
  return `. A file in this format runs with foreign keys off; ${advice}`;
}

async function readCounters(db: Database | Transaction): Promise<string[] | null> {
  const names = async (from: string) =>
    (await db.prepare(`SELECT name FROM ${from}`).raw().all()).map(([name]) => `${name}`);
  const found = await names("sqlite_schema WHERE name = 'sqlite_sequence'");
  return found.length === 0 ? null : names("sqlite_sequence");
}
