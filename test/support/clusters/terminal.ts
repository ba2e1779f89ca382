/**
 * Runs shell commands as if typed in a terminal: variables and the working directory carry over,
 * and Ctrl-C stops a server.
 */

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { writeFileSync } from "node:fs";

/**
 * Kills the process group when standard input closes, which happens after the command or if the
 * test process dies.
 */
const WATCHDOG = "(read -r _ || kill -KILL 0) <&0 >/dev/null 2>&1 & exec </dev/null";

export class Terminal {
  readonly #state: string;
  readonly #env: NodeJS.ProcessEnv;
  readonly #commands: Command[] = [];

  /** @param state a file in which the terminal keeps its variables */
  constructor(state: string, env: NodeJS.ProcessEnv) {
    this.#state = state;
    this.#env = env;
    writeFileSync(state, "");
  }

  /** @param keepsState false for a server, which has a terminal of its own */
  start(text: string, keepsState = true): Command {
    const save = keepsState ? `{ export -p; printf 'cd %q\\n' "$PWD"; } > "$0"` : "";
    // `set -e` ignores a failure on the left of `&&`.
    const script = [WATCHDOG, '. "$0"', "set -eo pipefail", text, "(exit $?)", save].join("\n");
    const child = spawn("bash", ["-c", script, this.#state], { env: this.#env, detached: true });
    const command = new Command(text, child);
    this.#commands.push(command);
    return command;
  }

  /** Signals all commands that are still running, and waits for them to exit. */
  async stop(signal: "SIGINT" | "SIGKILL"): Promise<void> {
    for (const command of this.#commands) command.signal(signal);
    await Promise.all(this.#commands.map(({ ended }) => ended));
  }
}

export class Command {
  readonly text: string;
  readonly ended: Promise<number | null>;
  readonly #child: ChildProcessWithoutNullStreams;
  stdout = "";
  stderr = "";

  constructor(text: string, child: ChildProcessWithoutNullStreams) {
    this.text = text;
    this.#child = child;
    for (const stream of ["stdout", "stderr"] as const) {
      child[stream].setEncoding("utf8").on("data", (chunk: string) => {
        this[stream] += chunk;
      });
    }
    this.ended = new Promise((resolve) => child.once("close", resolve));
  }

  get isRunning(): boolean {
    return this.#child.exitCode === null && this.#child.signalCode === null;
  }

  /** Resolves when the command has printed this text, and rejects if it exits first. */
  prints(text: string): Promise<void> {
    return new Promise((resolve, reject) => {
      const check = () => (this.stdout + this.stderr).includes(text) && resolve();
      this.#child.stdout.on("data", check);
      this.#child.stderr.on("data", check);
      void this.ended.then(() => reject(this.error(`ended before it printed "${text}"`)));
    });
  }

  error(what: string): Error {
    return new Error(`\`${this.text}\` ${what}. Its output:\n${this.stdout}${this.stderr}`);
  }

  signal(signal: NodeJS.Signals): void {
    const { pid } = this.#child;
    if (this.isRunning && pid !== undefined) process.kill(-pid, signal);
  }
}
