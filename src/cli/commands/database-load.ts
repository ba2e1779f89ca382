/**
 * Loads one database into a running cluster: from a file for `balsa database import`, from the
 * archive for `restore`, or from another database for `create --from`.
 */

import { statSync } from "node:fs";
import { mkdtemp, open, readdir, rename, rm } from "node:fs/promises";
import { hostname, tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { type Command, Option } from "commander";
import { type AcceptedRisks, requireIntact } from "../../archive/restore.ts";
import { Databases } from "../../client/databases.ts";
import type { FileSink, LoadTarget } from "../../client/load-database.ts";
import { requestAutoVacuum, vacuumInto } from "../../engine/shared/content/whole-file.ts";
import { extractDatabase } from "../../engine/shared/copies/export-database.ts";
import { copySeed } from "../../engine/shared/copies/import-database.ts";
import { withDatabaseFile } from "../../engine/shared/sqlite/database-file.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { Catalog, catalogPath } from "../../engine/shared/tables/catalog.ts";
import { withFileWorker } from "../../engine/supervisor/children/file-worker-client.ts";
import { checkDatabaseName, MAIN } from "../../model/databases.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { type ClusterOption, chooseArchive, clusterOption } from "../chosen-archive.ts";
import { confirm } from "../confirm.ts";
import { type ConnectionOptions, withAdmin, withDatabases } from "../connection-options.ts";
import { requireLocalSpace } from "../files.ts";
import { archiveKeyOption, extensionOption } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { checkImport } from "../seed-directories.ts";
import { withInterrupt } from "../shutdown.ts";
import {
  acceptForkOption,
  otherEngineOption,
  reportRestore,
  restoreFiles,
  type TargetOptions,
  targetOf,
  targetOptions,
} from "./restore.ts";

interface LoadOptions extends ConnectionOptions {
  readonly extension?: readonly ExtensionOptions[];
  readonly replace?: boolean;
  readonly yes?: boolean;
}

interface RestoreOptions extends LoadOptions, TargetOptions, ClusterOption, AcceptedRisks {
  readonly archive?: string;
  readonly as?: string;
}

const PART_BYTES = 256 * 1024;
const ALL_OR_NOTHING = "the database has either all of the file or none of it";
const ELSEWHERE = "free up space, or set TMPDIR to a directory on a larger disk";

export function fork(
  name: string,
  from: string,
  options: ConnectionOptions,
  output: Output,
): Promise<void> {
  return withInterrupt(ALL_OR_NOTHING, (signal) =>
    withDatabases(options, (db) =>
      db.databases.create(name, {
        from,
        signal,
        onCopyProgress: ({ bytes: done, totalBytes: total }) =>
          output.progress({ step: done === 0 ? "preparing the copy" : "copying", done, total }),
      }),
    ),
  );
}

export function defineImport(command: Command, output: Output): void {
  command
    .argument("<name>", "database to create or replace")
    .argument("<file>", "SQLite file; must not be open in another program")
    .option("--replace", "replace the content of an existing database, after asking")
    .option("--yes", "do not ask")
    .addOption(extensionOption())
    .action((name, file, options) => importFile(name, file, options, output));
}

export function defineRestore(command: Command, output: Output): void {
  targetOptions(command.argument("<name>", "database to restore"))
    .option("--as <name>", "create a new database with this name")
    .addOption(
      new Option("--replace", "replace the database's content instead, after asking").conflicts(
        "as",
      ),
    )
    .option("--yes", "do not ask")
    .addOption(
      new Option(
        "--archive <url>",
        "the archive; by default, the one that the cluster writes to",
      ).env("BALSA_ARCHIVE"),
    )
    .addOption(clusterOption())
    .addOption(archiveKeyOption())
    .addOption(extensionOption())
    .addOption(otherEngineOption())
    .addOption(acceptForkOption())
    .action((name, options) => restore(name, options, output));
}

async function restore(name: string, options: RestoreOptions, output: Output): Promise<void> {
  const target = targetOf(options);
  const { as: to = name, replace = false } = options;
  for (const one of [name, to]) checkDatabaseName(one);
  if (options.as === undefined && !replace)
    throw new CliError(EXIT.usage, "specify either --as NAME for a new database, or --replace");
  if (replace && options.yes !== true)
    await confirm(`this discards all later writes to the database ${name}`, name, output);
  const cluster =
    options.cluster ?? (await withAdmin(options, (admin) => admin.leader())).clusterId;
  const url = options.archive ?? (await archiveOfCluster(options, output));
  const archive = await chooseArchive(url, { ...options, cluster });
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  let [identity, isUntrusted]: [string | undefined, boolean] = [undefined, false];
  const into = {
    name: to,
    replace,
    from: name,
    identity: () => identity,
    wasUntrusted: () => isUntrusted,
  };
  const restored = await load(into, options, output, async (path, signal, sink) => {
    const beforeFetch = async (sizes: ReadonlyMap<string, number>) => {
      const total = [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0);
      await requireLocalSpace(dirname(path), total, ELSEWHERE);
      await sink.expect(sizes.get(name) ?? 0);
    };
    const task = { ...options, archive, target, extensions, database: name, beforeFetch };
    const result = await withFileWorker({ dir: dirname(path), extensions, signal }, (worker) =>
      restoreFiles({ ...task, worker }, path, output, signal),
    );
    requireIntact(result);
    withDatabaseFile(catalogPath(path), {}, (file) => {
      const catalog = new Catalog(file);
      [identity, isUntrusted] = [
        catalog.identityOf(name),
        catalog.limits.stored(name).untrusted === true,
      ];
    });
    extractDatabase(path, name);
    return result;
  });
  reportRestore(`${to}: the database ${name}`, restored, {}, output);
}

/** Returns the URL of the leader's archive. @throws CliError if it has none */
function archiveOfCluster(options: ConnectionOptions, output: Output): Promise<string> {
  return withAdmin(options, async (admin) => {
    const { id, archive } = await admin.leader();
    if (archive === undefined)
      throw new CliError(EXIT.usage, "the cluster has no archive: specify one with --archive URL");
    output.err(`using the archive of node ${id}; --archive URL selects another location\n`);
    return (await admin.archiveRanges(id)).url;
  });
}

/** Creates or replaces a database from an SQLite file, after the checks of `balsa import`. */
async function importFile(
  name: string,
  file: string,
  options: LoadOptions,
  output: Output,
): Promise<void> {
  const { replace = false } = options;
  if (replace && options.yes !== true)
    await confirm(`this discards all data of the database ${name}`, name, output);
  const source = resolve(file);
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  await load({ name, replace }, options, output, async (path, signal, sink) => {
    const bytes = statSync(source, { throwIfNoEntry: false })?.size ?? 0;
    // A named database is rebuilt, which needs a second copy.
    await requireLocalSpace(dirname(path), name === MAIN ? bytes : 2 * bytes, ELSEWHERE);
    await sink.expect(bytes);
    await copySeed(
      source,
      [path],
      (done, total) => output.progress({ step: "copying", done, total }),
      signal,
    );
    checkImport(source, path, extensions, output);
    const isRebuilt = withDatabaseFile(path, { extensions }, (database) => {
      if (name === MAIN || !requestAutoVacuum(database)) return false;
      output.progress({ step: "compacting the copy" });
      vacuumInto(database, `${path}.rebuilt`);
      return true;
    });
    if (isRebuilt) await rename(`${path}.rebuilt`, path);
  });
  output.out(`${replace ? "replaced" : "created"} database ${name}\n`);
}

/**
 * Calls `write` to make a temporary file, and uploads it. A wrong name is reported before `write`
 * is called.
 */
function load<T>(
  target: LoadTarget,
  options: LoadOptions,
  output: Output,
  write: (path: string, signal: AbortSignal, sink: FileSink) => Promise<T>,
): Promise<T> {
  return withInterrupt(ALL_OR_NOTHING, async (signal) => {
    const dir = await createScratchDirectory();
    const path = join(dir, "load.db");
    let result: T | undefined;
    try {
      await withDatabases(options, (db) =>
        Databases.load(db.databases, target, { signal }, async (sink) => {
          result = await write(path, signal, sink);
          const file = await open(path);
          try {
            // From here on, a killed command leaves no local file.
            await rm(dir, { recursive: true, force: true });
            const { size: total } = await file.stat();
            let done = 0;
            for await (const part of file.createReadStream({ highWaterMark: PART_BYTES })) {
              await sink.write(part, done, total);
              done += part.length;
              output.progress({ step: "uploading", done, total });
            }
          } finally {
            await file.close();
          }
        }),
      );
      return result as T;
    } finally {
      await rm(dir, { recursive: true, force: true });
    }
  });
}

/** Creates a temporary directory, and removes those that killed commands have left on this host. */
async function createScratchDirectory(): Promise<string> {
  // Containers can share the directory without sharing their process ids.
  const prefix = `balsa-load-${hostname()}-`;
  for (const name of await readdir(tmpdir()).catch(() => [])) {
    const pid = name.startsWith(prefix) && /^(\d+)-\w{6}$/.exec(name.slice(prefix.length))?.[1];
    if (typeof pid !== "string" || isRunning(Number(pid))) continue;
    await rm(join(tmpdir(), name), { recursive: true, force: true }).catch(() => {});
  }
  return mkdtemp(join(tmpdir(), `${prefix}${process.pid}-`));
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return (error as NodeJS.ErrnoException).code !== "ESRCH";
  }
}
