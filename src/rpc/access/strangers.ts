/** Connections that have not shown valid credentials yet. They get a few kilobytes and seconds, and give way to clients. */

import type { Socket } from "node:net";

/** Enough for many health checks, or for the first calls of a client. */
const BYTES_MAX = 64 * 1024;
/** Above the longest delay of a refusal, so that the client receives the reason. */
const LIFETIME_MS = 10_000;
/** HTTP/2 reads from its socket without an event, so the bytes are polled. */
const SWEEP_MS = 50;

type StrangerSocket = Pick<Socket, "remoteAddress" | "remotePort" | "bytesRead" | "destroy"> & {
  once(event: "close", listener: () => void): unknown;
};

export class Strangers {
  /** By `HOST:PORT`, which is all that gRPC knows of a connection. The oldest is first. */
  readonly #open = new Map<string, { readonly socket: StrangerSocket; readonly sinceMs: number }>();
  #sweeper: NodeJS.Timeout | undefined;

  add(socket: StrangerSocket): void {
    const remote = remoteOf(socket);
    this.#open.set(remote, { socket, sinceMs: performance.now() });
    socket.once("close", () => {
      if (this.#open.get(remote)?.socket === socket) this.#open.delete(remote);
    });
    this.#sweeper ??= setTimeout(this.#sweep, SWEEP_MS).unref();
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
    for (const [remote, { socket, sinceMs }] of this.#open) {
      if (socket.bytesRead > BYTES_MAX || nowMs - sinceMs > LIFETIME_MS) this.#close(remote);
    }
    this.#sweeper = this.#open.size > 0 ? setTimeout(this.#sweep, SWEEP_MS).unref() : undefined;
  };
}

export function remoteOf(socket: Pick<Socket, "remoteAddress" | "remotePort">): string {
  return `${socket.remoteAddress}:${socket.remotePort}`;
}
