/** Test helpers that run peer transports on loopback ports and record their events. */

import { connect, type Socket } from "node:net";
import { vi } from "vitest";
import { COMMAND_VERSION_MAX } from "../../src/model/command-versions.ts";
import type { Logger } from "../../src/ports/environment.ts";
import type {
  FormRequest,
  MessageFacts,
  PeerHello,
  TransportEvents,
} from "../../src/ports/transport.ts";
import type { NodeId } from "../../src/raft/entry.ts";
import type { Message } from "../../src/raft/message.ts";
import { type Address, formatAddress } from "../../src/rpc/addresses.ts";
import { Listener } from "../../src/rpc/listener.ts";
import type { PeerTiming } from "../../src/rpc/peer/peer-link.ts";
import { PeerTransport } from "../../src/rpc/peer/peer-transport.ts";
import type { Finding, FormResult, Taken } from "../../src/wire/generated/messages.ts";

export const SILENT: Logger = { debug() {}, info() {}, warn() {}, error() {} };

export type PeerEvent =
  | { readonly kind: "hello"; readonly peer: PeerHello }
  | {
      readonly kind: "messages";
      readonly from: NodeId;
      readonly messages: readonly Message[];
      readonly clockMs: number;
    }
  | { readonly kind: "form"; readonly from: NodeId; readonly request: FormRequest }
  | { readonly kind: "formResult"; readonly from: NodeId; readonly answer: FormResult }
  | { readonly kind: "finding"; readonly from: NodeId; readonly finding: Finding }
  | { readonly kind: "disconnected"; readonly peer: NodeId; readonly how: string }
  | { readonly kind: "unreachable"; readonly peer: NodeId; readonly how: string }
  | { readonly kind: "receiving"; readonly peer: NodeId }
  | { readonly kind: "taken"; readonly holder: Taken };

/** Records the events of a transport. */
export class EventRecorder implements TransportEvents {
  readonly seen: PeerEvent[] = [];
  /** The incarnations that are outranked by any other process with the same id. */
  readonly weak = new Set<string>();

  hello(peer: PeerHello): void {
    this.seen.push({ kind: "hello", peer });
  }
  messages(from: NodeId, messages: readonly Message[], { clockMs }: MessageFacts): void {
    this.seen.push({ kind: "messages", from, messages, clockMs });
  }
  form(from: NodeId, request: FormRequest): void {
    this.seen.push({ kind: "form", from, request });
  }
  formResult(from: NodeId, answer: FormResult): void {
    this.seen.push({ kind: "formResult", from, answer });
  }
  finding(from: NodeId, finding: Finding): void {
    this.seen.push({ kind: "finding", from, finding });
  }
  contentReport(): void {}
  disconnected(peer: NodeId, how: "crashed" | "goodbye"): void {
    this.seen.push({ kind: "disconnected", peer, how });
  }
  unreachable(peer: NodeId, how: "refused" | "other"): void {
    this.seen.push({ kind: "unreachable", peer, how });
  }
  outranks(_peer: PeerHello, incarnation: string): boolean {
    return this.weak.has(incarnation);
  }
  revoked(): number {
    return 0;
  }
  removed(): void {}
  readonly untrusted = new Set<NodeId>();
  trusts(peer: NodeId): boolean {
    return !this.untrusted.has(peer);
  }
  receiving(peer: NodeId): void {
    this.seen.push({ kind: "receiving", peer });
  }
  taken(_from: number, holder: Taken): void {
    this.seen.push({ kind: "taken", holder });
  }

  of<K extends PeerEvent["kind"]>(kind: K): Extract<PeerEvent, { kind: K }>[] {
    return this.seen.filter((event) => event.kind === kind) as Extract<PeerEvent, { kind: K }>[];
  }

  received(): Message[] {
    return this.of("messages").flatMap((event) => event.messages);
  }
}

export interface PeerNode {
  readonly id: NodeId;
  readonly transport: PeerTransport;
  readonly listener: Listener;
  readonly recorder: EventRecorder;
  hello: PeerHello;
}

