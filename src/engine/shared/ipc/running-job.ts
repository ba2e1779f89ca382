/**
 * The job that a writer is executing, in memory that it shares with its watchdog thread, which
 * interrupts it.
 */

const [STATE, ID, WAS_INTERRUPTED] = [0, 1, 2];
/**
 * While the state is `LOCKED`, the watchdog thread is using the connection, so the job cannot
 * finish.
 */
const [IDLE, RUNNING, LOCKED] = [0, 1, 2];

/** Returns a time that is comparable between the processes of one host. */
export function hostMonotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

export class RunningJob {
  readonly memory: SharedArrayBuffer;
  readonly #handle: BigInt64Array;
  readonly #slots: Int32Array;

  constructor(memory = new SharedArrayBuffer(24)) {
    this.memory = memory;
    this.#handle = new BigInt64Array(memory, 0, 1);
    this.#slots = new Int32Array(memory, 8);
  }

  /** See `JobWatch`. */
  start(id: number, handle: bigint): void {
    this.#handle[0] = handle;
    this.#slots[ID] = id;
    this.#slots[WAS_INTERRUPTED] = 0;
    Atomics.store(this.#slots, STATE, RUNNING);
  }

  finish(): boolean {
    while (Atomics.compareExchange(this.#slots, STATE, RUNNING, IDLE) === LOCKED)
      Atomics.wait(this.#slots, STATE, LOCKED, 1);
    return this.#slots[WAS_INTERRUPTED] === 1;
  }

  /**
   * Passes the job's connection to `interrupt`, on the watchdog thread.
   * @returns false if this job is not running
   */
  interrupt(id: number, interrupt: (handle: bigint) => void): boolean {
    const slots = this.#slots;
    if (Atomics.compareExchange(slots, STATE, RUNNING, LOCKED) !== RUNNING) return false;
    const isRunning = slots[ID] === (id | 0);
    if (isRunning) {
      slots[WAS_INTERRUPTED] = 1;
      interrupt(this.#handle[0] ?? 0n);
    }
    Atomics.store(slots, STATE, RUNNING);
    return isRunning;
  }
}
