/**
 * A TCP proxy with a bandwidth of 2 Mbit/s per connection and direction, an unlimited queue, and an
 * optional latency.
 */

import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { parseAddress } from "../../../src/rpc/addresses.ts";

const TICK_MS = 20;
const BYTES_PER_TICK = (250_000 * TICK_MS) / 1_000;

export class SlowLink {
  /** Number of connections opened so far. */
  connections = 0;
  /** While true, no bytes are delivered. */
  isStalled = false;
  /** The delay in each direction. */
  latencyMs = 0;
  readonly #server = createServer({ noDelay: true });
  readonly #sockets = new Set<Socket>();

  /** @param target HOST:PORT */
  static async to(target: string): Promise<SlowLink> {
    const link = new SlowLink();
    link.#server.on("connection", (near) => {
      link.connections += 1;
      const far = connect({ ...parseAddress(target), noDelay: true });
      link.#carry(near, far);
      link.#carry(far, near);
    });
    await once(link.#server.listen(0, "127.0.0.1"), "listening");
    return link;
  }

  get address(): string {
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    await new Promise((resolve) => this.#server.close(resolve));
  }

  #carry(source: Socket, sink: Socket): void {
    this.#sockets.add(source);
    let queue = Buffer.alloc(0);
    source.on("data", (bytes: Buffer) => {
      setTimeout(() => {
        queue = Buffer.concat([queue, bytes]);
      }, this.latencyMs).unref();
    });
    const timer = setInterval(() => {
      if (this.isStalled || queue.length === 0) return;
      sink.write(queue.subarray(0, BYTES_PER_TICK));
      queue = queue.subarray(BYTES_PER_TICK);
    }, TICK_MS);
    source.on("error", () => {});
    source.on("close", () => {
      clearInterval(timer);
      sink.destroy();
    });
  }
}
