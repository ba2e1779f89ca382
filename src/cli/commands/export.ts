/** `balsa export`: copies one database, or each of them, into a plain SQLite file. */

import { resolve } from "node:path";
import { type Command, Option } from "commander";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import {
  type ExportedFile,
  type ExportSource,
  type ExportTask,
  exportEach,
  exportFile,
  listDatabases,
  othersOf,
} from "../../recovery/export.ts";
import { requireOnlyMain } from "../../recovery/left-out.ts";
import { type ConnectionOptions, clientOptions, databaseOptions } from "../connection-options.ts";
import { nodeFlag, parseId } from "../options.ts";
import { EXIT, type ExitCode, type Finish, type Output, showEvents } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";

interface ExportOptions extends ConnectionOptions {
  /** Data directory of a stopped node, used instead of `endpoints`. */
  readonly dir?: string;
  readonly acceptChangedFile?: boolean;
  readonly thisShard?: boolean;
  readonly node?: number;
  readonly stale?: boolean;
  readonly extension?: readonly ExtensionOptions[];
  readonly force?: boolean;
  readonly json?: boolean;
}

const KEPT = "no file was written";

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description(
      "copy the database into a plain SQLite file, as of one log index, while the cluster stays online",
    )
    .argument("<file>", "file to create; with --all, the directory for the files")
    .option("--force", "replace an existing file");
  databaseOptions(command, "between messages from the node", 600_000);
  command
    .addOption(
      new Option("--all", "copy every database to NAME.db, each as of its own log index").conflicts(
        "database",
      ),
    )
    .option("--this-shard", "with --all: accept that the databases of other shards are left out")
    .option("--node <id>", "node to copy from (default: a follower)", parseId)
    .option("--stale", "copy even if the node has no leader; the data may be stale")
    .option("--dir <dir>", "instead of --endpoints: data directory of a stopped node")
    .option("--accept-changed-file", "with --dir: copy a file that another program has changed")
    .addOption(nodeFlag("extensions"))
    .option("--json", "print the result as JSON")
    .action(async (file: string, options) => {
      if (options.all === true) finish(await exportAll(file, options, output));
      else await exportOne(file, options, output);
    });
}

function taskOf(options: ExportOptions): ExportTask {
  const { dir, acceptChangedFile, node, stale, database, force: mayOverwrite } = options;
  const extensions = readExtensions(options.extension ?? []);
  const source: ExportSource =
    dir === undefined
      ? { kind: "running", connection: clientOptions(options), node, stale }
      : { kind: "stopped", dir, acceptChangedFile };
  return { source, database, extensions, mayOverwrite };
}

async function exportOne(file: string, options: ExportOptions, output: Output): Promise<void> {
  const [task, onEvent] = [taskOf(options), showEvents(output)];
  const exported = await withInterrupt(KEPT, (signal) =>
    exportFile(task, file, { signal, onEvent }),
  );
  report(exported, options, output);
  if (task.database === undefined) await requireOnlyMain(othersOf(task.source), "use --all");
}

/** Exports every database. One that fails is reported, and does not stop the others. */
async function exportAll(dir: string, options: ExportOptions, output: Output): Promise<ExitCode> {
  const [task, onEvent] = [taskOf(options), showEvents(output)];
  const { names, isShard } = await listDatabases(task.source);
  const failed = await withInterrupt(KEPT, (signal) =>
    exportEach(
      task,
      { dir, names, onExported: (one) => report(one, options, output) },
      { signal, onEvent },
    ),
  );
  const lacksShards = isShard && options.thisShard !== true;
  if (lacksShards)
    output.err(
      "this cluster is one shard, so the databases of the others were left out: export each shard with --all --this-shard\n",
    );
  if (failed.length === 0) return lacksShards ? EXIT.failed : EXIT.ok;
  output.err(
    `${failed.length} of ${names.length} databases were not exported intact: ${failed.join(", ")}\n`,
  );
  return EXIT.failed;
}

function report(
  { file, index, bytes, from }: ExportedFile,
  { json }: ExportOptions,
  output: Output,
): void {
  if (json === true) output.out(`${JSON.stringify({ path: resolve(file), index, bytes, from })}\n`);
  else output.out(`${file}: copy of ${from} at log index ${index}, ${bytes} bytes\n`);
}
