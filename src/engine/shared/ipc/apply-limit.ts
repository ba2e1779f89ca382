/**
 * Detects a log entry that the writer would never finish applying
 * (docs/decisions/repair.md#quarantine).
 * The entry has finished on its leader, but a database that has diverged can send the same SQL into
 * an endless loop.
 */

/** The entry that the writer is applying. The index is 0 if there is none. */
export type Applying = readonly [index: number, database: number, leaderMs: number];

/** What the writer reports instead of an entry while it commits or checkpoints. */
export const COMMITTING: Applying = [0, -1, 0];

/** The CPU time that any entry may take. */
const CPU_MS_MIN = 5_000;
/** How much slower than the leader another machine may be. */
export const SLOWDOWN_MAX = 20;
/** How much memory an entry may add, relative to the limit for a write on the leader. */
const MEMORY_FACTOR = 2;

export class ApplyLimit {
  readonly #bytesMax: number;
  /** What the process had used when the entry was first seen. */
  #first = { index: 0, cpuMs: 0, bytes: 0 };

  /** @param memoryBytes see `Limits.memoryBytes` */
  constructor(memoryBytes: number) {
    this.#bytesMax = MEMORY_FACTOR * memoryBytes;
  }

  /**
   * Takes a sample of the process's total CPU time and memory.
   * @returns why the entry must be abandoned, or null
   */
  check([index, , leaderMs]: Applying, cpuMs: number, bytes: number): string | null {
    if (index !== this.#first.index) this.#first = { index, cpuMs, bytes };
    if (index === 0) return null;
    const cpuMsMax = CPU_MS_MIN + SLOWDOWN_MAX * leaderMs;
    if (cpuMs - this.#first.cpuMs > cpuMsMax)
      return `log entry ${index} took more than ${cpuMsMax} ms of CPU time, far more than on its leader`;
    if (bytes - this.#first.bytes > this.#bytesMax)
      return `log entry ${index} took more than ${this.#bytesMax} bytes of memory, far more than on its leader`;
    return null;
  }
}
