/** The node's side of a child process: starts and kills it, exchanges frames, and reports its exit with a reason. */

import { type ChildProcess, spawn } from "node:child_process";
import type { Duplex, Readable } from "node:stream";
import { fileURLToPath } from "node:url";
import type { Logger } from "../../ports/environment.ts";
import { messageOf } from "../../std/error-message.ts";
import { invariant } from "../../std/invariant.ts";
import { ownEnvironment } from "../../std/own-environment.ts";
import { BECOME, FrameBatch, FrameError, parseFrames, type TakeFrame } from "./frames.ts";
import { type ChildArguments, type ChildRole, encodeJson } from "./pipe-messages.ts";

export interface ChildOptions {
  /** The data directory. SQLite's temporary files go there, because /tmp may be small or read-only. */
  readonly dir: string;
  /** Program and first arguments. Default: Node.js with the built entry. */
  readonly command?: readonly string[];
  readonly logger: Logger;
}

export interface ChildEvents {
  readonly frame: TakeFrame;
  /** The last call, also if the process never started. */
  exited(reason: string): void;
}

/** The heap is limited, so that a query without bounds ends its process before the machine has no memory. */
const V8_FLAGS = ["--max-semi-space-size=8", "--max-old-space-size=1024", "--stack-size=984"];
/** End of the standard error that is kept to explain an exit. */
const STDERR_BYTES_KEPT = 4_096;

export class EngineProcess {
  readonly #options: ChildOptions;
  /** Null until it has a role. */
  #events: ChildEvents | null = null;
  /** Called instead of `exited` if it ends before it has a role. */
  unassigned: (reason: string) => void = () => undefined;
  #role: ChildRole | "reserve" = "reserve";
  readonly #batch = new FrameBatch();
  #process: ChildProcess | null = null;
  #pipe: Duplex | null = null;
  #watchdog: Duplex | null = null;
  #flushing = false;
  #ended = false;
  /** Reason of the exit, if known. */
  #why: string | null = null;
  #stderr = "";

  constructor(options: ChildOptions) {
    this.#options = options;
  }

  /** 0 if it never started. */
  get pid(): number {
    return this.#process?.pid ?? 0;
  }

  /** Frames of this turn of the event loop are still being collected. */
  get isGathering(): boolean {
    return this.#flushing;
  }

  /** Bytes of frames that the process has not read. */
  get queuedBytes(): number {
    return this.#batch.bytes + (this.#pipe?.writableLength ?? 0);
  }

  start(): void {
    try {
      this.#spawn();
    } catch (error) {
      this.#failed(error);
    }
  }

  /** Assigns its role, once. If it has ended already, `exited` follows. */
  become(given: ChildArguments, events: ChildEvents): void {
    invariant(this.#events === null, `a process that is a ${this.#role} already`);
    this.#events = events;
    this.#role = given.role;
    if (this.#ended) setImmediate(() => events.exited(this.#why ?? "the process has ended"));
    else this.send(BECOME, 0, encodeJson(given));
  }

  /** Frames of one turn of the event loop are sent in one write. */
  send(type: number, id: number, ...parts: readonly Uint8Array[]): void {
    if (this.#ended || this.#pipe === null) return;
    this.#batch.add(type, id, ...parts);
    if (this.#flushing) return;
    this.#flushing = true;
    setImmediate(() => this.#flush());
  }

  /** Makes the process write the answers that it holds back, then a POKED frame, even during a query. */
  poke(): void {
    if (this.#ended || this.#watchdog === null || this.#watchdog.writableLength > 0) return;
    this.#watchdog.write(POKE);
  }

  /** Sends SIGKILL. @param why reason of the exit, unless there is an earlier one */
  kill(why: string): void {
    if (this.#ended) return;
    this.#why ??= why;
    this.#process?.kill("SIGKILL");
  }

  /** Sets the reason of an exit that the process has announced. */
  expectExit(why: string): void {
    this.#why = why;
  }

  #spawn(): void {
    const { command, logger, dir } = this.#options;
    const [program, ...first] = command ?? [process.execPath, ...V8_FLAGS, ENTRY];
    // Pipes 3 and 4 are socket pairs whose other ends close on exec: no other child inherits them.
    const child = spawn(program ?? process.execPath, first, {
      stdio: ["ignore", "ignore", "pipe", "pipe", "pipe"],
      env: { ...ownEnvironment(), TZ: "UTC", SQLITE_TMPDIR: dir },
    });
    this.#process = child;
    child.on("error", (error) => this.#failed(error));
    // Not "exit": the pipe may still contain answers.
    child.once("close", (code, signal) => this.#closed(code, signal));
    // Undefined if too many files are open; "error" follows.
    const stdio = (child.stdio ?? []) as unknown as readonly [
      null?,
      null?,
      (Readable | undefined)?,
      (Duplex | undefined)?,
      (Duplex | undefined)?,
    ];
    const [, , stderr, pipe, watchdog] = stdio;
    if (stderr === undefined || pipe === undefined || watchdog === undefined) return;
    this.#pipe = pipe;
    this.#watchdog = watchdog;
    const parser = parseFrames((type, id, payload) => {
      if (!this.#ended) this.#events?.frame(type, id, payload);
    });
    pipe.on("data", (chunk: Buffer) => {
      try {
        parser.push(chunk);
      } catch (error) {
        // Errors of the event handlers pass through.
        if (!(error instanceof FrameError)) throw error;
        this.kill(`its answers cannot be read: ${error.message}`);
      }
    });
    watchdog.resume();
    // Pipes break when the process ends, which "close" reports.
    for (const stream of [stderr, pipe, watchdog]) stream.on("error", () => undefined);
    stderr.on("data", (chunk: Buffer) => {
      this.#stderr = (this.#stderr + chunk.toString()).slice(-STDERR_BYTES_KEPT);
      const text = chunk.toString().trimEnd();
      const facts = { role: this.#role, pid: this.pid, text: text.slice(0, 2_000) };
      logger.warn(facts, "output of a child process");
    });
  }

  #flush(): void {
    this.#flushing = false;
    const pipe = this.#pipe;
    const buffers = this.#batch.take();
    if (pipe === null || this.#ended || pipe.destroyed) return;
    if (buffers.length > 1) pipe.cork();
    for (const buffer of buffers) pipe.write(buffer);
    if (buffers.length > 1) pipe.uncork();
  }

  #failed(error: unknown): void {
    // "close" may follow with a less useful reason.
    this.#why ??= `cannot start a ${this.#role} process: ${messageOf(error)}`;
    setImmediate(() => this.#closed(null, null));
  }

  #closed(code: number | null, signal: NodeJS.Signals | null): void {
    if (this.#why !== null) return this.#end(this.#why);
    const how = signal === null ? `exit code ${code}` : `signal ${signal}`;
    const output = this.#stderr.trim();
    const tail = output === "" ? "" : `: ${output.slice(-500)}`;
    this.#end(`the process ended with ${how}${tail}`);
  }

  #end(reason: string): void {
    if (this.#ended) return;
    this.#ended = true;
    this.#why = reason;
    if (this.#events === null) this.unassigned(reason);
    else this.#events.exited(reason);
  }
}

const POKE = Uint8Array.of(1);

/** Children run the built program even if the node runs from source. */
const ENTRY = entryFor(import.meta.url);

function entryFor(here: string): string {
  const base = here.endsWith(".ts")
    ? here.replace(/\/src\/engine\/ipc\/[^/]*$/, "/dist/engine/ipc/")
    : here;
  return fileURLToPath(new URL("../child-main.js", base));
}
