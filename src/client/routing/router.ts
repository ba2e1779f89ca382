/**
 * Finds the cluster's nodes and its leader, and chooses the connection for each call.
 *
 * While no leader is known and calls are waiting, the router probes all nodes in parallel with a
 * short backoff. It keeps using a leader until the leader steps down or fails, or another node
 * reports a later term. If the leader is not directly reachable, for example behind a load
 * balancer, another node relays the connection (docs/decisions/network.md#load-balancers).
 */

import { isSuccessor } from "../../model/cluster-id.ts";
import { BalsaError } from "../../model/errors.ts";
import { clearTimeout, nextTurn, performance, setTimeout } from "../../std/timers.ts";
import type { StatusResponse } from "../../wire/generated/messages.ts";
import {
  oldNode,
  recoveredCluster,
  replacedCluster,
  type SeenCluster,
  twoClusters,
} from "../admin/status.ts";
import { FATAL_CODES, pauseMs } from "../call/retry.ts";
import { Connection, type ConnectionOwner } from "../connection/connection.ts";
import { type ClientOptions, isAddress } from "../options/options.ts";
import { LeaderChanges } from "../tracking/diagnostics.ts";

/** How long to wait for a node's status before probing the other nodes again. */
const PROBE_TIMEOUT_MS = 500;

/** On a slow link, a probe and a connection attempt may take this many round trips. */
const PROBE_ROUND_TRIPS = 3;
const CONNECT_ROUND_TRIPS = 5;

/**
 * Maximum stale reads per turn that share a frame to one node. A frame costs as much as 30 reads,
 * but larger groups would leave the other nodes idle.
 */
const BATCHED_READS_MAX = 32;

/**
 * Maximum consecutive leader hints to follow before probing all nodes, because outdated hints can
 * form a cycle.
 */
const HINTS_IN_A_ROW_MAX = 3;

/**
 * How long to wait for a direct connection to a discovered leader before asking another node to act
 * as a relay.
 */
const RELAY_AFTER_MS = 250;

/**
 * How often the other nodes are probed while the leader is silent. This bounds the time to notice
 * an election.
 */
const DOUBT_MS = 50;

/** The longest silence that a client tolerates for the sake of an open transaction. */
const PATIENCE_MS_MAX = 10_000;

/** Backoff before reconnecting to a node. */
const RECONNECT_MS_MIN = 50;
const RECONNECT_MS_MAX = 500;
/**
 * Maximum backoff for an advertised address that has never responded, when the client is behind a
 * load balancer.
 */
const RECONNECT_MS_HIDDEN = 30_000;

/**
 * How long calls wait for the remaining endpoints after the first one responds, in case they belong
 * to another cluster.
 */
const GREETINGS_MS_MAX = 100;

/** How often a client that is making calls asks for a status, to find new members and leaders. */
const MEMBERS_REFRESH_MS = 5_000;

/** Maximum number of known nodes. A cluster has far fewer, so a longer list indicates a bug. */
const MEMBERS_MAX = 100;

export interface RouterOwner {
  /** Calls that are waiting for a leader or for any node may be able to proceed. */
  unpark(): void;
  /**
   * Whether any calls are pending. This includes calls already sent, because a partitioned node
   * holds reads for a while.
   */
  isWaiting(): boolean;
  /** None of the endpoints is a usable node of this cluster, so waiting calls must fail. */
  hopeless(error: BalsaError): void;
}

