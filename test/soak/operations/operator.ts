/** Runs the documents' commands on a cluster, and interrupts or repeats some of them. */

import { cpSync, existsSync, mkdirSync, readFileSync, watch } from "node:fs";
import { join } from "node:path";
import { expect } from "vitest";
import { ClusterAdmin, type ClusterStatus } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { certificateOf } from "../../../src/tls/certificate-files.ts";
import { balsa, RunningCommand } from "../../cli/command.ts";
import type { InstalledCluster } from "../../support/clusters/installed-cluster.ts";
import { randomOf } from "../../support/runner/random.ts";
import { App } from "./app.ts";

/** What the cluster should have. */
interface Model {
  /** The numbers of the member machines. */
  machines: number[];
  stopped: number | null;
  archive: string;
  readonly settings: Map<string, string>;
  /** What the procedure `version` returns. */
  procedures: number | null;
  /** The factor by which each extension's function multiplies. */
  readonly extensions: Map<string, number>;
  readonly usedIds: Set<number>;
}

export const SETTLE = { timeout: 90_000, interval: 500 };
const MACHINES = [1, 2, 3, 4, 5, 6];
const INTERRUPTED = 0.25;
const REPEATED = 0.1;
const FILE_EVENTS_MAX = 40;

export class Operator {
  readonly site: InstalledCluster;
  readonly model: Model;
  readonly app = new App();
  /** The steps and commands so far, for the report of a failure. */
  readonly diary: string[] = [];
  /** Copies of the folder that lack a change which has been installed since. */
  readonly oldCopies: string[] = [];
  readonly #random: () => number;
  #counter = 100;
  #lastCommandMs = 0;

  constructor(site: InstalledCluster, seed: number) {
    this.site = site;
    this.#random = randomOf(seed);
    this.model = {
      ...{ machines: [1, 2, 3], stopped: null, archive: site.archive, procedures: null },
      ...{ settings: new Map(), extensions: new Map(), usedIds: new Set([1, 2, 3]) },
    };
  }

