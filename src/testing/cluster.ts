/**
 * A cluster of real node processes for tests.
 *
 * The nodes use free loopback ports and a temporary directory. They do not keep the test process
 * alive, and they stop when it exits.
 */

import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { inspect } from "node:util";
import { compareContents, differenceText, readContents } from "../client/admin/compare-nodes.ts";
import {
  ClusterAdmin,
  type ClusterStatus,
  connect,
  type Database,
  type MemberChange,
  type NodeStatus,
  type TlsOptions,
} from "../client/index.ts";
import { formatUrl } from "../client/options/url.ts";
import { checkNames, definedOf } from "../model/option-names.ts";
import { FIRST_ADMIN } from "../model/users.ts";
import { foundOnce } from "../server/founding.ts";
import type { NodeProcess } from "../server/node-process.ts";
import { backoffMs } from "../std/backoff.ts";
import { removeDirectory } from "../std/files.ts";
import { performance, sleep } from "../std/timers.ts";
import { certificateOf } from "../tls/certificate-files.ts";
import {
  checkSlow,
  checkStart,
  LINK_NAMES,
  type LinkOptions,
  type SlowOptions,
  type TestClusterOptions,
  type TestConnectOptions,
} from "./cluster-options.ts";
import { ClusterView } from "./cluster-view.ts";
import { freePorts } from "./free-ports.ts";
import { Network } from "./network.ts";
import type { LinkState } from "./network-thread.ts";
import { connectRepeating } from "./repeating-database.ts";
import { dropEverything, Requests, resetSettings } from "./reset.ts";
import {
  dataDirOf,
  hasFailed,
  issueCertificates,
  isUp,
  type NodeSetup,
  TestNode,
} from "./test-node.ts";
import { TestProcess } from "./test-process.ts";

const STOPPED = "the test cluster is stopped";

const READY_MS_MAX = 30_000;
/** Long enough for all processes to start on a busy machine. */
const START_MS_MAX = 60_000;
/** How long `reset` waits for running calls before it cancels them. */
const GRACE_MS = 1_000;
/** The polling interval doubles from the minimum up to the maximum. */
const POLL_MS_MIN = 5;
const POLL_MS_MAX = 100;

/**
 * Returns a cluster's proxies, for fault injection in Balsa's own tests.
 * @internal
 * @throws Error if the cluster was started with `directConnections`
 */
export let networkOf: (cluster: TestCluster) => Network;

/** A cluster of real node processes for tests. Use `TestCluster.start` to create one. */
export class TestCluster {
  static {
    networkOf = (cluster) => cluster.#links("networkOf");
  }

  /** All nodes, including removed ones, sorted by ID. */
  readonly nodes: NodeProcess[];
  readonly dir: string;
  readonly admin: ClusterAdmin;
  readonly #setup: NodeSetup;
  readonly #process: TestProcess;
  readonly #requests: Requests;
  /** Number of nodes that the cluster started with. */
  readonly #founders: number;
  readonly #removed = new Set<number>();
  /** The most recent membership change. Changes run one at a time. */
  #changing: Promise<unknown> = Promise.resolve();
  #isStopped = false;
  /** Whether the most recent partition separates the two nodes. */
  #isApart: (from: number, to: number) => boolean = () => false;
  readonly #clients = new Set<Database>();
  /** Clients used by the cluster's own methods, keyed by their endpoints. */
  readonly #ownClients = new Map<string, Database>();

