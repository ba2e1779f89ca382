/**
 * `balsa export`: copies the database at one log index into a plain SQLite file while the cluster
 * stays online. The file is renamed into place only after it is complete and verified. With
 * `--all`, this is done for one database after another.
 */

import { mkdirSync, statSync } from "node:fs";
import { open } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { type Command, Option } from "commander";
import { chooseSource, exportDatabase } from "../../client/admin/database-export.ts";
import { ofOneCluster } from "../../client/admin/status.ts";
import { type NodeRoute, routeTo, untilRelayed } from "../../client/admin/survey.ts";
import { Databases } from "../../client/database/databases.ts";
import { openCredentials } from "../../client/options/options.ts";
import { toPlainFile } from "../../engine/offline/plain-file.ts";
import { copyStopped, listStopped } from "../../engine/shared/copies/export-database.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import {
  type FileWorker,
  withFileWorker,
} from "../../engine/supervisor/children/file-worker-client.ts";
import { hasPreviousVersion } from "../../log/identity-store.ts";
import { MAIN } from "../../model/databases.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { requireLocalSpace } from "../../recovery/local-space.ts";
import { prepareStopped } from "../../server/convert-directory.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, writeFully } from "../../std/files.ts";
import {
  type ConnectionOptions,
  databaseOptions,
  securityOf,
  withAdmin,
  withDatabase,
} from "../connection-options.ts";
import { checkTarget, createDatabaseFile, warnAboutNamed } from "../files.ts";
import { nodeFlag, parseId } from "../options.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  errorText,
  type Finish,
  failLocally,
  Interrupted,
  type Output,
} from "../result.ts";
import { checkInterrupt } from "../shutdown.ts";

interface ExportOptions extends ConnectionOptions {
  /** Data directory of a stopped node, used instead of `endpoints`. */
  readonly dir?: string;
  readonly acceptChangedFile?: boolean;
  readonly node?: number;
  readonly stale?: boolean;
  readonly extension?: readonly ExtensionOptions[];
  readonly force?: boolean;
  readonly json?: boolean;
}

interface TakenCopy {
  /** The copy contains all log entries up to this one. */
  readonly index: number;
  /** Where the copy came from, for use in messages. */
  readonly from: string;
  /** Why the database is quarantined, and which writes the copy lacks. */
  readonly problem?: string | undefined;
}

const STATUS_MS_MAX = 5_000;

const COUNT_MS = 2_000;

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
    .option("--node <id>", "node to copy from (default: a follower)", parseId)
    .option("--stale", "copy even if the node has no leader; the data may be stale")
    .option("--dir <dir>", "instead of --endpoints: data directory of a stopped node")
    .option("--accept-changed-file", "with --dir: copy a file that another program has changed")
    .addOption(nodeFlag("extensions"))
    .option("--json", "print the result as JSON")
    .action(async (file: string, options) => {
      if (options.all === true) finish(await exportAll(file, options, output));
      else await exportFile(file, options, output);
    });
}

/** Exports the database, and returns the index of the last log entry included in the file. */
export function exportFile(
  target: string,
  options: ExportOptions,
  output: Output,
): Promise<number> {
  const extensions = readExtensions(options.extension ?? []);
  return withFileWorker({ dir: dirname(resolve(target)), extensions }, (worker) =>
    exportOne(target, options, output, worker),
  );
}

/** Exports every database. One that fails is reported, and does not stop the others. */
async function exportAll(dir: string, options: ExportOptions, output: Output): Promise<ExitCode> {
  const extensions = readExtensions(options.extension ?? []);
  if (options.dir !== undefined) prepareStopped(options.dir);
  const named =
    options.dir === undefined
      ? await listRunning(options, output)
      : await listStopped(options.dir, options.acceptChangedFile).catch(failLocally);
  const targets = [MAIN, ...named].map(
    (database) => [database, join(dir, `${database}.db`)] as const,
  );
  mkdirSync(dir, { recursive: true, mode: PRIVATE_DIRECTORY });
  for (const [, target] of targets) checkTarget(resolve(target), options.force === true);
  const failed: string[] = [];
  await withFileWorker({ dir: resolve(dir), extensions }, async (worker) => {
    for (const [database, target] of targets) {
      await exportOne(target, { ...options, database }, output, worker).catch((error) => {
        if (error instanceof Interrupted) throw error;
        output.err(`database "${database}" was not exported intact: ${errorText(error)}\n`);
        failed.push(database);
      });
    }
  });
  if (failed.length === 0) return EXIT.ok;
  output.err(
    `${failed.length} of ${targets.length} databases were not exported intact: ${failed.join(", ")}\n`,
  );
  return EXIT.failed;
}

