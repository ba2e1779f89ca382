/**
 * Detects whether another program has modified the catalog
 * (docs/decisions/repair.md#other-programs).
 *
 *   catalog.db.seal      the stamps of all files after a clean shutdown; removed before the node
 *                        resumes writing
 *   catalog.db.changed   marks a file that was found to be modified and has not been replaced since
 */

import { randomInt } from "node:crypto";
import {
  closeSync,
  constants,
  existsSync,
  fsyncSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
  writeSync,
} from "node:fs";
import { dirname, join } from "node:path";
import type { EngineState, FileCheck } from "../../../ports/engine.ts";
import { messageOf } from "../../../std/error-message.ts";
import { fileSize, PRIVATE_FILE, syncPathNow } from "../../../std/files.ts";
import { decodeConfiguration, encodeConfiguration } from "../../../wire/configuration-codec.ts";
import type { WriterEngine } from "../ipc/child-engines.ts";
import { FileChanged } from "../sqlite/engine-fault.ts";
import { catalogPath, databasePath, databasesDirectory } from "../tables/catalog.ts";
import { decodeSettings, encodeSettings } from "../tables/cluster-settings.ts";
import { changedSince, encodeStamps, hasStamp, type Stamp } from "./file-stamps.ts";

export const SEAL_SUFFIX = ".seal";
export const CHANGED_SUFFIX = ".changed";

/** The format version of both files. */
const VERSION = 2;
/**
 * The file's modification time is set back by this much, so that no write can reproduce it, even at
 * one-second resolution.
 */
const MARK_BEHIND_S = 3;
const MICROSECONDS = 1_000_000;

export class FileSeal {
  readonly #path: string;
  readonly #mainPath: string;
  /** The inode of the file that the writer has open. */
  #inode: bigint | null = null;
  /** The file's size at the last check. */
  #bytes = 0n;
  /** The stamps of the databases, from the seal that `break` has removed. */
  #stamps: string | null = null;

  /** The state in that seal. */
  #sealedState: EngineState | null = null;

  /** Called before each disk operation. Tests throw from it to simulate a crash. */
  onStep: (step: string) => void = () => {};

  constructor(mainPath: string) {
    this.#path = catalogPath(mainPath);
    this.#mainPath = mainPath;
  }

  /** Compares the catalog with its seal. */
  check(): FileCheck {
    const changed = this.#read(CHANGED_SUFFIX);
    const text = this.#read(SEAL_SUFFIX);
    const seal = parse(text ?? "");
    if (changed !== null) {
      // The marker counts even if it is empty, because there may have been no space to write its
      // content.
      const { what, state, isUnusable } = parse(changed) ?? {};
      const words = typeof what === "string" ? what : "the change was detected earlier";
      const known = toState(state) ?? toState(seal?.["state"]);
      return {
        kind: "changed",
        what: words,
        state: known,
        ...(isUnusable === true && { isUnusable }),
      };
    }
    if (text === null) return { kind: "unsealed" };
    const { version, state } = seal ?? {};
    const stamp = catalogStamp(seal ?? {});
    if (stamp === null) {
      const isLater = typeof version === "number" && version > VERSION;
      const why = isLater ? `it has version ${version}` : "it cannot be read";
      return { kind: "unreadable", why: `${this.#path}${SEAL_SUFFIX}: ${why}` };
    }
    const what = this.#difference(stamp);
    return what === null ? { kind: "intact" } : { kind: "changed", what, state: toState(state) };
  }

