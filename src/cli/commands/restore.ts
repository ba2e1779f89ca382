/**
 * `balsa restore`: restores any point in time from an archive, into a plain SQLite file or the data
 * directories of a new cluster.
 */

import { resolve } from "node:path";
import { type Command, Option } from "commander";
import type { Archive } from "../../archive/archive.ts";
import {
  forkText,
  formatTime,
  planRestore,
  type RestorePlan,
  type RestoreTarget,
  timeOfCopy,
} from "../../archive/coverage.ts";
import { findDeparture, requireCurrent } from "../../archive/departure.ts";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { failLocally } from "../../model/operator.ts";
import { waitForTarget } from "../../recovery/archive-waits.ts";
import { namedText, requireOnlyMain } from "../../recovery/left-out.ts";
import { restoreCluster, restoreToFile } from "../../recovery/restore.ts";
import { type DataDirectories, requireEmpty } from "../../recovery/seed-directories.ts";
import { selectArchive } from "../../recovery/select-archive.ts";
import {
  archiveUrl,
  type ClusterOption,
  clusterOption,
  readArchives,
  URL_TEXT,
} from "../chosen-archive.ts";
import { contextOption } from "../context.ts";
import { databaseOption, nodeFlag, parseDirectories, parseInteger, parseTime } from "../options.ts";
import { reportLost, reportRestore } from "../restore-report.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output, showEvents } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";

export interface TargetOptions {
  readonly before?: number;
  readonly at?: number;
  readonly index?: number;
  readonly latest?: boolean;
}

interface RestoreOptions extends TargetOptions, ClusterOption, AcceptedRisks {
  readonly plan?: boolean;
  readonly recheck?: boolean;
  readonly rollForwardLimit?: boolean;
  readonly database?: string;
  readonly without?: readonly string[];
  /** Data directories of a new cluster, by node id. */
  readonly node?: DataDirectories;
  readonly force?: boolean;
  readonly json?: boolean;
  readonly extension?: readonly ExtensionOptions[];
}

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description(
      "restore any point in time from an archive into a plain SQLite file or a new cluster",
    )
    .argument("[url]", URL_TEXT)
    .argument("[file]", "file to create");
  targetOptions(command)
    .option(
      "--node <id=dir>",
      "restore to a new cluster instead of a file: a node's id and data directory; repeat the option for each node",
      parseDirectories,
    )
    .addOption(databaseOption().conflicts("node"))
    .option(
      "--without <database>",
      "with --node: leave a database out; it is out of service until it is replaced",
      (name: string, earlier: string[] = []) => [...earlier, name],
    )
    .option("--plan", "only show what would be read")
    .addOption(contextOption())
    .addOption(clusterOption())
    .addOption(nodeFlag("archiveKey"))
    .addOption(nodeFlag("extensions"))
    .addOption(otherEngineOption())
    .addOption(acceptForkOption())
    .option(
      "--recheck",
      "check the pages and values of the base copy, and use an older one if needed",
    )
    .option("--keep-damaged", "write the file even if it has damaged pages; the exit status is 1")
    .option(
      "--no-roll-forward-limit",
      "wait for a write that takes far longer than it did in the cluster",
    )
    .option("--force", "replace an existing file")
    .option("--json", "print the result as JSON")
    .action(async (url: string | undefined, file: string | undefined, options) =>
      finish(await restore(...withVariable(url, file), options, output)),
    );
}

/** Adds the options that `targetOf` reads. */
export function targetOptions(command: Command): Command {
  return command
    .option(
      "--before <n>",
      "everything before this write of balsa archive search",
      parseInteger(2, Number.MAX_SAFE_INTEGER),
    )
    .option(
      "--at <time>",
      "everything committed up to this time, such as 2026-12-18T14:05:00Z",
      parseTime,
    )
    .option(
      "--index <n>",
      "everything up to this log entry",
      parseInteger(1, Number.MAX_SAFE_INTEGER),
    )
    .option("--latest", "everything that was archived");
}

export function acceptForkOption(): Option {
  const text = "restore entries that may belong to a second cluster with the same id";
  return new Option("--accept-fork", text);
}

export function otherEngineOption(): Option {
  const text =
    "apply writes that the cluster executed with a different SQLite version, platform or set of extensions";
  return new Option("--allow-other-engine", `${text}; stored values may differ`);
}

/**
 * Assigns the positional arguments. If BALSA_ARCHIVE supplies the URL, a single argument may be the
 * file.
 */
function withVariable(
  url: string | undefined,
  file: string | undefined,
): [string | undefined, string | undefined] {
  const isFile = url !== undefined && file === undefined && !/^\w+:/.test(url);
  return isFile ? [undefined, url] : [url, file];
}

