/** Tests how a node validates and reloads its certificates, and when it warns about them. */

import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect as connectTls, type TLSSocket } from "node:tls";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import type { Logger } from "../../src/ports/environment.ts";
import { dialNode } from "../../src/rpc/dial.ts";
import { NodeTls } from "../../src/rpc/node-tls.ts";
import { certificateOf, writeCertificates } from "../../src/tls/certificate-files.ts";

const DAY_MS = 86_400_000;
let dir = "";
let lines: string[] = [];
const record = (level: string) => (_facts: object, message: string) => {
  lines.push(`${level}: ${message}`);
};
const logger: Logger = {
  debug() {},
  info: record("info"),
  warn: record("warn"),
  error: record("error"),
};

beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setInterval", "Date"] });
  dir = mkdtempSync(join(tmpdir(), "balsa-tls-"));
  lines = [];
});
afterEach(() => {
  vi.useRealTimers();
  rmSync(dir, { recursive: true, force: true });
});

async function write(home: string, days = 365): Promise<void> {
  await writeCertificates({ dir: home, nodes: new Map([[1, []]]), clients: ["app"], days });
}

function open(id = 1, name = "node-1", host = "localhost"): NodeTls {
  return new NodeTls({ id, host, files: certificateOf(dir, name), allowsPlain: false, logger });
}

describe("a node's certificate", () => {
  test("a node does not start with another node's certificate or a client certificate", async () => {
    await write(dir);
    expect(() => open(2)).toThrow(/node 2 uses the certificate of node 1/);
    expect(() => open(1, "client-app")).toThrow(/not a node certificate.*balsa cert --nodes/);
  });

  test("a node rejects a certificate that its CA did not sign, both at startup and on reload", async () => {
    await write(dir);
    const tls = open();
    const first = tls.credentials.context;
    const other = join(dir, "other");
    await write(other);
    for (const file of ["node-1.pem", "node-1.key"])
      copyFileSync(join(other, file), join(dir, file));
    expect(() => open()).toThrow(/ca\.pem \(--tls-ca\) has not signed .*node-1\.pem/);
    vi.advanceTimersByTime(20_000);
    expect(tls.credentials.context).toBe(first);
    expect(lines).toEqual([expect.stringMatching(/^warn: cannot load the changed certificates/)]);
  });

  test("the error for a missing or invalid certificate names the file", async () => {
    await write(dir);
    expect(() => open(1, "node-7")).toThrow(/cannot read the TLS file .*node-7\.pem/);
    copyFileSync(join(dir, "node-1.key"), join(dir, "node-1.pem"));
    expect(() => open()).toThrow(/node-1\.pem is not a certificate/);
  });

  test("changed certificate files are loaded only once they match each other", async () => {
    await write(dir);
    const tls = open();
    const first = tls.credentials.context;
    const next = join(dir, "next");
    await write(next);
    copyFileSync(join(next, "node-1.key"), join(dir, "node-1.key"));
    vi.advanceTimersByTime(20_000);
    expect(tls.credentials.context).toBe(first);
    expect(lines).toEqual([expect.stringMatching(/^warn: cannot load the changed certificates/)]);
    copyFileSync(join(next, "node-1.pem"), join(dir, "node-1.pem"));
    copyFileSync(join(next, "ca.pem"), join(dir, "ca.pem"));
    vi.advanceTimersByTime(20_000);
    expect(tls.credentials.context).not.toBe(first);
    expect(lines.slice(1)).toEqual(["info: loaded the changed certificates"]);
  });

  const codes = (tls: NodeTls) => tls.problems().map(({ code }) => code);
  const writeFor = (host: string, days = 365) =>
    writeCertificates({ dir, nodes: new Map([[1, [host]]]), clients: [], days });

  test.each([
    ["is for another host", "db-1", "db-4", 365, /is for db-4, .* not for db-1/],
    ["is for another IP address", "2001:db8::1", "2001:db8::4", 365, /not for 2001:db8::1/],
    ["has expired", "db-1", "db-1", -0.01, /expired at/],
  ])("a node keeps its certificate if the new one %s", async (_what, own, host, days, message) => {
    await writeFor(own);
    const tls = open(1, "node-1", own);
    const first = tls.credentials.context;
    expect(codes(tls)).toEqual([]);
    await writeFor(host, days);
    vi.advanceTimersByTime(10_000);
    expect(tls.credentials.context).toBe(first);
    const refused = { code: "CERTIFICATE_NOT_LOADED", message: expect.stringMatching(message) };
    expect(tls.problems()).toMatchObject([refused]);
    await writeFor(own);
    vi.advanceTimersByTime(10_000);
    expect(codes(tls)).toEqual([]);
  });

  test("a node reports that its certificate is for another host, expires soon, or has expired", async () => {
    await writeFor("db-4", 20);
    const tls = open(1, "node-1", "db-1");
    expect(codes(tls)).toEqual(["CERTIFICATE_WRONG_HOST"]);
    vi.setSystemTime(Date.now() + 10 * DAY_MS);
    expect(codes(tls)).toEqual(["CERTIFICATE_EXPIRING", "CERTIFICATE_WRONG_HOST"]);
    vi.setSystemTime(Date.now() + 11 * DAY_MS);
    expect(codes(tls)).toEqual(["CERTIFICATE_INVALID", "CERTIFICATE_WRONG_HOST"]);
  });

  test("a node warns daily from 14 days before its certificate expires until it is renewed", async () => {
    const start = Date.now();
    /** Sets the wall clock and lets the node recheck its certificate files. */
    const atDay = (day: number) => {
      vi.setSystemTime(start + day * DAY_MS);
      vi.advanceTimersByTime(10_000);
    };
    await write(dir, 20);
    open();
    atDay(5.5);
    expect(lines).toEqual([]);
    atDay(6.5);
    atDay(7.5);
    expect(lines).toHaveLength(2);
    expect(lines[0]).toMatch(/^warn: a certificate expires soon.*balsa cert/);
    atDay(20.5);
    expect(lines[2]).toMatch(/^error: a certificate has expired.*balsa cert/);
    await write(dir);
    atDay(21.5);
    expect(lines.slice(3)).toEqual(["info: loaded the changed certificates"]);
  });
});

