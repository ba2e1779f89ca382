/**
 * Handles the savepoint statements that query builders send inside `db.transaction`. Each savepoint
 * is a nested transaction.
 */

import { SqlError, withSql } from "../../model/errors.ts";
import { HEAD_TOKENS, tokensOf } from "../../model/tokenizer.ts";
import type { InnerStepKind } from "../../wire/generated/messages.ts";

type Nested = Exclude<InnerStepKind, "run">;

const STATEMENT =
  /^\s*(savepoint|release(?:\s+savepoint)?|rollback(?:\s+transaction)?\s+to(?:\s+savepoint)?)\s*(?:\s([\w$\u0080-\uffff]+)|(["'`[])([^"'`\]]+)["'`\]])[\s;]*$/i;

/** A cheap prefilter, because most statements have nothing to do with savepoints. */
const CANDIDATE = /^\s*(?:savepoint|release|rollback|--|\/\*)/i;

/** Matches `STATEMENT` against the text without its comments. */
function match(sql: string): RegExpExecArray | null {
  if (!CANDIDATE.test(sql)) return null;
  const words: string[] = [];
  for (const { start, end } of tokensOf(sql))
    if (words.push(sql.slice(start, end)) > HEAD_TOKENS) return null;
  return STATEMENT.exec(words.join(" "));
}

/** Whether the text is `SAVEPOINT name`. */
export function opensSavepoint(sql: string): boolean {
  return match(sql)?.[1]?.toLowerCase() === "savepoint";
}

export class Savepoints {
  readonly #step: (kind: Nested) => Promise<unknown>;
  /** Names of the open savepoints, outermost first. */
  readonly #names: string[] = [];

  constructor(step: (kind: Nested) => Promise<unknown>) {
    this.#step = step;
  }

  get isEmpty(): boolean {
    return this.#names.length === 0;
  }

  /**
   * Executes SAVEPOINT, RELEASE or ROLLBACK TO. For any other statement, does nothing and returns
   * null.
   */
  run(sql: string): Promise<void> | null {
    const found = match(sql);
    if (found === null) return null;
    const [, verb = "", word, , quoted] = found;
    const name = (word ?? quoted ?? "").toLowerCase();
    return /^savepoint/i.test(verb)
      ? this.#open(name)
      : this.#close(sql, name, /^release/i.test(verb));
  }

  /** Ends all savepoints that are still open, as COMMIT does. */
  async end(kind: "release" | "rollbackTo"): Promise<void> {
    await this.#end(0, kind);
  }

  async #open(name: string): Promise<void> {
    this.#names.push(name);
    try {
      await this.#step("savepoint");
    } catch (error) {
      this.#names.splice(this.#names.lastIndexOf(name), 1);
      throw error;
    }
  }

  async #close(sql: string, name: string, isRelease: boolean): Promise<void> {
    const at = this.#names.lastIndexOf(name);
    if (at < 0) throw withSql(new SqlError("SQLITE_ERROR", `no such savepoint: ${name}`), sql);
    const ended = this.#end(at, isRelease ? "release" : "rollbackTo");
    // In SQL, a savepoint stays open after a rollback to it.
    await Promise.all(isRelease ? [ended] : [ended, this.#open(name)]);
  }

  /**
   * Ends the savepoints starting at `from`. The steps are sent together and take effect in order.
   */
  async #end(from: number, kind: Nested): Promise<void> {
    const ended = this.#names.splice(from);
    await Promise.all(ended.map(() => this.#step(kind)));
  }
}
