/** The dot commands of `balsa shell`, named as in sqlite3. */

import { open, readFile } from "node:fs/promises";
import { type Database, SqlError, type StatementInput } from "../../client/index.ts";
import { CONSISTENCIES, type Consistency } from "../../sql/statement.ts";
import { quoteName } from "../../sql/tokenizer.ts";
import { messageOf } from "../../std/error-message.ts";
import { decodeUtf8, utf8Lines } from "../../std/utf8.ts";
import { formatNodes } from "../commands/status.ts";
import { parseCsv } from "../csv.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { MODES, type Mode } from "../row-printer.ts";
import { dumpDatabase } from "./dump.ts";

/** What the commands read and change in the shell. */
export interface ShellState {
  readonly db: Database;
  readonly output: Output;
  /** A person reads the output. */
  readonly isInteractive: boolean;
  mode: Mode;
  /** Whether results begin with the names of their columns. Undefined: the mode decides. */
  hasTitles: boolean | undefined;
  consistency: Consistency;
  hasTimer: boolean;
  /** Set by `.quit`. */
  isOver: boolean;
  readonly isInTransaction: boolean;
  /** Executes a file. */
  lines(input: AsyncIterable<string>, place: string): Promise<void>;
  /** Sends results to a new file; null: to where they went before. `isOnce`: only the next result. */
  redirect(path: string | null, isOnce?: boolean): void;
}

interface DotCommand {
  readonly names: readonly string[];
  readonly usage: string;
  readonly help: string;
  readonly run: (shell: ShellState, args: readonly string[]) => Promise<void> | void;
}

/** Rows that `.import` sends in one request. */
const IMPORT_ROWS = 1_000;

export const DOT_COMMANDS: readonly DotCommand[] = [
  {
    names: [".consistency"],
    usage: "?LEVEL?",
    help: `consistency of reads: ${CONSISTENCIES.join(", ")}`,
    run: (shell, [level]) => {
      if (level !== undefined) shell.consistency = oneOf(CONSISTENCIES, level);
      shell.output.out(`${shell.consistency}\n`);
    },
  },
  {
    names: [".dump"],
    usage: "?TABLE?",
    help: "print the database, or one table, as SQL for balsa load or sqlite3",
    run: (shell, [table]) => {
      demandNoTransaction(shell);
      return dumpDatabase(shell.db, shell.output, table);
    },
  },
  {
    names: [".exit", ".quit"],
    usage: "",
    help: "leave the shell",
    run: (shell) => {
      shell.isOver = true;
    },
  },
  {
    names: [".headers"],
    usage: "on|off",
    help: "begin results with the names of their columns; by default only tables do",
    run: (shell, [state]) => {
      shell.hasTitles = isOn(state);
    },
  },
  {
    names: [".help"],
    usage: "",
    help: "show this list",
    run: ({ output }) => {
      const lines = DOT_COMMANDS.map(({ names, usage, help }) => {
        return `${`${names.join(", ")} ${usage}`.trim().padEnd(32)}${help}\n`;
      });
      output.out(lines.join(""));
    },
  },
  {
    names: [".import"],
    usage: "?--skip N? FILE TABLE",
    help: "insert a CSV file; a new table gets the names in its first line",
    run: importCsv,
  },
  {
    names: [".indexes"],
    usage: "?TABLE?",
    help: "list indexes",
    run: (shell, [table]) => printNames(shell, ["index"], "tbl_name", table),
  },
  {
    names: [".mode"],
    usage: "?MODE?",
    help: `format of results: ${MODES.join(", ")}`,
    run: (shell, [mode]) => {
      if (mode !== undefined) shell.mode = oneOf(MODES, mode);
      else shell.output.out(`${shell.mode}\n`);
    },
  },
  {
    names: [".once"],
    usage: "FILE",
    help: "write the next result to a file",
    run: (shell, [file]) => shell.redirect(needed(file, "a file"), true),
  },
  {
    names: [".output"],
    usage: "?FILE?",
    help: "write all results to a file; without one, to the screen again",
    run: (shell, [file = null]) => shell.redirect(file === "stdout" ? null : file),
  },
  {
    names: [".print"],
    usage: "TEXT",
    help: "print a text",
    run: ({ output }, words) => output.out(`${words.join(" ")}\n`),
  },
  {
    names: [".read"],
    usage: "FILE",
    help: "execute a file",
    run: async (shell, [name = ""]) => {
      const file = await open(needed(name, "a file"));
      await shell.lines(utf8Lines(file.createReadStream(), name), `${name}:`);
    },
  },
  {
    names: [".schema"],
    usage: "?TABLE?",
    help: "print the CREATE statements",
    run: async ({ db, output }, [table = null]) => {
      const text = `SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL AND name NOT GLOB 'sqlite_*'
        AND (?1 IS NULL OR tbl_name LIKE ?1) ORDER BY tbl_name, type DESC, name`;
      const rows = await db.prepare<{ sql: string }>(text).all(table);
      output.out(rows.map(({ sql }) => `${sql};\n`).join(""));
    },
  },
  {
    names: [".status"],
    usage: "",
    help: "show role, log position and size of each node",
    run: async ({ db, output }) => output.out(formatNodes((await db.status()).nodes)),
  },
  {
    names: [".tables"],
    usage: "?PATTERN?",
    help: "list tables and views",
    run: (shell, [pattern]) => printNames(shell, ["table", "view"], "name", pattern),
  },
  {
    names: [".timer"],
    usage: "on|off",
    help: "show how long each statement takes",
    run: (shell, [state]) => {
      shell.hasTimer = isOn(state);
    },
  },
];