/** Returns the point to restore to. @throws CliError unless exactly one was given */
export function targetOf({ before, at, index, latest }: TargetOptions): RestoreTarget {
  const given = [before, at, index, latest].filter((one) => one !== undefined);
  if (given.length !== 1) {
    throw new CliError(
      EXIT.usage,
      "specify the point to restore to: --before N, --at TIME, --index N or --latest",
    );
  }
  if (before !== undefined) return { kind: "index", index: before - 1 };
  if (at !== undefined) return { kind: "time", timeMs: at };
  return index === undefined ? { kind: "latest" } : { kind: "index", index };
}

async function restore(
  url: string | undefined,
  file: string | undefined,
  options: RestoreOptions,
  output: Output,
): Promise<ExitCode> {
  const wanted = targetOf(options);
  const { node: places, extension = [] } = options;
  if (places !== undefined) requireEmpty(places, { resumes: true });
  const location = archiveUrl(url, options);
  const archives = await readArchives(location, options);
  const archive = selectArchive(archives, options.cluster);
  const warning = await requireCurrent(location, archive, wanted).catch(failLocally);
  if (warning !== null) output.err(`warning: ${warning}\n`);
  const extensions = readExtensions(extension).map(learnNames);
  const onEvent = showEvents(output);
  const target = await waitForTarget(archive, wanted, onEvent);
  if (options.plan === true) {
    return showPlan(await planRestore(archive, target).catch(failLocally), options, output);
  }
  if ((file === undefined) === (places === undefined)) {
    throw new CliError(EXIT.usage, "specify either the file to create or --node for a new cluster");
  }
  if (options.without !== undefined && places === undefined)
    throw new CliError(
      EXIT.usage,
      "--without needs --node; to restore one database, use --database",
    );
  const rechecks = options.recheck === true || options.keepDamaged === true;
  // A file is checked after the roll-forward, by `toPlainFile`.
  const usual = places === undefined ? "checksums" : "pages";
  const copyCheck = rechecks ? "values" : usual;
  const task = { ...options, archive, target, extensions, copyCheck } as const;
  if (places !== undefined) {
    if (options.keepDamaged === true) {
      const message = "--keep-damaged writes only a file: repair it, and then use balsa import";
      throw new CliError(EXIT.usage, message);
    }
    const sequel = {
      archives: archives.filter((other) => other !== archive),
      hasLeft: async (one: Archive) => (await findDeparture(location, one)) !== null,
    };
    const restored = await withInterrupt("the data directories are not ready", (signal) =>
      restoreCluster({ ...task, sequel }, places, { signal, onEvent }, { resumes: true }),
    );
    const nodes = `${places.size === 1 ? "node" : "nodes"} ${[...places.keys()].join(", ")}`;
    reportRestore(
      `${nodes} will start as a new cluster with the database`,
      restored,
      options,
      output,
    );
    return reportLost(restored, options.without ?? [], output);
  }
  const path = resolve(file ?? "");
  const restored = await withInterrupt("no file was written", (signal) =>
    restoreToFile(task, path, options.force === true, { signal, onEvent }),
  );
  const isDamaged = restored.damaged.length > 0;
  const what = isDamaged ? "the DAMAGED database" : "the database";
  reportRestore(`${file}: ${what}`, restored, { ...options, path }, output);
  if (isDamaged)
    output.err(`to save what is readable, run: sqlite3 ${file} .recover | sqlite3 repaired.db\n`);
  if (options.database === undefined)
    await requireOnlyMain(
      namedText(restored.namedCount),
      "restore each with --database NAME, or all of them with --node",
    );
  return isDamaged ? EXIT.failed : EXIT.ok;
}

function showPlan(
  { base, copies, logObjects, logBytes, lastIndex }: RestorePlan,
  { json = false }: RestoreOptions,
  output: Output,
): ExitCode {
  const { index, bytes, engineVersion } = base;
  const at = formatTime(timeOfCopy(base));
  for (const warning of [...copies.forks.map(forkText), ...copies.damaged]) {
    output.err(`warning: ${warning}\n`);
  }
  if (json) {
    const copy = { index, time: at, bytes, engineVersion };
    output.out(`${JSON.stringify({ copy, logObjects, logBytes, lastIndex })}\n`);
    return EXIT.ok;
  }
  output.out(
    `copy of the database: entry ${index} (${at}), ${bytes} bytes, made with ${engineVersion}\n`,
  );
  output.out(
    `log: at most ${logObjects} objects with ${logBytes} bytes, up to entry ${lastIndex}\n`,
  );
  return EXIT.ok;
}
