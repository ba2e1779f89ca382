/**
 * Runs the built CLI as a child process and captures its output. `killAll` kills every process
 * started here.
 */

import { type ChildProcess, spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { fileURLToPath } from "node:url";

export const MAIN = fileURLToPath(new URL("../../dist/cli/main.js", import.meta.url));
const WAIT_MS_MAX = 30_000;
const POLL_MS = 20;

const started = new Set<RunningCommand>();

/** The arguments of every command started by this test file. */
export const commandLines: (readonly string[])[] = [];

export interface Ended {
  readonly code: number | null;
  readonly signal: NodeJS.Signals | null;
}

export class RunningCommand {
  readonly child: ChildProcess;
  readonly ended: Promise<Ended>;
  out = "";
  err = "";

  /** @param node the executable that runs `main` */
  constructor(
    argv: readonly string[],
    input: "pipe" | "ignore" = "ignore",
    { node, main } = { node: process.execPath, main: MAIN },
    variables: NodeJS.ProcessEnv = {},
  ) {
    if (!existsSync(main)) throw new Error("dist/ is not built: npm run build");
    const env = { ...process.env, ...variables };
    this.child = spawn(node, [main, ...argv], { stdio: [input, "pipe", "pipe"], env });
    this.child.stdout?.on("data", (chunk) => {
      this.out += chunk;
    });
    this.child.stderr?.on("data", (chunk) => {
      this.err += chunk;
    });
    this.ended = new Promise((resolve) => {
      this.child.once("close", (code, signal) => {
        started.delete(this);
        resolve({ code, signal });
      });
    });
    started.add(this);
    commandLines.push(argv);
  }

  get pid(): number {
    const { pid } = this.child;
    if (pid === undefined) throw new Error("not started");
    return pid;
  }

  /** Waits until the combined stdout and stderr match the pattern. */
  async prints(pattern: RegExp): Promise<RegExpMatchArray> {
    let found: RegExpMatchArray | null = null;
    await until(
      () => {
        found = `${this.out}\n${this.err}`.match(pattern);
        return found !== null;
      },
      () => `${pattern} was not printed:\n${this.out}\n${this.err}`,
    );
    return found as unknown as RegExpMatchArray;
  }
}

/** Runs a command to completion. */
export async function balsa(...argv: readonly string[]) {
  const command = new RunningCommand(argv);
  const { code } = await command.ended;
  return { code, out: command.out, err: command.err };
}

export function killAll(): void {
  for (const command of started) command.child.kill("SIGKILL");
}

export async function until(
  condition: () => boolean | Promise<boolean>,
  failure: () => string,
  limitMs = WAIT_MS_MAX,
): Promise<void> {
  const end = performance.now() + limitMs;
  while (!(await condition())) {
    if (performance.now() > end) throw new Error(failure());
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

export function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0);
    return true;
  } catch {
    return false;
  }
}
