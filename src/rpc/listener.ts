/**
 * The single port of a node. Detects the protocol from the first bytes of a connection, also inside TLS: HTTP/2 goes to
 * gRPC, HTTP/1 to the health checks, the magic numbers to peers and snapshots. Anything else receives a line of text.
 */

import { createServer, type Server, type Socket } from "node:net";
import { TLSSocket } from "node:tls";
import { BalsaError } from "../model/errors.ts";
import type { Logger } from "../ports/environment.ts";
import { identityOf, refusalOf } from "../tls/identity.ts";
import { PEER_MAGIC } from "../wire/peer-codec.ts";
import { SNAPSHOT_MAGIC } from "../wire/snapshot-codec.ts";
import { type Address, formatAddress } from "./addresses.ts";
import { connectionsMax } from "./connection-limit.ts";
import { ConnectionLog } from "./connection-log.ts";
import type { NodeTls } from "./node-tls.ts";
import { refuseConnection, turnAway } from "./refuse-connection.ts";

const HTTP2_PREFACE = Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "latin1");
/** The first byte of a TLS connection. */
const TLS_HANDSHAKE = 0x16;
/** Begins a request of HTTP/1. `PRI` belongs to HTTP/2. */
const HTTP1_START = /^(?!PRI )[A-Z]{3,7} /;
const HTTP1_PART = /^[A-Z]{1,7}$/;
const GREETING = "This is a Balsa node: it speaks gRPC (HTTP/2) and the protocol of its peers.\n";
/** Connections above the limit of clients, so that peers can still identify themselves. */
const UNDECIDED_SPARE = 64;
const UNTRUSTED =
  "a TLS connection ended before its first request: the client may not accept this node's certificate";

export interface ListenerOptions {
  readonly listen: Address;
  readonly logger: Logger;
  /** Silence allowed before the first bytes are complete. Default 10,000. */
  readonly silenceMs?: number;
  /** Clients connected at a time; peers are not counted. Default: what the process may open, less a reserve. */
  readonly clientsMax?: number;
  /** Absent: connections are not encrypted. */
  readonly tls?: NodeTls | null;
}

/** Handlers of connections. The socket is paused, and the bytes read so far are put back, except the magic number. */
export interface ConnectionHandlers {
  http2(socket: Socket): void;
  peer(socket: Socket): void;
  /** A node that fetches a snapshot; absent: it is cut off. */
  snapshot?(socket: Socket): void;
  /**
   * Not counted as a client before `admit` is called: monitoring must work while too many clients are connected. `admit` returns
   * false if it has cut the connection off for that reason. Absent: it is cut off.
   */
  http1?(socket: Socket, admit: () => boolean): void;
  /** Too many clients are connected. @returns whether it has closed a connection that matters less */
  makeRoom?(): boolean;
}

export class Listener {
  readonly #server: Server;
  readonly #options: ListenerOptions;
  readonly #sockets = new Set<Socket>();
  /** In the order of their arrival. */
  readonly #undecided = new Set<Socket>();
  readonly #clientsMax: number;
  #clients = 0;
  readonly #log: ConnectionLog;
  #handlers: ConnectionHandlers | null = null;
  /** Bound: the port is the real one, also if 0 was asked for. */
  readonly address: Address;

