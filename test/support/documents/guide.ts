/**
 * Follows a guide from top to bottom in a new project that has the packed package installed. See
 * test/README.md for the rules.
 *
 * Ports 4001 to 4009 are replaced with other ports, both in the guide and in the package. This
 * keeps the CLI's defaults working, and ensures that no guide can reach a cluster that a developer
 * is running.
 */

import { execFileSync } from "node:child_process";
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import manifest from "../../../package.json" with { type: "json" };
import { messageOf } from "../../../src/std/error-message.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { type Command, Terminal } from "../clusters/terminal.ts";
import { type Block, commandsOf, isFollowed } from "./guide-blocks.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
/**
 * These dependencies are slow to install, so they are linked from the checkout into the projects'
 * parent directory.
 */
const SLOW = /sqlite3|aws-sdk|grpc|protobuf|x509|pino|prom-client/;
const LINKED = [
  ...Object.keys(manifest.dependencies).filter((name) => SLOW.test(name)),
  "@types/node",
];
const REPEAT_MS_MAX = 120_000;
const REPEAT_PAUSE_MS = 500;
const TSC = `"${ROOT}node_modules/.bin/tsc" --ignoreConfig --noEmit --strict --checkJs --skipLibCheck \
  --allowImportingTsExtensions --module nodenext --target esnext --types node`;
const TSX = `node --import "${ROOT}node_modules/tsx/dist/loader.mjs"`;
const CLUSTER_URL = "balsa://127.0.0.1:4001,127.0.0.1:4002,127.0.0.1:4003";
const STORE_JOB_AND_BLOB = `await jobs.add("kept", null); await db.blob.write("kept", Buffer.of(1))`;
const FIND_JOB_AND_BLOB = `if (!(await db.blob.read("kept"))) throw new Error("the blob was deleted");
  await db.sql\`SELECT 1 FROM db_blob_value\`;
  if ((await jobs.list({ name: "kept" })).length === 0) throw new Error("the job was deleted")`;

/** Follows guides one at a time in a temporary directory that holds the packed package. */
export class GuideRunner {
  readonly #dir = mkdtempSync(join(tmpdir(), "balsa-guides-"));
  /** A project that has just installed the package. Each guide starts with a copy. */
  readonly #template = join(this.#dir, "template");
  /**
   * The ports are unused between guides, so they lie above the range from which other test files
   * take theirs.
   */
  readonly #firstPort = 32_000 + 10 * (process.pid % 76);

