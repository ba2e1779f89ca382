/**
 * The TCP transport between nodes (see ports/transport.ts). Each node opens a connection to every
 * peer for its outgoing messages, and both ends start by sending a hello. Delivery is best effort:
 * messages that exceed a limit are dropped and counted. If several processes use the same id, the
 * first process keeps the id for as long as it remains responsive.
 */

import { randomBytes } from "node:crypto";
import type { Socket } from "node:net";
import { type Problem, refusedPeerProblem } from "../../model/problems.ts";
import type { Logger } from "../../ports/environment.ts";
import type {
  DiskFacts,
  FormRequest,
  PeerHello,
  Transport,
  TransportEvents,
} from "../../ports/transport.ts";
import type { NodeId } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";
import type { Histogram } from "../../std/metrics.ts";
import { type CallerIdentity, identityOf, mismatchOf } from "../../tls/identity.ts";
import type { ContentReport, Finding, FormResult, Hello } from "../../wire/generated/messages.ts";
import type { PeerMessage } from "../../wire/peer-codec.ts";
import { encodePeerFrame, FRAME_BYTES_MAX, PEER_VERSION } from "../../wire/peer-codec.ts";
import type { RaftBatch } from "../../wire/raft-codec.ts";
import { parseAddress } from "../addresses.ts";
import type { NodeTls } from "../node-tls.ts";
import {
  type PeerConnection,
  PeerLink,
  type PeerLinkCounts,
  type PeerTiming,
  peerConnection,
} from "./peer-link.ts";
import { ownPlatform, type Platform, platformConflict, versionConflict } from "./platform.ts";

const MIB = 1024 * 1024;
const CONFLICTS_MAX = 32;

const DEFAULT_PEER_TIMING: PeerTiming = {
  redialMinMs: 20,
  refusedMaxMs: 100,
  redialMaxMs: 500,
  helloMs: 3_000,
  pingMs: 1_000,
  goodbyeMs: 500,
};

export interface PeerTransportOptions {
  readonly id: NodeId;
  /** The HOST:PORT of each node. This node's own entry is ignored. */
  readonly peers: ReadonlyMap<NodeId, string>;
  readonly logger: Logger;
  readonly timing?: Partial<PeerTiming>;
  /**
   * Maximum bytes queued per peer before messages are dropped. Defaults to 16 MiB; Raft has at most
   * 4 MiB in flight.
   */
  readonly maxQueueBytes?: number;
  /** Source of randomness for jitter. Defaults to Math.random. */
  readonly random?: () => number;
  /** This node's platform. Defaults to the platform of the current process. */
  readonly platform?: Platform;
  /** If absent, connections are not encrypted. */
  readonly tls?: NodeTls | null;
}

export interface PeerCounts extends PeerLinkCounts {
  readonly connected: boolean;
  readonly queuedBytes: number;
}

/** A connection that a peer has opened. */
interface Incoming {
  readonly connection: PeerConnection;
  /** The identity in the peer's certificate. */
  readonly identity: CallerIdentity;
  /** Null until the peer has identified itself. */
  hello: Hello | null;
  /** False as long as another process may still hold the peer's id. */
  isAdmitted: boolean;
  /** Whether the peer has sent anything after its hello. */
  isUsed: boolean;
  /** When the peer was last sent a reply to a ping. */
  repliedAtMs: number;
  /** Closes the connection unless the hello or the reply to a ping arrives in time. */
  timer: NodeJS.Timeout | null;
  /** For each unanswered ping, the competing connection that triggered it. */
  readonly challenges: (Incoming | null)[];
}

/** Number of ping intervals without a reply after which a peer is considered disconnected. */
const ANSWER_PINGS = 3;
/** Maximum connections that wait for an id while its holder is pinged. */
const CLAIMANTS_MAX = 4;
/** Number of ping intervals after which a peer's next ping is overdue. */
const OVERDUE_PINGS = 1.5;