  private constructor(server: Server, options: ListenerOptions) {
    this.#server = server;
    this.#options = options;
    this.#log = new ConnectionLog(options.logger);
    this.#clientsMax = options.clientsMax ?? connectionsMax();
    const bound = server.address();
    const port = bound !== null && typeof bound === "object" ? bound.port : options.listen.port;
    this.address = { host: options.listen.host, port };
    server.on("connection", (socket) => this.#accept(socket));
    server.on("error", (error) => {
      options.logger.error({ error: error.message }, "the listening socket failed");
    });
  }

  /**
   * Binds the port. Connections that come before `open` are closed.
   * @throws BalsaError UNAVAILABLE if it is in use, REFUSED if it is not permitted, INVALID_ARGUMENT if the
   * host is not this machine's; facts name the address and the system's code.
   */
  static bind(options: ListenerOptions): Promise<Listener> {
    const { host, port } = options.listen;
    const server = createServer({ noDelay: true });
    return new Promise((resolve, reject) => {
      server.once("error", (error) => reject(listenError(error, options.listen)));
      server.listen({ host, port, backlog: 511 }, () => {
        server.removeAllListeners("error");
        resolve(new Listener(server, options));
      });
    });
  }

  get connections(): number {
    return this.#sockets.size;
  }

  open(handlers: ConnectionHandlers): void {
    this.#handlers = handlers;
  }

  /** Takes no new connection; those that are open stay. */
  stopAccepting(): void {
    this.#handlers = null;
    this.#server.close();
  }

  /** Cuts off whatever is still open. Resolves when the port is free again. */
  close(): Promise<void> {
    this.#handlers = null;
    for (const socket of this.#sockets) socket.destroy();
    return new Promise((resolve) => {
      // An error means that it was closed before.
      this.#server.close(() => resolve());
    });
  }

  #accept(socket: Socket): void {
    this.#sockets.add(socket);
    socket.once("close", () => this.#sockets.delete(socket));
    // Until the handler adds its own listener, a reset must not be an uncaught error.
    socket.on("error", () => {});
    if (this.#handlers === null) {
      socket.destroy();
      return;
    }
    if (this.#clients + this.#undecided.size >= this.#clientsMax + UNDECIDED_SPARE) {
      // Drops the connection that has been silent for longest: peers identify themselves at once.
      const [oldest] = this.#undecided;
      oldest?.destroy();
    }
    this.#undecided.add(socket);
    const decided = () => {
      this.#undecided.delete(socket);
      clearTimeout(timer);
      socket.off("close", decided);
    };
    const timer = setTimeout(() => {
      decided();
      this.#options.logger.debug({ remote: socket.remoteAddress ?? "" }, "a silent connection");
      socket.destroy();
    }, this.#options.silenceMs ?? 10_000);
    socket.once("close", decided);
    this.#detect(socket, decided);
  }

  /** Reads until the protocol is known; inside TLS, once more. */
  #detect(socket: Socket, decided: () => void): void {
    const { tls } = this.#options;
    let seen: Buffer = Buffer.alloc(0);
    const receive = (chunk: Buffer) => {
      seen = seen.length === 0 ? chunk : Buffer.concat([seen, chunk]);
      const found = protocolOf(seen);
      if (found === "more") return;
      socket.off("data", receive);
      if (found === "tls" && tls != null && !(socket instanceof TLSSocket)) {
        socket.pause();
        socket.unshift(seen);
        this.#decrypt(socket, tls, decided);
        return;
      }
      decided();
      this.#pass(socket, found, seen);
    };
    socket.on("data", receive);
  }

  #decrypt(socket: Socket, tls: NodeTls, decided: () => void): void {
    const remote = socket.remoteAddress ?? "";
    const ended = () => this.#log.write("warn", { remote }, UNTRUSTED);
    socket.once("close", ended);
    tls.accept(socket, (secure) => {
      secure.on("error", () => {});
      this.#detect(secure, () => {
        socket.off("close", ended);
        decided();
      });
    });
  }

  /** A client that is turned away goes to another node, or tries again. */
  #admit(socket: Socket): boolean {
    if (this.#clients < this.#clientsMax || this.#handlers?.makeRoom?.() === true) {
      this.#clients += 1;
      socket.once("close", () => {
        this.#clients -= 1;
      });
      return true;
    }
    socket.destroy();
    const facts = { clients: this.#clients, clientsMax: this.#clientsMax };
    this.#log.write(
      "warn",
      facts,
      "too many clients are connected: more are turned away; raise `ulimit -n`",
    );
    return false;
  }

  /** Why this node does not accept the connection; null if it does. */
  #refusalOf(socket: Socket, found: Protocol): string | null {
    const { tls } = this.#options;
    const endpoint = found === "peer" || found === "snapshot" ? "node" : "client";
    let refusal = tls == null ? null : refusalOf(endpoint, identityOf(socket), tls.allowsPlain);
    if (found === "tls" && tls == null)
      refusal = "it uses TLS, and this node has no certificates (--tls-cert)";
    if (refusal !== null) {
      this.#log.write(
        "warn",
        { remote: socket.remoteAddress ?? "" },
        `refused a connection: ${refusal}`,
      );
    }
    return refusal;
  }

  #pass(socket: Socket, found: Exclude<Protocol, "more">, seen: Buffer): void {
    const handlers = this.#handlers;
    if (handlers === null) {
      socket.destroy();
      return;
    }
    socket.pause();
    const refusal = this.#refusalOf(socket, found);
    if (refusal !== null && found !== "tls" && found !== "other") {
      // Counted as a client until it has read the reason.
      if (!this.#admit(socket)) return;
      socket.unshift(seen);
      refuseConnection(socket, found, refusal);
      return;
    }
    switch (found) {
      case "http2":
        if (!this.#admit(socket)) return;
        socket.unshift(seen);
        handlers.http2(socket);
        return;
      case "peer":
        if (seen.length > PEER_MAGIC.length) socket.unshift(seen.subarray(PEER_MAGIC.length));
        handlers.peer(socket);
        return;
      case "snapshot":
        if (seen.length > SNAPSHOT_MAGIC.length) {
          socket.unshift(seen.subarray(SNAPSHOT_MAGIC.length));
        }
        if (handlers.snapshot === undefined) socket.destroy();
        else handlers.snapshot(socket);
        return;
      case "http1":
        socket.unshift(seen);
        if (handlers.http1 === undefined) socket.destroy();
        else handlers.http1(socket, () => this.#admit(socket));
        return;
      case "tls":
      case "other":
        turnAway(socket, GREETING);
        return;
    }
  }
}

type Protocol = "more" | "http2" | "peer" | "snapshot" | "http1" | "tls" | "other";

/** `more`: the bytes so far may belong to several protocols. */
function protocolOf(seen: Buffer): Protocol {
  if (seen[0] === TLS_HANDSHAKE) return "tls";
  if (startsLike(seen, HTTP2_PREFACE))
    return seen.length >= HTTP2_PREFACE.length ? "http2" : "more";
  if (startsLike(seen, PEER_MAGIC)) return seen.length >= PEER_MAGIC.length ? "peer" : "more";
  if (startsLike(seen, SNAPSHOT_MAGIC)) {
    return seen.length >= SNAPSHOT_MAGIC.length ? "snapshot" : "more";
  }
  const start = seen.subarray(0, 8).toString("latin1");
  if (HTTP1_START.test(start)) return "http1";
  return HTTP1_PART.test(start) ? "more" : "other";
}

/** Compares as many bytes as both have. */
function startsLike(seen: Buffer, expected: Buffer): boolean {
  const length = Math.min(seen.length, expected.length);
  return seen.compare(expected, 0, length, 0, length) === 0;
}

function listenError(error: Error, listen: Address): BalsaError {
  const system = (error as NodeJS.ErrnoException).code ?? "";
  const address = formatAddress(listen);
  const options = { facts: { address, system }, cause: error };
  switch (system) {
    case "EADDRINUSE": {
      const message = `${address} is in use by another process: stop it, or listen on another port`;
      return new BalsaError("UNAVAILABLE", message, options);
    }
    case "EACCES": {
      const message = `no permission to listen on ${address}: ports below 1024 need a privilege`;
      return new BalsaError("REFUSED", message, options);
    }
    case "EADDRNOTAVAIL":
    case "ENOTFOUND":
    case "EAI_AGAIN": {
      const message = `cannot listen on ${address}: ${listen.host} is not an address of this machine`;
      return new BalsaError("INVALID_ARGUMENT", message, options);
    }
    default:
      return new BalsaError(
        "UNAVAILABLE",
        `cannot listen on ${address}: ${error.message}`,
        options,
      );
  }
}
