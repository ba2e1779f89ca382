/** Tests the proxy between processes, including forwarding, partitions, delays and resets. */

import { once } from "node:events";
import { createServer, type Server, Socket } from "node:net";
import { afterEach, beforeEach, describe, expect, it, vi } from "vitest";
import { LinkProxy } from "../../src/testing/link-proxy.ts";

let link: LinkProxy;
let server: Server;
/** The data that the server has received on each connection. */
let received: string[];
let accepted: Socket[];
let dialed: Socket[];

beforeEach(async () => {
  [received, accepted, dialed] = [[], [], []];
  server = createServer((socket) => {
    const at = accepted.push(socket) - 1;
    received[at] = "";
    socket.on("error", () => {});
    socket.on("data", (bytes) => {
      received[at] += bytes.toString();
      socket.write(`<${bytes}>`);
    });
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  link = await LinkProxy.listen();
  const address = server.address();
  link.target = typeof address === "object" ? (address?.port ?? 0) : 0;
});

afterEach(async () => {
  for (const socket of [...dialed, ...accepted]) socket.destroy();
  await link.close();
  server.close();
});

interface Dialed {
  readonly socket: Socket;
  readonly got: () => string;
  readonly events: string[];
}

function dial(): Dialed {
  const socket = new Socket();
  dialed.push(socket);
  const events: string[] = [];
  let got = "";
  socket.on("data", (bytes) => {
    got += bytes.toString();
  });
  socket.on("error", (error: NodeJS.ErrnoException) => events.push(error.code ?? error.message));
  socket.on("end", () => events.push("end"));
  socket.connect(link.port, "127.0.0.1");
  return { socket, got: () => got, events };
}

const eventually = <T>(check: () => T) => vi.waitFor(check, { timeout: 30_000, interval: 5 });

/** Waits for a round trip through another proxy, so that a wrong delivery would have arrived. */
async function anotherRoundTrip(): Promise<void> {
  const other = await LinkProxy.listen();
  other.target = link.target;
  const socket = new Socket();
  dialed.push(socket);
  socket.on("error", () => {});
  socket.connect(other.port, "127.0.0.1");
  socket.write("x");
  await once(socket, "data");
  await other.close();
}

describe("a link", () => {
  it("resetting a link closes a socket that is already shutting down", async () => {
    const { socket, got } = dial();
    socket.write("a");
    await eventually(() => expect(got()).toBe("<a>"));
    socket.end();
    // The next socket to end belongs to the link, which is propagating the shutdown.
    const end = vi.spyOn(Socket.prototype, "end");
    const far = await new Promise<Socket>((resolve) => {
      end.mockImplementation(function (this: Socket) {
        end.mockRestore();
        this.end();
        process.nextTick(() => resolve(this));
        return this;
      });
    });
    const closed = once(far, "close");
    link.reset();
    await expect(closed).resolves.toEqual([false]);
  });

  it("a link forwards data in both directions and propagates closes and resets", async () => {
    const one = dial();
    one.socket.write("hello");
    await eventually(() => expect(one.got()).toBe("<hello>"));
    accepted[0]?.end();
    await eventually(() => expect(one.events).toEqual(["end"]));
    const two = dial();
    two.socket.write("x");
    await eventually(() => expect(two.got()).toBe("<x>"));
    accepted[1]?.resetAndDestroy();
    await eventually(() => expect(two.events).toEqual(["ECONNRESET"]));
  });

  it("a cut link buffers all data and delivers it in order once it is healed", async () => {
    const one = dial();
    one.socket.write("a");
    await eventually(() => expect(one.got()).toBe("<a>"));
    link.cut();
    one.socket.write("b");
    const two = dial();
    two.socket.write("new");
    accepted[0]?.write("unasked");
    await anotherRoundTrip();
    expect([received[0], one.got(), two.got()]).toEqual(["a", "<a>", ""]);
    one.socket.write("c");
    link.heal();
    await eventually(() => expect(received[0]).toBe("abc"));
    await eventually(() => expect(one.got()).toMatch(/^<a>unasked(<b><c>|<bc>)$/));
    await eventually(() => expect(two.got()).toBe("<new>"));
    expect([one.events, two.events]).toEqual([[], []]);
  });

  it("a slow link delivers its delayed data immediately when it is healed", async () => {
    const one = dial();
    one.socket.write("a");
    await eventually(() => expect(one.got()).toBe("<a>"));
    link.delayMs = 3_600_000;
    one.socket.write("b");
    await anotherRoundTrip();
    link.delayMs = 0;
    link.heal();
    await eventually(() => expect(one.got()).toBe("<a><b>"));
  });

  it("a cut link reports a closed connection only once it is healed", async () => {
    const one = dial();
    one.socket.write("a");
    await eventually(() => expect(one.got()).toBe("<a>"));
    link.cut();
    accepted[0]?.resetAndDestroy();
    await anotherRoundTrip();
    expect(one.events).toEqual([]);
    link.heal();
    await eventually(() => expect(one.events).toEqual(["ECONNRESET"]));
  });

  it("resetting a link breaks its connections even while it is cut", async () => {
    const one = dial();
    one.socket.write("a");
    await eventually(() => expect(one.got()).toBe("<a>"));
    link.cut();
    const two = dial();
    await once(two.socket, "connect");
    one.socket.write("lost");
    await anotherRoundTrip();
    link.reset();
    await eventually(() => expect([one.events, two.events].flat()).toHaveLength(2));
    link.heal();
    await anotherRoundTrip();
    expect(received[0]).toBe("a");
  });

  it("a link delays data and preserves its order when the delay changes", async () => {
    const one = dial();
    one.socket.write("a");
    await eventually(() => expect(one.got()).toBe("<a>"));
    link.delayMs = 60;
    const began = performance.now();
    one.socket.write("b");
    await eventually(() => expect(received[0]).toBe("ab"));
    expect(performance.now() - began).toBeGreaterThan(50);
    one.socket.write("c");
    await anotherRoundTrip();
    link.delayMs = 0;
    one.socket.write("d");
    await eventually(() => expect(received[0]).toBe("abcd"));
  });

  it("a link refuses connections while its target is stopped, and accepts them afterwards", async () => {
    link.refuse();
    const one = dial();
    await eventually(() => expect(one.events).toEqual(["ECONNREFUSED"]));
    await link.accept();
    const two = dial();
    two.socket.write("back");
    await eventually(() => expect(two.got()).toBe("<back>"));
  });

  it("a link breaks a connection if its target is not listening", async () => {
    server.close();
    const one = dial();
    await eventually(() => expect(one.events).toHaveLength(1));
  });
});