test("a flood of failed TLS handshakes is logged only once", async () => {
  await write(dir);
  const tls = open();
  const server = createServer((socket) => tls.accept(socket, () => {}));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  for (let left = 5; left > 0; left -= 1) {
    const socket = connect({ port, host: "127.0.0.1" });
    socket.end("\x16 no handshake");
    await new Promise((resolve) => socket.resume().once("close", resolve));
  }
  server.close();
  expect(lines).toEqual([expect.stringMatching(/^info: a TLS handshake failed: ERR_SSL_/)]);
});

test("a connection is closed when the CA that signed its certificate is removed", async () => {
  const next = join(dir, "next");
  await write(dir);
  await write(next);
  const read = (home: string, name: string) => readFileSync(join(home, name), "utf8");
  writeFileSync(join(dir, "ca.pem"), read(dir, "ca.pem") + read(next, "ca.pem"));
  const tls = open();
  const accepted: TLSSocket[] = [];
  const server = createServer((socket) => tls.accept(socket, (secure) => accepted.push(secure)));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  for (const [at, home] of [dir, next].entries()) {
    const own = { cert: read(home, "client-app.pem"), key: read(home, "client-app.key") };
    connectTls({ port, host: "127.0.0.1", rejectUnauthorized: false, ...own }).on(
      "error",
      () => {},
    );
    await vi.waitUntil(() => accepted[at], { timeout: 30_000 });
  }
  for (const name of ["ca.pem", "node-1.pem", "node-1.key"])
    copyFileSync(join(next, name), join(dir, name));
  vi.advanceTimersByTime(10_000);
  expect(accepted.map(({ destroyed }) => destroyed)).toEqual([true, false]);
  for (const secure of accepted) secure.destroy();
  server.close();
});

test("a connection to another node is closed when the CA that signed that node's certificate is removed", async () => {
  const next = join(dir, "next");
  await write(dir);
  await write(next);
  const tls = open();
  const server = createServer((socket) =>
    tls.accept(socket, (secure) => secure.on("error", () => {})),
  );
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const address = { host: "127.0.0.1", port: (server.address() as AddressInfo).port };
  const dialed = await new Promise<Socket>((connected, failed) => {
    dialNode(1, address, tls, { connected, failed });
  });
  for (const name of ["ca.pem", "node-1.pem", "node-1.key"])
    copyFileSync(join(next, name), join(dir, name));
  vi.advanceTimersByTime(10_000);
  expect(dialed.destroyed).toBe(true);
  server.close();
});

test("a handshake is aborted if its CA is removed while it is in progress", async () => {
  const next = join(dir, "next");
  await write(dir);
  await write(next);
  const read = (name: string) => readFileSync(join(dir, name));
  const own = { cert: read("client-app.pem"), key: read("client-app.key") };
  const tls = open();
  const server = createServer();
  const first = new Promise<string>((resolve) => {
    server.on("connection", (socket) => {
      socket.once("close", () => resolve("closed"));
      tls.accept(socket, () => resolve("accepted"));
      for (const name of ["ca.pem", "node-1.pem", "node-1.key"])
        copyFileSync(join(next, name), join(dir, name));
      vi.advanceTimersByTime(10_000);
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  const client = connectTls({ port, host: "127.0.0.1", rejectUnauthorized: false, ...own });
  client.on("error", () => {});
  expect(await first).toBe("closed");
  client.destroy();
  server.close();
});
