/**
 * Follows a guide word for word in a new project outside the repository, with a cluster of three nodes.
 *
 * - A block whose first line is a comment with a file name, such as `// app.ts`, becomes that file.
 * - The commands of a `sh` block are executed. `npx balsa cluster` starts the test's cluster instead, with the same options.
 * - A block after "prints:" is what the command before it prints.
 *
 * In the end, all TypeScript and JavaScript files must pass the type checker with `strict`.
 */

import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { expect, test } from "vitest";
import { removeDirectory } from "../../src/std/files.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { type Block, blocksOf, fileNameOf, withEndpoints } from "./guide-blocks.ts";
import { packBalsa } from "./npm-packages.ts";

const ROOT = new URL("../..", import.meta.url).pathname;
const TIMEOUT_MS = 300_000;
const START = "npx balsa cluster";

interface GuideOptions {
  /** The leader is killed when this command has printed its first line. The command must print more after that. */
  readonly killDuring?: string;
}

/** Defines the test of one guide. */
export function testGuide(path: string, { killDuring }: GuideOptions = {}): void {
  const blocks = blocksOf(readFileSync(join(ROOT, path), "utf8"));
  const killed = killDuring === undefined ? "" : " while the leader is killed";
  const title = `a new project that follows ${path} prints what the guide says${killed}`;
  test(title, { timeout: TIMEOUT_MS }, async () => {
    const project = mkdtempSync(join(tmpdir(), "balsa-guide-"));
    const guide = new Guide(project, killDuring);
    try {
      for (const block of blocks) await guide.follow(block);
      guide.finish();
    } finally {
      await guide.stop();
      removeDirectory(project);
    }
  });
}

class Guide {
  readonly #project: string;
  #started: TestCluster | null = null;
  readonly #killDuring: string | undefined;
  readonly #sources: string[] = [];
  /** Of the last command. */
  #printed = "";
  #hasKilled = false;

  constructor(project: string, killDuring: string | undefined) {
    this.#project = project;
    this.#killDuring = killDuring;
    writeFileSync(join(project, "package.json"), '{ "private": true, "type": "module" }');
  }

  async follow({ kind, text }: Block): Promise<void> {
    if (kind === "file") this.#write(text);
    if (kind === "output") expect(this.#printed).toBe(text);
    if (kind !== "commands") return;
    for (const command of text.trim().split("\n")) {
      const [, packages] = /^npm install (.*)/.exec(command) ?? [];
      if (packages !== undefined) this.#npmInstall(packages.split(" "));
      else if (command.startsWith(START)) await this.#start(command.slice(START.length));
      else await this.#run(command);
    }
  }

  get #cluster(): TestCluster {
    if (this.#started === null) throw new Error(`the guide must first run ${START}`);
    return this.#started;
  }

  async #start(options: string): Promise<void> {
    const words = execFileSync("bash", ["-c", `printf '%s\\n' ${options}`], {
      cwd: this.#project,
      encoding: "utf8",
    });
    this.#started = await TestCluster.start({ args: words.split("\n").filter(Boolean) });
    await this.#started.ready();
  }

  async stop(): Promise<void> {
    await this.#started?.stop();
  }

  /** Compiles the files, and checks that the leader was killed if it should have been. */
  finish(): void {
    const options = `--noEmit --strict --checkJs --skipLibCheck --allowImportingTsExtensions
      --module nodenext --target es2022
      --types node --typeRoots ${ROOT}/node_modules/@types`.split(/\s+/);
    this.#execute(join(ROOT, "node_modules/.bin/tsc"), [...options, ...this.#sources]);
    expect(this.#hasKilled).toBe(this.#killDuring !== undefined);
  }

  #write(text: string): void {
    const name = fileNameOf(text);
    const path = join(this.#project, name);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, withEndpoints(text, this.#cluster));
    if (/\.m?[jt]s$/.test(name)) this.#sources.push(name);
  }

  /** With Balsa. Without install scripts: Node 20 would compile SQLite, which only nodes need. */
  #npmInstall(packages: readonly string[]): void {
    const options = ["--ignore-scripts", "--prefer-offline", "--no-audit"];
    this.#execute("npm", ["install", ...options, packBalsa(this.#project), ...packages]);
  }

  #execute(program: string, args: readonly string[]): void {
    try {
      execFileSync(program, args, { cwd: this.#project, stdio: "pipe" });
    } catch (error) {
      const { stdout, stderr } = error as { readonly stdout: Buffer; readonly stderr: Buffer };
      throw new Error(`${program} ${args.join(" ")}:\n${stdout}${stderr}`);
    }
  }

  async #run(command: string): Promise<void> {
    const leader = await this.#cluster.leader();
    const env = { ...process.env, BALSA_ENDPOINTS: this.#cluster.endpoints.join(",") };
    const options = { cwd: this.#project, env, timeout: TIMEOUT_MS / 2 };
    const child = spawn("bash", ["-c", withEndpoints(command, this.#cluster)], options);
    const ended = outputOf(child);
    if (command === this.#killDuring) {
      await Promise.race([new Promise((resolve) => child.stdout.once("data", resolve)), ended]);
      await leader.kill();
      expect(child.exitCode, `${command} ended before the leader was killed`).toBeNull();
      leader.start();
      this.#hasKilled = true;
    }
    const { status, stdout, stderr } = await ended;
    // Tools such as Prisma's report their progress there.
    const errors = status === 0 && !/^(?:node|npx tsx) /.test(command) ? "" : stderr;
    expect({ command, status, errors }).toEqual({ command, status: 0, errors: "" });
    this.#printed = stdout;
  }
}

function outputOf(child: ChildProcess) {
  let [stdout, stderr] = ["", ""];
  child.stdout?.on("data", (chunk) => {
    stdout += chunk;
  });
  child.stderr?.on("data", (chunk) => {
    stderr += chunk;
  });
  return new Promise<{ status: number | null; stdout: string; stderr: string }>((resolve) => {
    child.once("close", (status) => resolve({ status, stdout, stderr }));
  });
}
