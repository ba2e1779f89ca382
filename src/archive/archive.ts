/**
 * Reads and writes the objects in one cluster's archive, which is laid out as follows.
 *
 *   <cluster id>/log/<billions>/<millions>/<thousands>/<last>-<first>-<digest>.gz
 *     log entries (log-object.ts)
 *   <cluster id>/base/<index>-<digest>-<node>/manifest.json
 *     base copies (base-copy.ts)
 *   <cluster id>/base/fork-<index>-<node>.json
 *     fork markers: a second cluster has the same id
 *   <cluster id>/image/<index>-<tag>/00001.br
 *     the files that log entries have published (image.ts)
 *   <cluster id>/published/<log time>-<index>-<tag>-<versions>
 *     a marker for each of those files (image-marks.ts)
 *
 * Log folders are named after the digits of `last`, so each holds at most about a thousand entries.
 * Fork markers sort after the base copies, so the listing that checks the newest copy also finds
 * them.
 */

import { BalsaError } from "../model/errors.ts";
import type { CheckedPart } from "../ports/snapshot.ts";
import type { LogIndex, NodeId } from "../raft/entry.ts";
import { messageOf } from "../std/error-message.ts";
import { parseImageName } from "../wire/image-codec.ts";
import {
  type BaseManifest,
  baseFolder,
  decodeManifest,
  decodePiece,
  encodeManifest,
  nameOfPiece,
  pieceName,
} from "./base-copy.ts";
import { BaseReader, type BaseSource, type LocalBytes } from "./base-reader.ts";
import {
  decodeLogObject,
  indexText,
  type LogObject,
  type LogRange,
  logObjectName,
  OtherFormat,
  parseLogObjectName,
} from "./log-object.ts";
import { type RetryClock, RetryingStore } from "./retrying-store.ts";
import {
  type ClusterStore,
  type FolderPage,
  type ListOptions,
  ObjectMissing,
  ObjectNotAuthentic,
  type StoredObject,
  type StoreEncryption,
} from "./store.ts";

export const MANIFEST = "manifest.json";

export interface StoredLog extends LogRange {
  readonly bytes: number;
  readonly isCold?: true | undefined;
}

/**
 * A fork marker: a node found that the archive's history differs from its own log, so two clusters
 * share one id.
 */
export interface ForkMark {
  /** Archived entries from this index onward may belong to the wrong cluster. */
  readonly index: LogIndex;
  /** The node that detected the fork and stopped archiving. */
  readonly node: NodeId;
  /** The marker's full address. Deleting the marker clears the alarm. */
  readonly address: string;
}

/** Thrown when an archived object is missing or corrupt. The message names the object. */
export class ArchiveDamaged extends Error {
  override readonly name = "ArchiveDamaged";
}

/** How an `Archive` uses its store. */
export interface ArchiveAccess extends ListOptions {
  /** If present, requests wait for the end of an outage. */
  readonly retries?: RetryClock;
}

export class Archive {
  readonly cluster: string;
  readonly encryption: StoreEncryption | undefined;
  readonly #store: ClusterStore;
  readonly #given: ClusterStore;
  readonly #access: ArchiveAccess;

  constructor(store: ClusterStore, cluster: string, access: ArchiveAccess = {}) {
    this.#given = store;
    this.#access = access;
    this.#store = access.retries === undefined ? store : new RetryingStore(store, access.retries);
    this.cluster = cluster;
    this.encryption = store.encryption;
  }

  /** Returns the same archive with some other options. */
  with(access: ArchiveAccess): Archive {
    return new Archive(this.#given, this.cluster, { ...this.#access, ...access });
  }

  #list(prefix: string, after?: string): AsyncIterable<StoredObject> {
    return this.#store.list(prefix, after, this.#access);
  }

  // --- log ---------------------------------------------------------------------------------------

