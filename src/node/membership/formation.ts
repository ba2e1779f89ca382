/**
 * Forms a new cluster from blank nodes, once (docs/decisions/membership.md).
 * When all listed peers are blank, the node with the lowest id proposes a cluster id. Each peer stores it as `forming` and
 * answers; after the last answer the proposer becomes `formed` and notifies the others. Nodes vote only when they are
 * formed. So a blank node that meets a formed one is new, or has lost its disk: it waits until that cluster admits it
 * (docs/decisions/membership.md).
 */

import type { Environment, Logger, Timer } from "../../ports/environment.ts";
import type { Identity, Log, Phase } from "../../ports/log.ts";
import type { FormRequest, PeerHello, Transport } from "../../ports/transport.ts";
import type { Configuration, NodeId } from "../../raft/entry.ts";
import { memberIds } from "../../raft/quorum.ts";
import type { Admission, FormResult, Taken } from "../../wire/generated/messages.ts";

export interface FormationParts {
  readonly environment: Environment;
  readonly logger: Logger;
  /** Founding members; empty for a node that waits to be added. */
  readonly members: readonly NodeId[];
  identity(): Identity;
  store(identity: Identity, done: () => void): void;
  readonly transport: Pick<Transport, "sendForm" | "sendFormResult">;
  configuration(): Configuration;
  /** This node is formed, and Raft can start. Called once. */
  formed(): void;
  /** `reason`: why this node cannot take part; empty: it can. */
  setUnavailable(reason: string | null): void;
  readonly log: Pick<Log, "distrust">;
}

/** A peer as of its last message. */
interface PeerView {
  readonly phase: Phase;
  readonly clusterId: string;
  /** It has the same founding members, and the same first state of the database. */
  readonly agrees: boolean;
}

const REPEAT_MS = 200;

export class Formation {
  readonly #parts: FormationParts;
  readonly #peers = new Map<NodeId, PeerView>();
  #storing = false;
  #timer: Timer | null = null;
  #announced = false;
  #hasLeader = false;
  #hasMetOtherCluster = false;

  constructor(parts: FormationParts) {
    this.#parts = parts;
  }

  start(): void {
    if (this.#parts.identity().phase === "formed") this.#announce();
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

  /** The cluster has made this node a member. It votes once it has the committed entries up to `votesFrom`. */
  #admitted(from: NodeId, request: FormRequest, { incarnation, votesFrom }: Admission): void {
    const identity = this.#parts.identity();
    const { clusterId, members } = request;
    const isOther = identity.clusterId !== "" && identity.clusterId !== clusterId;
    if (incarnation !== identity.incarnation || identity.phase === "forming" || isOther) return;
    // It was prepared with a database that is not this cluster's.
    if (identity.phase === "blank" && identity.seed !== "") return;
    this.#become({ ...identity, clusterId, phase: "formed", members, votesFrom }, () =>
      this.#answer(from),
    );
  }

  /** Requests a node's identity again. */
  ask(peer: NodeId): void {
    const { clusterId, phase, members } = this.#parts.identity();
    if (phase !== "formed") return;
    this.#parts.transport.sendForm(peer, { clusterId, phase, members });
  }

  /** Requests the identity and the configuration of every known peer. */
  askAll(): void {
    for (const peer of this.#peers.keys()) this.ask(peer);
  }

  formResult(from: NodeId, answer: FormResult): void {
    const view = { phase: answer.phase, clusterId: answer.clusterId, agrees: true };
    this.#peers.set(from, view);
    this.#advance();
  }

  /**
   * Another running process has this node's id. If it has the same incarnation as well, one of the two directories is a copy.
   * This one's log may lack entries that the other process has acknowledged since, so it must never be used.
   */
  taken({ address, incarnation }: Taken): void {
    const identity = this.#parts.identity();
    const { nodeId: id } = identity;
    const what = `node ${id} runs already, at ${address}: this second process with the id ${id}`;
    if (incarnation !== identity.incarnation) {
      const way = "Stop it, or start it with an unused id and --join";
      return this.#reportOtherCluster(
        `${what} is refused. ${way}; it gets the place of the other one if that is gone`,
      );
    }
    const way =
      "Delete the copy. If it is to replace the other one, stop that one first and start this one again";
    this.#parts.log.distrust(`${what} has a copy of its directory. ${way}: the leader readmits it`);
  }

