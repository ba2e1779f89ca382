/** The console's HTTP layer, with a fake service. */

import { once } from "node:events";
import { createServer, get, type IncomingMessage } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { expect, onTestFinished, test } from "vitest";
import { type ConsoleBackend, jsonPiece } from "../../src/console/console-answer.ts";
import { ConsoleHttp } from "../../src/console/console-http.ts";
import { ConsoleClient } from "./console-client.ts";

async function serve(answer?: ConsoleBackend["answer"]) {
  const calls: string[] = [];
  const http = new ConsoleHttp({
    async *answer(call, signal) {
      calls.push(call.name);
      yield* answer?.(call, signal) ?? [jsonPiece({})];
    },
    close: async () => {},
  });
  const server = createServer((request, response) => {
    void http.answer(request, response, async () => ({
      user: "",
      role: "admin",
      delegation: null,
    }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => void server.close().closeAllConnections());
  const { port } = server.address() as AddressInfo;
  return { port, calls, page: ConsoleClient.of(`127.0.0.1:${port}`) };
}

test.each<Record<string, string>>([
  { "sec-fetch-site": "cross-site" },
  { "sec-fetch-site": "same-site" },
  { origin: "https://example.com" },
  { origin: "http://127.0.0.1:1" },
  { origin: "null" },
  { "content-type": "text/plain" },
  { "content-type": "text/plain; application/json" },
])("a request with the headers %j does not reach the service", async (headers) => {
  const { page, calls } = await serve();
  expect((await page.post("sql", {}, { headers })).statusCode).toBe(403);
  expect(calls).toEqual([]);
});

test("the page's own request is served with headers that forbid framing and cross-origin reads", async () => {
  const { page, port } = await serve();
  const origin = `http://127.0.0.1:${port}`;
  const { statusCode, headers } = await page.post("sql", {}, { headers: { origin } });
  expect(statusCode).toBe(200);
  expect(headers["content-security-policy"]).toMatch(
    /^default-src 'none';.* frame-ancestors 'none'$/,
  );
  expect(headers["content-security-policy"]).not.toContain("unsafe");
  expect(headers["cross-origin-resource-policy"]).toBe("same-origin");
  expect(Object.keys(headers).filter((name) => /^access-control|cookie/.test(name))).toEqual([]);
});

test("a preflight or GET request does not reach the service", async () => {
  const { page, calls } = await serve();
  for (const method of ["OPTIONS", "GET"]) {
    expect((await fetch(`${page.url}api/sql`, { method })).status).toBe(404);
  }
  expect(calls).toEqual([]);
});

test.each(["../protocol.js", "%2e%2e/protocol.js", "..\\protocol.js"])(
  "the path %s cannot leave the page's folder",
  async (name) => {
    const { port } = await serve();
    const sent = get({ host: "127.0.0.1", port, path: `/console/${name}` });
    const [response] = (await once(sent, "response")) as [IncomingMessage];
    expect(response.resume().statusCode).toBe(404);
  },
);

test("a request over 2 MiB is refused", async () => {
  const { page } = await serve();
  const sql = "x".repeat(3 * 1024 * 1024);
  await expect(page.call("sql", { sql })).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
});

test("a response that breaks off fails in the client instead of looking complete", async () => {
  const { page } = await serve(async function* () {
    yield { status: 200, type: "text/csv", text: "a\n".repeat(100_000) };
    throw new Error("the node has failed");
  });
  const { body } = await page.post("csv", {});
  await expect(body.text()).rejects.toThrow();
});

test.each([
  ["sql", 32],
  ["watch", 16],
  ["csv", 8],
])("%s requests beyond %i are refused until a pending one is aborted", async (name, count) => {
  const { page } = await serve(async function* (_call, signal) {
    yield jsonPiece({});
    await once(signal, "abort");
  });
  const open = await Promise.all(Array.from({ length: count }, () => page.post(name, {})));
  const status = async () => {
    const { statusCode, body } = await page.post(name, {});
    body.on("error", () => {}).destroy();
    return statusCode;
  };
  expect(await status()).toBe(503);
  for (const { body } of open) body.on("error", () => {}).destroy();
  await expect.poll(status).toBe(200);
});

test("pipelined requests close the connection, and none of them stays pending", async () => {
  const signals: AbortSignal[] = [];
  const { port } = await serve(async function* (_call, signal) {
    signals.push(signal);
    await once(signal, "abort");
    yield jsonPiece({});
  });
  const headers = "Host: a\r\nContent-Type: application/json\r\nContent-Length: 2";
  const socket = connect(port, "127.0.0.1").resume();
  socket.write(`POST /console/api/watch HTTP/1.1\r\n${headers}\r\n\r\n{}`.repeat(3));
  await once(socket, "close");
  await expect.poll(() => signals.every(({ aborted }) => aborted)).toBe(true);
});
