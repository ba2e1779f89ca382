/**
 * `balsa log`: inspects and verifies the log of a stopped node. It is read-only, and holds the
 * directory lock so that the node cannot start during the command.
 */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { type Command, Option } from "commander";
import { DirectoryLock } from "../../engine/shared/data-dir/directory-lock.ts";
import { checkDirectoryVersion } from "../../log/identity-store.ts";
import { inspectLog, type LogReport, readEntries, type StartReport } from "../../log/inspect.ts";
import { messageOf } from "../../std/error-message.ts";
import { entryJson, entryText } from "../log-entry-text.ts";
import { parseInteger } from "../options.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output } from "../result.ts";
import { formatTable, right } from "../table.ts";

export function define(log: Command, output: Output, finish: Finish): void {
  log.description("show and check the log of a stopped node, without changing it");
  const add = (name: string, description: string) =>
    log.command(name).description(description).argument("<dir>", "data directory of the node");
  const index = (flag: string, what: string) =>
    new Option(`--${flag} <index>`, what).argParser(parseInteger(1, Number.MAX_SAFE_INTEGER));
  add("list", "list the log's segment files").action((dir: string) => listLog(dir, output));
  add("dump", "print the log's entries")
    .addOption(index("from", "first index to print"))
    .addOption(index("to", "last index to print"))
    .option("--json", "print one JSON object for each entry")
    .action((dir: string, options) => finish(dumpLog(dir, options, output)));
  add("verify", "check all checksums, and whether the node could start").action((dir: string) =>
    finish(verifyLog(dir, output)),
  );
}

function listLog(dir: string, output: Output): void {
  const { segments } = withLog(dir, (path) => inspectLog(path));
  const columns = [
    "SEGMENT",
    "STATE",
    right("BYTES"),
    right("USED"),
    right("BATCHES"),
    right("ENTRIES"),
    right("TERMS"),
  ];
  const rows = segments.map((segment) => {
    const { firstIndex, lastIndex, firstTerm, lastTerm } = segment;
    const { name, state, bytes, usedBytes, batches } = segment;
    const numbers = [bytes, usedBytes, batches].map(String);
    return [name, state, ...numbers, span(firstIndex, lastIndex), span(firstTerm, lastTerm)];
  });
  output.out(formatTable(columns, rows));
}

function span(first: number, last: number): string {
  if (first === 0) return "-";
  return first === last ? String(first) : `${first}-${last}`;
}

interface DumpOptions {
  readonly from?: number;
  readonly to?: number;
  readonly json?: boolean;
}

function dumpLog(dir: string, options: DumpOptions, output: Output): ExitCode {
  const { from = 1, to = Number.MAX_SAFE_INTEGER, json = false } = options;
  if (from > to) throw new CliError(EXIT.usage, `--from ${from} is greater than --to ${to}`);
  return withLog(dir, (path) => {
    const format = json ? entryJson : entryText;
    const undecodable: number[] = [];
    for (const entry of readEntries(path, from, to)) {
      output.out(format(entry, () => undecodable.push(entry.index)));
    }
    const { damages } = inspectLog(path);
    reportDamages(damages, output);
    return damages.length + undecodable.length === 0 ? EXIT.ok : EXIT.failed;
  });
}

function verifyLog(dir: string, output: Output): ExitCode {
  const { segments, damages, start } = withLog(dir, (path) => inspectLog(path));
  const batches = segments.reduce((sum, segment) => sum + segment.batches, 0);
  reportDamages(damages, output);
  output.out(`checked ${segments.length} segments with ${batches} complete batches\n`);
  output.out(startText(start));
  return damages.length === 0 && start.kind === "opens" ? EXIT.ok : EXIT.failed;
}

function reportDamages(damages: LogReport["damages"], output: Output): void {
  for (const { file, offset, reason } of damages) {
    output.error(`${file} at byte ${offset}: ${reason}`);
  }
}

function startText(start: StartReport): string {
  if (start.kind === "refuses") return `the node would not start: ${start.reason}\n`;
  const { firstIndex, lastIndex, currentTerm, cutBytes, removesMarker } = start;
  const entries = lastIndex < firstIndex ? "no entries" : `entries ${firstIndex} to ${lastIndex}`;
  const cut =
    cutBytes === 0
      ? ""
      : `; it would remove ${cutBytes} bytes of an incomplete write that was never acknowledged`;
  const marker = removesMarker
    ? "; it would clear the failed-write marker, because the machine has since been restarted"
    : "";
  return `the node would start with ${entries} in term ${currentTerm}${cut}${marker}\n`;
}

/**
 * Calls `run` with the log directory while holding the data directory's lock.
 * @throws CliError if the node is running
 */
function withLog<T>(dir: string, run: (path: string) => T): T {
  const path = join(dir, "log");
  if (!existsSync(path)) {
    const message = `${dir} is not the data directory of a node: ${path} does not exist`;
    throw new CliError(EXIT.failed, message);
  }
  checkDirectoryVersion(dir);
  // If there is no lock file, no node has run here, and this read-only command must not create the
  // file.
  const lock = existsSync(join(dir, "node.lock")) ? takeLock(dir) : null;
  try {
    return run(path);
  } finally {
    lock?.release();
  }
}

function takeLock(dir: string): DirectoryLock {
  try {
    return DirectoryLock.take(dir);
  } catch (error) {
    const message = `${messageOf(error)}. Stop the node first: its log cannot be read while it is running`;
    throw new CliError(EXIT.failed, message, error);
  }
}
