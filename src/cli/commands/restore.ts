/**
 * `balsa restore`: restores any point in time from an archive, into a plain SQLite file or the data
 * directories of a new cluster.
 */

import { dirname, join, resolve } from "node:path";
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
import type { Leftovers } from "../../archive/fetch-copy.ts";
import { type AcceptedRisks, adviseRecheck, type Restored } from "../../archive/restore.ts";
import { contextOption } from "../../deploy/folder/saved-cluster.ts";
import { toPlainFile } from "../../engine/offline/plain-file.ts";
import {
  countNamed,
  extractDatabase,
  makePlainInPlace,
} from "../../engine/shared/copies/export-database.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { withFileWorker } from "../../engine/supervisor/children/file-worker-client.ts";
import { MAIN } from "../../model/databases.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { type RestoreTask, restoreCluster, restoreFiles } from "../../recovery/restore.ts";
import {
  RESTORE_SCRATCH,
  RESTORED_FILE,
  withRestoreScratch,
} from "../../recovery/restore-scratch.ts";
import { type DataDirectories, requireEmpty } from "../../recovery/seed-directories.ts";
import { sleep } from "../../std/timers.ts";
import { type ClusterOption, chooseArchive, clusterOption, URL_TEXT } from "../chosen-archive.ts";
import { checkTarget, followLink, publishDatabase, warnAboutNamed } from "../files.ts";
import { databaseOption, nodeFlag, parseDirectories, parseInteger, parseTime } from "../options.ts";
import { reportLost, reportRestore } from "../restore-report.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  type Finish,
  failLocally,
  type Output,
  showEvents,
} from "../result.ts";
import { checkInterrupt, withInterrupt } from "../shutdown.ts";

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

/** The nodes upload every ten seconds by default. */
const UPLOAD_WAIT_MS = 15_000;
const POLL_MS = 500;
/** An older target is beyond the archive because the cluster has stopped, or is idle. */
const RECENT_MS = 3_600_000;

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

/**
 * Waits briefly if the target is beyond the archive, because the nodes upload only every few
 * seconds. Any error is left for the restore to report.
 *
 * @param completeAtMs a time up to which the archive is known to have all writes
 */
export async function waitForTarget(
  archive: Archive,
  target: RestoreTarget,
  output: Output,
  completeAtMs: number | null = null,
): Promise<RestoreTarget> {
  if (target.kind === "latest") return target;
  const ageMs = target.kind === "time" ? Date.now() - target.timeMs : 0;
  const mayArrive = completeAtMs === null && ageMs >= 0 && ageMs < RECENT_MS;
  for (const endMs = performance.now() + UPLOAD_WAIT_MS; ; await sleep(POLL_MS)) {
    const end: string | undefined = await planRestore(archive, target).then(
      () => undefined,
      (error) => error.facts?.archiveEnd,
    );
    if (end === undefined) return target;
    // The cluster was idle between its last entry and the target.
    if (target.kind === "time" && target.timeMs <= (completeAtMs ?? 0))
      return { kind: "index", index: Number(end) };
    if (target.kind === "index" && completeAtMs !== null)
      throw new CliError(EXIT.usage, `the cluster's last write is ${end}: check the number`);
    if (!mayArrive || performance.now() > endMs) return target;
    output.progress({ step: "waiting for the archive" });
  }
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
  const archive = await chooseArchive(url, options);
  const extensions = readExtensions(extension).map(learnNames);
  const target = await waitForTarget(archive, wanted, output);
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
    const restored = await withInterrupt("the data directories are not ready", (signal) =>
      restoreCluster(task, places, { signal, onEvent: showEvents(output) }, { resumes: true }),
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
  checkTarget(path, options.force === true);
  const restored = await restoreToFile(task, path, options.force === true, output);
  const isDamaged = restored.damaged.length > 0;
  const what = isDamaged ? "the DAMAGED database" : "the database";
  reportRestore(`${file}: ${what}`, restored, { ...options, path }, output);
  if (!isDamaged) return EXIT.ok;
  output.err(`to save what is readable, run: sqlite3 ${file} .recover | sqlite3 repaired.db\n`);
  return EXIT.failed;
}

/** Restores one database to a plain file, which gets its name only once it is complete. */
function restoreToFile(
  task: RestoreTask,
  given: string,
  mayOverwrite: boolean,
  output: Output,
): Promise<Restored> {
  const { extensions, database = MAIN } = task;
  const onEvent = showEvents(output);
  const path = followLink(given, mayOverwrite);
  const write = (part: string, leftovers: Leftovers | undefined, signal: AbortSignal) =>
    withFileWorker({ dir: dirname(part), extensions, signal, isScratch: true }, async (worker) => {
      const one = { ...task, database, worker, leftovers };
      const result = await restoreFiles(one, part, { signal, onEvent });
      if (task.database === undefined) warnAboutNamed(countNamed(part), output);
      extractDatabase(part, database);
      const isDamaged = result.damaged.length > 0;
      if (isDamaged) makePlainInPlace(part);
      const warning = isDamaged
        ? null
        : await toPlainFile(worker, part, database).catch(adviseRecheck);
      await checkInterrupt(signal);
      if (warning === null) return result;
      output.err(`warning: ${warning}\n`);
      return { ...result, warnings: [...result.warnings, warning] };
    });
  return withInterrupt("no file was written", (signal) =>
    withRestoreScratch(
      `${path}.${RESTORE_SCRATCH}`,
      { signal, onEvent },
      async (dir, leftovers) => {
        const part = join(dir, RESTORED_FILE);
        const restored = await write(part, leftovers, signal);
        await publishDatabase(part, path, mayOverwrite);
        return restored;
      },
    ),
  );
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