export interface Member {
  readonly address: string;
  connection: Connection | null;
  /** An attempt that has timed out, but continues beside later ones in case the link is slow. */
  overdue: Connection | null;
  probing: boolean;
  /** When the node became unreachable, or 0 if it is reachable or has never been tried. */
  failingSince: number;
  retryAt: number;
  lastError: BalsaError | null;
  lastFailedAt: number;
  /**
   * The leader that this member reported during the current search, unless the member reported
   * itself.
   */
  namedLeader: Pick<StatusResponse, "leader" | "leaderAddress"> | null;
  /** Whether the member has responded as a node of this client's cluster. */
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
  /** The leader's term according to its last status, or 0 if unknown. */
  #leaderTerm = 0;
  /** The latest relayed connection to a leader. It is not in `#members` and is never reopened. */
  #relay: Member | null = null;
  /** Number of relays opened so far, used to rotate through the members. */
  #relays = 0;
  /** Connections that are draining their pending requests. */
  readonly #retired = new Map<Connection, Member>();
  #epoch = 1;
  #hasHadLeader = false;
  #hintsInARow = 0;
  #searchStartedAt = 0;
  /** The connection used for the last stale read. */
  #lastRead: Connection | null = null;
  #searchTimer: NodeJS.Timeout | null = null;
  #reopenAt = 0;
  /**
   * The cluster of the first node that responded. Null if no node has responded or its cluster has
   * not formed yet.
   */
  #cluster: SeenCluster | null = null;
  #conflict: BalsaError | null = null;
  /** Endpoints that have neither responded nor failed. */
  readonly #silent: Set<string>;
  #greetingsTimer: NodeJS.Timeout | null = null;
  /** Runs while the list of members is recent. It is null before the first list has arrived. */
  #membersTimer: NodeJS.Timeout | null = null;
  #areMembersOld = false;
  #closed = false;

  constructor(owner: RouterOwner, options: ClientOptions) {
    this.#owner = owner;
    this.#options = options;
    this.#leaderChanges = new LeaderChanges(options.endpoints);
    if (options.clusterId !== undefined) this.#cluster = { id: options.clusterId, address: "" };
    this.#silent = new Set(options.endpoints);
    for (const address of options.endpoints) this.#memberAt(address);
  }

  /**
   * Incremented whenever the known leader changes, so that responses from an earlier epoch do not
   * affect the current leader.
   */
  get epoch(): number {
    return this.#epoch;
  }

  /** Null until a node has responded. */
  get clusterId(): string | null {
    return this.#cluster?.id ?? null;
  }

  /**
   * The error to report if the endpoints belong to two different clusters, or null if they do not.
   */
  get conflict(): BalsaError | null {
    return this.#conflict;
  }

  /** Whether all endpoints have had time to report their cluster. */
  get isGreeted(): boolean {
    return this.#silent.size === 0;
  }

  #greeted(addresses: Iterable<string>): void {
    if (this.isGreeted) return;
    for (const address of addresses) this.#silent.delete(address);
    if (!this.isGreeted) return;
    if (this.#greetingsTimer !== null) clearTimeout(this.#greetingsTimer);
    this.#owner.unpark();
  }

  /** Whether an endpoint may be a load balancer. */
  get isIndirect(): boolean {
    return this.#ready.some(({ connection }) => connection?.isIndirect === true);
  }

