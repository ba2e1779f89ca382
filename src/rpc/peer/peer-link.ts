/** The outgoing connection to one peer, which carries this node's messages. Reconnects with exponential backoff. */

import type { Socket } from "node:net";
import type { Logger } from "../../ports/environment.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";
import { backoffMs } from "../../std/backoff.ts";
import { Histogram } from "../../std/metrics.ts";
import type { Hello, Taken } from "../../wire/generated/messages.ts";
import type { PeerMessage } from "../../wire/peer-codec.ts";
import {
  decodePeerFrame,
  encodePeerFrame,
  encodeRaftFrames,
  FRAME_BYTES_MAX,
  PEER_MAGIC,
  PEER_VERSION,
  type RaftFrame,
} from "../../wire/peer-codec.ts";
import type { SenderFacts } from "../../wire/raft-codec.ts";
import { type Address, formatAddress } from "../addresses.ts";
import { type Dialing, dialNode } from "../dial.ts";
import { FrameConnection, type FrameConnectionEvents } from "../frame-connection.ts";
import type { NodeTls } from "../node-tls.ts";
import { type Platform, platformConflict } from "./platform.ts";

export type PeerConnection = FrameConnection<PeerMessage>;

/** Largest frame before a peer has identified itself. */
const HELLO_BYTES_MAX = 64 * 1024;

/** Times in milliseconds. */
export interface PeerTiming {
  /** First wait before dialing again; doubles from failure to failure, with jitter. Default 20. */
  readonly redialMinMs: number;
  /** Longest wait while nothing listens there: failover depends on it. Default 100. */
  readonly refusedMaxMs: number;
  /** Longest wait after any other failure. Default 500. */
  readonly redialMaxMs: number;
  /** Time limit for connecting and the exchange of hellos together. Default 3,000. */
  readonly helloMs: number;
  /** Time between two pings; after three without an answer the peer counts as disconnected. Default 1,000. */
  readonly pingMs: number;
  /** How long a goodbye may take. Default 500. */
  readonly goodbyeMs: number;
}

export interface PeerLinkEvents {
  /** Whether the process that answers may speak for the peer's id. */
  accepts(hello: Hello): boolean;
  /** Connected at this address, and the peer's identity is confirmed. */
  established(hello: Hello, route: string): void;
  /** The peer knows another process by this node's id. */
  taken(holder: Taken): void;
  /** The peer refuses this node, which is not a member since this entry. */
  removed(index: LogIndex): void;
  /** An established connection ended. */
  lost(how: "crashed" | "goodbye"): void;
  failed(how: "refused" | "other"): void;
}

export interface PeerLinkParts {
  readonly peer: NodeId;
  /** At least one; tried in turn. */
  readonly addresses: readonly Address[];
  readonly timing: PeerTiming;
  readonly tls: NodeTls | null;
  /** Bytes waiting for the kernel; a frame that would exceed it is dropped. */
  readonly maxQueueBytes: number;
  readonly logger: Logger;
  readonly random: () => number;
  readonly platform: Platform;
  /** This node's hello, encoded, to that peer. */
  readonly hello: () => Buffer;
  readonly events: PeerLinkEvents;
}

/** Messages dropped since the start, by reason. */
export interface PeerLinkCounts {
  readonly sentMessages: number;
  readonly sentBytes: number;
  readonly droppedDown: number;
  readonly droppedFull: number;
}

type State =
  | { readonly kind: "stopped" }
  | { readonly kind: "waiting"; readonly timer: NodeJS.Timeout }
  /** `held`: frames that were sent before the connection was established. */
  | {
      readonly kind: "dialing";
      readonly dialing: Dialing;
      connection: PeerConnection | null;
      readonly timer: NodeJS.Timeout;
      readonly held: RaftFrame[];
    }
  | {
      readonly kind: "established";
      readonly hello: Hello;
      readonly connection: PeerConnection;
      readonly pings: NodeJS.Timeout;
      readonly sinceMs: number;
    };

