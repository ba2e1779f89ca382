/**
 * The node's side of a child process. It starts and kills the process, exchanges frames, and
 * reports why it exited.
 */

import { type ChildProcess, spawn } from "node:child_process";
import type { Duplex, Readable } from "node:stream";
import { fileURLToPath } from "node:url";
import type { Logger } from "../../../ports/environment.ts";
import { messageOf } from "../../../std/error-message.ts";
import { invariant } from "../../../std/invariant.ts";
import { ownEnvironment } from "../../../std/own-environment.ts";
import { packageFile } from "../../../std/package-files.ts";
import {
  BECOME,
  FrameBatch,
  FrameError,
  parseFrames,
  type TakeFrame,
} from "../../shared/ipc/frames.ts";
import { HEAP_LIMITS_MIB } from "../../shared/ipc/heap-limits.ts";
import { type ChildArguments, type ChildRole, encodeJson } from "../../shared/ipc/pipe-messages.ts";

export interface ChildOptions {
  /**
   * The data directory. SQLite's temporary files go there, because /tmp may be small or read-only.
   */
  readonly dir: string;
  /** The program and its initial arguments. Defaults to Node.js with the built entry point. */
  readonly command?: readonly string[] | undefined;
  readonly logger: Logger;
  /** Whether the process may import a procedure module. */
  readonly runsProcedures?: boolean;
}

export interface ChildEvents {
  readonly frame: TakeFrame;
  /** Always the last event, which is emitted even if the process never started. */
  exited(reason: string): void;
}

const V8_FLAGS = [
  ...Object.entries(HEAP_LIMITS_MIB).map(([flag, size]) => `${flag}=${size}`),
  "--stack-size=984",
];
/** How many trailing bytes of standard error are kept to explain why the process exited. */
const STDERR_BYTES_KEPT = 4_096;

export class EngineProcess {
  readonly #options: ChildOptions;
  /** The event handlers, or null until the process has a role. */
  #events: ChildEvents | null = null;
  /** Called instead of `exited` if the process exits before it has a role. */
  unassigned: (reason: string) => void = () => undefined;
  #role: ChildRole | "reserve" = "reserve";
  readonly #batch = new FrameBatch();
  #process: ChildProcess | null = null;
  #pipe: Duplex | null = null;
  #watchdog: Duplex | null = null;
  #flushing = false;
  #ended = false;
  /** The reason for the exit, if known. */
  #why: string | null = null;
  #stderr = "";

  constructor(options: ChildOptions) {
    this.#options = options;
  }

  /** The process id, or 0 if the process never started. */
  get pid(): number {
    return this.#process?.pid ?? 0;
  }

  /** Whether frames from this event loop turn are still being collected. */
  get isGathering(): boolean {
    return this.#flushing;
  }

  /** The number of bytes that the process has not read yet. */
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

  /**
   * Assigns the process its role. This can be done only once. If the process has already exited,
   * `exited` is emitted.
   */
  become(given: ChildArguments, events: ChildEvents): void {
    invariant(this.#events === null, `the process is already a ${this.#role}`);
    this.#events = events;
    this.#role = given.role;
    if (this.#ended) setImmediate(() => events.exited(this.#why ?? "the process has ended"));
    else this.send(BECOME, 0, encodeJson(given));
  }

  /** Sends a frame. All frames from one event loop turn are sent in one write. */
  send(type: number, id: number, ...parts: readonly Uint8Array[]): void {
    if (this.#ended || this.#pipe === null) return;
    this.#batch.add(type, id, ...parts);
    if (this.#flushing) return;
    this.#flushing = true;
    setImmediate(() => this.#flush());
  }

  /**
   * Makes the process flush its buffered responses and send a POKED frame, even during a query. It
   * interrupts `job` first.
   */
  poke(job = 0): void {
    if (this.#ended || this.#watchdog === null || this.#watchdog.writableLength > 0) return;
    this.#watchdog.write(new Uint8Array(Float64Array.of(job).buffer));
  }

  /**
   * Sends SIGKILL.
   * @param why the exit reason to report, unless a reason has already been recorded
   */
  kill(why: string): void {
    if (this.#ended) return;
    this.#why ??= why;
    this.#process?.kill("SIGKILL");
  }

  /** Records the reason when the process announces that it is about to exit. */
  expectExit(why: string): void {
    this.#why = why;
  }

  #spawn(): void {
    const { command, logger, dir, runsProcedures } = this.#options;
    // Node 20 parses all extra certificates before it starts, and only a procedure module could use
    // them.
    const certificates = runsProcedures === true ? {} : { NODE_EXTRA_CA_CERTS: undefined };
    const [program, ...first] = command ?? [process.execPath, ...V8_FLAGS, NO_REQUIRE_ESM, ENTRY];
    // Pipes 3 and 4 are socket pairs whose other ends close on exec, so no other child inherits
    // them.
    const child = spawn(program ?? process.execPath, first, {
      stdio: ["ignore", "ignore", "pipe", "pipe", "pipe"],
      env: { ...ownEnvironment(), ...certificates, TZ: "UTC", SQLITE_TMPDIR: dir },
    });
    this.#process = child;
    child.on("error", (error) => this.#failed(error));
    // Wait for "close" rather than "exit", because the pipe may still contain responses.
    child.once("close", (code, signal) => this.#closed(code, signal));
    // `stdio` is undefined if too many files are open, in which case an "error" event follows.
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
        // Let errors from the event handlers propagate.
        if (!(error instanceof FrameError)) throw error;
        this.kill(`its responses cannot be parsed: ${error.message}`);
      }
    });
    watchdog.resume();
    // Pipes break when the process exits, which "close" already reports.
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

/** Children run the built program even if the node runs from source. */
const ENTRY = fileURLToPath(packageFile("dist/engine/child-main.js"));
/**
 * Procedures must not require ES modules. With this flag, packages that also ship CommonJS resolve
 * to that instead.
 */
const NO_REQUIRE_ESM = "--no-experimental-require-module";
