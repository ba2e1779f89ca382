/**
 * Tracks the identity, addresses and version of every other node.
 * It determines which senders are accepted and which nodes the transport connects to.
 */

import type { Identity, Phase } from "../../ports/log.ts";
import type { PeerHello } from "../../ports/transport.ts";
import type { Configuration, LogIndex, NodeId } from "../../raft/entry.ts";
import { isMember, memberIds } from "../../raft/quorum.ts";
import type { FormResult } from "../../wire/generated/messages.ts";

/** The state of a connected peer, as reported in its last hello message. */
export interface PeerView {
  readonly phase: Phase;
  readonly clusterId: string | null;
  readonly incarnation: string;
  readonly address: string;
}

export interface PeerDirectoryOptions {
  readonly id: NodeId;
  readonly advertise: string;
  /** The HOST:PORT of each peer, keyed by id, as configured in this node's options. */
  readonly peers: ReadonlyMap<NodeId, string>;
}

/**
 * The highest `Command.version` that each peer has reported. If a restart forgot it, a member that
 * is down would count as not upgraded, and keep the cluster from using newer features.
 */
export interface PeerVersions {
  get(id: NodeId): number | undefined;
  set(id: NodeId, version: number): void;
  delete(id: NodeId): void;
}

/**
 * How many incarnations and dialed addresses are kept for each id. A peer can claim any number of
 * them.
 */
const RECENT_MAX = 8;

export class PeerDirectory {
  readonly #options: PeerDirectoryOptions;
  readonly #setPeers: (peers: ReadonlyMap<NodeId, readonly string[]>) => void;
  readonly #views = new Map<NodeId, PeerView>();
  /**
   * Each peer's last known incarnation. It is kept after a disconnect, to detect a disk that was
   * replaced in the meantime.
   */
  readonly #incarnations = new Map<NodeId, string>();
  /**
   * The log index from which each incarnation may vote. The outer key is the node id, because
   * incarnations can be spoofed.
   */
  readonly #admittedAt = new Map<NodeId, Map<string, LogIndex>>();
  /** The highest log index at which each node id was admitted to the cluster. */
  readonly #latest = new Map<NodeId, LogIndex>();
  /**
   * Each peer's per-request memory limit. Like the next four maps, it is kept after a disconnect.
   */
  readonly #memoryBytes = new Map<NodeId, number>();
  /** The address that each node advertises to clients. */
  readonly #addresses = new Map<NodeId, string>();
  /**
   * For each node, maps a dialed address to the address that the node advertised there. The two
   * differ behind a proxy.
   */
  readonly #advertisedAt = new Map<NodeId, Map<string, string>>();
  readonly #engineVersions = new Map<NodeId, string | null>();
  readonly #commandVersions: PeerVersions;
  /** What each peer has reported since its last hello. See `RaftMessages.held_images`. */
  readonly #heldImages = new Map<NodeId, number>();
  /**
   * Nodes that an operator is adding. The transport connects to them before they become members.
   */
  readonly #invited = new Map<NodeId, string>();
  /** Members that have stopped responding. Only the leader tracks this. */
  silent: ReadonlySet<NodeId> = new Set();
  #configuration: Configuration | null = null;
  #dialed: string | null = null;

  /** `setPeers` is called whenever the set of addresses to connect to changes. */
  constructor(
    options: PeerDirectoryOptions,
    setPeers: (peers: ReadonlyMap<NodeId, readonly string[]>) => void,
    commandVersions: PeerVersions = new Map(),
  ) {
    this.#options = options;
    this.#commandVersions = commandVersions;
    this.#setPeers = setPeers;
    this.#addresses.set(options.id, options.advertise);
  }

