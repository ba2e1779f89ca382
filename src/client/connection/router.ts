/**
 * Finds the cluster's nodes and its leader, and chooses the connection for each call.
 *
 * Without a known leader it probes all nodes in parallel, with a short backoff, while calls wait. It uses a leader
 * until that one resigns or fails, or another node reports a later term.
 * If it cannot reach the leader, as behind a load balancer, another node relays a connection (docs/decisions/load-balancers.md).
 */

import { isSuccessor } from "../../model/cluster-id.ts";
import { BalsaError } from "../../model/errors.ts";
import { clearTimeout, nextTurn, performance, setTimeout } from "../../std/timers.ts";
import type { StatusResponse } from "../../wire/generated/messages.ts";
import {
  recoveredCluster,
  replacedCluster,
  type SeenCluster,
  twoClusters,
} from "../admin/status.ts";
import { LeaderChanges } from "../diagnostics.ts";
import { type ClientOptions, isAddress } from "../options.ts";
import { Connection, type ConnectionOwner } from "./connection.ts";
import { HOPELESS, pauseMs } from "./retry.ts";

/** Timeout for a node's status before the others are probed again without it. */
const PROBE_TIMEOUT_MS = 500;

/**
 * Most stale reads of one turn that share a frame to one node: a frame costs as much as 30 reads. More would leave
 * other nodes idle.
 */
const TOGETHER_MAX = 32;

/** Leader hints followed in a row before all nodes are probed: outdated hints may point at each other. */
const HINTS_IN_A_ROW_MAX = 3;

/** How long a connection to a discovered leader may take before another node is asked to relay one. */
const RELAY_AFTER_MS = 250;

/**
 * How often the other nodes are probed for a new leader while the leader is silent: the longest delay after an
 * election.
 */
const DOUBT_MS = 50;

/** Backoff before reconnecting to a node. */
const RECONNECT_MS_MIN = 50;
const RECONNECT_MS_MAX = 500;
/** The same behind a load balancer, for an advertised address that has never answered. */
const RECONNECT_MS_HIDDEN = 30_000;

/** How long the first calls wait for greetings of the other endpoints, after the first one: they may be another cluster's. */
const GREETINGS_MS_MAX = 100;

/** Nodes known at once; a cluster has far fewer, so a longer list is a bug. */
const MEMBERS_MAX = 100;

export interface RouterOwner {
  /** Calls that wait for a leader can be sent. */
  leaderFound(): void;
  /** Reads that wait for any node can be sent. */
  nodeReady(): void;
  /** Whether calls are pending, even at a node: one that is cut off from the leader holds reads for a while. */
  isWaiting(): boolean;
  /** At every endpoint something else answers, not a node of this cluster. */
  hopeless(error: BalsaError): void;
}

export interface Member {
  readonly address: string;
  connection: Connection | null;
  probing: boolean;
  /** Since when it cannot be reached; 0: it can, or was never tried. */
  failingSince: number;
  retryAt: number;
  lastError: BalsaError | null;
  lastFailedAt: number;
  /** The other node that it has named as the leader in this search. */
  namedLeader: Pick<StatusResponse, "leader" | "leaderAddress"> | null;
  /** It has answered as a node of this client's cluster. */
  isOwn: boolean;
}

export class Router implements ConnectionOwner {
  readonly #owner: RouterOwner;
  readonly #options: ClientOptions;
  readonly #leaderChanges: LeaderChanges;
  readonly #members = new Map<string, Member>();
  /** Members with an open connection. */
  #ready: Member[] = [];
  #leader: Member | null = null;
  /** Term of the leader, from its last status; 0: unknown. */
  #leaderTerm = 0;
  /** The latest relayed connection to a leader. It is not among the members, and is never opened again. */
  #relay: Member | null = null;
  /** Counts them, so that the members take turns. */
  #relays = 0;
  /** Connections that only finish their pending requests. */
  readonly #retired = new Map<Connection, Member>();
  #epoch = 1;
  #hintsInARow = 0;
  #searchStartedAt = 0;
  /** Where the last stale read went. */
  #lastRead: Connection | null = null;
  #searchTimer: NodeJS.Timeout | null = null;
  #reopenAt = 0;
  /** Cluster of the first node that answered; null: none has, or its cluster is not formed yet. */
  #cluster: SeenCluster | null = null;
  #conflict: BalsaError | null = null;
  /** Endpoints that have neither answered nor failed. */
  readonly #silent: Set<string>;
  #greetingsTimer: NodeJS.Timeout | null = null;
  #closed = false;

