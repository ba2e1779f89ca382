/**
 * Simulates power cuts for real processes.
 *
 * A preloaded library (power-cut.c) records which content under a directory is durable, and
 * `rewind` restores that content. The caller must first kill all processes that use the directory.
 */

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { removeDirectory } from "../../../src/std/files.ts";
import { randomOf } from "../runner/random.ts";

const SOURCE = fileURLToPath(new URL("power-cut.c", import.meta.url));
const BLOCK_BYTES = 512;
const PAGE_BYTES = 4096;

export interface PowerCutOptions {
  /**
   * Syncs that only pretend to succeed, written as `[kind:]pattern[@n]`. The kind is fsync,
   * fdatasync, dsync (a write to a descriptor opened with O_DSYNC) or dir. The pattern is a shell
   * glob on the path relative to the root, in which "*" also matches "/". n selects the n-th match
   * in each process, starting at 1.
   */
  readonly ignore?: readonly string[];
  /** Syncs that fail with EIO, in the same format as `ignore`. They may still have taken effect. */
  readonly fail?: readonly string[];
  /** If set, `fail` applies and counts matches only between `startFailing` and `stopFailing`. */
  readonly failOnDemand?: boolean;
  /**
   * If set, syncing a file also makes its name durable, as on ext4. By default, the directory must
   * be synced too.
   */
  readonly entryWithFile?: boolean;
  /** If false, syncs are recorded but not performed. The default is true. */
  readonly realSync?: boolean;
}

export interface RewindOptions {
  /** The fraction of unsynced pieces that survive, chosen at random. The default is 0. */
  readonly keep?: number;
  /**
   * The unit in which data survives or is lost: a 4096-byte page (the default) or a 512-byte
   * sector.
   */
  readonly piece?: "page" | "sector";
  readonly seed?: number;
  /**
   * With `durable` (the default), names revert to the last sync of their directory. With `all`,
   * every creation, rename and removal survives, as if the file system had just written its
   * journal.
   */
  readonly names?: "durable" | "all";
}

export interface TraceLine {
  readonly pid: number;
  readonly kind: "fsync" | "fdatasync" | "dsync" | "dir";
  readonly fate: "synced" | "ignored" | "failed";
  /** The number of 512-byte blocks that the sync made durable. */
  readonly blocks: number;
  /** The path relative to the root. */
  readonly path: string;
}

/**
 * Compiles the library into the system's temporary directory, once for each version of the source.
 */
function library(): string {
  const version = createHash("sha256").update(fs.readFileSync(SOURCE)).digest("hex").slice(0, 16);
  const path = join(tmpdir(), `balsa-power-cut-${process.getuid?.() ?? 0}-${version}.so`);
  if (fs.existsSync(path)) return path;
  const half = `${path}.${process.pid}`;
  const flags = ["-O2", "-Wall", "-Wextra", "-fPIC", "-shared", "-fvisibility=hidden"];
  execFileSync("cc", [...flags, "-o", half, SOURCE, "-ldl", "-pthread"], { stdio: "pipe" });
  fs.renameSync(half, path);
  return path;
}

/** Computes a file's key in the same way as power-cut.c. */
function keyOf(path: string): string {
  const { ino, birthtimeNs } = fs.lstatSync(path, { bigint: true });
  return `${ino}-${birthtimeNs}`;
}

export class PowerCut {
  readonly #root: string;
  readonly #home: string;
  readonly #options: PowerCutOptions;

  /** Everything that is currently under `root` counts as durable. */
  constructor(root: string, options: PowerCutOptions = {}) {
    this.#root = fs.realpathSync(root);
    this.#home = fs.mkdtempSync(`${this.#root}.power-cut-`);
    this.#options = options;
    library();
    this.#beginShadow();
  }

  get #shadow(): string {
    return join(this.#home, "shadow");
  }

