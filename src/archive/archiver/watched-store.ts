/**
 * A store that notices objects whose content was changed after their upload, and lists the damaged ones as empty.
 *
 * It remembers the version of each object, and reads one if that changes. Of other nodes' uploads it reads each log object once,
 * and a piece of a copy only if its manifest records another version. Objects that were there at the start are trusted.
 */

import { posix } from "node:path";
import type { Logger } from "../../ports/environment.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { isLost, MANIFEST } from "../archive.ts";
import { decodeManifest, decodePiece } from "../base-copy.ts";
import { decodeLogObject, parseLogObjectName } from "../log-object.ts";
import type { ObjectStore, StoredObject } from "../store.ts";

/** The log index in the key of a piece or of a log object. Manifests are read with every listing anyway. */
const WATCHED = /\/(\d{16})-.*\.gz$/;

const PIECE = /\/base\/.*\.gz$/;

export class WatchedStore implements ObjectStore {
  readonly name: string;
  readonly #store: ObjectStore;
  readonly #logger: Pick<Logger, "error">;
  readonly #known = new Map<string, { readonly version: string; readonly isIntact: boolean }>();
  #from: LogIndex = 0;
  #isStarting = true;

  constructor(store: ObjectStore, logger: Pick<Logger, "error">) {
    this.name = store.name;
    this.#store = store;
    this.#logger = logger;
  }

  /**
   * Called after each read of the archive. Forgets the objects before the newest copy, so that memory does not grow with age.
   * @returns whether that copy is older than the watched objects, so that the read has not checked it
   */
  watchFrom(index: LogIndex = this.#from): boolean {
    const before = this.#from;
    this.#isStarting = false;
    this.#from = index;
    if (index <= before) return index < before;
    for (const key of this.#known.keys()) if (!this.#isWatched(key)) this.#known.delete(key);
    return false;
  }

  async put(key: string, content: Uint8Array, mayBegin?: boolean): Promise<string> {
    const version = await this.#store.put(key, content, mayBegin);
    if (this.#isWatched(key)) this.#known.set(key, { version, isIntact: true });
    return version;
  }

  async *list(prefix: string, after?: string): AsyncGenerator<StoredObject> {
    // A manifest sorts after its pieces.
    const pieces: StoredObject[] = [];
    for await (const object of this.#store.list(prefix, after)) {
      if (PIECE.test(object.key)) {
        pieces.push(object);
        continue;
      }
      const waiting = pieces.splice(0);
      const isOwn = ({ key }: StoredObject) => object.key === `${posix.dirname(key)}/${MANIFEST}`;
      yield* waiting.filter((piece) => !isOwn(piece));
      let manifest: Promise<Buffer> | undefined;
      const readManifest = () => (manifest ??= this.#read(object.key));
      for (const piece of waiting.filter(isOwn)) yield await this.#checked(piece, readManifest);
      yield await this.#checked(object, readManifest);
    }
    yield* pieces;
  }

  async #checked(object: StoredObject, readManifest: () => Promise<Buffer>): Promise<StoredObject> {
    const { key, version } = object;
    let known = this.#known.get(key);
    if (known?.version !== version && this.#isWatched(key)) {
      const isTrusted = known === undefined && this.#isStarting;
      known = { version, isIntact: isTrusted || (await this.#isIntact(object, readManifest)) };
      this.#known.set(key, known);
    }
    return known?.isIntact === false ? { ...object, bytes: 0 } : object;
  }

  get(key: string): Promise<Buffer> {
    return this.#store.get(key);
  }

  folders(): Promise<string[]> {
    return this.#store.folders();
  }

  remove(key: string): Promise<void> {
    return this.#store.remove(key);
  }

  removeLeftovers(prefix: string): Promise<void> {
    return this.#store.removeLeftovers(prefix);
  }

  #isWatched(key: string): boolean {
    return Number(WATCHED.exec(key)?.[1] ?? -1) >= this.#from;
  }

  /** Checks a log object by the digest in its name, and a piece by that in its manifest. @throws an error of the store */
  async #isIntact(
    { key, version }: StoredObject,
    readManifest: () => Promise<Buffer>,
  ): Promise<boolean> {
    const [cluster = "", , folder = ""] = key.split("/");
    const name = posix.basename(key);
    const range = parseLogObjectName(name);
    if (range !== null) {
      const content = await this.#read(key);
      return (await this.#decoded(key, () => decodeLogObject(cluster, range, content))) !== null;
    }
    const text = await readManifest();
    const manifest = await this.#decoded(key, () => decodeManifest(cluster, folder, text));
    const at = Number.parseInt(name, 10) - 1;
    if (manifest === null) return false;
    if (manifest.pieceVersions?.[at] === version) return true;
    const content = await this.#read(key);
    return (await this.#decoded(key, () => decodePiece(manifest, at, content))) !== null;
  }

  /** A lost object is empty. */
  #read(key: string): Promise<Buffer> {
    return this.#store.get(key).catch((error: unknown) => {
      if (isLost(error)) return Buffer.alloc(0);
      throw error;
    });
  }

  /** Logs a failure, and returns null for it. */
  async #decoded<T>(key: string, decode: () => T | Promise<T>): Promise<T | null> {
    try {
      return await decode();
    } catch (error) {
      const facts = { archive: this.name, key, error: messageOf(error) };
      this.#logger.error(facts, "an archived object is damaged; it will be replaced");
      return null;
    }
  }
}
