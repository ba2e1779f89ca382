/**
 * A store wrapper that encrypts every object, and returns only objects that it has authenticated.
 *
 * It also wraps a store that has no key, so that an encrypted object is reported as such instead of
 * as damaged.
 */

import { BalsaError } from "../../model/errors.ts";
import { upgradeAdvice } from "../../std/upgrade-advice.ts";
import {
  type FolderPage,
  type ListOptions,
  ObjectNotAuthentic,
  type ObjectStore,
  type StoredObject,
  type StoreEncryption,
} from "../store.ts";
import { type ArchiveKey, ArchiveKeyError } from "./archive-keys.ts";
import { decrypt, encrypt, OVERHEAD_BYTES, readHeader, VERSION } from "./encrypted-object.ts";

const NAME_SALT_BYTES = 16;
const GZIP = Buffer.of(0x1f, 0x8b, 0x08);

export class EncryptingStore implements ObjectStore {
  readonly name: string;
  readonly encryption: StoreEncryption | undefined;
  readonly #store: ObjectStore;
  readonly #keys: readonly ArchiveKey[];

  /**
   * @param keys the first key encrypts, and all of them decrypt; empty for an archive that is not
   *   encrypted
   */
  constructor(store: ObjectStore, keys: readonly ArchiveKey[]) {
    const salt = keys[0]?.derive("name salt", NAME_SALT_BYTES).toString("hex");
    this.name = store.name;
    this.encryption = salt === undefined ? undefined : { salt };
    this.#store = store;
    this.#keys = keys;
  }

  put(name: string, content: Uint8Array, mayCreateRoot?: boolean): Promise<string> {
    const [key] = this.#keys;
    const stored = key === undefined ? content : encrypt(key, name, content);
    return this.#store.put(name, stored, mayCreateRoot);
  }

  /** @throws ObjectMissing, ObjectNotAuthentic or ArchiveKeyError */
  async get(name: string): Promise<Buffer> {
    const stored = await this.#store.get(name);
    const header = readHeader(stored);
    const address = `${this.name}/${name}`;
    if (header === null) {
      if (this.#keys.length === 0) return stored;
      if (!isPlain(stored)) throw new ObjectNotAuthentic(name);
      throw new ArchiveKeyError(
        `${address} is not encrypted, so it is not accepted with --archive-key. If the archive was written without a key, ` +
          "read it without one, and give an encrypted archive a new location. Otherwise the object is forged: remove it",
      );
    }
    if (header.version !== VERSION) {
      const advice = upgradeAdvice(`encryption format ${header.version}`);
      throw new BalsaError("REFUSED", `cannot read ${address}: ${advice}`);
    }
    const key = this.#keys.find(({ id }) => id === header.keyId);
    if (key === undefined) {
      const ids = this.#keys.map(({ id }) => id).join(", ");
      const why =
        ids === ""
          ? ": pass the file with that key as --archive-key (in code: archiveKey)"
          : `, but the key file has only ${ids}: use the right file, or add the missing key to it`;
      throw new ArchiveKeyError(`${address} is encrypted with key ${header.keyId}${why}`);
    }
    const content = decrypt(key, name, stored);
    if (content === null) throw new ObjectNotAuthentic(name);
    return content;
  }

  /**
   * Lists objects with the sizes of their content. Names and sizes are not authenticated until the
   * object is read.
   */
  async *list(prefix: string, after?: string, options?: ListOptions): AsyncGenerator<StoredObject> {
    const overhead = this.#keys.length === 0 ? 0 : OVERHEAD_BYTES;
    for await (const object of this.#store.list(prefix, after, options)) {
      yield { ...object, bytes: Math.max(0, object.bytes - overhead) };
    }
  }

  subfolders(prefix: string, after: string): Promise<FolderPage> {
    return this.#store.subfolders(prefix, after);
  }

  folders(): Promise<string[]> {
    return this.#store.folders();
  }

  remove(name: string): Promise<void> {
    return this.#store.remove(name);
  }

  removeLeftovers(prefix: string): Promise<void> {
    return this.#store.removeLeftovers(prefix);
  }

  async volume(): Promise<string | null> {
    return (await this.#store.volume?.()) ?? null;
  }
}

/**
 * Whether an object looks like one that was written without a key: a gzip file or a JSON object.
 */
function isPlain(stored: Buffer): boolean {
  const isGzip = stored.subarray(0, GZIP.length).equals(GZIP);
  return isGzip || /^\{\s*"\w+":/.test(stored.toString("latin1", 0, 64));
}
