/** The interface to the storage behind an archive: a directory or a bucket. */

/** An object returned by a listing. */
export interface StoredObject {
  readonly key: string;
  readonly bytes: number;
  /** Changes when the object is written: an ETag, or the size and modification time of a file. */
  readonly version: string;
}

export interface StoreEncryption {
  /**
   * A secret that every digest in a key must cover. The digest would otherwise let the store's
   * operator confirm a guess.
   */
  readonly salt: string;
}

/** A flat store of objects whose keys look like relative paths, such as `a/b.gz`. */
export interface ObjectStore {
  /** The store's address without credentials, for use in messages. */
  readonly name: string;
  /** Present if the store encrypts and authenticates its objects. */
  readonly encryption?: StoreEncryption | undefined;
  /**
   * Stores an object atomically and durably. A key is only ever rewritten with the same content.
   * @param mayCreateRoot whether to create the key's top-level folder. If false, a directory store
   *   fails when it is missing.
   * @returns the version that listings will report
   */
  put(key: string, content: Uint8Array, mayCreateRoot?: boolean): Promise<string>;
  /** Downloads an object. @throws ObjectMissing; with encryption also ObjectNotAuthentic */
  get(key: string): Promise<Buffer>;
  /**
   * Lists, in key order, the objects in the folder `prefix` (such as `a/`) whose keys sort after
   * `after`.
   */
  list(prefix: string, after?: string): AsyncIterable<StoredObject>;
  /** Returns the sorted names of the top-level folders. */
  folders(): Promise<string[]>;
  /** Removes an object. Succeeds even if the object does not exist. */
  remove(key: string): Promise<void>;
  /** Removes temporary files that interrupted uploads left in the folder `prefix`. */
  removeLeftovers(prefix: string): Promise<void>;
  /**
   * Identifies the storage behind the address, for stores where it can change, such as a mount
   * point.
   */
  volume?(): Promise<string | null>;
}

/** Thrown when the store is reachable but has no object with the given key. */
export class ObjectMissing extends Error {
  override readonly name = "ObjectMissing";

  constructor(key: string) {
    super(`${key} is missing`);
  }
}

/**
 * Thrown when an object in an encrypted store is corrupt, forged, or stored under another object's
 * key.
 */
export class ObjectNotAuthentic extends Error {
  override readonly name = "ObjectNotAuthentic";

  constructor(key: string) {
    super(`${key} fails authentication: it is damaged or forged`);
  }
}