/** Largest batch of messages in a frame, so that no message waits long for another. */
const BATCH_BYTES = 900_000;
/** Bytes kept for a peer that is being dialed: enough for votes and formation, not for a backlog. */
const HELD_BYTES_MAX = 64 * 1024;
const PINGS_UNANSWERED_MAX = 3;
/** Grace period before an unreachable peer is logged: nodes of a cluster start at different times. */
const STARTING_MS = 10_000;
/** A connection that lasted this long resets the backoff. */
const GOOD_AFTER_MS = 1000;

export class PeerLink {
  readonly #parts: PeerLinkParts;
  #addresses: readonly Address[];
  /** Place of the address that is dialed. */
  #at = 0;
  #state: State = { kind: "stopped" };
  /** The directory that answered last; null before the first connection. */
  #incarnation: string | null = null;
  #failures = 0;
  /** Since when no connection was established; null while there is one. */
  #failingSinceMs: number | null = null;
  /** Answer of the failure that was logged last: empty if there was none, null if nothing was logged. */
  #reported: string | null = null;
  readonly #counts = { sentMessages: 0, sentBytes: 0, droppedDown: 0, droppedFull: 0 };
  #complained = false;
  #unanswered = 0;
  #pingedAtMs = 0;
  readonly roundTrips = new Histogram();
  #takenBytes = 0;

  constructor(parts: PeerLinkParts) {
    this.#parts = parts;
    this.#addresses = parts.addresses;
  }

  get established(): boolean {
    return this.#state.kind === "established";
  }

  /** Hello of the connected process; null while there is no connection. */
  get hello(): Hello | null {
    return this.#state.kind === "established" ? this.#state.hello : null;
  }

  get queuedBytes(): number {
    return this.#state.kind === "established" ? this.#state.connection.queuedBytes : 0;
  }

