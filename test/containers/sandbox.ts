/** Starts `sandbox.sh`, and runs commands inside it. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { openSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { shellWord } from "../../src/std/shell-command.ts";

const COMMAND_MS_MAX = 900_000;

export class Sandbox {
  /** The words that run a program inside. */
  readonly enter: readonly string[];
  /** The words that run a program of this machine on the sandbox's network. */
  readonly enterNetwork: readonly string[];
  readonly env: NodeJS.ProcessEnv;
  readonly #child: ChildProcess;
  readonly #ended: Promise<unknown>;

  private constructor(child: ChildProcess, env: NodeJS.ProcessEnv) {
    const childOf = (pid?: number) => Number(readFileSync(`/proc/${pid}/task/${pid}/children`));
    const target = ["nsenter", "--target", `${childOf(childOf(child.pid))}`];
    this.enter = [...target, "--all"];
    this.enterNetwork = [...target, "--net"];
    this.env = env;
    this.#child = child;
    this.#ended = once(child, "exit");
  }

  /** @param programs the result of `fetchPrograms` */
  static async start(
    mode: "build" | "docker" | "kubernetes",
    dir: string,
    programs: NodeJS.ProcessEnv,
  ): Promise<Sandbox> {
    const env = { ...programs, HOME: dir, KUBECONFIG: join(dir, "kubeconfig") };
    const log = join(dir, `${mode}.log`);
    const child = spawn(join(import.meta.dirname, "sandbox.sh"), [mode, dir], {
      env,
      stdio: ["pipe", "pipe", openSync(log, "w")],
      detached: true,
    });
    const ended = once(child, "exit");
    for await (const _ of child.stdout ?? []) return new Sandbox(child, env);
    // It needs its directory to clean up.
    await ended;
    throw new Error(`${mode} has not started:\n${readFileSync(log, "utf8")}`);
  }

  /**
   * Runs a shell script, and returns its standard output.
   *
   * @param via the words of a command that runs the shell
   * @throws Error with all of its output if the script fails
   */
  async run(cwd: string, script: string, input = "", via: string[] = []): Promise<string> {
    const [program = "", ...words] = [...this.enter, ...via];
    const shell = ["bash", "-eo", "pipefail", "-c", `cd "$0"; ${script}`, cwd];
    const child = spawn(program, [...words, ...shell], { env: this.env, timeout: COMMAND_MS_MAX });
    child.stdin.on("error", () => {}).end(input);
    let [out, all] = ["", ""];
    child.stdout.on("data", (chunk) => (out += chunk));
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (all += chunk));
    const [status] = await once(child, "close");
    if (status !== 0) throw new Error(`${script.trim()}\nhas ended with ${status}:\n${all}`);
    return out;
  }

  /** Writes a script that runs a shell command in the sandbox, and returns its path. */
  writeShell(path: string, cwd: string, via: readonly string[] = []): string {
    const variables = Object.entries(this.env).map(([key, value]) => `${key}=${value}`);
    const words = ["env", "-i", ...variables, ...this.enter, ...via].map(shellWord).join(" ");
    const script = `#!/bin/sh\nexec ${words} bash -c "cd ${cwd}; \${1:-exec bash}"\n`;
    writeFileSync(path, script, { mode: 0o755 });
    return path;
  }

  async stop(): Promise<void> {
    this.#child.stdin?.end();
    await this.#ended;
  }
}
