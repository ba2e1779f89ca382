/**
 * Decides how many named databases a writer or a reader keeps open (docs/decisions/tenant-isolation.md).
 * Opening one costs as much as ten to twenty requests, so the number is limited by memory rather than fixed.
 */

import { hostMemoryBytes, openFilesLimit } from "../std/host-limits.ts";

export interface OpenLimit {
  readonly count: number;
  /** The estimated memory of all open databases. */
  readonly bytes: number;
}

const KIB = 1_024;
const MIB = 1_024 * KIB;
/** The maximum page cache of a named database. It is small, because many are open. */
export const CACHE_KIB = 2_048;
/** The measured memory of a connection to an empty database, and of a typical prepared statement. */
const CONNECTION_BYTES = { writer: 400 * KIB, reader: 280 * KIB };
const STATEMENT_BYTES = 8 * KIB;
/** The part of the host's memory for each process. The upper bound keeps the connections' objects within V8's heap limit. */
const SHARE = { writer: 1 / 16, reader: 1 / 32 };
const [HOST_BYTES_MIN, HOST_BYTES_MAX] = [2_048 * MIB, 24_576 * MIB];
/** A database needs three file descriptors. The fourth leaves room for temporary files and open transactions. */
const DESCRIPTORS = 4;
/** This many databases may stay open without being used. Any others are closed after `IDLE_TICKS`. */
export const IDLE_OPEN_MAX = 256;
const IDLE_TICKS = 60;

type Role = keyof typeof SHARE;

/** Returns the limits for this host. */
export function openLimits(): Record<Role, OpenLimit> {
  const hostBytes = Math.min(HOST_BYTES_MAX, Math.max(HOST_BYTES_MIN, hostMemoryBytes()));
  const count = Math.floor(openFilesLimit() / DESCRIPTORS);
  return {
    writer: { count, bytes: SHARE.writer * hostBytes },
    reader: { count, bytes: SHARE.reader * hostBytes },
  };
}

/** Accounts for the open databases by id. Its owner closes them, starting with the least recently used. */
export class OpenFiles {
  /** The estimated memory of all open databases. */
  bytes = 0;
  readonly #role: Role;
  readonly #limit: OpenLimit;
  readonly #files = new Map<number, { readonly bytes: number; readonly usedAt: number }>();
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

  /** Records a use. The database is measured at most once per tick. */
  used(id: number, database: { size(): { fileBytes: number; statements: number } }): void {
    if (this.#files.get(id)?.usedAt === this.#ticks) return;
    const { fileBytes, statements } = database.size();
    const cacheBytes = Math.min(fileBytes, CACHE_KIB * KIB);
    const bytes = CONNECTION_BYTES[this.#role] + cacheBytes + statements * STATEMENT_BYTES;
    this.closed(id);
    this.#files.set(id, { bytes, usedAt: this.#ticks });
    this.bytes += bytes;
  }

  closed(id: number): void {
    this.bytes -= this.#files.get(id)?.bytes ?? 0;
    this.#files.delete(id);
  }

  /** Call this once a second. */
  tick(): void {
    this.#ticks += 1;
  }

  /** Whether a database should be closed, because the open ones have grown or it is no longer in use. */
  isSurplus(id: number): boolean {
    const idleTicks = this.#ticks - (this.#files.get(id)?.usedAt ?? 0);
    return this.bytes > this.#limit.bytes || (this.count > IDLE_OPEN_MAX && idleTicks > IDLE_TICKS);
  }
}
