/**
 * Stores an archive in a directory, which may be on a network file system.
 *
 * The directory must already exist. Creating it would silently put the archive on the local disk
 * when a mount is missing.
 */

import type { Dirent, Stats } from "node:fs";
import { lstat, mkdir, open, readdir, readFile, rename, rm, rmdir, stat } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, syncPath, writeFully } from "../std/files.ts";
import { type FolderPage, ObjectMissing, type ObjectStore, type StoredObject } from "./store.ts";

/** Name prefix of files that are still being written. */
const PARTIAL = ".part-";
/** A partial file that has not been modified for this long was left by a killed process. */
const UPLOAD_MS_MAX = 86_400_000;

export class DirectoryStore implements ObjectStore {
  readonly name: string;
  readonly #root: string;
  #partials = 0;

  constructor(root: string) {
    this.#root = root;
    this.name = root;
  }

  async put(key: string, content: Uint8Array, mayCreateRoot = false): Promise<string> {
    await this.#requireFolder(this.#root);
    const folders = key.split("/").slice(0, -1);
    const top = join(this.#root, folders[0] ?? "");
    if (!mayCreateRoot) await this.#requireFolder(top);
    const path = await this.#pathOf(key);
    this.#partials += 1;
    // Partial files live in the top folder, so that leftovers can be found without scanning the
    // whole archive.
    const partial = join(top, `${PARTIAL}${process.pid}-${this.#partials}-${Date.now()}`);
    try {
      await this.#makeFolders(folders);
      const file = await open(partial, "wx", PRIVATE_FILE);
      try {
        await writeFully(file, content, 0);
        await file.sync();
      } finally {
        await file.close();
      }
      const version = versionOf(await stat(partial));
      await rename(partial, path);
      await syncPath(dirname(path));
      return version;
    } catch (error) {
      await rm(partial, { force: true }).catch(() => undefined);
      if ((error as NodeJS.ErrnoException).code !== "EROFS") throw error;
      const fix = "mount it writable, or under systemd add it to ReadWritePaths";
      const message = `${this.#root} is on a read-only file system (EROFS): ${fix}`;
      throw new Error(message, { cause: error });
    }
  }

  /**
   * Creates folders durably, one level at a time, because a recursive `mkdir` reports a read-only
   * file system as ENOENT.
   */
  async #makeFolders(names: readonly string[]): Promise<void> {
    let parent = this.#root;
    for (const name of names) {
      try {
        await mkdir(join(parent, name), PRIVATE_DIRECTORY);
        await syncPath(parent);
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== "EEXIST") throw error;
      }
      parent = join(parent, name);
    }
  }

  /** Returns the directory's inode number, which, unlike the device number, survives a reboot. */
  async volume(): Promise<string> {
    return String((await stat(this.#root, { bigint: true })).ino);
  }

  async get(key: string): Promise<Buffer> {
    try {
      return await readFile(await this.#pathOf(key));
    } catch (error) {
      if (!isMissing(error)) throw error;
      await this.#requireFolder(this.#root);
      throw new ObjectMissing(key);
    }
  }

  async *list(prefix: string, after = ""): AsyncGenerator<StoredObject> {
    const entries = await this.#read(prefix);
    for (const entry of entries) {
      const key = `${prefix}${entry.name}`;
      if (entry.isDirectory()) {
        // Skip folders whose keys all sort before `after`.
        const folder = `${key}/`;
        if (folder > after || after.startsWith(folder)) yield* this.list(folder, after);
        continue;
      }
      if (key <= after || entry.name.startsWith(PARTIAL)) continue;
      const found = await statIfPresent(join(this.#root, key));
      if (found !== null) yield { key, bytes: found.size, version: versionOf(found) };
    }
  }

  async folders(): Promise<string[]> {
    return [...(await this.subfolders("", "")).names];
  }

  async subfolders(prefix: string, after: string): Promise<FolderPage> {
    const folders = (await this.#read(prefix)).filter((entry) => entry.isDirectory());
    const names = folders.map(({ name }) => name).filter((name) => name > after);
    return { names, isTruncated: false };
  }

  async #read(prefix: string): Promise<Dirent[]> {
    try {
      const entries = await readdir(await this.#pathOf(prefix), { withFileTypes: true });
      const keyOf = (entry: Dirent) => (entry.isDirectory() ? `${entry.name}/` : entry.name);
      return entries.sort((one, other) => (keyOf(one) < keyOf(other) ? -1 : 1));
    } catch (error) {
      if (!isMissing(error)) throw error;
      await this.#requireFolder(this.#root);
      return [];
    }
  }

  async remove(key: string): Promise<void> {
    await rm(join(await this.#pathOf(dirname(key)), basename(key)), { force: true });
    // rmdir removes only empty folders. A concurrent upload into a removed folder fails and is
    // retried.
    for (let folder = dirname(key); folder.includes("/"); folder = dirname(folder)) {
      try {
        await rmdir(join(this.#root, folder));
      } catch {
        return;
      }
    }
  }

  async removeLeftovers(prefix: string): Promise<void> {
    for (const { name } of await this.#read(prefix)) {
      if (!name.startsWith(PARTIAL)) continue;
      const found = await statIfPresent(join(this.#root, prefix, name));
      if (found !== null && Date.now() - found.mtimeMs >= UPLOAD_MS_MAX)
        await this.remove(prefix + name);
    }
  }

  /**
   * @throws Error if the path contains a symbolic link, with which the archive could make a node
   *   read or delete other files
   */
  async #pathOf(key: string): Promise<string> {
    let path = this.#root;
    for (const name of key.split("/").filter((one) => one !== "" && one !== ".")) {
      path = join(path, name);
      const found = await lstat(path).catch(() => null);
      if (found?.isSymbolicLink() === true)
        throw new Error(`${path} is a symbolic link, which an archive must not contain: remove it`);
    }
    return path;
  }

  /** @throws Error if the folder does not exist */
  async #requireFolder(path: string): Promise<void> {
    const found = await statIfPresent(path);
    if (found?.isDirectory() === true) return;
    throw new Error(`the directory ${path} does not exist: create it, or mount its disk`);
  }
}

function versionOf({ size, mtimeMs }: Stats): string {
  return `${size}-${mtimeMs}`;
}

function statIfPresent(path: string): Promise<Stats | null> {
  return stat(path).catch((error: unknown) => {
    if (isMissing(error)) return null;
    throw error;
  });
}

function isMissing(error: unknown): boolean {
  const { code } = error as NodeJS.ErrnoException;
  return code === "ENOENT" || code === "ENOTDIR";
}