  counts(): PeerLinkCounts {
    return { ...this.#counts };
  }

  start(): void {
    if (this.#state.kind === "stopped") this.#dial();
  }

  /** The peer showed that it runs: do not wait any longer. */
  nudge(): void {
    if (this.#state.kind !== "waiting") return;
    clearTimeout(this.#state.timer);
    this.#at = 0;
    this.#dial();
  }

  /** The peer's current process is `run`: drops a connection to any other one and reconnects. */
  expect(run: string | undefined): void {
    if (this.#state.kind !== "established" || this.#state.hello.run === run) return;
    this.#lose("crashed", "another process has taken its place");
  }

  send(messages: readonly Message[], facts: SenderFacts): void {
    const frames = encodeRaftFrames(messages, facts, BATCH_BYTES);
    for (const frame of frames) this.#write(frame);
  }

  /** Sends a frame other than Raft's. */
  sendFrame(frame: Buffer): void {
    this.#write({ frame, count: 1 });
  }

  /** The peer has other addresses. An established connection stays, because it leads to the peer. */
  redirect(addresses: readonly Address[]): void {
    const isSame =
      addresses.length === this.#addresses.length &&
      addresses.every((one, at) => formatAddress(one) === this.#text(at));
    if (isSame) return;
    this.#addresses = addresses;
    this.#at = 0;
    this.#failures = 0;
    this.nudge();
  }

  /** Stops reconnecting. Returns the open connection, if any, for a goodbye. */
  stop(): PeerConnection | null {
    const state = this.#state;
    this.#state = { kind: "stopped" };
    if (state.kind === "waiting") clearTimeout(state.timer);
    if (state.kind === "dialing") {
      clearTimeout(state.timer);
      state.dialing.cancel();
    }
    if (state.kind !== "established") return null;
    clearInterval(state.pings);
    return state.connection;
  }

  // --- sending -------------------------------------------------------------------------------------------------

  #write(held: RaftFrame): void {
    const state = this.#state;
    if (state.kind === "dialing" && heldBytes(state.held) + held.frame.length <= HELD_BYTES_MAX) {
      state.held.push(held);
      return;
    }
    if (state.kind !== "established") {
      this.#counts.droppedDown += held.count;
      return;
    }
    const queued = state.connection.queuedBytes;
    if (queued > 0 && queued + held.frame.length > this.#parts.maxQueueBytes) {
      this.#dropFull(held.count, queued);
      return;
    }
    this.#counts.sentMessages += held.count;
    this.#counts.sentBytes += held.frame.length;
    state.connection.write(held.frame);
  }

  #dropFull(count: number, queuedBytes: number): void {
    this.#counts.droppedFull += count;
    if (this.#complained) return;
    this.#complained = true;
    const { peer, logger } = this.#parts;
    const facts = { peer, queuedBytes, droppedFull: this.#counts.droppedFull };
    logger.warn(facts, "the peer takes messages too slowly: dropping, until it has caught up");
  }

  // --- dialing -------------------------------------------------------------------------------------------------

  #text(at: number): string {
    const address = this.#addresses[at];
    return address === undefined ? "" : formatAddress(address);
  }

  #dial(): void {
    const { timing, peer, tls } = this.#parts;
    const giveUp = (): void => {
      if (this.#state === state) this.#fail("other", `no hello within ${timing.helloMs} ms`);
    };
    // After a pause of this process, timers fire before data that has arrived is read: the hello may be there.
    const timer = setTimeout(() => setImmediate(giveUp), timing.helloMs);
    const dialing = dialNode(peer, this.#addresses[this.#at] as Address, tls, {
      failed: (error) => {
        if (this.#state !== state) return;
        this.#fail(error.code === "ECONNREFUSED" ? "refused" : "other", error.message);
      },
      connected: (socket) => {
        if (this.#state === state) state.connection = this.#introduce(socket);
      },
    });
    const state: Extract<State, { readonly kind: "dialing" }> = {
      kind: "dialing",
      dialing,
      connection: null,
      timer,
      held: [],
    };
    this.#state = state;
  }

  /** Sends the hello. */
  #introduce(socket: Socket): PeerConnection {
    const connection = peerConnection(socket, {
      frame: (frame) => this.#receive(frame),
      ended: (reason) => this.#ended(reason),
    });
    connection.write(PEER_MAGIC);
    connection.write(this.#parts.hello());
    connection.start();
    return connection;
  }

  #receive(frame: PeerMessage): void {
    const state = this.#state;
    if (state.kind === "dialing") {
      if (frame.kind === "hello") this.#greet(frame.hello);
      else if (frame.kind === "taken") this.#refused(frame.taken);
      else if (frame.kind === "refused") {
        const { reason, removedAt = 0 } = frame.refused;
        this.#reject(`the node refuses the connection: ${reason}`);
        if (removedAt > 0) this.#parts.events.removed(removedAt);
      } else this.#fail("other", `${frame.kind} where a hello was due`);
      return;
    }
    if (state.kind !== "established") return;
    if (frame.kind === "ping" && frame.ping.answer) {
      // With several pending pings it is unknown which one this answers.
      if (this.#unanswered === 1) this.roundTrips.observe(performance.now() - this.#pingedAtMs);
      this.#unanswered = 0;
    } else if (frame.kind === "ping")
      state.connection.write(encodePeerFrame("ping", { answer: true }));
    if (frame.kind === "goodbye") this.#lose("goodbye", "");
  }

  #refused(holder: Taken): void {
    this.#reject(`this node's id is taken by the process at ${holder.address}`);
    this.#parts.events.taken(holder);
  }

  #greet(hello: Hello): void {
    const state = this.#state;
    if (state.kind !== "dialing" || state.connection === null) return;
    const { peer } = this.#parts;
    if (hello.version !== PEER_VERSION || hello.id !== peer) {
      const who = `node ${hello.id} with protocol version ${hello.version}`;
      this.#reject(`${who} answers there, not node ${peer} with ${PEER_VERSION}`);
      return;
    }
    const conflict = platformConflict(this.#parts.platform, hello);
    if (conflict !== null) {
      this.#reject(`node ${peer} cannot be a peer: ${conflict}`);
      return;
    }
    const isAccepted = this.#parts.events.accepts(hello);
    if (this.#state !== state) return;
    if (!isAccepted) {
      this.#reject(`another process is connected as node ${peer}`);
      return;
    }
    clearTimeout(state.timer);
    const { connection, held } = state;
    const route = this.#text(this.#at);
    connection.bytesMax = FRAME_BYTES_MAX;
    const pings = setInterval(() => this.#ping(), this.#parts.timing.pingMs);
    this.#state = { kind: "established", hello, connection, pings, sinceMs: performance.now() };
    this.#failingSinceMs = null;
    this.#reported = null;
    this.#unanswered = 0;
    this.#takenBytes = 0;
    this.#complained = false;
    // What was meant for another directory assumes that directory's log: a heartbeat could commit entries that this one lacks.
    const isReplaced = this.#incarnation !== null && this.#incarnation !== hello.incarnation;
    this.#incarnation = hello.incarnation;
    for (const one of held) {
      if (isReplaced) this.#counts.droppedDown += one.count;
      else this.#write(one);
    }
    this.#parts.events.established(hello, route);
  }

  /** Counts turns of the timer, not time: a pause of this process must not count against its peers. */
  #ping(): void {
    if (this.#state.kind !== "established") return;
    const { connection } = this.#state;
    const { takenBytes } = connection;
    const draining = connection.queuedBytes > 0 && takenBytes > this.#takenBytes;
    this.#takenBytes = takenBytes;
    if (this.#unanswered >= PINGS_UNANSWERED_MAX && !draining) {
      this.#lose("crashed", `${this.#unanswered} pings without an answer`);
      return;
    }
    this.#unanswered += 1;
    this.#pingedAtMs = performance.now();
    connection.write(encodePeerFrame("ping", { answer: false }));
  }

  // --- endings -------------------------------------------------------------------------------------------------

  #ended(reason: string): void {
    if (this.#state.kind === "dialing") this.#fail("other", reason);
    else if (this.#state.kind === "established") this.#lose("crashed", reason);
  }

  /** The process that answers is not the peer, or does not accept this node. */
  #reject(reason: string): void {
    this.#fail("other", reason, reason);
  }

  /** `answer`: why the process at this address is not the peer; empty if none answers. */
  #fail(how: "refused" | "other", reason: string, answer = ""): void {
    const state = this.#state;
    if (state.kind !== "dialing") return;
    clearTimeout(state.timer);
    state.connection?.destroy();
    state.dialing.cancel();
    for (const { count } of state.held) this.#counts.droppedDown += count;
    this.#report({ how, error: reason }, answer);
    this.#at = (this.#at + 1) % this.#addresses.length;
    this.#redial(how);
    this.#parts.events.failed(how);
  }

  /** One line for each reason, however often it is dialed; none for a peer that is only starting. */
  #report(failure: { readonly how: string; readonly error: string }, answer: string): void {
    const { peer, logger } = this.#parts;
    const nowMs = performance.now();
    this.#failingSinceMs ??= nowMs;
    const facts = { peer, ...failure, failures: this.#failures };
    const isStarting = answer === "" && nowMs - this.#failingSinceMs < STARTING_MS;
    if (isStarting || answer === this.#reported) logger.debug(facts, "cannot reach the peer");
    else {
      this.#reported = answer;
      logger.info(facts, "cannot reach the peer");
    }
  }

  #lose(how: "crashed" | "goodbye", reason: string): void {
    const state = this.#state;
    if (state.kind !== "established") return;
    clearInterval(state.pings);
    state.connection.destroy();
    if (performance.now() - state.sinceMs > GOOD_AFTER_MS) this.#failures = 0;
    const { peer, logger, events } = this.#parts;
    logger.info({ peer, how, error: reason, ...this.counts() }, "connection to the peer ended");
    this.#redial(how === "goodbye" ? "refused" : "other");
    events.lost(how);
  }

  #redial(how: "refused" | "other"): void {
    const { timing, random } = this.#parts;
    const maxMs = how === "refused" ? timing.refusedMaxMs : timing.redialMaxMs;
    const fullMs = backoffMs(timing.redialMinMs, this.#failures, maxMs);
    this.#failures += 1;
    const timer = setTimeout(() => this.#dial(), fullMs * (0.5 + random() / 2));
    this.#state = { kind: "waiting", timer };
  }
}

export function peerConnection(
  socket: Socket,
  events: FrameConnectionEvents<PeerMessage>,
): PeerConnection {
  return new FrameConnection(socket, decodePeerFrame, HELLO_BYTES_MAX, events);
}

function heldBytes(held: readonly RaftFrame[]): number {
  return held.reduce((sum, { frame }) => sum + frame.length, 0);
}