  /** Reports why this node cannot take part in the peer's cluster, and what to do. */
  #explain(peer: PeerHello, membersAgree: boolean): void {
    const { clusterId, phase, seed } = this.#parts.identity();
    const sender = `node ${peer.id} at ${peer.address}`;
    // The first two reasons do not name the peer: each peer gives them, and they are logged once.
    if (phase === "blank" && peer.phase === "formed" && seed !== "") {
      this.#parts.setUnavailable(
        "this node's directory was prepared by balsa import, but the other nodes belong to the formed cluster " +
          `${peer.clusterId}: a file can only begin a new cluster. To join this one, start with an empty directory`,
      );
    } else if (phase === "blank" && peer.phase === "formed") {
      this.#parts.setUnavailable(
        `this node's directory is empty, and the other nodes belong to the formed cluster ${peer.clusterId}: waiting ` +
          "until its leader admits this node, by itself if the node was a member, else by balsa member add",
      );
    } else if (
      phase === "lost" &&
      peer.phase === "formed" &&
      ["", peer.clusterId].includes(clusterId)
    ) {
      this.#parts.setUnavailable(
        "this node's log was set aside: waiting until the leader readmits it",
      );
    } else if (phase === "formed" && peer.clusterId !== "" && peer.clusterId !== clusterId) {
      this.#reportOtherCluster(
        `WRONG_CLUSTER: this directory belongs to cluster ${clusterId}, but ${sender} to ${peer.clusterId}. ` +
          "Check --dir and --peers of both",
      );
    } else if (this.#mayForm && peer.phase !== "formed" && !membersAgree) {
      this.#parts.setUnavailable(
        `${sender} was started with --peers ${peer.members.join(",")}, this one with ` +
          `${this.#parts.members.join(",")}: a cluster forms only when all lists agree`,
      );
    } else if (this.#mayForm && peer.phase !== "formed" && peer.seed !== seed) {
      this.#parts.setUnavailable(
        `${sender} begins with ${describeSeed(peer.seed)}, this one with ${describeSeed(seed)}: a cluster forms only when ` +
          "all founders were prepared by balsa import from the same file, or none was. Stop the node that differs, " +
          "empty its directory, and prepare it like the others",
      );
    }
  }

  /** With a known leader, a node of another cluster is only worth a warning. */
  #reportOtherCluster(text: string): void {
    if (this.#hasLeader) return this.#parts.logger.warn({}, text);
    this.#hasMetOtherCluster = true;
    this.#parts.setUnavailable(text);
  }

  /** Called when a leader becomes known, or is lost. */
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
    const formedPeer = [...this.#peers.values()].some(
      (peer) => peer.phase === "formed" && peer.clusterId === identity.clusterId,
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

  /** A node that has met another formed cluster never forms a new one. */
  get #knowsOtherCluster(): boolean {
    const { clusterId } = this.#parts.identity();
    const views = [...this.#peers.values()];
    return views.some((peer) => peer.phase === "formed" && peer.clusterId !== clusterId);
  }

  /** Creates the cluster id, as the node with the lowest id. */
  #propose(identity: Identity, others: readonly NodeId[]): void {
    if (this.#knowsOtherCluster) return;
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

  /** Notifies the peers that are still forming that this node has formed. */
  #notifyForming(others: readonly NodeId[]): void {
    const identity = this.#parts.identity();
    const behind = others.filter((id) => {
      const view = this.#peers.get(id);
      return view?.phase === "forming" && view.clusterId === identity.clusterId;
    });
    this.#send(behind, identity);
  }

  /** Sends this node's identity, and repeats it until it is answered. */
  #send(peers: readonly NodeId[], { clusterId, phase, members }: Identity): void {
    if (peers.length === 0 || phase === "blank" || phase === "lost") return;
    const request = { clusterId, phase, members };
    for (const peer of peers) this.#parts.transport.sendForm(peer, request);
    this.#timer ??= this.#parts.environment.after(REPEAT_MS, () => {
      this.#timer = null;
      this.#advance();
    });
  }

  #become(identity: Identity, then: () => void): void {
    this.#storing = true;
    this.#parts.store(identity, () => {
      this.#storing = false;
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
    // The peers still have the old phase from the hello: a leader would assume that this node lost its disk.
    for (const peer of this.#peers.keys()) this.#answer(peer);
    this.#parts.setUnavailable(null);
    this.#parts.formed();
  }

  #answer(to: NodeId): void {
    const { clusterId, phase, votesFrom } = this.#parts.identity();
    const configuration = this.#parts.configuration();
    const current = { index: configuration.index, ids: memberIds(configuration) };
    this.#parts.transport.sendFormResult(to, {
      clusterId,
      phase,
      removedAt: 0,
      votesFrom,
      current,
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

function describeSeed(seed: string): string {
  return seed === "" ? "an empty database" : `the file of SHA-256 ${seed}`;
}
