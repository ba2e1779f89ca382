/**
 * Passes a node's console requests to a worker thread, which runs only while the console is in use.
 */

import { Worker } from "node:worker_threads";
import { failure } from "../model/errors.ts";
import { threadOptions } from "../std/own-environment.ts";
import { threadEntry } from "../std/package-files.ts";
import {
  type AnswerPiece,
  type ConsoleBackend,
  type ConsoleCall,
  errorPiece,
} from "./console-answer.ts";
import type { ConsoleThreadData, FromConsoleThread, ToConsoleThread } from "./thread-main.ts";

const MAIN = threadEntry("console/thread-main");
/** Heap limit of the thread. Exceeding it terminates the thread but not the node. */
const MEMORY_MIB_MAX = 512;
/** The thread is stopped after this long without a request. */
const IDLE_MS = 300_000;

export class ConsoleThread implements ConsoleBackend {
  readonly #data: ConsoleThreadData;
  #running: RunningThread | null = null;
  #lastId = 0;
  #isClosed = false;

  constructor(data: ConsoleThreadData) {
    this.#data = data;
  }

  async *answer(call: ConsoleCall, signal: AbortSignal): AsyncGenerator<AnswerPiece, void> {
    if (this.#isClosed) return yield errorPiece(failure("UNAVAILABLE", "the node is stopping"));
    signal.throwIfAborted();
    if (this.#running?.endReason !== null) this.#running = new RunningThread(this.#data);
    const thread = this.#running;
    const id = ++this.#lastId;
    const end = () => thread.end(id);
    signal.addEventListener("abort", end);
    try {
      let piece = await thread.ask({ kind: "start", id, call });
      if (piece === "broken") {
        const message = `the console's thread has exited: ${thread.endReason}`;
        return yield errorPiece(failure("UNAVAILABLE", message, "unknown"));
      }
      for (; typeof piece !== "string"; piece = await thread.ask({ kind: "next", id })) {
        yield piece;
        signal.throwIfAborted();
      }
      if (piece === "broken") throw new Error("the response is incomplete");
    } finally {
      end();
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#running?.stop("the node is stopping");
  }
}

class RunningThread {
  /** Why the thread has exited, or null if it is running. */
  endReason: string | null = null;
  readonly #worker: Worker;
  /** The calls that have not ended, each with the receiver of its next piece. */
  readonly #calls = new Map<number, (piece: FromConsoleThread["piece"]) => void>();
  readonly #idle = setTimeout(() => {
    if (this.#calls.size === 0) void this.stop("it was idle");
  }, IDLE_MS).unref();

  constructor(data: ConsoleThreadData) {
    this.#worker = new Worker(MAIN, {
      workerData: data,
      name: "balsa console",
      resourceLimits: { maxOldGenerationSizeMb: MEMORY_MIB_MAX },
      ...threadOptions(MAIN),
    });
    this.#worker.on("message", ({ id, piece }: FromConsoleThread) => this.#calls.get(id)?.(piece));
    this.#worker.on("error", (error) => void this.stop(error.message));
    this.#worker.on("exit", () => void this.stop("it ended unexpectedly"));
  }

  async ask(message: ToConsoleThread): Promise<FromConsoleThread["piece"]> {
    if (this.endReason !== null) return "broken";
    this.#worker.postMessage(message);
    return new Promise((resolve) => this.#calls.set(message.id, resolve));
  }

  end(id: number): void {
    this.#calls.get(id)?.("broken");
    if (!this.#calls.delete(id) || this.endReason !== null) return;
    this.#worker.postMessage({ kind: "end", id } satisfies ToConsoleThread);
    this.#idle.refresh();
  }

  async stop(reason: string): Promise<void> {
    this.endReason ??= reason;
    clearTimeout(this.#idle);
    for (const id of this.#calls.keys()) this.end(id);
    await this.#worker.terminate();
  }
}
