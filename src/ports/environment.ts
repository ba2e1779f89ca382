/** Clock, random numbers, timers, logger and free disk space, as a node needs them. */

export interface Timer {
  cancel(): void;
}

export interface Environment {
  /** Monotonic, in milliseconds, from any origin. */
  monotonicMs(): number;
  /** Wall clock: milliseconds since 1970. May jump. */
  wallMs(): number;
  /** A random number: 0 ≤ n < 1. Not for secrets. */
  random(): number;
  /** A cryptographically secure seed of SEED_BYTES bytes. */
  seed(): Uint8Array;
  after(delayMs: number, run: () => void): Timer;
  /** Runs at the end of this turn of the event loop: the place to flush batches. */
  defer(run: () => void): void;
}

/** Fields of a log record. `node` is reserved: each record has the id of the node that writes it. */
export type LogFacts = object & { readonly [name: string]: unknown; readonly node?: never };

/** The part of pino's interface that nodes use. */
export interface Logger {
  debug(facts: LogFacts, message: string): void;
  info(facts: LogFacts, message: string): void;
  warn(facts: LogFacts, message: string): void;
  error(facts: LogFacts, message: string): void;
}

/** Reports free disk space. */
export interface FreeSpace {
  /** Bytes that this process may still use in the file system that holds `dir`; null: unknown. */
  freeBytes(dir: string, done: (bytes: number | null) => void): void;
}

/** The space of a data directory at one moment. */
export interface DiskUsage {
  /** Free in the file system. */
  readonly freeBytes: number;
  /** Size of the database file, with its free pages. */
  readonly fileBytes: number;
  /** The part of the reserve that was released, or not written yet. */
  readonly missingBytes: number;
  /** Bytes of used pages that the database may have. 0: only deletions are possible. */
  readonly capacityBytes: number;
  /** The WAL and the log must be kept short. */
  readonly isTight: boolean;
}

/** The disk of a data directory, with a reserve for deletions (docs/decisions/full-disks.md). */
export interface DataDisk {
  /** @returns null if it is unknown, or is not to be checked */
  measure(): DiskUsage | null;
  /** Restores the reserve in the background, if there is space for it. */
  fillReserve(usage: DiskUsage): void;
  releaseReserve(): void;
}
