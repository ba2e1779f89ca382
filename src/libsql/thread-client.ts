/**
 * Dispatches libSQL requests to per-user worker threads, each started on the user's first request.
 */

import { Worker } from "node:worker_threads";
import type { HttpAnswer, HttpHandler, HttpRequest } from "../rpc/http/http-handler.ts";
import { threadOptions } from "../std/own-environment.ts";
import { threadEntry } from "../std/package-files.ts";
import { combined } from "./combined.ts";
import { parsePath } from "./paths.ts";
import type { FromLibsqlThread, LibsqlThreadData, ToLibsqlThread } from "./thread-main.ts";

const MAIN = threadEntry("libsql/thread-main");
/** Heap limit per thread. Exceeding it terminates the thread but not the node. */
const MEMORY_MIB_MAX = 512;
/** Any additional users share the existing threads. */
const THREADS_MAX = 8;
/** While a request has been pending for this long, the other users leave its thread if they can. */
const SLOW_MS = 200;
/** How long to wait for a thread to shut down before terminating it. */
const CLOSE_MS_MAX = 2_000;
/** Matches a request whose baton names the node that holds its stream. */
const CONTINUES_STREAM = /"baton"\s*:\s*"[^"]*@\d+"/;

/**
 * Isolates users in separate threads, so that one user exhausting a thread's memory does not affect
 * other users' requests.
 */
export class LibsqlThreads implements HttpHandler {
  readonly #data: LibsqlThreadData;
  readonly #threads: LibsqlThread[] = [];
  readonly #byUser = new Map<string, LibsqlThread>();
  #moves = 0;
  #isDraining = false;
  #isClosed = false;

  constructor(data: LibsqlThreadData) {
    this.#data = data;
  }

  has(path: string): boolean {
    return parsePath(path) !== null;
  }

  refusal(status: number, code: string, message: string): HttpAnswer {
    return refusal(status, code, message);
  }

  async answer(request: HttpRequest): Promise<HttpAnswer> {
    if (this.#isClosed || (this.#isDraining && !CONTINUES_STREAM.test(request.body)))
      return refusal(503, "UNAVAILABLE", "the node is stopping");
    if (parsePath(request.path)?.endpoint === null) {
      return refusal(405, "REFUSED", `${request.path} supports only GET`);
    }
    return this.#threadOf(request.caller.user).answer(request);
  }

  /**
   * Refuses new streams.
   * @returns a function that tells whether every request and stream has ended
   */
  drain(): () => boolean {
    this.#isDraining = true;
    return () => !this.#threads.some(({ isBusy }) => isBusy);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all(this.#threads.map((thread) => thread.close()));
  }

  #threadOf(user: string): LibsqlThread {
    const known = this.#byUser.get(user);
    const at = this.#byUser.size % THREADS_MAX;
    if (known === undefined) this.#threads[at] ??= new LibsqlThread(this.#data);
    let thread = known ?? (this.#threads[at] as LibsqlThread);
    // Another user's slow request may be blocking the thread, or holding its memory.
    if (thread.isSlow && !thread.isUsedBy(user)) {
      const others = this.#threads.filter(({ isSlow }) => !isSlow);
      thread = others[this.#moves++ % others.length] ?? thread;
    }
    this.#byUser.set(user, thread);
    return thread;
  }
}

function refusal(status: number, code: string, message: string): HttpAnswer {
  return { status, body: JSON.stringify({ message, code }) };
}

class LibsqlThread {
  readonly #data: LibsqlThreadData;
  #thread: Worker | null = null;
  readonly #send = combined<ToLibsqlThread>((messages) => this.#thread?.postMessage(messages));
  readonly #pending = new Map<
    number,
    { user: string; sentAtMs: number; resolve(answer: HttpAnswer): void }
  >();
  /** The users that had open streams after their last request. */
  readonly #streaming = new Set<string>();
  #lastId = 0;

  constructor(data: LibsqlThreadData) {
    this.#data = data;
  }

  get isSlow(): boolean {
    const [oldest] = this.#pending.values();
    return oldest !== undefined && performance.now() - oldest.sentAtMs > SLOW_MS;
  }

  get isBusy(): boolean {
    return this.#streaming.size > 0 || this.#pending.size > 0;
  }

  isUsedBy(user: string): boolean {
    return (
      this.#streaming.has(user) ||
      [...this.#pending.values()].some((request) => request.user === user)
    );
  }

  answer(request: HttpRequest): Promise<HttpAnswer> {
    this.#thread ??= this.#start();
    const id = ++this.#lastId;
    this.#send({ id, request });
    return new Promise((resolve) =>
      this.#pending.set(id, { user: request.caller.user, sentAtMs: performance.now(), resolve }),
    );
  }

  async close(): Promise<void> {
    const thread = this.#thread;
    if (thread === null) return;
    const ended = new Promise((resolve) => thread.once("exit", resolve));
    this.#send({ id: 0, request: null });
    const timer = setTimeout(() => void thread.terminate(), CLOSE_MS_MAX);
    await ended;
    clearTimeout(timer);
  }

  #start(): Worker {
    const thread = new Worker(MAIN, {
      workerData: this.#data,
      name: "balsa libSQL",
      resourceLimits: { maxOldGenerationSizeMb: MEMORY_MIB_MAX },
      ...threadOptions(MAIN),
    });
    thread.on("message", (messages: FromLibsqlThread[]) => {
      for (const { id, answer, hasStreams } of messages) {
        const { user = "", resolve } = this.#pending.get(id) ?? {};
        this.#streaming[hasStreams ? "add" : "delete"](user);
        resolve?.(answer);
        this.#pending.delete(id);
      }
    });
    let reason = "it was closed";
    thread.on("error", (error) => {
      reason = error.message;
    });
    thread.on("exit", () => {
      this.#thread = null;
      const message = `the thread for libSQL requests has exited: ${reason}; a write may have taken effect`;
      for (const { resolve } of this.#pending.values()) resolve(refusal(500, "INTERNAL", message));
      this.#pending.clear();
    });
    return thread;
  }
}
