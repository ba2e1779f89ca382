/**
 * Tests the port shared by gRPC and peers, including protocol detection, limits and unrecognized
 * connections.
 */

import type { Socket } from "node:net";
import { afterEach, describe, expect, test } from "vitest";
import { BalsaError } from "../../src/model/errors.ts";
import { connectionsMax } from "../../src/rpc/connection-limit.ts";
import { Listener } from "../../src/rpc/listener.ts";
import { PEER_MAGIC } from "../../src/wire/peer-codec.ts";
import { bindListener, closeEverything, dial, eventually, readAll, SILENT } from "./loopback.ts";

afterEach(closeEverything);

const PREFACE = Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");

async function openListener(silenceMs?: number, clientsMax?: number) {
  const listener = await bindListener(0, silenceMs, clientsMax);
  const through: [door: "http1" | "http2" | "peer", text: string][] = [];
  const record = (door: "http1" | "http2" | "peer") => (socket: Socket) => {
    socket.on("data", (chunk: Buffer) => through.push([door, chunk.toString("latin1")]));
    socket.resume();
  };
  listener.open({ http1: record("http1"), http2: record("http2"), peer: record("peer") });
  return { listener, through };
}

describe("detecting the protocol", () => {
  test("an HTTP/2 connection is handed over with its preface unread", async () => {
    const { listener, through } = await openListener();
    const socket = await dial(listener.address);
    socket.write(Buffer.concat([PREFACE, Buffer.from("settings")]));
    await eventually(() => {
      expect(through.map(([door]) => door)).toContain("http2");
      expect(through.map(([, text]) => text).join("")).toBe(`${PREFACE.toString()}settings`);
    });
  });

  test("a peer connection is handed over without its magic number", async () => {
    const { listener, through } = await openListener();
    const socket = await dial(listener.address);
    socket.write(Buffer.concat([PEER_MAGIC, Buffer.from("hello")]));
    await eventually(() => expect(through).toEqual([["peer", "hello"]]));
  });

  test("the protocol is detected even if the first bytes arrive one at a time", async () => {
    const { listener, through } = await openListener();
    const [http1, http2, peer] = [
      await dial(listener.address),
      await dial(listener.address),
      await dial(listener.address),
    ];
    for (const socket of [http1, http2, peer]) socket.setNoDelay(true);
    for (const byte of Buffer.from("GET /")) {
      http1.write(Buffer.from([byte]));
      await new Promise((resolve) => setImmediate(resolve));
    }
    for (const byte of PREFACE) {
      http2.write(Buffer.from([byte]));
      await new Promise((resolve) => setImmediate(resolve));
    }
    for (const byte of [...PEER_MAGIC, 33]) {
      peer.write(Buffer.from([byte]));
      await new Promise((resolve) => setImmediate(resolve));
    }
    await eventually(() => {
      const text = (wanted: string) =>
        through
          .filter(([door]) => door === wanted)
          .map(([, part]) => part)
          .join("");
      expect(text("http1")).toBe("GET /");
      expect(text("http2")).toBe(PREFACE.toString());
      expect(text("peer")).toBe("!");
    });
  });
});

describe("other connections", () => {
  test.each([
    ["junk", Buffer.from([1, 2, 3, 4])],
    ["TLS", Buffer.from([0x16, 3, 1, 2, 0, 1])],
    ["an incomplete HTTP/2 preface", Buffer.from("PRI * HTTP/2.1\r\n")],
    ["an incomplete magic number", Buffer.from("\0balsam")],
  ])(
    "a connection that begins with %s receives a message identifying Balsa",
    async (_what, bytes) => {
      const { listener, through } = await openListener();
      const socket = await dial(listener.address);
      socket.write(bytes);
      expect((await readAll(socket)).toString()).toMatch(
        /This is a Balsa node: it speaks gRPC.*\n$/,
      );
      expect(through).toEqual([]);
    },
  );

  test("a silent connection is closed", async () => {
    const { listener } = await openListener(20);
    const socket = await dial(listener.address);
    expect(await readAll(socket)).toHaveLength(0);
  });

  test("a connection that stalls partway through its first bytes is closed", async () => {
    const { listener, through } = await openListener(20);
    const socket = await dial(listener.address);
    socket.write("PRI * HT");
    expect(await readAll(socket)).toHaveLength(0);
    expect(through).toEqual([]);
  });

  test("connections that close or reset immediately do not disturb the listener", async () => {
    const { listener, through } = await openListener();
    for (let times = 0; times < 20; times++) {
      const socket = await dial(listener.address);
      if (times % 2 === 0) socket.resetAndDestroy();
      else socket.destroy();
    }
    const socket = await dial(listener.address);
    socket.write(Buffer.concat([PEER_MAGIC, Buffer.from("x")]));
    await eventually(() => expect(through).toEqual([["peer", "x"]]));
  });
});

