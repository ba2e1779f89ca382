/**
 * Tracks unauthenticated connections ("strangers"). Their traffic and lifetime are limited, and
 * they are evicted first.
 */

import type { Socket } from "node:net";

/**
 * Maximum bytes that an unauthenticated client may send. This is enough for many health checks or a
 * client's first calls.
 */
const BYTES_MAX = 64 * 1024;
/**
 * Maximum open calls per unauthenticated connection. A call costs the client a few bytes but costs
 * the node kilobytes.
 */
const CALLS_MAX = 32;
/** A connection is closed after this many refused calls, because refusing them also takes time. */
const REFUSED_MAX = 128;
/**
 * Above this limit, the oldest connection is closed. Legitimate clients authenticate almost
 * immediately.
 */
const CONNECTIONS_MAX = 512;
/**
 * The lifetime exceeds the maximum rejection delay, so that the client still receives the reason.
 */
const LIFETIME_MS = 10_000;
/**
 * Byte counts are polled at this interval because HTTP/2 reads from its socket without emitting
 * events.
 */
const SWEEP_MS = 50;
/**
 * How long the limit on bytes is suspended for a lookup, since a client does not wait before it
 * sends a large request.
 */
const LOOKUP_MS = 250;

export type StrangerSocket = Pick<
  Socket,
  "remoteAddress" | "remotePort" | "bytesRead" | "destroy"
> & {
  once(event: "close", listener: () => void): unknown;
};

interface Stranger {
  readonly socket: StrangerSocket;
  readonly sinceMs: number;
  /** Bytes received before the connection's credentials became invalid. */
  readonly bytesBefore: number;
  /** Number of open gRPC calls. */
  calls: number;
  refused: number;
  /** When the node first looked up a token for this connection, or null if it has not. */
  lookupAtMs: number | null;
}

export class Strangers {
  /**
   * Keyed by `HOST:PORT`, which is all that gRPC exposes about a connection. Entries are ordered
   * oldest first.
   */
  readonly #open = new Map<string, Stranger>();
  #sweeper: NodeJS.Timeout | undefined;

  add(socket: StrangerSocket, bytesBefore = 0): void {
    const remote = remoteOf(socket);
    if (this.#open.size >= CONNECTIONS_MAX) this.closeOldest();
    this.#open.set(remote, {
      socket,
      sinceMs: performance.now(),
      bytesBefore,
      calls: 0,
      refused: 0,
      lookupAtMs: null,
    });
    socket.once("close", () => {
      if (this.#open.get(remote)?.socket === socket) this.#open.delete(remote);
    });
    this.#sweeper ??= setTimeout(this.#sweep, SWEEP_MS).unref();
  }

  has(remote: string): boolean {
    return this.#open.has(remote);
  }

  /**
   * Counts a call until it closes.
   * @returns false if the connection is unauthenticated and has too many open calls
   */
  admitsCall(remote: string, call: Pick<StrangerSocket, "once">): boolean {
    const stranger = this.#open.get(remote);
    if (stranger === undefined) return true;
    if (stranger.calls >= CALLS_MAX) {
      stranger.refused += 1;
      if (stranger.refused === REFUSED_MAX) stranger.socket.destroy();
      return false;
    }
    stranger.calls += 1;
    call.once("close", () => {
      stranger.calls -= 1;
    });
    return true;
  }

  /**
   * Records that the node has to read its database to authenticate a call. Only a connection's
   * first lookup counts.
   */
  lookingUp(remote: string): void {
    const stranger = this.#open.get(remote);
    if (stranger !== undefined) stranger.lookupAtMs ??= performance.now();
  }

  /**
   * Marks the connection from this `HOST:PORT` as authenticated.
   * @returns its socket, unless it was already authenticated
   */
  authenticated(remote: string): StrangerSocket | undefined {
    const socket = this.#open.get(remote)?.socket;
    this.#open.delete(remote);
    return socket;
  }

  /**
   * Closes the oldest unauthenticated connection to make room for a new one.
   * @returns false if there is none
   */
  closeOldest(): boolean {
    const [oldest] = this.#open.keys();
    if (oldest !== undefined) this.#close(oldest);
    return oldest !== undefined;
  }

  #close(remote: string): void {
    this.#open.get(remote)?.socket.destroy();
    this.#open.delete(remote);
  }

  readonly #sweep = (): void => {
    const nowMs = performance.now();
    for (const [remote, { socket, sinceMs, bytesBefore, lookupAtMs }] of this.#open) {
      if (lookupAtMs !== null && nowMs - lookupAtMs < LOOKUP_MS) continue;
      if (socket.bytesRead - bytesBefore > BYTES_MAX || nowMs - sinceMs > LIFETIME_MS)
        this.#close(remote);
    }
    this.#sweeper = this.#open.size > 0 ? setTimeout(this.#sweep, SWEEP_MS).unref() : undefined;
  };
}

export function remoteOf(socket: Pick<Socket, "remoteAddress" | "remotePort">): string {
  return `${socket.remoteAddress}:${socket.remotePort}`;
}
