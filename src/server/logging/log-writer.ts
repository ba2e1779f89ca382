/**
 * Writes log lines through pino's asynchronous destination, so that a stalled pipe or a full disk
 * never blocks the node. The buffer is bounded; lines that do not fit are dropped and counted.
 */

import pino from "pino";
import { withSourcePositions } from "../../std/source-positions.ts";
import { terminalText } from "../../std/terminal-text.ts";

const BUFFER_BYTES_MAX = 4 * 1024 * 1024;

export class LogWriter {
  readonly #destination: ReturnType<typeof pino.destination>;
  readonly #pendingFlushes: (() => void)[] = [];
  #dropped = 0;
  #isPipeClosed = false;

  constructor(descriptor: number) {
    const destination = pino.destination({
      dest: descriptor,
      sync: false,
      maxLength: BUFFER_BYTES_MAX,
    });
    // pino calls this on exit, where it would retry forever if the pipe is stalled or the disk is
    // full.
    destination.flushSync = () => {};
    destination.on("drop", () => {
      this.#dropped += 1;
      this.#resume();
    });
    destination.on("drain", () => {
      const dropped = this.#dropped;
      this.#dropped = 0;
      if (dropped > 0) this.write(`balsa: ${dropped} log lines dropped\n`);
      else this.#resolveFlushes();
    });
    destination.on("error", (error: NodeJS.ErrnoException) => {
      this.#isPipeClosed ||= error.code === "EPIPE";
      this.#resolveFlushes();
    });
    this.#destination = destination;
  }

  /**
   * Escapes control characters and line breaks, because a log quotes users and is read on a
   * terminal sooner or later.
   */
  write(line: string): void {
    this.#destination.write(terminalText(withSourcePositions(line)));
  }

  /** Waits until the buffered lines are written or writing fails. @returns false on timeout */
  flush(timeoutMs: number): Promise<boolean> {
    if (this.#isPipeClosed) return Promise.resolve(true);
    return new Promise((resolve) => {
      const timer = setTimeout(() => resolve(false), timeoutMs);
      this.#pendingFlushes.push(() => {
        clearTimeout(timer);
        resolve(true);
      });
      this.#resume();
    });
  }

  /**
   * Restarts a destination that is idle or has stopped after an error, so that it emits `drain` or
   * `error`.
   */
  #resume(): void {
    this.write("");
  }

  #resolveFlushes(): void {
    for (const resolve of this.#pendingFlushes.splice(0)) resolve();
  }
}
