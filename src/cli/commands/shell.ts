/** `balsa shell`: an interactive shell like sqlite3, on a running cluster. */

import { readFileSync, writeFileSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Command } from "commander";
import { BalsaError, type Database } from "../../client/index.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { utf8Lines } from "../../std/utf8.ts";
import { type ConnectionOptions, connectionOptions, withDatabase } from "../connection-options.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  errorText,
  exitCodeOf,
  type Finish,
  type Output,
} from "../result.ts";
import { DOT_COMMANDS } from "../shell/dot-commands.ts";
import { Shell } from "../shell/shell.ts";

const HISTORY_LINES = 1_000;
const KEYWORDS = [
  "SELECT",
  "INSERT INTO",
  "UPDATE",
  "DELETE FROM",
  "CREATE TABLE",
  "WHERE",
  "FROM",
];

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description("run SQL interactively; .help in the shell lists its commands")
    .addHelpText(
      "after",
      "\nIf the input is not a terminal, the shell prints results only, and stops with status 1 at the first error.",
    );
  connectionOptions(command, "for each statement", 60_000);
  command.action(async (options: ConnectionOptions) => {
    await withDatabase(options, async (db) => {
      const isInteractive = process.stdin.isTTY === true;
      const shell = new Shell(db, output, isInteractive);
      finish(isInteractive ? await converse(shell, db) : await runInput(shell));
    });
  });
}

async function runInput(shell: Shell): Promise<ExitCode> {
  await shell.lines(utf8Lines(process.stdin, "the input"), "line ");
  await shell.close();
  return EXIT.ok;
}

/** Reads lines from the terminal until `.quit` or Ctrl-D. Errors are shown, and the shell goes on. */
async function converse(shell: Shell, db: Database): Promise<ExitCode> {
  const historyFile = join(homedir(), ".balsa_history");
  const input = createInterface({
    input: process.stdin,
    output: process.stdout,
    history: readHistory(historyFile),
    historySize: HISTORY_LINES,
    removeHistoryDuplicates: true,
    completer: (line: string, done: (error: null, result: [string[], string]) => void) => {
      completionsOf(db, line).then(
        (result) => done(null, result),
        () => done(null, [[], line]),
      );
    },
  });
  let history: string[] = [];
  input.on("history", (lines: string[]) => {
    history = lines;
  });
  input.on("SIGINT", () => {
    // The prompt follows the error.
    if (shell.cancel()) return;
    const hasText = input.line !== "";
    shell.output.err(
      shell.discard() || hasText ? "\n" : "\nleave the shell with .quit or Ctrl-D\n",
    );
    input.write(null, { ctrl: true, name: "u" });
    input.setPrompt(shell.prompt);
    input.prompt();
  });
  input.setPrompt(shell.prompt);
  input.prompt();
  for await (const line of input) {
    await shell.line(line).catch((error: unknown) => showError(shell, error));
    if (shell.isOver) break;
    input.setPrompt(shell.prompt);
    input.prompt();
  }
  input.close();
  await shell.close().catch((error: unknown) => showError(shell, error));
  if (history.length > 0) {
    writeFileSync(historyFile, `${history.toReversed().join("\n")}\n`, { mode: PRIVATE_FILE });
  }
  return EXIT.ok;
}

function showError(shell: Shell, thrown: unknown): void {
  const isCancelled =
    thrown instanceof BalsaError && thrown.code === "CANCELLED" && !("activity" in thrown.facts);
  shell.output.err(isCancelled ? "\ninterrupted\n" : `${errorText(thrown)}\n`);
  // An error in a file of .read has another one as its cause.
  const error = thrown instanceof CliError ? (thrown.cause ?? thrown) : thrown;
  if (
    shell.isInTransaction &&
    error instanceof BalsaError &&
    (error.code.startsWith("TRANSACTION") || "activity" in error.facts)
  ) {
    shell.output.err("nothing of the transaction is left: continue with ROLLBACK;\n");
  }
  if (exitCodeOf(error) === EXIT.noCluster) shell.output.err("try again, or look at .status\n");
}

/** The newest line first, as readline needs it. */
function readHistory(file: string): string[] {
  try {
    return readFileSync(file, "utf8").split("\n").filter(Boolean).reverse();
  } catch {
    return [];
  }
}

/** Dot commands, tables, columns and some keywords that begin with the last word. */
async function completionsOf(db: Database, line: string): Promise<[string[], string]> {
  const word = /[\w.]*$/.exec(line)?.[0] ?? "";
  if (line.startsWith(".") && word === line) {
    return [
      DOT_COMMANDS.flatMap(({ names }) => names).filter((name) => name.startsWith(word)),
      word,
    ];
  }
  const text = `SELECT name FROM sqlite_schema WHERE type IN ('table', 'view')
    UNION SELECT c.name FROM sqlite_schema AS t, pragma_table_info(t.name) AS c WHERE t.type IN ('table', 'view')`;
  const rows = await db.with({ consistency: "stale" }).prepare<{ name: string }>(text).all();
  const names = [...rows.map(({ name }) => name), ...KEYWORDS];
  return [names.filter((name) => name.toLowerCase().startsWith(word.toLowerCase())), word];
}
