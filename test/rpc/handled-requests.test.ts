import { EventEmitter } from "node:events";
import type { IncomingMessage, ServerResponse } from "node:http";
import { expect, test } from "vitest";
import { HandledRequests } from "../../src/rpc/http/handled-requests.ts";

const BODY = Buffer.alloc(8 * 1024 * 1024, " ");

function serveBodies() {
  const requests = new HandledRequests({
    node: { isRemoved: false },
    access: { http: async ({ url = "" }) => ({ user: url, role: "read", delegation: null }) },
    handler: {
      has: () => true,
      answer: async () => ({ status: 200, body: "{}" }),
      refusal: (status) => ({ status, body: "{}" }),
      close: async () => {},
    },
  });
  /** Sends a body, and returns a function that ends it and resolves with the status. */
  return async (user: string, body = BODY) => {
    const request = Object.assign(new EventEmitter(), {
      url: user,
      headers: {},
      socket: { destroyed: true },
      pause: (): unknown => request,
      resume() {},
    });
    const statuses: number[] = [];
    const response = { writeHead: (status: number) => statuses.push(status), end() {} };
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

test("a body counts with the memory that it takes when it is parsed", async () => {
  const begin = serveBodies();
  const objects = (count: number) => Buffer.from("{},".repeat(count));
  expect(await (await begin("ana", objects(4_000_000)))()).toBe(413);
  const first = await begin("ana", objects(1_500_000));
  expect(await (await begin("ana", objects(1_500_000)))()).toBe(503);
  expect(await first()).toBe(200);
});

test("a user whose unfinished bodies fill the limit is refused, and another user is served", async () => {
  const begin = serveBodies();
  const unfinished = [];
  for (let count = 0; count < 8; count += 1) unfinished.push(await begin("ana"));
  expect(await (await begin("ana"))()).toBe(503);
  expect(await (await begin("eva"))()).toBe(200);
  for (const end of unfinished) expect(await end()).toBe(200);
  expect(await (await begin("ana"))()).toBe(200);
});
