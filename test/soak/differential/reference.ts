/**
 * The reference is plain better-sqlite3 with its default settings, used as an application would use
 * it.
 *
 * A single statement runs on its own, and a batch or script runs as a transaction. Requests that
 * Balsa refused are skipped, so comparing the tables shows whether a refusal left any changes
 * behind. test/README.md lists the exceptions.
 */

import Database from "better-sqlite3";
import type { StatementWithArgs } from "../../../src/model/statement.ts";
import { scriptStatements } from "../../../src/model/tokenizer.ts";
import type { Args, BindValue, Value } from "../../../src/model/value.ts";
import { toRows } from "../../../src/wire/result-codec.ts";
import type { Part, Step } from "../determinism/plan.ts";
import { type Answer, done, isRefusal, type StatementAnswer, showRow } from "./answer.ts";
import { ContentReader } from "./content.ts";

const SCHEMA_CHANGE = /^(CREATE|DROP|ALTER|ANALYZE|REINDEX)\b/i;
/** Makes SQLite reload the schema and statistics, as a new connection would. */
const RELOAD = "SAVEPOINT reload; CREATE TEMP TABLE reload(a); ROLLBACK TO reload; RELEASE reload";
const DONE: Answer = { kind: "done", statements: [] };

/** Opens a new connection to an empty database, or to a copy of a serialized one. */
function connect(file: Buffer | ":memory:") {
  const database = new Database(file).defaultSafeIntegers(true);
  database.exec("CREATE TEMP TABLE scratch(value)");
  const state = database
    .prepare<unknown[], [changes: bigint, rowid: bigint, total: bigint]>(
      "SELECT changes(), last_insert_rowid(), total_changes()",
    )
    .raw(true);
  return { database, state, content: new ContentReader(database) };
}

export class Reference {
  #connection = connect(":memory:");

  /** The last_insert_rowid() left by a deletion with `contentless_delete`, or null. */
  #leftover: bigint | null = null;

  /**
   * Whether the current request has rolled back a transaction, a savepoint or a failed schema
   * change.
   */
  #hasRolledBack = false;