  /** @param packed the tarball of `packBalsa` */
  constructor(packed: string) {
    execFileSync("tar", ["-xzf", packed], { cwd: this.#dir });
    const root = join(this.#dir, "package");
    for (const name of readdirSync(root, { recursive: true, encoding: "utf8" })) {
      if (!/\.[jt]s$/.test(name)) continue;
      const path = join(root, name);
      writeFileSync(path, this.#withPorts(readFileSync(path, "utf8")));
    }
    const installed = Object.entries(manifest.dependencies).filter(([name]) => !SLOW.test(name));
    const dependencies = Object.fromEntries(installed);
    writeFileSync(join(root, "package.json"), JSON.stringify({ ...manifest, dependencies }));
    for (const name of LINKED) {
      const link = join(this.#dir, "node_modules", name);
      mkdirSync(dirname(link), { recursive: true });
      symlinkSync(join(ROOT, "node_modules", name), link);
    }
    const archive = join(this.#dir, basename(packed));
    // npm also accepts a tarball that is not compressed.
    execFileSync("tar", ["-cf", archive, "package"], { cwd: this.#dir });
    mkdirSync(this.#template);
    writeFileSync(join(this.#template, "package.json"), '{ "private": true, "type": "module" }');
    const env = environmentOfUser(process.env);
    execFileSync("npm", ["install", archive], { cwd: this.#template, env, stdio: "pipe" });
  }

  /**
   * Throws with the location of the first block that does not work as written. `signal` kills the
   * running commands.
   */
  async follow(blocks: readonly Block[], signal: AbortSignal, env = process.env): Promise<void> {
    // All guides use the same path, so that they share Node's compile cache.
    const project = join(this.#dir, "project");
    execFileSync("cp", ["-Rp", this.#template, project]);
    const terminal = new Terminal(`${project}.sh`, environmentOfUser(env));
    signal.addEventListener("abort", () => void terminal.stop("SIGKILL"));
    const session = new Session(project, this.#withPorts(CLUSTER_URL), terminal, signal);
    const local = blocks.map((block) => {
      return { ...block, text: this.#withPorts(block.text).replaceAll("PATH/TO", this.#dir) };
    });
    try {
      await session.run(`cd "${project}"`);
      for (const [at, block] of local.entries()) await session.follow(block, local[at + 1]);
      await session.checkTypes();
    } finally {
      await terminal.stop("SIGINT");
      removeDirectory(project);
    }
  }

  remove(): void {
    removeDirectory(this.#dir);
  }

  #withPorts(text: string): string {
    return text.replaceAll(/\b400([1-9])\b/g, (_, at) => `${this.#firstPort + Number(at) - 1}`);
  }
}

/**
 * Removes this test run's settings and the addresses of any developer cluster from the environment.
 */
function environmentOfUser(env: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  const kept = Object.entries(env).filter(([name]) => {
    return !/^(BALSA_|VITEST|DATABASE_URL$|NODE_ENV$|npm_config_local_prefix$)/.test(name);
  });
  return {
    ...Object.fromEntries(kept),
    PATH: env["PATH"]?.replaceAll(/[^:]*node_modules\/\.bin:/g, ""),
    // Concurrent guides would compete for the console's default port.
    BALSA_CONSOLE_PORT: "0",
    NO_COLOR: "1",
    npm_config_audit: "false",
    npm_config_ignore_scripts: "true",
    npm_config_prefer_offline: "true",
    npm_config_update_notifier: "false",
    npm_config_yes: "false",
  };
}

class Session {
  readonly #project: string;
  readonly #url: string;
  readonly #terminal: Terminal;
  readonly #signal: AbortSignal;
  readonly #sources = new Set<string>();
  #cluster: Command | null = null;

  constructor(project: string, url: string, terminal: Terminal, signal: AbortSignal) {
    this.#url = url;
    this.#project = project;
    this.#terminal = terminal;
    this.#signal = signal;
  }

  /** @param next the following block, which may be the expected output */
  async follow(block: Block, next: Block | undefined): Promise<void> {
    const { kind, markers } = block;
    // Code for other machines is also saved, so that it can be type-checked.
    if ((kind === "file" || kind === "program") && markers.runBy === undefined) this.#save(block);
    if (!isFollowed(block) || (kind !== "commands" && kind !== "program")) return;
    if (markers.afterCtrlC !== undefined) await this.#terminal.stop("SIGINT");
    if (markers.keepsTables !== undefined) await this.#withClient(STORE_JOB_AND_BLOB);
    const deadline = markers.repeat === undefined ? 0 : Date.now() + REPEAT_MS_MAX;
    for (;;) {
      try {
        const last = await this.#execute(block);
        if (next?.kind === "output" && isFollowed(next)) checkOutput(last, next);
        if (markers.keepsTables !== undefined) await this.#withClient(FIND_JOB_AND_BLOB);
        return;
      } catch (error) {
        if (Date.now() >= deadline || this.#signal.aborted) {
          throw new Error(`${block.place}: ${messageOf(error)}`);
        }
        await sleep(REPEAT_PAUSE_MS);
      }
    }
  }

  async checkTypes(): Promise<void> {
    const files = [...this.#sources].join(" ");
    if (files !== "") await this.run(`cd "${this.#project}" && ${TSC} ${files}`);
  }

  async run(text: string, meanwhile?: (command: Command) => Promise<void>): Promise<Command> {
    this.#signal.throwIfAborted();
    const command = this.#terminal.start(text);
    await meanwhile?.(command);
    const status = await command.ended;
    if (status !== 0) throw command.error(`ended with status ${status}`);
    // Other tools legitimately report their progress on standard error.
    const isProgram = /^(node|npx tsx) /.test(text);
    if (isProgram && command.stderr !== "") throw command.error("wrote to standard error");
    return command;
  }

  /** Runs statements in the project, with `db` and `jobs` connected to the guide's cluster. */
  async #withClient(statements: string): Promise<void> {
    const program = `import { connect } from "balsa"; import { Jobs } from "balsa/jobs";
      const db = connect("${this.#url}"); const jobs = new Jobs(db); ${statements}; await db.close();`;
    await this.run(`node --input-type=module -e '${program}'`);
  }

  #save({ name, text }: Block): void {
    const path = join(this.#project, name);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text);
    if (/\.[cm]?[jt]s$/.test(name)) this.#sources.add(name);
  }

  /** @returns the last command */
  async #execute(block: Block): Promise<Command> {
    const { kind, name, markers } = block;
    const commands = kind === "program" ? [`${TSX} ${name}`] : commandsOf(block);
    const kill = (command: Command) => this.#killLeaderDuring(command);
    let last = await this.run(`cd "${this.#project}"`);
    for (const [at, text] of commands.entries()) {
      const ready = readyTextOf(text) ?? (at === commands.length - 1 ? markers.server : undefined);
      if (ready === undefined) {
        last = await this.run(text, markers.killLeader === undefined ? undefined : kill);
        continue;
      }
      last = this.#terminal.start(text, false);
      if (/\bbalsa cluster\b/.test(text)) this.#cluster = last;
      await last.prints(ready);
    }
    return last;
  }

  /**
   * Waits for the command's first line of output, and then kills the leader using the pid that
   * `balsa cluster` printed.
   */
  async #killLeaderDuring(command: Command): Promise<void> {
    await command.prints("\n");
    const printed = this.#cluster?.stdout ?? "";
    const leader = [...printed.matchAll(/^-- node (\d) is the leader/gm)].at(-1)?.[1];
    const pid = new RegExp(`^${leader} +\\S+ +(\\d+)`, "m").exec(printed)?.[1];
    if (pid === undefined) throw new Error(`balsa cluster has not printed a leader:\n${printed}`);
    if (!command.isRunning) throw command.error("ended before the leader was killed");
    process.kill(Number(pid), "SIGKILL");
  }
}

/**
 * Returns the text that a Balsa server prints when it is ready for the reader to continue in
 * another terminal.
 */
function readyTextOf(command: string): string | undefined {
  if (/\bbalsa cluster\b/.test(command)) return "the cluster is ready";
  return /\bbalsa serve\b/.test(command) ? "listening" : undefined;
}

function checkOutput(command: Command, { text, markers }: Block): void {
  const mask = (output: string) =>
    markers.numbersVary === undefined ? output : output.replaceAll(/[a-f]*\d[\da-f]*/g, "0");
  if (mask(command.stdout) !== mask(text)) throw command.error(`must print\n${text}`);
}