function listRunning(options: ExportOptions, output: Output): Promise<string[]> {
  return withDatabase(options, async ({ databases }) => {
    if (await Databases.isOneShard(databases))
      output.err(
        "warning: this cluster is one shard; run the command for each of the others too\n",
      );
    return databases.list();
  });
}

/** Counts the named databases for a warning, which must not make an export fail. */
async function countOthers(options: ExportOptions): Promise<number> {
  const listed =
    options.dir === undefined
      ? withDatabase(options, ({ databases }) =>
          databases.list({ consistency: "stale", deadlineMs: COUNT_MS }),
        )
      : listStopped(options.dir, true);
  return (await listed.catch(() => [])).length;
}

async function exportOne(
  target: string,
  options: ExportOptions,
  output: Output,
  worker: FileWorker,
): Promise<number> {
  const path = resolve(target);
  checkTarget(path, options.force === true);
  const { index, from, problem } = await createDatabaseFile(
    path,
    options.force === true,
    async (part, signal) => {
      const taken = await takeCopy(options, part, output, signal);
      output.progress({ step: "checking and compacting the copy" });
      if (options.database === undefined) warnAboutNamed(await countOthers(options), output);
      const warning = await toPlainFile(worker, part, options.database ?? MAIN).catch((error) => {
        if (taken.problem === undefined) throw error;
        return `the file is damaged and has been kept as it is, with Balsa's tables: ${errorText(error)}`;
      });
      if (warning !== null) output.err(`warning: ${warning}\n`);
      await checkInterrupt(signal);
      return taken;
    },
  );
  if (problem !== undefined)
    throw new CliError(
      EXIT.failed,
      `${target} was written from ${from}, where the database is out of service: ${problem}`,
    );
  const bytes = statSync(path).size;
  if (options.json === true) output.out(`${JSON.stringify({ path, index, bytes, from })}\n`);
  else output.out(`${target}: copy of ${from} at log index ${index}, ${bytes} bytes\n`);
  return index;
}

async function takeCopy(
  options: ExportOptions,
  path: string,
  output: Output,
  signal: AbortSignal,
): Promise<TakenCopy> {
  if (options.dir !== undefined) {
    prepareStopped(options.dir);
    output.progress({ step: `copying the database in ${options.dir}` });
    const { index, problem } = await copyStopped(
      options.dir,
      path,
      options.acceptChangedFile,
      options.database,
      hasPreviousVersion(options.dir),
    ).catch(failLocally);
    return { index, from: options.dir, problem };
  }
  const { route, address } = await chooseNode(options);
  const { stale = false, deadlineMs: silenceMs } = options;
  const step = `copying from ${address}`;
  output.progress({ step });
  const file = await open(path, "w", PRIVATE_FILE);
  try {
    let received = 0;
    const request = {
      ...route,
      tls: openCredentials(securityOf(options)),
      database: options.database,
      stale,
      asIs: true,
      silenceMs,
      signal,
    };
    const { index, node, problem } = await untilRelayed(() =>
      exportDatabase(request, async (piece, { bytes }) => {
        if (received === 0)
          await requireLocalSpace(dirname(path), spaceFor(piece, bytes), "choose a larger disk");
        await writeFully(file, piece, received);
        received += piece.length;
        output.progress({ step, done: received, total: bytes });
      }),
    );
    return { index, from: `node ${node} at ${address}`, problem };
  } finally {
    await file.close();
  }
}

/** Returns the space for a file with this header, and for its compacted copy. */
function spaceFor(header: Uint8Array, bytes: number): number {
  const fields = Buffer.concat([header], 40);
  const [pageBytes, freePages] = [fields.readUInt16BE(16), fields.readUInt32BE(36)];
  // SQLite stores a page size of 65,536 as 1.
  return bytes + Math.max(0, bytes - freePages * (pageBytes === 1 ? 65_536 : pageBytes));
}

async function chooseNode(options: ExportOptions): Promise<{ route: NodeRoute; address: string }> {
  const { node } = options;
  const all = await withAdmin({ ...options, deadlineMs: STATUS_MS_MAX }, (admin) => admin.status());
  const nodes = ofOneCluster(all.nodes, options.endpoints);
  const found = chooseSource(nodes, node, options.database);
  if (found !== undefined) return { route: routeTo(nodes, found), address: found.address };
  const states = nodes.map(({ endpoint, status, error }) => {
    if (status === null) return `${endpoint}: ${error.message}`;
    return `node ${status.id} at ${endpoint}: ${status.unavailableReason ?? status.role}`;
  });
  const which = node === undefined ? "no node can be copied" : `node ${node} cannot be copied`;
  throw new CliError(EXIT.noCluster, `${which}: ${states.join("; ")}`);
}
