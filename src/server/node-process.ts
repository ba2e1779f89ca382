/** Runs `balsa serve` as a child process that stops when its parent exits. */

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { PRIVATE_FILE } from "../std/files.ts";
import { ownEnvironment } from "../std/own-environment.ts";
import { packageFile } from "../std/package-files.ts";

/** The compiled CLI, which is used even when this file runs from source. */
const MAIN = fileURLToPath(packageFile("dist/cli/main.js"));

/** These variables configure the parent's clients. Nodes receive their TLS settings as flags. */
const NO_TLS = { BALSA_TLS_CA: undefined, BALSA_TLS_CERT: undefined, BALSA_TLS_KEY: undefined };

const V8_FLAGS = [
  // Several nodes share one host, where parallel garbage collection in one node would slow down the
  // others.
  "--single-threaded-gc",
  // Skips the full collections that V8 runs soon after startup, which free only about 3 MiB per
  // node.
  "--no-memory-reducer-for-small-heaps",
];

export interface NodeProcessOptions {
  readonly id: number;
  /** The HOST:PORT to listen on. */
  readonly endpoint: string;
  /** The data directory. */
  readonly dir: string;
  /** Where to send the log: a file to append to, or a function that receives each line. */
  readonly log: string | ((line: string) => void);
  /** The HOST:PORT of each peer, by id. If null, the node waits to be added to a cluster. */
  readonly peers: ReadonlyMap<number, string> | null;
  /** Additional flags for `balsa serve`. */
  readonly args: readonly string[];
  /**
   * Additional environment variables. The node inherits this process's environment, except for
   * NODE_OPTIONS.
   */
  readonly env?: NodeJS.ProcessEnv;
}

/** Returns the `balsa` arguments that start a node. */
export function serveCommand(options: NodeProcessOptions): string[] {
  const { id, dir, endpoint, peers, args } = options;
  const list = [...(peers ?? [])].map(([peer, address]) => `${peer}=${address}`).join(",");
  const members = peers === null ? ["--join"] : ["--peers", list];
  return ["serve", "--id", `${id}`, "--dir", dir, "--listen", endpoint, ...members, ...args];
}

/**
 * A node that runs as a child process. `TestCluster` creates one for each of its nodes.
 *
 * @example
 * const node = cluster.node(2);
 * await node.kill();
 * node.start();
 */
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

  /** The process id, or null if the node is not running. */
  get pid(): number | null {
    return this.#child?.pid ?? null;
  }

  /**
   * Resolves with the exit status or signal once the node exits. Keeps the parent process alive
   * until then.
   */
  get exited(): Promise<string> {
    this.#child?.ref();
    return this.#exited;
  }

  /**
   * Allows the parent process to exit while the node is running. The node then stops too.
   *
   * @example
   * cluster.node(2).unref();
   */
  unref(): void {
    this.#child?.unref();
    (this.#child?.stdin as Socket | undefined)?.unref();
  }

  /**
   * Starts the node unless it is already running. Returns without waiting for it; `exited` reports
   * a failure to start.
   *
   * @param more additional flags for this run only
   * @throws Error if the log file cannot be opened
   * @example
   * await cluster.node(2).stop();
   * cluster.node(2).start(["--log-level", "debug"]);
   * await cluster.ready();
   */
  start(more: readonly string[] = []): void {
    if (this.#child !== null) return;
    const { log, env } = this.options;
    const output = typeof log === "string" ? openSync(log, "a", PRIVATE_FILE) : "pipe";
    const child = spawn(
      process.execPath,
      // With --until-eof, the node stops when its standard input closes, even if the parent is
      // killed.
      [...V8_FLAGS, MAIN, ...serveCommand(this.options), "--until-eof", ...more],
      {
        stdio: ["pipe", "ignore", output],
        env: { ...ownEnvironment(), ...NO_TLS, ...env },
        // Detach the node so that Ctrl-C reaches only the parent, which then stops its nodes.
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

  /**
   * Sends a signal to the node's process, if it is running.
   *
   * @example
   * cluster.node(2).signal("SIGSTOP"); // pauses the node
   * cluster.node(2).signal("SIGCONT");
   */
  signal(signal: NodeJS.Signals): void {
    this.#child?.kill(signal);
  }

  /**
   * Sends SIGKILL and waits for the process to exit.
   *
   * @example
   * await cluster.node(2).kill();
   */
  async kill(): Promise<void> {
    this.signal("SIGKILL");
    await this.exited;
  }

  /**
   * Stops the node gracefully, even if it is paused.
   *
   * @example
   * await cluster.node(2).stop();
   */
  async stop(): Promise<void> {
    this.signal("SIGCONT");
    this.signal("SIGTERM");
    await this.exited;
  }

  /**
   * Returns the last lines of the node's log file (default 10), or an empty string if there is no
   * such file.
   *
   * @example
   * console.error(cluster.node(2).logTail(50));
   */
  logTail(lines = 10): string {
    const { log } = this.options;
    try {
      const text = typeof log === "string" ? readFileSync(log, "utf8") : "";
      return text.trimEnd().split("\n").slice(-lines).join("\n");
    } catch {
      return "";
    }
  }
}
