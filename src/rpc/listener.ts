/**
 * Listens on the node's single port and detects each connection's protocol from its first bytes,
 * with or without TLS. HTTP/2 goes to gRPC, HTTP/1 goes to the HTTP service, and magic numbers
 * identify peer and snapshot connections. Any other connection receives a one-line plain text
 * reply.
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
/**
 * Matches the start of an HTTP/1 request. `PRI` is excluded because it starts the HTTP/2 preface.
 */
const HTTP1_START = /^(?!PRI )[A-Z]{3,7} /;
const HTTP1_PART = /^[A-Z]{1,7}$/;
const GREETING = "This is a Balsa node: it speaks gRPC (HTTP/2) and the Balsa peer protocol.\n";
/**
 * Extra connections allowed beyond the client limit, so that peers can still identify themselves.
 */
const UNDECIDED_SPARE = 64;
const UNTRUSTED =
  "a TLS connection ended before its first request: the client may not accept this node's certificate";

export interface ListenerOptions {
  readonly listen: Address;
  readonly logger: Logger;
  /** Time a connection has to send enough bytes to identify its protocol. Defaults to 10,000. */
  readonly silenceMs?: number;
  /**
   * Maximum number of connected clients, excluding peers. Defaults to the open file limit minus a
   * reserve.
   */
  readonly clientsMax?: number;
  /** If absent, connections are not encrypted. */
  readonly tls?: NodeTls | null;
}

/**
 * Connection handlers. Each receives a paused socket with the bytes read so far pushed back, except
 * for the magic number.
 */
export interface ConnectionHandlers {
  http2(socket: Socket): void;
  peer(socket: Socket): void;
  /** Handles a node that is fetching a snapshot. If absent, such connections are closed. */
  snapshot?(socket: Socket): void;
  /**
   * Handles an HTTP/1 connection. If absent, such connections are closed. The connection does not
   * count as a client until `admit` is called, so that monitoring still works at the client limit.
   * `admit` returns false if it closed the connection because of that limit.
   */
  http1?(socket: Socket, admit: () => boolean): void;
  /**
   * Called when the client limit is reached.
   * @returns whether a less important connection was closed
   */
  makeRoom?(): boolean;
}

export class Listener {
  readonly #server: Server;
  readonly #options: ListenerOptions;
  readonly #sockets = new Set<Socket>();
  /** Connections whose protocol is not known yet, in order of arrival. */
  readonly #undecided = new Set<Socket>();
  readonly #clientsMax: number;
  #clients = 0;
  readonly #log: ConnectionLog;
  #handlers: ConnectionHandlers | null = null;
  /** The bound address. It contains the actual port even if port 0 was requested. */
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
   * Binds the port. Connections that arrive before `open` is called are closed.
   * @throws BalsaError UNAVAILABLE if the port is in use, REFUSED if binding is not permitted, or
   *   INVALID_ARGUMENT if the host is not local. The facts include the address and the system error
   *   code.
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

  /** Stops accepting new connections but leaves existing ones open. */
  stopAccepting(): void {
    this.#handlers = null;
    this.#server.close();
  }

  /** Closes all remaining connections. Resolves when the port has been released. */
  close(): Promise<void> {
    this.#handlers = null;
    for (const socket of this.#sockets) socket.destroy();
    return new Promise((resolve) => {
      // An error only means that the server was already closed.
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
      // Drop the oldest unidentified connection. It is unlikely to be a peer, since peers identify
      // themselves immediately.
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
      this.#options.logger.debug(
        { remote: socket.remoteAddress ?? "" },
        "closed a connection that did not identify its protocol in time",
      );
      socket.destroy();
    }, this.#options.silenceMs ?? 10_000);
    socket.once("close", decided);
    this.#detect(socket, decided);
  }

  /**
   * Reads until the protocol is known. For a TLS connection, detection is repeated on the decrypted
   * stream.
   */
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

  /**
   * Counts the socket as a client, or closes it if the limit is reached. A rejected client retries
   * or uses another node.
   */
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
      "too many clients are connected: new connections are being refused; raise `ulimit -n`",
    );
    return false;
  }

  /** Returns the reason for refusing the connection, or null if it is accepted. */
  #refusalOf(socket: Socket, found: Protocol): string | null {
    const { tls } = this.#options;
    const endpoint = found === "peer" || found === "snapshot" ? "node" : "client";
    let refusal = tls == null ? null : refusalOf(endpoint, identityOf(socket), tls.allowsPlain);
    if (found === "tls" && tls == null)
      refusal = "it uses TLS, but this node has no certificates (--tls-cert)";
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
      // The connection counts toward the client limit until the client has read the reason.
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

/** Detects the protocol, or returns `more` if the bytes received so far are ambiguous. */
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

/** Compares two buffers up to the length of the shorter one. */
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
      const message = `no permission to listen on ${address}: ports below 1024 require elevated privileges`;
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