  constructor(owner: RouterOwner, options: ClientOptions) {
    this.#owner = owner;
    this.#options = options;
    this.#leaderChanges = new LeaderChanges(options.endpoints);
    this.#silent = new Set(options.endpoints);
    for (const address of options.endpoints) this.#memberAt(address);
  }

  /**
   * Incremented whenever the known leader changes: a response to a call of an earlier epoch says nothing about the
   * current one.
   */
  get epoch(): number {
    return this.#epoch;
  }

  /** The endpoints belong to two clusters, so that the client cannot know which one is meant; null: they do not. */
  get conflict(): BalsaError | null {
    return this.#conflict;
  }

  /** Whether all endpoints have had time to show their cluster. */
  get isGreeted(): boolean {
    return this.#silent.size === 0;
  }

  #greeted(addresses: Iterable<string>): void {
    if (this.isGreeted) return;
    for (const address of addresses) this.#silent.delete(address);
    if (!this.isGreeted) return;
    if (this.#greetingsTimer !== null) clearTimeout(this.#greetingsTimer);
    this.#owner.nodeReady();
  }

  /** Whether an endpoint may be a load balancer. */
  get isIndirect(): boolean {
    return this.#ready.some(({ connection }) => connection?.isIndirect === true);
  }

  get members(): readonly Member[] {
    return [...this.#members.values()];
  }

  /** HOST:PORT of the leader; null while it is unknown. */
  get leaderAddress(): string | null {
    return this.#leader?.address ?? null;
  }

  /** The leader's connection, or null while it is unknown. */
  forWrite(): Connection | null {
    if (this.#leader === null) {
      this.search();
      return null;
    }
    return this.#leader.connection ?? this.#open(this.#leader, performance.now());
  }

  /** Linearizable and session reads: the leader, which answers in one round; without it any node. */
  forRead(avoided: ReadonlySet<string> | null): Connection | null {
    const leader = this.#leader;
    if (leader?.connection?.isReady === true && avoided?.has(leader.address) !== true) {
      // Without discovery, only the endpoints serve reads.
      if (leader !== this.#relay || this.#options.discover) return leader.connection;
    }
    if (leader === null) this.search();
    return this.forStaleRead(avoided);
  }

  /** The less busy of two random nodes. Reads of one turn go together, because a frame costs more than a read. */
  forStaleRead(avoided: ReadonlySet<string> | null): Connection | null {
    if (this.#ready.length < this.#members.size) this.#reopen();
    let ready = this.#ready;
    if (avoided !== null) ready = ready.filter((member) => !avoided.has(member.address));
    if (ready.length === 0) {
      this.search();
      return null;
    }
    const last = this.#lastRead;
    if (last !== null && last.gathered > 0 && last.gathered < TOGETHER_MAX) {
      if (last.isReady && avoided === null) return last;
    }
    const connection = leastBusyOfTwo(ready);
    this.#lastRead = connection;
    return connection;
  }

  /** Opens connections to the nodes that have none. */
  #reopen(): void {
    const now = performance.now();
    if (now < this.#reopenAt) return;
    this.#reopenAt = now + RECONNECT_MS_MIN;
    for (const member of this.#members.values()) this.#open(member, now);
  }

  /** A node refused a call that was sent in this epoch. If it was the leader, it may have been replaced. */
  refuted(from: string, epoch: number, hint: string | undefined): void {
    const wasLeader = epoch === this.#epoch && this.#leader?.address === from;
    const { isIndirect } = this;
    if (wasLeader) this.#forgetLeader();
    this.redial(from);
    if (!wasLeader) return;
    this.#leaderChanges.note(hint);
    if (hint === undefined || hint === from || !this.#mayUse(hint)) return;
    if (this.#hintsInARow >= HINTS_IN_A_ROW_MAX) return;
    const member = this.#memberAt(hint);
    if (performance.now() < member.retryAt) return;
    // An address that drops packets would cost the whole connect timeout.
    if ((isIndirect || member.lastError !== null) && member.connection?.isReady !== true) return;
    this.#hintsInARow += 1;
    this.#adopt(member, 0);
  }

  /** The node at this address is of no use now. If the address may be a load balancer's, a new connection can reach another. */
  redial(address: string): void {
    const member = this.#members.get(address);
    const connection = member?.connection;
    if (member === undefined || member === this.#leader || connection?.isIndirect !== true) return;
    if (performance.now() - connection.readyAt < RECONNECT_MS_MAX) return;
    const text = `${address}: node ${connection.node} knows no leader, or does not serve`;
    this.#retire(connection, new BalsaError("NO_LEADER", text));
    this.#openNow(member);
  }

  /** Sends no more calls on it. Open reads and transactions continue. */
  #retire(connection: Connection, reason: BalsaError): void {
    this.connectionLost(connection, reason);
    if (!connection.isLost)
      this.#retired.set(connection, { ...newMember(connection.address), connection });
    connection.retire(reason);
  }

  #retireRelay(): void {
    const relay = this.#relay;
    this.#relay = null;
    if (relay?.connection == null) return;
    const { connection } = relay;
    relay.connection = null;
    const text = `${relay.address}: the connection does not reach the leader`;
    this.#retire(connection, new BalsaError("UNAVAILABLE", text));
  }

  /** The leader has served a request. */
  confirmed(): void {
    this.#hintsInARow = 0;
  }

  /** Starts to search for the leader, unless a search is running. */
  search(): void {
    if (this.#searchTimer !== null || this.#closed) return;
    this.#searchStartedAt = performance.now();
    for (const member of this.#members.values()) member.namedLeader = null;
    // Deferred, so that no search ends inside the call that started it.
    this.#searchTimer = setTimeout(this.#searchRound, 0);
  }

  #searchRound = (): void => {
    this.#searchTimer = null;
    const isFound =
      this.#leader !== null && (this.#leader !== this.#relay || this.#ready.length > 0);
    if (this.#closed || isFound || !this.#owner.isWaiting()) return;
    const now = performance.now();
    const spent = now - this.#searchStartedAt;
    const hopeless = this.#hopelessError();
    if (hopeless !== null) {
      this.#owner.hopeless(hopeless);
      return;
    }
    for (const member of this.#members.values()) this.#probe(member, now);
    this.#seekRelay(now);
    this.#searchTimer = setTimeout(this.#searchRound, pauseMs(spent));
  };

  #probe(member: Member, now: number): void {
    if (member.probing) return;
    const connection = this.#open(member, now);
    // Only its greeting shows which node is there.
    if (connection?.isReady !== true) return;
    member.probing = true;
    const heardAt = connection.lastHeardAt;
    // A busy node has until its silence limit, not just PROBE_TIMEOUT_MS.
    const timeoutMs = Math.max(PROBE_TIMEOUT_MS, heardAt + this.#options.silenceMs - now);
    connection.probe(timeoutMs, (error, status) => {
      if (this.#closed || member.connection !== connection) return;
      member.probing = false;
      if (status !== null) {
        if (!this.#retired.has(connection)) this.#onStatus(member, connection, status);
        return;
      }
      // A timer that fires this late means that this process was suspended, not the node.
      const weSlept = performance.now() - now > 2 * timeoutMs;
      if (weSlept || connection.lastHeardAt !== heardAt) return;
      // The node has sent nothing since the probe: treat it as failed.
      connection.close(
        error !== null && HOPELESS.has(error.code) ? error : silentError(member.address),
      );
    });
  }

  #onStatus(member: Member, connection: Connection, status: StatusResponse): void {
    if (member === this.#relay && status.role !== "leader") {
      if (member === this.#leader) this.#forgetLeader();
      else this.#retireRelay();
      return;
    }
    // The connection may be older than the node's cluster.
    if (!this.#admit(member, connection, status.clusterId || null)) return;
    this.learn(status);
    if (status.role === "leader") {
      const isNews = this.#leader === null || status.term > this.#leaderTerm;
      if (isNews && this.#leader !== member) this.#adopt(member, status.term);
      else if (this.#leader === member) this.#leaderTerm = status.term;
      return;
    }
    const { leader, leaderAddress } = status;
    member.namedLeader = leader === 0 ? null : { leader, leaderAddress };
    if (this.#leader !== null) return;
    if (leader === 0) this.redial(member.address);
    const now = performance.now();
    if (this.#mayUse(leaderAddress)) this.#open(this.#memberAt(leaderAddress), now);
  }

  /** Opens a relayed connection, if a node names a leader that this client cannot reach. */
  #seekRelay(now: number): void {
    if (this.#leader !== null || !this.isGreeted) return;
    const able = this.#ready.filter((member) => this.#namesHiddenLeader(member, now));
    const via = able[this.#relays % able.length];
    if (via === undefined) return;
    const former = this.#relay;
    // A connection to an earlier leader may hang.
    const isCurrent = able.some((one) => one.namedLeader?.leader === former?.namedLeader?.leader);
    if (former !== null && isCurrent) {
      if (former.connection !== null) return this.#probe(former, now);
      if (now < former.retryAt) return;
    }
    this.#retireRelay();
    this.#relays += 1;
    this.#relay = { ...newMember(via.address), namedLeader: via.namedLeader, isOwn: true };
    this.#openNow(this.#relay);
  }

  #namesHiddenLeader({ namedLeader }: Member, now: number): boolean {
    if (namedLeader === null || this.#readyAt(namedLeader.leader) !== undefined) return false;
    const direct = this.#members.get(namedLeader.leaderAddress);
    if (direct === undefined || direct.lastError !== null) return true;
    if (this.#options.endpoints.includes(direct.address)) return false;
    return now - this.#searchStartedAt > RELAY_AFTER_MS;
  }

  /** The member whose connection ends at this node. */
  #readyAt(node: number | undefined): Member | undefined {
    return this.#ready.find(({ connection }) => connection?.node === node);
  }

  /** Adds the members that a node's status names. */
  learn(status: StatusResponse): void {
    if (this.#isForeign({ id: status.clusterId, address: status.address })) return;
    this.#leaderChanges.note(status.leaderAddress, status.term);
    for (const { address } of status.members) if (this.#mayUse(address)) this.#memberAt(address);
  }

  #adopt(found: Member, term: number): void {
    const member = found === this.#relay ? (this.#readyAt(found.connection?.node) ?? found) : found;
    const former = this.#leader;
    this.#leader = member;
    this.#leaderTerm = term;
    this.#epoch += 1;
    if (this.#searchTimer !== null) clearTimeout(this.#searchTimer);
    this.#searchTimer = null;
    this.#open(member, performance.now());
    // A direct connection may replace a relayed one to the same node.
    const left = former?.connection;
    if (left != null && (former !== this.#relay || left.node !== member.connection?.node))
      this.#leave(left);
    if (member !== this.#relay) this.#retireRelay();
    this.#owner.leaderFound();
  }

  /** Closes the connection to a former leader that does not answer its pending requests. */
  #leave(connection: Connection): void {
    const silentMs = performance.now() - connection.lastServedAt;
    if (connection.outstanding === 0 || silentMs < this.#doubtAfterMs) return;
    connection.close(silentError(connection.address));
  }

  #forgetLeader(): void {
    this.#leader = null;
    this.#leaderTerm = 0;
    this.#epoch += 1;
    this.#retireRelay();
  }

  get #doubtAfterMs(): number {
    return this.#options.silenceMs / 2;
  }

  /**
   * Probes silent nodes with pending requests; if the leader is silent, all nodes, to find a new one. Returns the
   * milliseconds until the next check.
   */
  checkSilence(now: number): number {
    let nextMs = Number.POSITIVE_INFINITY;
    const relay = this.#relay === null ? [] : [this.#relay];
    for (const member of [...this.#ready, ...relay, ...this.#retired.values()]) {
      const connection = member.connection;
      if (connection === null || connection.outstanding === 0) continue;
      const inDoubtMs = now - connection.lastHeardAt - this.#doubtAfterMs;
      nextMs = Math.min(nextMs, inDoubtMs < 0 ? -inDoubtMs : DOUBT_MS);
      if (inDoubtMs < 0) continue;
      this.#probe(member, now);
      if (member === this.#leader)
        for (const each of this.#members.values()) this.#probe(each, now);
    }
    return nextMs;
  }

  /** Why no leader can be reached, with the error of each node that failed; null: it can, or no node has answered yet. */
  unavailableError(): BalsaError | null {
    const errors: BalsaError[] = [];
    for (const { lastError } of this.#members.values())
      if (lastError !== null) errors.push(lastError);
    if (this.#ready.length > 0) {
      if (this.#leader !== null) return null;
      if (this.#relay?.lastError != null) errors.push(this.#relay.lastError);
      const text =
        "the nodes that can be reached know no leader, and only a majority can elect one; balsa status shows why";
      const details = errors.length === 0 ? "" : ` (${join(errors)})`;
      return new BalsaError("NO_LEADER", text + details);
    }
    // All nodes that can be reached belong to another cluster: the errors of the others would hide the advice.
    const foreign = errors.find(({ code }) => code === "WRONG_CLUSTER");
    if (foreign !== undefined) return foreign;
    const [first] = errors;
    if (first === undefined) return null;
    return new BalsaError(first.code, join(errors), { facts: first.facts, cause: first });
  }

  #hopelessError(): BalsaError | null {
    for (const member of this.#members.values()) {
      const { lastError, lastFailedAt } = member;
      if (lastError !== null && this.#isHidden(member)) continue;
      if (lastError === null || !HOPELESS.has(lastError.code)) return null;
      if (lastFailedAt < this.#searchStartedAt) return null;
    }
    return this.unavailableError();
  }

  /** Whether it was discovered and has never answered: this client may be unable to reach its address. */
  #isHidden({ address, isOwn }: Member): boolean {
    return !isOwn && !this.#options.endpoints.includes(address);
  }

  /** The member's connection; opens one if there is none, unless its backoff is running. */
  #open(member: Member, now: number): Connection | null {
    if (member.connection !== null) return member.connection;
    if (this.#closed || now < member.retryAt) return null;
    return this.#openNow(member);
  }

  /** A connection to the address, opening one if there is none. */
  connect(address: string): Connection {
    return this.#openNow(this.#memberAt(address));
  }

  #openNow(member: Member): Connection {
    if (member.connection !== null) return member.connection;
    const { connectTimeoutMs, tls } = this.#options;
    const connection = new Connection(member.address, this, connectTimeoutMs, tls);
    member.connection = connection;
    connection.open(member === this.#relay ? "leader" : "any");
    return connection;
  }

  /** Undefined for a retired connection. */
  #memberOf(connection: Connection): Member | undefined {
    const candidates = [this.#members.get(connection.address), this.#relay ?? undefined];
    return candidates.find((member) => member?.connection === connection);
  }

  connectionReady(connection: Connection): void {
    const member = this.#memberOf(connection);
    if (member === undefined) return;
    if (connection.clusterId === null && this.#cluster !== null) {
      // It may join any cluster, and would then serve calls on this connection.
      const text = `${member.address}: the node belongs to no cluster yet`;
      connection.close(new BalsaError("UNAVAILABLE", text));
      return;
    }
    if (!this.#admit(member, connection, connection.clusterId)) return;
    member.failingSince = 0;
    member.retryAt = 0;
    member.lastError = null;
    if (this.#leader === null) this.#probe(member, performance.now());
    if (member === this.#relay) return;
    this.#ready.push(member);
    const isRelayed =
      this.#leader === this.#relay && this.#relay?.connection?.node === connection.node;
    if (isRelayed) this.#adopt(member, this.#leaderTerm);
    this.#greetingsTimer ??= setTimeout(() => this.#greeted([...this.#silent]), GREETINGS_MS_MAX);
    this.#greeted([member.address]);
    this.#owner.nodeReady();
  }

  connectionLost(connection: Connection, error: BalsaError): void {
    const retired = this.#retired.get(connection);
    if (retired !== undefined) retired.connection = null;
    this.#retired.delete(connection);
    const member = this.#memberOf(connection);
    if (member === undefined) return;
    const now = performance.now();
    member.connection = null;
    member.probing = false;
    member.lastError = error;
    member.lastFailedAt = now;
    if (member.failingSince === 0) member.failingSince = now;
    const pause = (now - member.failingSince) / 3;
    const most = this.#isHidden(member) && this.isIndirect ? RECONNECT_MS_HIDDEN : RECONNECT_MS_MAX;
    member.retryAt = now + Math.min(most, Math.max(RECONNECT_MS_MIN, pause));
    this.#ready = this.#ready.filter((each) => each !== member);
    if (this.#leader === member) this.#forgetLeader();
    this.#greeted([member.address]);
  }

  /** The first node that answers decides which cluster this client uses, so that it never mixes the data of two. */
  #isForeign(cluster: SeenCluster): boolean {
    if (cluster.id === "") return false;
    this.#cluster ??= cluster;
    return cluster.id !== this.#cluster.id;
  }

  /** Closes the connection if the node belongs to another cluster. Returns whether it may be used. */
  #admit(member: Member, connection: Connection, clusterId: string | null): boolean {
    const { address } = member;
    if (clusterId === null) return true;
    const cluster = { id: clusterId, address };
    if (!this.#isForeign(cluster)) {
      member.isOwn = true;
      return true;
    }
    // If the node was replaced by another cluster's, or was only discovered, the client goes on with the others.
    const own = this.#cluster ?? cluster;
    let conflict: BalsaError | null = null;
    if (!member.isOwn && this.#options.endpoints.includes(address)) {
      conflict = twoClusters(own, cluster);
    } else if (isSuccessor(clusterId, own.id)) conflict = recoveredCluster(address);
    if (conflict !== null) {
      this.#conflict = conflict;
      this.#owner.hopeless(conflict);
    }
    connection.close(conflict ?? replacedCluster(address));
    return false;
  }

  /** Whether a discovered address may be used. */
  #mayUse(address: string): boolean {
    return this.#members.has(address) || (this.#options.discover && isAddress(address));
  }

  #memberAt(address: string): Member {
    let member = this.#members.get(address);
    if (member !== undefined) return member;
    if (this.#members.size >= MEMBERS_MAX) this.#forgetOneLearnt();
    member = newMember(address);
    this.#members.set(address, member);
    return member;
  }

  #forgetOneLearnt(): void {
    for (const [address, member] of this.#members) {
      if (this.#options.endpoints.includes(address) || member.connection !== null) continue;
      this.#members.delete(address);
      return;
    }
  }

  /** Whether the set contains all nodes that can be used now. */
  isEachAvoided(avoided: ReadonlySet<string>): boolean {
    return this.#ready.every(({ address }) => avoided.has(address));
  }

  /** Ends all connections. */
  async close(reason: BalsaError): Promise<void> {
    this.#closed = true;
    if (this.#searchTimer !== null) clearTimeout(this.#searchTimer);
    if (this.#greetingsTimer !== null) clearTimeout(this.#greetingsTimer);
    for (const member of this.#members.values()) member.connection?.close(reason);
    this.#relay?.connection?.close(reason);
    for (const connection of this.#retired.keys()) connection.close(reason);
    // gRPC closes its sockets after the call.
    await nextTurn();
  }
}

function newMember(address: string): Member {
  return {
    address,
    connection: null,
    probing: false,
    failingSince: 0,
    retryAt: 0,
    lastError: null,
    lastFailedAt: 0,
    namedLeader: null,
    isOwn: false,
  };
}

function leastBusyOfTwo(ready: readonly Member[]): Connection | null {
  const one = ready[Math.floor(Math.random() * ready.length)]?.connection ?? null;
  const other = ready[Math.floor(Math.random() * ready.length)]?.connection ?? null;
  if (one === null || other === null) return one ?? other;
  return other.outstanding < one.outstanding ? other : one;
}

function silentError(address: string): BalsaError {
  return new BalsaError("UNAVAILABLE", `${address}: the node does not answer`, {
    facts: { endpoint: address },
  });
}

function join(errors: readonly BalsaError[]): string {
  return errors.map((error) => error.message).join("; ");
}
