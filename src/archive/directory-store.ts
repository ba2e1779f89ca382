/**
 * Keeps an archive in a directory, which may lie on a network file system.
 *
 * The directory itself must exist: otherwise a file system that is not mounted would be replaced by a folder on the local disk.
 */

import type { Dirent } from "node:fs";
import { mkdir, open, readdir, readFile, rename, rm, rmdir, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, syncPath, writeFully } from "../std/files.ts";
import { ObjectMissing, type ObjectStore, type StoredObject } from "./store.ts";

/** Begins the names of files that are being written. */
const PARTIAL = ".part-";
/** Such files that were not written for this time belong to a process that was killed. */
const UPLOAD_MS_MAX = 86_400_000;

export class DirectoryStore implements ObjectStore {
  readonly name: string;
  readonly #root: string;
  #partials = 0;

  constructor(root: string) {
    this.#root = root;
    this.name = root;
  }

  async put(key: string, content: Uint8Array, mayBegin = false): Promise<void> {
    await this.#demandFolder(this.#root);
    if (!mayBegin) await this.#demandFolder(join(this.#root, key.split("/")[0] ?? ""));
    const path = join(this.#root, key);
    const folder = dirname(path);
    await this.#makeFolder(folder);
    this.#partials += 1;
    const partial = join(folder, `${PARTIAL}${process.pid}-${this.#partials}-${Date.now()}`);
    try {
      const file = await open(partial, "wx", PRIVATE_FILE);
      try {
        await writeFully(file, content, 0);
        await file.sync();
      } finally {
        await file.close();
      }
      await rename(partial, path);
      await syncPath(folder);
    } catch (error) {
      await rm(partial, { force: true }).catch(() => undefined);
      throw error;
    }
  }

  /** Durable, like what is put into it. */
  async #makeFolder(folder: string): Promise<void> {
    const first = await mkdir(folder, { recursive: true, mode: PRIVATE_DIRECTORY });
    if (first === undefined) return;
    for (let made = folder; made.length >= first.length; made = dirname(made)) {
      await syncPath(dirname(made));
    }
  }

  async get(key: string): Promise<Buffer> {
    try {
      return await readFile(join(this.#root, key));
    } catch (error) {
      if (!isMissing(error)) throw error;
      await this.#demandFolder(this.#root);
      throw new ObjectMissing(key);
    }
  }

  async *list(prefix: string, after = ""): AsyncGenerator<StoredObject> {
    const entries = await this.#read(prefix);
    for (const entry of entries) {
      const key = `${prefix}${entry.name}`;
      if (entry.isDirectory()) {
        // All keys in the folder begin with its name.
        const folder = `${key}/`;
        if (folder > after || after.startsWith(folder)) yield* this.list(folder, after);
        continue;
      }
      if (key <= after || entry.name.startsWith(PARTIAL)) continue;
      const found = await stat(join(this.#root, key)).catch(() => null);
      if (found !== null) yield { key, bytes: found.size };
    }
  }

  async folders(): Promise<string[]> {
    const entries = await this.#read("");
    return entries.filter((entry) => entry.isDirectory()).map(({ name }) => name);
  }

  async #read(prefix: string): Promise<Dirent[]> {
    try {
      const entries = await readdir(join(this.#root, prefix), { withFileTypes: true });
      const keyOf = (entry: Dirent) => (entry.isDirectory() ? `${entry.name}/` : entry.name);
      return entries.sort((one, other) => (keyOf(one) < keyOf(other) ? -1 : 1));
    } catch (error) {
      if (!isMissing(error)) throw error;
      await this.#demandFolder(this.#root);
      return [];
    }
  }

  async remove(key: string): Promise<void> {
    const path = join(this.#root, key);
    await rm(path, { force: true });
    // Only an empty folder can be removed. An upload that wants to write into it is repeated.
    await rmdir(dirname(path)).catch(() => undefined);
  }

  async removeLeftovers(prefix: string): Promise<void> {
    for (const entry of await this.#read(prefix)) {
      const key = `${prefix}${entry.name}`;
      if (entry.isDirectory()) await this.removeLeftovers(`${key}/`);
      if (!entry.name.startsWith(PARTIAL)) continue;
      const found = await stat(join(this.#root, key)).catch(() => null);
      if (found !== null && Date.now() - found.mtimeMs >= UPLOAD_MS_MAX) await this.remove(key);
    }
  }

  /** @throws Error with the way out */
  async #demandFolder(path: string): Promise<void> {
    const found = await stat(path).catch((error: unknown) => {
      if (isMissing(error)) return null;
      throw error;
    });
    if (found?.isDirectory() === true) return;
    throw new Error(`the directory ${path} does not exist: create it, or mount its disk`);
  }
}

function isMissing(error: unknown): boolean {
  const { code } = error as NodeJS.ErrnoException;
  return code === "ENOENT" || code === "ENOTDIR";
}
