/**
 * Statements that wait for later rows of an SQL file, in a temporary SQL file: there can be as many as in the original. Users can
 * load that file too if the command ends early.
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
  /** The most restrictive kind of statement that waits. */
  #others: Exclude<StatementEffect, "schema"> = "rows";

  /** The temporary file; exists if `count` > 0. */
  get path(): string {
    return join(this.#directory ?? tmpdir(), `postponed-${this.#files}.sql`);
  }

  /** True if a statement must not run before the postponed ones. */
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

  /** Starts a new file. @returns the old one, which `remove` deletes */
  take(): string {
    const { path } = this;
    this.#files += 1;
    this.count = 0;
    this.#others = "rows";
    return path;
  }

  /** Deletes all files, when all statements have been executed. */
  remove(): void {
    if (this.#directory !== null) rmSync(this.#directory, { recursive: true, force: true });
  }
}
