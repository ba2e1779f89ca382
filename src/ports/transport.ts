/** Messages between the nodes of a cluster. src/rpc/peer implements it. */

import type { LogIndex, NodeId } from "../raft/entry.ts";
import type { Message } from "../raft/message.ts";
import type {
  Finding,
  Form,
  FormResult,
  Hello,
  RaftMessages,
  Taken,
} from "../wire/generated/messages.ts";

/** The part of a hello that the node provides; the transport adds the rest. */
export type PeerHello = Omit<Hello, "version" | "to" | "host" | "engine" | "extensions" | "run">;

export interface FormRequest extends Form {
  readonly phase: "forming" | "formed";
}

/** The state of the sender's disk. */
export type DiskFacts = Pick<RaftMessages, "lowSpace" | "logWrites" | "capacityBytes">;

/** Facts about the sender, sent with each frame. */
export interface MessageFacts extends DiskFacts {
  /** The sender's wall clock. */
  readonly clockMs: number;
  /** The same as in the hello of the connection. */
  readonly incarnation: string;
}

export interface TransportEvents {
  /** `route`: the address that this node has dialed; undefined: the peer has connected to this node. */
  hello(peer: PeerHello, route?: string): void;
  messages(from: NodeId, messages: readonly Message[], about: MessageFacts): void;
  form(from: NodeId, request: FormRequest): void;
  formResult(from: NodeId, answer: FormResult): void;
  finding(from: NodeId, finding: Finding, incarnation: string): void;
  /**
   * An established connection to or from this peer has ended. `crashed`: without a goodbye.
   * Called once for each connection.
   */
  disconnected(peer: NodeId, how: "crashed" | "goodbye"): void;
  /** Connecting failed. `refused`: nothing listens there, so the process is not running. */
  unreachable(peer: NodeId, how: "refused" | "other"): void;
  /** Whether this process replaces a connected one with the same id and the directory `incarnation`. */
  outranks(peer: PeerHello, incarnation: string): boolean;
  /** A peer refuses this process: another running process with the same id is connected to it. */
  taken(from: NodeId, holder: Taken): void;
  /**
   * A peer with a revoked certificate is being refused.
   * @returns the entry since which it is not a member, to be sent to it; 0: it belongs to another cluster
   */
  revoked(peer: PeerHello): LogIndex;
  /** A peer refuses this node, which is not a member since this entry. */
  removed(from: NodeId, index: LogIndex): void;
}

/** Sends messages with best effort: they may be lost, repeated or reordered. Queues are bounded, and drop the rest. */
export interface Transport {
  start(events: TransportEvents, hello: () => PeerHello): void;
  /** Keeps a connection to each of these peers. Their addresses, HOST:PORT, are tried in turn. */
  setPeers(peers: ReadonlyMap<NodeId, readonly string[]>): void;
  /** Closes and refuses connections whose certificate names one of these nodes. Replaces the previous list. */
  revoke(ids: readonly NodeId[]): void;
  send(to: NodeId, messages: readonly Message[], clockMs: number, disk?: DiskFacts): void;
  sendForm(to: NodeId, request: FormRequest): void;
  sendFormResult(to: NodeId, answer: FormResult): void;
  sendFinding(to: NodeId, finding: Finding): void;
  /** Says goodbye and closes. */
  stop(done: () => void): void;
}
