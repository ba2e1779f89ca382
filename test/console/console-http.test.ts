/** The console's HTTP layer, with a fake service. */

import { once } from "node:events";
import { createServer, get, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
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

test("requests beyond the limit are refused until a pending one is aborted", async () => {
  const { page } = await serve(async function* ({ name }, signal) {
    yield jsonPiece({});
    if (name === "watch") await once(signal, "abort");
  });
  const open = await Promise.all(Array.from({ length: 64 }, () => page.post("watch", {})));
  await expect(page.call("session", {})).rejects.toMatchObject({ code: "OVERLOADED" });
  for (const { body } of open) body.on("error", () => {}).destroy();
  await expect.poll(() => page.call("session", {})).toEqual({});
});
