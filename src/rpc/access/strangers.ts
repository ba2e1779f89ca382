/** Connections that have no valid credentials. They get a few kilobytes and seconds, and give way to clients. */

import type { Socket } from "node:net";

/** Enough for many health checks, or for the first calls of a client. */
const BYTES_MAX = 64 * 1024;
/** A call takes a few bytes to open, and kilobytes to keep. */
const CALLS_MAX = 32;
/** Refusing a call takes time too, so a connection that continues to open more is closed. */
const REFUSED_MAX = 128;
/** Beyond it the oldest connection is closed. A client is a stranger only for a moment. */
const CONNECTIONS_MAX = 512;
/** Above the longest delay of a refusal, so that the client receives the reason. */
const LIFETIME_MS = 10_000;
/** HTTP/2 reads from its socket without an event, so the bytes are polled. */
const SWEEP_MS = 50;

export type StrangerSocket = Pick<
  Socket,
  "remoteAddress" | "remotePort" | "bytesRead" | "destroy"
> & {
  once(event: "close", listener: () => void): unknown;
};

interface Stranger {
  readonly socket: StrangerSocket;
  readonly sinceMs: number;
  /** What it had sent before it lost its credentials. */
  readonly bytesBefore: number;
  /** Open gRPC calls. */
  calls: number;
  refused: number;
}

export class Strangers {
  /** By `HOST:PORT`, which is all that gRPC knows of a connection. The oldest is first. */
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
    });
    socket.once("close", () => {
      if (this.#open.get(remote)?.socket === socket) this.#open.delete(remote);
    });
    this.#sweeper ??= setTimeout(this.#sweep, SWEEP_MS).unref();
  }

  has(remote: string): boolean {
    return this.#open.has(remote);
  }

  /** Counts a call until it closes. @returns false if its connection is a stranger with too many */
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

  /** A call from this `HOST:PORT` had valid credentials. @returns its socket, if it was a stranger until now */
  authenticated(remote: string): StrangerSocket | undefined {
    const socket = this.#open.get(remote)?.socket;
    this.#open.delete(remote);
    return socket;
  }

  /** Closes the oldest one, to make room for another connection. @returns false if there is none */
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
    for (const [remote, { socket, sinceMs, bytesBefore }] of this.#open) {
      if (socket.bytesRead - bytesBefore > BYTES_MAX || nowMs - sinceMs > LIFETIME_MS)
        this.#close(remote);
    }
    this.#sweeper = this.#open.size > 0 ? setTimeout(this.#sweep, SWEEP_MS).unref() : undefined;
  };
}

export function remoteOf(socket: Pick<Socket, "remoteAddress" | "remotePort">): string {
  return `${socket.remoteAddress}:${socket.remotePort}`;
}