  /**
   * Whether the file of a database has changed since it was sealed. Without an id, any database
   * counts.
   */
  hasChanged(id?: number): boolean {
    const files = this.changedFiles();
    return id === undefined ? files.length > 0 : files.includes(databasePath(this.#mainPath, id));
  }

  /** Returns the paths of the databases' files that have changed since they were sealed. */
  changedFiles(): string[] {
    const [stamps, dir] = [this.sealedStamps(), databasesDirectory(this.#mainPath)];
    return stamps === null ? [] : changedSince(dir, stamps).map((name) => join(dir, name));
  }

  /** Returns the stamps of the databases at the last shutdown, or null if there is no seal. */
  sealedStamps(): string | null {
    const named = parse(this.#read(SEAL_SUFFIX) ?? "")?.["named"];
    return typeof named === "string" ? named : null;
  }

  /**
   * Removes the seal durably before the writer opens the database, or records that the file was
   * changed.
   * The caller must hold the writer's lock.
   */
  break(): FileCheck {
    const found = this.check();
    this.#stamps = found.kind === "intact" ? this.sealedStamps() : null;
    this.#sealedState = toState(parse(this.#read(SEAL_SUFFIX) ?? "")?.["state"]);
    if (found.kind === "changed") this.note(found.what, found.state);
    else if (found.kind !== "unsealed") this.#remove(SEAL_SUFFIX);
    return found;
  }

  /**
   * Returns the stamps of the databases at the last shutdown, for the writer to compare. Later
   * calls return null.
   */
  takeStamps(): string | null {
    const stamps = this.#stamps;
    this.#stamps = null;
    return stamps;
  }

  /** Records the file's identity. Call this after the writer has opened the database. */
  opened(): void {
    const facts = this.#facts();
    this.#inode = facts?.ino ?? null;
    this.#bytes = facts?.size ?? 0n;
  }

  /** @throws FileChanged if the open file was replaced, removed or emptied */
  checkSameFile(): void {
    const facts = this.#facts();
    if (facts === null) throw new FileChanged("it was removed while the node had it open");
    if (this.#inode !== null && facts.ino !== this.#inode) {
      throw new FileChanged("it was replaced by another file while the node had it open");
    }
    if (facts.size === 0n && this.#bytes > 0n) {
      throw new FileChanged("it was emptied while the node had it open");
    }
    this.#bytes = facts.size;
  }

  /**
   * Records that the file was changed.
   * @param known the state before the change. By default, it is that of the last shutdown
   * @param isUnusable see `FileCheck`
   */
  note(what: string, known: EngineState | null, isUnusable?: true): void {
    const state = known ?? this.#sealedState;
    try {
      const note = {
        version: VERSION,
        what,
        state: state === null ? null : toJson(state),
        isUnusable,
      };
      this.#write(CHANGED_SUFFIX, JSON.stringify(note));
    } catch {
      this.#noteWithoutRoom();
    }
  }

  /** Accepts the file in its current state, and records that decision durably. */
  forget(): void {
    this.#remove(CHANGED_SUFFIX);
    this.#remove(SEAL_SUFFIX);
  }

  /**
   * Closes the database and seals the file.
   * @returns the reason why the file could not be sealed, or null on success
   * @throws FileChanged if another program has written to the file
   */
  close(
    engine: Pick<WriterEngine, "shutDown" | "detectChange" | "state" | "close">,
  ): string | null {
    this.onStep("empty the WAL");
    const isEmpty = engine.shutDown();
    this.checkSameFile();
    // Later writes will change the modification time, and `engine.detectChange` catches earlier
    // writes.
    this.onStep("mark");
    const marked = isEmpty ? this.#mark() : null;
    this.onStep("check");
    engine.detectChange();
    const { state } = engine;
    this.onStep("close");
    engine.close();
    if (marked === null) return "another program is reading it";
    const what = this.#difference(marked);
    if (what !== null) throw new FileChanged(what);
    this.onStep("sync the file");
    try {
      syncPathNow(this.#path);
      const seal = { version: VERSION, catalog: marked };
      const named = encodeStamps(databasesDirectory(this.#mainPath));
      this.#write(SEAL_SUFFIX, JSON.stringify({ ...seal, state: toJson(state), named }));
      return null;
    } catch (error) {
      return messageOf(error);
    }
  }

  /**
   * Sets a random modification time, because two writes within one clock tick would leave the same
   * time.
   */
  #mark(): Stamp {
    const second = Math.floor(Date.now() / 1_000) - MARK_BEHIND_S;
    try {
      utimesSync(this.#path, second, second + randomInt(MICROSECONDS) / MICROSECONDS);
    } catch {
      // The file belongs to another user, so keep the time of the last write.
    }
    const found = statSync(this.#path, { throwIfNoEntry: false });
    if (found === undefined) throw new FileChanged("it was removed while the node had it open");
    return [found.size, found.mtimeMs];
  }

  /** Describes how the file differs from its stamp, or returns null if it does not. */
  #difference(stamp: Stamp): string | null {
    if (!existsSync(this.#path)) return "it does not exist";
    for (const suffix of ["-wal", "-journal"]) {
      const size = fileSize(this.#path + suffix);
      if (size > 0)
        return `${this.#path}${suffix} contains ${size} bytes, but the node left it empty`;
    }
    if (hasStamp(this.#path, stamp)) return null;
    const { size, mtime } = statSync(this.#path);
    return `it has ${size} bytes and was last written at ${mtime.toISOString()}, which is not how the node left it`;
  }

  #facts() {
    return statSync(this.#path, { bigint: true, throwIfNoEntry: false }) ?? null;
  }

  #read(suffix: string): string | null {
    try {
      return readFileSync(this.#path + suffix, "utf8");
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === "ENOENT") return null;
      throw error;
    }
  }

  /** Writes a file atomically and durably. */
  #write(suffix: string, text: string): void {
    const [path, part] = [this.#path + suffix, `${this.#path}${suffix}.new`];
    try {
      const file = openSync(part, "w", PRIVATE_FILE);
      try {
        const bytes = Buffer.from(`${text}\n`);
        if (writeSync(file, bytes) !== bytes.length)
          throw new Error(`not enough disk space to write ${part}`);
        this.onStep(`sync ${suffix}`);
        fsyncSync(file);
      } finally {
        closeSync(file);
      }
      this.onStep(`name ${suffix}`);
      renameSync(part, path);
      this.onStep(`sync the name of ${suffix}`);
      syncPathNow(dirname(this.#path));
    } catch (error) {
      rmSync(part, { force: true });
      throw error;
    }
  }

  /** Records the change as an empty file, which can usually be created even on a full disk. */
  #noteWithoutRoom(): void {
    try {
      const { O_CREAT, O_WRONLY } = constants;
      closeSync(openSync(this.#path + CHANGED_SUFFIX, O_CREAT | O_WRONLY, PRIVATE_FILE));
      syncPathNow(dirname(this.#path));
    } catch {
      // The next startup will detect the change from the seal, if there is one.
    }
  }

  #remove(suffix: string): void {
    this.onStep(`remove ${suffix}`);
    for (const end of ["", ".new"]) rmSync(this.#path + suffix + end, { force: true });
    this.onStep(`sync the removal of ${suffix}`);
    syncPathNow(dirname(this.#path));
  }
}

/** Returns the catalog's stamp in a seal, or null if it is invalid. */
function catalogStamp(seal: { readonly [name: string]: unknown }): Stamp | null {
  const { version, catalog, bytes, modifiedNs } = seal;
  // Version 1 had decimal strings and nanoseconds, which are converted exactly as `statSync` does.
  const [seconds, ns] = [`${modifiedNs}`.slice(0, -9), `${modifiedNs}`.slice(-9)];
  const stamp = version === 1 ? [Number(bytes), Number(seconds) * 1e3 + Number(ns) / 1e6] : catalog;
  const isKnown = version === 1 || version === VERSION;
  if (!isKnown || !Array.isArray(stamp)) return null;
  return stamp.length === 2 && stamp.every(Number.isFinite) ? [stamp[0], stamp[1]] : null;
}

function parse(text: string): { readonly [name: string]: unknown } | null {
  try {
    const found: unknown = JSON.parse(text);
    return typeof found === "object" && found !== null ? { ...found } : null;
  } catch {
    return null;
  }
}

function toJson(state: EngineState): object {
  const { configuration, settings, changed: _, ...rest } = state;
  const text = configuration === null ? null : encodeConfiguration(configuration);
  return { ...rest, configuration: text, settings: encodeSettings(settings) };
}

/** Parses a stored state. @returns null if it is invalid */
function toState(given: unknown): EngineState | null {
  try {
    const found = given as {
      readonly [name: string]: number;
    } & { configuration: string | null; settings: string };
    const { configuration: text, settings } = found;
    const number = (name: string): number => {
      const value = found[name];
      if (Number.isSafeInteger(value) && (value as number) >= 0) return value as number;
      throw new RangeError(name);
    };
    return {
      appliedIndex: number("appliedIndex"),
      appliedTerm: number("appliedTerm"),
      floor: number("floor" in found ? "floor" : "appliedIndex"),
      timeMs: number("timeMs"),
      originIndex: number("originIndex"),
      configuration: text === null ? null : decodeConfiguration(text),
      settings: decodeSettings(settings),
    };
  } catch {
    return null;
  }
}
