/**
 * Detects whether another program has written to the file of a database while no writer had it
 * open. clean-shutdown-seal.ts carries the stamps over a restart.
 */

import { existsSync, opendirSync, type Stats, statSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";
import { fileSize } from "../../../std/files.ts";
import type { KeptWals } from "./kept-wals.ts";

/**
 * A file's size, including its WAL, and its modification time in milliseconds. The time is null if
 * there is a WAL, because any program that only reads the database may then checkpoint it.
 */
export type Stamp = readonly [bytes: number, modifiedMs: number | null];

export function stampOf(path: string): Stamp {
  return toStamp(statSync(path, { throwIfNoEntry: false }), fileSize(`${path}-wal`));
}

/**
 * Whether `found` is `expected` rounded to a whole second, as `tar` stores it. A later write cannot
 * be mistaken for that: it leaves a fraction, unless the file system keeps whole seconds, in which
 * case a different time differs by at least one.
 */
function isRoundedTime(foundMs: number, expectedMs: number): boolean {
  return foundMs % 1_000 === 0 && Math.abs(foundMs - expectedMs) < 1_000;
}

function toStamp(found: Stats | undefined, walBytes: number): Stamp {
  return [(found?.size ?? 0) + walBytes, walBytes > 0 ? null : (found?.mtimeMs ?? 0)];
}

/**
 * Stamps a directory's databases one at a time. Thousands of live objects would make V8 enlarge its
 * heap by tens of MiB.
 */
function* eachStamp(dir: string): Generator<[name: string, stamp: Stamp, ctimeMs: number]> {
  if (!existsSync(dir)) return;
  const wals = new Set(namesIn(dir, "-wal"));
  for (const name of namesIn(dir, ".db")) {
    const found = statSync(`${dir}/${name}`, { throwIfNoEntry: false });
    const walBytes = wals.has(`${name}-wal`) ? fileSize(`${dir}/${name}-wal`) : 0;
    yield [name, toStamp(found, walBytes), found?.ctimeMs ?? 0];
  }
}

/** Yields the names in a directory one at a time. */
export function* namesIn(dir: string, suffix = ""): Generator<string> {
  const entries = opendirSync(dir);
  try {
    for (let entry = entries.readSync(); entry !== null; entry = entries.readSync())
      if (entry.name.endsWith(suffix)) yield entry.name;
  } finally {
    entries.closeSync();
  }
}

/** Returns the stamps of a directory's databases as text for `changedSince`. */
export function encodeStamps(dir: string): string {
  return JSON.stringify(Array.from(eachStamp(dir), ([name, stamp]) => [name, stamp]));
}

/**
 * Like `changedFiles`, for the result of `encodeStamps`. The text is parsed only from the first
 * stamp that differs.
 */
export function changedSince(dir: string, encoded: string): string[] {
  let at = 1;
  for (const [name, stamp] of eachStamp(dir)) {
    const text = JSON.stringify([name, stamp]);
    if (!encoded.startsWith(text, at)) break;
    at += text.length + 1;
  }
  return at === encoded.length ? [] : changedFiles(dir, JSON.parse(`[${encoded.slice(at)}`));
}

/** Returns the names of the files whose stamps differ from the expected ones. */
function changedFiles(dir: string, expected: readonly [string, Stamp][]): string[] {
  return expected.flatMap(([name, stamp]) => (hasStamp(join(dir, name), stamp) ? [] : [name]));
}

/** Whether a file still has this stamp. A stamp without a time matches any file. */
export function hasStamp(path: string, [bytes, modifiedMs]: Stamp): boolean {
  if (modifiedMs === null) return true;
  const [foundBytes, foundMs] = stampOf(path);
  if (foundBytes !== bytes || foundMs === null) return false;
  return foundMs === modifiedMs || isRoundedTime(foundMs, modifiedMs);
}

/** Returns the size of a directory's databases, including their WALs. */
export function totalBytes(dir: string): number {
  let total = 0;
  for (const [, [bytes]] of eachStamp(dir)) total += bytes;
  return total;
}

type StampRow = [name: string, bytes: number, modifiedMs: number | string | null];

/**
 * Keeps the times as text, because SQLite does not promise to parse every floating-point number
 * exactly.
 */
const ADD_SEALED = `REPLACE INTO file
  SELECT value ->> 0, value ->> '$[1][0]', nullif(value -> '$[1][1]', 'null'), coalesce(value ->> '$[1][1]', 9e999)
  FROM json_each(?)`;
const ADD_MISSING =
  "INSERT OR IGNORE INTO file SELECT value || '.db', 0, 0, 9e999 FROM json_each(?)";

/**
 * The stamps of the files that the writer has not opened, or has closed. They are kept in SQLite,
 * outside V8's heap.
 */
export class ClosedFiles {
  readonly #database = new Database(":memory:").exec(`CREATE TABLE file (
    name TEXT PRIMARY KEY, bytes, modified_ms,
    urgency -- orders the files for \`toInspect\`, and is NULL if a file needs no inspection
  ) WITHOUT ROWID`);
  readonly #put = this.#database.prepare("REPLACE INTO file VALUES (?, ?, ?, ?)");
  readonly #remove = this.#database.prepare("DELETE FROM file WHERE name = ?");
  readonly #setUrgency = this.#database.prepare("UPDATE file SET urgency = ? WHERE name = ?");
  readonly #named = this.#select("WHERE name = ?");
  readonly #after = this.#select("WHERE name > ? ORDER BY name LIMIT ?");
  readonly #urgent = this.#select("WHERE urgency NOT NULL ORDER BY urgency DESC LIMIT ?");
  readonly #total = this.#database.prepare<[], number>("SELECT total(bytes) FROM file").pluck();
  /** The last name that `next` returned. */
  #position = "";
  #postponed = 0;
  readonly #dir: string;
  readonly #kept: KeptWals;

  /**
   * @param ids the databases that should have a file. A missing file gets the stamp of an empty
   *   one, and is inspected first.
   * @param sealed the result of `encodeStamps` at the last shutdown, or null to read the directory
   */
  constructor(dir: string, ids: readonly number[], sealed: string | null, kept: KeptWals) {
    this.#dir = dir;
    this.#kept = kept;
    const run = (sql: string, json: string) => this.#database.prepare(sql).run(json);
    this.#database.transaction(() => {
      if (sealed === null) {
        // A file that has been swapped has a later ctime than those that the node wrote, whatever
        // its modification time.
        for (const [name, stamp, ctimeMs] of eachStamp(dir)) this.#put.run(name, ...stamp, ctimeMs);
      } else run(ADD_SEALED, sealed);
      run(ADD_MISSING, JSON.stringify(ids));
    })();
  }

  get totalBytes(): number {
    return this.#total.get() ?? 0;
  }

  /**
   * Records a file that the writer has just closed. If it has a WAL, it is inspected after all
   * others.
   */
  add(name: string, stamp: Stamp): void {
    this.#put.run(name, ...stamp, stamp[1] === null ? --this.#postponed : null);
  }

  largest(count: number): [string, Stamp][] {
    return this.#select("ORDER BY bytes DESC LIMIT ?")(count);
  }

  /** Inspects the file again after all others. */
  postpone(name: string): void {
    this.#setUrgency.run(--this.#postponed, name);
  }

  remove(name: string): void {
    this.#remove.run(name);
    this.#kept.release(name);
  }

  /** Returns the names of the files that another program has changed. */
  changed(files: readonly [string, Stamp][]): string[] {
    const kept = files.map(([name]) => name).filter((name) => this.#kept.hasChanged(name));
    return [...changedFiles(this.#dir, files), ...kept];
  }

  /** Returns an empty array if the file has no stamp. */
  find(name: string): [string, Stamp][] {
    return this.#named(name);
  }

  all(): [string, Stamp][] {
    return this.#after("", -1);
  }

  /** Returns up to `count` files, so that repeated calls cycle through all of them. */
  next(count: number): [string, Stamp][] {
    const files = this.#after(this.#position, count);
    this.#position = files[count - 1]?.[0] ?? "";
    return files;
  }

  /** Returns up to `count` files that have a WAL, or that this writer has never read. */
  toInspect(count: number): [string, Stamp][] {
    return this.#urgent(count);
  }

  #select(clause: string): (...args: unknown[]) => [string, Stamp][] {
    const sql = `SELECT name, bytes, modified_ms FROM file ${clause}`;
    const statement = this.#database.prepare<unknown[], StampRow>(sql).raw();
    return (...args) =>
      statement
        .all(...args)
        .map(([name, bytes, time]) => [name, [bytes, time === null ? null : Number(time)]]);
  }
}