export function helloOf(id: NodeId): PeerHello & { clusterId: string; seed: string } {
  return {
    id,
    clusterId: "c".repeat(32),
    phase: "formed",
    members: [1, 2, 3],
    incarnation: `${id}`.repeat(32),
    seed: "ef".repeat(32),
    votesFrom: 7,
    engineVersion: "engine 1",
    memoryBytes: 2 ** 29,
    commandVersion: COMMAND_VERSION_MAX,
    address: `127.0.0.1:${4000 + id}`,
  };
}

/** Waits until `check` no longer throws, for up to 50 seconds. */
export function eventually<T>(check: () => T | Promise<T>, intervalMs = 10): Promise<T> {
  return vi.waitFor(check, { interval: intervalMs, timeout: 50_000 });
}

const open: (() => Promise<void>)[] = [];

/** Runs the cleanups registered with `closeLater`. Call it from afterEach. */
export async function closeEverything(): Promise<void> {
  for (const close of open.splice(0).reverse()) await close();
}

export function closeLater(close: () => Promise<void>): void {
  open.push(close);
}

export async function bindListener(
  port = 0,
  silenceMs = 10_000,
  clientsMax = 1_000,
): Promise<Listener> {
  const listen: Address = { host: "127.0.0.1", port };
  const listener = await Listener.bind({ listen, logger: SILENT, silenceMs, clientsMax });
  closeLater(() => listener.close());
  return listener;
}

export interface PeerNodeOptions {
  readonly id: NodeId;
  readonly listener: Listener;
  readonly peers: ReadonlyMap<NodeId, string>;
  readonly timing?: Partial<PeerTiming>;
  readonly maxQueueBytes?: number;
  readonly logger?: Logger;
}

export function startPeerNode(options: PeerNodeOptions): PeerNode {
  const { id, listener, peers, timing = {}, maxQueueBytes, logger = SILENT } = options;
  const queue = maxQueueBytes === undefined ? {} : { maxQueueBytes };
  const transport = new PeerTransport({ id, peers, logger, timing, ...queue });
  const recorder = new EventRecorder();
  listener.open({
    http2: (socket) => socket.destroy(),
    peer: (socket) => transport.accept(socket),
  });
  const node: PeerNode = { id, transport, listener, recorder, hello: helloOf(id) };
  transport.start(recorder, () => node.hello);
  closeLater(() => stopTransport(transport));
  return node;
}

export function stopTransport(transport: PeerTransport): Promise<void> {
  return new Promise((resolve) => transport.stop(resolve));
}

/** Starts nodes 1 to `count` and waits until they are all connected to each other. */
export async function startPeers(
  count: number,
  timing: Partial<PeerTiming> = {},
): Promise<PeerNode[]> {
  const listeners: Listener[] = [];
  for (let at = 0; at < count; at++) listeners.push(await bindListener());
  const peers = new Map(listeners.map(({ address }, at) => [at + 1, formatAddress(address)]));
  const nodes = listeners.map((listener, at) => {
    return startPeerNode({ id: at + 1, listener, peers, timing });
  });
  await eventually(() => {
    for (const node of nodes) {
      const connected = [...node.transport.counts().values()].every((peer) => peer.connected);
      if (!connected) throw new Error(`node ${node.id} is not connected to all`);
    }
  });
  return nodes;
}

export async function dial(address: Address): Promise<Socket> {
  const socket = connect(address.port, address.host);
  closeLater(async () => {
    socket.destroy();
  });
  await new Promise<void>((resolve, reject) => {
    socket.once("connect", resolve);
    socket.once("error", reject);
  });
  socket.on("error", () => {});
  return socket;
}

/** Reads from the socket until the other end closes it. */
export function readAll(socket: Socket): Promise<Buffer> {
  const chunks: Buffer[] = [];
  socket.on("data", (chunk) => chunks.push(chunk));
  return new Promise((resolve) => socket.once("close", () => resolve(Buffer.concat(chunks))));
}

export function readIndex(from: NodeId, to: NodeId, context: number): Message {
  return { kind: "ReadIndex", from, to, term: 0, context };
}

export function appendEntries(from: NodeId, to: NodeId, payload: Uint8Array): Message {
  return {
    kind: "AppendEntries",
    from,
    to,
    term: 1,
    prevLogIndex: 0,
    prevLogTerm: 0,
    entries: [{ index: 1, term: 1, kind: "command", payload }],
    leaderCommit: 0,
  };
}
