/**
 * Tracks open gRPC client connections and closes those that have stopped responding. gRPC pings
 * every client and ends the session if there is no reply, but with TLS, Node.js may leave the
 * socket open forever.
 */

/** Interval between pings to a client. */
export const PING_MS = 30_000;
/** Timeout for the reply to a ping. */
export const PING_MS_MAX = 10_000;
/** The sweep interval is long enough for a live client to answer a ping. */
const SWEEP_MS = PING_MS + 2 * PING_MS_MAX;

/** The parts of a socket that this file uses. */
interface ClientSocket {
  readonly bytesRead: number;
  once(event: "close", listener: () => void): unknown;
  destroy(): unknown;
}

export class ClientSockets {
  /** Maps each open socket to the number of bytes it had received at the last sweep. */
  readonly #received = new Map<ClientSocket, number>();
  readonly #sweeper = setInterval(() => this.#sweep(), SWEEP_MS).unref();

  add(socket: ClientSocket): void {
    this.#received.set(socket, -1);
    socket.once("close", () => this.#received.delete(socket));
  }

  /** Resolves when all sockets have closed. */
  async closed(): Promise<void> {
    const open = [...this.#received.keys()];
    await Promise.all(
      open.map((socket) => new Promise<void>((done) => socket.once("close", done))),
    );
  }

  stop(): void {
    clearInterval(this.#sweeper);
  }

  #sweep(): void {
    for (const [socket, before] of this.#received) {
      if (socket.bytesRead === before) socket.destroy();
      else this.#received.set(socket, socket.bytesRead);
    }
  }
}