export class PeerTransport implements Transport {
  readonly #options: PeerTransportOptions;
  readonly #timing: PeerTiming;
  readonly #platform: Platform;
  readonly #links = new Map<NodeId, PeerLink>();
  readonly #incoming = new Set<Incoming>();
  /** A random id that identifies this process. */
  readonly #run = randomBytes(8).toString("hex");
  /**
   * The most recently refused process for each id, so that its repeated attempts are logged only
   * once.
   */
  readonly #refused = new Map<NodeId, string>();
  /** The conflicts that have been logged, each with its process and minute. */
  readonly #conflicts = new Set<string>();
  #events: TransportEvents | null = null;
  #hello: (() => PeerHello) | null = null;
  #revoked: readonly NodeId[] = [];
  #strays = 0;
  #stopping = false;

  /**
   * Creates the transport without connecting.
   * @throws BalsaError INVALID_ARGUMENT if a peer's address is invalid
   */
  constructor(options: PeerTransportOptions) {
    this.#options = options;
    this.#platform = options.platform ?? ownPlatform();
    this.#timing = { ...DEFAULT_PEER_TIMING, ...options.timing };
    for (const [peer, address] of options.peers) {
      if (peer !== options.id) this.#links.set(peer, this.#link(peer, [address]));
    }
  }

  // --- Transport ---------------------------------------------------------------------------------

  get isAuthenticated(): boolean {
    return this.#options.tls?.allowsPlain === false;
  }