/** Finds a command by its name, or the beginning of it. @throws CliError */
export function commandOf(name: string): DotCommand {
  const names = DOT_COMMANDS.flatMap((command) => command.names);
  const found = names.filter((each) => each.startsWith(name));
  const [only = ""] = found.includes(name) ? [name] : found;
  const command = DOT_COMMANDS.find((each) => each.names.includes(only));
  if (command !== undefined && (only === name || found.length === 1)) return command;
  const what = found.length > 1 ? `${name} could be ${found.join(" or ")}` : `there is no ${name}`;
  throw new CliError(EXIT.usage, `${what}; .help lists all commands`);
}

async function printNames(
  { db, output }: ShellState,
  types: readonly string[],
  column: "name" | "tbl_name",
  pattern = "%",
): Promise<void> {
  const text = `SELECT name FROM sqlite_schema WHERE type IN ('${types.join("', '")}')
    AND name NOT GLOB 'sqlite_*' AND ${column} LIKE ? ORDER BY name`;
  const rows = await db.prepare<{ name: string }>(text).all(pattern);
  output.out(rows.map(({ name }) => `${name}\n`).join(""));
}

/** They use other connections, so they would wait for the transaction, or not see it. */
function demandNoTransaction({ isInTransaction }: ShellState): void {
  if (!isInTransaction) return;
  throw new CliError(EXIT.failed, "a transaction is open: end it first with COMMIT or ROLLBACK");
}

async function importCsv(shell: ShellState, given: readonly string[]): Promise<void> {
  demandNoTransaction(shell);
  const skipAt = given.indexOf("--skip");
  const skipped = skipAt < 0 ? 0 : Number(given[skipAt + 1]);
  if (!Number.isInteger(skipped)) throw new CliError(EXIT.usage, "--skip needs a number of lines");
  // sqlite3 has other formats too.
  const [file = "", table = ""] = given.filter((word, at) => {
    return word !== "--csv" && (skipAt < 0 || (at !== skipAt && at !== skipAt + 1));
  });
  const text = decodeUtf8(await readFile(needed(file, "a file")), file);
  const target = quoteName(needed(table, "a table"));
  const { db, output } = shell;
  // A syntax error must not leave half of the file imported.
  for (const _ of readRecords(file, text));
  const records = readRecords(file, text);
  for (let line = 0; line < skipped; line += 1) records.next();
  const countColumns = db.prepare<{ n: number }>("SELECT count(*) AS n FROM pragma_table_info(?)");
  let width = (await countColumns.get(table))?.n ?? 0;
  if (width === 0) {
    // Columns without a type keep 007 as it is.
    const names = records.next().value?.fields ?? [];
    await db.exec(`CREATE TABLE ${target} (${names.map(quoteName).join(", ")})`);
    width = names.length;
  }
  const sql = `INSERT INTO ${target} VALUES (${new Array(width).fill("?").join(", ")})`;
  let count = 0;
  let rows: StatementInput[] = [];
  let lines: number[] = [];
  const send = async () => {
    try {
      if (rows.length > 0) await db.batch(rows);
    } catch (error) {
      if (!(error instanceof SqlError)) throw error;
      const where = `${file}:${lines[error.statementIndex]}`;
      const done = `${count} rows were inserted, those before line ${lines[0]}`;
      throw new CliError(EXIT.failed, `${where}: ${error.message}; ${done}`, error);
    }
    count += rows.length;
    rows = [];
    lines = [];
  };
  for (const { line, fields } of records) {
    if (fields.length !== width) {
      const what = fields.length < width ? "the others are NULL" : "the last ones are ignored";
      output.err(`${file}:${line}: ${fields.length} fields for ${width} columns: ${what}\n`);
    }
    rows.push({ sql, args: Array.from({ length: width }, (_, at) => fields[at] ?? null) });
    lines.push(line);
    if (rows.length === IMPORT_ROWS) await send();
  }
  await send();
  if (shell.isInteractive) output.err(`${count} rows inserted\n`);
}

function* readRecords(file: string, text: string): ReturnType<typeof parseCsv> {
  try {
    yield* parseCsv(text);
  } catch (error) {
    throw new CliError(EXIT.failed, `${file}: ${messageOf(error)}`);
  }
}

function needed(argument: string | undefined, what: string): string {
  if (argument !== undefined && argument !== "") return argument;
  throw new CliError(EXIT.usage, `${what} is missing; see .help`);
}

function isOn(state: string | undefined): boolean {
  return oneOf(["on", "off"], needed(state, "on or off")) === "on";
}

function oneOf<T extends string>(allowed: readonly T[], given: string): T {
  const found = allowed.find((each) => each === given);
  if (found !== undefined) return found;
  throw new CliError(EXIT.usage, `"${given}" is not one of ${allowed.join(", ")}`);
}
