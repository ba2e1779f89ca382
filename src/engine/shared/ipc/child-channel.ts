/**
 * A child's end of the pipe to its node.
 *
 * The channel is blocking: a child's main thread is either waiting for frames or working, and never
 * returns to the event loop. Responses are buffered and written together. If the main thread is
 * busy for too long, the watchdog thread writes them.
 */

import { readSync, writeSync } from "node:fs";
import { performance } from "node:perf_hooks";
import { Worker } from "node:worker_threads";
import type { FrameParser } from "../../../std/frame-parser.ts";
import { packageFile } from "../../../std/package-files.ts";
import { hooksPath } from "../sqlite/hooks-binary.ts";
import { FRAME_HEADER_BYTES, parseFrames, type TakeFrame, writeFrameHeader } from "./frames.ts";
import { RunningJob } from "./running-job.ts";

/** The file descriptor that carries frames in both directions. */
export const PIPE_FD = 3;
/**
 * The file descriptor that the watchdog thread reads. End of file means that the node has exited.
 */
export const WATCHDOG_FD = 4;

/** Buffered responses, shared with the watchdog thread. */
export interface Outbox {
  readonly control: Int32Array;
  readonly bytes: Uint8Array;
  /** What the main thread is doing. The meaning depends on the process's role. */
  readonly activity: Float64Array;
}

export interface WatchdogData extends Outbox {
  /** The memory of a `RunningJob`. */
  readonly job: SharedArrayBuffer;
  /** The binary of hooks.c. */
  readonly hooksPath: string;
}

/**
 * Slots in `control`: a lock that is 1 while a thread writes or appends, and the number of buffered
 * bytes.
 */
export const LOCK = 0;
export const HELD_BYTES = 1;

const OUTBOX_BYTES = 256 * 1024;
/** Larger parts are written without being copied. */
const COPY_BYTES_MAX = 32 * 1024;
/** Up to this size, a loop copies faster than `set`. */
const LOOP_BYTES_MAX = 24;
const READ_BYTES = 128 * 1024;
/** A new read buffer is allocated when less than this much free space remains. */
const READ_BYTES_MIN = 32 * 1024;
/**
 * Responses are buffered for at most this long while there is more work to do.
 * Log entries that arrive together share frames, log writes and wake-ups on all nodes.
 */
const HOLD_MS_MAX = 3;

