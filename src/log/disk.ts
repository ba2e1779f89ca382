/**
 * The file operations that the log needs. The simulator implements them too.
 *
 * Calls that end in `Now` block and throw. They are for opening a log, and for reading and checking a running one. The
 * others call `done` once, later, never inside the call.
 */

export type DiskCallback = (error: Error | null) => void;

export interface DiskFile {
  readonly path: string;
  /** Bytes. */
  size(): number;
  /** Reads from `offset`. @returns the number of bytes, fewer than requested only at the end of the file */
  readNow(target: Uint8Array, offset: number): number;
  writeNow(bytes: Uint8Array, offset: number): void;
  /** Makes content and size durable, but not the name (see Disk.syncDirectoryNow). */
  syncNow(): void;
  closeNow(): void;
  /** Whether `path` still leads to this file, and no other program has truncated it or undone its last durable writes. */
  isInPlaceNow(): boolean;

  /** The same as `readNow`, in the background. */
  read(
    target: Uint8Array,
    offset: number,
    done: (error: Error | null, count: number) => void,
  ): void;
  /** Not yet durable. The bytes may not be changed until `done`. */
  write(bytes: Uint8Array, offset: number, done: DiskCallback): void;
  /** Durable when `done` runs. Within the file's size only. The bytes may not be changed until `done`. */
  writeDurably(bytes: Uint8Array, offset: number, done: DiskCallback): void;
  sync(done: DiskCallback): void;
  close(done: DiskCallback): void;
}

export interface Disk {
  /** Creates it and its parents if they are missing. @throws LogOpenError NOT_A_DIRECTORY or UNUSABLE_DIRECTORY */
  makeDirectoryNow(directory: string): void;
  /** File names, in any order. */
  listNow(directory: string): string[];
  /** A value that changes when the directory is moved, or its names change. It may miss a change that closely follows another. */
  directoryVersionNow(directory: string): number;
  /** Creates or truncates a file. */
  createNow(path: string): DiskFile;
  openNow(path: string): DiskFile;
  removeNow(path: string): void;
  renameNow(from: string, to: string): void;
  /** Makes created, renamed and removed names durable. */
  syncDirectoryNow(directory: string): void;

  create(path: string, done: (error: Error | null, file: DiskFile | null) => void): void;
  remove(path: string, done: DiskCallback): void;
  rename(from: string, to: string, done: DiskCallback): void;
  syncDirectory(directory: string, done: DiskCallback): void;
  /** Calls `run` after the present call has returned. */
  defer(run: () => void): void;
  /** Calls `run` after a delay. Does not keep the process alive. */
  after(delayMs: number, run: () => void): void;
  /** Milliseconds since 1970; only for texts that people read. */
  wallMs(): number;
  /** Changes with each boot of the machine, which empties the page cache; null: not known. */
  bootIdNow(): string | null;
}

/** Reads a file from its start, blocking. */
export function readFileNow(disk: Disk, path: string, bytesMax = Infinity): Buffer {
  const file = disk.openNow(path);
  try {
    const bytes = Buffer.alloc(Math.min(file.size(), bytesMax));
    return bytes.subarray(0, file.readNow(bytes, 0));
  } finally {
    file.closeNow();
  }
}