  /**
   * Lists the log objects with entries after `after`, sorted by last entry and then by first entry.
   * @param until objects that end after this entry may be omitted
   */
  async *logs(after: LogIndex, until = Number.MAX_SAFE_INTEGER): AsyncGenerator<StoredLog> {
    const top = `${this.cluster}/log/`;
    const [from, to] = [after, until].map((index) => logFolder(index).split("/")[0]);
    // "~" sorts after every character that can appear in a name.
    const start = `${top}${logFolder(after)}${indexText(after)}~`;
    for await (const { key, bytes, isCold } of this.#list(
      from === to ? `${top}${from}/` : top,
      start,
    )) {
      const range = parseLogObjectName(key.slice(key.lastIndexOf("/") + 1));
      if (range !== null && key === this.logKey(range)) yield { ...range, bytes, isCold };
    }
  }

  logKey(range: LogRange): string {
    return `${this.cluster}/log/${logFolder(range.last)}${logObjectName(range)}`;
  }

  async putLog(range: LogRange, content: Uint8Array): Promise<void> {
    await this.#store.put(this.logKey(range), content);
  }

  /** Downloads and validates a log object. @throws ArchiveDamaged, or a store error */
  readLog(range: LogRange): Promise<LogObject> {
    const key = this.logKey(range);
    return this.#read(key, async (outside) => {
      return decodeLogObject(this.cluster, range, await outside(this.#get(key)));
    });
  }

  // --- base copies -------------------------------------------------------------------------------

  /** Lists the objects of all base copies, including incomplete copies. */
  async *baseObjects(after?: string): AsyncGenerator<StoredObject> {
    const top = `${this.cluster}/base/`;
    for await (const object of this.#list(top, after)) {
      // These keys are read and removed, so they must not lead out of the folder.
      const { key } = object;
      if (key.startsWith(top) && !key.split(/[/\\]/).includes("..")) yield object;
    }
  }

  /** Returns the first page of the copies' folders whose names sort after `after`. */
  baseFolders(after: string): Promise<FolderPage> {
    return this.#store.subfolders(`${this.cluster}/base/`, after);
  }

  /**
   * Reads a manifest, or returns null if the key does not name one.
   * @throws ArchiveDamaged, or a store error
   */
  async readManifest(key: string): Promise<BaseManifest | null> {
    const [folder = "", name] = key.slice(`${this.cluster}/base/`.length).split("/");
    return name === MANIFEST ? this.manifestOf(folder) : null;
  }

  /** @throws ArchiveDamaged, or a store error */
  manifestOf(folder: string): Promise<BaseManifest> {
    const key = `${this.cluster}/base/${folder}/${MANIFEST}`;
    return this.#read(key, async (outside) => {
      return decodeManifest(this.cluster, folder, await outside(this.#get(key)));
    });
  }

  /** Returns a key that sorts before the copies at an entry, and after all earlier ones. */
  baseKey(index: LogIndex): string {
    return `${this.cluster}/base/${indexText(index)}`;
  }

  /** Returns the log index of the base copy that a key belongs to. */
  baseIndexOf(key: string): LogIndex {
    return Number(key.slice(`${this.cluster}/base/`.length).split("-")[0]);
  }

  /** Removes any object by its key. */
  async remove(key: string): Promise<void> {
    await this.#store.remove(key);
  }

  /**
   * Removes the pieces of base copies that the given node started but never published.
   * @param from skip the copies before this entry
   */
  async removeIncomplete(node: NodeId, from: LogIndex = 0): Promise<void> {
    const folders = new Map<string, string[]>();
    for await (const { key } of this.baseObjects(this.baseKey(from))) {
      const folder = key.slice(0, key.lastIndexOf("/"));
      if (folder.endsWith(`-${node}`)) folders.set(folder, [...(folders.get(folder) ?? []), key]);
    }
    for (const [folder, keys] of folders) {
      if (keys.includes(`${folder}/${MANIFEST}`)) continue;
      for (const key of keys) await this.#store.remove(key);
    }
  }

  /** Removes temporary files left by interrupted uploads. */
  async removeLeftovers(): Promise<void> {
    await this.#store.removeLeftovers(`${this.cluster}/`);
  }

  /** Stores one object of a base copy. @returns the object's version */
  putPiece(folder: string, name: string, content: Uint8Array): Promise<string> {
    return this.#store.put(`${this.cluster}/base/${folder}/${name}`, content, true);
  }

  /** Publishes a base copy by storing its manifest. */
  async putManifest(manifest: BaseManifest): Promise<void> {
    await this.putPiece(baseFolder(manifest), MANIFEST, encodeManifest(manifest));
  }

  /** Opens a base copy. The reader throws ArchiveDamaged, or a store error. */
  openBase(manifest: BaseManifest, local?: LocalBytes): BaseReader {
    const folderOf = (copy: BaseManifest) => `${this.cluster}/base/${baseFolder(copy)}/`;
    const source: BaseSource = {
      piece: (copy, at) =>
        this.#read(folderOf(copy), async (outside) =>
          decodePiece(copy, at, await outside(this.#get(folderOf(copy) + nameOfPiece(copy, at)))),
        ),
      manifest: (folder) => this.manifestOf(folder),
      mismatch: () =>
        new ArchiveDamaged(
          `${this.#store.name}/${folderOf(manifest)} cannot be used: its pages do not match its manifest`,
        ),
    };
    return new BaseReader(manifest, source, local);
  }

  /**
   * Returns the damaged databases of a copy, or null if their list is missing or corrupt. No
   * restore can use such a copy.
   * @throws a store error
   */
  async damagedDatabases(manifest: BaseManifest): Promise<CheckedPart[] | null> {
    try {
      return await this.openBase(manifest).damaged();
    } catch (error) {
      if (error instanceof ArchiveDamaged) return null;
      throw error;
    }
  }

  // --- images ------------------------------------------------------------------------------------

  /** Lists the objects of all images whose names are not before `from`, by image. */
  async images(from = ""): Promise<Map<string, StoredObject[]>> {
    const top = `${this.cluster}/image/`;
    const images = new Map<string, StoredObject[]>();
    for await (const object of this.#list(top, top + from)) {
      const [, name = ""] = /^([^/]+)\/\d+\.br$/.exec(object.key.slice(top.length)) ?? [];
      if (!object.key.startsWith(top) || parseImageName(name) === null) continue;
      if (images.get(name)?.push(object) === undefined) images.set(name, [object]);
    }
    return images;
  }

  imageKey(name: string, piece: number): string {
    return `${this.cluster}/image/${name}/${pieceName(piece)}`;
  }

  /** @returns the object's version */
  putImagePiece(name: string, piece: number, content: Uint8Array): Promise<string> {
    return this.#store.put(this.imageKey(name, piece), content, true);
  }

  /** Passes an object to `decode`. @throws ArchiveDamaged if that fails, or a store error */
  readImagePiece<T>(
    name: string,
    piece: number,
    decode: (stored: Buffer) => Promise<T>,
  ): Promise<T> {
    const key = this.imageKey(name, piece);
    return this.#read(key, async (outside) => decode(await outside(this.#get(key))));
  }

  /** Lists the names of the images' markers that sort after `after`. */
  async imageMarks(after = ""): Promise<string[]> {
    const top = this.imageMarkKey("");
    const marks: string[] = [];
    for await (const { key } of this.#store.list(top, top + after))
      marks.push(key.slice(top.length));
    return marks;
  }

  imageMarkKey(mark: string): string {
    return `${this.cluster}/published/${mark}`;
  }

  async putImageMark(mark: string): Promise<void> {
    await this.#store.put(this.imageMarkKey(mark), Buffer.from("balsa\n"));
  }

  // --- forks -------------------------------------------------------------------------------------

  /**
   * Parses the key of a fork marker, or returns null. Only the name matters, so corrupt content
   * cannot hide a marker.
   */
  forkOf(key: string): ForkMark | null {
    const [, index, node] = /\/base\/fork-(\d{16})-(\d+)\.json$/.exec(key) ?? [];
    if (index === undefined) return null;
    return { index: Number(index), node: Number(node), address: `${this.#store.name}/${key}` };
  }

  /**
   * Returns why a fork marker is ignored, or null if it counts. In an encrypted archive, a name
   * alone proves nothing.
   */
  async forkProblem(key: string): Promise<string | null> {
    if (this.encryption === undefined) return null;
    try {
      await this.#get(key);
      return null;
    } catch (error) {
      if (!isLost(error)) throw error;
      return `${this.#store.name}/${key} cannot be used: ${messageOf(error)}`;
    }
  }

  /** Whether there is a fork marker that counts. */
  async isForked(): Promise<boolean> {
    for await (const { key } of this.baseObjects(`${this.cluster}/base/fork`))
      if (this.forkOf(key) !== null && (await this.forkProblem(key)) === null) return true;
    return false;
  }

  async putFork(index: LogIndex, node: NodeId): Promise<void> {
    const content = `${JSON.stringify({ balsa: "fork", cluster: this.cluster, index, node })}\n`;
    const key = `${this.cluster}/base/fork-${indexText(index)}-${node}.json`;
    await this.#store.put(key, Buffer.from(content));
  }

  /** Downloads an object, adding its key to any store error. */
  async #get(key: string): Promise<Buffer> {
    try {
      return await this.#store.get(key);
    } catch (error) {
      if (isLost(error) || error instanceof BalsaError) throw error;
      throw new Error(`cannot read ${key}: ${messageOf(error)}`, { cause: error });
    }
  }

  /**
   * Runs `read` and reports its errors as corruption, except for errors from steps wrapped in
   * `outside`, which may be transient. Another format is not reported as corruption either, so that
   * callers neither skip nor replace the object.
   */
  async #read<T>(
    key: string,
    read: (outside: <U>(step: Promise<U>) => Promise<U>) => Promise<T>,
  ): Promise<T> {
    let isTransient = false;
    try {
      return await read((step) =>
        step.catch((error: unknown) => {
          isTransient = !isLost(error);
          throw error;
        }),
      );
    } catch (error) {
      if (isTransient) throw error;
      const address = `${this.#store.name}/${key}`;
      if (error instanceof OtherFormat) {
        throw new BalsaError("REFUSED", `cannot read ${address}: ${error.message}`);
      }
      throw new ArchiveDamaged(`${address} cannot be used: ${messageOf(error)}`, { cause: error });
    }
  }
}

/** Returns the folder for a log index: `0000000/001/234/` for entry 1,234,567. */
function logFolder(index: LogIndex): string {
  const digits = indexText(index);
  return `${digits.slice(0, 7)}/${digits.slice(7, 10)}/${digits.slice(10, 13)}/`;
}

/**
 * Whether a store error means that one object is permanently lost: missing, forged, on a bad sector
 * or in cold storage.
 */
export function isLost(error: unknown): boolean {
  if (error instanceof ObjectMissing || error instanceof ObjectNotAuthentic) return true;
  const { code, syscall } = error as NodeJS.ErrnoException;
  return (syscall === "read" && (code === "EIO" || code === "EISDIR")) || isInColdStorage(error);
}

/** Whether a store error means that the object must be restored in the bucket first. */
export function isInColdStorage(error: unknown): boolean {
  const { code, name } = (error ?? {}) as NodeJS.ErrnoException;
  return [code, name].includes("InvalidObjectState");
}

/** Whether a top-level folder of a store is a cluster's archive. */
export function isClusterId(folder: string): boolean {
  return /^[0-9a-f]{32}$/.test(folder);
}
