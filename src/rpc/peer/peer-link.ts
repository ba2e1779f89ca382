/**
 * The outgoing connection to one peer, which carries this node's messages. Reconnects with
 * exponential backoff.
 */

import type { Socket } from "node:net";
import type { Logger } from "../../ports/environment.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";
import { alignedInterval } from "../../std/aligned-interval.ts";
import { backoffMs } from "../../std/backoff.ts";
import { explainSlowLookup } from "../../std/host-lookup.ts";
import { Histogram } from "../../std/metrics.ts";
import type { Hello, Taken } from "../../wire/generated/messages.ts";
import type { PeerMessage } from "../../wire/peer-codec.ts";
import {
  decodePeerFrame,
  encodePeerFrame,
  encodeRaftFrames,
  HELLO_BYTES_MAX,
  PEER_MAGIC,
  type RaftFrame,
} from "../../wire/peer-codec.ts";
import type { SenderFacts } from "../../wire/raft-codec.ts";
import { type Address, formatAddress } from "../addresses.ts";
import { type Dialing, dialNode } from "../dial.ts";
import { FrameConnection, type FrameConnectionEvents } from "../frame-connection.ts";
import type { NodeTls } from "../node-tls.ts";
import { type Platform, platformConflict, versionConflict } from "./platform.ts";

export type PeerConnection = FrameConnection<PeerMessage>;

/** Timing parameters, all in milliseconds. */
export interface PeerTiming {
  /**
   * Initial delay before reconnecting. It doubles after each failure, with jitter. Defaults to 20.
   */
  readonly redialMinMs: number;
  /**
   * Maximum delay after a refused connection, kept short because failover depends on it. Defaults
   * to 100.
   */
  readonly refusedMaxMs: number;
  /** Maximum delay after any other failure. Defaults to 500. */
  readonly redialMaxMs: number;
  /** Timeout for connecting and exchanging hellos. Defaults to 3,000. */
  readonly helloMs: number;
  /**
   * Interval between pings. A peer that misses three pings is considered disconnected. Defaults to
   * 1,000.
   */
  readonly pingMs: number;
  /** Timeout for closing a connection gracefully. Defaults to 500. */
  readonly goodbyeMs: number;
}

export interface PeerLinkEvents {
  /** Whether the process that answered is allowed to use the peer's id. */
  accepts(hello: Hello): boolean;
  /** Called when the link has connected through `route` and verified the peer's identity. */
  established(hello: Hello, route: string): void;
  /** Called when the peer reports that another process is using this node's id. */
  taken(holder: Taken): void;
  /**
   * Called when the peer refuses this node because it was removed from the cluster at log entry
   * `index`.
   */
  removed(index: LogIndex): void;
  /** Called when an established connection ends. */
  lost(how: "crashed" | "goodbye"): void;
  failed(how: "refused" | "other"): void;
}

export interface PeerLinkParts {
  readonly peer: NodeId;
  /** The peer's addresses, which are tried in turn. There is at least one. */
  readonly addresses: readonly Address[];
  readonly timing: PeerTiming;
  readonly tls: NodeTls | null;
  /** Maximum bytes queued for the socket. A frame that would exceed this limit is dropped. */
  readonly maxQueueBytes: number;
  readonly logger: Logger;
  readonly random: () => number;
  readonly platform: Platform;
  /** Returns this node's encoded hello message for the peer. */
  readonly hello: () => Buffer;
  readonly events: PeerLinkEvents;
}

/** Counts of the messages sent and dropped since the link was created. */
export interface PeerLinkCounts {
  readonly sentMessages: number;
  readonly sentBytes: number;
  readonly droppedDown: number;
  readonly droppedFull: number;
}

type State =
  | { readonly kind: "stopped" }
  | { readonly kind: "waiting"; readonly timer: NodeJS.Timeout }
  /** `held` contains the frames queued while the connection is being established. */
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
      readonly pings: { cancel(): void };
      readonly sinceMs: number;
    };

/**
 * Maximum size of a batch of messages in one frame, so that large batches do not hold up other
 * messages.
 */
const BATCH_BYTES = 900_000;
/**
 * Maximum bytes queued while connecting to a peer. This is enough for votes and cluster formation,
 * but not for a backlog.
 */
const HELD_BYTES_MAX = 64 * 1024;
const PINGS_UNANSWERED_MAX = 3;
/**
 * Grace period before an unreachable peer is logged, because the nodes of a cluster start at
 * different times.
 */
