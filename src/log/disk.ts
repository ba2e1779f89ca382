/**
 * The file operations that the log needs. The simulator implements them too.
 *
 * Methods whose names end in `Now` block, and throw on errors. They are used to open a log, and to
 * read and check it while it is open. The other methods call `done` exactly once, and never
 * synchronously.
 */

export type DiskCallback = (error: Error | null) => void;

export interface DiskFile {
  readonly path: string;
  /** Returns the file size in bytes. */
  size(): number;
  /**
   * Reads from `offset`.
   * @returns the number of bytes read, which is less than requested only at the end of the file
   */
  readNow(target: Uint8Array, offset: number): number;
  writeNow(bytes: Uint8Array, offset: number): void;
  /**
   * Makes the content and size durable, but not the directory entry (see Disk.syncDirectoryNow).
   */
  syncNow(): void;
  closeNow(): void;
  /** Whether no other program has truncated this file or undone its last durable writes. */
  isIntactNow(): boolean;
  /** Whether `path` still refers to this file, and the file is intact. */
  isInPlaceNow(): boolean;

  /** The asynchronous version of `readNow`. */
  read(
    target: Uint8Array,
    offset: number,
    done: (error: Error | null, count: number) => void,
  ): void;
  /** Writes without syncing. The bytes must not be modified until `done` runs. */
  write(bytes: Uint8Array, offset: number, done: DiskCallback): void;
  /**
   * Writes and syncs, without growing the file. The bytes must not be modified until `done` runs.
   */
  writeDurably(bytes: Uint8Array, offset: number, done: DiskCallback): void;
  sync(done: DiskCallback): void;
  close(done: DiskCallback): void;
}

export interface Disk {
  /**
   * Creates a directory and any missing parents.
   * @throws LogOpenError NOT_A_DIRECTORY or UNUSABLE_DIRECTORY
   */
  makeDirectoryNow(directory: string): void;
  /** Returns the names of the files in a directory, in any order. */
  listNow(directory: string): string[];
  /**
   * Returns a value that changes when the directory is moved or its entries change, or null if
   * it is missing. It may miss a change within a second of the previous one.
   */
  directoryVersionNow(directory: string): string | null;
  /** Creates or truncates a file. */
  createNow(path: string): DiskFile;
  openNow(path: string): DiskFile;
  removeNow(path: string): void;
  renameNow(from: string, to: string): void;
  /** Makes the creation, renaming and removal of the directory's entries durable. */
  syncDirectoryNow(directory: string): void;

  create(path: string, done: (error: Error | null, file: DiskFile | null) => void): void;
  remove(path: string, done: DiskCallback): void;
  rename(from: string, to: string, done: DiskCallback): void;
  syncDirectory(directory: string, done: DiskCallback): void;
  /** Calls `run` after the current call has returned. */
  defer(run: () => void): void;
  /** Calls `run` after a delay. Does not keep the process alive. */
  after(delayMs: number, run: () => void): void;
  /** Returns milliseconds since 1970. This is used only in human-readable messages. */
  wallMs(): number;
  /**
   * Returns an id that changes on each reboot (when the page cache is lost), or null if no such id
   * is available.
   */
  bootIdNow(): string | null;
}

/** Synchronously reads a file from the beginning. */
export function readFileNow(disk: Disk, path: string, bytesMax = Infinity): Buffer {
  const file = disk.openNow(path);
  try {
    const bytes = Buffer.alloc(Math.min(file.size(), bytesMax));
    return bytes.subarray(0, file.readNow(bytes, 0));
  } finally {
    file.closeNow();
  }
}
