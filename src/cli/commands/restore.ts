/**
 * `balsa restore`: writes the database as of any moment in an archive into a plain SQLite file, or into the directories of a new
 * cluster.
 */

import { rm } from "node:fs/promises";
import { resolve } from "node:path";
import { type Command, InvalidArgumentError, Option } from "commander";
import type { Archive } from "../../archive/archive.ts";
import {
  formatTime,
  planRestore,
  type Restored,
  type RestorePlan,
  type RestoreTarget,
  restoreDatabase,
} from "../../archive/restore.ts";
import { readExtensions } from "../../machine/extension/extension-files.ts";
import { learnNames } from "../../machine/extension/extension-names.ts";
import { makePlain } from "../../machine/import-export/export-database.ts";
import type { ExtensionOptions, KnownExtension } from "../../sql/extension.ts";
import { type ClusterOption, chooseArchive, clusterOption, URL_TEXT } from "../chosen-archive.ts";
import { checkTarget, Progress, removeDatabase, renameDurably } from "../files.ts";
import { extensionOption, parseDirectories, parseWhole } from "../options.ts";
import { CliError, EXIT, type ExitCode, type Finish, failLocally, type Output } from "../result.ts";
import { demandEmpty, type Places, seedDirectories } from "../seed-directories.ts";
import { checkInterrupt, withInterrupt } from "../shutdown.ts";
import { prepareDirectory } from "../start-checks.ts";

interface RestoreOptions extends ClusterOption {
  readonly at?: number;
  readonly index?: number;
  readonly latest?: boolean;
  readonly plan?: boolean;
  /** Data directories of a new cluster, by node id. */
  readonly node?: Places;
  readonly force?: boolean;
  readonly json?: boolean;
  readonly extension?: readonly ExtensionOptions[];
}

const PROGRESS_MS = 1_000;
/**
 * The log of a restored cluster begins this far behind the old one's archive: clients of the old cluster hold indexes of its last
 * writes, and would take older data for newer.
 */
const INDEXES_SKIPPED = 1_000_000_000;

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description(
      "write the database as of any moment in an archive into a plain SQLite file, or start a new cluster with it",
    )
    .argument("[url]", URL_TEXT)
    .argument("[file]", "file to create")
    .addOption(
      new Option(
        "--at <time>",
        "everything written up to this time, such as 2026-12-18T14:05:00Z",
      ).argParser(parseTime),
    )
    .addOption(
      new Option("--index <n>", "everything up to this log entry").argParser(
        parseWhole(1, Number.MAX_SAFE_INTEGER),
      ),
    )
    .option("--latest", "everything that was archived")
    .addOption(
      new Option(
        "--node <id=dir>",
        "instead of the file: id and data directory of a node of a new cluster; repeat the option for each node",
      ).argParser(parseDirectories),
    )
    .option("--plan", "only show what would be read")
    .addOption(clusterOption())
    .addOption(extensionOption())
    .option("--force", "replace an existing file")
    .option("--json", "print the result as JSON")
    .action(async (url: string | undefined, file: string | undefined, options) =>
      finish(await restore(...withVariable(url, file), options, output)),
    );
}

/** With the archive in a variable, the only argument may be the file. */
function withVariable(
  url: string | undefined,
  file: string | undefined,
): [string | undefined, string | undefined] {
  const isFile = url !== undefined && file === undefined && !/^\w+:/.test(url);
  return isFile ? [undefined, url] : [url, file];
}

/** @returns ms since 1970 */
function parseTime(text: string): number {
  const hasZone = /\d(Z|[+-]\d\d:?\d\d)$/i.test(text);
  const timeMs = Date.parse(text);
  if (hasZone && Number.isFinite(timeMs)) return timeMs;
  throw new InvalidArgumentError(
    `"${text}" is not a time with its zone, such as 2026-12-18T14:05:00Z or 2026-12-18T15:05:00+01:00.`,
  );
}

/** @throws CliError */
function targetOf({ at, index, latest }: RestoreOptions): RestoreTarget {
  const given = [at, index, latest].filter((one) => one !== undefined);
  if (given.length !== 1) {
    throw new CliError(EXIT.usage, "give the moment to restore: --at TIME, --index N or --latest");
  }
  if (at !== undefined) return { kind: "time", timeMs: at };
  return index === undefined ? { kind: "latest" } : { kind: "index", index };
}