describe("the connection limit", () => {
  const client = async (listener: Listener): Promise<Socket> => {
    const socket = await dial(listener.address);
    socket.write(PREFACE);
    return socket;
  };
  const clientsOf = (through: [string, string][]) =>
    through.filter(([door]) => door === "http2").length;

  test("new clients are refused at the limit until an existing one disconnects, but peers are always accepted", async () => {
    const { listener, through } = await openListener(10_000, 2);
    const [first] = [await client(listener), await client(listener)];
    await eventually(() => expect(clientsOf(through)).toBe(2));
    expect(await readAll(await client(listener))).toHaveLength(0);
    expect(clientsOf(through)).toBe(2);
    const peer = await dial(listener.address);
    peer.write(Buffer.concat([PEER_MAGIC, Buffer.from("x")]));
    await eventually(() => expect(through).toContainEqual(["peer", "x"]));
    first.destroy();
    await eventually(() => expect(listener.connections).toBe(2));
    await client(listener);
    await eventually(() => expect(clientsOf(through)).toBe(3));
  });

  test("when the limit is reached, the oldest silent connection is closed so that peers can connect", async () => {
    const { listener, through } = await openListener(10_000, 1);
    const oldest = await dial(listener.address);
    const closed = readAll(oldest);
    for (let count = 0; count < 100; count += 1) await dial(listener.address);
    await closed;
    const peer = await dial(listener.address);
    peer.write(Buffer.concat([PEER_MAGIC, Buffer.from("x")]));
    await eventually(() => expect(through).toEqual([["peer", "x"]]));
    expect(listener.connections).toBeLessThan(70);
  });

  test("the client limit leaves file descriptors in reserve, even with a low ulimit", () => {
    expect([64, 512, 1024, 20_000].map(connectionsMax)).toEqual([32, 256, 768, 19_744]);
    expect(connectionsMax()).toBeGreaterThan(0);
  });
});

describe("binding", () => {
  async function failure(host: string, port: number): Promise<BalsaError> {
    try {
      const listener = await Listener.bind({ listen: { host, port }, logger: SILENT });
      await listener.close();
    } catch (error) {
      if (error instanceof BalsaError) return error;
      throw error;
    }
    throw new Error("it could be bound");
  }

  test("binding a port that is in use fails with UNAVAILABLE and names the address", async () => {
    const { address } = await bindListener();
    const error = await failure(address.host, address.port);
    expect(error.code).toBe("UNAVAILABLE");
    expect(error.facts).toEqual({ address: `127.0.0.1:${address.port}`, system: "EADDRINUSE" });
    expect(error.message).toMatch(/in use by another process: stop it, or listen on another port/);
  });

  test("binding another machine's address fails with INVALID_ARGUMENT", async () => {
    const error = await failure("192.0.2.1", 4001);
    expect(error.code).toBe("INVALID_ARGUMENT");
    expect(error.facts["system"]).toBe("EADDRNOTAVAIL");
  });

  test("closing a listener releases its port and closes its connections", async () => {
    const { listener } = await openListener();
    const socket = await dial(listener.address);
    const ended = readAll(socket);
    await listener.close();
    await ended;
    const again = await bindListener(listener.address.port);
    expect(again.address).toEqual(listener.address);
  });
});
