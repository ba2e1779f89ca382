/** The transport for messages between the nodes of a cluster. Implemented in src/rpc/peer. */

import type { LogIndex, NodeId } from "../raft/entry.ts";
import type { Message } from "../raft/message.ts";
import type {
  ContentReport,
  Finding,
  Form,
  FormResult,
  Hello,
  RaftMessages,
  Taken,
} from "../wire/generated/messages.ts";
import type { Identity } from "./log.ts";

/** The fields of a hello message that the node provides; the transport adds the rest. */
export type PeerHello = Omit<Hello, TransportField | NullableField> & Pick<Identity, NullableField>;
type TransportField = "version" | "to" | "host" | "engine" | "extensions" | "run";
type NullableField = "clusterId" | "seed";

export interface FormRequest extends Form {
  readonly phase: "forming" | "formed";
}

/** The state of the sender's disk. */
export type DiskFacts = Pick<
  RaftMessages,
  "lowSpace" | "logWrites" | "capacityBytes" | "heldImages"
>;

/** Information about the sender that is included in each frame. */
export interface MessageFacts extends DiskFacts {
  /** The sender's wall clock. */
  readonly clockMs: number;
  /** The sender's incarnation, as given in the connection's hello. */
  readonly incarnation: string;
}

export interface TransportEvents {
  /**
   * Called when a peer's hello arrives. `route` is the dialed address, or undefined if the peer
   * initiated the connection.
   */
  hello(peer: PeerHello, route?: string): void;
  messages(from: NodeId, messages: readonly Message[], about: MessageFacts): void;
  /**
   * Whether the node would act on messages from this id. Large frames from other ids are dropped
   * without being decoded.
   */
  trusts(from: NodeId): boolean;
  /**
   * Called repeatedly while a large frame is arriving, which holds up all later messages from that
   * peer.
   */
  receiving(from: NodeId, incarnation: string): void;
  form(from: NodeId, request: FormRequest): void;
  formResult(from: NodeId, answer: FormResult): void;
  finding(from: NodeId, finding: Finding, incarnation: string): void;
  contentReport(from: NodeId, report: ContentReport, incarnation: string): void;
  /**
   * Called when an established connection to or from this peer closes. `crashed` means that it sent
   * no goodbye message. Called once for each connection.
   */
  disconnected(peer: NodeId, how: "crashed" | "goodbye"): void;
  /**
   * A connection attempt failed. `refused` means that nothing is listening, so the peer's process
   * is not running.
   */
  unreachable(peer: NodeId, how: "refused" | "other"): void;
  /**
   * Whether this peer should replace an already connected process that has the same id and the
   * given `incarnation`.
   */
  outranks(peer: PeerHello, incarnation: string): boolean;
  /**
   * Called when a peer refuses this process because it is already connected to another process with
   * the same id.
   */
  taken(from: NodeId, holder: Taken): void;
  /**
   * A peer with a revoked certificate is being refused.
   * @returns the index of the entry that removed the peer (to be sent to the peer), or 0 if the
   *   peer belongs to another cluster
   */
  revoked(peer: PeerHello): LogIndex;
  /** A peer has refused this node, because the entry at `index` removed it from the cluster. */
  removed(from: NodeId, index: LogIndex): void;
}

/**
 * Sends messages on a best-effort basis: they may be lost, duplicated or reordered, and are dropped
 * if a queue is full.
 */
export interface Transport {
  /** Whether every peer must prove its id with a certificate. */
  readonly isAuthenticated: boolean;
  start(events: TransportEvents, hello: () => PeerHello): void;
  /**
   * Maintains a connection to each of these peers. Each peer's HOST:PORT addresses are tried in
   * turn.
   */
  setPeers(peers: ReadonlyMap<NodeId, readonly string[]>): void;
  /**
   * Closes and refuses connections whose certificate names one of these nodes. Replaces the
   * previous list.
   */
  revoke(ids: readonly NodeId[]): void;
  send(to: NodeId, messages: readonly Message[], clockMs: number, disk?: DiskFacts): void;
  sendForm(to: NodeId, request: FormRequest): void;
  sendFormResult(to: NodeId, answer: FormResult): void;
  sendFinding(to: NodeId, finding: Finding): void;
  sendContentReport(to: NodeId, report: ContentReport): void;
  /** Sends a goodbye message to each peer and closes the connections. */
  stop(done: () => void): void;
}
