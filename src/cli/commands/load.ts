/**
 * `balsa load`: runs an SQL file of any size on a running cluster, in few requests. If the file defers foreign keys, as dumps
 * of D1 do, rows that refer to later ones are postponed until those exist.
 */

import { createReadStream, statSync } from "node:fs";
import type { Readable } from "node:stream";
import { type Command, Option } from "commander";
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
  connectionOptions,
} from "../connection-options.ts";
import { DumpInternals } from "../dump-internals.ts";
import { parseWhole, shellWord } from "../options.ts";
import { PostponedStatements } from "../postponed-statements.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  exitCodeOf,
  type Finish,
  Interrupted,
  type Output,
} from "../result.ts";
import { onStopSignals } from "../shutdown.ts";
import { type FileStatement, readStatements } from "../sql-file.ts";

interface LoadOptions extends ConnectionOptions {
  /** Number of the first statement to execute. */
  readonly from: number;
}

const STANDARD = "-";

const HELP_END = `
A file that fits into one request runs as one transaction. A larger one is sent in parts, each a transaction; after an error or
Ctrl-C, balsa load prints the command that continues. PRAGMA foreign_keys works as in SQLite. After
PRAGMA defer_foreign_keys, rows that refer to later rows are inserted after those.`;

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description("run an SQL file of any size, such as a dump, on a running cluster")
    .argument("<file>", "SQL file, or - for standard input")
    .addOption(
      new Option("--from <n>", "number of the first statement to run")
        .argParser(parseWhole(1, Number.MAX_SAFE_INTEGER))
        .default(1),
    )
    .addHelpText("after", HELP_END)
    .action(async (file: string, options) => {
      finish(await loadFile(file, options, connectionFlags(command), output));
    });
  connectionOptions(command, "for each request, with retries", 60_000);
}

/** `flags`: those of the connection. @throws CliError that names the failed statement, and the command that continues */
async function loadFile(
  file: string,
  options: LoadOptions,
  flags: string,
  output: Output,
): Promise<ExitCode> {
  const size = file === STANDARD ? null : sizeOf(file);
  const source = file === STANDARD ? process.stdin : createReadStream(file);
  const db = connect(clientOptions(options));
  const load = new Load(db, file, new DumpInternals(output));
  load.onProgress = (done) => output.progress({ step: "loading", done, total: size });
  const forget = onStopSignals(
    () => load.stop(source),
    () => void db.close({ deadlineMs: 0 }),
  );
  try {
    await load.run(readStatements(source), options.from);
    output.out(`${load.executed} statements were executed\n`);
    return EXIT.ok;
  } catch (error) {
    throw load.explain(error, flags);
  } finally {
    forget();
    await db.close({ deadlineMs: 0 });
  }
}

/** Null for a pipe. */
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

/** The size of one request, less a pragma that is added. */
const REQUEST: PartSize = {
  statements: DEFAULT_LIMITS.statements - 1,
  bytes: DEFAULT_LIMITS.requestBytes - 4 * 1024,
};
/** Part of a larger file. Small, because other writes wait while a request runs. */
const PART: PartSize = { statements: 2_000, bytes: 1024 * 1024 };
/** Rows with a deferred foreign key fail together. They are retried in halves, down to this number. */
const ROWS_APART = 50;

const DEFER = { sql: "PRAGMA defer_foreign_keys = ON" };
/** Skipped: a request is a transaction, and settings of a connection do not apply. */
const MARK =
  /^(begin(\s+\w+)?(\s+transaction)?|(commit|end)(\s+transaction)?|pragma\s+auto_vacuum\b.*)$/i;
const BEGIN = /^begin\b/i;
const END = /^(commit|end|rollback(\s+transaction)?$)/i;

const ORPHANS =
  "foreign keys refer to missing rows, or to each other in more rows than fit into one request. " +
  "To load them anyway, begin the file with PRAGMA foreign_keys = OFF";

class Load {
  /** Statements that took effect. */
  executed = 0;
  /** Receives the position in the file up to which statements were sent, in bytes. */
  onProgress: (bytes: number) => void = () => {};
  #sentBytes = 0;
  readonly #db: Database;
  readonly #internals: DumpInternals;
  readonly #postponed = new PostponedStatements();
  /** The current file, and its first statement that was neither executed nor postponed. */
  #file: string;
  #next = 1;
  #defersKeys = false;
  /** Alternates: a postponed row may refer to the next one or to the previous one. */
  #isBackwards = false;
  #isStopped = false;
  /** All of it was executed or postponed. */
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

  /** `asOne`: in one request if the file fits. */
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

  /** Drops statements that a cluster does not need, such as BEGIN. */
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
      else if (number >= this.#next && control.kind !== "keys" && !MARK.test(text)) {
        if (this.#internals.skips(text, `statement ${number} (line ${line}): `)) continue;
        yield { ...statement, isKeysOff: keys.isOff === true };
      }
    }
    if (begun === null) return;
    const message = `the BEGIN in line ${begun} has no COMMIT; check whether the file is cut off, or has an unclosed quote`;
    throw new CliError(EXIT.failed, message);
  }

  /** Statements with foreign keys on and off go into different requests. */
  async #send(part: readonly FileStatement[]): Promise<void> {
    for (const run of groupsOf(part, ({ isKeysOff }) => isKeysOff)) await this.#sendRun(run);
  }

  async #sendRun(part: readonly FileStatement[]): Promise<void> {
    if (this.#postponed.count > 0) {
      if (part[0]?.isKeysOff === true) throw new CliError(EXIT.failed, ORPHANS);
      return this.#sendApart(part);
    }
    try {
      await this.#execute(part);
      this.#next = (part.at(-1)?.number ?? 0) + 1;
    } catch (error) {
      if (!this.#defersKeys || part[0]?.isKeysOff === true || !isParentMissing(error)) throw error;
      await this.#sendApart(part);
    }
  }

  /** Executes what does not depend on postponed rows, and postpones the rest. */
  async #sendApart(part: readonly FileStatement[]): Promise<void> {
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

  /** Inserts rows; postpones those that refer to missing ones. */
  async #insert(rows: readonly FileStatement[]): Promise<void> {
    let results: readonly BatchStatementResult[];
    try {
      results = await this.#execute(rows, [], "continue");
    } catch (error) {
      if (!isParentMissing(error)) throw error;
      if (rows.length <= ROWS_APART) return this.#postponed.add(rows);
      const half = rows.length / 2;
      // The later half first: earlier rows refer to it.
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

  /** Reports what failed, what was executed, and the command that continues. */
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
    const doubt = isUnknown ? `First check whether statement ${this.#next} took effect. ` : "";
    const isNothing = this.executed === 0 && this.#postponed.count === 0 && !isUnknown;
    const done = isNothing
      ? "Nothing was loaded"
      : `${this.executed} statements were executed. ${doubt}To continue:\n${rest.join("\n")}`;
    return new CliError(exitCodeOf(error), `${this.#file}: ${where}${why}\n${done}`, error);
  }
}

function isFromCluster(error: unknown): error is SqlError | BalsaError {
  return error instanceof SqlError || error instanceof BalsaError;
}

/** True if the referenced row, table or key may still be created. */
function isParentMissing(error: unknown): boolean {
  if (!(error instanceof SqlError)) return false;
  if (error.code === "SQLITE_CONSTRAINT_FOREIGNKEY") return true;
  return /^(no such table: main\.|foreign key mismatch)/.test(error.message);
}

/** Splits into runs of statements with the same key. */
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

/** Groups statements into parts: the first of size `first`, later ones of size PART. */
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
