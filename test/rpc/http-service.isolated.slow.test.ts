/** Tests HTTP/1.1 on the node's port, including health checks, limits and errors. */

import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { Agent, type IncomingMessage, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "node:tls";
import { afterEach, describe, expect, test, vi } from "vitest";
import { PROBLEMS, type ProblemCode, problem } from "../../src/model/problems.ts";
import type { Address } from "../../src/rpc/addresses.ts";
import { HealthChecks } from "../../src/rpc/http/health-checks.ts";
import type { HttpHandler, HttpRequest } from "../../src/rpc/http/http-handler.ts";
import { Listener } from "../../src/rpc/listener.ts";
import { NodeTls } from "../../src/rpc/node-tls.ts";
import { certificateOf, writeCertificates } from "../../src/tls/certificate-files.ts";
import { FakeNode, failure, MONITOR, serve } from "./fake-node.ts";
import { closeEverything, closeLater, dial, readAll, SILENT } from "./loopback.ts";

afterEach(closeEverything);

interface Response {
  readonly status: number;
  readonly headers: IncomingMessage["headers"];
  readonly text: string;
}

interface FetchOptions {
  readonly method?: string;
  readonly body?: string | Buffer;
  readonly headers?: Record<string, string>;
  readonly agent?: Agent | false;
}

function fetchText(
  { host, port }: Address,
  path: string,
  options: FetchOptions = {},
): Promise<Response> {
  const { method = "GET", headers = {}, agent = false, body } = options;
  return new Promise((resolve, reject) => {
    const sent = request({ host, port, path, method, headers, agent }, (response) => {
      let text = "";
      response.setEncoding("utf8");
      response.on("data", (part: string) => {
        text += part;
      });
      const { statusCode: status = 0, headers } = response;
      response.on("end", () => resolve({ status, headers, text }));
    });
    sent.on("error", reject);
    sent.end(body);
  });
}

test("a plaintext request is refused if its Host header is not an allowed name", async () => {
  const { address } = await serve(new FakeNode(), { allowedHosts: ["DB-1", ".svc.local"] });
  const statusFor = async (host: string, path = "/metrics", method = "GET") =>
    (await fetchText(address, path, { method, headers: { host } })).status;
  const own = ["127.0.0.1:1", "[::1]:1", "10.1.2.3", "LOCALHOST:80", "db-1.:1", "a.b.svc.local"];
  for (const host of own) expect(await statusFor(host), host).toBe(200);
  const foreign = [
    "page.example",
    "127.0.0.1.page.example",
    "localhost.page.example:1",
    "xsvc.local",
  ];
  for (const host of foreign) expect(await statusFor(host), host).toBe(403);
  expect(await statusFor("page.example", "/v2/pipeline", "POST")).toBe(403);
});

describe("health checks", () => {
  test("/livez fails only for a node that has halted", async () => {
    const node = new FakeNode();
    node.become({ role: "blank", leader: 0, unavailableReason: "secret", lagMs: -1 });
    const { address } = await serve(node);
    expect(await fetchText(address, "/livez")).toMatchObject({
      status: 200,
      text: "[+]process ok\n",
    });
    node.become({ role: "halted" });
    expect((await fetchText(address, "/livez")).status).toBe(503);
  });

  test("a health probe fails only if the node is not serving or its certificate is invalid", () => {
    const node = new FakeNode();
    const health = new HealthChecks(node);
    const failing = (Object.keys(PROBLEMS) as ProblemCode[]).filter((code) => {
      node.reported = [problem(code, "secret", "secret")];
      const checks = [...health.live(), ...health.ready()];
      expect(JSON.stringify(checks)).not.toContain("secret");
      return checks.some((check) => check.problem !== null);
    });
    expect(failing).toEqual(["NOT_SERVING", "CERTIFICATE_INVALID"]);
  });

  test("/readyz fails while the node is not serving and does not reveal the reason", async () => {
    const node = new FakeNode();
    const { address } = await serve(node);
    expect((await fetchText(address, "/readyz")).status).toBe(200);
    node.become({ unavailableReason: "secret" });
    const { status, text } = await fetchText(address, "/readyz");
    expect(status).toBe(503);
    expect(text).toMatch(/^\[-\]serving failed: .*\n\[\+\]caught_up ok\n$/);
    expect(text).not.toContain("secret");
    node.become({ unavailableReason: undefined, role: "blank" });
    expect((await fetchText(address, "/readyz")).status).toBe(503);
  });

  test("/readyz keeps passing once the node has caught up, even without a leader", async () => {
    const node = new FakeNode();
    node.become({ role: "follower", leader: 2, lagMs: -1 });
    const { address } = await serve(node);
    expect((await fetchText(address, "/readyz")).text).toContain("[-]caught_up failed: ");
    node.become({ lagMs: 3 });
    node.become({ lagMs: -1, role: "candidate", leader: 0 });
    const { status, text } = await fetchText(address, "/readyz");
    expect(status).toBe(200);
    expect(text).toBe("[+]serving ok\n[+]caught_up ok\n");
  });

  test("/readyz?leader passes only if a linearizable read succeeds", async () => {
    const node = new FakeNode();
    const { address } = await serve(node);
    const passed = await fetchText(address, "/readyz?leader");
    expect(passed.text).toBe("[+]serving ok\n[+]caught_up ok\n[+]leader ok\n");
    expect(node.queries[0]?.consistency).toBe("linearizable");
    node.queryFailure = failure("NO_LEADER", "secret");
    const failed = await fetchText(address, "/readyz?leader=1");
    expect(failed.status).toBe(503);
    expect(failed.text).toContain("[-]leader failed: a linearizable read failed: NO_LEADER\n");
  });

  test("concurrent leader checks share a single read", async () => {
    const node = new FakeNode();
    const health = new HealthChecks(node);
    const checks = [health.leader(), health.leader()];
    expect(node.queries).toHaveLength(1);
    for (const { problem } of await Promise.all(checks)) expect(problem).toBeNull();
    await health.leader();
    expect(node.queries).toHaveLength(2);
    health.close();
  });
});

describe("over TLS", () => {
  test("a client that offers HTTP/2 and HTTP/1.1 gets HTTP/1.1, and gRPC gets HTTP/2", async () => {
    const dir = mkdtempSync(join(tmpdir(), "balsa-http-"));
    closeLater(async () => rmSync(dir, { recursive: true }));
    await writeCertificates({ dir, nodes: new Map([[1, ["127.0.0.1"]]]), clients: [], days: 1 });
    const files = certificateOf(dir, "node-1");
    const tls = new NodeTls({ id: 1, files, allowsPlain: false, logger: SILENT });
    const listen = { host: "127.0.0.1", port: 0 };
    const listener = await Listener.bind({ listen, logger: SILENT, tls });
    const { address } = await serve(new FakeNode(), { listen: listener, tls });
    const ca = readFileSync(join(dir, "ca.pem"));
    const dialTls = async (...protocols: string[]) => {
      const socket = connect({ ...address, ca, ALPNProtocols: protocols });
      closeLater(async () => void socket.destroy());
      await once(socket, "secureConnect");
      return socket;
    };
    expect((await dialTls("h2")).alpnProtocol).toBe("h2");
    const socket = await dialTls("h2", "http/1.1");
    expect(socket.alpnProtocol).toBe("http/1.1");
    socket.write("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n");
    expect((await readAll(socket)).toString()).toMatch(/^HTTP\/1.1 200 /);
  });
});

describe("another protocol", () => {
  const JSON_TYPE = { "content-type": "application/json" };
  const FORM_TYPES = ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data"];

  class EchoHandler implements HttpHandler {
    readonly requests: HttpRequest[] = [];
    isClosed = false;
    /** Requests stay pending until this promise resolves. */
    gate: Promise<void> = Promise.resolve();

    has(path: string): boolean {
      return path === "/echo";
    }

    async answer(given: HttpRequest) {
      this.requests.push(given);
      await this.gate;
      return { status: 200, body: given.body };
    }

    refusal(status: number, code: string) {
      return { status, body: code };
    }

    async close(): Promise<void> {
      this.isClosed = true;
    }
  }

  const post = (address: Address, body: string | Buffer, options: FetchOptions = {}) => {
    return fetchText(address, "/echo", { method: "POST", headers: JSON_TYPE, body, ...options });
  };

  test("requests on a keep-alive connection reach the handler along with the caller's identity", async () => {
    const http = new EchoHandler();
    const { address, connections } = await serve(new FakeNode(), { http });
    const agent = new Agent({ keepAlive: true, maxSockets: 1 });
    closeLater(async () => agent.destroy());
    const large = "x".repeat(300_000);
    expect(await post(address, large, { agent })).toMatchObject({ status: 200, text: large });
    expect((await post(address, "{}", { agent })).text).toBe("{}");
    expect(connections()).toBe(1);
    expect(http.requests[1]).toMatchObject({ path: "/echo", caller: { user: "", role: "admin" } });
  });

  test("a request without a Content-Type is accepted, because the Go and Rust libSQL clients omit it", async () => {
    const { address } = await serve(new FakeNode(), { http: new EchoHandler() });
    const headers = { "user-agent": "Go-http-client/1.1" };
    expect(await post(address, "{}", { headers })).toMatchObject({ status: 200, text: "{}" });
  });

  test("a flood of health checks does not close the protocol handler's connections", async () => {
    const http = new EchoHandler();
    const { address } = await serve(new FakeNode(), { http });
    let open = () => {};
    http.gate = new Promise((resolve) => {
      open = resolve;
    });
    const pending = Array.from({ length: 100 }, (_, at) => post(address, `${at}`));
    await vi.waitFor(() => expect(http.requests).toHaveLength(100), { timeout: 20_000 });
    for (let count = 0; count < 70; count += 1) {
      (await dial(address)).write("GET /livez HTTP/1.1\r\n");
    }
    expect((await fetchText(address, "/livez")).status).toBe(200);
    open();
    const answers = await Promise.all(pending);
    expect(answers.map(({ text }) => text)).toEqual(answers.map((_, at) => `${at}`));
  });

  test("requests that come from web pages, are not UTF-8 or are too large never reach the handler", async () => {
    const http = new EchoHandler();
    const { address } = await serve(new FakeNode(), { http });
    const origin = { ...JSON_TYPE, origin: "http://localhost" };
    expect((await post(address, "{}", { headers: origin })).status).toBe(403);
    for (const type of FORM_TYPES) {
      for (const sign of [
        { origin: "null" },
        { "sec-fetch-site": "cross-site" },
        { "user-agent": "Mozilla/5.0 (X11; Linux x86_64)" },
        { "user-agent": "Opera/9.80" },
      ]) {
        const headers = { "content-type": type, ...sign };
        expect((await post(address, "{}", { headers })).status).toBe(403);
      }
    }
    // Simulate an old browser that sends a body without a content type.
    const agent = { "user-agent": "Mozilla/5.0 (X11; Linux x86_64)" };
    expect((await post(address, "{}", { headers: agent })).status).toBe(403);
    // Invalid UTF-8 bytes would otherwise be stored as U+FFFD.
    const latin1 = Buffer.from("ação", "latin1");
    expect(await post(address, latin1)).toMatchObject({ status: 400, text: "INVALID_ARGUMENT" });
    const socket = await dial(address);
    const head = "POST /echo HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
    socket.write(`${head}Content-Length: 20000000\r\n\r\n`);
    socket.write(Buffer.alloc(12 * 1024 * 1024 + 1));
    const [answer] = await once(socket, "data");
    expect(`${answer}`).toMatch(/^HTTP\/1.1 413 .*LIMIT_EXCEEDED$/s);
    expect(http.requests).toEqual([]);
  });

  test("a client that is not a browser may send any content type", async () => {
    const { address } = await serve(new FakeNode(), { http: new EchoHandler() });
    for (const type of FORM_TYPES) {
      // Node's fetch sends the second header.
      const headers = { "content-type": type, "sec-fetch-mode": "cors", "user-agent": "node" };
      expect((await post(address, "{}", { headers })).status).toBe(200);
    }
  });

  test("a client receives the error response even while it is still sending the body", async () => {
    const { address } = await serve(new FakeNode(), { http: new EchoHandler() });
    const agent = new Agent({ keepAlive: true, maxSockets: 1 });
    closeLater(async () => agent.destroy());
    const body = "x".repeat(10_000_000);
    for (let count = 0; count < 3; count += 1) {
      expect((await post(address, body, { agent, headers: { origin: "null" } })).status).toBe(403);
    }
    expect((await post(address, "{}", { agent })).text).toBe("{}");
  });

  test("clients that do not read their responses are disconnected to limit memory use", async () => {
    const { address, connections } = await serve(new FakeNode(), { http: new EchoHandler() });
    const head = "POST /echo HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
    const body = Buffer.alloc(12 * 1024 * 1024);
    for (let count = 0; count < 20; count += 1) {
      const socket = await dial(address);
      socket.pause();
      socket.write(`${head}Content-Length: ${body.length}\r\n\r\n`);
      await new Promise((resolve) => socket.write(body, resolve));
    }
    await vi.waitFor(() => expect(connections()).toBeLessThan(12), { timeout: 20_000 });
    expect((await post(address, "{}")).text).toBe("{}");
  });

  test("clients beyond the connection limit are disconnected, but health checks still work", async () => {
    const listen = { host: "127.0.0.1", port: 0 };
    const listener = await Listener.bind({ listen, logger: SILENT, clientsMax: 1 });
    const { address } = await serve(new FakeNode(), { listen: listener, http: new EchoHandler() });
    const agent = new Agent({ keepAlive: true });
    closeLater(async () => agent.destroy());
    await post(address, "first", { agent });
    await expect(post(address, "second")).rejects.toThrow();
    expect((await post(address, "third", { agent })).text).toBe("third");
    expect((await fetchText(address, "/livez")).status).toBe(200);
  });

  test("a stopping node finishes its pending HTTP requests first", async () => {
    const http = new EchoHandler();
    const server = await serve(new FakeNode(), { http });
    let open = () => {};
    http.gate = new Promise((resolve) => {
      open = resolve;
    });
    const pending = post(server.address, "last");
    await expect.poll(() => http.requests).toHaveLength(1);
    const stopped = server.stop();
    expect(http.isClosed).toBe(false);
    open();
    expect((await pending).text).toBe("last");
    await stopped;
    expect(http.isClosed).toBe(true);
  });
});

describe("other requests", () => {
  test("/metrics is served in the Prometheus text format", async () => {
    const { address } = await serve(new FakeNode());
    const { status, headers, text } = await fetchText(address, "/metrics");
    expect({ status, text }).toEqual({ status: 200, text: "# no metrics\n" });
    expect(headers["content-type"]).toMatch(/^text\/plain; version=0\.0\.4/);
  });

  test("a failure to collect metrics closes the connection but does not crash the node", async () => {
    const metrics = () => Promise.reject(new Error("no metrics"));
    const { address } = await serve(new FakeNode(), { monitor: { ...MONITOR, metrics } });
    await expect(fetchText(address, "/metrics")).rejects.toThrow();
    expect((await fetchText(address, "/livez")).status).toBe(200);
  });

  test("GET / shows the node's role and the current leader", async () => {
    const node = new FakeNode();
    node.become({ id: 1, role: "follower", leader: 2, leaderAddress: "db-2:4001" });
    const { status, text } = await fetchText((await serve(node)).address, "/");
    expect(status).toBe(200);
    expect(text).toMatch(/^node +1\nrole +follower\nleader +node 2 at db-2:4001\n[\s\S]*\/readyz/);
  });

  test("an unknown path returns 404 with a list of the valid paths", async () => {
    const { address } = await serve(new FakeNode());
    const { status, text } = await fetchText(address, "/health");
    expect(status).toBe(404);
    for (const path of ["/livez", "/readyz", "/readyz?leader", "/metrics"])
      expect(text).toContain(path);
  });

  test("methods other than GET and HEAD return 405, and HEAD returns no body", async () => {
    const { address } = await serve(new FakeNode());
    const posted = await fetchText(address, "/livez", { method: "POST" });
    expect(posted.status).toBe(405);
    expect(posted.headers["allow"]).toBe("GET, HEAD");
    const head = await fetchText(address, "/livez", { method: "HEAD" });
    expect(head).toMatchObject({ status: 200, text: "" });
    expect(head.headers["content-length"]).toBe("14");
  });

  test("a request with oversized headers is refused", async () => {
    const { address } = await serve(new FakeNode());
    const socket = await dial(address);
    socket.write(`GET /livez HTTP/1.1\r\nHost: localhost\r\nX: ${"x".repeat(9_000)}\r\n\r\n`);
    expect((await readAll(socket)).toString()).toMatch(/^HTTP\/1.1 431 /);
  });

  test("when the limit is reached, the oldest HTTP connections are closed so that new ones can be served", async () => {
    const { address } = await serve(new FakeNode());
    const slow = await dial(address);
    const closed = readAll(slow);
    slow.write("GET /livez HTTP/1.1\r\n");
    await fetchText(address, "/livez");
    for (let count = 0; count < 64; count += 1)
      (await dial(address)).write("GET /livez HTTP/1.1\r\n");
    await closed;
    expect((await fetchText(address, "/livez")).status).toBe(200);
  });
});
