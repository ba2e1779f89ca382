/** A cluster from `balsa init` and `balsa install --dir`, on loopback and without systemd. */

import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, realpathSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseEnv } from "node:util";
import { expect } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { MAIN, RunningCommand } from "../../cli/command.ts";

const MACHINES_MAX = 6;
const START_MS = 90_000;

/** Matches the result of a command that has failed with such a message. */
export function refused(pattern: RegExp) {
  return { code: expect.toSatisfy((code) => code !== 0), err: expect.stringMatching(pattern) };
}

export class InstalledCluster {
  /** The laptop's project. Each machine is a numbered folder in it. */
  readonly home = realpathSync(mkdtempSync(join(tmpdir(), "balsa-installed-")));
  readonly folder = join(this.home, "production");
  readonly archive = join(this.home, "backup");
  /** The standard error of the commands so far, which must not contain a secret. */
  messages = "";
  readonly #port: number;
  readonly #nodes = new Map<number, RunningCommand>();

  private constructor(port: number) {
    this.#port = port;
    mkdirSync(this.archive);
  }

  static async prepare(): Promise<InstalledCluster> {
    return new InstalledCluster(await freePorts(MACHINES_MAX));
  }

  /** @param machine a number from 1 */
  address(machine: number): string {
    return `127.0.0.1:${this.#port + machine - 1}`;
  }

  file(machine: number): string {
    return join(this.folder, `${this.address(machine).replace(":", "-")}.balsa`);
  }

  dir(machine: number): string {
    return join(this.home, `${machine}`);
  }

  /** Runs a shell command in which `balsa` is the built command, by default in the folder. */
  shell(line: string, cwd = this.folder) {
    const script = `balsa() { "${process.execPath}" "${MAIN}" "$@"; }; set -o pipefail; ${line}`;
    return new Promise<{ code: number; out: string; err: string }>((resolve) => {
      execFile("bash", ["-c", script], { cwd }, (error, out, err) => {
        this.messages += err;
        resolve({ code: Number(error?.code ?? 0), out, err });
      }).stdin?.end();
    });
  }

  /** Like `shell`, but requires success, and returns the standard output. */
  async run(line: string, cwd?: string): Promise<string> {
    const { code, out, err } = await this.shell(line, cwd);
    expect(code, `${line}\n${out}${err}`).toBe(0);
    return out;
  }

  init(machines: readonly number[], flags = ""): Promise<string> {
    const names = machines.map((machine) => this.address(machine)).join(" ");
    return this.run(`balsa init ${names} --archive file://${this.archive} ${flags}`, this.home);
  }

  install(machine: number, file = this.file(machine), flags = "") {
    const place = `--dir ${this.dir(machine)} --allow-root`;
    return this.shell(`balsa install - ${place} ${flags} < ${file}`, this.home);
  }

  /** Installs on one machine after the other, and restarts a node where systemd would. */
  async rollOut(...machines: number[]): Promise<void> {
    for (const machine of machines) {
      let result = await this.install(machine);
      if (/start the node with/.test(result.out)) {
        await this.stop(machine);
        await this.start(machine).prints(/listening/);
        // This run waits for the node, and checks the cluster.
        result = await this.install(machine);
      }
      expect(result, result.err).toMatchObject({
        code: 0,
        out: expect.stringContaining("is running"),
      });
    }
  }

  /** Starts a node with the environment that `install` wrote, but only on loopback. */
  start(machine: number): RunningCommand {
    const path = join(this.dir(machine), "config/node.env");
    const written = readFileSync(path, "utf8");
    const text = written.replace(/^BALSA_LISTEN=.*/m, `BALSA_LISTEN=${this.address(machine)}`);
    if (text !== written) writeFileSync(path, text);
    const env = { ...parseEnv(text), BALSA_LISTEN: this.address(machine) };
    const node = new RunningCommand(["serve"], "ignore", undefined, env);
    this.#nodes.set(machine, node);
    return node;
  }

  /** Installs and starts machines, and waits until the cluster is healthy. */
  async bringUp(...machines: number[]): Promise<void> {
    for (const machine of machines) {
      const { code, out, err } = await this.install(machine);
      expect(code, out + err).toBe(0);
      this.start(machine);
    }
    await this.healthy();
  }

  async healthy(): Promise<void> {
    const status = () => this.shell("balsa status");
    await expect.poll(status, { timeout: START_MS, interval: 500 }).toMatchObject({ code: 0 });
  }

  kill(...machines: number[]): Promise<void> {
    return this.#end(machines, "SIGKILL");
  }

  stop(...machines: number[]): Promise<void> {
    return this.#end(machines, "SIGTERM");
  }

  async #end(machines: readonly number[], signal: NodeJS.Signals): Promise<void> {
    for (const machine of machines) {
      const node = this.#nodes.get(machine);
      node?.child.kill(signal);
      await node?.ended;
      this.messages += node?.err ?? "";
      this.#nodes.delete(machine);
    }
  }

  async remove(): Promise<void> {
    await this.kill(...this.#nodes.keys());
    removeDirectory(this.home);
  }
}
