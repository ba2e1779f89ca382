/** Makes a simulated disk slow, stalled, full, failing or corrupt. */

import { type Operation, SimulatedDisk } from "./disk.ts";
import { DiskError } from "./disk-error.ts";
import type { Prng } from "./prng.ts";
import type { Scheduler } from "./scheduler.ts";

const SECTOR = 512;

/** The ways in which a durable sector can be corrupted. */
export type Rot = "bit" | "lost" | "misdirected";

interface Failing {
  readonly operations: readonly Operation[];
  left: number;
}

export class DiskFaults {
  readonly disk: SimulatedDisk;
  /** The mean delay added to each operation, in milliseconds. */
  slowMs = 0;
  /** The probability that an operation takes much longer. */
  tail = 0;
  isFull = false;
  /** The probability that a power cut leaves garbage in a sector that was being written. */
  garble = 0;
  /** The number of operations that have failed since the process started. */
  refusals = { EIO: 0, ENOSPC: 0 };
  /** The number of sectors that power cuts have garbled. */
  garbled = 0;
  onCompleted: (operation: Operation) => void = () => {};
  readonly #scheduler: Scheduler;
  readonly #random: Prng;
  /** The completions that are held back while the disk is stalled, or null if it is not stalled. */
  #held: (() => void)[] | null = null;
  #failing: Failing | null = null;

  constructor(scheduler: Scheduler, random: Prng, run: (work: () => void) => void) {
    this.#scheduler = scheduler;
    this.#random = random;
    this.disk = new SimulatedDisk({
      random: () => random.next(),
      schedule: (delayMs, work, kind) => {
        const perform = (): void => run(work);
        if (kind === "operation") this.#complete(delayMs, perform);
        else scheduler.after(delayMs, perform);
      },
    });
    this.disk.onOperation = (operation, path) => this.#faultFor(operation, path);
    this.disk.onCompleted = (operation) => this.onCompleted(operation);
  }

  get hangs(): boolean {
    return this.#held !== null;
  }

  hang(): void {
    this.#held ??= [];
  }

  /** Completes the waiting operations, in order. */
  answer(): void {
    const held = this.#held ?? [];
    this.#held = null;
    for (const run of held) this.#scheduler.after(0, run);
  }

  /** Fails the next writes or syncs with EIO. */
  fail(what: "write" | "sync", times: number): void {
    const operations: Operation[] = what === "write" ? ["write", "writeDurably"] : ["sync"];
    this.#failing = { operations: [...operations, "syncDirectory"], left: times };
  }

  /**
   * Clears pending I/O failures and their counts for the next process. The disk may still be slow.
   */
  restarted(): void {
    this.refusals = { EIO: 0, ENOSPC: 0 };
    this.#failing = null;
  }

  mend(): void {
    this.slowMs = 0;
    this.tail = 0;
    this.isFull = false;
    this.garble = 0;
    this.#failing = null;
    this.answer();
  }

  powerCut(): void {
    const { garble } = this;
    if (garble === 0) return this.disk.crash();
    this.disk.crash({
      sector: (_path, _sector, states) => {
        if (!this.#random.chance(garble)) return this.#random.below(states);
        this.garbled += 1;
        return -1;
      },
    });
  }

  /** Corrupts one durable sector of the log. Returns false if there is none. */
  rot(kind: Rot): boolean {
    const { disk } = this;
    const segments = disk.paths().filter((path) => path.endsWith(".wal"));
    if (segments.length === 0) return false;
    const path = this.#random.pick(segments);
    const bytes = disk.content(path);
    // Spare the last write, because losing all of it is indistinguishable from a write that never
    // happened.
    const last = Math.floor((disk.lastWriteAt(path) ?? 0) / SECTOR) * SECTOR;
    const written = kind === "bit" ? lastWritten(bytes) : last;
    if (written === 0) return false;
    const at = this.#random.below(written);
    if (kind === "bit") {
      disk.flipBit(path, at, this.#random.below(8));
      return true;
    }
    const sector = at - (at % SECTOR);
    const from = this.#random.below(Math.ceil(written / SECTOR)) * SECTOR;
    const other = kind === "lost" ? new Uint8Array(SECTOR) : bytes.slice(from, from + SECTOR);
    const before = bytes.subarray(sector, sector + SECTOR);
    if (Buffer.compare(before, other) === 0) return false;
    disk.damage(path, sector, other);
    return true;
  }

  #complete(delayMs: number, run: () => void): void {
    this.#scheduler.after(delayMs, () => {
      if (this.#held === null) run();
      else this.#held.push(run);
    });
  }

  #faultFor(operation: Operation, path: string): Error | number | null {
    const failing = this.#failing;
    if (failing !== null && failing.left > 0 && failing.operations.includes(operation)) {
      failing.left -= 1;
      this.refusals.EIO += 1;
      return new DiskError("EIO", operation, path, this.#random.chance(0.5));
    }
    if (this.isFull && (operation === "create" || operation === "write")) {
      this.refusals.ENOSPC += 1;
      return new DiskError("ENOSPC", operation, path);
    }
    const tailMs = this.tail > 0 && this.#random.chance(this.tail) ? this.#random.next() * 400 : 0;
    // The delay is exponentially distributed.
    return this.slowMs === 0 ? tailMs : tailMs - Math.log(1 - this.#random.next()) * this.slowMs;
  }
}

/** Returns the offset at which the written data ends. */
function lastWritten(bytes: Uint8Array): number {
  let end = bytes.length;
  while (end > 0 && bytes[end - 1] === 0) end -= 1;
  return end;
}