  get members(): readonly Member[] {
    return [...this.#members.values()];
  }

  /** The leader's term, or 0 if it is unknown. */
  get leaderTerm(): number {
    return this.#leaderTerm;
  }

  /** HOST:PORT of the leader, or null while it is unknown. */
  get leaderAddress(): string | null {
    return this.#leader?.address ?? null;
  }

  /** The leader's connection if it has one. Unlike `forWrite`, this never starts a search. */
  get leaderConnection(): Connection | null {
    return this.#leader?.connection ?? null;
  }

  /** Whether the leader is the only node that this client may use. */
  get isOnlyNode(): boolean {
    return this.#members.size === 1 && this.#relay === null;
  }

  connections(): Connection[] {
    this.#reopen();
    return this.#ready.flatMap(({ connection }) => connection ?? []);
  }

  /** Returns the connections to followers, and reopens any that are missing. */
  followers(): Connection[] {
    const leader = this.leaderConnection?.node;
    return this.connections().filter(({ node }) => node !== leader);
  }

  /** The leader's connection, or null while it is unknown. */
  forWrite(): Connection | null {
    if (this.#areMembersOld) this.#refreshMembers();
    if (this.#leader === null) {
      this.search();
      return null;
    }
    return this.#leader.connection ?? this.#open(this.#leader, performance.now());
  }

  /**
   * Routes linearizable and session reads to the leader, which needs only one round trip, or to any
   * node as a fallback.
   */
  forRead(avoided: ReadonlySet<string> | null): Connection | null {
    if (this.#areMembersOld) this.#refreshMembers();
    const leader = this.#leader;
    if (leader?.connection?.isReady === true && avoided?.has(leader.address) !== true) {
      // Without discovery, only the endpoints serve reads.
      if (leader !== this.#relay || this.#options.discover) return leader.connection;
    }
    if (leader === null) this.search();
    return this.forStaleRead(avoided);
  }

  /**
   * Picks the less busy of two random nodes. Reads from the same turn are batched, because a frame
   * costs more than a read.
   */
  forStaleRead(avoided: ReadonlySet<string> | null): Connection | null {
    if (this.#areMembersOld) this.#refreshMembers();
    if (this.#ready.length < this.#members.size) this.#reopen();
    let ready = this.#ready;
    if (avoided !== null) ready = ready.filter((member) => !avoided.has(member.address));
    if (ready.length === 0) {
      this.search();
      return null;
    }
    const last = this.#lastRead;
    if (last !== null && last.gathered > 0 && last.gathered < BATCHED_READS_MAX) {
      if (last.isReady && avoided === null) return last;
    }
    const connection = leastBusyOfTwo(ready);
    this.#lastRead = connection;
    return connection;
  }

  /** Opens a connection to each node that is not connected. */
  #reopen(): void {
    const now = performance.now();
    if (now < this.#reopenAt) return;
    this.#reopenAt = now + RECONNECT_MS_MIN;
    for (const member of this.#members.values()) this.#open(member, now);
  }

  /**
   * Handles a node's rejection of a call sent in the given epoch. If the node was the leader, it
   * may have been replaced.
   */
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
    // An address that drops packets would block the call for the entire connect timeout.
    if ((isIndirect || member.lastError !== null) && member.connection?.isReady !== true) return;
    this.#hintsInARow += 1;
    this.#adopt(member, 0);
  }

  /**
   * Reconnects to an unusable node's address if it may be a load balancer, since a new connection
   * can reach another node.
   */
  redial(address: string): void {
    const member = this.#members.get(address);
    const connection = member?.connection;
    if (member === undefined || member === this.#leader || connection?.isIndirect !== true) return;
    if (performance.now() - connection.readyAt < RECONNECT_MS_MAX) return;
    const text = `${address}: node ${connection.node} has no leader or is not serving`;
    this.#retire(connection, new BalsaError("NO_LEADER", text));
    this.#openNow(member);
  }

  /** Stops sending calls on a connection. Open reads and transactions continue. */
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

  /** Records that the leader has served a request. */
  confirmed(): void {
    this.#hintsInARow = 0;
  }

  /** Starts searching for the leader, unless a search is already running. */
  search(): void {
    if (this.#searchTimer !== null || this.#closed) return;
    this.#searchStartedAt = performance.now();
    for (const member of this.#members.values()) member.namedLeader = null;
    // Defer the first round so that a search never finishes inside the call that started it.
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
    // The node behind the address is unknown until its greeting arrives.
    if (connection?.isReady !== true) return;
    member.probing = true;
    const heardAt = connection.lastHeardAt;
    // Give a busy node until its silence limit to respond, rather than just PROBE_TIMEOUT_MS.
    const timeoutMs = Math.max(probeTimeoutMs(connection), heardAt + this.#options.silenceMs - now);
    connection.probe(timeoutMs, (error, status) => {
      if (this.#closed || member.connection !== connection) return;
      member.probing = false;
      if (status !== null) {
        if (!this.#retired.has(connection)) this.#onStatus(member, connection, status);
        return;
      }
      // A timer that fires this late means that this process was suspended, not the node.
      const wasSuspended = performance.now() - now > 2 * timeoutMs;
      if (wasSuspended || connection.lastHeardAt !== heardAt || connection.lastBlockedAt > now)
        return;
      if (member === this.#leader && performance.now() < patientUntil(connection)) return;
      // The node has sent nothing since the probe, so treat it as failed.
      connection.close(
        error !== null && FATAL_CODES.has(error.code) ? error : silentError(member.address),
      );
    });
  }

  #onStatus(member: Member, connection: Connection, status: StatusResponse): void {
    if (member === this.#relay && status.role !== "leader") {
      if (member === this.#leader) this.#forgetLeader();
      else this.#retireRelay();
      return;
    }
    // The connection may have been opened before the node joined a cluster.
    if (!this.#admit(member, connection, status.clusterId ?? null)) return;
    this.learn(status);
    if (status.role === "leader") {
      const isNews = this.#leader === null || status.term > this.#leaderTerm;
      if (isNews && this.#leader !== member) this.#adopt(member, status.term);
      else if (this.#leader === member) this.#leaderTerm = status.term;
      return;
    }
    const { leader, leaderAddress } = status;
    member.namedLeader = leader === 0 ? null : { leader, leaderAddress };
    if (member === this.#leader && leader !== 0 && status.term > this.#leaderTerm)
      this.#forgetLeader();
    if (this.#leader !== null) return;
    if (leader === 0) this.redial(member.address);
    const now = performance.now();
    if (this.#mayUse(leaderAddress)) this.#open(this.#memberAt(leaderAddress), now);
  }

  /** Opens a relayed connection if a node reports a leader that this client cannot reach. */
  #seekRelay(now: number): void {
    if (this.#leader !== null || !this.isGreeted) return;
    const able = this.#ready.filter((member) => this.#namesHiddenLeader(member, now));
    const via = able[this.#relays % able.length];
    if (via === undefined) return;
    const former = this.#relay;
    // A connection to a former leader may hang.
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
    const { leaderAddress } = namedLeader;
    const direct = leaderAddress === undefined ? undefined : this.#members.get(leaderAddress);
    if (direct === undefined || direct.lastError !== null) return true;
    if (this.#options.endpoints.includes(direct.address)) return false;
    return now - this.#searchStartedAt > RELAY_AFTER_MS;
  }

  /** Returns the member that is connected to the given node. */
  #readyAt(node: number | undefined): Member | undefined {
    return this.#ready.find(({ connection }) => connection?.node === node);
  }

  /** Adds the members listed in a node's status. */
  learn(status: StatusResponse): void {
    const { clusterId: id } = status;
    if (id !== undefined && this.#isForeign({ id, address: status.address })) return;
    this.#leaderChanges.note(status.leaderAddress, status.term);
    for (const { address } of status.members) if (this.#mayUse(address)) this.#memberAt(address);
    if (this.#closed) return;
    this.#membersTimer ??= setTimeout(() => {
      this.#areMembersOld = true;
    }, MEMBERS_REFRESH_MS).unref();
  }

  #refreshMembers(): void {
    this.#areMembersOld = false;
    this.#membersTimer?.refresh();
    leastBusyOfTwo(this.#ready)?.status(MEMBERS_REFRESH_MS, (_error, status) => {
      if (status === null) return;
      this.learn(status);
      this.termReported(status.term);
    });
  }

  /** Looks for a later leader, since the former one serves reads instead of refusing them. */
  termReported(term: number): void {
    if (this.#leader === null || term <= this.#leaderTerm) return;
    for (const member of [this.#leader, ...this.#ready]) this.#probe(member, performance.now());
  }

  #adopt(found: Member, term: number): void {
    const member = found === this.#relay ? (this.#readyAt(found.connection?.node) ?? found) : found;
    const former = this.#leader;
    this.#leader = member;
    this.#hasHadLeader = true;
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
    this.#owner.unpark();
  }

  /** Closes the connection to a former leader that is not answering the pending requests. */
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
   * Probes silent nodes that have pending requests. If the leader is silent, probes all nodes to
   * find a new one. Returns the number of milliseconds until the next check.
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

  /**
   * Explains why no leader is reachable, including each failed node's error. Returns null if the
   * leader is reachable or nothing has failed yet.
   */
  unavailableError(): BalsaError | null {
    const errors: BalsaError[] = [];
    for (const { lastError } of this.#members.values())
      if (lastError !== null) errors.push(lastError);
    if (this.#ready.length > 0) {
      if (this.#leader !== null) return null;
      if (this.#relay?.lastError != null) errors.push(this.#relay.lastError);
      const text =
        "the reachable nodes have no leader, and only a majority can elect one; balsa status shows why";
      const details = errors.length === 0 ? "" : ` (${join(errors)})`;
      return new BalsaError("NO_LEADER", text + details);
    }
    // If all reachable nodes belong to another cluster, report only that. The other errors would
    // bury the advice.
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
      if (lastError === null || !FATAL_CODES.has(lastError.code)) return null;
      if (lastFailedAt < this.#searchStartedAt) return null;
    }
    return this.unavailableError();
  }

  /**
   * Whether the member was discovered but has never responded, so its address may be unreachable
   * from this client.
   */
  #isHidden({ address, isOwn }: Member): boolean {
    return !isOwn && !this.#options.endpoints.includes(address);
  }

  /** Returns the member's connection, opening one if necessary unless the member is backing off. */
  #open(member: Member, now: number): Connection | null {
    if (member.connection !== null) return member.connection;
    if (this.#closed || now < member.retryAt) return null;
    return this.#openNow(member);
  }

  /** Returns a connection to the address, opening one if necessary. */
  connect(address: string): Connection {
    return this.#openNow(this.#memberAt(address));
  }

  #openNow(member: Member): Connection {
    if (member.connection !== null) return member.connection;
    const { address } = member;
    const connection = new Connection(address, this, this.connectTimeoutMs, this.#options.tls);
    member.connection = connection;
    connection.open(member === this.#relay ? "leader" : "any");
    return connection;
  }

  /** The configured timeout, or more if even the nearest node is too slow for it. */
  get connectTimeoutMs(): number {
    const roundTrips = this.#ready.map(({ connection }) => connection?.roundTripMs ?? 0);
    const shortestMs = roundTrips.length === 0 ? 0 : Math.min(...roundTrips);
    return Math.max(this.#options.connectTimeoutMs, Math.ceil(CONNECT_ROUND_TRIPS * shortestMs));
  }

  /** Undefined for a retired or overdue connection. */
  #memberOf(connection: Connection): Member | undefined {
    const candidates = [this.#members.get(connection.address), this.#relay ?? undefined];
    return candidates.find((member) => member?.connection === connection);
  }

  connectionOverdue(connection: Connection, error: BalsaError): boolean {
    const member = this.#members.get(connection.address);
    if (member?.connection !== connection || member.overdue?.isLost === false) return false;
    if (this.#leader !== null && this.#leader !== member) return false;
    member.overdue = connection;
    this.connectionLost(connection, error);
    return true;
  }

  connectionReady(connection: Connection): void {
    const direct = this.#members.get(connection.address);
    const member = direct?.overdue === connection ? direct : this.#memberOf(connection);
    if (member === undefined) return;
    // The first of a member's two attempts to succeed replaces the other.
    const other = member.connection === connection ? member.overdue : member.connection;
    member.connection = connection;
    member.overdue = null;
    this.#use(member, connection);
    other?.close(silentError(member.address));
  }

  #use(member: Member, connection: Connection): void {
    if (connection.clusterId === null && this.#cluster !== null) {
      // The node could join any cluster, and would then serve calls on this connection.
      const text = `${member.address}: the node has not joined a cluster yet`;
      connection.close(new BalsaError("UNAVAILABLE", text));
      return;
    }
    if (!this.#admit(member, connection, connection.clusterId)) return;
    member.failingSince = 0;
    member.retryAt = 0;
    member.lastError = null;
    // A probe shows whether a late greeting was due to the link or to a pause of the node.
    if (this.#leader === null || probeTimeoutMs(connection) > PROBE_TIMEOUT_MS)
      this.#probe(member, performance.now());
    if (member === this.#relay) return;
    this.#ready.push(member);
    const isRelayed =
      this.#leader === this.#relay && this.#relay?.connection?.node === connection.node;
    if (isRelayed) this.#adopt(member, this.#leaderTerm);
    this.#greetingsTimer ??= setTimeout(() => this.#greeted([...this.#silent]), GREETINGS_MS_MAX);
    this.#greeted([member.address]);
    this.#owner.unpark();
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
    const maxMs =
      this.#isHidden(member) && this.isIndirect ? RECONNECT_MS_HIDDEN : RECONNECT_MS_MAX;
    member.retryAt = now + Math.min(maxMs, Math.max(RECONNECT_MS_MIN, pause));
    this.#ready = this.#ready.filter((each) => each !== member);
    if (this.#leader === member) this.#forgetLeader();
    this.#greeted([member.address]);
  }

  /**
   * Whether a node belongs to another cluster. The first node to respond pins the cluster, so
   * clusters are never mixed.
   */
  #isForeign(cluster: SeenCluster): boolean {
    this.#cluster ??= cluster;
    return cluster.id !== this.#cluster.id;
  }

  /**
   * Closes the connection if the node belongs to another cluster. Returns whether it may be used.
   */
  #admit(member: Member, connection: Connection, clusterId: string | null): boolean {
    const { address } = member;
    if (clusterId === null) return true;
    const cluster = { id: clusterId, address };
    if (!this.#isForeign(cluster)) {
      member.isOwn = true;
      return true;
    }
    if (this.#options.clusterId !== undefined) {
      const message = `${address} is not the shard's cluster: after a restore, run balsa shards replace`;
      connection.close(new BalsaError("WRONG_CLUSTER", message, { facts: { endpoint: address } }));
      return false;
    }
    const own = this.#cluster ?? cluster;
    if (isSuccessor(own.id, clusterId)) {
      connection.close(oldNode(address));
      return false;
    }
    const isEndpoint = this.#options.endpoints.includes(address);
    // An old node has merely responded first, and no write can have reached its cluster.
    if (isEndpoint && isSuccessor(clusterId, own.id) && (!this.isGreeted || !this.#hasHadLeader)) {
      this.#cluster = cluster;
      for (const other of this.#members.values()) {
        if (other.isOwn && other !== member) other.connection?.close(oldNode(other.address));
        other.isOwn = other === member;
      }
      return true;
    }
    // If the node was only discovered, or was replaced by another cluster's node, the client
    // continues with the other nodes.
    let conflict: BalsaError | null = null;
    if (!member.isOwn && isEndpoint) {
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
  #mayUse(address: string | undefined): address is string {
    if (address === undefined) return false;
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
      member.overdue?.close(silentError(address));
      this.#members.delete(address);
      return;
    }
  }

  /** Whether the set contains all nodes that can be used now. */
  isEachAvoided(avoided: ReadonlySet<string>): boolean {
    return this.#ready.every(({ address }) => avoided.has(address));
  }

  /** Closes all connections. */
  async close(reason: BalsaError): Promise<void> {
    this.#closed = true;
    if (this.#searchTimer !== null) clearTimeout(this.#searchTimer);
    if (this.#greetingsTimer !== null) clearTimeout(this.#greetingsTimer);
    if (this.#membersTimer !== null) clearTimeout(this.#membersTimer);
    for (const { connection, overdue } of this.#members.values()) {
      connection?.close(reason);
      overdue?.close(reason);
    }
    this.#relay?.connection?.close(reason);
    for (const connection of this.#retired.keys()) connection.close(reason);
    // gRPC closes its sockets asynchronously.
    await nextTurn();
  }
}

function newMember(address: string): Member {
  return {
    address,
    connection: null,
    overdue: null,
    probing: false,
    failingSince: 0,
    retryAt: 0,
    lastError: null,
    lastFailedAt: 0,
    namedLeader: null,
    isOwn: false,
  };
}

function probeTimeoutMs({ roundTripMs }: Connection): number {
  return Math.max(PROBE_TIMEOUT_MS, PROBE_ROUND_TRIPS * roundTripMs);
}

function leastBusyOfTwo(ready: readonly Member[]): Connection | null {
  const one = ready[Math.floor(Math.random() * ready.length)]?.connection ?? null;
  const other = ready[Math.floor(Math.random() * ready.length)]?.connection ?? null;
  if (one === null || other === null) return one ?? other;
  return other.outstanding < one.outstanding ? other : one;
}

/**
 * Closing a connection discards the work of its transactions, so a silent leader gets as much time
 * as the oldest has taken. The election of another leader still closes the connection at once.
 */
function patientUntil(connection: Connection): number {
  const heardAt = connection.lastHeardAt;
  const since = connection
    .requests()
    .reduce((at, { heldSince = at }) => Math.min(at, heldSince), heardAt);
  return heardAt + Math.min(heardAt - since, PATIENCE_MS_MAX);
}

function silentError(address: string): BalsaError {
  return new BalsaError("UNAVAILABLE", `${address}: the node is not responding`, {
    facts: { endpoint: address },
  });
}

function join(errors: readonly BalsaError[]): string {
  return errors.map((error) => error.message).join("; ");
}
