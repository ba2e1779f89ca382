/**
 * A TCP proxy between two processes that can be cut, slowed down or reset.
 *
 * Bytes held back during a cut are delivered when the link is healed, like retransmitted packets,
 * unless the connection is reset.
 */

import { once } from "node:events";
import { createServer, type Server, Socket } from "node:net";
import { setTimeout as pause } from "node:timers/promises";

/**
 * TCP's minimum retransmission timeout on Linux, which is the shortest delay that a lost packet
 * causes.
 */
const STALL_MS = 200;
/** Maximum attempts to rebind a port, and the interval between them. */
const TRIES_MAX = 1_000;
const RETRY_MS = 10;

/**
 * Proxies the connections that one process opens to another, carrying traffic in both directions.
 */
export class LinkProxy {
  readonly #server: Server;
  /** The port to connect to instead of the target. */
  readonly port: number;
  readonly #connections = new Set<Connection>();
  /** The port that connections are forwarded to. */
  target = 0;
  #isCut = false;
  #isRefusing = false;
  /** Latency added to all traffic. It can change at any time without reordering bytes. */
  delayMs = 0;
  /** Probability that a chunk is delayed by `STALL_MS`, simulating a lost packet. */
  stallChance = 0;

  private constructor(server: Server, port: number) {
    this.#server = server;
    this.port = port;
    server.on("connection", (near) => {
      const connection = new Connection(near, this, () => this.#connections.delete(connection));
      this.#connections.add(connection);
      connection.update();
    });
  }

  static async listen(): Promise<LinkProxy> {
    const server = createServer({ allowHalfOpen: true, noDelay: true, pauseOnConnect: true });
    server.listen(0, "127.0.0.1");
    await once(server, "listening");
    const address = server.address();
    return new LinkProxy(server, typeof address === "object" ? (address?.port ?? 0) : 0);
  }

  /** The port to forward to. Set it before the first connection. */

  get isCut(): boolean {
    return this.#isCut;
  }

  /**
   * Holds back all bytes in both directions, without an error. New connections are accepted and
   * stay silent.
   */
  cut(): void {
    this.#isCut = true;
    for (const connection of this.#connections) connection.update();
  }

  /**
   * Delivers everything that was held back, including delayed bytes if the link is no longer slow.
   */
  heal(): void {
    this.#isCut = false;
    for (const connection of this.#connections) connection.update();
  }

  /** Breaks all connections. Both ends see a reset, even while the link is cut. */
  reset(): void {
    for (const connection of this.#connections) connection.destroy();
    this.#connections.clear();
  }

  /** Refuses new connections, as the kernel does for a dead process. Existing ones stay open. */
  refuse(): void {
    this.#isRefusing = true;
    this.#server.close();
  }

  /** Accepts connections again after `refuse`. */
  async accept(): Promise<void> {
    this.#isRefusing = false;
    // A child process that is being spawned briefly holds on to the old socket.
    for (let tries = 0; tries < TRIES_MAX; tries += 1) {
      if (this.#server.listening || this.#isRefusing) return;
      this.#server.listen(this.port, "127.0.0.1");
      await once(this.#server, "listening").catch(() => pause(RETRY_MS));
    }
  }

  async close(): Promise<void> {
    this.reset();
    if (!this.#server.listening) return;
    await new Promise((resolve) => this.#server.close(resolve));
  }
}

class Connection {
  readonly #near: Socket;
  readonly #link: LinkProxy;
  readonly #gone: () => void;
  /** The connection to the target. It is not opened while the link is cut. */
  #far: Socket | null = null;
  /** Deliveries held back during a cut. */
  #held: (() => void)[] = [];
  /** One function per direction that delivers the delayed bytes that are due. */
  readonly #deliverDue: (() => void)[] = [];

  constructor(near: Socket, link: LinkProxy, gone: () => void) {
    this.#near = near;
    this.#link = link;
    this.#gone = gone;
    near.on("error", () => {});
  }

  update(): void {
    const sockets = [this.#near, this.#far];
    if (this.#link.isCut) {
      for (const socket of sockets) socket?.pause();
      return;
    }
    if (this.#far === null) this.#join();
    for (const deliver of this.#held.splice(0)) deliver();
    for (const deliverDue of this.#deliverDue) deliverDue();
    for (const socket of sockets) socket?.resume();
  }

  destroy(): void {
    this.#held = [];
    reset(this.#near);
    if (this.#far !== null) reset(this.#far);
  }

  #join(): void {
    const far = new Socket({ allowHalfOpen: true });
    this.#far = far;
    far.setNoDelay(true);
    far.on("error", () => {});
    this.#carry(this.#near, far);
    this.#carry(far, this.#near);
    far.connect(this.#link.target, "127.0.0.1");
  }

  /**
   * Forwards data, end-of-stream and resets in order, so that the other side notices a killed
   * process.
   */
  #carry(source: Socket, sink: Socket): void {
    const late: { readonly dueAt: number; readonly deliver: () => void }[] = [];
    let timer: NodeJS.Timeout | undefined;
    const deliverDue = () => {
      clearTimeout(timer);
      const isSlow = this.#link.delayMs > 0 || this.#link.stallChance > 0;
      for (let next = late[0]; next !== undefined; next = late[0]) {
        const waitMs = next.dueAt - performance.now();
        if (isSlow && waitMs > 0) {
          timer = setTimeout(deliverDue, waitMs);
          return;
        }
        late.shift();
        this.#deliver(next.deliver);
      }
    };
    this.#deliverDue.push(deliverDue);
    const later = (deliver: () => void) => {
      const { stallChance } = this.#link;
      const isStalled = stallChance > 0 && Math.random() < stallChance;
      const delayMs = this.#link.delayMs + (isStalled ? STALL_MS : 0);
      if (delayMs === 0 && late.length === 0) return this.#deliver(deliver);
      const dueAt = Math.max(late.at(-1)?.dueAt ?? 0, performance.now() + delayMs);
      // The first delivery starts the timer for all later ones.
      if (late.push({ dueAt, deliver }) === 1) timer = setTimeout(deliverDue, delayMs);
    };
    const resume = () => void (this.#link.isCut || source.resume());
    source.on("data", (bytes) => {
      later(() => {
        if (sink.destroyed || sink.write(bytes)) return;
        source.pause();
        sink.once("drain", resume);
      });
    });
    source.on("end", () => later(() => void sink.end()));
    source.on("close", (failed) => {
      later(() => (failed ? reset(sink) : void sink.end()));
      if (sink.destroyed) this.#gone();
    });
  }

  #deliver(deliver: () => void): void {
    if (this.#link.isCut || this.#held.length > 0) this.#held.push(deliver);
    else deliver();
  }
}

function reset(socket: Socket): void {
  if (socket.destroyed) return;
  // Node cannot reset a socket that is connecting or shutting down. A reset during shutdown would
  // hang and keep the thread alive.
  if (socket.connecting || (socket.writableEnded && !socket.writableFinished)) socket.destroy();
  else socket.resetAndDestroy();
}