const STARTING_MS = 10_000;
/** The backoff is reset once a connection has lasted this long. */
const GOOD_AFTER_MS = 1000;

export class PeerLink {
  readonly #parts: PeerLinkParts;
  #addresses: readonly Address[];
  /** Index of the address currently being dialed. */
  #at = 0;
  #state: State = { kind: "stopped" };
  /**
   * The incarnation of the peer's data directory on the last connection, or null before the first
   * connection.
   */
  #incarnation: string | null = null;
  #failures = 0;
  /** The time of the first in a series of failed connection attempts, or null while connected. */
  #failingSinceMs: number | null = null;
  /** The last logged failure, or null if nothing has been logged. */
  #reported: { readonly answer: string | null } | null = null;
  readonly #counts = { sentMessages: 0, sentBytes: 0, droppedDown: 0, droppedFull: 0 };
  #conflict: string | null = null;
  #complained = false;
  #unanswered = 0;
  #pingedAtMs = 0;
  readonly roundTrips = new Histogram();

  constructor(parts: PeerLinkParts) {
    this.#parts = parts;
    this.#addresses = parts.addresses;
  }

  get established(): boolean {
    return this.#state.kind === "established";
  }

  /** The hello message of the connected process, or null while disconnected. */
  get hello(): Hello | null {
    return this.#state.kind === "established" ? this.#state.hello : null;
  }

