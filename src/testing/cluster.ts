/**
 * A cluster of real node processes for tests.
 *
 * The nodes use free loopback ports and a temporary directory. They do not keep the test's process alive, and stop when it ends.
 */

import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { inspect } from "node:util";
import { compareContents, differenceText, readContents } from "../client/admin/compare-nodes.ts";
import {
  ClusterAdmin,
  type ClusterStatus,
  type ConnectOptions,
  connect,
  type Database,
  type NodeStatus,
  type TlsOptions,
} from "../client/index.ts";
import { integerIn, invalid } from "../client/options.ts";
import { formatUrl } from "../client/url.ts";
import type { NodeProcess } from "../service/node-process.ts";
import { checkNames } from "../sql/option-names.ts";
import { FIRST_ADMIN } from "../sql/users.ts";
import { removeDirectory } from "../std/files.ts";
import { certificateOf } from "../tls/certificate-files.ts";
import { freePorts } from "./free-ports.ts";
import { Network } from "./network.ts";
import type { LinkState } from "./network-thread.ts";
import { connectRepeating } from "./repeating-database.ts";
import { type NodeSetup, TestNode } from "./test-node.ts";
import { TestProcess } from "./test-process.ts";

export interface TestClusterOptions {
  /** Default 3, range 1 to 30. */
  readonly nodes?: number;
  /** Further flags of `balsa serve`. */
  readonly args?: readonly string[];
  readonly env?: NodeJS.ProcessEnv;
  /** Encrypts all connections, with certificates in the subdirectory `certs`. Default false. */
  readonly tls?: boolean;
  /**
   * Connects the nodes without the proxies that `partition`, `cut` and `slow` need, for measurements of speed. Default false.
   */
  readonly directConnections?: boolean;
  /** Default: a new directory under the system's temporary one, removed by `stop()`. */
  readonly dir?: string;
}

export interface TestConnectOptions extends Partial<ConnectOptions> {
  /**
   * Runs the function of each transaction with `retries` twice: the first run is discarded, as after a conflict. Shows functions
   * that have side effects. Default false.
   */
  readonly repeatTransactions?: boolean;
}

const NODES_MAX = 30;
const START_NAMES = ["nodes", "args", "env", "tls", "directConnections", "dir"];

/** Connections that one node opens to another. */
export interface LinkOptions {
  /** Id of the node that opens them. Default: every node. */
  readonly from?: number;
  /** Id of the node that accepts them. Default: every node. */
  readonly to?: number;
}

const LINK_NAMES = ["from", "to"];

/** At least one of `delayMs` and `stallChance`. */
export interface SlowOptions extends LinkOptions {
  /** Time by which everything arrives later, in milliseconds, 0 to 60 000. Default 0. */
  readonly delayMs?: number;
  /**
   * Probability that a packet is lost, from 0 to 1. TCP sends it again, so a loss means that the connection stalls for 200 ms.
   * Default 0.
   */
  readonly stallChance?: number;
}

const SLOW_NAMES = ["delayMs", "stallChance", ...LINK_NAMES];

const READY_MS_MAX = 30_000;
const DELAY_MS_MAX = 60_000;
const POLL_MS = 50;

/** For Balsa's own tests: the proxies of a cluster. @throws Error with `directConnections` */
export let networkOf: (cluster: TestCluster) => Network;

export class TestCluster {
  static {
    networkOf = (cluster) => cluster.#links("networkOf");
  }

  /** Sorted by id, including removed nodes. */
  readonly nodes: NodeProcess[];
  readonly dir: string;
  readonly admin: ClusterAdmin;
  readonly #setup: NodeSetup;
  readonly #process: TestProcess;
  /** All its nodes have found each other once. */
  #isFormed = false;
  /** Whether the last partition separates two nodes. */
  #isApart: (from: number, to: number) => boolean = () => false;
  readonly #clients = new Set<Database>();
  #statusClient: Database;

