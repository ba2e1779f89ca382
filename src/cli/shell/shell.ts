/** Executes the input of `balsa shell`: SQL statements and dot commands, one after the other. */

import { appendFileSync, closeSync, openSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { BalsaError, type Database, SqlError } from "../../client/index.ts";
import { SqlConnection } from "../../client/sql-connection.ts";
import { routeOf } from "../../client/sql-text.ts";
import { opensSavepoint } from "../../client/transaction/savepoints.ts";
import { controlOf } from "../../model/control-statement.ts";
import type { Consistency } from "../../model/statement.ts";
import { placedStatements, type SplitStatement, tokenize } from "../../model/tokenizer.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { utf8Lines } from "../../std/utf8.ts";
import { DumpInternals } from "../dump-internals.ts";
import { isQueryPlan, queryPlanText } from "../query-plan.ts";
import { CliError, EXIT, errorText, exitCodeOf, Interrupted, type Output } from "../result.ts";
import { type Mode, RowPrinter } from "../row-printer.ts";
import { untilInterrupt } from "../shutdown.ts";
import { colored } from "./colors.ts";
import { commandOf, type Script, type ShellState } from "./dot-commands.ts";
import { DumpTransaction } from "./dump-transaction.ts";
import { InsertQueue, LineError, type QueuedInsert } from "./insert-queue.ts";

const WAITING =
  "other writes wait until COMMIT or ROLLBACK; after 30 s without a statement it is rolled back\n";
const NO_END =
  "the statement has no end; check for an unclosed quote or comment, or a trigger without END";
/** Longest time between two statements of a transaction. The nodes have a limit too. */
const IDLE_MS = 300_000;
/** Longest time for which collected inserts wait for more input. */
const COLLECT_MS = 200;
/**
 * A deferred key is checked at the end of a request, not of each statement. A trigger could read the values that a failed
 * request has left.
 */
const NEEDS_SINGLE_INSERTS = `SELECT 1 FROM sqlite_schema WHERE (?1 AND sql LIKE '%initially%deferred%')
  OR sql LIKE '%last_insert_rowid%' OR sql LIKE '%changes(%' OR sql LIKE '%changes (%'`;

/** Text that is being read: from the terminal, or of a script. */
interface Source {
  /** Lines of a statement that is not complete. */
  pending: string;
  /** The number of the last line, and of the one in which the current statement begins. */
  line: number;
  first: number;
  /** Null on the terminal. */
  readonly queue: InsertQueue | null;
}

export class Shell implements ShellState {
  readonly output: Output;
  readonly isInteractive: boolean;
  mode: Mode;
  hasTitles: boolean | undefined = undefined;
  hasTimer = false;
  isOver = false;
  consistency: Consistency = "linearizable";
  /** For BEGIN and everything up to its COMMIT, and for the state that statements leave. */
  readonly #connection: SqlConnection;
  readonly #transaction: DumpTransaction;
  readonly #internals: DumpInternals;
  readonly #typed: Source = { pending: "", line: 0, first: 0, queue: null };
  #isRunning = false;
  /** Aborted by the first Ctrl-C, and by the second. */
  #stop = new AbortController();
  #abandon = new AbortController();
  /** Statements executed so far. */
  #executed = 0;
  /** Receives the results instead of `output`. */
  #file: { readonly fd: number; readonly isOnce: boolean } | null = null;

  constructor(db: Database, output: Output, isInteractive: boolean) {
    // An aborted signal would end all later transactions too, so it is only for a shell that ends then.
    const signal = isInteractive ? {} : { signal: this.#abandon.signal };
    this.#connection = new SqlConnection(db, { idleMs: IDLE_MS, totalMs: IDLE_MS, ...signal });
    this.#transaction = new DumpTransaction(this.#connection, db, output);
    this.#internals = new DumpInternals(output);
    this.output = {
      ...output,
      out: (text) => (this.#file === null ? output.out(text) : appendFileSync(this.#file.fd, text)),
    };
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

  get patientDb(): Database {
    return this.#connection.db.with({ signal: this.#abandon.signal });
  }

  /** A typed statement is not complete. */
  get isPending(): boolean {
    return this.#typed.pending !== "";
  }

  get prompt(): string {
    if (this.isPending) return colored("green", "   ...> ");
    return this.isInTransaction ? colored("yellow", "balsa*> ") : colored("green", "balsa> ");
  }

  /** Stops what is running, which then fails. @returns false if nothing is */
  cancel(): boolean {
    if (this.#isRunning) (this.signal.aborted ? this.#abandon : this.#stop).abort();
    return this.#isRunning;
  }

  /** Discards an incomplete statement. @returns false if there is none */
  discard(): boolean {
    const hadText = this.isPending;
    this.#typed.pending = "";
    return hadText;
  }

  /** Sends results to a new file; null: to `output` again. @param isOnce only those of the next statement or command */
  redirect(path: string | null, isOnce = false): void {
    if (this.#file !== null) closeSync(this.#file.fd);
    this.#file = null;
    if (path !== null) this.#file = { fd: openSync(path, "w", PRIVATE_FILE), isOnce };
  }

  /** Executes what a line from the terminal completes. @throws SqlError, BalsaError, CliError */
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

  /** Executes a file or the standard input until its end or `.quit`. @throws CliError with the line of the failed statement */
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
        // Also before an error of the input itself.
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
    await this.#transaction.close();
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
    // Only these can end a statement or comment. Looking at all lines again for each would be slow.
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
    // In an open comment another word is no token.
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
    // After an error, a script's transaction is rolled back, unless the shell is interactive.
    if (this.isInTransaction && !this.isInteractive) return true;
    const hasKeys = !this.isInTransaction && this.#connection.state.keys !== "off";
    if (!this.isInTransaction)
      return !(await this.patientDb.prepare(NEEDS_SINGLE_INSERTS).get(hasKeys));
    return (await this.#connection.query(NEEDS_SINGLE_INSERTS, [hasKeys])).rows.length === 0;
  }

  async #insert(inserts: readonly QueuedInsert[]): Promise<void> {
    if (this.signal.aborted) throw new Interrupted();
    // Alone, a statement is sent as it was written, so that its error is SQLite's. Only parameters can hold very long values.
    const inputs = inserts.map(({ statement: { text }, input }) => {
      return inserts.length === 1 && text.length < 100_000 ? { sql: text } : input;
    });
    if (this.isInTransaction) {
      const statements = inserts.map(({ statement }) => statement);
      await this.#transaction.run(statements, () => this.#connection.step(inputs));
    } else await this.patientDb.batch(inputs);
    this.#executed += inserts.length;
  }

  /** `isTyped`: not part of a script. */
  async #execute(statement: SplitStatement, isTyped: boolean): Promise<void> {
    const sql = statement.text;
    const title = (line: string) => (this.#file === null ? colored("bold", line) : line);
    const printer = new RowPrinter(this.mode, this.output, this.hasTitles, title);
    const control = controlOf(sql);
    const isControl = control.kind !== "none" || opensSavepoint(sql);
    const route = routeOf(sql);
    if (route === "read" && !isControl && !this.isInTransaction && !isQueryPlan(sql)) {
      const rows = this.db.prepare(sql).raw().iterate();
      for await (const row of rows) printer.add(rows.columns, row);
      return printer.end(rows.columns);
    }
    const send = () => this.#connection.queryRaw(sql);
    const db = isTyped || route === "read" ? this.db : this.patientDb;
    const { columns, rows, changes } = await (control.kind !== "none"
      ? this.#transaction.control(control, send)
      : this.isInTransaction || isControl
        ? this.#transaction.run([statement], send)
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

/** The pieces of a script. While it waits for one, it executes the collected inserts: the input may be a program's pipe. */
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

/** `place`: before the number of a line. `executed`: statements of the script before the failed one. */
function scriptError({ cause, first, last }: LineError, place: string, executed: number): CliError {
  const status = exitCodeOf(cause) === EXIT.noCluster ? EXIT.noCluster : EXIT.failed;
  const at = `${place}${first}: `;
  if (isInterruption(cause)) {
    const kept = `the ${executed} statements before this one were executed`;
    return new CliError(status, `${at}interrupted; ${kept}`, new Interrupted());
  }
  // The index of a statement in a request would confuse.
  const isOfCluster = cause instanceof BalsaError || cause instanceof SqlError;
  const text = errorText(cause).replace(isOfCluster ? /statement \d+: / : /^/, "");
  const isUnknown = cause instanceof BalsaError && cause.outcome === "unknown" && last > first;
  const together = isUnknown ? `, together with the statements up to line ${last}` : "";
  const isTooLarge =
    cause instanceof BalsaError && ["LIMIT_EXCEEDED", "TRANSACTION_TIMEOUT"].includes(cause.code);
  const advice = isTooLarge ? ". Use balsa load, which runs SQL files of any size" : "";
  return new CliError(status, `${at}${text}${together}${advice}`, cause);
}

/** Ctrl-C has stopped a statement before it took effect. */
export function isInterruption(error: unknown): boolean {
  if (!(error instanceof BalsaError)) return error instanceof Interrupted;
  const { code, outcome, facts } = error;
  return code === "CANCELLED" && outcome === "not-applied" && !("activity" in facts);
}