  /** Why the process that answered the last attempt cannot be a peer, or null. */
  get conflict(): string | null {
    return this.#conflict;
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

  /** Reconnects immediately, skipping the backoff, because the peer is known to be running. */
  nudge(): void {
    if (this.#state.kind !== "waiting") return;
    clearTimeout(this.#state.timer);
    this.#at = 0;
    this.#dial();
  }

  /**
   * Reconnects if the link is connected to a process other than `run`, the peer's current process.
   */
  expect(run: string | undefined): void {
    if (this.#state.kind !== "established" || this.#state.hello.run === run) return;
    this.#lose("crashed", "another process has replaced the peer");
  }

  send(messages: readonly Message[], facts: SenderFacts): void {
    const frames = encodeRaftFrames(messages, facts, BATCH_BYTES);
    for (const frame of frames) this.#write(frame);
  }

  /** Sends a non-Raft frame. */
  sendFrame(frame: Buffer): void {
    this.#write({ frame, count: 1 });
  }

  /**
   * Updates the peer's addresses. An established connection is kept, because it already reaches the
   * peer.
   */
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

  /**
   * Stops reconnecting. Returns the open connection, if any, so that the caller can send a goodbye
   * message.
   */
  stop(): PeerConnection | null {
    const state = this.#state;
    this.#state = { kind: "stopped" };
    if (state.kind === "waiting") clearTimeout(state.timer);
    if (state.kind === "dialing") {
      clearTimeout(state.timer);
      state.dialing.cancel();
    }
    if (state.kind !== "established") return null;
    state.pings.cancel();
    return state.connection;
  }

  // --- sending -----------------------------------------------------------------------------------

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
    logger.warn(facts, "the peer is reading too slowly: dropping messages until it catches up");
  }

  // --- dialing -----------------------------------------------------------------------------------

  #text(at: number): string {
    const address = this.#addresses[at];
    return address === undefined ? "" : formatAddress(address);
  }

  #dial(): void {
    const { timing, peer, tls } = this.#parts;
    const giveUp = (): void => {
      const what = explainSlowLookup(this.#text(this.#at)) ?? "no hello";
      if (this.#state === state) this.#fail("other", `${what} within ${timing.helloMs} ms`);
    };
    // If this process was suspended, timers fire before pending data is read, so allow the hello to
    // be read first.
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

  /** Wraps the socket in a framed connection and sends the hello. */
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
        this.#reject(`the node refused the connection: ${reason}`);
        if (removedAt > 0) this.#parts.events.removed(removedAt);
      } else this.#fail("other", `expected a hello but received ${frame.kind}`);
      return;
    }
    if (state.kind !== "established") return;
    if (frame.kind === "ping" && frame.ping.answer) {
      // With several pings outstanding, the reply cannot be matched to its ping.
      if (this.#unanswered === 1) this.roundTrips.observe(performance.now() - this.#pingedAtMs);
      this.#unanswered = 0;
    } else if (frame.kind === "ping")
      state.connection.reply(encodePeerFrame("ping", { answer: true }));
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
    if (hello.id !== peer) {
      this.#reject(`expected node ${peer}, but reached node ${hello.id}`);
      return;
    }
    const conflict = versionConflict(hello) ?? platformConflict(this.#parts.platform, hello);
    if (conflict !== null) {
      this.#reject(`node ${peer} cannot be a peer: ${conflict}`);
      this.#conflict = conflict;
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
    const pings = alignedInterval(() => this.#ping(), this.#parts.timing.pingMs);
    this.#state = { kind: "established", hello, connection, pings, sinceMs: performance.now() };
    this.#failingSinceMs = null;
    this.#reported = null;
    this.#conflict = null;
    this.#unanswered = 0;
    this.#complained = false;
    // Drop messages meant for a replaced data directory, since a heartbeat could commit entries
    // that the new one lacks.
    const isReplaced = this.#incarnation !== null && this.#incarnation !== hello.incarnation;
    this.#incarnation = hello.incarnation;
    for (const one of held) {
      if (isReplaced) this.#counts.droppedDown += one.count;
      else this.#write(one);
    }
    this.#parts.events.established(hello, route);
  }

  /**
   * Pings the peer. Timer ticks are counted instead of elapsed time, so that a local pause is not
   * blamed on the peer.
   */
  #ping(): void {
    if (this.#state.kind !== "established") return;
    const { connection } = this.#state;
    if (this.#unanswered >= PINGS_UNANSWERED_MAX) {
      this.#lose("crashed", `${this.#unanswered} pings went unanswered`);
      return;
    }
    this.#unanswered += 1;
    this.#pingedAtMs = performance.now();
    connection.write(encodePeerFrame("ping", { answer: false }));
  }

  // --- disconnecting -----------------------------------------------------------------------------

  #ended(reason: string): void {
    if (this.#state.kind === "dialing") this.#fail("other", reason);
    else if (this.#state.kind === "established") this.#lose("crashed", reason);
  }

  /**
   * Fails the attempt because the remote process is not the expected peer or has refused this node.
   */
  #reject(reason: string): void {
    this.#fail("other", reason, reason);
  }

  /** @param answer the reason why the remote process was rejected, or null if nothing answered */
  #fail(how: "refused" | "other", reason: string, answer: string | null = null): void {
    const state = this.#state;
    if (state.kind !== "dialing") return;
    clearTimeout(state.timer);
    state.connection?.destroy();
    state.dialing.cancel();
    this.#conflict = null;
    for (const { count } of state.held) this.#counts.droppedDown += count;
    this.#report({ how, error: reason }, answer);
    this.#at = (this.#at + 1) % this.#addresses.length;
    this.#redial(how);
    this.#parts.events.failed(how);
  }

  /**
   * Logs each distinct failure once, regardless of retries. A peer that may still be starting is
   * only logged at debug level.
   */
  #report(failure: { readonly how: string; readonly error: string }, answer: string | null): void {
    const { peer, logger } = this.#parts;
    const nowMs = performance.now();
    this.#failingSinceMs ??= nowMs;
    const facts = { peer, ...failure, failures: this.#failures };
    const isStarting = answer === null && nowMs - this.#failingSinceMs < STARTING_MS;
    if (isStarting || answer === this.#reported?.answer)
      logger.debug(facts, "cannot reach the peer");
    else {
      this.#reported = { answer };
      logger.info(facts, "cannot reach the peer");
    }
  }

  #lose(how: "crashed" | "goodbye", reason: string): void {
    const state = this.#state;
    if (state.kind !== "established") return;
    state.pings.cancel();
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

/**
 * @param isTrusted whether to decode a large frame, which can take many times its size in memory.
 *   Otherwise it is ignored.
 */
export function peerConnection(
  socket: Socket,
  events: FrameConnectionEvents<PeerMessage>,
  isTrusted: () => boolean = () => false,
): PeerConnection {
  const decode = (bytes: Buffer): PeerMessage =>
    bytes.length <= HELLO_BYTES_MAX || isTrusted() ? decodePeerFrame(bytes) : {};
  return new FrameConnection(socket, decode, HELLO_BYTES_MAX, events);
}

function heldBytes(held: readonly RaftFrame[]): number {
  return held.reduce((sum, { frame }) => sum + frame.length, 0);
}