  private constructor(setup: NodeSetup, nodes: NodeProcess[]) {
    this.dir = setup.dir;
    this.#setup = setup;
    this.nodes = nodes;
    this.#founders = nodes.length;
    this.admin = new ClusterAdmin({
      endpoints: this.endpoints,
      deadlineMs: READY_MS_MAX,
      ...this.#tls(),
    });
    this.#process = new TestProcess(
      () => this.nodes.map((node) => node.endpoint),
      () => this.#cleanUp(),
    );
    this.#requests = new Requests(this.admin, () => this.nodes.map((node) => node.endpoint));
  }

  /**
   * Starts the nodes, and resolves when all of them are following a leader.
   *
   * @example
   * await using cluster = await TestCluster.start({ nodes: 3 });
   * await cluster.connect().exec("CREATE TABLE city (name TEXT)");
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid; REFUSED if `dir` has had a
   *   cluster, and all its nodes have lost their data
   * @throws Error with the nodes' logs if a node cannot start or startup takes over 60 s. The
   *   cluster is then stopped.
   */
  static async start(options: TestClusterOptions = {}): Promise<TestCluster> {
    const count = checkStart(options);
    const { procedures, env = {}, tls = false, directConnections = false } = options;
    const args = [...(options.args ?? [])];
    if (procedures !== undefined) args.push("--procedures", resolve(procedures));
    const dir = options.dir ?? mkdtempSync(join(tmpdir(), "balsa-test-"));
    const port = await freePorts(count);
    const ids = Array.from({ length: count }, (_, at) => at + 1);
    const peers = new Map(ids.map((id) => [id, `127.0.0.1:${port + id - 1}`]));
    const dirs = ids.map((id) => dataDirOf(dir, id));
    // Tests may share an archive, or start without one that works.
    const recordFounding = foundOnce(dirs, join(dir, "founded"), { ignoreArchive: true });
    const network = directConnections ? null : new Network();
    for (const id of ids) await network?.add(id, port + id - 1);
    const setup = { dir, isTemporary: options.dir === undefined, args, env, tls, network };
    await issueCertificates(setup, ids);
    const nodes = [...peers].map(([id, endpoint]) => new TestNode({ id, endpoint, peers }, setup));
    const cluster = new TestCluster(setup, nodes);
    for (const node of nodes) node.start();
    try {
      await cluster.#formed();
      recordFounding();
    } catch (error) {
      await cluster.stop();
      throw error;
    }
    return cluster;
  }

  /**
   * Waits for the cluster to form. All nodes are required, so this fails immediately if a node
   * exits or rejects its peers.
   */
  async #formed(): Promise<void> {
    const failure = await this.until("no leader was elected", START_MS_MAX, async () => {
      const ended = this.nodes.find(({ pid }) => pid === null);
      if (ended !== undefined) return `node ${ended.id} could not start: ${await ended.exited}`;
      const view = await this.#view();
      const broken = view.status.problems.find(({ code }) => code === "PROCEDURES_NOT_LOADED");
      if (broken !== undefined) return broken.message;
      const reasons = view.status.nodes.map(({ status: node }) => {
        return node?.clusterId === undefined ? (node?.unavailableReason ?? null) : null;
      });
      if (!reasons.includes(null)) return `the nodes cannot form a cluster: ${reasons[0]}`;
      return view.followedLeader === null ? null : true;
    });
    if (failure !== true) throw new Error(`${failure}\n${this.logTail()}`);
  }

  /**
   * Gives the next test an empty database on a healthy cluster, much faster than starting a new
   * one. Clients remain usable.
   *
   * - Heals the network, resumes and restarts nodes, and restores the original membership.
   * - Cancels open transactions. Other calls in progress get one second to finish, and then fail
   *   with CANCELLED.
   * - Drops all tables and views, including blobs and the migration history. Removes users, tokens
   *   and settings.
   * - Drops all named databases, and removes all limits.
   *
   * @example
   * beforeEach(async () => {
   *   await cluster.reset();
   *   await migrate(db, "migrations");
   * });
   * @throws Error after 30 s if the nodes cannot recover, for example because a majority has lost
   *   its files
   */
  reset(): Promise<void> {
    return this.#inTurn(async () => {
      await this.heal();
      let leader = await this.#restoreNodes();
      const overdueAt = performance.now() + GRACE_MS;
      const busy =
        "clients keep sending requests (stop your service's background work): the requests did not finish";
      await this.until(busy, READY_MS_MAX, async () => {
        return (await this.#requests.end(performance.now() >= overdueAt)) || null;
      });
      if (await this.#restoreMembers(leader)) leader = await this.#restoreNodes();
      await resetSettings(this.admin, leader.settings, this.#setup.tls);
      await dropEverything(this.#ownClient(this.endpoints));
      await this.#served(this.nodes);
    });
  }

  /** @returns the status of the leader */
  #restoreNodes(): Promise<NodeStatus> {
    return this.until("the nodes did not recover", READY_MS_MAX, async () => {
      for (const node of this.#present) if (node instanceof TestNode) await node.restore();
      const view = await this.#view();
      for (const { status: node } of view.status.nodes) {
        if (node?.role === "halted") await this.node(node.id).kill();
      }
      return this.#present.every(isUp) ? view.connectedLeader : null;
    });
  }

  /** @returns whether the membership differed from the original one */
  async #restoreMembers({ members }: NodeStatus): Promise<boolean> {
    const founders = this.nodes.slice(0, this.#founders);
    const others = members.filter(({ id }) => id > this.#founders);
    const memberOf = (id: number) => members.find((member) => member.id === id);
    const missing = founders.filter(({ id }) => memberOf(id)?.role !== "voter");
    for (const node of missing) {
      const { id, endpoint: address } = node;
      this.#removed.delete(id);
      node.start();
      const member = memberOf(id);
      if (member === undefined) {
        await this.admin.changeMembers({ steps: [{ kind: "add", id, address }] });
      } else if (member.role === "learner" && !member.awaitsVote) {
        await this.#served([node]);
        await this.admin.changeMembers({ steps: [{ kind: "promote", id }] });
      }
      await this.voter(id);
    }
    if (others.length > 0) {
      await this.admin.changeMembers({ steps: others.map(({ id }) => ({ kind: "remove", id })) });
    }
    const added = this.nodes.splice(this.#founders);
    for (const node of added) {
      await node.kill();
      removeDirectory(node.dir);
      this.#setup.network?.remove(node.id);
    }
    this.#removed.clear();
    return missing.length + others.length + added.length > 0;
  }

  /**
   * Adds a node with a new ID, and resolves when it has become a voter.
   *
   * @throws Error if there is no leader, or the node does not become a voter, within 30 s
   * @throws BalsaError as for `ClusterAdmin.changeMembers`
   * @example
   * const { id, endpoint } = await cluster.add();
   */
  add(): Promise<NodeProcess> {
    return this.#inTurn(async () => {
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
      await issueCertificates(this.#setup, [id]);
      // With TLS, a node that loses its disk is readmitted only by nodes that it knows.
      const all = [...this.nodes, { id, endpoint }].map((one) => [one.id, one.endpoint] as const);
      const peers = this.#setup.tls ? new Map(all) : null;
      const node = new TestNode({ id, endpoint, peers }, this.#setup);
      this.nodes.push(node);
      node.start();
      await this.#changeMembers({ kind: "add", id, address: endpoint });
      await this.voter(id);
      return node;
    });
  }

  /**
   * Removes a node from the cluster and stops its process.
   *
   * @throws RangeError if there is no such node
   * @throws Error if there is no leader within 30 s
   * @throws BalsaError as for `ClusterAdmin.changeMembers`
   * @example
   * await cluster.remove(3);
   */
  remove(id: number): Promise<void> {
    return this.#inTurn(async () => {
      this.#check(id);
      await this.#changeMembers({ kind: "remove", id });
      this.#removed.add(id);
      await this.node(id).stop();
    });
  }

  /**
   * Changes the membership once the leader is connected to a majority, which may depend on a node
   * that is still starting.
   */
  async #changeMembers(step: MemberChange["steps"][number]): Promise<void> {
    await this.until("no leader was elected", READY_MS_MAX, async () => {
      return (await this.#view()).connectedLeader;
    });
    await this.admin.changeMembers({ steps: [step] });
  }

  #inTurn<T>(change: () => Promise<T>): Promise<T> {
    const result = this.#changing.then(() => {
      if (this.#isStopped) throw new Error(STOPPED);
      return change();
    });
    this.#changing = result.catch(() => {});
    return result;
  }

  /**
   * Waits until a node is a connected voter.
   *
   * @throws Error with the nodes' logs after `limitMs` (default 30,000)
   * @example
   * cluster.node(2).start();
   * await cluster.voter(2);
   */
  async voter(id: number, limitMs = READY_MS_MAX): Promise<void> {
    await this.until(`node ${id} did not become a voter`, limitMs, async () => {
      const { members } = await this.admin.leader();
      const member = members.find((one) => one.id === id);
      return (member?.role === "voter" && member.connected) || null;
    });
  }

  /** The nodes that have not been removed. */
  get #present(): NodeProcess[] {
    return this.nodes.filter(({ id }) => !this.#removed.has(id));
  }

  /** The HOST:PORT of every node that has not been removed. */
  get endpoints(): string[] {
    return this.#present.map((node) => node.endpoint);
  }

  /** The cluster's connection URL, including the admin certificate if the cluster uses TLS. */
  get url(): string {
    return formatUrl(this.endpoints, this.#tls().tls);
  }

  /**
   * Returns the process of the node with the given ID. IDs start at 1.
   *
   * @throws RangeError if there is no such node
   * @example
   * await cluster.node(2).kill();
   */
  node(id: number): NodeProcess {
    const node = this.nodes[id - 1];
    if (node === undefined) throw new RangeError(`no node ${id}`);
    return node;
  }

  /**
   * Creates a client, which connects to all nodes by default. `stop()` closes it.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid or unknown
   * @example
   * const db = cluster.connect({ consistency: "session" });
   */
  connect({ repeatTransactions = false, ...options }: TestConnectOptions = {}): Database {
    const all = { endpoints: this.endpoints, ...this.#tls(), ...definedOf(options) };
    const db = repeatTransactions ? connectRepeating(all) : connect(all);
    this.#clients.add(db);
    return db;
  }

  #tls(): { readonly tls?: TlsOptions } {
    return this.#setup.tls
      ? { tls: certificateOf(join(this.dir, "certs"), `client-${FIRST_ADMIN}`) }
      : {};
  }

  /**
   * Connects a client to one node only.
   *
   * @throws RangeError if there is no such node
   * @example
   * const cities = await cluster.connectTo(2).with({ consistency: "stale" })
   *   .sql`SELECT * FROM city`.all();
   */
  connectTo(id: number): Database {
    return this.connect({ endpoints: [this.node(id).endpoint], discover: false });
  }

  /**
   * Returns the status of every node, like `db.status`. Nodes that do not respond within 2 s are
   * listed with their error.
   *
   * @throws Error if the cluster is stopped
   * @example
   * const { nodes, problems } = await cluster.status();
   */
  async status(): Promise<ClusterStatus> {
    return this.#ownClient(this.endpoints).status({ deadlineMs: 2_000 });
  }

  #ownClient(endpoints: readonly string[]): Database {
    if (this.#isStopped) throw new Error(STOPPED);
    const key = endpoints.join();
    const options = { endpoints, discover: false, deadlineMs: READY_MS_MAX };
    const db = this.#ownClients.get(key) ?? this.connect(options);
    this.#ownClients.set(key, db);
    return db;
  }

  /**
   * Waits until all running members that can reach the leader are following it, and returns the
   * leader.
   *
   * @throws Error with the nodes' logs after `limitMs` (default 30,000), or immediately if no node
   *   could start
   * @example
   * await cluster.killLeader();
   * const leader = await cluster.ready();
   */
  async ready(limitMs = READY_MS_MAX): Promise<NodeProcess> {
    const { id } = await this.#untilLeader("no leader was elected", limitMs, "followedLeader");
    return this.node(id);
  }

  /**
   * Waits for a leader that can reach a majority.
   *
   * @throws Error as for `ready`
   * @example
   * const { id } = await cluster.leader();
   * await cluster.partition([[id]]);
   */
  async leader(limitMs = READY_MS_MAX): Promise<NodeProcess> {
    const { id } = await this.#untilLeader("no leader was found", limitMs, "leader");
    return this.node(id);
  }

  /**
   * Waits for a leader. Fails immediately if all nodes are down and one of them failed to start.
   */
  async #untilLeader(
    failure: string,
    limitMs: number,
    kind: "leader" | "followedLeader",
  ): Promise<NodeStatus> {
    const found = await this.until<NodeStatus | NodeProcess>(failure, limitMs, async () => {
      const isDown = this.nodes.every(({ pid }) => pid === null);
      return (isDown ? this.nodes.find(hasFailed) : undefined) ?? (await this.#view())[kind];
    });
    if ("role" in found) return found;
    throw new Error(`node ${found.id} could not start: ${await found.exited}\n${this.logTail()}`);
  }

  async #view(): Promise<ClusterView> {
    return new ClusterView(await this.status(), this.#present, this.#setup.network);
  }

  /**
   * Waits until each of the given nodes is serving reads and has applied all previously
   * acknowledged writes.
   */
  async #served(nodes: readonly NodeProcess[]): Promise<void> {
    const serves = async ({ id, endpoint }: NodeProcess) => {
      const probe = this.#ownClient([endpoint]).prepare("SELECT 1");
      await this.until(`node ${id} did not serve`, READY_MS_MAX, async () => {
        // A node that is applying a long write forwards the read.
        return (await probe.query()).node === id || null;
      });
    };
    await Promise.all(nodes.map(serves));
  }

  /**
   * Cuts all connections between nodes in different groups. For example, `[[1], [2, 3]]` isolates
   * node 1. Unlisted nodes form an additional group, and the partition replaces any earlier cuts.
   * As with an unplugged cable, traffic stops but connections do not fail. Clients can still reach
   * every node.
   *
   * @throws RangeError if an ID is unknown or appears twice
   * @throws TypeError if `groups` is not an array of arrays
   * @example
   * await cluster.partition([[1], [2, 3]]);
   * const leader = await cluster.ready(); // node 2 or 3
   */
  async partition(groups: readonly (readonly number[])[]): Promise<void> {
    if (!Array.isArray(groups) || !groups.every(Array.isArray)) {
      const text = "partition() expects a list of groups of node ids, as in [[1], [2, 3]]";
      throw new TypeError(`${text}, not ${inspect(groups)}`);
    }
    const groupOf = new Map<number, number>();
    for (const [at, group] of groups.entries()) {
      for (const id of group) {
        this.#check(id);
        if (groupOf.has(id)) throw new RangeError(`node ${id} appears twice in the partition`);
        groupOf.set(id, at);
      }
    }
    const network = this.#links("partition");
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
   * Cuts the connections that one node opens to another. Messages from `from` no longer arrive, but
   * `to` can still reach `from`.
   *
   * @throws RangeError if there is no such node
   * @throws BalsaError INVALID_ARGUMENT for an unknown option
   * @example
   * await cluster.cut({ from: 1, to: 2 });
   */
  async cut(link: LinkOptions): Promise<void> {
    checkNames("cut", link, LINK_NAMES);
    await this.#change("cut", link, { isCut: true });
  }

  /**
   * Delays the traffic from one node to another.
   *
   * @throws RangeError if there is no such node
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid
   * @example
   * await cluster.slow({ to: 3, delayMs: 200 });
   */
  async slow(options: SlowOptions): Promise<void> {
    checkSlow(options);
    const { delayMs = 0, stallChance = 0, ...link } = options;
    await this.#change("slow", link, { delayMs, stallChance });
  }

  /**
   * Undoes `partition`, `cut` and `slow`, and delivers the traffic that was held back.
   *
   * @example
   * await cluster.partition([[1], [2, 3]]);
   * await db.transaction(transfer);
   * await cluster.heal();
   */
  async heal(): Promise<void> {
    this.#isApart = () => false;
    await this.#setup.network?.heal();
  }

  async #change(method: string, { from, to }: LinkOptions, state: LinkState): Promise<void> {
    for (const id of [from, to]) if (id !== undefined) this.#check(id);
    const network = this.#links(method);
    const links = network.links((a, b) => (from ?? a) === a && (to ?? b) === b);
    if (links.length === 0)
      throw new RangeError(`there is no connection from node ${from} to itself`);
    await network.change(links, state);
  }

  #links(method: string): Network {
    if (this.#setup.network !== null) return this.#setup.network;
    throw new Error(`${method}() requires a cluster that was started without directConnections`);
  }

  #check(id: number): void {
    if (this.nodes.some((node) => node.id === id)) return;
    const ids = this.nodes.map((node) => node.id).join(", ");
    throw new RangeError(`there is no node ${inspect(id)}: the nodes are ${ids}`);
  }

  /**
   * Kills the leader's process, and returns it.
   *
   * @throws Error if there is no leader within 30 s
   * @example
   * const killed = await cluster.killLeader();
   * await cluster.ready();
   * killed.start();
   */
  async killLeader(): Promise<NodeProcess> {
    const leader = await this.leader();
    await leader.kill();
    return leader;
  }

  /**
   * Waits until all members have applied the whole log, except those that the test has stopped,
   * paused or cut off.
   *
   * @throws Error with the nodes' logs after `limitMs` (default 30,000)
   * @example
   * await cluster.heal();
   * await cluster.caughtUp();
   */
  async caughtUp(limitMs = READY_MS_MAX): Promise<void> {
    await this.until("the nodes did not catch up", limitMs, async () => {
      return (await this.#view()).isCaughtUp || null;
    });
  }

  /**
   * Asserts that all members have identical content at the same log index, even while clients are
   * writing. Waits for nodes that are starting. A database that differs is then repaired.
   *
   * @throws Error listing the tables that differ, or if a member is stopped, paused or partitioned
   * @example
   * await cluster.heal();
   * await cluster.assertIdentical();
   */
  async assertIdentical(): Promise<void> {
    if (this.#setup.network?.isCut === true) {
      throw new Error("part of the network is cut, so the nodes may differ: call heal() first");
    }
    const ids = (await this.admin.leader()).members.map(({ id }) => id);
    const members = this.#present.filter(({ id }) => ids.includes(id));
    const down = members.find((node) => !isUp(node));
    if (down !== undefined) {
      const reason = "it is stopped or paused; start, resume or remove it first";
      throw new Error(`node ${down.id} cannot be compared: ${reason}`);
    }
    await this.#served(members);
    await this.until("a node did not fetch a copied database", READY_MS_MAX, async () => {
      return (await this.#view()).isFetchingImage ? null : true;
    });
    const contents = await readContents(this.admin, { deadlineMs: READY_MS_MAX });
    const differing = compareContents(contents).filter(({ same }) => !same);
    if (differing.length === 0) return;
    throw new Error(`the nodes differ\n${differing.map(differenceText).join("\n")}`);
  }

  /**
   * Polls until `ask` resolves with a value other than null, and returns that value. Rejections
   * count as null.
   *
   * @param failure the start of the error message
   * @throws Error with the nodes' logs after `limitMs`
   * @example
   * const city = await cluster.until("the city was not imported", 10_000, async () => {
   *   return (await db.sql<City>`SELECT * FROM city WHERE id = ${id}`.get()) ?? null;
   * });
   */
  async until<T>(failure: string, limitMs: number, ask: () => Promise<T | null>): Promise<T> {
    const end = performance.now() + limitMs;
    let last: unknown;
    let pauseMs = POLL_MS_MIN;
    do {
      if (this.#isStopped) throw new Error(STOPPED);
      const answer = await ask().catch((error: unknown) => {
        last = error;
        return null;
      });
      if (answer !== null) return answer;
      await sleep(pauseMs);
      pauseMs = backoffMs(pauseMs, 1, POLL_MS_MAX);
    } while (performance.now() < end);
    throw new Error(`${failure} within ${limitMs / 1000} s\n${this.logTail()}`, { cause: last });
  }

  /**
   * Returns the last lines of each node's log (default 10).
   *
   * @example
   * console.error(cluster.logTail(50));
   */
  logTail(lines = 10): string {
    return this.nodes.map((node) => `--- node ${node.id}\n${node.logTail(lines)}`).join("\n");
  }

  /**
   * Stops the nodes cleanly, and keeps their files.
   *
   * @example
   * await cluster.stopNodes();
   * for (const node of cluster.nodes) node.start();
   * await cluster.ready();
   */
  async stopNodes(): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop()));
  }

  /**
   * Closes the clients, kills the nodes and removes the temporary directory.
   *
   * @example
   * const cluster = await TestCluster.start();
   * await migrate(cluster.url, "migrations").finally(() => cluster.stop());
   */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#requests.release();
    this.admin.close();
    await Promise.all([...this.#clients].map((db) => db.close({ deadlineMs: 0 })));
    for (const node of this.nodes) node.signal("SIGKILL");
    await Promise.all(this.nodes.map((node) => node.kill()));
    await this.#setup.network?.close();
    this.#process.release();
    this.#cleanUp();
  }

  /** Calls `stop`, to support `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop();
  }

  #cleanUp(): void {
    for (const node of this.nodes) node.signal("SIGKILL");
    this.#setup.network?.cleanUp();
    if (this.#setup.isTemporary) removeDirectory(this.dir);
  }
}
