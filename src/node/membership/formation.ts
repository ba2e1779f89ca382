/**
 * Bootstraps a new cluster from blank nodes (docs/decisions/consensus.md#founding).
 * When all listed peers are `blank`, the node with the lowest id proposes a cluster id, but only if
 * an operator has seeded its directory or run `balsa found` on it. Each peer stores the id, enters
 * the `forming` phase and acknowledges. Once all have done so, the proposer enters the `formed`
 * phase and notifies the others. Only `formed` nodes vote. A `blank` node that finds an existing
 * cluster is either new or has lost its disk, so it waits to be admitted.
 */

import type { Environment, Logger, Timer } from "../../ports/environment.ts";
import type { Identity, Log, Phase } from "../../ports/log.ts";
import type { FormRequest, PeerHello, Transport } from "../../ports/transport.ts";
import type { NodeId } from "../../raft/entry.ts";
import type { Admission, FormResult, Taken } from "../../wire/generated/messages.ts";
import type { PeerTrust } from "./peer-trust.ts";

/** An operator's request to found an empty cluster, which may arrive while the node is running. */
export interface FoundingRequest {
  /** Why the node must not found a cluster, as of the last check, or null if it may. */
  readonly obstacle: { readonly text: string; readonly isError: boolean } | null;
  /** Starts to update `obstacle`. */
  check(): unknown;
  /** Durably discards the request, if there is one. */
  remove(): void;
}

export interface FormationParts {
  readonly founding: FoundingRequest;
  readonly environment: Environment;
  readonly logger: Logger;
  /** The founding members, or an empty list if the node is waiting to be added to a cluster. */
  readonly members: readonly NodeId[];
  identity(): Identity;
  store(identity: Identity, done: () => void): void;
  readonly transport: Pick<Transport, "sendForm" | "sendFormResult">;
  readonly trust: Pick<PeerTrust, "trusts" | "current">;
  /** Called once, when this node has entered the `formed` phase and Raft can start. */
  formed(): void;
  /** Sets the reason why this node cannot participate in the cluster. Pass null to clear it. */
  setUnavailable(reason: string | null, logLevel?: "info"): void;
  readonly log: Pick<Log, "distrust">;
}

/** A peer's state as of its last message. */
interface PeerView {
  readonly phase: Phase;
  readonly clusterId: string | null;
  /** Whether the peer has the same founding members and the same initial database. */
  readonly agrees: boolean;
}

const REPEAT_MS = 200;

export class Formation {
  readonly #parts: FormationParts;
  readonly #peers = new Map<NodeId, PeerView>();
  #storing = false;
  #timer: Timer | null = null;
  /** The last obstacle to founding that was reported. */
  #obstacle: string | null = null;
  #announced = false;
  #hasLeader = false;
  #hasMetOtherCluster = false;

  constructor(parts: FormationParts) {
    this.#parts = parts;
  }

  start(): void {
    const { phase, seed, nodeId } = this.#parts.identity();
    const [first = nodeId] = this.#parts.members;
    if (phase === "formed") this.#announce();
    if (phase !== "blank") this.#parts.founding.remove();
    else if (seed === null && first !== nodeId) {
      const text =
        "this node's directory is empty: waiting to join its peers' cluster, " +
        `or for node ${first} to found a new one (balsa found)`;
      this.#parts.logger.info({}, text);
    }
    this.#advance();
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
    this.#storing = true;
  }

