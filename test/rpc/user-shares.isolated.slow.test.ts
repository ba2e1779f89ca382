/** Tests the per-user resource limits of a node with TLS, using a fake node on a real port. */

import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { type ClientHttp2Session, type ClientHttp2Stream, connect, constants } from "node:http2";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect as connectTls } from "node:tls";
import { afterEach, beforeEach, expect, test } from "vitest";
import type { Address } from "../../src/rpc/addresses.ts";
import { NodeTls } from "../../src/rpc/node-tls.ts";
import { certificateOf, writeCertificates } from "../../src/tls/certificate-files.ts";
import { SNAPSHOT_MAGIC } from "../../src/wire/snapshot-codec.ts";
import { encode, FakeNode, serve } from "./fake-node.ts";
import { closeEverything, closeLater, eventually, SILENT } from "./loopback.ts";

const KIB = 1024;
const LIMIT_BYTES = 4096 * KIB;
const OK = "0";
const OVERLOADED = "8";
let dir: string;
let node: FakeNode;
let address: Address;
let tls: NodeTls;
let snapshots: number;

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-shares-"));
  const nodes = new Map([1, 2].map((id) => [id, []]));
  await writeCertificates({ dir, nodes, clients: ["ana", "eva", "admin"], days: 365 });
  const files = certificateOf(dir, "node-1");
  tls = new NodeTls({ id: 1, files, allowsPlain: false, logger: SILENT });
  node = new FakeNode();
  node.knownUsers = { roles: { ana: "write", eva: "write" }, tokens: {} };
  node.isMember = (id) => id === 1;
  snapshots = 0;
  const accept = (socket: { destroy(): void }) => {
    snapshots += 1;
    socket.destroy();
  };
  const options = {
    tls,
    callMemoryBytes: LIMIT_BYTES,
    snapshots: { accept, files: null, copying: null },
  };
  ({ address } = await serve(node, options));
});

afterEach(async () => {
  await closeEverything();
  rmSync(dir, { recursive: true, force: true });
});

function credentials(name: string) {
  const read = (file: string) => readFileSync(join(dir, file));
  return { ca: read("ca.pem"), cert: read(`${name}.pem`), key: read(`${name}.key`) };
}

function connectAs(user: string): ClientHttp2Session {
  const session = connect(`https://127.0.0.1:${address.port}`, credentials(`client-${user}`));
  closeLater(async () => session.destroy());
  return session.on("error", () => {});
}

function begin(session: ClientHttp2Session, method: string, more = {}): ClientHttp2Stream {
  const headers = {
    ":method": "POST",
    ":path": method.startsWith("/") ? method : `/balsa.v1.${method}`,
    ...more,
  };
  return session.request({ ...headers, "content-type": "application/grpc" }).on("error", () => {});
}

/**
 * Adds the gRPC length prefix to a message. The prefix may announce more bytes than actually
 * follow.
 */
function framed(message: Buffer, announced = message.length): Buffer {
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(announced, 1);
  return Buffer.concat([prefix, message]);
}

/** Resolves with the gRPC status, or with "reset". */
function statusOf(call: ClientHttp2Stream): Promise<string> {
  return new Promise((resolve) => {
    const read = ({ "grpc-status": status }: Record<string, unknown>) => {
      if (status !== undefined) resolve(`${status}`);
    };
    call.on("response", read).on("trailers", read).resume();
    call.on("close", () => resolve("reset"));
  });
}

const askStatus = (session: ClientHttp2Session) =>
  statusOf(begin(session, "Cluster/Status").end(framed(Buffer.alloc(0))));

const write = (bytes: number) => ({ batch: { statements: [{ sql: "x".repeat(bytes) }] } });

test.each([
  { calls: "unfinished requests", method: "Sql/Execute", count: 12, bytes: 512 * KIB },
  { calls: "unfinished stream messages", method: "Sql/Connect", count: 12, bytes: 512 * KIB },
  { calls: "idle streams", method: "Sql/Connect", count: 300, bytes: 0 },
])(
  "a user with too many $calls has some calls aborted, while other users are served",
  async (given) => {
    const ana = connectAs("ana");
    const calls = Array.from({ length: given.count }, () => begin(ana, given.method));
    const ends = calls.map(statusOf);
    for (const call of calls) call.write(framed(Buffer.alloc(given.bytes), 8192 * KIB));
    expect([OVERLOADED, "reset"]).toContain(await Promise.race(ends));
    expect(await askStatus(connectAs("eva"))).toBe(OK);
    expect(await askStatus(connectAs("admin"))).toBe(OK);

    // If a TLS connection closes while Node.js writes to it, the node notices only at its next
    // ping, 40 seconds later.
    await eventually(async () => {
      await new Promise((resolve) => ana.ping(resolve));
      expect(calls.filter((call) => call.readableEnded && !call.closed)).toHaveLength(0);
    });
    ana.destroy();
    const large = framed(encode("ExecuteRequest", write(LIMIT_BYTES - 256 * KIB)));
    await eventually(async () => {
      // A refused attempt's bytes count until its connection closes, which would cause the next
      // attempt to be refused too.
      const again = connectAs("ana");
      const status = await statusOf(begin(again, "Sql/Execute").end(large));
      again.destroy();
      expect(status).toBe(OK);
    });
  },
);

