/** `balsa import`: seeds the initial nodes of a new cluster from a SQLite file. */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import type { Command } from "commander";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { fileSeed, requireEmpty, seedDirectories } from "../../recovery/seed-directories.ts";
import { nodeFlag, parseDirectories } from "../options.ts";
import { CliError, EXIT, type Output, showEvents } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";

interface ImportOptions {
  /** Data directories by node id. */
  readonly node: ReadonlyMap<number, string>;
  /** The nodes must later be started with the same extensions. */
  readonly extension?: readonly ExtensionOptions[];
}

export function define(command: Command, output: Output): void {
  command
    .description("seed empty data directories from a SQLite file before starting a new cluster")
    .argument("<file>", "SQLite file; must not be open in another program")
    .requiredOption(
      "--node <id=dir>",
      "id and data directory of a node; repeat the option for each node, or run the command on each machine with the same file",
      parseDirectories,
    )
    .addOption(nodeFlag("extensions"))
    .action((file: string, options) => importFile(file, options, output));
}

async function importFile(
  file: string,
  { node: places, extension = [] }: ImportOptions,
  output: Output,
): Promise<void> {
  const extensions = readExtensions(extension).map(learnNames);
  if (!existsSync(file)) throw new CliError(EXIT.failed, `the file ${file} does not exist`);
  requireEmpty(places);
  const onEvent = showEvents(output);
  const seed = fileSeed(resolve(file), extensions, onEvent);
  const digest = await withInterrupt("the data directories are empty", (signal) =>
    seedDirectories(places, async () => seed, { signal, onEvent }),
  );
  for (const [id, dir] of places)
    output.out(`${dir}: node ${id} will start with the contents of ${file}\n`);
  output.out(`SHA-256 ${digest}\n`);
}
