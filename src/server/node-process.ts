/** Runs `balsa serve` as a child process, which stops when its parent ends. */

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { PRIVATE_FILE } from "../std/files.ts";
import { ownEnvironment } from "../std/own-environment.ts";

/** The built command, also when this file runs from source. */
const MAIN = fileURLToPath(new URL("../../dist/cli/main.js", import.meta.url));

/** Variables that are meant for clients in the parent's environment; nodes get flags. */
const NO_TLS = { BALSA_TLS_CA: undefined, BALSA_TLS_CERT: undefined, BALSA_TLS_KEY: undefined };

/** Several nodes share the machine: a collector with helper threads would slow the others down. */
const V8_FLAGS = ["--single-threaded-gc"];

export interface NodeProcessOptions {
  readonly id: number;
  /** HOST:PORT where it listens. */
  readonly endpoint: string;
  /** Its data directory. */
  readonly dir: string;
  /** Its log: a file to append to, or a function that receives each line. */
  readonly log: string | ((line: string) => void);
  /** HOST:PORT by id, as this node reaches its peers; null: it waits until a cluster adds it. */
  readonly peers: ReadonlyMap<number, string> | null;
  /** Further flags of `balsa serve`. */
  readonly args: readonly string[];
  /** Added to the variables of this process, whose NODE_OPTIONS are not inherited. */
  readonly env?: NodeJS.ProcessEnv;
}

/** The arguments of `balsa` that start a node. */
export function serveCommand(options: NodeProcessOptions): string[] {
  const { id, dir, endpoint, peers, args } = options;
  const list = [...(peers ?? [])].map(([peer, address]) => `${peer}=${address}`).join(",");
  const members = peers === null ? ["--join"] : ["--peers", list];
  return ["serve", "--id", `${id}`, "--dir", dir, "--listen", endpoint, ...members, ...args];
}

export class NodeProcess {
  readonly options: NodeProcessOptions;
  #child: ChildProcess | null = null;
  #exited: Promise<string> = Promise.resolve("not started");

  constructor(options: NodeProcessOptions) {
    this.options = options;
  }

  get id(): number {
    return this.options.id;
  }

  get endpoint(): string {
    return this.options.endpoint;
  }

  get dir(): string {
    return this.options.dir;
  }

  /** null when it does not run. */
  get pid(): number | null {
    return this.#child?.pid ?? null;
  }

  /** Resolves when the process has ended, with its exit status or signal. Until then this process stays alive. */
  get exited(): Promise<string> {
    this.#child?.ref();
    return this.#exited;
  }

  /** Lets this process end while the node runs, which then stops too. */
  unref(): void {
    this.#child?.unref();
    (this.#child?.stdin as Socket | undefined)?.unref();
  }

  /** Does nothing if it runs. @param more flags for this run only */
  start(more: readonly string[] = []): void {
    if (this.#child !== null) return;
    const { log, env } = this.options;
    const output = typeof log === "string" ? openSync(log, "a", PRIVATE_FILE) : "pipe";
    const child = spawn(
      process.execPath,
      // With --until-eof the node stops at the end of its standard input, also if the parent is killed.
      [...V8_FLAGS, MAIN, ...serveCommand(this.options), "--until-eof", ...more],
      {
        stdio: ["pipe", "ignore", output],
        env: { ...ownEnvironment(), ...NO_TLS, ...env },
        // Ctrl-C in the terminal reaches the parent only, which stops its nodes.
        detached: true,
      },
    );
    if (typeof output === "number") closeSync(output);
    child.stdin?.on("error", () => {});
    if (child.stderr !== null && typeof log === "function") {
      createInterface({ input: child.stderr }).on("line", log);
    }
    this.#child = child;
    this.#exited = new Promise((resolve) => {
      const ended = (how: string) => {
        if (this.#child === child) this.#child = null;
        resolve(how);
      };
      child.once("close", (code, signal) => ended(signal ?? `exit status ${code ?? "unknown"}`));
      child.once("error", (error) => ended(`cannot start: ${error.message}`));
    });
  }

  signal(signal: NodeJS.Signals): void {
    this.#child?.kill(signal);
  }

  /** Sends SIGKILL; resolves when the process has ended. */
  async kill(): Promise<void> {
    this.signal("SIGKILL");
    await this.exited;
  }

  /** Stops the node cleanly, also if it is paused. */
  async stop(): Promise<void> {
    this.signal("SIGCONT");
    this.signal("SIGTERM");
    await this.exited;
  }

  /** Returns the last lines of its log file. */
  lastWords(lines = 10): string {
    const { log } = this.options;
    try {
      const text = typeof log === "string" ? readFileSync(log, "utf8") : "";
      return text.trimEnd().split("\n").slice(-lines).join("\n");
    } catch {
      return "";
    }
  }
}