test("a user's calls are aborted if the responses are not read", async () => {
  node.onExecute = (_call, sink) => sink.done(Buffer.alloc(1024 * KIB), 1);
  const ana = connectAs("ana");
  const request = framed(encode("ExecuteRequest", write(1)));
  const calls = Array.from({ length: 8 }, () => begin(ana, "Sql/Execute").end(request));
  await eventually(() => expect(calls.some(({ closed }) => closed)).toBe(true));
});

test("a user's queries are aborted if the rows are not read", async () => {
  node.chunks = 4;
  node.chunkBytes = 700 * KIB;
  const ana = connectAs("ana");
  const request = framed(encode("QueryRequest", { statement: { sql: "SELECT 1" } }));
  const calls = Array.from({ length: 2 }, () => begin(ana, "Sql/Query").end(request));
  await eventually(() => expect(calls.some(({ closed }) => closed)).toBe(true));
});

test("an unauthenticated connection can have only a few open calls", async () => {
  const session = connect(`https://127.0.0.1:${address.port}`, { ca: credentials("node-1").ca });
  closeLater(async () => session.on("error", () => {}).destroy());
  const calls = Array.from({ length: 33 }, () => begin(session, "/grpc.health.v1.Health/Watch"));
  await Promise.race(calls.map(statusOf));
  expect(calls.map(({ rstCode }) => rstCode).indexOf(constants.NGHTTP2_REFUSED_STREAM)).toBe(32);
});

test.each([
  ["without credentials", () => ({ ca: credentials("node-1").ca })],
  ["with credentials", () => credentials("client-ana")],
])(
  "a connection %s that pipelines too many HTTP requests is closed immediately",
  async (_, tls) => {
    const socket = connectTls({ ...address, ...tls() }).on("error", () => {});
    await new Promise((resolve) => socket.once("secureConnect", resolve));
    let answers = "";
    socket.on("data", (data) => {
      answers += data;
    });
    socket.write("GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n".repeat(40));
    await new Promise((resolve) => socket.once("close", resolve));
    expect(answers).toBe("");
  },
);

test("a removed user's connection is closed, while other users stay connected", async () => {
  const [ana, eva] = [connectAs("ana"), connectAs("eva")];
  expect([await askStatus(ana), await askStatus(eva)]).toEqual([OK, OK]);
  node.knownUsers = { roles: { eva: "write" }, tokens: {} };
  node.become({});
  // Send more than an unauthenticated connection is allowed to.
  for (const session of [ana, eva])
    begin(session, "Sql/Execute").write(framed(Buffer.alloc(128 * KIB)));
  await eventually(() => expect(ana.destroyed).toBe(true));
  expect(await askStatus(eva)).toBe(OK);
});

test("an administrator's connection is closed when the administrator is demoted", async () => {
  node.knownUsers = { roles: { ana: "admin" }, tokens: {} };
  const ana = connectAs("ana");
  expect(await askStatus(ana)).toBe(OK);
  node.knownUsers = { roles: { ana: "read" }, tokens: {} };
  node.become({});
  // Open more calls without credentials than a stranger is allowed to.
  for (let count = 0; count < 200; count += 1) begin(ana, "/grpc.health.v1.Health/Watch");
  await eventually(() => expect(ana.destroyed).toBe(true));
});

test("a stream can send many times the memory limit if it sends one message at a time", async () => {
  const stream = begin(connectAs("ana"), "Sql/Connect");
  const ended = statusOf(stream);
  for (let id = 1; id <= 12; id += 1) {
    stream.write(framed(encode("ClientFrame", { requests: [{ id, execute: write(1024 * KIB) }] })));
    await eventually(() => expect(node.executes.length).toBe(id));
  }
  stream.end();
  expect(await ended).toBe(OK);
});

test("a small request does not retain the large frame that it arrived in", async () => {
  const requests = [
    { id: 1, query: { statement: { sql: "SELECT 1" } } },
    { id: 2, execute: write(1) },
    { id: 3, execute: write(1024 * KIB) },
  ];
  begin(connectAs("ana"), "Sql/Connect").write(framed(encode("ClientFrame", { requests })));
  await eventually(() => expect(node.executes.length).toBe(2));
  const action = node.executes[0]?.action;
  for (const part of [node.queries[0]?.statement, action?.kind === "batch" ? action.batch : null]) {
    expect(part?.buffer.byteLength).toBeLessThan(1024 * KIB);
  }
});

test("a compressed request is refused", async () => {
  const call = begin(connectAs("ana"), "Cluster/Status", { "grpc-encoding": "gzip" });
  expect(await statusOf(call.end(framed(Buffer.alloc(0))))).toBe("12");
});

test("a snapshot can only be fetched with the certificate of a cluster member", async () => {
  for (const name of ["node-2", "node-1"]) {
    const socket = connectTls({ ...address, ...credentials(name) }).on("error", () => {});
    socket.resume().write(SNAPSHOT_MAGIC);
    await new Promise((resolve) => socket.once("close", resolve));
    expect(snapshots).toBe(name === "node-1" ? 1 : 0);
  }
});

test("a removed node's gRPC connection stays open for responses, but new calls on it are refused", async () => {
  const session = connect(`https://127.0.0.1:${address.port}`, credentials("node-2"));
  closeLater(async () => session.destroy());
  const ask = async () => {
    const call = begin(session, "Cluster/Status").end(Buffer.alloc(5)).resume();
    const [headers] = await once(call, "response");
    return headers["grpc-status"];
  };
  node.isMember = () => true;
  expect(await ask()).toBeUndefined();
  node.isMember = (id) => id === 1;
  tls.closeNode(2);
  expect(await ask()).toBe("16");
});