  start(events: TransportEvents, hello: () => PeerHello): void {
    this.#events = events;
    this.#hello = hello;
    for (const link of this.#links.values()) link.start();
  }

  setPeers(peers: ReadonlyMap<NodeId, readonly string[]>): void {
    if (this.#stopping) return;
    for (const [peer, link] of [...this.#links]) {
      if (peers.has(peer)) continue;
      this.#links.delete(peer);
      const connection = link.stop();
      connection?.write(encodePeerFrame("goodbye", {}));
      connection?.finish(this.#timing.goodbyeMs, () => {});
    }
    for (const [peer, addresses] of peers) {
      if (peer !== this.#options.id) this.#setPeer(peer, addresses);
    }
  }

  /**
   * Adds or updates a peer. Invalid addresses are only logged, because they are validated where
   * they are set.
   */
  #setPeer(peer: NodeId, texts: readonly string[]): void {
    try {
      const known = this.#links.get(peer);
      if (known !== undefined) return known.redirect(texts.map(parseAddress));
      const link = this.#link(peer, texts);
      this.#links.set(peer, link);
      if (this.#events !== null) link.start();
    } catch (error) {
      this.#options.logger.warn(
        { peer, error: (error as Error).message },
        "ignored an invalid peer address",
      );
    }
  }

  revoke(ids: readonly NodeId[]): void {
    for (const id of ids) if (!this.#revoked.includes(id)) this.#options.tls?.closeNode(id);
    this.#revoked = ids;
  }

  send(
    to: NodeId,
    messages: readonly Message[],
    clockMs: number,
    disk: DiskFacts = { lowSpace: false },
  ): void {
    this.#links.get(to)?.send(messages, { clockMs, ...disk });
  }

  sendForm(to: NodeId, request: FormRequest): void {
    this.#links.get(to)?.sendFrame(encodePeerFrame("form", request));
  }

  sendFormResult(to: NodeId, answer: FormResult): void {
    this.#links.get(to)?.sendFrame(encodePeerFrame("formResult", answer));
  }

  sendContentReport(to: NodeId, report: ContentReport): void {
    this.#links.get(to)?.sendFrame(encodePeerFrame("contentReport", report));
  }

  sendFinding(to: NodeId, finding: Finding): void {
    this.#links.get(to)?.sendFrame(encodePeerFrame("finding", finding));
  }

  stop(done: () => void): void {
    this.#stopping = true;
    this.#events = null;
    const open: PeerConnection[] = [];
    for (const link of this.#links.values()) {
      const connection = link.stop();
      if (connection !== null) open.push(connection);
    }
    for (const incoming of this.#incoming) {
      if (incoming.timer !== null) clearTimeout(incoming.timer);
      if (incoming.hello === null) incoming.connection.destroy();
      else open.push(incoming.connection);
    }
    this.#incoming.clear();
    let left = open.length;
    if (left === 0) setImmediate(done);
    for (const connection of open) {
      connection.write(encodePeerFrame("goodbye", {}));
      connection.finish(this.#timing.goodbyeMs, () => {
        left -= 1;
        if (left === 0) done();
      });
    }
  }

  // --- for the listener --------------------------------------------------------------------------

  /**
   * Accepts a connection that began with PEER_MAGIC. The bytes after the magic number must not have
   * been consumed.
   */
  accept(socket: Socket): void {
    if (this.#events === null) {
      socket.destroy();
      return;
    }
    const isTrusted = (): boolean => this.#events?.trusts(incoming.hello?.id ?? 0) === true;
    const connection = peerConnection(
      socket,
      {
        frame: (frame) => this.#receive(incoming, frame),
        receiving: () => this.#receiving(incoming),
        ended: (reason) => this.#ended(incoming, "crashed", reason),
      },
      isTrusted,
    );
    const timer = setTimeout(() => {
      this.#close(incoming);
      this.#options.logger.debug(
        { remote: connection.remote },
        "a peer did not send its hello in time",
      );
    }, this.#timing.helloMs);
    const incoming: Incoming = {
      connection,
      identity: identityOf(socket),
      hello: null,
      isAdmitted: false,
      isUsed: false,
      repliedAtMs: performance.now(),
      timer,
      challenges: [],
    };
    this.#incoming.add(incoming);
    connection.start();
  }

  /** Reports the peers that run, but with another release, platform or extensions. */
  problems(): Problem[] {
    return [...this.#links].flatMap(([peer, { conflict }]) =>
      conflict === null ? [] : refusedPeerProblem(this.#options.id, peer, conflict),
    );
  }

  /** Round-trip times of pings to each peer. */
  roundTrips(): ReadonlyMap<NodeId, Histogram> {
    return new Map([...this.#links].map(([peer, { roundTrips }]) => [peer, roundTrips]));
  }

  /** Counts of sent and dropped messages for each peer. */
  counts(): ReadonlyMap<NodeId, PeerCounts> {
    const counts = new Map<NodeId, PeerCounts>();
    for (const [peer, link] of this.#links) {
      const { established: connected, queuedBytes } = link;
      counts.set(peer, { ...link.counts(), connected, queuedBytes });
    }
    return counts;
  }

  // --- outgoing ----------------------------------------------------------------------------------

  #link(peer: NodeId, texts: readonly string[]): PeerLink {
    const { logger, maxQueueBytes = 16 * MIB, random = Math.random, tls = null } = this.#options;
    return new PeerLink({
      peer,
      addresses: texts.map(parseAddress),
      timing: this.#timing,
      tls,
      maxQueueBytes,
      logger,
      random,
      platform: this.#platform,
      hello: () => this.#encodedHello(peer),
      events: {
        accepts: (hello) => this.#mayClaim(hello, null),
        established: (hello, route) => {
          logger.info({ peer, address: hello.address }, "connected to the peer");
          this.#events?.hello(toPeerHello(hello), route);
        },
        taken: (holder) => this.#events?.taken(peer, holder),
        removed: (index) => this.#events?.removed(peer, index),
        lost: (how) => {
          this.#events?.disconnected(peer, how);
          this.#admitNext(peer);
        },
        failed: (how) => this.#events?.unreachable(peer, how),
      },
    });
  }

  #encodedHello(to: NodeId): Buffer {
    const hello = this.#hello?.();
    if (hello === undefined) return encodePeerFrame("goodbye", {});
    return encodePeerFrame("hello", {
      ...hello,
      clusterId: hello.clusterId ?? "",
      seed: hello.seed ?? "",
      ...this.#platform,
      version: PEER_VERSION,
      to,
      run: this.#run,
    });
  }

  // --- incoming ----------------------------------------------------------------------------------

  #receive(incoming: Incoming, frame: PeerMessage): void {
    const { hello, isAdmitted } = incoming;
    if (hello === null) {
      if (frame.kind === "hello") this.#greet(incoming, frame.hello);
      else this.#close(incoming);
      return;
    }
    // A well-behaved peer sends nothing more until it has received this node's hello.
    if (!isAdmitted) return;
    incoming.isUsed = true;
    const { id: peer, incarnation } = hello;
    switch (frame.kind) {
      case "raft":
        this.#replyIfOverdue(incoming);
        this.#deliver(peer, frame.raft, incarnation);
        return;
      case "ping":
        if (frame.ping.answer) this.#answered(incoming, hello);
        else this.#reply(incoming);
        return;
      case "goodbye":
        this.#ended(incoming, "goodbye");
        return;
      case "form":
        this.#events?.form(peer, frame.form);
        return;
      case "formResult":
        this.#events?.formResult(peer, frame.formResult);
        return;
      case "contentReport":
        this.#events?.contentReport(peer, frame.contentReport, incarnation);
        return;
      case "finding":
        this.#events?.finding(peer, frame.finding, incarnation);
        return;
      default:
        return;
    }
  }

  #receiving(incoming: Incoming): void {
    const { hello, isAdmitted } = incoming;
    if (hello === null || !isAdmitted) return;
    this.#replyIfOverdue(incoming);
    this.#events?.receiving(hello.id, hello.incarnation);
  }

  /** Replies in advance to a ping that is queued behind the data that is arriving. */
  #replyIfOverdue(incoming: Incoming): void {
    const silentMs = performance.now() - incoming.repliedAtMs;
    if (silentMs > OVERDUE_PINGS * this.#timing.pingMs) this.#reply(incoming);
  }

  #reply(incoming: Incoming): void {
    incoming.repliedAtMs = performance.now();
    incoming.connection.reply(encodePeerFrame("ping", { answer: true }));
  }

  #greet(incoming: Incoming, hello: Hello): void {
    const { connection } = incoming;
    const { id, logger } = this.#options;
    const misled = hello.to !== id || hello.id === id || hello.id === 0;
    const conflict = versionConflict(hello) ?? platformConflict(this.#platform, hello);
    if (misled || conflict !== null) {
      const { version, to } = hello;
      const facts = { remote: connection.remote, version, from: hello.id, to, id };
      const why = misled ? "it has the wrong address, or uses this node's id" : conflict;
      // A node of another release redials several times a second until it is replaced.
      const minute = `${hello.run} ${why} ${Math.floor(performance.now() / 60_000)}`;
      const isRepeat = !misled && this.#conflicts.has(minute);
      if (this.#conflicts.add(minute).size > CONFLICTS_MAX) this.#conflicts.clear();
      if (!isRepeat) logger.warn(facts, `refused a peer's connection: ${why}`);
      // Reply with a hello so that the other side can see which node it has reached.
      this.#refuse(incoming, this.#encodedHello(hello.id));
      return;
    }
    const reason = mismatchOf(incoming.identity, hello.id);
    if (reason !== null) {
      logger.warn({ remote: connection.remote }, `refused a peer's connection: ${reason}`);
      this.#refuse(incoming, encodePeerFrame("refused", { reason }));
      return;
    }
    if (this.#refuseRevoked(incoming, hello)) return;
    if (incoming.timer !== null) clearTimeout(incoming.timer);
    incoming.timer = null;
    incoming.hello = hello;
    if (this.#mayClaim(hello, incoming)) this.#admit(incoming, hello);
    else this.#limitClaimants(hello.id);
  }

  /**
   * Closes the oldest of the connections that are waiting for an id. Each keeps its decoded hello
   * in memory.
   */
  #limitClaimants(peer: NodeId): void {
    const waiting = [...this.#incoming].filter((one) => !one.isAdmitted && one.hello?.id === peer);
    for (const claimant of waiting.slice(0, -CLAIMANTS_MAX)) this.#close(claimant);
    for (const { challenges } of this.#admitted(peer)) {
      const open = challenges.filter((one) => one === null || this.#incoming.has(one));
      challenges.splice(0, challenges.length, ...open);
    }
  }

  /**
   * Refuses the connection if its certificate belongs to a removed node.
   * @returns whether it was refused
   */
  #refuseRevoked(incoming: Incoming, hello: Hello): boolean {
    const { identity, connection } = incoming;
    const { id, run = "" } = hello;
    if (identity.kind !== "node" || identity.id !== id || !this.#revoked.includes(id)) return false;
    const reason = `the certificate belongs to node ${id}, which was removed from the cluster`;
    if (this.#refused.get(id) !== run) {
      this.#refused.set(id, run);
      const facts = { remote: connection.remote };
      this.#options.logger.warn(facts, `refused a peer's connection: ${reason}`);
    }
    const removedAt = this.#events?.revoked(toPeerHello(hello)) ?? 0;
    this.#refuse(incoming, encodePeerFrame("refused", { reason, removedAt }));
    return true;
  }

  #refuse(incoming: Incoming, answer: Buffer): void {
    const { connection, timer } = incoming;
    if (timer !== null) clearTimeout(timer);
    this.#incoming.delete(incoming);
    connection.write(answer);
    connection.finish(this.#timing.goodbyeMs, () => {});
  }

  #admit(incoming: Incoming, hello: Hello): void {
    const { connection } = incoming;
    incoming.isAdmitted = true;
    connection.write(this.#encodedHello(hello.id));
    connection.bytesMax = FRAME_BYTES_MAX;
    const link = this.#links.get(hello.id);
    link?.expect(hello.run);
    this.#events?.hello(toPeerHello(hello));
    link?.nudge();
  }

  // --- several processes with one id -------------------------------------------------------------

  #admitted(peer: NodeId): Incoming[] {
    return [...this.#incoming].filter(({ isAdmitted, hello }) => isAdmitted && hello?.id === peer);
  }

  /**
   * Decides whether a process may use its id, which it may if no other process holds the id or if
   * it outranks the holder. Otherwise the holder is pinged: `claimant` is refused if the holder
   * replies, and admitted if the holder's connection ends. This also covers a peer that reconnects
   * after dropping its old connection. `claimant` is null for an outgoing connection.
   */
  #mayClaim(hello: Hello, claimant: Incoming | null): boolean {
    const isOther = (one: Hello | null | undefined) => one != null && one.run !== hello.run;
    const rivals = this.#admitted(hello.id).filter(
      (one) => claimant !== null || isOther(one.hello),
    );
    const called = this.#links.get(hello.id)?.hello;
    const holders = [...rivals.map((rival) => rival.hello), isOther(called) ? called : null];
    const peer = toPeerHello(hello);
    if (holders.every((one) => !one || this.#events?.outranks(peer, one.incarnation))) {
      for (const rival of rivals)
        this.#drop(rival, "crashed", "another process has replaced the peer");
      return true;
    }
    for (const rival of rivals) this.#challenge(rival, claimant);
    return false;
  }

  /**
   * Lets a waiting process take over the peer's id after one of the peer's connections has ended.
   */
  #admitNext(peer: NodeId): void {
    for (const incoming of [...this.#incoming]) {
      const { hello, isAdmitted } = incoming;
      if (hello?.id !== peer || isAdmitted || !this.#mayClaim(hello, incoming)) continue;
      this.#admit(incoming, hello);
    }
  }

  #challenge(incoming: Incoming, claimant: Incoming | null): void {
    incoming.challenges.push(claimant);
    incoming.connection.reply(encodePeerFrame("ping", { answer: false }));
    if (incoming.timer === null) this.#awaitAnswer(incoming);
  }

  #awaitAnswer(incoming: Incoming): void {
    incoming.timer = setTimeout(() => {
      this.#ended(incoming, "crashed", "no reply to a ping");
    }, ANSWER_PINGS * this.#timing.pingMs);
  }

  #answered(incoming: Incoming, { id, address, incarnation }: Hello): void {
    const claimant = incoming.challenges.shift();
    if (incoming.timer !== null) clearTimeout(incoming.timer);
    incoming.timer = null;
    if (incoming.challenges.length > 0) this.#awaitAnswer(incoming);
    if (!claimant || claimant.isAdmitted || !this.#incoming.has(claimant)) return;
    const { run = "", address: from = "" } = claimant.hello ?? {};
    if (this.#refused.get(id) !== run) {
      this.#refused.set(id, run);
      const what = `refused a second process with the id ${id}: node ${id} is already running at ${address}`;
      const facts = { remote: claimant.connection.remote, address: from };
      this.#options.logger.warn(facts, `${what}. Stop the second one, or give it a different id`);
    }
    this.#refuse(claimant, encodePeerFrame("taken", { address, incarnation }));
  }

  #deliver(peer: NodeId, batch: RaftBatch, incarnation: string): void {
    const { group, messages, clockMs, lowSpace, logWrites, capacityBytes, heldImages } = batch;
    if (group !== 0) {
      this.#stray(peer, messages.length);
      return;
    }
    const { id } = this.#options;
    const mine = messages.every((message) => message.from === peer && message.to === id);
    const kept = mine
      ? messages
      : messages.filter((message) => message.from === peer && message.to === id);
    if (kept.length < messages.length) this.#stray(peer, messages.length - kept.length);
    const facts = { clockMs, lowSpace, logWrites, capacityBytes, heldImages, incarnation };
    if (kept.length > 0) this.#events?.messages(peer, kept, facts);
  }

  #stray(peer: NodeId, count: number): void {
    this.#strays += count;
    const facts = { peer, strays: this.#strays };
    this.#options.logger.debug(facts, "dropped messages addressed to another node or database");
  }

  #ended(incoming: Incoming, how: "crashed" | "goodbye", error = ""): void {
    this.#drop(incoming, how, error);
    if (incoming.hello !== null) this.#admitNext(incoming.hello.id);
  }

  #drop(incoming: Incoming, how: "crashed" | "goodbye", error: string): void {
    const { connection, hello, isAdmitted, isUsed } = incoming;
    const { remote } = connection;
    if (!this.#close(incoming) || hello === null || !isAdmitted) return;
    const { id: peer } = hello;
    const { logger } = this.#options;
    if (isUsed) logger.info({ peer, how, remote, error }, "connection from the peer ended");
    // During startup a node may answer too late, in which case the peer simply reconnects.
    else logger.debug({ peer, remote, error }, "the peer abandoned a connection");
    this.#events?.disconnected(peer, how);
  }

  /** Closes an incoming connection. Returns false if it was already closed. */
  #close(incoming: Incoming): boolean {
    if (!this.#incoming.delete(incoming)) return false;
    if (incoming.timer !== null) clearTimeout(incoming.timer);
    incoming.connection.destroy();
    return true;
  }
}

function toPeerHello(hello: Hello): PeerHello {
  const { id, phase, members, incarnation, votesFrom } = hello;
  const { address, engineVersion, memoryBytes = 0, commandVersion = 0, known } = hello;
  const [clusterId, seed] = [hello.clusterId || null, hello.seed || null];
  const runs = { engineVersion, memoryBytes, commandVersion, known };
  return { id, clusterId, phase, members, incarnation, seed, votesFrom, address, ...runs };
}
