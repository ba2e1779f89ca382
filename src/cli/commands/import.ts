/** `balsa import`: prepares the first nodes of a new cluster with the content of a SQLite file. */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { type Command, Option } from "commander";
import { readExtensions } from "../../engine/extension/extension-files.ts";
import { learnNames } from "../../engine/extension/extension-names.ts";
import { checkSeed } from "../../engine/import-export/import-database.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { extensionOption, parseDirectories } from "../options.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output } from "../result.ts";
import { demandEmpty, seedDirectories } from "../seed-directories.ts";

interface ImportOptions {
  /** Data directories by node id. */
  readonly node: ReadonlyMap<number, string>;
  /** The nodes must be started with the same. */
  readonly extension?: readonly ExtensionOptions[];
}

/** Position of the file in the log; a node without the file needs a snapshot. */
const BEGIN = { at: { index: 1, term: 1 }, settings: null };

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description(
      "prepare empty data directories with the content of a SQLite file, before the first start of a new cluster",
    )
    .argument("<file>", "SQLite file; no program may have it open")
    .addOption(
      new Option(
        "--node <id=dir>",
        "id and data directory of a node; repeat the option for each node, or run the command on each machine with the same file",
      )
        .argParser(parseDirectories)
        .makeOptionMandatory(),
    )
    .addOption(extensionOption())
    .action(async (file: string, options) => finish(await importFile(file, options, output)));
}

async function importFile(
  file: string,
  { node: places, extension = [] }: ImportOptions,
  output: Output,
): Promise<ExitCode> {
  const extensions = readExtensions(extension).map(learnNames);
  if (!existsSync(file)) throw new CliError(EXIT.failed, `the file ${file} does not exist`);
  demandEmpty(places);
  const path = resolve(file);
  const check = (copy: string): void => {
    output.progress({ step: "checking the copy" });
    checkSeed(path, copy, extensions);
  };
  const seed = { file: path, ...BEGIN, check };
  const digest = await seedDirectories(places, async () => seed, output);
  for (const [id, dir] of places)
    output.out(`${dir}: node ${id} will start with the content of ${file}\n`);
  output.out(`SHA-256 ${digest}\n`);
  return EXIT.ok;
}
