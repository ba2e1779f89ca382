/**
 * A simulated network that loses, duplicates, reorders, delays and redelivers messages, and breaks
 * connections.
 *
 * A connection is tied to the data directories at both ends, so a replacement node never receives
 * its predecessor's messages.
 */

import type {
  DiskFacts,
  FormRequest,
  PeerHello,
  Transport,
  TransportEvents,
} from "../../src/ports/transport.ts";
import type { NodeId } from "../../src/raft/entry.ts";
import type { Message } from "../../src/raft/message.ts";
import type { ContentReport, Finding, FormResult } from "../../src/wire/generated/messages.ts";
import type { Coverage } from "./coverage.ts";
import { type Delivery, Link } from "./link.ts";
import type { Prng } from "./prng.ts";
import type { Scheduler } from "./scheduler.ts";

const REDIAL_MS = 100;
const IDS_MAX = 256;

export interface Weather {
  loss: number;
  duplicate: number;
  /** The probability that a message takes much longer than the others. */
  straggle: number;
  latencyMs: number;
}

export const FAIR: Weather = { loss: 0, duplicate: 0, straggle: 0, latencyMs: 1 };

export class SimNetwork {
  weather: Weather = FAIR;
  /** Reports every message that is sent to the checkers. */
  onSend: (from: NodeId, to: NodeId, message: Message) => void = () => {};
  onDelivered: (from: NodeId, to: NodeId, message: Message) => void = () => {};
  readonly #scheduler: Scheduler;
  readonly #random: Prng;
  readonly #coverage: Coverage;
  readonly #up = new Map<NodeId, SimTransport>();
  readonly #links = new Map<number, Link>();
  /** Nodes whose links stay broken. */
  readonly givenUp = new Set<NodeId>();
  /**
   * Nodes that exchange only hellos. On a real connection the hello precedes all messages; here it
   * may be lost.
   */
  readonly onlyHellos = new Set<NodeId>();
  /**
   * Returns whether such a node has withdrawn from Raft, after which it may receive all messages.
   */
  hasWithdrawn: (id: NodeId) => boolean = () => false;
  /** Called after `to` has received the hello. */
  onGreeted: (from: SimTransport, to: NodeId) => void = () => {};
  /** The pairs of nodes that are connected. */
  readonly #greeted = new Set<number>();

  constructor(scheduler: Scheduler, random: Prng, coverage: Coverage) {
    this.#scheduler = scheduler;
    this.#random = random;
    this.#coverage = coverage;
    this.#redial();
  }

  transport(id: NodeId, incarnation: string): SimTransport {
    return new SimTransport(id, incarnation, this);
  }

  link(from: NodeId, to: NodeId): Link {
    const key = from * IDS_MAX + to;
    let found = this.#links.get(key);
    if (found === undefined) {
      found = new Link();
      this.#links.set(key, found);
    }
    return found;
  }

  cutBothWays(a: NodeId, b: NodeId): void {
    this.link(a, b).isCut = true;
    this.link(b, a).isCut = true;
  }

  connects(a: NodeId, b: NodeId): boolean {
    return !this.link(a, b).isCut && !this.link(b, a).isCut;
  }

  clog(from: NodeId, to: NodeId): void {
    this.link(from, to).held ??= [];
  }

  unclog(from: NodeId, to: NodeId): void {
    const link = this.link(from, to);
    const held = link.held ?? [];
    link.held = null;
    for (const delivery of held) this.#later(link, delivery);
  }

  mend(from: NodeId, to: NodeId): void {
    if (this.givenUp.has(from) || this.givenUp.has(to)) return;
    const link = this.link(from, to);
    link.isCut = false;
    link.extraMs = 0;
    this.unclog(from, to);
  }

  heal(): void {
    for (const key of this.#links.keys()) this.mend(Math.floor(key / IDS_MAX), key % IDS_MAX);
    this.#greetAll();
  }

  /** Redelivers this link's old messages up to a few seconds later. */
  redeliver(from: NodeId, to: NodeId): void {
    for (const delivery of this.link(from, to).recent) {
      if (!this.#random.chance(0.4)) continue;
      this.#coverage.add("messages redelivered");
      this.#scheduler.after(this.#random.next() * 4_000, delivery);
    }
  }

  /** Breaks a connection. Both ends notice and reconnect. */
  reset(a: NodeId, b: NodeId): void {
    for (const [at, other] of [
      [a, b],
      [b, a],
    ] as const) {
      this.#greeted.delete(at * IDS_MAX + other);
      const end = this.#up.get(at);
      if (end !== undefined) this.#lose(end, other, "crashed");
    }
  }

  up(transport: SimTransport): void {
    this.#up.set(transport.id, transport);
    this.#greetAll();
  }

  /** Closes the connections of a process that has exited. Nodes that can reach it notice this. */
  down(transport: SimTransport, how: "crashed" | "goodbye"): void {
    const { id } = transport;
    if (this.#up.get(id) !== transport) return;
    this.#up.delete(id);
    for (const [other, end] of this.#up) {
      this.#greeted.delete(id * IDS_MAX + other);
      this.#greeted.delete(other * IDS_MAX + id);
      if (!this.link(id, other).isCut) this.#lose(end, id, how);
    }
    this.#refuse(id);
  }

  /**
   * Sends a message, subject to faults. `deliver` runs at the receiver if it is running. Messages
   * sent before a `barrier` never arrive after it.
   */
  carry(
    from: SimTransport,
    to: NodeId,
    deliver: (end: SimTransport) => void,
    kind: "message" | "hello" | "barrier" = "message",
  ): void {
    const link = this.link(from.id, to);
    link.sent += 1;
    const number = link.sent;
    const addressee = this.#up.get(to)?.incarnation;
    if (addressee === undefined && kind !== "hello") return;
    if (kind !== "hello" && this.onlyHellos.has(from.id)) return;
    const delivery = (): void => {
      if (kind !== "hello" && this.onlyHellos.has(to) && !this.hasWithdrawn(to)) return;
      const end = this.#up.get(to);
      const sender = this.#up.get(from.id);
      const isSame = addressee === undefined || end?.incarnation === addressee;
      const isPast = sender !== undefined && sender.incarnation !== from.incarnation;
      if (end === undefined || link.isCut || !isSame || isPast || number < link.floor) {
        return this.#coverage.add("messages lost");
      }
      if (kind === "barrier") link.floor = number;
      deliver(end);
    };
    link.remember(delivery);
    const { loss, duplicate } = this.weather;
    if (this.#random.chance(loss)) return this.#coverage.add("messages lost");
    this.#later(link, delivery);
    if (!this.#random.chance(duplicate)) return;
    this.#coverage.add("messages doubled");
    this.#later(link, delivery);
  }

  #later(link: Link, delivery: Delivery): void {
    if (link.held !== null) return link.hold(delivery);
    const { latencyMs, straggle } = this.weather;
    const slow = this.#random.chance(straggle) ? 50 : 1;
    const delayMs = latencyMs * slow * (0.2 + this.#random.next()) + link.extra(this.#random);
    this.#scheduler.after(delayMs, delivery);
  }

  /** Each broken connection is followed by a new hello. */
  #lose(end: SimTransport, peer: NodeId, how: "crashed" | "goodbye"): void {
    this.#report(end, (events) => {
      events.disconnected(peer, how);
      this.#greeted.delete(peer * IDS_MAX + end.id);
    });
  }

  #report(end: SimTransport, notify: (events: TransportEvents) => void): void {
    const { latencyMs } = this.weather;
    this.#scheduler.after(latencyMs * (0.2 + this.#random.next()), () => {
      if (this.#up.get(end.id) === end) end.receive(notify);
    });
  }

