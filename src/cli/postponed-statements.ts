/**
 * Statements that depend on later rows in an SQL file. They are spooled to a temporary SQL file,
 * because they may make up most of the input. If the command stops early, the user can load the
 * temporary file.
 */

import { appendFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { FileStatement, StatementEffect } from "./sql-file.ts";

const HEADER = "PRAGMA defer_foreign_keys=ON;\n";

export class PostponedStatements {
  count = 0;
  #directory: string | null = null;
  #files = 0;
  /** The most restrictive kind of statement postponed so far. */
  #others: Exclude<StatementEffect, "schema"> = "rows";

  /** Path of the temporary file, which exists if `count` > 0. */
  get path(): string {
    return join(this.#directory ?? tmpdir(), `postponed-${this.#files}.sql`);
  }

  /** Returns whether a statement has to run after the postponed ones. */
  blocks({ effect }: FileStatement): boolean {
    if (this.count === 0 || this.#others === "other") return this.count > 0;
    if (effect === "rows") return this.#others === "trigger";
    return effect !== "schema";
  }

  add(statements: readonly FileStatement[]): void {
    if (statements.length === 0) return;
    this.#directory ??= mkdtempSync(join(tmpdir(), "balsa-load-"));
    const header = this.count === 0 ? HEADER : "";
    appendFileSync(this.path, header + statements.map(({ text }) => `${text};\n`).join(""));
    this.count += statements.length;
    for (const { effect } of statements) {
      if (effect === "other" || (effect === "trigger" && this.#others === "rows"))
        this.#others = effect;
    }
  }

  /**
   * Starts a new file and returns the path of the previous one, which stays on disk until `remove`
   * is called.
   */
  take(): string {
    const { path } = this;
    this.#files += 1;
    this.count = 0;
    this.#others = "rows";
    return path;
  }

  /** Deletes the temporary files. Call it once all statements have been executed. */
  remove(): void {
    if (this.#directory !== null) rmSync(this.#directory, { recursive: true, force: true });
  }
}