  get #database(): Database.Database {
    return this.#connection.database;
  }

  /** Valid until the next request. */
  get content(): ContentReader {
    return this.#connection.content;
  }

  /** `found` is Balsa's result. Requests that Balsa refused are not executed here. */
  play(step: Step, found: readonly Answer[]): readonly Answer[] {
    this.#hasRolledBack = false;
    const answers = this.#play(step, found);
    // A connection can keep the effects of a statement that was rolled back. A new connection
    // defines the state of the file.
    if (this.#hasRolledBack) {
      const file = this.#database.serialize();
      this.close();
      this.#connection = connect(file);
    }
    return answers;
  }

  #play(step: Step, found: readonly Answer[]): readonly Answer[] {
    // Balsa's client has no connection state, so the last rowid of a request that inserts nothing
    // is 0.
    this.#database.exec("REPLACE INTO temp.scratch(rowid) VALUES (0)");
    this.#leftover = null;
    switch (step.kind) {
      case "request":
        return [this.#request(step.statements, step.continuesOnError, found[0])];
      case "script": {
        const list = scriptStatements(step.sql).map(({ text }) => ({ sql: text }));
        return [this.#request(list, false, found[0])];
      }
      case "transaction":
        return this.#transaction(step.parts, step.commits, found);
      default:
        return [];
    }
  }

  /** Returns the rows regardless of order, or the error code. */
  read({ sql, args }: StatementWithArgs): string {
    try {
      const statement = this.#database.prepare(sql);
      const rows = statement.all(...bound(args)) as { [column: string]: Value }[];
      return rows.map(showRow).sort().join("\n");
    } catch (error) {
      return codeOf(error);
    }
  }

  close(): void {
    this.#database.close();
  }

  #request(
    statements: readonly StatementWithArgs[],
    continuesOnError: boolean,
    found: Answer | undefined,
  ): Answer {
    if (found !== undefined && isRefusal(found)) return found;
    const isAlone = statements.length === 1 && !continuesOnError;
    if (isAlone && !isExpressionError(found)) return this.#inOrder(statements, found);
    this.#database.exec("BEGIN");
    const refused = found?.kind === "done" ? found.statements : [];
    const answer = continuesOnError
      ? this.#each(statements, refused)
      : this.#inOrder(statements, found);
    if (!this.#database.inTransaction) return answer;
    const isAtCommit = found?.kind === "failed" && found.code.endsWith("_FOREIGNKEY");
    if (answer.kind === "done" && (isAtCommit || !isRolledBack(found)))
      return this.#commit() ?? answer;
    this.#rollBack();
    return answer;
  }

  /**
   * Reconnecting would end the transaction, so after a rollback to a savepoint the connection
   * reloads the schema.
   */
  #rollBack(savepoint?: string): void {
    this.#hasRolledBack = true;
    if (savepoint === undefined) this.#database.exec("ROLLBACK");
    else this.#database.exec(`ROLLBACK TO ${savepoint}; RELEASE ${savepoint}; ${RELOAD}`);
  }

  /** Commits, and returns the deferred foreign key error if there is one. */
  #commit(): Answer | null {
    try {
      this.#database.exec("COMMIT");
      return null;
    } catch (error) {
      this.#rollBack();
      return { ...failureOf(error), lost: false };
    }
  }

  #transaction(parts: readonly Part[], commits: boolean, found: readonly Answer[]): Answer[] {
    const answers: Answer[] = [DONE];
    this.#database.exec("BEGIN");
    for (const part of parts) {
      const answer = this.#part(part, found[answers.length]);
      answers.push(answer);
      if (!this.#database.inTransaction) return answers;
      if (isRolledBack(found[answers.length - 1])) {
        // Balsa rolled the transaction back, so the reference must do the same.
        this.#rollBack();
        return answers;
      }
    }
    if (!commits) {
      this.#rollBack();
      // The client does not see this result.
      return answers;
    }
    return [...answers, this.#commit() ?? DONE];
  }

  #part(part: Part, found: Answer | undefined): Answer {
    switch (part.kind) {
      case "savepoint":
        this.#database.exec("SAVEPOINT nested");
        return DONE;
      case "release":
        this.#database.exec("RELEASE nested");
        return DONE;
      case "rollbackTo":
        this.#rollBack("nested");
        return DONE;
      case "run":
        return found !== undefined && isRefusal(found) ? found : this.#step(part.statements, found);
    }
  }

  /** A step with several statements runs as a nested transaction. */
  #step(statements: readonly StatementWithArgs[], found: Answer | undefined): Answer {
    if (statements.length === 1) return this.#inOrder(statements, found);
    this.#database.exec("SAVEPOINT step");
    const answer = this.#inOrder(statements, found);
    if (!this.#database.inTransaction) return answer;
    if (answer.kind === "done") this.#database.exec("RELEASE step");
    else this.#rollBack("step");
    return answer;
  }

  /** Stops at the first failure. */
  #inOrder(statements: readonly StatementWithArgs[], found: Answer | undefined): Answer {
    const answers: StatementAnswer[] = [];
    for (const statement of statements) {
      const answer = this.#one(statement, found);
      if (answer.kind === "failed") return { ...answer, lost: !this.#database.inTransaction };
      answers.push(answer);
    }
    this.#reloadAfter(statements);
    return { kind: "done", statements: answers };
  }

  #each(statements: readonly StatementWithArgs[], refused: readonly StatementAnswer[]): Answer {
    const answers: StatementAnswer[] = [];
    for (const [at, statement] of statements.entries()) {
      const known = refused[at];
      const answer = known !== undefined && isRefusal(known) ? known : this.#one(statement, known);
      if (!this.#database.inTransaction && answer.kind === "failed")
        return { ...answer, lost: true };
      if (answer.kind === "done") this.#reloadAfter([statement]);
      answers.push(answer);
    }
    return { kind: "done", statements: answers };
  }

  #one(statement: StatementWithArgs, found: Answer | StatementAnswer | undefined): StatementAnswer {
    const wasInTransaction = this.#database.inTransaction;
    // After such an error, SQLite may keep half of a statement in an open transaction. Balsa keeps
    // nothing.
    const isUndone = isExpressionError(found);
    if (isUndone) this.#database.exec("SAVEPOINT one");
    const answer = this.#execute(statement);
    if (isUndone && this.#database.inTransaction) {
      this.#database.exec(
        answer.kind === "failed" ? "ROLLBACK TO one; RELEASE one" : "RELEASE one",
      );
    }
    if (answer.kind === "done") {
      // With contentless_delete, the rowid is that of an internal page, unless the row was still in
      // the buffer.
      if (/^(DELETE FROM|UPDATE) f\b/.test(statement.sql) && this.#has("contentless_delete"))
        this.#leftover = answer.rowid;
      return answer.rowid === this.#leftover ? { ...answer, rowid: null } : answer;
    }
    const isSchemaChange = SCHEMA_CHANGE.test(statement.sql);
    if (isSchemaChange) this.#database.exec(RELOAD);
    this.#hasRolledBack ||= isSchemaChange || wasInTransaction !== this.#database.inTransaction;
    return answer;
  }

  #has(text: string): boolean {
    return (
      this.#database.prepare("SELECT 1 FROM sqlite_schema WHERE instr(sql, ?)").get(text) !==
      undefined
    );
  }

  /**
   * In-memory statistics outlive those in the file. Balsa reloads them, so that all nodes choose
   * the same plans.
   */
  #reloadAfter(statements: readonly StatementWithArgs[]): void {
    if (statements.some(({ sql }) => /^(ANALYZE|DROP|ALTER|CREATE (UNIQUE )?INDEX)\b/.test(sql)))
      this.#database.exec(RELOAD);
  }

  #execute({ sql, args }: StatementWithArgs): StatementAnswer {
    try {
      const statement = this.#database.prepare(sql);
      // The change count of such a statement includes the buffered rows that FTS5 now flushes.
      const mayFlush =
        SCHEMA_CHANGE.test(sql) && this.#database.inTransaction && this.#has("USING fts5(");
      if (!statement.reader) {
        const { changes, lastInsertRowid } = statement.run(...bound(args));
        return done([], mayFlush ? null : changes, lastInsertRowid);
      }
      const [, , before] = this.#connection.state.get()!;
      const rows = statement.raw(true).all(...bound(args)) as Value[][];
      const columns = statement.columns().map(({ name }) => name);
      // Compute the result in the same way as run() in better-sqlite3.
      const [changes, rowid, total] = this.#connection.state.get()!;
      const count = statement.readonly || total === before ? 0 : changes;
      // An ALTER TABLE that checks existing rows is a reader too.
      return done(toRows(columns, rows, false), mayFlush ? null : count, rowid);
    } catch (error) {
      return failureOf(error);
    }
  }
}