  /** Connections to a process that is not running are refused. */
  #refuse(id: NodeId): void {
    this.#scheduler.after(REDIAL_MS, () => {
      if (this.#up.has(id)) return;
      for (const [other, end] of this.#up) {
        if (!this.link(other, id).isCut) end.receive((events) => events.unreachable(id, "refused"));
      }
      this.#refuse(id);
    });
  }

  /** Disconnected nodes keep trying to reconnect. */
  #redial(): void {
    this.#scheduler.after(5 * REDIAL_MS, () => {
      this.#greetAll();
      this.#redial();
    });
  }

  #greetAll(): void {
    for (const from of this.#up.values()) {
      for (const to of this.#up.keys()) if (from.id !== to) this.#greet(from, to);
    }
  }

  /** Establishes a connection by delivering the hello from `from` to `to`. */
  #greet(from: SimTransport, to: NodeId): void {
    const key = from.id * IDS_MAX + to;
    if (this.#greeted.has(key)) return;
    this.carry(
      from,
      to,
      (end) => {
        if (this.#up.get(from.id) !== from) return;
        const hello = from.hello?.();
        if (hello === undefined) return;
        this.#greeted.add(key);
        end.receive((events) => {
          events.hello(hello);
          this.onGreeted(from, to);
        });
      },
      "hello",
    );
  }
}

export class SimTransport implements Transport {
  readonly isAuthenticated = true;
  readonly id: NodeId;
  readonly incarnation: string;
  events: TransportEvents | null = null;
  hello: (() => PeerHello) | null = null;
  /**
   * A paused process neither sends nor receives. Incoming messages are queued, as in a socket
   * buffer.
   */
  held: (() => void)[] | null = null;
  readonly #network: SimNetwork;

  constructor(id: NodeId, incarnation: string, network: SimNetwork) {
    this.id = id;
    this.incarnation = incarnation;
    this.#network = network;
  }

  start(events: TransportEvents, hello: () => PeerHello): void {
    this.events = events;
    this.hello = hello;
    this.#network.up(this);
  }

  /** All nodes can reach each other, except across a partition. */
  setPeers(): void {}

  send(
    to: NodeId,
    messages: readonly Message[],
    clockMs: number,
    disk: DiskFacts = { lowSpace: false },
  ): void {
    const about = { clockMs, ...disk, incarnation: this.incarnation };
    for (const message of messages) {
      this.#network.onSend(this.id, to, message);
      this.#network.carry(this, to, (end) => {
        end.receive((events) => {
          this.#network.onDelivered(this.id, to, message);
          events.messages(this.id, [message], about);
        });
      });
    }
  }

  receive(notify: (events: TransportEvents) => void): void {
    const { events } = this;
    if (events === null) return;
    if (this.held === null) notify(events);
    else this.held.push(() => notify(events));
  }

  sendForm(to: NodeId, request: FormRequest): void {
    const deliver = (end: SimTransport): void => {
      end.receive((events) => events.form(this.id, request));
    };
    this.#network.carry(this, to, deliver, "barrier");
  }

  sendFormResult(to: NodeId, answer: FormResult): void {
    this.#network.carry(this, to, (end) => {
      end.receive((events) => events.formResult(this.id, answer));
    });
  }

  /** The simulated network has no certificates. */
  revoke(): void {}

  sendContentReport(to: NodeId, report: ContentReport): void {
    this.#network.carry(this, to, (end) => {
      end.receive((events) => events.contentReport(this.id, report, this.incarnation));
    });
  }

  sendFinding(to: NodeId, finding: Finding): void {
    this.#network.carry(this, to, (end) => {
      end.receive((events) => events.finding(this.id, finding, this.incarnation));
    });
  }

  stop(done: () => void): void {
    this.#network.down(this, "goodbye");
    done();
  }
}
