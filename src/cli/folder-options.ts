/** The flags and arguments of the commands that create or change the folder of `balsa init`. */

import { type Command, InvalidArgumentError } from "commander";
import { toAddress } from "../client/options/options.ts";
import { type FolderTask, openFolder } from "../deploy/folder/cluster-folder.ts";
import type { NodeOptionName } from "../model/node-options.ts";
import { type ContextOptions, contextOption } from "./context.ts";
import { DAY_MS, nodeFlag, parseInteger } from "./options.ts";
import { type Output, showEvents } from "./result.ts";

export const UPDATE_COPY = "Update your safe copy of the folder.\n";

export interface FolderOptions extends ContextOptions {
  readonly deadlineMs: number;
}

/** Adds the options of a command that changes the folder. */
export function folderOptions(command: Command): Command {
  return command
    .addOption(contextOption())
    .option("--deadline-ms <ms>", "time limit for the cluster", parseInteger(1, DAY_MS), 10_000);
}

/** @throws BalsaError unless the command has a folder with a CA */
export function folderTask({ saved, deadlineMs }: FolderOptions, output: Output): FolderTask {
  return { saved: openFolder(saved ?? null), deadlineMs, onEvent: showEvents(output) };
}

/** Parses `HOST` or `HOST:PORT` into `HOST:PORT`. */
export function parseMachine(text: string): string {
  const address = toAddress(text.toLowerCase());
  if (address !== null && !/^[.-]|\.(db|balsa|tgz|sqlite3?):/.test(address)) return address;
  throw new InvalidArgumentError("Expected a machine's name, such as db-1 or db-1:4001.");
}

/** Parses a repeated argument with `parseMachine`. */
export function parseMachines(text: string, before: readonly string[] = []): string[] {
  const address = parseMachine(text);
  if (before.includes(address)) throw new InvalidArgumentError(`${text} is listed twice.`);
  return [...before, address];
}

export function collect(text: string, before: readonly string[] = []): string[] {
  return [...before, text];
}

/**
 * Adds the options of `FolderChanges`, except `--remove`.
 *
 * @param isNew whether the folder is new. Only then do variables stand in for flags, so that a
 *   routine renewal cannot change the code of a running cluster.
 */
export function changeOptions(command: Command, isNew: boolean): Command {
  const codeFlag = (name: NodeOptionName, description: string) => {
    const option = Object.assign(nodeFlag(name), { description });
    if (!isNew) delete option.envVar;
    // Commander would parse an empty variable as a value.
    else if (process.env[`${option.envVar}`] === "") delete process.env[`${option.envVar}`];
    return option;
  };
  const extension = codeFlag(
    "extensions",
    "SQLite extension to load: FILE[#deterministic,entry=NAME]; can be repeated",
  );
  extension.attributeName = () => "addedExtensions";
  return bucketOptions(command)
    .option(
      "--set <name=value>",
      "a variable for all nodes, from balsa serve --help or such as HTTPS_PROXY; without =VALUE, it has this shell's value",
      collect,
    )
    .addOption(codeFlag("procedures", "ES module with the procedures, bundled into one file"))
    .addOption(extension);
}

export function bucketOptions(command: Command): Command {
  return command
    .option(
      "--archive-credentials <file>",
      "give the machines this file of AWS credentials, with one [default] profile (default: their IAM role)",
    )
    .option("--archive-ca <file>", "certificate of the private CA of the bucket or its proxy");
}