  pick<T>(choices: readonly T[]): T {
    return choices[Math.floor(this.#random() * choices.length)] as T;
  }

  /** Returns a number that this sequence has not used yet. */
  unique(): number {
    this.#counter += 1;
    return this.#counter;
  }

  newDirectory(name: string): string {
    const path = join(this.site.home, `${name}-${this.unique()}`);
    mkdirSync(path, { mode: 0o700 });
    return path;
  }

  copyFolder(folder = this.site.folder): string {
    const copy = this.newDirectory("copy");
    cpSync(folder, copy, { recursive: true });
    return copy;
  }

  /** Picks a machine that is not a member. It is empty, or has only lost its data directory. */
  spareMachine(): number {
    const machine = this.pick(MACHINES.filter((one) => !this.model.machines.includes(one)));
    removeDirectory(join(this.site.dir(machine), this.pick([".", "data"])));
    return machine;
  }

  get running(): number[] {
    return this.model.machines.filter((machine) => machine !== this.model.stopped);
  }

  /** Runs a command once, whatever its result. */
  async attempt(...argv: string[]) {
    const startMs = performance.now();
    const result = await balsa(...argv);
    this.#lastCommandMs = performance.now() - startMs;
    this.diary.push(`  balsa ${argv.join(" ")}: exit status ${result.code}`);
    return result;
  }

  /** Runs a command with the folder once, requires success, and returns its output. */
  async run(...argv: string[]): Promise<string> {
    const { code, out, err } = await this.attempt(...argv, "--context", this.site.folder);
    expect(code, out + err).toBe(0);
    return out.trim();
  }

  /**
   * Runs a command that changes the folder, perhaps for the second time.
   *
   * @param done the error with which a second run may report that the first has made the change
   */
  async change(argv: string[], done?: RegExp): Promise<void> {
    const { folder } = this.site;
    const line = [...argv, "--context", folder];
    const isSecond = await this.#disturb(line, [folder, join(folder, "certs")]);
    const { code, out, err } = await this.attempt(...line);
    if (!(isSecond && done?.test(err))) expect(code, out + err).toBe(0);
  }

  /** Sometimes runs a command ahead of its real run. @returns whether it did */
  async #disturb(argv: string[], dirs: string[]): Promise<boolean> {
    const [choice, moment, isTimed] = [this.#random(), this.#random(), this.pick([true, false])];
    if (choice >= INTERRUPTED + REPEATED) return false;
    if (choice >= INTERRUPTED) {
      const { code, out, err } = await this.attempt(...argv);
      expect(code, out + err).toBe(0);
      return true;
    }
    // A command writes its files within milliseconds, which a timer alone would rarely hit.
    const command = new RunningCommand(argv);
    const kill = () => command.child.kill("SIGKILL");
    const timer = isTimed ? setTimeout(kill, moment * this.#lastCommandMs) : undefined;
    let events = Math.floor(moment ** 2 * FILE_EVENTS_MAX);
    const watchers = (isTimed ? [] : dirs.filter(existsSync)).map((dir) =>
      watch(dir, () => events-- === 0 && kill()),
    );
    const { code, signal } = await command.ended;
    clearTimeout(timer);
    for (const watcher of watchers) watcher.close();
    this.diary.push(`  balsa ${argv.join(" ")}: ${signal ?? `exit status ${code}`}`);
    if (signal === null) expect(code, command.out + command.err).toBe(0);
    return true;
  }

  #installLine(machine: number, flags: string[], folder = this.site.folder): string[] {
    const file = this.site.file(machine).replace(this.site.folder, folder);
    return ["install", file, "--dir", this.site.dir(machine), "--allow-root", ...flags];
  }

  /** Installs a machine's file, and starts or restarts its node where systemd would. */
  async install(machine: number, ...flags: string[]): Promise<void> {
    const line = this.#installLine(machine, flags);
    const dirs = ["config", "config/certs", "data"].map((one) => join(this.site.dir(machine), one));
    await this.#disturb(line, [...dirs, this.site.dir(machine)]);
    let { code, out, err } = await this.attempt(...line);
    if (code === 0 && /start the node with/.test(out)) {
      await this.site.stop(machine);
      await this.start(machine);
      ({ code, out, err } = await this.attempt(...line));
    }
    expect({ code, out }, out + err).toEqual({ code: 0, out: expect.stringMatching(/is running/) });
    if (machine === this.model.stopped) this.model.stopped = null;
  }

  /** Starts a node, and waits until it responds. */
  async start(machine: number): Promise<void> {
    const node = this.site.start(machine);
    const endpoint = async () => ({ ...(await this.status([machine])).nodes[0], log: node.err });
    await expect.poll(endpoint, SETTLE).toMatchObject({ status: { pid: node.pid } });
  }

  /** Asks these machines and their members, with the folder's certificate. */
  status(machines: readonly number[]): Promise<ClusterStatus> {
    const admin = new ClusterAdmin({
      endpoints: machines.map((machine) => this.site.address(machine)),
      tls: certificateOf(join(this.site.folder, "certs"), "client-admin"),
    });
    return admin.patientStatus().finally(() => admin.close());
  }

  /** Requires that `install` refuses a folder's file, and changes nothing. @returns its message */
  async refused(machine: number, why: RegExp, flags: string[] = [], folder?: string) {
    const config = () => this.site.run("find . -type f | sort | xargs cksum", dir);
    const dir = join(this.site.dir(machine), "config");
    const before = await config();
    const { code, out, err } = await this.attempt(...this.#installLine(machine, flags, folder));
    expect(code, `install must refuse: ${why}\n${out}`).not.toBe(0);
    expect(err).toMatch(why);
    expect(await config()).toBe(before);
    return err;
  }

  /** The guides' loop. A stopped machine comes first, as the refusal of a restart advises. */
  async rollOut(): Promise<void> {
    const { stopped } = this.model;
    for (const machine of [...(stopped === null ? [] : [stopped]), ...this.running])
      await this.install(machine);
  }

  /** Changes the configuration in the folder, and installs it with a restart of each node. */
  async renew(flags: string[], done?: RegExp): Promise<void> {
    const copy = this.copyFolder();
    await this.change(["renew", ...flags], done);
    if (this.model.stopped !== null) await this.refused(this.pick(this.running), /stop all writes/);
    await this.rollOut();
    this.oldCopies.push(copy);
  }

  /** Requires that a folder has given a machine an id that no machine has had. */
  requireNewId(machine: number, folder = this.site.folder): void {
    const { machines } = JSON.parse(readFileSync(join(folder, "balsa-cluster.json"), "utf8"));
    const isOwn = ({ address }: { address: string }) => address === this.site.address(machine);
    const { id } = machines.find(isOwn);
    expect([...this.model.usedIds], "the ids that have been used").not.toContain(id);
    this.model.usedIds.add(id);
  }

  /** Deploys the app with its token and CA, and the current hosts. */
  restartApp(kept?: number): Promise<void> {
    const hosts = this.model.machines.map((machine) => this.site.address(machine));
    return this.app.deploy(this.app.url.replace(/@.*\?/, `@${hosts.join(",")}?`), kept);
  }
}
