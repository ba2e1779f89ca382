/** The interface to the storage behind an archive: a directory or a bucket. */

/** An object returned by a listing. */
export interface StoredObject {
  readonly key: string;
  readonly bytes: number;
  /** Changes when the object is written: an ETag, or the size and modification time of a file. */
  readonly version: string;
  /** Set if the object cannot be read because it is in cold storage. Its `bytes` are then 0. */
  readonly isCold?: true;
  /** When the object was stored, by the store's clock. Only stores with cold storage report it. */
  readonly storedMs?: number | undefined;
}

export interface ListOptions {
  /** Whether to set `isCold`, which costs a request for each object whose class allows that. */
  readonly findsCold?: boolean | undefined;
}

/** Consecutive folders of a listing, sorted by name. */
export interface FolderPage {
  readonly names: readonly string[];
  /** Whether more may follow. If so, `names` is not empty. */
  readonly isTruncated: boolean;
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
   * `after`. A caller that stops early saves the requests for the rest.
   */
  list(prefix: string, after?: string, options?: ListOptions): AsyncIterable<StoredObject>;
  /** Returns the first page of the folders in `prefix` whose names sort after `after`. */
  subfolders(prefix: string, after: string): Promise<FolderPage>;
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

/** The part of a store that one cluster's archive uses. */
export type ClusterStore = Omit<ObjectStore, "folders">;

/** Thrown when the store is unreachable, overloaded or failing, so that a retry may succeed. */
export class StoreUnavailable extends Error {}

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
