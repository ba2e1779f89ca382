/** Executes the input of `balsa shell`: SQL statements and dot commands, one after the other. */

import { appendFileSync, closeSync, openSync } from "node:fs";
import { BalsaError, type Database } from "../../client/index.ts";
import { SqlConnection } from "../../client/sql-connection.ts";
import { routeOf } from "../../client/sql-text.ts";
import { opensSavepoint } from "../../client/transaction/savepoints.ts";
import { controlOf } from "../../sql/control-statement.ts";
import type { Consistency } from "../../sql/statement.ts";
import { placedStatements, tokenize } from "../../sql/tokenizer.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { CliError, EXIT, errorText, exitCodeOf, type Output } from "../result.ts";
import { type Mode, RowPrinter } from "../row-printer.ts";
import { commandOf, type ShellState } from "./dot-commands.ts";

const WAITING =
  "other writes wait until COMMIT or ROLLBACK; after 30 s without a statement it is rolled back\n";
/** Longest time between two statements of a transaction. The nodes have a limit too. */
const IDLE_MS = 300_000;

export class Shell implements ShellState {
  readonly output: Output;
  readonly isInteractive: boolean;
  mode: Mode;
  hasTitles: boolean | undefined = undefined;
  hasTimer = false;
  isOver = false;
  #db: Database;
  consistency: Consistency = "linearizable";
  /** Lines of a statement that is not complete. */
  #pending = "";
  /** For BEGIN and everything up to its COMMIT, and for the state that statements leave. */
  readonly #connection: SqlConnection;
  #running: AbortController | null = null;
  /** Receives the results instead of `output`. */
  #file: { readonly fd: number; readonly isOnce: boolean } | null = null;

  constructor(db: Database, output: Output, isInteractive: boolean) {
    this.#connection = new SqlConnection(db, { idleMs: IDLE_MS, totalMs: IDLE_MS });
    this.#db = this.#connection.db;
    this.output = {
      out: (text) => (this.#file === null ? output.out(text) : appendFileSync(this.#file.fd, text)),
      err: output.err,
    };
    this.isInteractive = isInteractive;
    this.mode = isInteractive ? "column" : "list";
  }

  get isInTransaction(): boolean {
    return this.#connection.isInTransaction;
  }

  /** For the next call: with the chosen consistency, and cancelled by Ctrl-C. */
  get db(): Database {
    const signal = this.#running?.signal;
    return this.#db.with({ consistency: this.consistency, ...(signal && { signal }) });
  }

  get prompt(): string {
    if (this.#pending !== "") return "   ...> ";
    return this.#connection.isInTransaction ? "balsa*> " : "balsa> ";
  }

  /** Cancels the running call, which then fails. @returns false if there is none */
  cancel(): boolean {
    this.#running?.abort();
    return this.#running !== null;
  }

  /** Discards an incomplete statement. @returns false if there is none */
  discard(): boolean {
    const hadText = this.#pending !== "";
    this.#pending = "";
    return hadText;
  }

  /** Sends results to a new file; null: to `output` again. @param isOnce only those of the next statement or command */
  redirect(path: string | null, isOnce = false): void {
    if (this.#file !== null) closeSync(this.#file.fd);
    this.#file = null;
    if (path !== null) this.#file = { fd: openSync(path, "w", PRIVATE_FILE), isOnce };
  }

  /**
   * Executes a file or the standard input until its end or `.quit`.
   *
   * @param place before the number of a line in errors, such as `line ` or `script.sql:`
   * @throws CliError with the line where the failed statement begins
   */
  async lines(input: AsyncIterable<string>, place: string): Promise<void> {
    let number = 0;
    let first = 0;
    const run = async (text: string) => {
      try {
        await this.line(text);
      } catch (error) {
        const status = exitCodeOf(error) === EXIT.noCluster ? EXIT.noCluster : EXIT.failed;
        const advice = isTooLarge(error)
          ? ". Use balsa load, which runs SQL files of any size"
          : "";
        throw new CliError(status, `${place}${first}: ${errorText(error)}${advice}`, error);
      }
    };
    for await (const text of input) {
      number += 1;
      if (this.#pending === "") first = number;
      await run(text);
      if (this.isOver) return;
    }
    // The last statement needs no semicolon.
    if (this.#pending !== "") await run(";");
  }

  /** Executes what the line completes. @throws SqlError, BalsaError, CliError */
  async line(text: string): Promise<void> {
    if (this.#pending === "" && text.startsWith("."))
      return this.#run(() => this.#command(text.trimEnd()));
    const whole = `${this.#pending}${text}\n`;
    // Only these can end a statement or comment. Looking at all lines again for each would be slow.
    if (this.#pending !== "" && !/;|\*\//.test(text)) {
      this.#pending = whole;
      return;
    }
    this.#pending = "";
    let end = 0;
    for (const statement of placedStatements(whole)) {
      if (statement.end === null) break;
      end = statement.end;
      await this.#run(() => this.#execute(statement.text));
    }
    const rest = whole.slice(end);
    // In an open comment another word is no token.
    const isComplete = tokenize(rest).length === 0 && tokenize(`${rest}x`).length > 0;
    if (!isComplete) this.#pending = rest;
  }

  /** Rolls back an open transaction. */
  async close(): Promise<void> {
    this.redirect(null);
    if (this.#connection.isInTransaction) await this.#connection.query("ROLLBACK");
  }

  async #run(task: () => Promise<void>): Promise<void> {
    this.#running = new AbortController();
    const began = performance.now();
    const isLastForFile = this.#file?.isOnce === true;
    try {
      await task();
    } finally {
      this.#running = null;
      if (isLastForFile) this.redirect(null);
      const seconds = ((performance.now() - began) / 1_000).toFixed(3);
      if (this.hasTimer) this.output.err(`Run Time: real ${seconds}\n`);
    }
  }

  async #command(text: string): Promise<void> {
    const [name = "", ...args] = (text.match(/"[^"]*"|'[^']*'|\S+/g) ?? []).map((word) =>
      word.replace(/^(["'])(.*)\1$/, "$2"),
    );
    await commandOf(name).run(this, args);
  }

  async #execute(sql: string): Promise<void> {
    const printer = new RowPrinter(this.mode, this.output, this.hasTitles);
    const isControl = controlOf(sql).kind !== "none" || opensSavepoint(sql);
    const route = routeOf(sql);
    if (this.#connection.isInTransaction || isControl) {
      const { columns, rows, changes } = await this.#connection.queryRaw(sql);
      printer.all(columns, rows);
      if (columns.length === 0 && !isControl) this.#report(changes);
      if (isControl && this.isInTransaction && this.isInteractive) this.output.err(WAITING);
    } else if (route === "write") {
      this.#report((await this.db.prepare(sql).run()).changes);
    } else if (route === "returning") {
      const { columns, rows } = await this.db.prepare(sql).raw().query();
      printer.all(columns, rows);
    } else {
      const rows = this.db.prepare(sql).raw().iterate();
      for await (const row of rows) printer.add(rows.columns, row);
      printer.end(rows.columns);
    }
  }

  #report(changes: number): void {
    if (this.isInteractive)
      this.output.err(`${changes} ${changes === 1 ? "row" : "rows"} changed\n`);
  }
}

function isTooLarge(error: unknown): boolean {
  return (
    error instanceof BalsaError && ["LIMIT_EXCEEDED", "TRANSACTION_TIMEOUT"].includes(error.code)
  );
}
