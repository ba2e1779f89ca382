/**
 * `balsa load`: runs an SQL file of any size against a running cluster, in as few requests as
 * possible. If the file defers foreign keys, as D1 dumps do, rows with forward references are
 * postponed until their parents exist.
 */

import { createReadStream, statSync } from "node:fs";
import type { Readable } from "node:stream";
import type { Command } from "commander";
import { type BatchStatementResult, connect, type Database } from "../../client/index.ts";
import { withKeysOff } from "../../client/options.ts";
import { controlOf, ScriptKeys } from "../../model/control-statement.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { DEFAULT_LIMITS } from "../../model/limits.ts";
import { messageOf } from "../../std/error-message.ts";
import {
  type ConnectionOptions,
  clientOptions,
  connectionFlags,
  databaseOptions,
} from "../connection-options.ts";
import { DumpInternals } from "../dump-internals.ts";
import { parseInteger, shellWord } from "../options.ts";
import { PostponedStatements } from "../postponed-statements.ts";
import { CliError, EXIT, exitCodeOf, Interrupted, type Output } from "../result.ts";
import { onStopSignals } from "../shutdown.ts";
import { type FileStatement, readStatements } from "../sql-file.ts";

interface LoadOptions extends ConnectionOptions {
  /** Number of the first statement to execute. */
  readonly from: number;
}

const STANDARD = "-";

const HELP_END = `
A file that fits into one request runs as one transaction. A larger one is sent in parts, each a transaction; after an error or
Ctrl-C, balsa load prints a command to resume. PRAGMA foreign_keys works as in SQLite. After
PRAGMA defer_foreign_keys, rows with forward references are inserted after their parents.`;

export function define(command: Command, output: Output): void {
  command
    .description("run an SQL file of any size, such as a dump, on a running cluster")
    .argument("<file>", "SQL file, or - for standard input")
    .option(
      "--from <n>",
      "number of the first statement to run",
      parseInteger(1, Number.MAX_SAFE_INTEGER),
      1,
    )
    .addHelpText("after", HELP_END)
    .action((file: string, options) => loadFile(file, options, connectionFlags(command), output));
  databaseOptions(command, "for each request, with retries", 60_000);
}

/**
 * Loads a file. `flags` are the connection flags to repeat in the resume command.
 *
 * @throws CliError that names the failed statement and the command to resume with
 */
async function loadFile(
  file: string,
  options: LoadOptions,
  flags: string,
  output: Output,
): Promise<void> {
  const size = file === STANDARD ? null : sizeOf(file);
  const source = file === STANDARD ? process.stdin : createReadStream(file);
  const db = connect(clientOptions(options));
  const load = new Load(db, file, new DumpInternals(output));
  load.onProgress = (done) => output.progress({ step: "loading", done, total: size });
  const unsubscribe = onStopSignals(
    () => load.stop(source),
    () => void db.close({ deadlineMs: 0 }),
  );
  try {
    await load.run(readStatements(source), options.from);
    output.out(`${load.executed} statements were executed\n`);
  } catch (error) {
    throw load.explain(error, flags);
  } finally {
    unsubscribe();
    await db.close({ deadlineMs: 0 });
  }
}

/** Returns the file's size, or null for a pipe. */
function sizeOf(file: string): number | null {
  const found = statSync(file, { throwIfNoEntry: false });
  if (found?.isDirectory() === false) return found.isFile() ? found.size : null;
  const why = found === undefined ? "does not exist" : "is a directory";
  throw new CliError(EXIT.failed, `the file ${file} ${why}`);
}

interface PartSize {
  readonly statements: number;
  readonly bytes: number;
}

/** The maximum request size, leaving room for one added pragma. */
const REQUEST: PartSize = {
  statements: DEFAULT_LIMITS.statements - 1,
  bytes: DEFAULT_LIMITS.requestBytes - 4 * 1024,
};
/**
 * The batch size for files that do not fit in one request. It is small because each request blocks
 * other writes.
 */
const PART: PartSize = { statements: 2_000, bytes: 1024 * 1024 };
/**
 * A deferred foreign key violation fails the whole batch, which is then bisected down to this many
 * rows.
 */
const BISECT_ROWS_MIN = 50;

const DEFER = { sql: "PRAGMA defer_foreign_keys = ON" };
/**
 * Statements to skip, because each request is already a transaction and per-connection settings do
 * not apply.
 */
const SKIPPED =
  /^(begin(\s+\w+)?(\s+transaction)?|(commit|end)(\s+transaction)?|pragma\s+auto_vacuum\b.*)$/i;
const BEGIN = /^begin\b/i;
const END = /^(commit|end|rollback(\s+transaction)?$)/i;

const ORPHANS =
  "foreign keys refer to missing rows, or to each other across more rows than fit in one request. " +
  "To load them anyway, begin the file with PRAGMA foreign_keys = OFF";

