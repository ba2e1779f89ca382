/** Implements the Disk interface with node:fs. */

import * as fs from "node:fs";
import { dirname, resolve } from "node:path";
import { PRIVATE_DIRECTORY, PRIVATE_FILE } from "../std/files.ts";
import { Histogram } from "../std/metrics.ts";
import type { Disk, DiskCallback, DiskFile } from "./disk.ts";
import { LogOpenError } from "./errors.ts";

export class FsDisk implements Disk {
  readonly #flags: number;
  /**
   * True if files are opened with O_DSYNC, so that a durable write needs one system call instead of
   * two.
   */
  readonly #isDsync: boolean;

  /** The durations of durable writes. */
  readonly syncs = new Histogram();

  constructor(options: { readonly readOnly?: boolean } = {}) {
    const { O_RDONLY, O_RDWR, O_DSYNC } = fs.constants;
    // On macOS O_DSYNC leaves the bytes in the drive's cache, which fdatasync flushes. Windows has
    // no O_DSYNC.
    this.#isDsync = O_DSYNC !== undefined && process.platform !== "darwin";
    this.#flags = options.readOnly === true ? O_RDONLY : O_RDWR | (this.#isDsync ? O_DSYNC : 0);
  }

  makeDirectoryNow(directory: string): void {
    try {
      makeDirectoryDurably(directory);
      fs.accessSync(directory, fs.constants.R_OK | fs.constants.W_OK | fs.constants.X_OK);
    } catch (error) {
      const code = (error as NodeJS.ErrnoException).code;
      if (code === "EEXIST" || code === "ENOTDIR") {
        const message = `${directory}, or a part of this path, is a file`;
        throw new LogOpenError("NOT_A_DIRECTORY", message, error);
      }
      const message = `the directory ${directory} cannot be used: ${(error as Error).message}`;
      throw new LogOpenError("UNUSABLE_DIRECTORY", message, error);
    }
  }

  listNow(directory: string): string[] {
    return fs
      .readdirSync(directory, { withFileTypes: true })
      .filter((entry) => entry.isFile())
      .map(({ name }) => name);
  }

  directoryVersionNow(directory: string): string | null {
    try {
      const { dev, ino, ctimeMs } = fs.statSync(directory);
      return `${dev} ${ino} ${ctimeMs}`;
    } catch {
      return null;
    }
  }

  createNow(path: string): DiskFile {
    return new NodeFile(path, fs.openSync(path, "w+", PRIVATE_FILE), false, this.syncs);
  }

  openNow(path: string): DiskFile {
    return new NodeFile(path, fs.openSync(path, this.#flags), this.#isDsync, this.syncs);
  }

  removeNow(path: string): void {
    fs.unlinkSync(path);
  }

  renameNow(from: string, to: string): void {
    fs.renameSync(from, to);
  }

  syncDirectoryNow(directory: string): void {
    const fd = fs.openSync(directory, "r");
    try {
      fs.fsyncSync(fd);
    } finally {
      fs.closeSync(fd);
    }
  }

  create(path: string, done: (error: Error | null, file: DiskFile | null) => void): void {
    fs.open(path, "w+", PRIVATE_FILE, (error, fd) => {
      if (error === null) done(null, new NodeFile(path, fd, false, this.syncs));
      else done(error, null);
    });
  }

  remove(path: string, done: DiskCallback): void {
    fs.unlink(path, done);
  }

  rename(from: string, to: string, done: DiskCallback): void {
    fs.rename(from, to, done);
  }

  syncDirectory(directory: string, done: DiskCallback): void {
    fs.open(directory, "r", (error, fd) => {
      if (error !== null) {
        done(error);
        return;
      }
      fs.fsync(fd, (failed) => fs.close(fd, (unclosed) => done(failed ?? unclosed ?? null)));
    });
  }

  defer(run: () => void): void {
    setImmediate(run);
  }

  after(delayMs: number, run: () => void): void {
    setTimeout(run, delayMs).unref();
  }

  wallMs(): number {
    return Date.now();
  }

  bootIdNow(): string | null {
    try {
      return fs.readFileSync("/proc/sys/kernel/random/boot_id", "utf8").trim() || null;
    } catch {
      return null;
    }
  }
}

/**
 * Creates a directory and its parents, and syncs each directory entry. It syncs them even if the
 * directory exists, because an earlier process may have been killed before doing so.
 */
export function makeDirectoryDurably(directory: string): void {
  makeWithParents(directory);
  for (let path = resolve(directory); dirname(path) !== path; path = dirname(path)) {
    syncNames(dirname(path));
  }
}

/**
 * Avoids mkdirSync with `recursive`, which never returns if a parent fails with ENOENT, as happens
 * in /proc.
 */
function makeWithParents(directory: string): void {
  try {
    fs.mkdirSync(directory, PRIVATE_DIRECTORY);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === "EEXIST" && fs.statSync(directory).isDirectory()) return;
    const parent = dirname(directory);
    if (code !== "ENOENT" || parent === directory) throw error;
    makeWithParents(parent);
    fs.mkdirSync(directory, PRIVATE_DIRECTORY);
  }
}

/** These errors mean that this process cannot have created anything in the directory. */
const NOT_WRITABLE = new Set(["EACCES", "EPERM", "EROFS", "EINVAL"]);

function syncNames(directory: string): void {
  let fd: number | null = null;
  try {
    fd = fs.openSync(directory, fs.constants.O_RDONLY);
    fs.fsyncSync(fd);
  } catch (error) {
    if (!NOT_WRITABLE.has((error as NodeJS.ErrnoException).code ?? "")) throw error;
  } finally {
    if (fd !== null) fs.closeSync(fd);
  }
}

/**
 * The first bytes of a durable write. They are read back to detect whether another program has
 * overwritten the file.
 */
interface WriteMark {
  readonly offset: number;
  readonly bytes: Buffer;
}

const MARK_BYTES = 32;
const READ_BACK = Buffer.alloc(MARK_BYTES);

/** Whether an error does not indicate a problem with the file. */
function isHarmless(error: unknown): boolean {
  return ["EACCES", "ENOMEM"].includes((error as NodeJS.ErrnoException).code ?? "");
}

class NodeFile implements DiskFile {
  readonly path: string;
  readonly #fd: number;
  readonly #isDsync: boolean;
  readonly #syncs: Histogram;
  /** The absolute path, which is unaffected by later changes of the working directory. */
  readonly #absolutePath: string;
  readonly #opened: fs.Stats;
  /**
   * The last two durable writes. Two are needed because the last one may have happened after the
   * file was overwritten.
   */
  #marks: readonly WriteMark[] = [];