export class ChildChannel {
  readonly job = new RunningJob();
  readonly #parser: FrameParser;
  readonly #outbox: Outbox = {
    control: new Int32Array(new SharedArrayBuffer(8)),
    bytes: new Uint8Array(new SharedArrayBuffer(OUTBOX_BYTES)),
    activity: new Float64Array(new SharedArrayBuffer(3 * Float64Array.BYTES_PER_ELEMENT)),
  };
  /** The read buffer. Frames are views of it, and stay valid until `reuse` is called. */
  #buffer = Buffer.allocUnsafeSlow(READ_BYTES);
  #filled = 0;
  #heldSinceMs = 0;
  #hasWatchdog = false;

  constructor(take: TakeFrame) {
    this.#parser = parseFrames(take);
  }

  /** Makes the process exit when its node does, even during a query. This is idempotent. */
  startWatchdog(): void {
    if (this.#hasWatchdog) return;
    this.#hasWatchdog = true;
    new Worker(packageFile("dist/engine/shared/ipc/watchdog-thread.js"), {
      workerData: { ...this.#outbox, job: this.job.memory, hooksPath: hooksPath() },
      // A small heap saves memory in every child.
      resourceLimits: { maxOldGenerationSizeMb: 16, maxYoungGenerationSizeMb: 1, stackSizeMb: 1 },
      trackUnmanagedFds: false,
    });
  }

  /** Sets what the watchdog thread reports if the node pokes it. This makes no system call. */
  setActivity(first: number, second: number, third: number): void {
    const { activity } = this.#outbox;
    activity[0] = first;
    activity[1] = second;
    activity[2] = third;
  }

  /** Blocks until frames arrive. The process exits if the node has closed the pipe. */
  receive(): void {
    this.flush();
    if (this.#buffer.length - this.#filled < READ_BYTES_MIN) {
      this.#buffer = Buffer.allocUnsafeSlow(READ_BYTES);
      this.#filled = 0;
    }
    const read = readSync(
      PIPE_FD,
      this.#buffer,
      this.#filled,
      this.#buffer.length - this.#filled,
      null,
    );
    if (read === 0) die();
    const chunk = this.#buffer.subarray(this.#filled, this.#filled + read);
    this.#filled += read;
    this.#parser.push(chunk);
  }

  /** Reuses the read buffer. Call this once the frames received so far are no longer needed. */
  reuse(): void {
    this.#filled = 0;
  }

  /** Adds a frame to the outbox. It is written by the next `flush`, or by the watchdog thread. */
  send(type: number, id: number, ...parts: readonly Uint8Array[]): void {
    this.sendParts(type, id, parts);
  }

  /** Like `send`, but without allocating an array. */
  sendParts(type: number, id: number, parts: readonly Uint8Array[]): void {
    let payloadBytes = 0;
    for (const part of parts) payloadBytes += part.length;
    const { control, bytes } = this.#outbox;
    this.#lock();
    let held = Atomics.load(control, HELD_BYTES);
    if (held === 0) this.#heldSinceMs = performance.now();
    if (held + FRAME_HEADER_BYTES > bytes.length) held = this.#write(held);
    writeFrameHeader(bytes, held, { type, id, payloadBytes });
    held += FRAME_HEADER_BYTES;
    for (const part of parts) {
      const large = part.length > COPY_BYTES_MAX;
      if (large || held + part.length > bytes.length) held = this.#write(held);
      if (large) writeAll(part, part.length);
      else {
        if (part.length > LOOP_BYTES_MAX) bytes.set(part, held);
        else for (let i = 0; i < part.length; i += 1) bytes[held + i] = part[i] as number;
        held += part.length;
      }
    }
    Atomics.store(control, HELD_BYTES, held);
    this.#unlock();
  }

  flush(): void {
    const { control } = this.#outbox;
    if (Atomics.load(control, HELD_BYTES) === 0) return;
    this.#lock();
    Atomics.store(control, HELD_BYTES, this.#write(Atomics.load(control, HELD_BYTES)));
    this.#unlock();
  }

  /** Flushes the outbox if its contents have been waiting long enough. */
  flushIfDue(nowMs = performance.now(), holdMs = HOLD_MS_MAX): void {
    if (Atomics.load(this.#outbox.control, HELD_BYTES) === 0) return;
    if (nowMs - this.#heldSinceMs >= holdMs) this.flush();
  }

  /** Sends a final frame and exits. */
  end(type: number, id: number, ...parts: readonly Uint8Array[]): never {
    this.send(type, id, ...parts);
    this.flush();
    return die();
  }

  #write(held: number): number {
    writeAll(this.#outbox.bytes, held);
    return 0;
  }

  #lock(): void {
    const { control } = this.#outbox;
    while (Atomics.compareExchange(control, LOCK, 0, 1) !== 0) Atomics.wait(control, LOCK, 1, 10);
  }

  #unlock(): void {
    Atomics.store(this.#outbox.control, LOCK, 0);
  }
}

/** Writes all bytes. A broken pipe means that the node has exited, so this process exits too. */
export function writeAll(bytes: Uint8Array, length: number): void {
  try {
    for (let written = 0; written < length; ) {
      written += writeSync(PIPE_FD, bytes, written, length - written);
    }
  } catch {
    die();
  }
}

/** Kills the process, because a normal exit would wait for the blocked watchdog thread. */
function die(): never {
  process.kill(process.pid, "SIGKILL");
  for (;;) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_000);
}