class Load {
  /** Number of statements that have taken effect. */
  executed = 0;
  /** Called with the number of bytes of the file sent so far. */
  onProgress: (bytes: number) => void = () => {};
  #sentBytes = 0;
  readonly #db: Database;
  readonly #internals: DumpInternals;
  readonly #postponed = new PostponedStatements();
  /** The current file, and the first statement in it that has not been executed or postponed. */
  #file: string;
  #next = 1;
  #defersKeys = false;
  /**
   * The direction alternates between passes, because a postponed row may reference the next row or
   * the previous one.
   */
  #isBackwards = false;
  #isStopped = false;
  /** Whether every statement in the current file has been executed or postponed. */
  #isRead = false;
  #failed: FileStatement | null = null;

  constructor(db: Database, file: string, internals: DumpInternals) {
    this.#db = db;
    this.#internals = internals;
    this.#file = file;
  }

  /** Stops after the current request. */
  stop(source: Readable): void {
    this.#isStopped = true;
    source.on("error", () => {}).destroy(new Interrupted());
  }

  async run(statements: AsyncIterable<FileStatement>, from: number): Promise<void> {
    this.#next = from;
    await this.#runAll(statements, true);
    for (let left = Infinity; this.#postponed.count > 0; ) {
      const isStuck = this.#postponed.count >= left;
      left = this.#postponed.count;
      this.#file = this.#postponed.take();
      this.#next = 1;
      this.#isBackwards = !this.#isBackwards;
      await this.#runAll(readStatements(createReadStream(this.#file)), isStuck);
      if (isStuck && this.#postponed.count > 0) {
        throw new CliError(EXIT.failed, ORPHANS);
      }
    }
    this.#postponed.remove();
  }

  /**
   * Runs the statements of one file. With `asOne`, they are sent as a single request if they fit.
   */
  async #runAll(statements: AsyncIterable<FileStatement>, asOne: boolean): Promise<void> {
    const parts = partsOf(this.#select(statements), asOne ? REQUEST : PART);
    this.#isRead = false;
    const first = await parts.next();
    const second = await parts.next();
    if (asOne && first.done !== true && second.done === true) {
      await this.#execute(first.value, this.#defersKeys ? [DEFER] : []);
    } else {
      if (first.done !== true) await this.#send(first.value);
      if (second.done !== true) await this.#send(second.value);
      for await (const part of parts) await this.#send(part);
    }
    this.#isRead = true;
  }

  /** Filters out statements that a cluster does not need, such as BEGIN. */
  async *#select(statements: AsyncIterable<FileStatement>): AsyncGenerator<FileStatement, void> {
    const keys = new ScriptKeys();
    let begun: number | null = null;
    for await (const statement of statements) {
      const { text, number, line } = statement;
      if (BEGIN.test(text)) begun = line;
      else if (END.test(text)) begun = null;
      const control = controlOf(text);
      keys.note(control);
      if (control.kind === "defer") this.#defersKeys ||= !control.isOff;
      else if (number >= this.#next && control.kind !== "keys" && !SKIPPED.test(text)) {
        if (this.#internals.skips(text, `statement ${number} (line ${line}): `)) continue;
        yield { ...statement, isKeysOff: keys.isOff === true };
      }
    }
    if (begun === null) return;
    const message = `the BEGIN on line ${begun} has no COMMIT; check whether the file is truncated or has an unclosed quote`;
    throw new CliError(EXIT.failed, message);
  }

