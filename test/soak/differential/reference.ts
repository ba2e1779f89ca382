/**
 * The expected behaviour of Balsa in plain better-sqlite3: a request is a transaction, and a failed statement changes nothing.
 * Each statement has a savepoint, because SQLite alone may keep some rows of a failed one.
 */

import Database from "better-sqlite3";
import type { Statement } from "../../../src/sql/statement.ts";
import { scriptStatements } from "../../../src/sql/tokenizer.ts";
import type { Args, BindValue, Value } from "../../../src/sql/value.ts";
import { toRows } from "../../../src/wire/result-codec.ts";
import type { Part, Step } from "../determinism/plan.ts";
import { type Answer, done, isRefusal, type StatementAnswer, showRow } from "./answer.ts";

const SCHEMA_CHANGE = /^(CREATE|DROP|ALTER|ANALYZE|REINDEX)\b/i;
const COMMAND = /INTO (f|f4|fx)\(\1\b/;
const VIRTUAL = /\b(?:INTO|FROM|UPDATE) (?:f|f4|fx|r|doc)\b/;
/** Makes SQLite read the schema and statistics again, as after a change that was rolled back. */
const RELOAD = "SAVEPOINT reload; CREATE TEMP TABLE reload(a); ROLLBACK TO reload; RELEASE reload";
const DONE: Answer = { kind: "done", statements: [] };

export class Reference {
  readonly database = new Database(":memory:");
  readonly #savepoint: Database.Statement;
  readonly #release: Database.Statement;
  readonly #setRowid: Database.Statement;
  readonly #resetChanges: Database.Statement;
  readonly #state: Database.Statement<unknown[], [changes: bigint, rowid: bigint, total: bigint]>;

  /** False after a change of the schema or full text, which may change last_insert_rowid(). */
  #hasRowid = true;

  constructor() {
    this.database.defaultSafeIntegers(true);
    this.database.exec("CREATE TEMP TABLE scratch(value)");
    this.#savepoint = this.database.prepare("SAVEPOINT one");
    this.#release = this.database.prepare("RELEASE one");
    this.#setRowid = this.database.prepare(
      "INSERT OR REPLACE INTO temp.scratch(rowid, value) VALUES (?, NULL)",
    );
    this.#resetChanges = this.database.prepare("DELETE FROM temp.scratch WHERE 0");
    this.#state = this.database
      .prepare<unknown[], [bigint, bigint, bigint]>(
        "SELECT changes(), last_insert_rowid(), total_changes()",
      )
      .raw(true);
  }

  /** `found`: Balsa's result. Requests that it refused are not executed here. */
  play(step: Step, found: readonly Answer[]): readonly Answer[] {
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

  /** Unordered rows, or the code of the error. */
  read({ sql, args }: Statement): string {
    try {
      const statement = this.database.prepare(sql);
      const rows = statement.all(...bound(args)) as { [column: string]: Value }[];
      return rows.map(showRow).sort().join("\n");
    } catch (error) {
      return codeOf(error);
    }
  }

  close(): void {
    this.database.close();
  }

  #request(
    statements: readonly Statement[],
    continuesOnError: boolean,
    found: Answer | undefined,
  ): Answer {
    if (found !== undefined && isRefusal(found)) return found;
    const mayBeLost = continuesOnError && found?.kind === "failed" && found.lost;
    const violations = mayBeLost ? this.#violations() : 0;
    this.#begin();
    const refused = found?.kind === "done" ? found.statements : [];
    const answer = continuesOnError ? this.#each(statements, refused) : this.#all(statements);
    if (!this.database.inTransaction) return answer;
    // Balsa may refuse the whole batch; then nothing is left of it.
    const isLost = mayBeLost && this.#violations() === violations;
    if (answer.kind === "failed" || isLost) {
      this.database.exec("ROLLBACK");
      return answer;
    }
    return this.#commit() ?? answer;
  }

  /** Of foreign keys. */
  #violations(): number {
    return (this.database.pragma("foreign_key_check") as unknown[]).length;
  }

  /** The error of a deferred foreign key, or null. */
  #commit(): Answer | null {
    try {
      this.database.exec("COMMIT");
      return null;
    } catch (error) {
      this.database.exec("ROLLBACK");
      return { ...failureOf(error), lost: false };
    }
  }

  #transaction(parts: readonly Part[], commits: boolean, found: readonly Answer[]): Answer[] {
    const answers: Answer[] = [DONE];
    this.#begin();
    for (const part of parts) {
      const answer = this.#part(part, found[answers.length]);
      answers.push(answer);
      if (answer.kind === "failed" && answer.lost) return answers;
      const other = found[answers.length - 1];
      if (other?.kind === "failed" && other.lost) {
        // Balsa rolled it back; then nothing is left of it.
        this.database.exec("ROLLBACK");
        return answers;
      }
    }
    if (!commits) {
      this.database.exec("ROLLBACK");
      // The client does not see this result.
      return answers;
    }
    return [...answers, this.#commit() ?? DONE];
  }

  #part(part: Part, found: Answer | undefined): Answer {
    switch (part.kind) {
      case "savepoint":
        this.database.exec("SAVEPOINT nested");
        return DONE;
      case "release":
        this.database.exec("RELEASE nested");
        return DONE;
      case "rollbackTo":
        this.database.exec("ROLLBACK TO nested; RELEASE nested");
        return DONE;
      case "run": {
        if (found?.kind === "failed" && isRefusal(found)) {
          this.#restore(this.#rowid());
          return { ...found, lost: false };
        }
        return this.#all(part.statements);
      }
    }
  }

  /** Stops at the first failure, and changes nothing then. */
  #all(statements: readonly Statement[]): Answer {
    const isChange = statements.some(({ sql }) => changesSchema(sql));
    const rowid = this.#rowid();
    if (statements.some(({ sql }) => /^(ANALYZE|REINDEX)/.test(sql))) this.#restore(rowid);
    const answer = this.#inOrder(statements, rowid);
    if (isChange && this.database.inTransaction) this.database.exec(RELOAD);
    return answer;
  }

  #inOrder(statements: readonly Statement[], rowid: bigint): Answer {
    const answers: StatementAnswer[] = [];
    this.database.exec("SAVEPOINT step");
    for (const statement of statements) {
      const answer = this.#one(statement);
      answers.push(answer);
      if (answer.kind === "done") continue;
      const lost = !this.database.inTransaction;
      if (!lost) {
        this.database.exec("ROLLBACK TO step; RELEASE step");
        this.#restore(rowid);
      }
      return { ...answer, lost };
    }
    this.database.exec("RELEASE step");
    return { kind: "done", statements: answers };
  }

  #each(statements: readonly Statement[], refused: readonly StatementAnswer[]): Answer {
    const answers: StatementAnswer[] = [];
    for (const [at, statement] of statements.entries()) {
      const known = refused[at];
      const answer = known !== undefined && isRefusal(known) ? known : this.#one(statement);
      if (!this.database.inTransaction && answer.kind === "failed")
        return { ...answer, lost: true };
      answers.push(answer);
    }
    return { kind: "done", statements: answers };
  }

  #one({ sql, args }: Statement): StatementAnswer {
    this.#savepoint.run();
    const [, before, total] = this.#state.get()!;
    try {
      const statement = this.database.prepare(sql);
      let rows: { [column: string]: Value }[] = [];
      if (statement.reader) {
        const found = statement.raw(true).all(...bound(args)) as Value[][];
        rows = toRows(
          statement.columns().map(({ name }) => name),
          found,
          false,
        );
      } else statement.run(...bound(args));
      const [changes, rowid, now] = this.#state.get()!;
      this.#release.run();
      if (SCHEMA_CHANGE.test(sql) || VIRTUAL.test(sql)) this.#hasRowid = false;
      const own = statement.readonly || now === total ? 0 : changes;
      const answer = done(rows, own, this.#hasRowid ? rowid : null);
      return changesSchema(sql) ? { ...answer, rows: null, changes: null } : answer;
    } catch (error) {
      if (this.database.inTransaction) {
        this.database.exec("ROLLBACK TO one; RELEASE one");
        this.#restore(before);
      }
      return failureOf(error);
    }
  }

  #rowid(): bigint {
    return this.#state.get()?.[1] ?? 0n;
  }

  #begin(): void {
    this.database.exec("BEGIN");
    this.#restore(0n);
    this.#hasRowid = true;
  }

  /** Returns last_insert_rowid(), and 0 changes. */
  #restore(rowid: bigint): void {
    this.#setRowid.run(rowid);
    this.#resetChanges.run();
  }
}

/** Its number of changes depends on the buffer of the full-text index. */
function changesSchema(sql: string): boolean {
  return SCHEMA_CHANGE.test(sql) || COMMAND.test(sql);
}

function failureOf(error: unknown): { kind: "failed"; code: string; message: string } {
  return { kind: "failed", code: codeOf(error), message: (error as Error).message };
}

function codeOf(error: unknown): string {
  if (error instanceof Database.SqliteError) return error.code;
  throw error;
}

/** Binds values like the client: a whole number is an INTEGER. */
function bound(args: Args | undefined): unknown[] {
  if (args === undefined) return [];
  if (Array.isArray(args)) return args.length === 0 ? [] : [args.map(boundValue)];
  const named = Object.entries(args).map(([name, value]) => [name, boundValue(value as BindValue)]);
  return [Object.fromEntries(named)];
}

function boundValue(value: BindValue): unknown {
  if (typeof value === "number" && Number.isSafeInteger(value)) return BigInt(value);
  if (typeof value === "boolean") return value ? 1n : 0n;
  return value instanceof Date ? value.toISOString() : value;
}