  /**
   * Returns the environment that every process working under the root needs. Child processes
   * inherit it.
   */
  environment(): Record<string, string> {
    const { ignore = [], fail = [], failOnDemand, entryWithFile, realSync } = this.#options;
    return {
      ...(failOnDemand === true ? { POWER_CUT_FAIL_WHILE: this.#failing } : {}),
      LD_PRELOAD: library(),
      POWER_CUT_ROOT: this.#root,
      POWER_CUT_SHADOW: this.#shadow,
      POWER_CUT_TRACE: join(this.#home, "trace"),
      POWER_CUT_IGNORE: ignore.join(";"),
      POWER_CUT_FAIL: fail.join(";"),
      POWER_CUT_ENTRY_WITH_FILE: entryWithFile === true ? "1" : "0",
      POWER_CUT_REAL_SYNC: realSync === false ? "0" : "1",
    };
  }

  get #failing(): string {
    return join(this.#home, "failing");
  }

  startFailing(): void {
    fs.writeFileSync(this.#failing, "");
  }

  stopFailing(): void {
    fs.rmSync(this.#failing, { force: true });
  }

  /** Returns every sync since the start or the last rewind. */
  trace(): TraceLine[] {
    const path = join(this.#home, "trace");
    if (!fs.existsSync(path)) return [];
    const lines = fs.readFileSync(path, "utf8").split("\n").slice(0, -1);
    return lines.map((line) => {
      const [pid, kind, fate, blocks, ...rest] = line.split(" ");
      const path = rest.join(" ");
      return { pid: Number(pid), kind, fate, blocks: Number(blocks), path } as TraceLine;
    });
  }

  /** Returns the ids of exactly those processes that have this environment. */
  processes(): number[] {
    const mark = `POWER_CUT_SHADOW=${this.#shadow}\0`;
    return fs
      .readdirSync("/proc")
      .map(Number)
      .filter((pid) => pid > 0 && environmentOf(pid).includes(mark));
  }

  /**
   * Cuts the power. Every process that worked under the root must be dead. Whatever survives is
   * durable from then on.
   */
  rewind(options: RewindOptions = {}): void {
    const survivors = join(this.#home, "survivors");
    fs.rmSync(survivors, { recursive: true, force: true });
    fs.mkdirSync(survivors);
    const losing = new Loss(this.#shadow, realPaths(this.#root), options);
    if (options.names === "all") losing.keepTree(this.#root, survivors);
    else losing.keepRecorded(join("dirs", keyOf(this.#root)), survivors);
    for (const name of fs.readdirSync(this.#root)) {
      fs.rmSync(join(this.#root, name), { recursive: true });
    }
    for (const name of fs.readdirSync(survivors)) {
      fs.renameSync(join(survivors, name), join(this.#root, name));
    }
    fs.rmSync(survivors, { recursive: true });
    this.#beginShadow();
  }

  /** Removes the recorded data, but leaves the root untouched. */
  dispose(): void {
    removeDirectory(this.#home);
  }

  #beginShadow(): void {
    fs.rmSync(this.#shadow, { recursive: true, force: true });
    fs.rmSync(join(this.#home, "trace"), { force: true });
    for (const name of ["inodes", "dirty", "dirs", "tmp"]) {
      fs.mkdirSync(join(this.#shadow, name), { recursive: true });
    }
    this.#recordDirectory(this.#root);
  }

  #recordDirectory(path: string): void {
    const own = join(this.#shadow, "dirs", keyOf(path));
    fs.mkdirSync(own);
    for (const entry of fs.readdirSync(path, { withFileTypes: true })) {
      const child = join(path, entry.name);
      if (entry.isDirectory()) {
        this.#recordDirectory(child);
        fs.symlinkSync(join("dirs", keyOf(child)), join(own, entry.name));
      } else if (entry.isFile() && !entry.name.endsWith("-shm")) {
        const content = join(this.#shadow, "inodes", keyOf(child));
        fs.copyFileSync(child, content);
        fs.linkSync(content, join(own, entry.name));
      }
    }
  }
}

function environmentOf(pid: number): string {
  try {
    return fs.readFileSync(`/proc/${pid}/environ`, "latin1");
  } catch {
    // The process has just exited, or belongs to another user.
    return "";
  }
}

/** Returns the real path of each file that still has a name, indexed by key. */
function realPaths(directory: string, found = new Map<string, string>()): Map<string, string> {
  for (const entry of fs.readdirSync(directory, { withFileTypes: true })) {
    const path = join(directory, entry.name);
    if (entry.isDirectory()) realPaths(path, found);
    else if (entry.isFile()) found.set(keyOf(path), path);
  }
  return found;
}

/**
 * Reconstructs the surviving files. They are visited in name order, so the outcome depends only on
 * the seed.
 */
class Loss {
  readonly #shadow: string;
  readonly #real: ReadonlyMap<string, string>;
  readonly #keep: number;
  readonly #pieceBytes: number;
  readonly #random: () => number;
  /** Maps the inode of the durable content to its key. */
  readonly #keys = new Map<number, string>();

  constructor(shadow: string, real: ReadonlyMap<string, string>, options: RewindOptions) {
    this.#shadow = shadow;
    this.#real = real;
    this.#keep = options.keep ?? 0;
    this.#pieceBytes = options.piece === "sector" ? BLOCK_BYTES : PAGE_BYTES;
    this.#random = randomOf(options.seed ?? 1);
    for (const key of fs.readdirSync(join(shadow, "inodes"))) {
      this.#keys.set(fs.statSync(join(shadow, "inodes", key)).ino, key);
    }
  }

  keepRecorded(directory: string, target: string): void {
    const path = join(this.#shadow, directory);
    const entries = fs.existsSync(path) ? fs.readdirSync(path, { withFileTypes: true }) : [];
    for (const entry of entries.sort((a, b) => (a.name < b.name ? -1 : 1))) {
      const [from, to] = [join(path, entry.name), join(target, entry.name)];
      if (entry.isSymbolicLink()) {
        fs.mkdirSync(to);
        this.keepRecorded(fs.readlinkSync(from), to);
      } else {
        this.#keepFile(from, this.#keys.get(fs.statSync(from).ino), to);
      }
    }
  }

  keepTree(directory: string, target: string): void {
    const entries = fs.readdirSync(directory, { withFileTypes: true });
    for (const entry of entries.sort((a, b) => (a.name < b.name ? -1 : 1))) {
      const [from, to] = [join(directory, entry.name), join(target, entry.name)];
      if (entry.isDirectory()) {
        fs.mkdirSync(to);
        this.keepTree(from, to);
      } else if (entry.isFile() && !entry.name.endsWith("-shm")) {
        const key = keyOf(from);
        this.#keepFile(join(this.#shadow, "inodes", key), key, to);
      }
    }
  }

  #keepFile(durable: string, key: string | undefined, target: string): void {
    if (fs.existsSync(durable)) fs.copyFileSync(durable, target);
    else fs.writeFileSync(target, "");
    const real = key === undefined ? undefined : this.#real.get(key);
    if (this.#keep === 0 || key === undefined || real === undefined) return;
    const size = fs.statSync(real).size;
    const durableSize = fs.statSync(target).size;
    const [source, sink] = [fs.openSync(real, "r"), fs.openSync(target, "r+")];
    // The size is persisted separately, so it may be the old size, the new size, or whatever the
    // surviving pieces need.
    if (size !== durableSize && this.#random() < this.#keep) fs.ftruncateSync(sink, size);
    let last = -1;
    let kept = false;
    for (const block of this.#dirtyBlocks(key)) {
      const piece = Math.floor((block * BLOCK_BYTES) / this.#pieceBytes);
      if (piece !== last) kept = this.#random() < this.#keep;
      last = piece;
      const from = block * BLOCK_BYTES;
      if (!kept || from >= size) continue;
      const bytes = Buffer.alloc(Math.min(BLOCK_BYTES, size - from));
      fs.readSync(source, bytes, 0, bytes.length, from);
      fs.writeSync(sink, bytes, 0, bytes.length, from);
    }
    fs.closeSync(source);
    fs.closeSync(sink);
  }

  /** Yields the dirty blocks in ascending order. The file has the layout of `struct bitmaps`. */
  *#dirtyBlocks(key: string): Generator<number> {
    const path = join(this.#shadow, "dirty", key);
    if (!fs.existsSync(path)) return;
    const file = fs.openSync(path, "r");
    const header = Buffer.alloc(8);
    fs.readSync(file, header, 0, 8, 0);
    const bytes = Math.ceil(Number(header.readBigUInt64LE(0)) / 64) * 8;
    const dirty = Buffer.alloc(bytes);
    const copying = Buffer.alloc(bytes);
    fs.readSync(file, dirty, 0, bytes, BITMAPS_OFFSET);
    fs.readSync(file, copying, 0, bytes, BITMAPS_OFFSET + BITMAP_BYTES);
    fs.closeSync(file);
    for (let at = 0; at < bytes; at += 1) {
      const both = (dirty[at] ?? 0) | (copying[at] ?? 0);
      for (let bit = 0; both >> bit !== 0; bit += 1) {
        if (((both >> bit) & 1) === 1) yield at * 8 + bit;
      }
    }
  }
}

const BITMAPS_OFFSET = 4096;
const BITMAP_BYTES = 2 ** 25 / 8;
