/**
 * A cluster of real processes for fault injection, with a proxy on every link and optional power
 * cuts.
 *
 * See nemesis.ts for the faults and load.ts for the clients.
 */

import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "vitest";
import { type ConnectOptions, connect, type Database } from "../../../src/client/index.ts";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { networkOf, TestCluster } from "../../../src/testing/cluster.ts";
import type { Network } from "../../../src/testing/network.ts";
import { FAULT_VARIABLE, type InjectedFault } from "../faults/injected-faults.ts";
import { PowerCut, type PowerCutOptions, type RewindOptions } from "../faults/power-cut.ts";
import { bundled } from "./bundle.ts";
import { ClientLinks } from "./client-links.ts";

export interface FaultClusterOptions {
  /** The default is 3. */
  readonly nodes?: number;
  /** Omits the proxies between the nodes, which only `network` needs. */
  readonly directConnections?: boolean;
  /** A fault built into every node. */
  readonly fault?: InjectedFault;
  /** Enables `freeze`. It cannot be combined with `fault`. */
  readonly freezesClocks?: boolean;
  /** Enables tracking of durable data, which `cutPower` needs. */
  readonly powerCut?: PowerCutOptions;
  /**
   * With the default, `operator`, the data directories exist and are durable before a node starts.
   */
  readonly directoriesMadeBy?: "operator" | "node";
  /** Additional flags for every `balsa serve`. */
  readonly args?: readonly string[];
  /** Called with each data directory before its node starts. */
  readonly onDirectory?: (id: number, dir: string) => void;
  /** Called after all processes have exited and before the files are removed. */
  readonly onStopped?: () => void;
}

const LOG_LINES_SHOWN = 60;

export class FaultCluster {
  readonly clients: ClientLinks;
  readonly power: PowerCut | null;
  readonly #cluster: TestCluster;
  readonly #home: string;
  readonly #databases: Database[] = [];
  #onStopped: () => void = () => {};

  private constructor(
    home: string,
    clients: ClientLinks,
    power: PowerCut | null,
    inner: TestCluster,
  ) {
    this.#home = home;
    this.clients = clients;
    this.power = power;
    this.#cluster = inner;
  }

  /** Starts the cluster and waits for a leader. */
  static async start(options: FaultClusterOptions = {}): Promise<FaultCluster> {
    const { nodes = 3, fault, powerCut, args = [], directConnections = false } = options;
    const home = mkdtempSync(join(tmpdir(), "balsa-fault-"));
    const dir = join(home, "data");
    mkdirSync(dir);
    if (options.directoriesMadeBy !== "node") {
      for (let id = 1; id <= nodes; id += 1) mkdirSync(join(dir, `node${id}`));
    }
    for (let id = 1; id <= nodes; id += 1) options.onDirectory?.(id, join(dir, `node${id}`));
    const power = powerCut === undefined ? null : new PowerCut(dir, powerCut);
    const inner = await TestCluster.start({
      nodes,
      dir,
      directConnections,
      args: ["--log-format", "json", ...args],
      env: {
        ...power?.environment(),
        ...(options.freezesClocks === true ? freezeEnvironment(home) : {}),
        ...(fault === undefined ? {} : faultEnvironment(fault)),
      },
    });
    const clients = await ClientLinks.open(inner.nodes);
    const cluster = new FaultCluster(home, clients, power, inner);
    cluster.#onStopped = options.onStopped ?? (() => {});
    try {
      await inner.ready();
    } catch (error) {
      await cluster.stop();
      throw error;
    }
    return cluster;
  }