  constructor(path: string, fd: number, isDsync: boolean, syncs: Histogram) {
    this.path = path;
    this.#fd = fd;
    this.#isDsync = isDsync;
    this.#syncs = syncs;
    this.#absolutePath = resolve(path);
    this.#opened = fs.fstatSync(fd);
  }

  size(): number {
    return fs.fstatSync(this.#fd).size;
  }

  readNow(target: Uint8Array, offset: number): number {
    let filled = 0;
    while (filled < target.length) {
      const rest = target.length - filled;
      const count = fs.readSync(this.#fd, target, filled, rest, offset + filled);
      if (count === 0) break;
      filled += count;
    }
    return filled;
  }

  writeNow(bytes: Uint8Array, offset: number): void {
    let written = 0;
    while (written < bytes.length) {
      const rest = bytes.length - written;
      const count = fs.writeSync(this.#fd, bytes, written, rest, offset + written);
      if (count === 0) throw new Error(`nothing could be written to ${this.path}`);
      written += count;
    }
  }

  syncNow(): void {
    fs.fdatasyncSync(this.#fd);
  }

  closeNow(): void {
    fs.closeSync(this.#fd);
  }

  isInPlaceNow(): boolean {
    try {
      const { dev, ino, size } = fs.statSync(this.#absolutePath);
      const opened = this.#opened;
      return dev === opened.dev && ino === opened.ino && size >= opened.size && this.#hasMarks();
    } catch (error) {
      return isHarmless(error);
    }
  }

  isIntactNow(): boolean {
    try {
      const { size } = this.#opened;
      const hasEnd = size === 0 || fs.readSync(this.#fd, READ_BACK, 0, 1, size - 1) === 1;
      return hasEnd && this.#hasMarks();
    } catch (error) {
      return isHarmless(error);
    }
  }

  #hasMarks(): boolean {
    return this.#marks.every(({ offset, bytes }) => {
      const count = fs.readSync(this.#fd, READ_BACK, 0, bytes.length, offset);
      return bytes.compare(READ_BACK, 0, count) === 0;
    });
  }

  read(
    target: Uint8Array,
    offset: number,
    done: (error: Error | null, count: number) => void,
  ): void {
    const next = (filled: number): void => {
      const rest = target.length - filled;
      fs.read(this.#fd, target, filled, rest, offset + filled, (error, count) => {
        if (error !== null) done(error, filled);
        else if (count === 0 || count === rest) done(null, filled + count);
        else next(filled + count);
      });
    };
    next(0);
  }

  write(bytes: Uint8Array, offset: number, done: DiskCallback): void {
    fs.write(this.#fd, bytes, 0, bytes.length, offset, (error, count) => {
      if (error !== null) done(error);
      else if (count === bytes.length) done(null);
      else if (count === 0) done(new Error(`nothing could be written to ${this.path}`));
      else this.write(bytes.subarray(count), offset + count, done);
    });
  }

  writeDurably(bytes: Uint8Array, offset: number, done: DiskCallback): void {
    const startedMs = performance.now();
    const earlier = this.#marks.filter((mark) => mark.offset < offset).slice(-1);
    this.#marks = earlier;
    const written: DiskCallback = (error) => {
      if (error === null) {
        this.#syncs.observe(performance.now() - startedMs);
        this.#marks = [...earlier, { offset, bytes: Buffer.from(bytes.subarray(0, MARK_BYTES)) }];
      }
      done(error);
    };
    this.write(bytes, offset, (error) => {
      if (error !== null || this.#isDsync) written(error);
      else this.sync(written);
    });
  }

  sync(done: DiskCallback): void {
    fs.fdatasync(this.#fd, (error) => done(error));
  }

  close(done: DiskCallback): void {
    fs.close(this.#fd, (error) => done(error ?? null));
  }
}
