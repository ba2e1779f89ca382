import { EventEmitter } from "node:events";
import type { IncomingMessage, ServerResponse } from "node:http";
import { Socket } from "node:net";
import { expect, test } from "vitest";
import { HandledRequests } from "../../src/rpc/http/handled-requests.ts";
import { FakeNode } from "./fake-node.ts";

const BODY = Buffer.alloc(8 * 1024 * 1024, " ");

function serveBodies(answerTo = (_user: string) => "{}") {
  const requests = new HandledRequests({
    allowedHosts: [],
    monitor: { sent: () => {} },
    node: new FakeNode(),
    tls: null,
    access: { http: async ({ url = "" }) => ({ user: url, role: "read", delegation: null }) },
    handler: {
      has: () => true,
      answer: async ({ caller }) => ({ status: 200, body: answerTo(caller.user) }),
      refusal: (status) => ({ status, body: "{}" }),
      close: async () => {},
    },
  });
  /** Sends a body and returns a function that finishes the request and resolves with the status. */
  return async (user: string, body = BODY, socket = new Socket().destroy()) => {
    const request = Object.assign(new EventEmitter(), {
      url: user,
      headers: {},
      socket,
      pause: (): unknown => request,
      resume() {},
    });
    const statuses: number[] = [];
    const response = { writeHead: (status: number) => statuses.push(status), once() {}, end() {} };
    const isReading = new Promise((resolve) => request.once("newListener", resolve));
    const answered = requests.answer(
      request as object as IncomingMessage,
      response as object as ServerResponse,
      "/",
    );
    await isReading;
    request.emit("data", body);
    return async () => {
      request.emit("end");
      await answered;
      return statuses[0];
    };
  };
}

test("a request body counts towards the limit based on its estimated size after parsing", async () => {
  const begin = serveBodies();
  const objects = (count: number) => Buffer.from("{},".repeat(count));
  expect(await (await begin("ana", objects(4_000_000)))()).toBe(413);
  const first = await begin("ana", objects(1_500_000));
  expect(await (await begin("ana", objects(1_500_000)))()).toBe(503);
  expect(await first()).toBe(200);
});

test("a user whose partially received request bodies reach the limit is refused, while other users are served", async () => {
  const begin = serveBodies();
  const unfinished = [];
  for (let count = 0; count < 8; count += 1) unfinished.push(await begin("ana"));
  expect(await (await begin("ana"))()).toBe(503);
  expect(await (await begin("eva"))()).toBe(200);
  for (const end of unfinished) expect(await end()).toBe(200);
  expect(await (await begin("ana"))()).toBe(200);
});

test("the user with the most unread data is disconnected, even if another user has a larger response", async () => {
  const begin = serveBodies((user) => "x".repeat((user === "ana" ? 20 : 30) * 1024 * 1024));
  const sockets: Socket[] = [];
  // Six responses of 20 MiB fit within the limit of 128 MiB. Another 30 MiB fit only after two of
  // them are dropped.
  for (const user of [...Array(6).fill("ana"), "eva"]) {
    sockets.push(new Socket());
    await (await begin(user, Buffer.from("{}"), sockets.at(-1)))();
  }
  expect(sockets.flatMap(({ destroyed }, at) => (destroyed ? [at] : []))).toEqual([0, 1]);
  for (const socket of sockets) socket.destroy();
});
