/** The clock, random numbers, timers, logger and disk space information that a node depends on. */

export interface Timer {
  cancel(): void;
}

export interface Environment {
  /** Returns monotonic time in milliseconds, from an arbitrary origin. */
  monotonicMs(): number;
  /** Returns wall-clock time in milliseconds since 1970. It may jump. */
  wallMs(): number;
  /** Returns a random number with 0 ≤ n < 1. It is not cryptographically secure. */
  random(): number;
  /** A cryptographically secure seed of SEED_BYTES bytes. */
  seed(): Uint8Array;
  after(delayMs: number, run: () => void): Timer;
  /**
   * Runs a callback at the end of the current event loop turn, which is the right time to flush
   * batches.
   */
  defer(run: () => void): void;
}

/** The fields of a log record. `node` is reserved for the id of the node that writes the record. */
export type LogFacts = object & { readonly [name: string]: unknown; readonly node?: never };

/** The part of pino's interface that nodes use. */
export interface Logger {
  debug(facts: LogFacts, message: string): void;
  info(facts: LogFacts, message: string): void;
  warn(facts: LogFacts, message: string): void;
  error(facts: LogFacts, message: string): void;
}

/** The disk usage of a data directory at one point in time. */
export interface DiskUsage {
  /** Free bytes on the file system. */
  readonly freeBytes: number;
  /** The size of the database file, including its free pages. */
  readonly fileBytes: number;
  /** The amount of reserved disk space that has been released or has not been allocated yet. */
  readonly missingBytes: number;
  /**
   * Maximum total size of the database pages in use, in bytes. If it is 0, only deletions are
   * possible.
   */
  readonly capacityBytes: number;
  /** True if space is so low that the WAL and the log must be kept short. */
  readonly isTight: boolean;
}

/**
 * The disk that holds a data directory, with space reserved for deletions
 * (docs/decisions/nodes.md#full-disks).
 */
export interface DataDisk {
  /** Measures disk usage. @returns null if usage is unknown or the check is disabled */
  measure(): DiskUsage | null;
  /** Reallocates the reserved space in the background, if enough space is free. */
  fillReserve(usage: DiskUsage): void;
  releaseReserve(): void;
}
