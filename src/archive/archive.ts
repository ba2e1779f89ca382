/**
 * The archive of one cluster: its objects and their names.
 *
 *   <cluster id>/log/<billions>/<millions>/<thousands>/<last>-<first>-<digest>.gz  log entries (log-object.ts)
 *   <cluster id>/base/<index>-<digest>-<node>/manifest.json  copies of the database (base-copy.ts)
 *   <cluster id>/base/fork-<index>-<node>.json  a second cluster with this id was found
 *
 * The folders of the log are digits of `last`, so none has more than about a thousand names. Fork marks sort after the copies,
 * so the listing that checks the newest copy finds them too.
 */

import type { LogIndex, NodeId } from "../raft/entry.ts";
import { messageOf } from "../std/error-message.ts";
import {
  type BaseManifest,
  baseFolder,
  decodeManifest,
  encodeManifest,
  readPieces,
} from "./base-copy.ts";
import {
  decodeLogObject,
  indexText,
  type LogObject,
  type LogRange,
  logObjectName,
  parseLogObjectName,
} from "./log-object.ts";
import { ObjectMissing, type ObjectStore, type StoredObject } from "./store.ts";

export const MANIFEST = "manifest.json";

export interface StoredLog extends LogRange {
  readonly bytes: number;
}

/** A node has found that the archive holds another history than its own log: two clusters with one id have used it. */
export interface ForkMark {
  /** The archive's entries from this one on may be those of the wrong cluster. */
  readonly index: LogIndex;
  /** Id of the node that has found it, and stopped archiving. */
  readonly node: NodeId;
  /** The object's full address. Removing the object clears the alarm. */
  readonly address: string;
}

/** An object of the archive cannot be used. The message names it. */
export class ArchiveDamaged extends Error {
  override readonly name = "ArchiveDamaged";
}

export class Archive {
  readonly cluster: string;
  readonly #store: Omit<ObjectStore, "folders">;

  constructor(store: Omit<ObjectStore, "folders">, cluster: string) {
    this.#store = store;
    this.cluster = cluster;
  }

  // --- log --------------------------------------------------------------------------------------------------------

