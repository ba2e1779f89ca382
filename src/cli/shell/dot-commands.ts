/** The dot commands of `balsa shell`, named as in sqlite3. */

import { open } from "node:fs/promises";
import { type ParseArgsConfig, parseArgs } from "node:util";
import type { Database } from "../../client/index.ts";
import { CONSISTENCIES, type Consistency } from "../../model/statement.ts";
import { othersIn, requireOnlyMain } from "../../recovery/left-out.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { formatNodes } from "../commands/status.ts";
import { CliError, EXIT } from "../result.ts";
import { MODES, type Mode } from "../row-printer.ts";
import { type RawQuery, readDefinitions } from "./definitions.ts";
import { dumpDatabase } from "./dump.ts";
import { type ImportTarget, importCsv } from "./import-csv.ts";

/** A file or stdin, containing statements and dot commands. */
export interface Script {
  readonly pieces: AsyncIterable<Buffer>;
  readonly name: string;
  /** The prefix for line numbers in errors, such as `line ` or `script.sql:`. */
  readonly place: string;
  /** The size in bytes, or null for a pipe. */
  readonly bytes: number | null;
}

/** The shell state that dot commands can read and change. */
export interface ShellState extends ImportTarget {
  /** A database handle that uses the selected consistency and is cancelled by Ctrl-C. */
  readonly db: Database;
  /** Whether the input comes from a terminal. */
  readonly isInteractive: boolean;
  /** Whether the user has named the database, even if it is main. */
  readonly isDatabaseChosen: boolean;
  mode: Mode;
  /** Whether to print column names. If undefined, the mode decides. */
  hasHeaders: boolean | undefined;
  consistency: Consistency;
  hasTimer: boolean;
  /** Set by `.quit`. */
  isOver: boolean;
  script(script: Script): Promise<void>;
  /**
   * Redirects results to a new file, or back to stdout if `path` is null. With `isOnce`, only the
   * next result is redirected.
   */
  redirect(path: string | null, isOnce?: boolean): void;
}

interface DotCommand {
  readonly names: readonly string[];
  /** Each word other than `?OPTIONS?` allows one argument, and `...` allows any number. */
  readonly usage?: string;
  readonly help: string;
  /** Null if words that begin with a dash are ordinary arguments. */
  readonly options?: ParseArgsConfig["options"] | null;
  readonly run: (
    shell: ShellState,
    args: readonly string[],
    options: OptionValues,
  ) => Promise<void> | void;
}

type OptionValues = Readonly<Record<string, unknown>>;

