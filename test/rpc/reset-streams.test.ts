/**
 * Tests calls that are reset in the same packet that opens them. Responding to such a call would
 * crash the node.
 */

import { type AddressInfo, connect, createServer } from "node:net";
import { afterEach, expect, test } from "vitest";
import { refuseConnection } from "../../src/rpc/refuse-connection.ts";
import {
  END_HEADERS,
  frame,
  header,
  PREFACE,
  settings,
  TYPES,
  uint32,
} from "../support/data/http2-frames.ts";
import { FakeNode, serve } from "./fake-node.ts";
import { closeEverything, closeLater } from "./loopback.ts";

afterEach(closeEverything);

/** Node treats NO_ERROR (0) and CANCEL (8) differently from the other codes. */
const ERROR_CODES = 14;
const PING = frame(TYPES.ping, 0, 0, Buffer.from("the last"));

/** Resolves when the node has answered a ping that follows the calls. */
async function reset(port: number, type: string): Promise<void> {
  const socket = connect({ port, host: "127.0.0.1" });
  const target = {
    ":method": "POST",
    ":scheme": "http",
    ":path": "/unknown",
    ":authority": "node",
  };
  const fields = { ...target, "content-type": type };
  const block = Buffer.concat(Object.entries(fields).map(([name, value]) => header(name, value)));
  const calls = Array.from({ length: 100 }, (_, at) => {
    const id = 2 * at + 1;
    const begin = frame(TYPES.headers, END_HEADERS, id, block);
    return Buffer.concat([begin, frame(TYPES.reset, 0, id, uint32(at % ERROR_CODES))]);
  });
  socket.write(Buffer.concat([PREFACE, settings(), ...calls, PING]));
  let seen = Buffer.alloc(0);
  for await (const chunk of socket) {
    seen = Buffer.concat([seen, chunk as Buffer]);
    if (seen.includes("the last")) return;
  }
  throw new Error("the connection was closed");
}

test.each(["application/grpc", "text/plain"])(
  "the server survives an immediate reset of a %s call to an unknown method",
  async (type) => {
    const { address } = await serve(new FakeNode());
    await reset(address.port, type);
  },
);

test("the server survives an immediate reset of a call on a refused connection", async () => {
  const server = createServer((socket) => {
    // Peek at the first bytes, as the listener does.
    socket.once("data", (bytes) => {
      socket.pause();
      socket.unshift(bytes);
      refuseConnection(socket, "http2", "no credentials");
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  closeLater(() => new Promise((resolve) => server.close(() => resolve())));
  const { port } = server.address() as AddressInfo;
  await reset(port, "application/grpc");
  expect(server.listening).toBe(true);
});