  /**
   * Records a peer's hello message. `route` is the dialed address and is omitted for an incoming
   * connection.
   * @returns true if the peer's incarnation has changed
   */
  hello(peer: PeerHello, route?: string): boolean {
    if (route !== undefined) setRecent(this.#advertisedAt, peer.id, route, peer.address);
    const { phase, clusterId, incarnation, address } = peer;
    const before = this.#incarnations.get(peer.id);
    this.#incarnations.set(peer.id, incarnation);
    if (phase === "formed") this.#setAdmission(peer.id, incarnation, peer.votesFrom);
    this.#views.set(peer.id, { phase, clusterId, incarnation, address });
    this.#addresses.set(peer.id, address);
    this.#memoryBytes.set(peer.id, peer.memoryBytes || Number.POSITIVE_INFINITY);
    this.#engineVersions.set(peer.id, peer.engineVersion || null);
    this.#commandVersions.set(peer.id, peer.commandVersion ?? 0);
    this.#heldImages.delete(peer.id);
    this.#dial();
    return before !== undefined && before !== incarnation;
  }

  /** Updates a peer's phase, which may have changed since its hello message. */
  formResult(peer: NodeId, { phase, clusterId, votesFrom }: FormResult): void {
    const view = this.#views.get(peer);
    if (view === undefined) return;
    this.#views.set(peer, { ...view, phase, clusterId });
    this.#setAdmission(peer, view.incarnation, votesFrom);
  }

  /** Sets a peer's phase to `formed`, because only nodes in that phase send Raft messages. */
  takesPart(peer: NodeId, incarnation: string, clusterId: string | null): void {
    const view = this.#views.get(peer);
    if (view === undefined || view.phase === "formed" || view.incarnation !== incarnation) return;
    this.#views.set(peer, { ...view, phase: "formed", clusterId });
  }

  gone(peer: NodeId): void {
    this.#views.delete(peer);
    this.#dial();
  }

  /**
   * Discards what a disconnected peer has reported, unless the peer is a member, invited or listed
   * in the options.
   */
  forget(peer: NodeId): void {
    if (this.isMember(peer) || this.#invited.has(peer) || this.#options.peers.has(peer)) return;
    const identities = [this.#incarnations, this.#admittedAt, this.#latest];
    const facts = [this.#memoryBytes, this.#addresses, this.#advertisedAt, this.#heldImages];
    const versions = [this.#engineVersions, this.#commandVersions];
    for (const map of [...identities, ...facts, ...versions]) map.delete(peer);
  }

  /**
   * Returns a peer's state, or null if the peer is not connected or its data directory has been
   * replaced.
   */
  view(peer: NodeId): PeerView | null {
    const view = this.#views.get(peer);
    if (view === undefined || (view.phase === "formed" && this.#isReplaced(peer, view)))
      return null;
    return view;
  }

  /** Returns the connected nodes that belong to a cluster. */
  formed(): { readonly id: NodeId; readonly clusterId: string }[] {
    return [...this.#views].flatMap(([id, { phase, clusterId }]) =>
      phase === "formed" && clusterId !== null ? { id, clusterId } : [],
    );
  }

  /**
   * Returns the connected nodes from this cluster that are no longer members or whose data
   * directory has been replaced.
   */
  formerMembers(clusterId: string | null): NodeId[] {
    if (this.#configuration === null) return [];
    const members = memberIds(this.#configuration);
    const formed = [...this.#views].filter(
      ([, view]) => view.phase === "formed" && view.clusterId === clusterId,
    );
    const former = formed.filter(
      ([id, view]) => !members.includes(id) || this.#isReplaced(id, view),
    );
    return former.map(([id]) => id);
  }

  /** Whether the peer has joined the cluster and is connected and responsive. */
  isConnected(peer: NodeId): boolean {
    return this.view(peer)?.phase === "formed" && !this.silent.has(peer);
  }

  /**
   * Returns false if the sender belongs to another cluster or is running on a replaced data
   * directory (trap A12).
   */
  admits(peer: NodeId, incarnation: string, { clusterId }: Identity): boolean {
    const its = this.#views.get(peer)?.clusterId ?? null;
    if (its !== null && its !== clusterId) return false;
    return !this.#isReplaced(peer, { incarnation });
  }

  /**
   * Whether this id is in the configuration and the incarnation, if given, has not been replaced.
   * TLS ties the id to the peer's certificate. Always false until Raft has started, because
   * founding members may since have been removed.
   */
  isMember(peer: NodeId, incarnation?: string): boolean {
    if (this.#configuration === null || !isMember(this.#configuration, peer)) return false;
    return incarnation === undefined || !this.#isReplaced(peer, { incarnation });
  }

  /**
   * Whether a process may displace a connected process that has the same id and the incarnation
   * `other`.
   * A replacement data directory takes precedence over the old one, and a member's directory over
   * an empty one.
   */
  outranks({ id, phase, incarnation, votesFrom }: PeerHello, other: string): boolean {
    const isReplaced = this.#isReplaced(id, { incarnation }, votesFrom);
    if (isReplaced !== this.#isReplaced(id, { incarnation: other })) return !isReplaced;
    const view = this.#views.get(id);
    const isEmpty =
      view?.incarnation === other && (view.phase === "blank" || view.phase === "lost");
    return phase === "formed" && isEmpty;
  }

  /**
   * Whether this data directory has been replaced. If two directories share a node id, the one
   * admitted later wins. This node's configuration may be out of date, so a directory that is not
   * listed in it counts as the replacement if it was admitted after that configuration, and as
   * replaced if it was admitted before.
   */
  #isReplaced(
    peer: NodeId,
    { incarnation }: { readonly incarnation: string },
    admittedAt: LogIndex = this.#admittedAt.get(peer)?.get(incarnation) ?? 0,
  ): boolean {
    const { records, index } = this.#configuration ?? { records: [], index: 0 };
    const expected = records.find(({ id }) => id === peer)?.incarnation ?? null;
    const isNamed = expected === incarnation;
    const votesFrom = Math.max(admittedAt, isNamed ? index : 0);
    if (votesFrom < (this.#latest.get(peer) ?? 0)) return true;
    return expected !== null && !isNamed && votesFrom <= index;
  }

  /**
   * Whether this node knows the log index at which this incarnation was admitted to the cluster.
   */
  knowsAdmission(peer: NodeId, incarnation: string): boolean {
    return this.#admittedAt.get(peer)?.has(incarnation) === true;
  }

  #setAdmission(peer: NodeId, incarnation: string, votesFrom: LogIndex): void {
    setRecent(this.#admittedAt, peer, incarnation, votesFrom);
    this.#latest.set(peer, Math.max(votesFrom, this.#latest.get(peer) ?? 0));
  }

  /** Returns a peer's last known engine version, or null if it has not reported one. */
  versionOf(id: NodeId): string | null {
    return this.#engineVersions.get(id) ?? null;
  }

  /** Whether a peer has reported that it can apply entries with this `Command.version`. */
  canApply(id: NodeId, version: number): boolean {
    return (this.#commandVersions.get(id) ?? 0) >= version;
  }

  /** Whether a peer has reported a lower `Command.version`. */
  isOlder(id: NodeId, version: number): boolean {
    return (this.#commandVersions.get(id) ?? version) < version;
  }

  reportedImages(id: NodeId, count = 0): void {
    this.#heldImages.set(id, count);
  }

  heldImagesOf(id: NodeId): number {
    return this.#heldImages.get(id) ?? 0;
  }

  /**
   * Returns the lowest per-request memory limit of all members, so that every member can apply the
   * leader's writes.
   */
  leastMemoryBytes(own: number): number {
    const members = this.#configuration === null ? [] : memberIds(this.#configuration);
    const limits = members.map((id) => this.#memoryBytes.get(id) ?? Number.POSITIVE_INFINITY);
    return Math.min(own, ...limits);
  }

  /** Returns the address that a node advertises to clients, or null if it is unknown. */
  addressOf(id: NodeId): string | null {
    const record = this.#configuration?.records.find((one) => one.id === id);
    return this.#addresses.get(id) ?? record?.address ?? this.#options.peers.get(id) ?? null;
  }

  /** Returns the address that this node uses to reach a peer, or null if it is unknown. */
  routeTo(id: NodeId): string | null {
    return this.#routesTo(id)[0] ?? null;
  }

  /**
   * Returns the addresses to dial. The configured address comes first, because there may be a proxy
   * between the nodes. The peer may have moved, so its advertised address is also tried until one
   * of the two succeeds.
   */
  #routesTo(id: NodeId): readonly string[] {
    const record = this.#configuration?.records.find((one) => one.id === id)?.address;
    const advertised = this.#addresses.get(id) ?? record;
    const given = this.#options.peers.get(id) ?? this.#invited.get(id) ?? record ?? advertised;
    const routes = [...new Set([given, advertised])].filter((route) => route !== undefined);
    const proven = routes.find((route) => this.#advertisedAt.get(id)?.get(route) === advertised);
    return proven === undefined ? routes : [proven];
  }

  /**
   * Returns a peer's new address if the old one no longer works, or null if the peer has not moved.
   */
  movedTo(id: NodeId): string | null {
    const record = this.#configuration?.records.find((one) => one.id === id)?.address;
    const own = this.#addresses.get(id);
    if (own === undefined) return null;
    const known = record ?? this.#options.peers.get(id);
    const isReached = this.#advertisedAt.get(id)?.get(own) === own && this.routeTo(id) === own;
    return known !== own && isReached ? own : null;
  }

  /** Connects to the members of this configuration. */
  configure(configuration: Configuration): void {
    this.#configuration = configuration;
    this.#dial();
  }

  invite(id: NodeId, address: string): void {
    this.#invited.set(id, address);
    // A previously removed node with the same id may have had a different address.
    if (!this.#views.has(id)) this.#addresses.delete(id);
    this.#dial();
  }

  isInvited(id: NodeId): boolean {
    return this.#invited.has(id);
  }

  uninvite(id: NodeId): void {
    if (this.#invited.delete(id)) this.#dial();
  }

  #dial(): void {
    const configuration = this.#configuration;
    const ids = new Set(
      configuration === null ? this.#options.peers.keys() : memberIds(configuration),
    );
    for (const id of this.#invited.keys()) ids.add(id);
    // Either node may be lagging, and so may not know yet whether the peer is a voter.
    for (const [id, view] of this.#views) if (view.phase === "formed") ids.add(id);
    ids.delete(this.#options.id);
    const routes = [...ids].map((id) => [id, this.#routesTo(id)] as const);
    const peers = new Map(routes.filter(([, addresses]) => addresses.length > 0));
    const dialed = JSON.stringify([...peers]);
    if (dialed === this.#dialed) return;
    this.#dialed = dialed;
    this.#setPeers(peers);
  }
}

/** Sets one of a node's entries, and evicts its oldest entry if it has too many. */
function setRecent<T>(all: Map<NodeId, Map<string, T>>, id: NodeId, key: string, value: T): void {
  const others = [...(all.get(id) ?? [])].filter(([other]) => other !== key);
  all.set(id, new Map([...others.slice(1 - RECENT_MAX), [key, value]]));
}
