/** Interface of the place where an archive is kept: a directory or a bucket. */

/** An object that a listing has found. */
export interface StoredObject {
  readonly key: string;
  readonly bytes: number;
  /** Changes when the object is written: an ETag, or the size and modification time of a file. */
  readonly version: string;
}

/** Keys have the form of relative paths: `a/b.gz`. */
export interface ObjectStore {
  /** For messages: the address without credentials. */
  readonly name: string;
  /**
   * Stores the whole object durably, or nothing. The same key is only ever stored again with the same content.
   * @param mayBegin the object may be the first one in its top folder. Otherwise a directory that lacks the folder refuses it
   * @returns the version that listings show
   */
  put(key: string, content: Uint8Array, mayBegin?: boolean): Promise<string>;
  /** @throws ObjectMissing */
  get(key: string): Promise<Buffer>;
  /** Objects in the folder `prefix`, such as `a/`, whose keys sort after `after`, sorted by key. */
  list(prefix: string, after?: string): AsyncIterable<StoredObject>;
  /** Names of the folders at the top, sorted. */
  folders(): Promise<string[]>;
  /** Succeeds also if there is no such object. */
  remove(key: string): Promise<void>;
  /** Removes what killed uploads have left in the folder `prefix`. */
  removeLeftovers(prefix: string): Promise<void>;
  /** Identifies what is behind the address, if that can change, as a mount point does when its disk is unmounted. */
  volume?(): Promise<string>;
}

/** The store works, but has no object with this key. */
export class ObjectMissing extends Error {
  override readonly name = "ObjectMissing";

  constructor(key: string) {
    super(`${key} is missing`);
  }
}