async function restore(
  url: string | undefined,
  file: string | undefined,
  options: RestoreOptions,
  output: Output,
): Promise<ExitCode> {
  const target = targetOf(options);
  const { node: places, extension = [] } = options;
  if (places !== undefined) demandEmpty(places);
  const archive = await chooseArchive(url, options);
  const extensions = readExtensions(extension).map(learnNames);
  const plan = await planRestore(archive, target).catch(failLocally);
  if (options.plan === true) return showPlan(plan, options, output);
  if ((file === undefined) === (places === undefined)) {
    throw new CliError(EXIT.usage, "give either the file to create, or --node for a new cluster");
  }
  const task = { archive, plan, target, extensions };
  if (places !== undefined) return restoreCluster(task, places, options, output);
  const path = resolve(file ?? "");
  checkTarget(path, options.force === true);
  const restored = await writeDatabase(task, path, options.force === true, output);
  report(`${file}: the database`, restored, { ...options, path }, output);
  return EXIT.ok;
}

/** Creates the data directories of a new cluster. */
async function restoreCluster(
  task: Omit<Task, "path">,
  places: Places,
  options: RestoreOptions,
  output: Output,
): Promise<ExitCode> {
  const [first = ""] = places.values();
  prepareDirectory(first);
  const path = `${resolve(first)}.restored-${process.pid}.db`;
  try {
    const restored = await writeDatabase(task, path, false, output);
    const at = { index: task.plan.archivedIndex + INDEXES_SKIPPED, term: 1 };
    // The first leader sets its own version.
    const settings = { ...restored.settings, machineVersion: "" };
    const { extensions } = task;
    await seedDirectories({ file: path, places, extensions, begin: { at, settings } }, output);
    const nodes = `${places.size === 1 ? "node" : "nodes"} ${[...places.keys()].join(", ")}`;
    report(`${nodes} will start as a new cluster with the database`, restored, options, output);
  } finally {
    await removeDatabase(path);
  }
  return EXIT.ok;
}

/** Writes a plain SQLite file, which gets its name when it is complete and checked. */
export async function writeDatabase(
  task: Omit<Task, "path">,
  path: string,
  mayReplace: boolean,
  output: Output,
): Promise<Restored> {
  const part = `${path}.${process.pid}.part`;
  return withInterrupt(
    async (signal) => {
      const restored = await fill({ ...task, path: part }, output, signal);
      output.err("checking the file\n");
      makePlain(part, task.extensions);
      await checkInterrupt(signal);
      if (mayReplace) {
        for (const suffix of ["-wal", "-shm", "-journal"]) await rm(path + suffix, { force: true });
      } else checkTarget(path, false);
      await renameDurably(part, path);
      return restored;
    },
    () => removeDatabase(part),
  );
}

interface Task {
  readonly archive: Archive;
  readonly plan: RestorePlan;
  readonly target: RestoreTarget;
  readonly path: string;
  readonly extensions: readonly KnownExtension[];
}

async function fill(
  { archive, ...task }: Task,
  output: Output,
  signal: AbortSignal,
): Promise<Restored> {
  const { base, lastIndex } = task.plan;
  output.err(`fetching the copy of ${formatTime(base.timeMs)}\n`);
  const copied = new Progress(output, "fetched");
  let shownMs = performance.now();
  const events = {
    fetched: (done: number, total: number) => copied.show(done, total),
    replayed: async (index: number) => {
      await checkInterrupt(signal);
      if (performance.now() - shownMs < PROGRESS_MS) return;
      shownMs = performance.now();
      output.err(`replayed up to entry ${index} of at most ${lastIndex}\n`);
    },
  };
  return restoreDatabase(archive, { ...task, events }).catch(failLocally);
}

function showPlan(
  { base, logObjects, logBytes, lastIndex }: RestorePlan,
  { json = false }: RestoreOptions,
  output: Output,
): ExitCode {
  const { index, timeMs, bytes, machineVersion } = base;
  const at = formatTime(timeMs);
  if (json) {
    const copy = { index, time: at, bytes, machineVersion };
    output.out(`${JSON.stringify({ copy, logObjects, logBytes, lastIndex })}\n`);
    return EXIT.ok;
  }
  output.out(
    `copy of the database: entry ${index} of ${at}, ${bytes} bytes, made with ${machineVersion}\n`,
  );
  output.out(
    `log: at most ${logObjects} objects with ${logBytes} bytes, up to entry ${lastIndex}\n`,
  );
  return EXIT.ok;
}

function report(
  what: string,
  { index, timeMs, replayed, contentChecks }: Restored,
  { json = false, path }: { readonly json?: boolean; readonly path?: string },
  output: Output,
): void {
  const at = formatTime(timeMs);
  if (json) {
    const result = { path, index, time: at, replayed, contentChecks };
    return output.out(`${JSON.stringify(result)}\n`);
  }
  const checks = contentChecks === 0 ? "" : `, ${contentChecks} checks of the whole content passed`;
  output.out(`${what} as of entry ${index}, written at ${at}\n`);
  output.out(`${replayed} entries replayed${checks}\n`);
  output.out(`verified up to entry ${index}\n`);
}