/**
 * Returns whether the error is a failed computation or a type mismatch, as opposed to a constraint
 * violation.
 */
function isExpressionError(found: Answer | StatementAnswer | undefined): boolean {
  return found?.kind === "failed" && !/^SQLITE_CONSTRAINT(?!_DATATYPE)/.test(found.code);
}

/** Returns whether Balsa has rolled back the whole transaction. */
function isRolledBack(found: Answer | undefined): boolean {
  return found?.kind === "failed" && found.lost;
}

function failureOf(error: unknown): { kind: "failed"; code: string; message: string } {
  return { kind: "failed", code: codeOf(error), message: (error as Error).message };
}

function codeOf(error: unknown): string {
  if (error instanceof Database.SqliteError) return error.code;
  throw error;
}

/** Binds values as the client does, so that a whole number becomes an INTEGER. */
function bound(args: Args | undefined): unknown[] {
  if (args === undefined) return [];
  if (Array.isArray(args)) return args.length === 0 ? [] : [args.map(boundValue)];
  const named = Object.entries(args).map(([name, value]) => [name, boundValue(value as BindValue)]);
  return [Object.fromEntries(named)];
}

function boundValue(value: BindValue): unknown {
  if (typeof value === "number" && Number.isSafeInteger(value)) return BigInt(value);
  if (typeof value === "boolean") return value ? 1n : 0n;
  return value;
}
