/** Executes the SQL statements and dot commands of `balsa shell` in order. */

import { closeSync, openSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { BalsaError, type Database, SqlError } from "../../client/index.ts";
import { SqlConnection } from "../../client/sql-connection.ts";
import { routeOf } from "../../client/sql-text.ts";
import { opensSavepoint } from "../../client/transaction/savepoints.ts";
import { controlOf } from "../../model/control-statement.ts";
import type { Consistency } from "../../model/statement.ts";
import { placedStatements, type SplitStatement, tokenize } from "../../model/tokenizer.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { utf8Lines } from "../../std/utf8.ts";
import { colored } from "../colors.ts";
import { DumpInternals } from "../dump-internals.ts";
import { redirected } from "../output.ts";
import { isQueryPlan, queryPlanText } from "../query-plan.ts";
import { CliError, EXIT, errorText, exitCodeOf, Interrupted, type Output } from "../result.ts";
import { type Mode, RowPrinter } from "../row-printer.ts";
import { untilInterrupt } from "../shutdown.ts";
import { commandOf, type Script, type ShellState } from "./dot-commands.ts";
import { InsertQueue, LineError, type QueuedInsert } from "./insert-queue.ts";

const WAITING =
  "other writes wait until COMMIT or ROLLBACK; the transaction is rolled back after 30 s of inactivity\n";
const NO_END =
  "the statement is not terminated; check for an unclosed quote or comment, or a trigger without END";
/** Maximum idle time between the statements of a transaction. Nodes enforce their own limit too. */
const IDLE_MS = 300_000;
/** How long queued inserts wait for more input before they are sent. */
const COLLECT_MS = 200;
/**
 * Detects schemas in which inserts cannot be batched. A deferred foreign key is checked at the end
 * of the request rather than after each statement, and a trigger could read values left behind by a
 * failed request.
 */
const NEEDS_SINGLE_INSERTS = `SELECT 1 FROM sqlite_schema WHERE (?1 AND sql LIKE '%initially%deferred%')
  OR sql LIKE '%last_insert_rowid%' OR sql LIKE '%changes(%' OR sql LIKE '%changes (%'`;

/** The parsing state of an input source, either the terminal or a script. */
interface Source {
  /** The lines of an incomplete statement. */
  pending: string;
  /** The number of the last line read, and of the line on which the current statement starts. */
  line: number;
  first: number;
  /** Null for terminal input, which is never batched. */
  readonly queue: InsertQueue | null;
}

export class Shell implements ShellState {
  readonly output: Output;
  readonly isInteractive: boolean;
  mode: Mode;
  hasHeaders: boolean | undefined = undefined;
  hasTimer = false;
  isOver = false;
  consistency: Consistency = "linearizable";
  /** Runs explicit transactions and tracks per-connection state. */
  readonly #connection: SqlConnection;
  readonly #internals: DumpInternals;
  readonly #typed: Source = { pending: "", line: 0, first: 0, queue: null };
  #isRunning = false;
  #lostCommitsSeen = 0;
  /** Aborted by the first and second Ctrl-C, respectively. */
  #stop = new AbortController();
  #abandon = new AbortController();
  /** Statements executed so far. */
  #executed = 0;
  /** The file that results are redirected to, if any. */
  #file: { readonly fd: number; readonly isOnce: boolean } | null = null;

  constructor(db: Database, output: Output, isInteractive: boolean) {
    // An aborted signal would also cancel all later transactions, so only use it for a script,
    // which exits afterwards.
    const signal = isInteractive ? {} : { signal: this.#abandon.signal };
    this.#connection = new SqlConnection(db.with({ integers: "bigint" }), {
      idleMs: IDLE_MS,
      totalMs: IDLE_MS,
      ...signal,
    });
    this.#internals = new DumpInternals(output);
    this.output = redirected(output, () => this.#file?.fd ?? null);
    this.isInteractive = isInteractive;
    this.mode = isInteractive ? "column" : "list";
    this.#isRunning = !isInteractive;
  }

  get isInTransaction(): boolean {
    return this.#connection.isInTransaction;
  }

  get signal(): AbortSignal {
    return this.#stop.signal;
  }

  get db(): Database {
    return this.#connection.db.with({ consistency: this.consistency, signal: this.signal });
  }

  get writeDb(): Database {
    this.#refuseAfterLostCommit();
    return this.#connection.db.with({ signal: this.#abandon.signal });
  }

  /** Whether a partially typed statement is waiting for more input. */
  get isPending(): boolean {
    return this.#typed.pending !== "";
  }

  get prompt(): string {
    if (this.isPending) return colored("green", "   ...> ");
    return this.isInTransaction ? colored("yellow", "balsa*> ") : colored("green", "balsa> ");
  }

  /** Cancels the running statement, which then fails. Returns false if nothing is running. */
  cancel(): boolean {
    if (this.#isRunning) (this.signal.aborted ? this.#abandon : this.#stop).abort();
    return this.#isRunning;
  }

  /** Discards an incomplete statement. Returns false if there is none. */
  discard(): boolean {
    const hadText = this.isPending;
    this.#typed.pending = "";
    return hadText;
  }

  /**
   * Redirects results to a new file, or back to `output` if `path` is null. `isOnce` limits this to
   * the next result.
   */
  redirect(path: string | null, isOnce = false): void {
    if (this.#file !== null) closeSync(this.#file.fd);
    this.#file = null;
    if (path !== null) this.#file = { fd: openSync(path, "w", PRIVATE_FILE), isOnce };
  }

  /**
   * Processes a typed line, executing any statements that it completes.
   * @throws SqlError, BalsaError or CliError
   */
  async type(text: string): Promise<void> {
    this.#stop = new AbortController();
    this.#abandon = new AbortController();
    this.#isRunning = true;
    try {
      await this.#line(this.#typed, text);
    } finally {
      this.#isRunning = false;
      this.output.progress(null);
    }
  }

  /**
   * Whether a lost COMMIT has had no ROLLBACK yet. Until then, any input may have been pasted
   * before the error.
   */
  get awaitsRollback(): boolean {
    return this.#connection.lostCommits !== this.#lostCommitsSeen;
  }

  #refuseAfterLostCommit(): void {
    if (this.awaitsRollback)
      throw new CliError(EXIT.failed, "not executed, because the last COMMIT failed");
  }

  /**
   * Executes a script until it ends or reaches `.quit`.
   * @throws CliError with the line number of the failed statement
   */
  async script(script: Script): Promise<void> {
    const before = this.#executed;
    let bytes = 0;
    const queue = new InsertQueue({
      mayCombine: () => this.#mayCombine(),
      insert: async (inserts) => {
        await this.#insert(inserts);
        this.output.progress({ step: `reading ${script.name}`, done: bytes, total: script.bytes });
      },
    });
    const source: Source = { pending: "", line: 0, first: 1, queue };
    const onPiece = ({ length }: Buffer) => {
      bytes += length;
    };
    try {
      try {
        const pieces = piecesOf(script.pieces, queue, this.signal, onPiece);
        for await (const text of utf8Lines(pieces, script.name)) {
          await this.#line(source, text);
          if (this.isOver) return;
        }
        // The last statement needs no semicolon.
        if (source.pending !== "") await this.#line(source, ";");
        if (source.pending !== "") throw new CliError(EXIT.failed, NO_END);
      } finally {
        // Flush the queued inserts even if reading the input failed.
        await queue.flush();
      }
    } catch (error) {
      const found = error instanceof LineError ? error : new LineError(error, source.first);
      throw scriptError(found, script.place, this.#executed - before);
    }
  }

  /** Rolls back an open transaction. */
  async close(): Promise<void> {
    this.redirect(null);
    if (this.isInTransaction) await this.#connection.query("ROLLBACK");
  }

  async #line(source: Source, text: string): Promise<void> {
    const { pending, queue } = source;
    source.line += 1;
    // A line that begins with # is a comment.
    if (pending === "" && (text.startsWith(".") || text.startsWith("#"))) {
      if (text.startsWith(".")) {
        await queue?.flush();
        await this.#run(() => this.#command(text.trimEnd()));
      }
      source.first = source.line + 1;
      return;
    }
    const whole = `${pending}${text}\n`;
    // Only a semicolon or the end of a comment can complete the input. Rescanning it after every
    // line would be quadratic.
    if (pending !== "" && !/;|\*\//.test(text)) {
      source.pending = whole;
      return;
    }
    source.pending = "";
    let end = 0;
    for (const statement of placedStatements(whole)) {
      if (statement.end === null) break;
      end = statement.end;
      const mayWait = !this.hasTimer && this.#file?.isOnce !== true;
      if (queue !== null && this.#internals.skips(statement.text)) this.#executed += 1;
      else if (mayWait && queue?.add(statement, source.first) === true) {
        if (queue.isFull) await queue.flush();
      } else {
        await queue?.flush();
        await this.#run(() => this.#execute(statement, queue === null));
        this.#executed += 1;
      }
      source.first = source.line;
    }
    const rest = whole.slice(end);
    // Inside an unterminated comment, an appended word does not produce a token.
    const isComplete =
      rest === "\n" || (tokenize(rest).length === 0 && tokenize(`${rest}x`).length > 0);
    if (isComplete) source.first = source.line + 1;
    else source.pending = rest;
  }

  async #run(task: () => Promise<void>): Promise<void> {
    if (this.signal.aborted) throw new Interrupted();
    const began = performance.now();
    const isLastForFile = this.#file?.isOnce === true;
    try {
      await task();
    } finally {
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

  async #mayCombine(): Promise<boolean> {
    // A non-interactive script's transaction is rolled back after any error, so batching cannot
    // change the result.
    if (this.isInTransaction && !this.isInteractive) return true;
    const hasKeys = !this.isInTransaction && this.#connection.state.keys !== "off";
    if (!this.isInTransaction)
      return !(await this.writeDb.prepare(NEEDS_SINGLE_INSERTS).get(hasKeys));
    return (await this.#connection.query(NEEDS_SINGLE_INSERTS, [hasKeys])).rows.length === 0;
  }

  async #insert(inserts: readonly QueuedInsert[]): Promise<void> {
    if (this.signal.aborted) throw new Interrupted();
    // Send a lone statement verbatim so that its error matches SQLite's, unless its values are so
    // long that they need parameters.
    const inputs = inserts.map(({ statement: { text }, input }) => {
      return inserts.length === 1 && text.length < 100_000 ? { sql: text } : input;
    });
    if (this.isInTransaction) await this.#connection.step(inputs);
    else await this.writeDb.batch(inputs);
    this.#executed += inserts.length;
  }

  /**
   * Executes one statement. `isTyped` is true if it came from the terminal rather than a script.
   */
  async #execute(statement: SplitStatement, isTyped: boolean): Promise<void> {
    const sql = statement.text;
    const printer = new RowPrinter(this.mode, this.output, this.hasHeaders, "bold");
    const control = controlOf(sql);
    if (control.kind === "rollback") this.#lostCommitsSeen = this.#connection.lostCommits;
    this.#refuseAfterLostCommit();
    const isControl = control.kind !== "none" || opensSavepoint(sql);
    const route = routeOf(sql);
    if (route === "read" && !isControl && !this.isInTransaction && !isQueryPlan(sql)) {
      const rows = this.db.prepare(sql).raw().iterate();
      for await (const row of rows) printer.add(rows.columns, row);
      return printer.end(rows.columns);
    }
    const db = isTyped || route === "read" ? this.db : this.writeDb;
    const { columns, rows, changes } = await (this.isInTransaction || isControl
      ? this.#connection.queryRaw(sql)
      : db.prepare(sql).raw().query());
    if (isQueryPlan(sql)) return this.output.out(queryPlanText(rows));
    printer.all(columns, rows);
    if (!isTyped) return;
    if (isControl && this.isInTransaction) this.output.err(WAITING);
    if (columns.length === 0 && !isControl) {
      this.output.err(`${changes} ${changes === 1 ? "row" : "rows"} changed\n`);
    }
  }
}

/**
 * Yields a script's chunks, flushing queued inserts while it waits, because the input may be a slow
 * pipe.
 */
async function* piecesOf(
  source: AsyncIterable<Buffer>,
  queue: InsertQueue,
  signal: AbortSignal,
  onPiece: (piece: Buffer) => void,
): AsyncGenerator<Buffer, void> {
  const pieces = source[Symbol.asyncIterator]();
  for (let due = sleep(COLLECT_MS, "due"); ; ) {
    const next = untilInterrupt(signal, pieces.next());
    if ((await Promise.race([next, due])) === "due") {
      await queue.flush();
      due = sleep(COLLECT_MS, "due");
    }
    const { done, value } = await next;
    if (done === true) return;
    onPiece(value);
    yield value;
  }
}

/**
 * Builds the error for a failed script.
 *
 * @param place the prefix for the line number
 * @param executed the number of statements that ran before the failure
 */
function scriptError({ cause, first, last }: LineError, place: string, executed: number): CliError {
  const status = exitCodeOf(cause) === EXIT.noCluster ? EXIT.noCluster : EXIT.failed;
  const at = `${place}${first}: `;
  if (isInterruption(cause)) {
    const kept = `the ${executed} statements before this one were executed`;
    return new CliError(status, `${at}interrupted; ${kept}`, new Interrupted());
  }
  // Drop the statement's index within the request, which would mislead the user.
  const isFromCluster = cause instanceof BalsaError || cause instanceof SqlError;
  const text = errorText(cause).replace(isFromCluster ? /statement \d+: / : /^/, "");
  const isUnknown = cause instanceof BalsaError && cause.outcome === "unknown" && last > first;
  const together = isUnknown ? `, together with the statements up to line ${last}` : "";
  const isTooLarge =
    cause instanceof BalsaError && ["LIMIT_EXCEEDED", "TRANSACTION_TIMEOUT"].includes(cause.code);
  const advice = isTooLarge ? ". Use balsa load, which runs SQL files of any size" : "";
  return new CliError(status, linesOf(`${at}${text}${together}${advice}`), cause);
}

/** Returns whether Ctrl-C stopped a statement before it took effect. */
export function isInterruption(error: unknown): boolean {
  if (!(error instanceof BalsaError)) return error instanceof Interrupted;
  const { code, outcome, facts } = error;
  return code === "CANCELLED" && outcome === "not-applied" && !("activity" in facts);
}
