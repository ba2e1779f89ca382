/**
 * The WALs that the writer has left in place when it closed their databases
 * (docs/decisions/databases.md#open-files).
 *
 * SQLite checkpoints, syncs and deletes a WAL when it closes the last connection, but only if it
 * can lock the file exclusively. A shared lock prevents that, in the writer and in any program that
 * only reads. A changed file therefore still means a write.
 */

import { statSync } from "node:fs";
import Database from "better-sqlite3";
import { fileSize } from "../../../std/files.ts";
import { hooksBinary } from "../sqlite/hooks-binary.ts";

/** A larger WAL is checkpointed, because opening a database reads all of its WAL. */
const WAL_BYTES_MAX = 256 * 1024;

interface KeptWal {
  readonly path: string;
  /** The handle of the shared lock. */
  readonly lock: bigint;
  readonly stamp: string;
}

export class KeptWals {
  readonly #countMax: number;
  readonly #kept = new Map<string, KeptWal>();
  #functions: Record<"lock" | "unlock", Database.Statement<[unknown], bigint | null>> | null = null;

  constructor(countMax: number) {
    this.#countMax = countMax;
  }

  get count(): number {
    return this.#kept.size;
  }

  /**
   * Call this just before closing a database that has no transaction.
   * @returns false if its WAL cannot be kept
   */
  keep(name: string, path: string): boolean {
    if (this.count >= this.#countMax) return false;
    const walBytes = fileSize(`${path}-wal`);
    if (walBytes === 0 || walBytes > WAL_BYTES_MAX) return false;
    this.#functions ??= loadFunctions();
    const lock = this.#functions.lock.get(path) ?? null;
    if (lock !== null) this.#kept.set(name, { path, lock, stamp: stampOf(path) });
    return lock !== null;
  }

  /** Whether another program has changed a kept WAL or its database. */
  hasChanged(name: string): boolean {
    const kept = this.#kept.get(name);
    return kept !== undefined && stampOf(kept.path) !== kept.stamp;
  }

  /**
   * Releases the lock, if there is one. The next connection finds the WAL, as it would after a
   * crash.
   */
  release(name: string): void {
    const kept = this.#kept.get(name);
    this.#kept.delete(name);
    if (kept !== undefined) this.#functions?.unlock.get(kept.lock);
  }

  releaseAll(): void {
    for (const name of this.#kept.keys()) this.release(name);
  }
}

function stampOf(path: string): string {
  const files = [path, `${path}-wal`].map((file) => statSync(file, { throwIfNoEntry: false }));
  return files.map((file) => `${file?.ino} ${file?.size} ${file?.mtimeMs}`).join();
}

function loadFunctions() {
  const database = new Database(":memory:").defaultSafeIntegers(true);
  // The types of better-sqlite3 lack the entry point.
  Reflect.apply(database.loadExtension, database, [hooksBinary(), "balsa_locks_init"]);
  const prepare = (name: string) =>
    database.prepare<[unknown], bigint | null>(`SELECT balsa_${name}_file(?)`).pluck();
  return { lock: prepare("lock"), unlock: prepare("unlock") };
}
