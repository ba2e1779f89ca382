/**
 * Loads one database into a running cluster: from a file for `balsa database import`, from the
 * archive for `rewind`, or from another database for `create --from`.
 */

import { statSync } from "node:fs";
import { type FileHandle, mkdtemp, open, readdir, rename, rm } from "node:fs/promises";
import { hostname, tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import type { Command } from "commander";
import { Databases } from "../../client/database/databases.ts";
import type { LoadTarget } from "../../client/database/load-database.ts";
import { requestAutoVacuum, vacuumInto } from "../../engine/shared/content/whole-file.ts";
import { copySeed } from "../../engine/shared/copies/import-database.ts";
import { withDatabaseFile } from "../../engine/shared/sqlite/database-file.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { MAIN } from "../../model/databases.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { requireLocalSpace } from "../../recovery/local-space.ts";
import { checkImport } from "../../recovery/seed-directories.ts";
import { confirm } from "../confirm.ts";
import { type ConnectionOptions, withDatabases } from "../connection-options.ts";
import { nodeFlag } from "../options.ts";
import { type Output, showEvents } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";

export interface LoadOptions extends ConnectionOptions {
  readonly extension?: readonly ExtensionOptions[];
  readonly replace?: boolean;
  readonly yes?: boolean;
}

const PART_BYTES = 256 * 1024;
const ALL_OR_NOTHING = "the database has either all of the file or none of it";
export const ELSEWHERE = "free up space, or set TMPDIR to a directory on a larger disk";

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
    .addOption(nodeFlag("extensions"))
    .action((name, file, options) => importFile(name, file, options, output));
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
  await load({ name, replace }, options, output, async (path, signal, expect) => {
    const bytes = statSync(source, { throwIfNoEntry: false })?.size ?? 0;
    // A named database is rebuilt, which needs a second copy.
    await requireLocalSpace(dirname(path), name === MAIN ? bytes : 2 * bytes, ELSEWHERE);
    await expect(bytes);
    await copySeed(
      source,
      [path],
      (done, total) => output.progress({ step: "copying", done, total }),
      signal,
    );
    checkImport(source, path, extensions, showEvents(output));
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
export function load<T>(
  target: LoadTarget,
  options: LoadOptions,
  output: Output,
  write: (
    path: string,
    signal: AbortSignal,
    expect: (bytes: number) => Promise<void>,
  ) => Promise<T>,
): Promise<T> {
  return withInterrupt(ALL_OR_NOTHING, async (signal) => {
    const dir = await createScratchDirectory();
    const path = join(dir, "load.db");
    let result: T | undefined;
    let opened: FileHandle | undefined;
    try {
      await withDatabases(options, (db) =>
        Databases.load(db.databases, target, { signal }, async (expect) => {
          result = await write(path, signal, expect);
          const file = await open(path);
          opened = file;
          // From here on, a killed command leaves no local file.
          await rm(dir, { recursive: true, force: true });
          const { size: total } = await file.stat();
          return async (upload) => {
            for (let done = 0; done < total; ) {
              const { buffer, bytesRead } = await file.read(
                Buffer.allocUnsafe(PART_BYTES),
                0,
                PART_BYTES,
                done,
              );
              if (bytesRead === 0) throw new Error("the temporary file is truncated");
              await upload.write(buffer.subarray(0, bytesRead), [done], total);
              done += bytesRead;
              output.progress({ step: "uploading", done, total });
            }
          };
        }),
      );
      return result as T;
    } finally {
      await opened?.close();
      await rm(dir, { recursive: true, force: true });
    }
  });
}

/** Creates a temporary directory, and removes those that killed commands have left on this host. */
export async function createScratchDirectory(): Promise<string> {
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