  /**
   * Objects with entries after `after`, sorted by their last and then by their first entry.
   * @param until objects that end after this entry may be left out
   */
  async *logs(after: LogIndex, until = Number.MAX_SAFE_INTEGER): AsyncGenerator<StoredLog> {
    const top = `${this.cluster}/log/`;
    const [from, to] = [after, until].map((index) => logFolder(index).split("/")[0]);
    // "~" sorts after all characters of a name.
    const start = `${top}${logFolder(after)}${indexText(after)}~`;
    for await (const { key, bytes } of this.#store.list(
      from === to ? `${top}${from}/` : top,
      start,
    )) {
      const range = parseLogObjectName(key.slice(key.lastIndexOf("/") + 1));
      if (range !== null && key === this.logKey(range)) yield { ...range, bytes };
    }
  }

  logKey(range: LogRange): string {
    return `${this.cluster}/log/${logFolder(range.last)}${logObjectName(range)}`;
  }

  async putLog(range: LogRange, content: Uint8Array): Promise<void> {
    await this.#store.put(this.logKey(range), content);
  }

  /** @throws ArchiveDamaged, or an error of the store */
  readLog(range: LogRange): Promise<LogObject> {
    const key = this.logKey(range);
    return this.#read(key, async (outside) => {
      return decodeLogObject(this.cluster, range, await outside(this.#get(key)));
    });
  }

  async removeLog(range: LogRange): Promise<void> {
    await this.#store.remove(this.logKey(range));
  }

  // --- copies of the database -------------------------------------------------------------------------------------

  /** Objects of all copies, also of incomplete ones. */
  baseObjects(after?: string): AsyncIterable<StoredObject> {
    return this.#store.list(`${this.cluster}/base/`, after);
  }

  /** The manifest, if this is the key of one. @throws ArchiveDamaged, or an error of the store */
  async readManifest(key: string): Promise<BaseManifest | null> {
    const [folder = "", name] = key.slice(`${this.cluster}/base/`.length).split("/");
    if (name !== MANIFEST) return null;
    return this.#read(key, async (outside) => {
      return decodeManifest(this.cluster, folder, await outside(this.#get(key)));
    });
  }

  /** The log index of the copy to which this key belongs. */
  baseIndexOf(key: string): LogIndex {
    return Number(key.slice(`${this.cluster}/base/`.length).split("-")[0]);
  }

  /** @param key from `baseObjects` */
  async remove(key: string): Promise<void> {
    await this.#store.remove(key);
  }

  /** Removes the pieces of copies that this node has begun and not completed. */
  async removeIncomplete(node: NodeId): Promise<void> {
    const folders = new Map<string, string[]>();
    for await (const { key } of this.baseObjects()) {
      const folder = key.slice(0, key.lastIndexOf("/"));
      if (folder.endsWith(`-${node}`)) folders.set(folder, [...(folders.get(folder) ?? []), key]);
    }
    for (const [folder, keys] of folders) {
      if (keys.includes(`${folder}/${MANIFEST}`)) continue;
      for (const key of keys) await this.#store.remove(key);
    }
  }

  /** Removes what killed uploads have left behind. */
  async removeLeftovers(): Promise<void> {
    await this.#store.removeLeftovers(`${this.cluster}/`);
  }

  /** @returns its version in the store */
  putPiece(folder: string, name: string, content: Uint8Array): Promise<string> {
    return this.#store.put(`${this.cluster}/base/${folder}/${name}`, content, true);
  }

  /** Makes the copy count. */
  async putManifest(manifest: BaseManifest): Promise<void> {
    await this.putPiece(baseFolder(manifest), MANIFEST, encodeManifest(manifest));
  }

  /** Passes on the parts of a copy. @throws ArchiveDamaged, or an error of the store or of `receive` */
  readBase(
    manifest: BaseManifest,
    receive: (piece: Uint8Array, at: number) => Promise<void>,
  ): Promise<void> {
    const folder = `${this.cluster}/base/${baseFolder(manifest)}/`;
    return this.#read(folder, (outside) => {
      const get = (name: string) => outside(this.#get(folder + name));
      return readPieces(manifest, get, (piece, at) => outside(receive(piece, at)));
    });
  }

  // --- forks ------------------------------------------------------------------------------------------------------

  /** The mark, if this is the key of one. The name alone counts, so damage cannot hide it. */
  forkOf(key: string): ForkMark | null {
    const [, index, node] = /\/base\/fork-(\d{16})-(\d+)\.json$/.exec(key) ?? [];
    if (index === undefined) return null;
    return { index: Number(index), node: Number(node), address: `${this.#store.name}/${key}` };
  }

  async putFork(index: LogIndex, node: NodeId): Promise<void> {
    const content = `${JSON.stringify({ balsa: "fork", cluster: this.cluster, index, node })}\n`;
    const key = `${this.cluster}/base/fork-${indexText(index)}-${node}.json`;
    await this.#store.put(key, Buffer.from(content));
  }

  /** Adds the key to errors of the store, which may not name it. */
  async #get(key: string): Promise<Buffer> {
    try {
      return await this.#store.get(key);
    } catch (error) {
      if (isLost(error)) throw error;
      throw new Error(`cannot read ${key}: ${messageOf(error)}`, { cause: error });
    }
  }

  /** An error means damage, unless it comes from a step that `read` passes to `outside`: that one may be temporary. */
  async #read<T>(
    key: string,
    read: (outside: <U>(step: Promise<U>) => Promise<U>) => Promise<T>,
  ): Promise<T> {
    let isOutside = false;
    try {
      return await read((step) =>
        step.catch((error: unknown) => {
          isOutside = !isLost(error);
          throw error;
        }),
      );
    } catch (error) {
      if (isOutside) throw error;
      throw new ArchiveDamaged(`${this.#store.name}/${key} cannot be used: ${messageOf(error)}`, {
        cause: error,
      });
    }
  }
}

/** `0000000/001/234/` for the entry 1,234,567. */
function logFolder(index: LogIndex): string {
  const digits = indexText(index);
  return `${digits.slice(0, 7)}/${digits.slice(7, 10)}/${digits.slice(10, 13)}/`;
}

/** Whether an error of the store concerns one object and will last: it is missing, on a bad sector, or in cold storage. */
export function isLost(error: unknown): boolean {
  if (error instanceof ObjectMissing) return true;
  const { code, name, syscall } = error as NodeJS.ErrnoException;
  const isUnreadable = syscall === "read" && (code === "EIO" || code === "EISDIR");
  return isUnreadable || [code, name].includes("InvalidObjectState");
}
