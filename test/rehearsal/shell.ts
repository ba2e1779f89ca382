/** Runs the rehearsal's commands and servers with a chosen Node, without the user's settings. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { until } from "../cli/command.ts";
import { cachedPackages, NODE_24 } from "../support/programs/npm-packages.ts";

const COMMAND_MS_MAX = 900_000;
const START_MS_MAX = 120_000;

const NODE = `node-${process.platform}-${process.arch}`;
const PNPM = "pnpm@12.31.0";
const TOOLS = { 20: [`${NODE}@20.20.2`, "npm@10.9.10", PNPM], 24: [...NODE_24.packages, PNPM] };

export type NodeVersion = keyof typeof TOOLS;

const running = new Set<Command>();

export class Command {
  /** Both output streams so far. */
  output = "";
  readonly status: Promise<number | null>;
  readonly #child: ChildProcess;

  /** @param via the words of a command that runs the shell */
  constructor(cwd: string, script: string, env: NodeJS.ProcessEnv, via: readonly string[] = []) {
    const [program = "", ...words] = [...via, "bash", "-eo", "pipefail", "-c", script];
    this.#child = spawn(program, words, { cwd, env, detached: true });
    this.#child.stdin?.end();
    for (const stream of [this.#child.stdout, this.#child.stderr])
      stream?.on("data", (chunk) => (this.output += chunk));
    running.add(this);
    this.status = once(this.#child, "close").then(([status]) => {
      running.delete(this);
      return status;
    });
  }

  async prints(text: string): Promise<this> {
    const hasPrinted = () => this.output.includes(text);
    const failure = () => `"${text}" is missing from:\n${this.output}`;
    await until(() => hasPrinted() || !running.has(this), failure, START_MS_MAX);
    if (!hasPrinted()) throw new Error(failure());
    return this;
  }

  async stop(): Promise<void> {
    if (running.has(this)) process.kill(-Number(this.#child.pid), "SIGTERM");
    await this.status;
  }
}

export function stopCommands(): Promise<unknown> {
  return Promise.all([...running].map((command) => command.stop()));
}

/**
 * Runs a shell script, and returns both of its output streams.
 * @throws Error with that output if the script fails
 */
export async function run(cwd: string, script: string, env: NodeJS.ProcessEnv): Promise<string> {
  const command = new Command(cwd, script, env);
  const limit = setTimeout(() => command.stop(), COMMAND_MS_MAX);
  const status = await command.status.finally(() => clearTimeout(limit));
  if (status !== 0) throw new Error(`${script}\nhas ended with ${status}:\n${command.output}`);
  return command.output;
}

/** Returns an environment with this Node, npm and pnpm, and with no credentials or caches. */
export async function environment(node: NodeVersion, home: string): Promise<NodeJS.ProcessEnv> {
  const tools = await cachedPackages(`rehearsal-node-${node}`, TOOLS[node]);
  const prefix = join(tools, "node_modules", NODE);
  const { PATH, NODE_EXTRA_CA_CERTS, SSL_CERT_FILE } = process.env;
  return {
    PATH: `${prefix}/bin:${tools}/node_modules/.bin:${PATH}`,
    ...{ HOME: home, CI: "true", NO_COLOR: "1", NODE_EXTRA_CA_CERTS, SSL_CERT_FILE },
    // If SQLite has to be compiled, this takes under a minute and downloads no headers.
    ...{ CFLAGS: "-O0", CXXFLAGS: "-O0", npm_config_nodedir: prefix },
  };
}
