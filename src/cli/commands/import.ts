/** `balsa import`: seeds the initial nodes of a new cluster from a SQLite file. */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import type { Command } from "commander";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { MAIN_ID } from "../../model/databases.ts";
import type { ExtensionOptions, KnownExtension } from "../../model/extension.ts";
import {
  checkImport,
  requireEmpty,
  type Seed,
  seedDirectories,
} from "../../recovery/seed-directories.ts";
import { nodeFlag, parseDirectories } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";

interface ImportOptions {
  /** Data directories by node id. */
  readonly node: ReadonlyMap<number, string>;
  /** The nodes must later be started with the same extensions. */
  readonly extension?: readonly ExtensionOptions[];
}

/**
 * The log position assigned to the imported data. A node that was not seeded has to fetch a
 * snapshot.
 */
const BEGIN = { at: { index: 1, term: 1 }, settings: null };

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
  const path = resolve(file);
  const seed = fileSeed(path, extensions, output);
  const digest = await seedDirectories(places, async () => seed, output);
  for (const [id, dir] of places)
    output.out(`${dir}: node ${id} will start with the contents of ${file}\n`);
  output.out(`SHA-256 ${digest}\n`);
}

/** Returns the seed of a cluster whose only database is this file. */
export function fileSeed(
  file: string,
  extensions: readonly KnownExtension[],
  output: Output,
): Seed {
  const check = (copy: string) => checkImport(file, copy, extensions, output);
  return { databases: [{ id: MAIN_ID, file, settings: null }], ...BEGIN, check };
}
