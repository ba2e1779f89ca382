/**
 * The database files in one directory of a simulated node. A power cut reverts each of them to its
 * own last sync.
 */

import fs, {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { dirname, join } from "node:path";
import {
  markLent,
  readLentMarker,
  unmarkLent,
} from "../../src/engine/shared/data-dir/loan-marker.ts";
import { removeDatabaseFiles } from "../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { CATALOG_FILE } from "../../src/engine/shared/tables/catalog.ts";
import type { Prng } from "./prng.ts";

/** The content of each file, by its name in the directory. */
export type FileContents = ReadonlyMap<string, Buffer>;

const watchers = new Map<string, NamedFiles>();
/** By the path of a catalog, what to call when its WAL is synced. */
export const catalogWatchers = new Map<string, () => void>();

/**
 * Reports the engine's own calls to fsync, so that durability is observed, not assumed.
 * @returns a function that stops it
 */
export function watchSyncs(): () => void {
  const { openSync, fsyncSync } = fs;
  const paths = new Map<number, string>();
  fs.openSync = (path, ...rest) => {
    const file = openSync(path, ...rest);
    paths.set(file, String(path));
    return file;
  };
  fs.fsyncSync = (file) => {
    const path = paths.get(file) ?? "";
    watchers.get(path)?.directorySynced();
    if (!path.endsWith("-wal")) return;
    const database = path.slice(0, -"-wal".length);
    watchers.get(dirname(path))?.synced(database);
    catalogWatchers.get(database)?.();
  };
  syncBuiltinESMExports();
  return () => {
    Object.assign(fs, { openSync, fsyncSync });
    syncBuiltinESMExports();
    watchers.clear();
    catalogWatchers.clear();
  };
}

export class NamedFiles {
  readonly #dir: string;
  /** The content that a power cut cannot take, by path. */
  readonly #durable = new Map<string, Buffer>();

  constructor(dir: string) {
    this.#dir = dir;
    watchers.set(dir, this);
  }

  synced(path: string): void {
    this.#durable.set(path, contentOf(path));
  }

  /** SQLite has synced a file that has no WAL. */
  directorySynced(): void {
    for (const path of this.#durable.keys()) if (!existsSync(path)) this.#durable.delete(path);
    for (const name of this.#names()) {
      const path = join(this.#dir, name);
      if (!existsSync(`${path}-wal`)) this.synced(path);
    }
  }

  crashed(random: Pick<Prng, "chance">): void {
    for (const name of this.#names()) {
      if (!random.chance(0.5)) continue;
      const path = join(this.#dir, name);
      const durable = this.#durable.get(path);
      removeDatabaseFiles(path);
      if (durable === undefined) continue;
      writeFileSync(path, durable);
    }
    // After a restart, whatever the files contain is on disk.
    for (const name of this.#names()) this.synced(join(this.#dir, name));
  }

  /** The markers of loans are never synced, so a power cut can remove, empty or revive them. */
  scrambleMarkers(random: Pick<Prng, "chance">): void {
    for (const name of this.#names()) {
      const path = join(this.#dir, name);
      if (random.chance(0.1)) markLent(path, 0);
      else if (readLentMarker(path) !== null && random.chance(0.4)) unmarkLent(path);
    }
  }

  /** Replaces the whole directory. */
  replace(files: FileContents): void {
    rmSync(this.#dir, { recursive: true, force: true });
    this.#durable.clear();
    mkdirSync(this.#dir);
    for (const [name, content] of files) writeFileSync(join(this.#dir, name), content);
    this.directorySynced();
  }

  #names(): string[] {
    if (!existsSync(this.#dir)) return [];
    return readdirSync(this.#dir)
      .filter((name) => name.endsWith(".db") && name !== CATALOG_FILE)
      .sort();
  }
}

/** Returns a file's content as of its last commit. */
export function contentOf(path: string): Buffer {
  if (!existsSync(`${path}-wal`)) return readFileSync(path);
  return withDatabaseFile(path, { readonly: true }, (database) => database.serialize());
}