  private constructor(setup: NodeSetup, nodes: NodeProcess[]) {
    this.dir = setup.dir;
    this.#setup = setup;
    this.nodes = nodes;
    this.admin = new ClusterAdmin({
      endpoints: this.endpoints,
      deadlineMs: READY_MS_MAX,
      ...this.#tls(),
    });
    this.#process = new TestProcess(
      () => this.endpoints,
      () => this.#cleanUp(),
    );
    this.#statusClient = this.#connectForStatus();
  }

  /**
   * Starts the processes; `ready()` waits for a leader.
   *
   * @throws BalsaError INVALID_ARGUMENT that names the option
   */
  static async start(options: TestClusterOptions = {}): Promise<TestCluster> {
    const count = checkStart(options);
    const { args = [], env = {}, tls = false, directConnections = false } = options;
    const dir = options.dir ?? mkdtempSync(join(tmpdir(), "balsa-test-"));
    const port = await freePorts(count);
    const ids = Array.from({ length: count }, (_, at) => at + 1);
    const peers = new Map(ids.map((id) => [id, `127.0.0.1:${port + id - 1}`]));
    const network = directConnections ? null : new Network();
    for (const id of ids) await network?.add(id, port + id - 1);
    const setup = { dir, isTemporary: options.dir === undefined, args, env, tls, network };
    const nodes = [...peers].map(([id, endpoint]) => new TestNode({ id, endpoint, peers }, setup));
    const cluster = new TestCluster(setup, nodes);
    for (const node of nodes) node.start();
    return cluster;
  }

  /** Adds a node with a new id; resolves when it is a voter. */
  async add(): Promise<NodeProcess> {
    const id = this.nodes.length + 1;
    const port = await freePorts(1);
    const endpoint = `127.0.0.1:${port}`;
    const { network } = this.#setup;
    if (network !== null) {
      await network.add(id, port);
      const isOwn = (from: number, to: number) => from === id || to === id;
      const cut = network.links((from, to) => isOwn(from, to) && this.#isApart(from, to));
      await network.change(cut, { isCut: true });
    }
    const node = new TestNode({ id, endpoint, peers: null }, this.#setup);
    this.nodes.push(node);
    this.#statusClient = this.#connectForStatus();
    node.start();
    await this.admin.changeMembers({ steps: [{ kind: "add", id, address: endpoint }] });
    await this.voter(id);
    return node;
  }

  /** Removes a node from the cluster and stops its process. */
  async remove(id: number): Promise<void> {
    await this.admin.changeMembers({ steps: [{ kind: "remove", id }] });
    await this.node(id).stop();
  }

  /** Waits until a node is a connected voter. */
  async voter(id: number, limitMs = READY_MS_MAX): Promise<void> {
    await this.until(`node ${id} did not become a voter`, limitMs, async () => {
      const { members } = await this.admin.leader();
      const member = members.find((one) => one.id === id);
      return (member?.role === "voter" && member.connected) || null;
    });
  }

  get endpoints(): string[] {
    return this.nodes.map((node) => node.endpoint);
  }

  /** The connection URL of all nodes, with the admin's certificate if the cluster has TLS. */
  get url(): string {
    return formatUrl(this.endpoints, this.#tls().tls);
  }

  /** @throws RangeError if there is no such node */
  node(id: number): NodeProcess {
    const node = this.nodes[id - 1];
    if (node === undefined) throw new RangeError(`no node ${id}`);
    return node;
  }

  /** Connects a client to all nodes by default; `stop()` closes it. */
  connect({ repeatTransactions = false, ...options }: TestConnectOptions = {}): Database {
    const all = { endpoints: this.endpoints, ...this.#tls(), ...options };
    const db = repeatTransactions ? connectRepeating(all) : connect(all);
    this.#clients.add(db);
    return db;
  }

  #tls(): { readonly tls?: TlsOptions } {
    return this.#setup.tls
      ? { tls: certificateOf(join(this.dir, "certs"), `client-${FIRST_ADMIN}`) }
      : {};
  }

  /** Connects a client to one node only. */
  connectTo(id: number): Database {
    return this.connect({ endpoints: [this.node(id).endpoint], discover: false });
  }

  status(): Promise<ClusterStatus> {
    return this.#statusClient.status();
  }

  #connectForStatus(): Database {
    return this.connect({ discover: false, deadlineMs: 2_000 });
  }

  /** Waits until all running nodes follow one leader, and returns it. Fails at once if a new cluster lacks a node. */
  ready(limitMs = READY_MS_MAX): Promise<NodeProcess> {
    return this.#untilFormed("no leader was elected", limitMs, async () => {
      const status = await this.status();
      const leader = leaderOf(status);
      const running = this.nodes.filter(({ pid }) => pid !== null).map(({ endpoint }) => endpoint);
      const all = status.nodes.every(({ endpoint, status: node }) => {
        return !running.includes(endpoint) || (node !== null && node.leader === leader?.id);
      });
      return all && leader !== null ? this.node(leader.id) : null;
    });
  }

  /** Waits for a node that reports itself as the leader. */
  leader(limitMs = READY_MS_MAX): Promise<NodeProcess> {
    return this.#untilFormed("no leader was found", limitMs, async () => {
      const leader = leaderOf(await this.status());
      return leader === null ? null : this.node(leader.id);
    });
  }

  /**
   * Cuts all connections between nodes of different groups: `[[1], [2, 3]]` isolates node 1. Nodes that no group names form
   * one more group. Replaces earlier cuts. Nothing arrives, and no connection fails, as when a cable is unplugged. Clients still
   * reach every node.
   *
   * @throws RangeError for an id that no node has, or that is in two groups
   * @throws TypeError for something other than a list of lists
   */
  async partition(groups: readonly (readonly number[])[]): Promise<void> {
    if (!Array.isArray(groups) || !groups.every(Array.isArray)) {
      const text = "partition() takes a list of groups of node ids, as in [[1], [2, 3]]";
      throw new TypeError(`${text}, and not ${inspect(groups)}`);
    }
    const groupOf = new Map<number, number>();
    for (const [at, group] of groups.entries()) {
      for (const id of group) {
        this.#check(id);
        if (groupOf.has(id))
          throw new RangeError(`node ${id} is in the groups of a partition twice`);
        groupOf.set(id, at);
      }
    }
    const network = await this.#formedNetwork("partition");
    const isApart = (from: number, to: number) => groupOf.get(from) !== groupOf.get(to);
    this.#isApart = isApart;
    await Promise.all([
      network.change(network.links(isApart), { isCut: true }),
      network.change(
        network.links((from, to) => !isApart(from, to)),
        { isCut: false },
      ),
    ]);
  }

  /**
   * Cuts the connections that one node opens to another: what `from` sends does not arrive, but `to` still reaches `from`.
   *
   * @throws RangeError for an id that no node has
   * @throws BalsaError INVALID_ARGUMENT for an unknown option
   */
  async cut(link: LinkOptions): Promise<void> {
    checkNames("cut", link, LINK_NAMES);
    await this.#change("cut", link, { isCut: true });
  }

  /**
   * Delays what one node sends to another.
   *
   * @throws RangeError for an id that no node has
   * @throws BalsaError INVALID_ARGUMENT that names the option
   */
  async slow(options: SlowOptions): Promise<void> {
    checkNames("slow", options, SLOW_NAMES);
    const { delayMs = 0, stallChance = 0, ...link } = options;
    if (options.delayMs === undefined && options.stallChance === undefined) {
      throw invalid("delayMs", "or stallChance is needed, as in slow({ delayMs: 50 })");
    }
    integerIn("delayMs", delayMs, 0, DELAY_MS_MAX);
    if (typeof stallChance !== "number" || !(stallChance >= 0 && stallChance <= 1)) {
      throw invalid("stallChance", `must be a number from 0 to 1, not ${inspect(stallChance)}`);
    }
    await this.#change("slow", link, { delayMs, stallChance });
  }

  /** Ends all that `partition`, `cut` and `slow` have done, and delivers what was held back. */
  async heal(): Promise<void> {
    this.#isApart = () => false;
    await this.#links("heal").heal();
  }

  async #change(method: string, { from, to }: LinkOptions, state: LinkState): Promise<void> {
    for (const id of [from, to]) if (id !== undefined) this.#check(id);
    const network = await this.#formedNetwork(method);
    const links = network.links((a, b) => (from ?? a) === a && (to ?? b) === b);
    if (links.length === 0)
      throw new RangeError(`there is no connection from node ${from} to itself`);
    await network.change(links, state);
  }

  /** Waits until the nodes of a new cluster have found each other, because they need all of them for that. */
  async #formedNetwork(method: string): Promise<Network> {
    const network = this.#links(method);
    if (this.#isFormed || network.isClosed) return network;
    await this.#untilFormed("the nodes did not form a cluster", READY_MS_MAX, async () => {
      const roles = (await this.status()).nodes.flatMap(({ status }) => status?.role ?? []);
      return (roles.length > 0 && !roles.some(isForming)) || null;
    });
    this.#isFormed = true;
    return network;
  }

  /** The same as `until`, but fails at once if the cluster cannot form. */
  async #untilFormed<T>(
    failure: string,
    limitMs: number,
    ask: () => Promise<T | null>,
  ): Promise<T> {
    const result = await this.until<T | Error>(failure, limitMs, async () => {
      return (await this.#whyNotFormed()) ?? ask();
    });
    if (result instanceof Error) throw result;
    return result;
  }

  /** The nodes of a new cluster wait for each other, so one that cannot start stops all. */
  async #whyNotFormed(): Promise<Error | null> {
    const failed = this.nodes.find((node) => node instanceof TestNode && node.hasFailed);
    if (failed === undefined) return null;
    const running = this.nodes.filter(({ pid }) => pid !== null).map(({ endpoint }) => endpoint);
    if (running.length > 0) {
      const { nodes } = await this.status();
      const roles = new Map(nodes.map(({ endpoint, status }) => [endpoint, status?.role]));
      if (!running.every((endpoint) => isForming(roles.get(endpoint)))) return null;
    }
    const how = await failed.exited;
    return new Error(`node ${failed.id} could not start: ${how}\n${this.lastWords()}`);
  }

  #links(method: string): Network {
    if (this.#setup.network !== null) return this.#setup.network;
    throw new Error(`${method}() needs a cluster that was started without directConnections`);
  }

  #check(id: number): void {
    if (this.nodes.some((node) => node.id === id)) return;
    const ids = this.nodes.map((node) => node.id).join(", ");
    throw new RangeError(`there is no node ${inspect(id)}: the nodes are ${ids}`);
  }

  /** Kills the leader's process, and returns it. */
  async killLeader(): Promise<NodeProcess> {
    const leader = await this.leader();
    await leader.kill();
    return leader;
  }

  /** Waits until all nodes have applied the whole log. */
  async caughtUp(limitMs = READY_MS_MAX): Promise<void> {
    await this.until("the nodes did not catch up", limitMs, async () => {
      const status = await this.status();
      const newest = Math.max(...status.nodes.map(({ status: node }) => node?.lastIndex ?? 0));
      const all = status.nodes.every(({ status: node }) => node?.appliedIndex === newest);
      return all && leaderOf(status) !== null ? true : null;
    });
  }

  /**
   * Compares the whole content of all nodes at one log index, also while clients write.
   *
   * @throws Error that names each table in which nodes differ, or the node that cannot be reached
   */
  async assertIdentical(): Promise<void> {
    if (this.#setup.network?.isCut === true) {
      throw new Error("a part of the network is cut, so the nodes may differ: call heal() first");
    }
    const { endpoints } = this;
    const contents = await readContents({ endpoints, silenceMs: READY_MS_MAX, ...this.#tls() });
    const differing = compareContents(contents).filter(({ same }) => !same);
    if (differing.length === 0) return;
    throw new Error(`the nodes differ\n${differing.map(differenceText).join("\n")}`);
  }

  /** Polls until `ask` returns a value. @throws Error with the end of the nodes' logs after `limitMs` */
  async until<T>(failure: string, limitMs: number, ask: () => Promise<T | null>): Promise<T> {
    const end = performance.now() + limitMs;
    let last: unknown;
    do {
      const answer = await ask().catch((error: unknown) => {
        last = error;
        return null;
      });
      if (answer !== null) return answer;
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    } while (performance.now() < end);
    throw new Error(`${failure} within ${limitMs / 1000} s\n${this.lastWords()}`, { cause: last });
  }

  /** Returns the last lines of each node's log. */
  lastWords(lines = 10): string {
    return this.nodes.map((node) => `--- node ${node.id}\n${node.lastWords(lines)}`).join("\n");
  }

  /** Stops the nodes cleanly, and keeps their files. */
  async stopNodes(): Promise<void> {
    for (const node of this.nodes) node.signal("SIGCONT");
    await Promise.all(this.nodes.map((node) => node.stop()));
  }

  /** Stops everything and removes the temporary directory. */
  async stop(): Promise<void> {
    this.admin.close();
    await Promise.all([...this.#clients].map((db) => db.close({ deadlineMs: 0 })));
    for (const node of this.nodes) node.signal("SIGKILL");
    await Promise.all(this.nodes.map((node) => node.kill()));
    await this.#setup.network?.close();
    this.#process.release();
    this.#cleanUp();
  }

  /** The same as `stop`, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop();
  }

  #cleanUp(): void {
    for (const node of this.nodes) node.signal("SIGKILL");
    this.#setup.network?.cleanUp();
    if (this.#setup.isTemporary) removeDirectory(this.dir);
  }
}

/** @returns the number of nodes */
function checkStart(options: TestClusterOptions): number {
  checkNames("TestCluster.start", options, START_NAMES);
  const { nodes = 3, args = [], tls = false, directConnections = false } = options;
  if (!Array.isArray(args) || !args.every((arg) => typeof arg === "string")) {
    throw invalid("args", 'must be a list of strings, as in ["--log-format", "json"]');
  }
  if (typeof tls !== "boolean") throw invalid("tls", "must be true or false");
  if (typeof directConnections !== "boolean") {
    throw invalid("directConnections", "must be true or false");
  }
  return integerIn("nodes", nodes, 1, NODES_MAX);
}

/** Whether a node does not belong to a cluster yet. */
function isForming(role: string | undefined): boolean {
  return role === "forming" || role === "blank";
}

/** Returns the node that reports itself as the leader, with the highest term. */
export function leaderOf(status: ClusterStatus): NodeStatus | null {
  let leader: NodeStatus | null = null;
  for (const { status: node } of status.nodes) {
    if (node?.role === "leader" && node.term > (leader?.term ?? 0)) leader = node;
  }
  return leader;
}
