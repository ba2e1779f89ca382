/**
 * Finds the cluster's nodes and its leader, and chooses the connection for each call.
 *
 * Without a known leader it probes all nodes in parallel, with a short backoff, while calls wait. It uses a leader
 * until that one resigns or fails, or another node reports a later term.
 */

import { isSuccessor } from "../../sql/cluster-id.ts";
import { BalsaError } from "../../sql/errors.ts";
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

/** If the leader cannot be reached for this long, a follower forwards writes. */
const FORWARD_AFTER_MS = 2_000;

/** The same for a client without discovery, whose endpoints may never include the leader. */
const FORWARD_AFTER_MS_FIXED = 50;

/**
 * How often the other nodes are probed for a new leader while the leader is silent: the longest delay after an
 * election.
 */
const DOUBT_MS = 50;

/** Backoff before reconnecting to a node. */
const RECONNECT_MS_MIN = 50;
const RECONNECT_MS_MAX = 500;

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
  /** It answered in this search and named another as the leader. */
  namesLeader: boolean;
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
  #isForwarding = false;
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

  /** Whether writes may be passed on by the node they are sent to. */
  get isForwarding(): boolean {
    return this.#isForwarding;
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
      return leader.connection;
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
    if (epoch !== this.#epoch || this.#leader?.address !== from) return;
    this.#forgetLeader();
    this.#leaderChanges.note(hint);
    if (hint === undefined || hint === from || !this.#mayUse(hint)) return;
    if (this.#hintsInARow >= HINTS_IN_A_ROW_MAX) return;
    const member = this.#memberAt(hint);
    if (performance.now() < member.retryAt) return;
    this.#hintsInARow += 1;
    this.#adopt(member, 0);
  }

  /** The leader has served a request. */
  confirmed(): void {
    this.#hintsInARow = 0;
  }

  /** Starts to search for the leader, unless a search is running. */
  search(): void {
    if (this.#searchTimer !== null || this.#closed) return;
    this.#searchStartedAt = performance.now();
    for (const member of this.#members.values()) member.namesLeader = false;
    // Deferred, so that no search ends inside the call that started it.
    this.#searchTimer = setTimeout(this.#searchRound, 0);
  }

  #searchRound = (): void => {
    this.#searchTimer = null;
    if (this.#closed || this.#leader !== null || !this.#owner.isWaiting()) return;
    const now = performance.now();
    const spent = now - this.#searchStartedAt;
    const patienceMs = this.#options.discover ? FORWARD_AFTER_MS : FORWARD_AFTER_MS_FIXED;
    if (spent > patienceMs && this.#forwardThroughFollower()) return;
    const hopeless = this.#hopelessError();
    if (hopeless !== null) {
      this.#owner.hopeless(hopeless);
      return;
    }
    for (const member of this.#members.values()) this.#probe(member, now);
    this.#searchTimer = setTimeout(this.#searchRound, pauseMs(spent));
  };

  #probe(member: Member, now: number): void {
    if (member.probing) return;
    const connection = this.#open(member, now);
    if (connection === null) return;
    member.probing = true;
    const heardAt = connection.lastHeardAt;
    const { connectTimeoutMs, silenceMs } = this.#options;
    // A busy node has until its silence limit, not just PROBE_TIMEOUT_MS.
    const patienceMs = Math.max(PROBE_TIMEOUT_MS, heardAt + silenceMs - now);
    const timeoutMs = connection.isReady ? patienceMs : connectTimeoutMs;
    connection.status(timeoutMs, (error, status) => {
      member.probing = false;
      if (this.#closed || connection.isLost) return;
      if (status !== null) {
        this.#onStatus(member, connection, status);
        return;
      }
      // A timer that fires this late means that this process was suspended, not the node.
      const weSlept = performance.now() - now > 2 * timeoutMs;
      if (weSlept || !connection.isReady || connection.lastHeardAt !== heardAt) return;
      // The node has sent nothing since the probe: treat it as failed.
      connection.close(
        error !== null && HOPELESS.has(error.code) ? error : silentError(member.address),
      );
    });
  }

  #onStatus(member: Member, connection: Connection, status: StatusResponse): void {
    // The connection may be older than the node's cluster.
    if (!this.#admit(member, connection, status.clusterId)) return;
    this.learn(status);
    if (status.role === "leader") {
      const isNews = this.#leader === null || status.term > this.#leaderTerm;
      if (isNews && this.#leader !== member) this.#adopt(member, status.term);
      else if (this.#leader === member) this.#leaderTerm = status.term;
      return;
    }
    member.namesLeader = status.leader !== 0;
    if (this.#leader !== null || !this.#mayUse(status.leaderAddress)) return;
    const known = this.#members.has(status.leaderAddress);
    const leader = this.#memberAt(status.leaderAddress);
    if (!known) this.#probe(leader, performance.now());
  }

  /** Adds the members that a node's status names. */
  learn(status: StatusResponse): void {
    if (this.#isForeign({ id: status.clusterId, address: status.address })) return;
    this.#leaderChanges.note(status.leaderAddress, status.term);
    for (const { address } of status.members) if (this.#mayUse(address)) this.#memberAt(address);
  }

  #adopt(member: Member, term: number): void {
    const former = this.#leader;
    this.#leader = member;
    this.#leaderTerm = term;
    this.#isForwarding = false;
    this.#epoch += 1;
    if (this.#searchTimer !== null) clearTimeout(this.#searchTimer);
    this.#searchTimer = null;
    this.#open(member, performance.now());
    if (former !== null && former.connection !== null) this.#leave(former.connection);
    this.#owner.leaderFound();
  }

  /** Closes the connection to a former leader that does not answer its pending requests. */
  #leave(connection: Connection): void {
    const silentMs = performance.now() - connection.lastServedAt;
    if (connection.outstanding === 0 || silentMs < this.#doubtAfterMs) return;
    connection.close(silentError(connection.address));
  }

  /** Forwards writes through a follower that can reach the leader. */
  #forwardThroughFollower(): boolean {
    const follower = this.#ready.find((member) => member.namesLeader);
    if (follower === undefined) return false;
    this.#leader = follower;
    this.#leaderTerm = 0;
    this.#isForwarding = true;
    this.#epoch += 1;
    this.#owner.leaderFound();
    return true;
  }

  #forgetLeader(): void {
    this.#leader = null;
    this.#leaderTerm = 0;
    this.#isForwarding = false;
    this.#epoch += 1;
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
    for (const member of this.#ready) {
      const connection = member.connection;
      if (connection === null || connection.outstanding === 0) continue;
      const inDoubtMs = now - connection.lastHeardAt - this.#doubtAfterMs;
      nextMs = Math.min(nextMs, inDoubtMs < 0 ? -inDoubtMs : DOUBT_MS);
      if (inDoubtMs < 0) continue;
      if (member !== this.#leader) this.#probe(member, now);
      else for (const each of this.#members.values()) this.#probe(each, now);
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
    for (const { lastError, lastFailedAt } of this.#members.values()) {
      if (lastError === null || !HOPELESS.has(lastError.code)) return null;
      if (lastFailedAt < this.#searchStartedAt) return null;
    }
    return this.unavailableError();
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
    connection.open();
    return connection;
  }

  connectionReady(connection: Connection): void {
    const member = this.#members.get(connection.address);
    if (member?.connection !== connection) return;
    if (connection.clusterId === "" && this.#cluster !== null) {
      // It may join any cluster, and would then serve calls on this connection.
      const text = `${member.address}: the node belongs to no cluster yet`;
      connection.close(new BalsaError("UNAVAILABLE", text));
      return;
    }
    if (!this.#admit(member, connection, connection.clusterId)) return;
    member.failingSince = 0;
    member.retryAt = 0;
    member.lastError = null;
    this.#ready.push(member);
    this.#greetingsTimer ??= setTimeout(() => this.#greeted([...this.#silent]), GREETINGS_MS_MAX);
    this.#greeted([member.address]);
    this.#owner.nodeReady();
  }

  connectionLost(connection: Connection, error: BalsaError): void {
    const member = this.#members.get(connection.address);
    if (member?.connection !== connection) return;
    const now = performance.now();
    member.connection = null;
    member.lastError = error;
    member.lastFailedAt = now;
    if (member.failingSince === 0) member.failingSince = now;
    const pause = (now - member.failingSince) / 3;
    member.retryAt = now + Math.min(RECONNECT_MS_MAX, Math.max(RECONNECT_MS_MIN, pause));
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
  #admit(member: Member, connection: Connection, clusterId: string): boolean {
    const { address } = member;
    const cluster = { id: clusterId, address };
    if (!this.#isForeign(cluster)) {
      if (clusterId !== "") member.isOwn = true;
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
    member = {
      address,
      connection: null,
      probing: false,
      failingSince: 0,
      retryAt: 0,
      lastError: null,
      lastFailedAt: 0,
      namesLeader: false,
      isOwn: false,
    };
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

  /** Whether the set contains all nodes. */
  isEachAvoided(avoided: ReadonlySet<string>): boolean {
    for (const address of this.#members.keys()) if (!avoided.has(address)) return false;
    return true;
  }

  /** Ends all connections. */
  async close(reason: BalsaError): Promise<void> {
    this.#closed = true;
    if (this.#searchTimer !== null) clearTimeout(this.#searchTimer);
    if (this.#greetingsTimer !== null) clearTimeout(this.#greetingsTimer);
    for (const member of this.#members.values()) member.connection?.close(reason);
    // gRPC closes its sockets after the call.
    await nextTurn();
  }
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