  /** Sends a batch, splitting it wherever foreign keys are turned on or off. */
  async #send(part: readonly FileStatement[]): Promise<void> {
    for (const run of groupsOf(part, ({ isKeysOff }) => isKeysOff)) await this.#sendRun(run);
  }

  async #sendRun(part: readonly FileStatement[]): Promise<void> {
    if (this.#postponed.count > 0) {
      if (part[0]?.isKeysOff === true) throw new CliError(EXIT.failed, ORPHANS);
      return this.#sendOrPostpone(part);
    }
    try {
      await this.#execute(part);
      this.#next = (part.at(-1)?.number ?? 0) + 1;
    } catch (error) {
      if (!this.#defersKeys || part[0]?.isKeysOff === true || !isParentMissing(error)) throw error;
      await this.#sendOrPostpone(part);
    }
  }

  /** Executes the statements that do not depend on postponed rows, and postpones the rest. */
  async #sendOrPostpone(part: readonly FileStatement[]): Promise<void> {
    for (const group of groupsOf(part, ({ effect }) => effect === "rows")) {
      const ready = group.filter((statement) => {
        const isBlocked = this.#postponed.blocks(statement);
        if (isBlocked) this.#postponed.add([statement]);
        return !isBlocked;
      });
      if (group[0]?.effect === "rows") {
        await this.#insert(this.#isBackwards ? ready.reverse() : ready);
      } else await this.#execute(ready);
      this.#next = (group.at(-1)?.number ?? 0) + 1;
    }
  }

  /** Inserts rows, postponing those whose parent rows are missing. */
  async #insert(rows: readonly FileStatement[]): Promise<void> {
    let results: readonly BatchStatementResult[];
    try {
      results = await this.#execute(rows, [], "continue");
    } catch (error) {
      if (!isParentMissing(error)) throw error;
      if (rows.length <= BISECT_ROWS_MIN) return this.#postponed.add(rows);
      const half = rows.length / 2;
      // Insert the second half first, because earlier rows reference it.
      await this.#insert(rows.slice(half));
      return this.#insert(rows.slice(0, half));
    }
    const failed = rows.filter((_, at) => results[at]?.error !== undefined);
    this.executed -= failed.length;
    this.#postponed.add(failed);
    for (const [at, { error }] of results.entries()) {
      if (error === undefined || isParentMissing(error)) continue;
      this.#failed = rows[at] ?? null;
      throw error;
    }
  }

  async #execute(
    statements: readonly FileStatement[],
    before: readonly FileStatement["input"][] = [],
    onError: "stop" | "continue" = "stop",
  ): Promise<readonly BatchStatementResult[]> {
    if (this.#isStopped) throw new Interrupted();
    if (statements.length === 0) return [];
    const sent = before.map((input) => ({ input, of: statements[0] }));
    for (const [at, of] of statements.entries()) {
      const sql = `PRAGMA foreign_keys = ${of.isKeysOff ? "OFF" : "ON"}`;
      if (at > 0 && of.isKeysOff !== statements[at - 1]?.isKeysOff)
        sent.push({ input: { sql }, of });
      sent.push({ input: of.input, of });
    }
    const db = statements[0]?.isKeysOff === true ? this.#db.with(withKeysOff()) : this.#db;
    this.onProgress(this.#sentBytes);
    try {
      const results = await db.batch(
        sent.map(({ input }) => input),
        { onError },
      );
      this.executed += statements.length;
      this.#sentBytes = Math.max(this.#sentBytes, statements.at(-1)?.endByte ?? 0);
      this.onProgress(this.#sentBytes);
      return results;
    } catch (error) {
      this.#failed = sent[isFromCluster(error) ? error.statementIndex : 0]?.of ?? null;
      throw error;
    }
  }

  /** Builds an error that reports what failed, what was executed and how to resume. */
  explain(error: unknown, flags: string): CliError {
    const message = messageOf(error);
    const why = isFromCluster(error) ? `${error.code}: ${message}` : message;
    const { number, line } = this.#failed ?? {};
    const where =
      isFromCluster(error) && line !== undefined && exitCodeOf(error) !== EXIT.noCluster
        ? `statement ${number} (line ${line}): `
        : "";
    const rest: string[] = [];
    if (!this.#isRead)
      rest.push(`balsa load ${shellWord(this.#file)} --from ${this.#next}${flags}`);
    if (this.#postponed.count > 0)
      rest.push(`balsa load ${shellWord(this.#postponed.path)}${flags}`);
    const isUnknown = error instanceof BalsaError && error.outcome === "unknown";
    const caveat = isUnknown ? `First check whether statement ${this.#next} took effect. ` : "";
    const isNothing = this.executed === 0 && this.#postponed.count === 0 && !isUnknown;
    const done = isNothing
      ? "Nothing was loaded"
      : `${this.executed} statements were executed. ${caveat}To continue:\n${rest.join("\n")}`;
    return new CliError(exitCodeOf(error), `${this.#file}: ${where}${why}\n${done}`, error);
  }
}

function isFromCluster(error: unknown): error is SqlError | BalsaError {
  return error instanceof SqlError || error instanceof BalsaError;
}

/** Returns whether the error is about a referenced row, table or key that may be created later. */
function isParentMissing(error: unknown): boolean {
  if (!(error instanceof SqlError)) return false;
  if (error.code === "SQLITE_CONSTRAINT_FOREIGNKEY") return true;
  return /^(no such table: main\.|foreign key mismatch)/.test(error.message);
}

/** Splits statements into consecutive runs with the same key. */
function groupsOf(
  part: readonly FileStatement[],
  keyOf: (statement: FileStatement) => unknown,
): FileStatement[][] {
  const groups: FileStatement[][] = [];
  for (const statement of part) {
    const group = groups.at(-1);
    if (group?.[0] !== undefined && keyOf(group[0]) === keyOf(statement)) group.push(statement);
    else groups.push([statement]);
  }
  return groups;
}

/**
 * Groups statements into batches. `first` limits the size of the first batch, and PART limits the
 * others.
 */
async function* partsOf(
  statements: AsyncIterable<FileStatement>,
  first: PartSize,
): AsyncGenerator<FileStatement[], void> {
  let size = first;
  let part: FileStatement[] = [];
  let bytes = 0;
  for await (const statement of statements) {
    if (part.length >= size.statements || (bytes + statement.bytes > size.bytes && bytes > 0)) {
      yield part;
      size = PART;
      part = [];
      bytes = 0;
    }
    part.push(statement);
    bytes += statement.bytes;
  }
  if (part.length > 0) yield part;
}
