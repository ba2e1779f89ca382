/** `balsa shell`: an interactive shell for a running cluster, modeled on sqlite3. */

import { fstatSync, readFileSync, writeFileSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { createInterface, type Interface } from "node:readline";
import type { Command } from "commander";
import { BalsaError, type ClusterStatus, type Database } from "../../client/index.ts";
import { isMain } from "../../model/databases.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { cellText } from "../cell.ts";
import { type ConnectionOptions, databaseOptions, withDatabase } from "../connection-options.ts";
import {
  CliError,
  causeOf,
  deadlineHint,
  EXIT,
  type ExitCode,
  errorText,
  exitCodeOf,
  type Finish,
  type Output,
  startHint,
} from "../result.ts";
import { DOT_COMMANDS } from "../shell/dot-commands.ts";
import { isInterruption, Shell } from "../shell/shell.ts";
import { onStopSignals, outputEnd } from "../shutdown.ts";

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

const HELP_HINT =
  "Statements end with a semicolon. .help lists the commands, and .quit or Ctrl-D exits.\n";
/**
 * Matches commands from other shells. They are not SQL, so the shell would otherwise wait for the
 * rest of a statement.
 */
const FOREIGN_COMMAND = /^\s*(?:(?:help|exit|quit|\?)\s*;?\s*$|\\)/i;

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description("run SQL interactively, or from a file; .help in the shell lists its commands")
    .addHelpText(
      "after",
      "\nbalsa shell < FILE runs a file, and stops with status 1 at the first error. As in sqlite3, each\n" +
        "statement commits on its own, unless it is between BEGIN and COMMIT.",
    );
  databaseOptions(command, "for each statement", 60_000);
  command.action(async (options: ConnectionOptions) => {
    await withDatabase(options, async (db) => {
      const isInteractive = process.stdin.isTTY === true;
      const shell = new Shell(db, output, isInteractive, options.database !== undefined);
      if (isInteractive)
        output.err(linesOf(greeting(await db.status(), db.databaseName, command) + HELP_HINT));
      if (isInteractive) return finish(await runInteractive(shell, db));
      const found = fstatSync(process.stdin.fd, { bigint: true });
      await runInput(shell, process.stdin, found.isFile() ? Number(found.size) : null);
    });
  });
}

/** Formats the banner that identifies the cluster and the user. */
function greeting({ nodes, leader }: ClusterStatus, database: string, command: Command): string {
  const [status] = nodes.flatMap((node) => node.status ?? []);
  if (status === undefined) {
    const reasons = nodes.map(({ error }) => `${errorText(error)}\n`).join("");
    return `${reasons}No node is reachable; each statement will try to reconnect.${startHint(command) ?? ""}\n`;
  }
  const { version, clusterId, members, caller } = status;
  const size = `${members.length} ${members.length === 1 ? "node" : "nodes"}`;
  const leads = leader === null ? "no leader" : `leader ${leader.address}`;
  const user = caller?.user
    ? `as ${caller.user}, with the role ${caller.role}`
    : "anonymously, with full access";
  const to = isMain(database) ? "" : `to database ${database} `;
  return `Balsa ${version}, cluster ${clusterId ?? "not formed yet"}: ${size}, ${leads}\nConnected ${to}${user}\n`;
}

/**
 * Runs standard input as a script, until its end, its first error or a signal.
 * @param bytes its size, or null if that is unknown
 */
export async function runInput(
  shell: Shell,
  pieces: AsyncIterable<Buffer>,
  bytes: number | null,
): Promise<void> {
  const cancel = () => void shell.cancel();
  const unsubscribe = onStopSignals(cancel, cancel);
  const onOutputEnd = () => shell.signal.aborted || cancel();
  outputEnd.signal.addEventListener("abort", onOutputEnd);
  try {
    await shell.script({ pieces, name: "the input", place: "line ", bytes });
  } catch (error) {
    if (!isInterruption(causeOf(error)) || !outputEnd.signal.aborted) throw error;
    throw new CliError(EXIT.failed, `the output was closed: ${errorText(error)}`, error);
  } finally {
    shell.redirect(null);
    unsubscribe();
    outputEnd.signal.removeEventListener("abort", onOutputEnd);
  }
}

/**
 * Runs the interactive loop until `.quit` or Ctrl-D. Errors are printed and do not end the session.
 */
async function runInteractive(shell: Shell, db: Database): Promise<ExitCode> {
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
    // The prompt is printed after the cancelled statement's error.
    if (shell.cancel()) return;
    const hasText = input.line !== "";
    shell.output.err(
      shell.discard() || hasText ? "\n" : ["\n", "use .quit or Ctrl-D to exit the shell\n"],
    );
    input.write(null, { ctrl: true, name: "u" });
    input.setPrompt(shell.prompt);
    input.prompt();
  });
  const status = await executeLines(shell, input);
  if (history.length > 0) {
    writeFileSync(historyFile, `${history.toReversed().join("\n")}\n`, { mode: PRIVATE_FILE });
  }
  return status;
}

/**
 * Executes each typed line. An open transaction is rolled back on exit, even after a signal or the
 * loss of the terminal.
 */
async function executeLines(shell: Shell, input: Interface): Promise<ExitCode> {
  let isStopped = false;
  const stop = () => {
    isStopped = true;
    shell.cancel();
    input.close();
  };
  const unsubscribe = onStopSignals(stop, stop);
  // Resetting a closed terminal fails.
  process.stdin.on("error", () => {});
  try {
    input.setPrompt(shell.prompt);
    input.prompt();
    for await (const line of input) {
      if (!shell.isPending && FOREIGN_COMMAND.test(line)) shell.output.err(HELP_HINT);
      else await shell.type(line).catch((error: unknown) => showError(shell, error));
      if (shell.isOver || isStopped) break;
      input.setPrompt(shell.prompt);
      input.prompt();
    }
  } finally {
    input.close();
    await shell.close().catch((error: unknown) => showError(shell, error));
    unsubscribe();
  }
  return isStopped ? EXIT.failed : EXIT.ok;
}

function showError(shell: Shell, thrown: unknown): void {
  const text = isInterruption(thrown)
    ? "interrupted"
    : errorText(thrown) + (deadlineHint(thrown) ?? "");
  shell.output.err(linesOf(`${shell.signal.aborted ? "\n" : ""}${text}\n`), "red");
  const error = causeOf(thrown);
  const isAborted =
    error instanceof BalsaError &&
    (error.code.startsWith("TRANSACTION") || "activity" in error.facts);
  if (shell.awaitsRollback) shell.output.err("enter ROLLBACK; to continue\n");
  else if (shell.isInTransaction && isAborted)
    shell.output.err("the transaction was aborted: enter ROLLBACK; to continue\n");
  if (exitCodeOf(error) === EXIT.noCluster) shell.output.err("try again, or check .status\n");
}

/** Reads the history file, newest line first, as readline expects. */
function readHistory(file: string): string[] {
  try {
    return readFileSync(file, "utf8").split("\n").filter(Boolean).reverse();
  } catch {
    return [];
  }
}

/** Returns the dot commands, tables, columns and keywords that complete the last word. */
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
  // Readline prints the names itself.
  const printable = rows.map(({ name }) => name).filter((name) => cellText(name) === name);
  const names = [...printable, ...KEYWORDS];
  return [names.filter((name) => name.toLowerCase().startsWith(word.toLowerCase())), word];
}
