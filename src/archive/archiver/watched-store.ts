/**
 * A store that notices objects whose content was changed after their upload, and lists the damaged ones as empty.
 *
 * It remembers the version of each object from its upload or its first listing, and reads only objects whose version changes.
 * An intact archive therefore costs no additional request.
 */

import { promisify } from "node:util";
import { gunzip } from "node:zlib";
import type { Logger } from "../../ports/environment.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { isLost } from "../archive.ts";
import { decodeLogObject, parseLogObjectName } from "../log-object.ts";
import type { ObjectStore, StoredObject } from "../store.ts";

/** The log index in the key of a piece or of a log object. Manifests are read with every listing anyway. */
const WATCHED = /\/(\d{16})-.*\.gz$/;

const decompress = promisify(gunzip);

export class WatchedStore implements ObjectStore {
  readonly name: string;
  readonly #store: ObjectStore;
  readonly #logger: Pick<Logger, "error">;
  readonly #known = new Map<string, { readonly version: string; readonly isIntact: boolean }>();
  #from: LogIndex = 0;

  constructor(store: ObjectStore, logger: Pick<Logger, "error">) {
    this.name = store.name;
    this.#store = store;
    this.#logger = logger;
  }

  /** Forgets the objects before the copy with this index, so that memory does not grow with the archive's age. */
  watchFrom(index: LogIndex): void {
    if (index === this.#from) return;
    this.#from = index;
    for (const key of this.#known.keys()) if (!this.#isWatched(key)) this.#known.delete(key);
  }

  async put(key: string, content: Uint8Array, mayBegin?: boolean): Promise<string> {
    const version = await this.#store.put(key, content, mayBegin);
    if (this.#isWatched(key)) this.#known.set(key, { version, isIntact: true });
    return version;
  }

  async *list(prefix: string, after?: string): AsyncGenerator<StoredObject> {
    for await (const object of this.#store.list(prefix, after)) {
      const { key, version } = object;
      let known = this.#known.get(key);
      if (known?.version !== version && this.#isWatched(key)) {
        known = { version, isIntact: known === undefined || (await this.#isIntact(key)) };
        this.#known.set(key, known);
      }
      yield known?.isIntact === false ? { ...object, bytes: 0 } : object;
    }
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

  /** Checks a log object by the digest in its name, and a piece by gzip's checksum. @throws an error of the store */
  async #isIntact(key: string): Promise<boolean> {
    const content = await this.#store.get(key).catch((error: unknown) => {
      if (isLost(error)) return Buffer.alloc(0);
      throw error;
    });
    const [cluster = "", ...path] = key.split("/");
    const range = parseLogObjectName(path.at(-1) ?? "");
    try {
      await (range === null ? decompress(content) : decodeLogObject(cluster, range, content));
      return true;
    } catch (error) {
      const facts = { archive: this.name, key, error: messageOf(error) };
      this.#logger.error(
        facts,
        "an archived object was changed and is damaged; it will be replaced",
      );
      return false;
    }
  }
}