  hello(peer: PeerHello): void {
    const mine = this.#parts.members;
    const membersAgree =
      peer.members.length === mine.length && peer.members.every((id, at) => id === mine[at]);
    const agrees = membersAgree && peer.seed === this.#parts.identity().seed;
    // A request that has met another cluster must not take effect when that cluster is lost.
    const hasMetCluster = peer.phase === "formed" || this.#knowsOtherCluster;
    if (this.#mayForm && hasMetCluster) this.#parts.founding.remove();
    this.#peers.set(peer.id, { phase: peer.phase, clusterId: peer.clusterId, agrees });
    this.#explain(peer, membersAgree);
    this.#advance();
  }

  form(from: NodeId, request: FormRequest): void {
    const identity = this.#parts.identity();
    const { clusterId, phase, members } = request;
    if (this.#storing) return;
    const own = identity.clusterId === clusterId;
    if (identity.phase === "formed") {
      if (own) this.#answer(from);
      return;
    }
    if (request.admission !== undefined) return this.#admitted(from, request, request.admission);
    if (identity.phase === "lost" || this.#knowsOtherCluster) return;
    const agrees = this.#peers.get(from)?.agrees === true;
    const proposed = phase === "forming" && from === this.#parts.members[0] && agrees;
    const listed = members.length === this.#parts.members.length;
    if (proposed && listed && members.every((id, at) => id === this.#parts.members[at])) {
      this.#become({ ...identity, clusterId, phase: "forming", members }, () => this.#answer(from));
    } else if (phase === "formed" && own && identity.phase === "forming") {
      this.#become({ ...identity, phase: "formed" }, () => this.#answer(from));
    }
  }

  /**
   * Handles this node's admission to the cluster. The node starts voting once it has committed the
   * log up to `votesFrom`.
   */
  #admitted(from: NodeId, request: FormRequest, { incarnation, votesFrom }: Admission): void {
    const identity = this.#parts.identity();
    const { clusterId, members } = request;
    const isOther = identity.clusterId !== null && identity.clusterId !== clusterId;
    if (incarnation !== identity.incarnation || identity.phase === "forming" || isOther) return;
    // This node was seeded with a database that does not belong to this cluster.
    if (identity.phase === "blank" && identity.seed !== null) return;
    this.#become({ ...identity, clusterId, phase: "formed", members, votesFrom }, () =>
      this.#answer(from),
    );
  }

  /**
   * Discards a disconnected peer's state, unless it is the evidence that keeps this node from
   * forming a second cluster.
   */
  forget(peer: NodeId): void {
    const isEvidence = this.#mayForm && this.#peers.get(peer)?.phase === "formed";
    if (!isEvidence && !this.#parts.members.includes(peer)) this.#peers.delete(peer);
  }

  /** Asks a peer to resend its identity. */
  ask(peer: NodeId): void {
    const { clusterId, phase, members } = this.#parts.identity();
    if (clusterId === null || phase !== "formed") return;
    this.#parts.transport.sendForm(peer, { clusterId, phase, members });
  }

  formResult(from: NodeId, answer: FormResult): void {
    const view = { phase: answer.phase, clusterId: answer.clusterId, agrees: true };
    this.#peers.set(from, view);
    this.#advance();
  }

  /**
   * Handles a report that another process is using this node's id. If the incarnation also matches,
   * one data directory is a copy of the other. This node's log may then lack entries that the other
   * process has acknowledged, so the log must never be used.
   */
  taken({ address, incarnation }: Taken): void {
    const identity = this.#parts.identity();
    const { nodeId: id } = identity;
    const what = `node ${id} is already running at ${address}: this second process with the id ${id}`;
    if (incarnation !== identity.incarnation) {
      const remedy = "Stop it, or start it with an unused id and --join";
      return this.#reportOtherCluster(
        `${what} is refused. ${remedy}. If the other process exits, this one will replace it`,
      );
    }
    const remedy =
      "Delete the copy. To replace the other process instead, stop it first and then restart this one";
    this.#parts.log.distrust(
      `${what} has a copy of its directory. ${remedy}, and the leader will readmit it`,
    );
  }

  /** Reports why this node cannot join the peer's cluster and how to fix the problem. */
  #explain(peer: PeerHello, membersAgree: boolean): void {
    const { clusterId, phase, seed } = this.#parts.identity();
    const sender = `node ${peer.id} at ${peer.address}`;
    // The first two messages omit the peer's id so that they are logged only once, rather than once
    // per peer.
    if (phase === "blank" && peer.phase === "formed" && seed !== null) {
      this.#parts.setUnavailable(
        "this node's directory was prepared by balsa restore or balsa import, which can only start a new cluster, but " +
          `the other nodes belong to cluster ${peer.clusterId}. To join it, start with an empty directory. ` +
          "To bring back earlier data while the cluster runs, use balsa database rewind",
      );
    } else if (phase === "blank" && peer.phase === "formed") {
      this.#parts.setUnavailable(
        `this node's directory is empty, and the other nodes belong to the existing cluster ${peer.clusterId}: waiting ` +
          "for the leader to admit this node, which is automatic for an existing member and otherwise requires " +
          "balsa member add. With TLS, this node must also know a current member, from --peers or balsa member vouch",
        "info",
      );
    } else if (
      phase === "lost" &&
      peer.phase === "formed" &&
      [null, peer.clusterId].includes(clusterId)
    ) {
      this.#parts.setUnavailable(
        "this node's log was set aside: waiting for the leader to readmit the node",
      );
    } else if (phase === "formed" && peer.clusterId !== null && peer.clusterId !== clusterId) {
      const text =
        `WRONG_CLUSTER: this directory belongs to cluster ${clusterId}, but ${sender} belongs to ${peer.clusterId}. ` +
        "Check --dir and --peers on both nodes";
      const { members, trust, logger } = this.#parts;
      if (members.includes(peer.id) || trust.trusts(peer.id)) this.#reportOtherCluster(text);
      else logger.warn({}, text);
    } else if (this.#mayForm && peer.phase !== "formed" && !membersAgree) {
      if (this.#obstacle !== null) return;
      this.#parts.setUnavailable(
        `${sender} was started with --peers ${peer.members.join(",")}, but this node was started with ` +
          `${this.#parts.members.join(",")}: a cluster forms only when all lists agree`,
      );
    } else if (this.#mayForm && peer.phase !== "formed" && peer.seed !== seed) {
      this.#parts.setUnavailable(
        `${sender} starts from ${describeSeed(peer.seed)}, but this node starts from ${describeSeed(seed)}: a cluster ` +
          "forms only if balsa import or balsa restore has given all founding nodes the same data, or none. Stop the node " +
          "that differs, empty its directory, and prepare it like the others",
      );
    }
  }

  /**
   * Reports a conflict with another node. If a leader is known, the conflict is only logged as a
   * warning.
   */
  #reportOtherCluster(text: string): void {
    if (this.#hasLeader) return this.#parts.logger.warn({}, text);
    this.#hasMetOtherCluster = true;
    this.#parts.setUnavailable(text);
  }

  /** Called when this node learns of a leader or loses its leader. */
  leaderChanged(isKnown: boolean): void {
    this.#hasLeader = isKnown;
    if (!isKnown || !this.#hasMetOtherCluster) return;
    this.#hasMetOtherCluster = false;
    this.#parts.setUnavailable(null);
  }

  #advance(): void {
    if (this.#storing) return;
    const identity = this.#parts.identity();
    const others = this.#parts.members.filter((id) => id !== identity.nodeId);
    if (identity.phase === "formed") return this.#notifyForming(others);
    const formedPeer = [...this.#peers].some(
      ([id, { phase, clusterId }]) =>
        phase === "formed" && clusterId === identity.clusterId && this.#parts.trust.trusts(id),
    );
    if (identity.phase === "forming" && formedPeer) {
      return this.#become({ ...identity, phase: "formed" }, () => {});
    }
    if (this.#mayForm && identity.nodeId === this.#parts.members[0]) {
      this.#propose(identity, others);
    }
  }

  get #mayForm(): boolean {
    const { phase } = this.#parts.identity();
    return phase === "blank" || phase === "forming";
  }

  /**
   * Whether this node has seen another existing cluster, in which case it must never form a new
   * one.
   */
  get #knowsOtherCluster(): boolean {
    const { clusterId } = this.#parts.identity();
    const views = [...this.#peers.values()];
    return views.some((peer) => peer.phase === "formed" && peer.clusterId !== clusterId);
  }

  /** Proposes a cluster id. Only the node with the lowest id does this. */
  #propose(identity: Identity, others: readonly NodeId[]): void {
    if (this.#knowsOtherCluster) return;
    if (identity.phase === "blank" && identity.seed === null && !this.#mayFound()) return;
    const views = others.map((id) => this.#peers.get(id));
    const willing = (view: PeerView | undefined) =>
      view?.agrees === true && (view.phase === "blank" || view.phase === "forming");
    if (!views.every(willing)) return;
    if (identity.phase === "blank") {
      const clusterId = this.#newClusterId();
      const { members } = this.#parts;
      return this.#become({ ...identity, clusterId, phase: "forming", members }, () => {});
    }
    const stored = (view: PeerView | undefined) =>
      view?.phase === "forming" && view.clusterId === identity.clusterId;
    if (views.every(stored)) return this.#become({ ...identity, phase: "formed" }, () => {});
    const behind = others.filter((_, at) => !stored(views[at]));
    this.#send(behind, identity);
  }

  /** Whether an operator has asked for an empty cluster. If not, reports that and checks again. */
  #mayFound(): boolean {
    const { founding, setUnavailable } = this.#parts;
    const { text = null, isError = false } = founding.obstacle ?? {};
    if (text !== this.#obstacle) setUnavailable(text, isError ? undefined : "info");
    this.#obstacle = text;
    if (text === null) return true;
    founding.check();
    this.#advanceLater();
    return false;
  }

  /** Notifies peers that are still in the `forming` phase that the cluster has been formed. */
  #notifyForming(others: readonly NodeId[]): void {
    const identity = this.#parts.identity();
    const behind = others.filter((id) => {
      const view = this.#peers.get(id);
      return view?.phase === "forming" && view.clusterId === identity.clusterId;
    });
    this.#send(behind, identity);
  }

  /** Sends this node's identity to the given peers, retrying until they acknowledge it. */
  #send(peers: readonly NodeId[], { clusterId, phase, members }: Identity): void {
    if (peers.length === 0 || clusterId === null || phase === "blank" || phase === "lost") return;
    const request = { clusterId, phase, members };
    for (const peer of peers) this.#parts.transport.sendForm(peer, request);
    this.#advanceLater();
  }

  #advanceLater(): void {
    this.#timer ??= this.#parts.environment.after(REPEAT_MS, () => {
      this.#timer = null;
      this.#advance();
    });
  }

  #become(identity: Identity, then: () => void): void {
    this.#storing = true;
    this.#parts.store(identity, () => {
      this.#storing = false;
      this.#parts.founding.remove();
      const { clusterId, phase } = identity;
      this.#parts.logger.info({ clusterId, phase }, "cluster formation");
      then();
      if (phase === "formed") this.#announce();
      this.#advance();
    });
  }

  #announce(): void {
    if (this.#announced) return;
    this.#announced = true;
    // Peers still have the old phase from this node's hello message, which a leader would mistake
    // for a lost disk.
    for (const peer of this.#peers.keys()) this.#answer(peer);
    this.#parts.setUnavailable(null);
    this.#parts.formed();
  }

  #answer(to: NodeId): void {
    const { clusterId, phase, votesFrom } = this.#parts.identity();
    if (clusterId === null) return;
    this.#parts.transport.sendFormResult(to, {
      clusterId,
      phase,
      removedAt: 0,
      votesFrom,
      current: this.#parts.trust.current(),
    });
  }

  #newClusterId(): string {
    let id = "";
    while (id.length < 32) {
      id += Math.floor(this.#parts.environment.random() * 2 ** 32)
        .toString(16)
        .padStart(8, "0");
    }
    return id;
  }
}

function describeSeed(seed: string | null): string {
  return seed === null ? "an empty database" : `the file with SHA-256 ${seed}`;
}