export const DOT_COMMANDS: readonly DotCommand[] = [
  {
    names: [".bail"],
    usage: "on",
    help: "stop a script at its first error, as the shell always does",
    run: (_shell, [state]) => {
      if (!isOn(state)) throw new CliError(EXIT.usage, "a script always stops at its first error");
    },
  },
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
    usage: "?TABLE...?",
    help: "print the database, or some tables, as SQL for balsa shell or sqlite3",
    run: async (shell, tables) => {
      requireNoTransaction(shell);
      await dumpDatabase(shell.db, shell.output, tables);
      if (tables.length === 0 && !shell.isDatabaseChosen)
        await requireOnlyMain(othersIn(shell.db), "use balsa export --all DIR");
    },
  },
  {
    names: [".exit", ".quit"],
    usage: "?CODE?",
    help: "exit the shell, or end a file of .read; a script fails if CODE is not 0",
    run: (shell, [code = "0"]) => {
      shell.isOver = true;
      if (code !== "0") throw new CliError(EXIT.failed, `the script exited with code ${code}`);
    },
  },
  {
    names: [".headers"],
    usage: "on|off",
    help: "show column names; by default only table modes do",
    run: (shell, [state]) => {
      shell.hasHeaders = isOn(state);
    },
  },
  {
    names: [".help"],
    help: "show this list",
    run: ({ output }) => {
      const lines = DOT_COMMANDS.map(({ names, usage, help }) => {
        return `${[names.join(", "), usage].join(" ").padEnd(32)}${help}\n`;
      });
      output.out(lines);
    },
  },
  {
    names: [".import"],
    usage: "?OPTIONS? FILE TABLE",
    help: "import a CSV file; --skip N omits N records, --no-nulls reads empty fields as '', --csv overrides .mode",
    options: {
      skip: { type: "string" },
      "no-nulls": { type: "boolean" },
      csv: { type: "boolean" },
    },
    run: runImport,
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
      if (mode === undefined) return shell.output.out(`${shell.mode}\n`);
      shell.mode = oneOf(MODES, mode);
      if (mode === "csv" || mode === "list" || mode === "tabs") shell.importMode = mode;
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
    help: "write all results to a file; without FILE, return to standard output",
    run: (shell, [file = null]) => shell.redirect(file === "stdout" ? null : file),
  },
  {
    names: [".print"],
    usage: "TEXT...",
    help: "print text",
    options: null,
    run: ({ output }, words) => output.out(`${words.join(" ")}\n`),
  },
  {
    names: [".read"],
    usage: "FILE",
    help: "execute a file",
    run: async (shell, [name = ""]) => {
      const file = await open(needed(name, "a file"));
      const found = await file.stat();
      const pieces = file.createReadStream();
      const bytes = found.isFile() ? found.size : null;
      await shell
        .script({ pieces, name, place: `${name}:`, bytes })
        .finally(() => pieces.destroy());
      // As in sqlite3, .quit ends only the file that it is in.
      shell.isOver = false;
    },
  },
  {
    names: [".schema"],
    usage: "?TABLE?",
    help: "print the CREATE statements",
    run: async (shell, tables) => {
      const { output } = shell;
      const definitions = await readDefinitions(queryOf(shell), "tbl_name LIKE ?", tables, output);
      output.data(definitions.map(({ sql }) => linesOf(sql)));
    },
  },
  {
    names: [".status"],
    help: "show each node's role, log position and size",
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

/**
 * Runs a command.
 * @throws CliError or TypeError for an argument or option that the command would ignore
 */
export async function runCommand(shell: ShellState, name: string, args: string[]): Promise<void> {
  const { usage = "", options = {}, run } = commandOf(name);
  const { values, positionals } =
    options === null
      ? { values: {}, positionals: args }
      : parseArgs({ args, options, allowPositionals: true });
  const allowed = usage.replace("?OPTIONS?", "").match(/\S+/g) ?? [];
  const extra = usage.includes("...") ? undefined : positionals[allowed.length];
  if (extra !== undefined) throw new CliError(EXIT.usage, `"${extra}" is unexpected; see .help`);
  await run(shell, positionals, values);
}

/**
 * Finds a command by its name or a unique prefix.
 * @throws CliError if the name is unknown or ambiguous
 */
function commandOf(name: string): DotCommand {
  const names = DOT_COMMANDS.flatMap((command) => command.names);
  const found = names.filter((each) => each.startsWith(name));
  const [only = ""] = found.includes(name) ? [name] : found;
  const command = DOT_COMMANDS.find((each) => each.names.includes(only));
  if (command !== undefined && (only === name || found.length === 1)) return command;
  const what = found.length > 1 ? `${name} could be ${found.join(" or ")}` : `there is no ${name}`;
  throw new CliError(EXIT.usage, `${what}; .help lists all commands`);
}

/** Reads as a SELECT would: in the open transaction, or with the selected consistency. */
function queryOf(shell: ShellState): RawQuery {
  return (sql, args) =>
    shell.isInTransaction ? shell.read(sql, args) : shell.db.prepare(sql).raw().all(args);
}

async function printNames(
  shell: ShellState,
  types: readonly string[],
  column: "name" | "tbl_name",
  pattern = "%",
): Promise<void> {
  const text = `SELECT name FROM sqlite_schema WHERE type IN ('${types.join("', '")}')
    AND name NOT GLOB 'sqlite_*' AND ${column} LIKE ? ORDER BY name`;
  const rows = await queryOf(shell)(text, [pattern]);
  shell.output.out(rows.map(([name]) => `${name}\n`));
}

/**
 * Rejects a command inside a transaction. It would run on another connection, and either block on
 * the transaction or miss its writes.
 */
function requireNoTransaction({ isInTransaction }: ShellState): void {
  if (!isInTransaction) return;
  throw new CliError(EXIT.failed, "a transaction is open: end it first with COMMIT or ROLLBACK");
}

async function runImport(
  shell: ShellState,
  [file, table]: readonly string[],
  values: OptionValues,
): Promise<void> {
  const skipped = Number(values["skip"] ?? 0);
  if (!Number.isInteger(skipped) || skipped < 0)
    throw new CliError(EXIT.usage, "--skip requires a number of lines");
  const names = { file: needed(file, "a file"), table: needed(table, "a table") };
  const count = await importCsv(shell, {
    ...names,
    mode: values["csv"] === true ? "csv" : shell.importMode,
    skipped,
    hasNulls: values["no-nulls"] !== true,
  });
  if (shell.isInteractive) shell.output.err(`${count} rows inserted\n`);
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