  /** The links between the nodes. */
  get network(): Network {
    return networkOf(this.#cluster);
  }

  get ids(): number[] {
    return this.#cluster.nodes.map((node) => node.id);
  }

  logs(): string {
    return this.#cluster.nodes
      .map((node) => `--- node ${node.id}\n${node.logTail(LOG_LINES_SHOWN)}`)
      .join("\n");
  }

  // --- clients -----------------------------------------------------------------------------------

  /**
   * Connects through the proxies to all nodes, or only to node `only`. `stop` closes the client.
   */
  connect(options: Partial<ConnectOptions> & { readonly only?: number } = {}): Database {
    const { only, ...rest } = options;
    const endpoints = this.clients.endpoints(only === undefined ? this.ids : [only]);
    const db = connect({ endpoints, discover: false, ...rest });
    this.#databases.push(db);
    return db;
  }

  // --- processes ---------------------------------------------------------------------------------

  async leader(): Promise<number> {
    return (await this.#cluster.leader()).id;
  }

  async followers(): Promise<number[]> {
    const leader = await this.leader();
    return this.ids.filter((id) => id !== leader);
  }

  /** Sends SIGKILL to the nodes. Their connections break, and new ones are refused. */
  async kill(...ids: number[]): Promise<void> {
    for (const id of ids) this.clients.to(id).refuse();
    await Promise.all(ids.map((id) => this.#node(id).kill()));
  }

  async restart(...ids: number[]): Promise<void> {
    for (const id of ids) {
      await this.clients.to(id).accept();
      this.#node(id).start();
    }
  }

  pause(id: number): void {
    this.#node(id).signal("SIGSTOP");
  }

  /** Pauses a node. With `freezesClocks`, its monotonic clock stops too. */
  freeze(id: number): void {
    this.pause(id);
    writeFileSync(join(this.#home, `frozen-${this.pidOf(id)}`), "");
  }

  resume(id: number): void {
    this.#node(id).signal("SIGCONT");
  }

  isRunning(id: number): boolean {
    return this.#node(id).pid !== null;
  }

  /** Returns null if the node is not running. */
  pidOf(id: number): number | null {
    return this.#node(id).pid;
  }

  /**
   * Polls until `ask` returns a value. After `limitMs` it throws, with the nodes' last log lines.
   */
  until<T>(failure: string, limitMs: number, ask: () => Promise<T | null>): Promise<T> {
    return this.#cluster.until(failure, limitMs, ask);
  }

  /** Waits until every node is running and follows the same leader. */
  async recovered(limitMs = 60_000): Promise<void> {
    await this.#cluster.ready(limitMs);
    const dead = this.ids.filter((id) => !this.isRunning(id));
    if (dead.length > 0) throw new Error(`node ${dead.join(" and ")} ended by itself`);
  }

  /** Waits until every node has applied all committed entries. */
  async caughtUp(limitMs = 60_000): Promise<void> {
    await this.#cluster.caughtUp(limitMs);
  }

  /**
   * Cuts the power to all machines simultaneously, leaving only durable data on their disks.
   * `restart` starts them again.
   */
  async cutPower(options: RewindOptions = {}): Promise<void> {
    if (this.power === null) throw new Error("start the cluster with { powerCut }");
    for (const id of this.ids) this.clients.to(id).refuse();
    const pids = this.power.processes();
    for (const pid of pids) killIfAlive(pid);
    await Promise.all(this.ids.map((id) => this.#node(id).kill()));
    await this.#cluster.until("processes outlive the power cut", 10_000, async () => {
      const left = this.power?.processes() ?? [];
      for (const pid of left) killIfAlive(pid);
      return left.length === 0 ? true : null;
    });
    const logs = readdirSync(this.#cluster.dir).filter((name) => name.endsWith(".log"));
    for (const name of logs) renameSync(join(this.#cluster.dir, name), join(this.#home, name));
    this.power.rewind(options);
    for (const name of logs) renameSync(join(this.#home, name), join(this.#cluster.dir, name));
  }

  // --- shutdown ----------------------------------------------------------------------------------

  /** Stops all nodes gracefully and returns a digest of each node's content. */
  async contents(): Promise<string[]> {
    await this.#cluster.stopNodes();
    return this.#cluster.nodes.map((node) => readFileContent(join(node.dir, "main.db")).digest);
  }

  /** Returns the data directory of node `id`. */
  dirOf(id: number): string {
    return this.#node(id).dir;
  }

  /** Returns everything that node `id` has logged so far. */
  logOf(id: number): string {
    return readFileSync(join(this.#cluster.dir, `node${id}.log`), "utf8");
  }

  /** Throws if a node has lost a database, which a repair from another node would hide. */
  requireNoQuarantine(): void {
    for (const id of this.ids) {
      const line = /.*quarantined a database.*/.exec(this.logOf(id))?.[0];
      if (line !== undefined) throw new Error(line);
    }
  }

  /**
   * Prints the tail of each node's log if the test failed, and then stops everything. Call this in
   * `afterEach`.
   */
  async finish({ task }: TestContext): Promise<void> {
    if (task.result?.state === "fail") process.stderr.write(`${this.logs()}\n`);
    await this.stop();
  }

  async stop(): Promise<void> {
    await Promise.all(this.#databases.map((db) => db.close({ deadlineMs: 0 })));
    await this.#cluster.stop();
    await this.clients.close();
    this.#onStopped();
    this.power?.dispose();
    removeDirectory(this.#home);
  }

  #node(id: number): NodeProcess {
    return this.#cluster.node(id);
  }
}

function killIfAlive(pid: number): void {
  try {
    process.kill(pid, "SIGKILL");
  } catch {
    // The process has already exited.
  }
}

function freezeEnvironment(home: string): NodeJS.ProcessEnv {
  const preload = bundled("test/support/faults/frozen-clock.ts");
  return { NODE_OPTIONS: `--import=${preload}`, DEBUG_BALSA_FROZEN: home };
}

/** Returns the environment that injects the fault into `balsa serve`. */
function faultEnvironment(fault: InjectedFault): NodeJS.ProcessEnv {
  const preload = bundled("test/support/faults/faulty-node.ts");
  return { NODE_OPTIONS: `--import=${preload}`, [FAULT_VARIABLE]: fault };
}
