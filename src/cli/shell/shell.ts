/**
 * Executes SQL statements and dot commands in order: typed ones, and the files of `balsa shell`,
 * `.read` and `balsa sql -`.
 */

import { closeSync, openSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { unresolvedName } from "../../client/adapter/double-quotes.ts";
import { SqlConnection } from "../../client/adapter/sql-connection.ts";
import {
  BalsaError,
  type Database,
  SqlError,
  type StatementInput,
  type Value,
} from "../../client/index.ts";
import { opensSavepoint } from "../../client/transaction/savepoints.ts";
import { controlOf, pragmaSwitchOf, readsPragma } from "../../model/control-statement.ts";
import { LEGACY_ALTER } from "../../model/pragma.ts";
import type { Consistency } from "../../model/statement.ts";
import { routeOf } from "../../model/statement-route.ts";
import { placedStatements, type SplitStatement, tokensOf } from "../../model/tokenizer.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { utf8Lines } from "../../std/utf8.ts";
import { colored } from "../colors.ts";
import { redirected } from "../output.ts";
import { isQueryPlan, queryPlanText } from "../query-plan.ts";
import { CliError, EXIT, errorText, exitCodeOf, Interrupted, type Output } from "../result.ts";
import { type Mode, RowPrinter } from "../row-printer.ts";
import { untilInterrupt } from "../shutdown.ts";
import { boundInsert } from "./bound-insert.ts";
import { runCommand, type Script, type ShellState } from "./dot-commands.ts";
import { DumpInternals, IMPORT_ADVICE } from "./dump-internals.ts";
import type { ImportMode } from "./import-csv.ts";
import { QuotedStrings } from "./quoted-strings.ts";
import { LineError, type QueuedWrite, WriteBatcher } from "./write-batcher.ts";

const WAITING =
  "other writes wait until COMMIT or ROLLBACK; the transaction is rolled back after 30 s of inactivity\n";
const NO_END =
  "the statement is not terminated; check for an unclosed quote or comment, or a trigger without END";
const NO_COMMIT = "the input ends before the COMMIT of this transaction";
const DEFERRED_ADVICE =
  "PRAGMA defer_foreign_keys lasts for one transaction, " +
  "so put PRAGMA foreign_keys=OFF; BEGIN; before a dump from D1, and COMMIT; after it";
/** Maximum idle time between the statements of a transaction. Nodes enforce their own limit too. */
const IDLE_MS = 300_000;
/** How long queued writes wait for more input before they are sent. */
const COLLECT_MS = 200;
/**
 * Detects schemas in which inserts cannot be batched. A deferred foreign key is checked at the end
 * of the request rather than after each statement, and a trigger could read values left behind by a
 * failed request.
 */
const NEEDS_SINGLE_INSERTS = `SELECT 1 FROM sqlite_schema WHERE (?1 AND sql LIKE '%initially%deferred%')
  OR sql LIKE '%last_insert_rowid%' OR sql LIKE '%changes(%' OR sql LIKE '%changes (%'`;

/** Statements that return rows, or read values that a failed request changes. */
const UNBATCHABLE = /\b(returning|last_insert_rowid|changes)\b/i;
const CHANGES_ROWS = /^(insert|replace|update|delete)\b/i;
/** A longer statement is always sent with parameters, because its text may not fit in a request. */
const VERBATIM_LENGTH_MAX = 100_000;
/** Setting these pragmas returns no row in SQLite, but nodes answer with the value in effect. */
const SILENT_PRAGMAS = `auto_vacuum automatic_index cache_size cache_spill cell_size_check
  checkpoint_fullfsync count_changes encoding full_column_names fullfsync ignore_check_constraints
  page_size query_only read_uncommitted recursive_triggers reverse_unordered_selects
  short_column_names synchronous temp_store trusted_schema`.split(/\s+/);
const SETS_PRAGMA = /^pragma\s+(?:\w+\.)?(\w+)\s*[=(]/i;

const COMMENT = "/*";

/** The parsing state of an input source, either the terminal or a script. */
interface Source {
  /** The lines of an incomplete statement. */
  pending: string;
  /** The quote or `COMMENT` that is open at the end of `pending`, or "". */
  unclosed: string;
  /** The number of the last line read, and of the line on which the current statement starts. */
  line: number;
  first: number;
  /** Null for terminal input, which is never batched. */
  readonly queue: WriteBatcher | null;
  readonly strings?: QuotedStrings;
  /** Whether it has deferred foreign keys outside a transaction, as a dump from D1 does. */
  hasDeferred?: boolean;
}

export class Shell implements ShellState {
  readonly output: Output;
  readonly isInteractive: boolean;
  readonly isDatabaseChosen: boolean;
  mode: Mode;
  importMode: ImportMode = "csv";
  hasHeaders: boolean | undefined = undefined;
  hasTimer = false;
  isOver = false;
  consistency: Consistency = "linearizable";
  /** False if the input must be only SQL. */
  hasCommands = true;
  /** The number of rows that the statements have changed, or null if there were only queries. */
  changes: number | null = null;
  /** Runs explicit transactions and tracks per-connection state. */
  readonly #connection: SqlConnection;
  readonly #internals: DumpInternals;
  readonly #typed: Source = { pending: "", unclosed: "", line: 0, first: 0, queue: null };
  /** Where the open transaction, or else the last one, began, and `changes` at that point. */
  #begun = { source: this.#typed, line: 0, changes: this.changes };
  #isRunning = false;
  #lostCommitsSeen = 0;
  /** Aborted by the first and second Ctrl-C, respectively. */
  #stop = new AbortController();
  #abandon = new AbortController();
  /** Statements executed so far. */
  #executed = 0;
  /** The file that results are redirected to, if any. */
  #file: { readonly fd: number; readonly isOnce: boolean; isUsed?: boolean } | null = null;

  constructor(db: Database, output: Output, isInteractive: boolean, isDatabaseChosen: boolean) {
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
    this.isDatabaseChosen = isDatabaseChosen;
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

  get lastInsertRowid(): bigint {
    return this.#connection.state.rowid ?? 0n;
  }

  /** Only a second Ctrl-C cancels a write, so that the first does not leave its outcome unknown. */
  get #writeDb(): Database {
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
   * the next command or line of statements.
   */
  redirect(path: string | null, isOnce = false): void {
    if (path?.startsWith("|"))
      throw new CliError(EXIT.usage, "the shell runs no programs: pipe its own output instead");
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
   * Executes a script until it ends or reaches `.quit`. A transaction that it has begun and not
   * committed is rolled back.
   *
   * @throws CliError with the line number of the failed statement
   */
  async script(script: Script): Promise<void> {
    const before = this.#executed;
    let bytes = 0;
    const queue = new WriteBatcher({
      mayCombine: () => this.#mayCombine(),
      send: async (writes) => {
        await this.write(writes.map(writes.length === 1 ? verbatim : ({ input }) => input));
        this.#executed += writes.length;
        this.output.progress({ step: `reading ${script.name}`, done: bytes, total: script.bytes });
      },
    });
    const strings = new QuotedStrings(this.#connection);
    const source: Source = { pending: "", unclosed: "", line: 0, first: 1, queue, strings };
    const ownsTransaction = () => this.isInTransaction && this.#begun.source === source;
    const onPiece = ({ length }: Buffer) => {
      bytes += length;
    };
    try {
      try {
        const pieces = piecesOf(script.pieces, queue, this.signal, onPiece);
        for await (const text of utf8Lines(pieces, script.name, IMPORT_ADVICE)) {
          await this.#line(source, text);
          if (this.isOver) break;
        }
        // The last statement needs no semicolon.
        if (source.pending !== "") await this.#line(source, ";");
        if (source.pending !== "") throw new CliError(EXIT.failed, NO_END);
      } finally {
        // Flush the queued writes even if reading the input failed.
        await queue.flush();
      }
      if (ownsTransaction())
        throw new LineError(new CliError(EXIT.failed, NO_COMMIT), this.#begun.line);
      await strings.check();
    } catch (error) {
      const found = error instanceof LineError ? error : new LineError(error, source.first);
      const isUndone = ownsTransaction();
      // Report the original error rather than a failure to roll back.
      if (isUndone) await this.#rollBack().catch(() => {});
      const notes = [
        ...(isUndone ? [`The transaction from line ${this.#begun.line} was rolled back`] : []),
        ...adviceFor(found.cause, source),
      ];
      throw scriptError(found, script.place, this.#executed - before, notes);
    }
  }

  async read(sql: string, args: Value[]): Promise<readonly Value[][]> {
    if (this.isInTransaction) return (await this.#connection.queryRaw(sql, args)).rows;
    return this.#writeDb.with({ consistency: "linearizable" }).prepare(sql).raw().all(args);
  }

  async write(statements: readonly StatementInput[]): Promise<void> {
    if (this.signal.aborted) throw new Interrupted();
    const results = await (this.isInTransaction
      ? this.#connection.step(statements)
      : this.#writeDb.batch(statements));
    for (const { changes } of results) this.changes = (this.changes ?? 0) + changes;
  }

  /** Rolls back an open transaction. */
  async close(): Promise<void> {
    this.redirect(null);
    if (this.isInTransaction) await this.#rollBack();
  }

  async #rollBack(): Promise<void> {
    this.changes = this.#begun.changes;
    await this.#connection.query("ROLLBACK");
  }

  async #line(source: Source, text: string): Promise<void> {
    try {
      await this.#executeLine(source, text);
    } finally {
      if (this.#file?.isOnce && this.#file.isUsed && source.pending === "") this.redirect(null);
    }
  }

  async #executeLine(source: Source, text: string): Promise<void> {
    const { pending, queue } = source;
    source.line += 1;
    // A line that begins with # is a comment.
    if (this.hasCommands && pending === "" && (text.startsWith(".") || text.startsWith("#"))) {
      if (text.startsWith(".")) {
        await queue?.flush();
        await this.#run(() => this.#command(text.trimEnd()));
      }
      source.first = source.line + 1;
      return;
    }
    const whole = `${pending}${text}\n`;
    // Rescanning a long statement after each of its lines would be quadratic.
    if (pending !== "") {
      const wasInComment = source.unclosed === COMMENT;
      const { hasSemicolon, unclosed } = scan(`${source.unclosed} ${text}\n`);
      source.unclosed = unclosed;
      source.pending = whole;
      if (!hasSemicolon && !(wasInComment && unclosed === "")) return;
    }
    source.pending = "";
    let end = 0;
    for (const statement of placedStatements(whole)) {
      if (statement.end === null) break;
      end = statement.end;
      await this.#statement(source, statement);
      source.first = source.line;
    }
    const rest = whole.slice(end);
    const { hasTokens, unclosed } = scan(rest);
    source.unclosed = unclosed;
    if (!hasTokens && unclosed === "") source.first = source.line + 1;
    else source.pending = rest;
  }

  /** Executes a statement, or queues it for a batch. */
  async #statement(source: Source, statement: SplitStatement): Promise<void> {
    const { queue, first: line } = source;
    const { text } = statement;
    if (queue === null || !this.#internals.skips(text)) {
      const input = queue === null ? null : this.#batchable(statement);
      if (input !== null) return queue?.add({ input, text, line });
      await queue?.flush();
      await source.strings?.before(text, line);
      const [wasOpen, { changes }] = [this.#connection.isOpen, this];
      await this.#run(() => this.#execute(statement, queue === null));
      if (this.#connection.isOpen && !wasOpen) this.#begun = { source, line, changes };
      if (wasOpen && controlOf(text).kind === "rollback") this.changes = this.#begun.changes;
      source.hasDeferred ||= this.#connection.defersNext;
    }
    this.#executed += 1;
  }

  /**
   * Returns a statement in the form for a batch, or null if it must run alone. Outside a
   * transaction only inserts are batched, because slow statements would keep other writes waiting.
   */
  #batchable(statement: SplitStatement): QueuedWrite["input"] | null {
    const { text: sql } = statement;
    if (this.hasTimer || this.#file?.isOnce === true || !CHANGES_ROWS.test(sql)) return null;
    const input = boundInsert(statement) ?? (this.isInTransaction ? { sql, args: [] } : null);
    return input === null || UNBATCHABLE.test(input.sql) ? null : input;
  }

  async #run(task: () => Promise<void>): Promise<void> {
    if (this.signal.aborted) throw new Interrupted();
    const began = performance.now();
    const file = this.#file;
    try {
      await task();
    } finally {
      if (file !== null) file.isUsed = true;
      const seconds = ((performance.now() - began) / 1_000).toFixed(3);
      if (this.hasTimer) this.output.err(`Run Time: real ${seconds}\n`);
    }
  }

  async #command(text: string): Promise<void> {
    const [name = "", ...args] = (text.match(/"[^"]*"|'[^']*'|\S+/g) ?? []).map((word) =>
      word.replace(/^(["'])(.*)\1$/, "$2"),
    );
    await runCommand(this, name, args);
  }

  async #mayCombine(): Promise<boolean> {
    // A script's transaction is rolled back after any error, so batching cannot change the result.
    if (this.isInTransaction && this.#begun.source !== this.#typed) return true;
    if (this.#connection.defersNext) return false;
    const hasKeys = !this.isInTransaction && this.#connection.state.keys !== "off";
    return (await this.read(NEEDS_SINGLE_INSERTS, [Number(hasKeys)])).length === 0;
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
    const needsConnection =
      this.isInTransaction ||
      isControl ||
      pragmaSwitchOf(sql, LEGACY_ALTER) !== null ||
      readsPragma(sql, LEGACY_ALTER);
    const isSilent = SILENT_PRAGMAS.includes(SETS_PRAGMA.exec(sql)?.[1]?.toLowerCase() ?? "");
    const route = routeOf(sql);
    if (route === "read" && !needsConnection && !isSilent && !isQueryPlan(sql)) {
      const rows = this.db.prepare(sql).raw().iterate();
      for await (const row of rows) printer.add(rows.columns, row);
      return printer.end(rows.columns);
    }
    const db = isTyped || route === "read" ? this.db : this.#writeDb;
    const { columns, rows, changes } = await (needsConnection
      ? this.#connection.queryRaw(sql)
      : db.prepare(sql).raw().query());
    if (isSilent) return;
    if (columns.length === 0 || changes > 0) this.changes = (this.changes ?? 0) + changes;
    if (isQueryPlan(sql) && this.mode !== "jsonl") return this.output.out(queryPlanText(rows));
    printer.all(columns, rows);
    if (!isTyped) return;
    if (isControl && this.isInTransaction) this.output.err(WAITING);
    if (columns.length === 0 && !isControl) {
      this.output.err(`${changes} ${changes === 1 ? "row" : "rows"} changed\n`);
    }
  }
}

/** Describes whole lines of SQL, which may end inside a quote or a comment. */
function scan(lines: string) {
  const found = { hasTokens: false, hasSemicolon: false, unclosed: COMMENT };
  // The appended word becomes a token of its own, part of a quoted token, or part of a comment.
  for (const { kind, start, end } of tokensOf(`${lines}x`)) {
    if (start === lines.length) return { ...found, unclosed: "" };
    if (end > lines.length) found.unclosed = lines.charAt(start).replace(/x/i, "'");
    // Empty statements need not be kept.
    if (kind === "semicolon") found.hasSemicolon = true;
    else found.hasTokens = true;
  }
  return found;
}

/** A statement that is sent alone keeps its text, so that its error matches SQLite's. */
function verbatim({ input, text }: QueuedWrite): StatementInput {
  return text !== undefined && text.length < VERBATIM_LENGTH_MAX ? { sql: text } : input;
}

/**
 * Yields a script's chunks, flushing queued writes while it waits, because the input may be a slow
 * pipe.
 */
async function* piecesOf(
  source: AsyncIterable<Buffer>,
  queue: WriteBatcher,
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

/** Explains how to load a dump that has failed because of its size, quotes or order of rows. */
function adviceFor(error: unknown, { hasDeferred }: Source): string[] {
  if (error instanceof BalsaError)
    return ["transactionBytes", "totalMs"].includes(error.facts["limit"] ?? "")
      ? [IMPORT_ADVICE]
      : [];
  if (unresolvedName(error) !== undefined) return [IMPORT_ADVICE];
  const isParentMissing =
    error instanceof SqlError && /^(foreign key|no such table: main\.)/i.test(error.message);
  return isParentMissing && hasDeferred === true ? [DEFERRED_ADVICE, IMPORT_ADVICE] : [];
}

/**
 * Builds the error for a failed script.
 *
 * @param place the prefix for the line number
 * @param executed the number of statements that ran before the failure
 * @param notes further lines of the message
 */
function scriptError(
  { cause, first, last }: LineError,
  place: string,
  executed: number,
  notes: readonly string[],
): CliError {
  const status = exitCodeOf(cause) === EXIT.noCluster ? EXIT.noCluster : EXIT.failed;
  const message = (text: string) => linesOf([`${place}${first}: ${text}`, ...notes].join("\n"));
  if (isInterruption(cause)) {
    const kept = `the ${executed} statements before this one were executed`;
    return new CliError(status, message(`interrupted; ${kept}`), new Interrupted());
  }
  // Drop the statement's index within the request, which would mislead the user.
  const isFromCluster = cause instanceof BalsaError || cause instanceof SqlError;
  const text = errorText(cause).replace(isFromCluster ? /statement \d+: / : /^/, "");
  const isUnknown = cause instanceof BalsaError && cause.outcome === "unknown" && last > first;
  const together = isUnknown ? `, together with the statements up to line ${last}` : "";
  return new CliError(status, message(text + together), cause);
}

/** Returns whether Ctrl-C stopped a statement before it took effect. */
export function isInterruption(error: unknown): boolean {
  if (!(error instanceof BalsaError)) return error instanceof Interrupted;
  const { code, outcome, facts } = error;
  return code === "CANCELLED" && outcome === "not-applied" && !("activity" in facts);
}
