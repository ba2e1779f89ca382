/**
 * Decides how many named databases a writer or a reader keeps open
 * (docs/decisions/databases.md#open-files).
 * Opening one costs as much as ten to twenty requests, so the number is limited by memory rather
 * than fixed.
 */

import { hostMemoryBytes, openFilesLimit } from "../../../std/host-limits.ts";

export interface OpenLimit {
  readonly count: number;
  /** The estimated memory of all open databases. */
  readonly bytes: number;
  /**
   * The writer closes a connection that has spent this long compiling.
   * That bounds the memory of its statements, and the time that they take on a node which has not
   * cached them.
   */
  readonly compileMs?: number;
  /**
   * How many databases the writer may close without a checkpoint (kept-wals.ts). By default, none.
   */
  readonly keptWals?: number;
}

const COMPILE_MS_MAX = 200;
const KIB = 1_024;
const MIB = 1_024 * KIB;
/** The maximum page cache of a named database. It is small, because many are open. */
export const CACHE_KIB = 2_048;
/**
 * The measured memory of a connection to an empty database, and of a typical prepared statement.
 */
const CONNECTION_BYTES = { writer: 400 * KIB, reader: 280 * KIB };
const STATEMENT_BYTES = 8 * KIB;
/**
 * The part of the host's memory for each process. The upper bound keeps the connections' objects
 * within V8's heap limit.
 */
const SHARE = { writer: 1 / 16, reader: 1 / 32 };
const [HOST_BYTES_MIN, HOST_BYTES_MAX] = [2_048 * MIB, 24_576 * MIB];
/**
 * A database needs three file descriptors. The fourth leaves room for kept WALs, temporary files
 * and open transactions.
 */
const DESCRIPTORS = 4;
/** Each needs two file descriptors, and a checkpoint when the node stops. */
const KEPT_WALS_MAX = 2_048;
/**
 * This many databases may stay open without being used. Any others are closed after `IDLE_SECONDS`.
 */
export const IDLE_OPEN_MAX = 256;
export const IDLE_SECONDS = 600;

interface Measurable {
  size(): { readonly fileBytes: number; readonly statements: number };
}

interface OpenFile {
  readonly database: Measurable;
  bytes: number;
  usedAt: number;
}

type Role = keyof typeof SHARE;

/** Returns the limits for this host. */
export function openLimits(): Record<Role, OpenLimit> {
  const hostBytes = Math.min(HOST_BYTES_MAX, Math.max(HOST_BYTES_MIN, hostMemoryBytes()));
  const count = Math.floor(openFilesLimit() / DESCRIPTORS);
  const keptWals = Math.min(KEPT_WALS_MAX, Math.floor(count / 4));
  return {
    writer: { count, bytes: SHARE.writer * hostBytes, compileMs: COMPILE_MS_MAX, keptWals },
    reader: { count, bytes: SHARE.reader * hostBytes },
  };
}

/**
 * Accounts for the open databases by id. Its owner closes them, starting with the least recently
 * used.
 */
export class OpenFiles {
  /** The estimated memory of all open databases. */
  bytes = 0;
  readonly #role: Role;
  readonly #limit: OpenLimit;
  readonly #files = new Map<number, OpenFile>();
  #ticks = 0;

  constructor(role: Role, { count = IDLE_OPEN_MAX, bytes = Infinity }: Partial<OpenLimit> = {}) {
    this.#role = role;
    this.#limit = { count, bytes };
  }

  get count(): number {
    return this.#files.size;
  }

  /** Whether a database must be closed before another one is opened. */
  get isFull(): boolean {
    return this.count >= this.#limit.count || this.bytes >= this.#limit.bytes;
  }

  /**
   * Records a use. A database is measured when it is first used, and at the tick after each use.
   */
  used(id: number, database: Measurable): void {
    let file = this.#files.get(id);
    if (file === undefined) {
      file = { database, bytes: 0, usedAt: 0 };
      this.#files.set(id, file);
      this.#measure(file);
    }
    file.usedAt = this.#ticks;
  }

  #measure(file: OpenFile): void {
    const { fileBytes, statements } = file.database.size();
    const cacheBytes = Math.min(fileBytes, CACHE_KIB * KIB);
    const bytes = CONNECTION_BYTES[this.#role] + cacheBytes + statements * STATEMENT_BYTES;
    this.bytes += bytes - file.bytes;
    file.bytes = bytes;
  }

  closed(id: number): void {
    this.bytes -= this.#files.get(id)?.bytes ?? 0;
    this.#files.delete(id);
  }

  /** Call this once a second. */
  tick(): void {
    for (const file of this.#files.values()) if (file.usedAt === this.#ticks) this.#measure(file);
    this.#ticks += 1;
  }

  /**
   * Whether a database should be closed, because the open ones have grown or it is no longer in
   * use.
   */
  isSurplus(id: number): boolean {
    const idleTicks = this.#ticks - (this.#files.get(id)?.usedAt ?? 0);
    return (
      this.bytes > this.#limit.bytes || (this.count > IDLE_OPEN_MAX && idleTicks > IDLE_SECONDS)
    );
  }
}
