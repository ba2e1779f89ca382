/** Loads one database into a running cluster, from a file that is prepared on this machine. */

import { statSync } from "node:fs";
import { type FileHandle, open, rename, rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { Databases } from "../client/database/databases.ts";
import type { LoadTarget } from "../client/database/load-database.ts";
import type { Database } from "../client/index.ts";
import { requestAutoVacuum, vacuumInto } from "../engine/shared/content/whole-file.ts";
import { addChecksums, suspendChecksums } from "../engine/shared/copies/checksum-files.ts";
import { eraseUnused } from "../engine/shared/copies/erase-unused.ts";
import { copySeed } from "../engine/shared/copies/import-database.ts";
import { withDatabaseFile } from "../engine/shared/sqlite/database-file.ts";
import { MAIN } from "../model/databases.ts";
import type { KnownExtension } from "../model/extension.ts";
import type { Operation } from "../model/operator.ts";
import { createScratchDirectory, ELSEWHERE, requireLocalSpace } from "./local-space.ts";
import { checkImport } from "./seed-directories.ts";

export interface FileLoad extends Pick<LoadTarget, "name" | "replace"> {
  /** The path of an SQLite file. */
  readonly source: string;
  readonly extensions: readonly KnownExtension[];
}

const PART_BYTES = 256 * 1024;

/** Creates or replaces a database from an SQLite file, after the checks of `checkImport`. */
export function loadFile(
  db: Database,
  { name, replace, source, extensions }: FileLoad,
  operation: Operation,
): Promise<void> {
  const { signal, onEvent } = operation;
  return load(db, { name, replace }, operation, async (path, expect) => {
    const bytes = statSync(source, { throwIfNoEntry: false })?.size ?? 0;
    // The file is rebuilt, which needs a second copy.
    await requireLocalSpace(dirname(path), 2 * bytes, ELSEWHERE);
    await expect(bytes);
    await copySeed(
      source,
      [path],
      (done, total) => onEvent({ kind: "progress", progress: { step: "copying", done, total } }),
      signal,
    );
    checkImport(source, path, extensions, onEvent);
    const isRebuilt = withDatabaseFile(path, { extensions }, (database) => {
      if (name === MAIN || !requestAutoVacuum(database)) return false;
      onEvent({ kind: "progress", progress: { step: "compacting the copy" } });
      vacuumInto(database, `${path}.rebuilt`, { withChecksums: true });
      return true;
    });
    if (isRebuilt) await rename(`${path}.rebuilt`, path);
    else addChecksums(path, extensions);
  });
}

/**
 * Calls `write` to make a temporary file, and uploads it. A wrong name is reported before `write`
 * is called.
 */
export async function load<T>(
  db: Database,
  target: LoadTarget,
  { signal, onEvent }: Operation,
  write: (path: string, expect: (bytes: number) => Promise<void>) => Promise<T>,
): Promise<T> {
  const dir = await createScratchDirectory();
  const path = join(dir, "load.db");
  let result: T | undefined;
  let opened: FileHandle | undefined;
  try {
    await Databases.load(db.databases, target, { signal }, async (expect) => {
      result = await write(path, expect);
      eraseUnused(path);
      suspendChecksums(path);
      const file = await open(path);
      opened = file;
      // From here on, a killed process leaves no local file.
      await rm(dir, { recursive: true, force: true });
      const { size: total } = await file.stat();
      return async (upload) => {
        for (let done = 0; done < total; ) {
          const buffer = Buffer.allocUnsafe(PART_BYTES);
          const { bytesRead } = await file.read(buffer, 0, PART_BYTES, done);
          if (bytesRead === 0) throw new Error("the temporary file is truncated");
          await upload.write(buffer.subarray(0, bytesRead), [done], total);
          done += bytesRead;
          onEvent({ kind: "progress", progress: { step: "uploading", done, total } });
        }
      };
    });
    return result as T;
  } finally {
    await opened?.close();
    await rm(dir, { recursive: true, force: true });
  }
}
