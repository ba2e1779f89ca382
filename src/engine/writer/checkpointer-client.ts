/**
 * The writer's side of the checkpointer thread, which copies the WAL in the background.
 *
 * The thread starts when it is first needed. The two sides communicate through shared memory,
 * because the writer never returns to an event loop.
 */

import { Worker } from "node:worker_threads";
import { messageOf } from "../../std/error-message.ts";
import { packageFile } from "../../std/package-files.ts";
import { identifyFiles } from "./background-checkpoint.ts";

/** Slots in `control`. */
export const STATE = 0;
export const STOPPING = 1;
const HELD_PAGES = 2;
const REASON_BYTES = 3;
export const RELEASING = 4;
const FILES_BYTES = 5;

/**
 * States. The writer sets COPYING, which it also uses to stop the thread, and the thread sets the
 * others.
 */
const RESTING = 0;
export const COPYING = 1;
export const FAILED = 2;
export const CLOSED = 3;

const TEXT_BYTES_MAX = 1_024;
/** SQLite limits a path to 512 bytes, and JSON needs up to six for each. */
const FILES_BYTES_MAX = 4_096;
/** The time limit for closing the thread's connection, which may have to end a pass first. */
const RELEASE_MS_MAX = 300_000;

/** The memory that is shared with the thread. */
export interface CopierMemory {
  /**
   * The database's path and the result of `identifyFiles` when the thread last had no connection,
   * as JSON.
   */
  readonly files: Uint8Array;
  readonly control: Int32Array;
  /** The reason for the last failure, in UTF-8. */
  readonly reason: Uint8Array;
}

export interface Copier {
  readonly state: "resting" | "copying" | "failed";
  /** The reason for the last failure. */
  readonly reason: string;
  /** The number of pages that the last pass could not copy because of readers. */
  readonly heldPages: number;
  /**
   * Starts a pass over the current WAL, unless one is running. Must be called outside a
   * transaction.
   */
  begin(): void;
  /** Blocks until the pass ends. @returns false if it takes longer than `msMax` */
  wait(msMax: number): boolean;
  /** Closes the thread's connection. @returns false if it takes longer than `msMax` */
  stop(msMax: number): boolean;
}

export interface WalCopierParts {
  /** Returns the path of the database, which can change after `release`. */
  path(): string;
  /** Returns whether the writer still has the files open that are at this path. */
  checkSameFiles(): boolean;
  /** Overrides the thread's entry point in tests. */
  readonly program?: URL;
}

export class WalCopier implements Copier {
  readonly #parts: WalCopierParts;
  readonly #control = new Int32Array(new SharedArrayBuffer(24));
  readonly #reason = new Uint8Array(new SharedArrayBuffer(TEXT_BYTES_MAX));
  readonly #files = new Uint8Array(new SharedArrayBuffer(FILES_BYTES_MAX));
  #thread: Worker | null = null;
  /** Whether the thread may have the files open. */
  #isAttached = false;

  constructor(parts: WalCopierParts) {
    this.#parts = parts;
  }

  get state(): Copier["state"] {
    const state = Atomics.load(this.#control, STATE);
    if (state === COPYING) return "copying";
    return state === FAILED ? "failed" : "resting";
  }

  get reason(): string {
    const length = Atomics.load(this.#control, REASON_BYTES);
    return Buffer.from(this.#reason.slice(0, length)).toString();
  }

  get heldPages(): number {
    return Atomics.load(this.#control, HELD_PAGES);
  }

  begin(): void {
    if (!this.#isAttached) {
      if (!this.#parts.checkSameFiles()) return;
      const path = this.#parts.path();
      const json = JSON.stringify([path, identifyFiles(path)]);
      const { written } = new TextEncoder().encodeInto(json, this.#files);
      Atomics.store(this.#control, FILES_BYTES, written);
      this.#isAttached = true;
    }
    this.#wake();
  }

  /**
   * Makes the thread close the files, after the writer has closed them. The next pass opens those
   * that have replaced them.
   */
  release(): void {
    if (!this.#isAttached) return;
    this.#isAttached = false;
    if (this.#thread === null || !this.wait(RELEASE_MS_MAX)) return;
    Atomics.store(this.#control, RELEASING, 1);
    this.#wake();
    this.wait(RELEASE_MS_MAX);
  }

  #wake(): void {
    const state = Atomics.load(this.#control, STATE);
    if (state === COPYING || state === CLOSED) return;
    Atomics.store(this.#control, STATE, COPYING);
    if (this.#thread === null) this.#start();
    else Atomics.notify(this.#control, STATE);
  }

  wait(msMax: number): boolean {
    if (this.state === "copying") Atomics.wait(this.#control, STATE, COPYING, msMax);
    return this.state !== "copying";
  }

  stop(msMax: number): boolean {
    if (this.#thread === null) return true;
    const endMs = performance.now() + msMax;
    Atomics.store(this.#control, STOPPING, 1);
    for (;;) {
      this.#wake();
      if (Atomics.load(this.#control, STATE) === CLOSED) return true;
      const leftMs = endMs - performance.now();
      if (leftMs <= 0) return false;
      Atomics.wait(this.#control, STATE, COPYING, leftMs);
    }
  }

  #start(): void {
    const { program } = this.#parts;
    const memory: CopierMemory = {
      files: this.#files,
      control: this.#control,
      reason: this.#reason,
    };
    try {
      this.#thread = new Worker(program ?? packageFile("dist/engine/writer/checkpointer-main.js"), {
        workerData: memory,
        resourceLimits: { maxOldGenerationSizeMb: 16, maxYoungGenerationSizeMb: 1, stackSizeMb: 1 },
        // The thread's file descriptor must stay open after the thread exits.
        trackUnmanagedFds: false,
      });
      this.#thread.unref();
    } catch (error) {
      setFailed(memory, error);
    }
  }
}

export function filesOf({ control, files }: CopierMemory): [path: string, files: string] {
  return JSON.parse(Buffer.from(files.slice(0, Atomics.load(control, FILES_BYTES))).toString());
}

export function setPassed(memory: CopierMemory, heldPages: number): void {
  Atomics.store(memory.control, HELD_PAGES, heldPages);
  setState(memory, RESTING);
}

export function setState({ control }: CopierMemory, state: number): void {
  Atomics.store(control, STATE, state);
  Atomics.notify(control, STATE);
}

export function setFailed(memory: CopierMemory, error: unknown): void {
  const { written } = new TextEncoder().encodeInto(messageOf(error), memory.reason);
  Atomics.store(memory.control, REASON_BYTES, written);
  setState(memory, FAILED);
}
