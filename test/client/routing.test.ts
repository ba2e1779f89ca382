/** Which node a request is sent to. */

import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type Server } from "node:http";
import { createServer as createHttp2Server, createSecureServer } from "node:http2";
import { type AddressInfo, createServer as createTcpServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { writeCertificates } from "../../src/tls/certificate-files.ts";
import { FakeCluster, type FakeNode, until } from "./fake-cluster.ts";

let cluster: FakeCluster;
const opened: Database[] = [];

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(3);
});

afterEach(async () => {
  for (const db of opened.splice(0)) await db.close({ deadlineMs: 0 });
  cluster.stop();
});

function open(
  endpoints: readonly string[] = cluster.endpoints,
  deadlineMs = 10_000,
  silenceMs = 100,
): Database {
  const db = connect({ endpoints, deadlineMs, silenceMs, connectTimeoutMs: 3 * silenceMs });
  opened.push(db);
  return db;
}

function insert(db: Database): Promise<unknown> {
  return db.prepare("INSERT INTO t VALUES (1)").run();
}

function writesAt(node: FakeNode): number {
  return node.of("execute").length;
}

test("writes go to the leader, whichever endpoint it is", async () => {
  cluster.lead(cluster.node(2));
  const db = open();
  await insert(db);
  await insert(db);
  expect(cluster.nodes.map(writesAt)).toEqual([0, 0, 2]);
});

test("a hint is followed, also to a node that is not among the endpoints", async () => {
  // A silent node would be asked for its status, also one that only has no processor time.
  const db = open([cluster.node(0).address, cluster.node(1).address], 10_000, 5_000);
  await insert(db);
  cluster.lead(cluster.node(2));
  const asked = cluster.nodes.map((node) => node.statusAsked);
  await insert(db);
  expect(cluster.nodes.map(writesAt)).toEqual([2, 0, 1]);
  expect(cluster.nodes.map((node) => node.statusAsked)).toEqual(asked);
  // The client remembers the leader, and reaches it while the other nodes are down.
  cluster.node(0).kill();
  cluster.node(1).kill();
  await insert(db);
  expect(writesAt(cluster.node(2))).toBe(2);
});

test("a leader outside of the endpoints is found through a follower", async () => {
  cluster.lead(cluster.node(2));
  await insert(open([cluster.node(0).address]));
  expect(cluster.nodes.map(writesAt)).toEqual([0, 0, 1]);
});

test("a client whose only endpoint is cut off from the leader finds it through the other members", async () => {
  const [leader, cutOff] = [cluster.node(0), cluster.node(1)];
  const members = cluster.nodes.map(({ id, address }) => ({
    ...{ id, address, role: "voter" as const, awaitsVote: false, connected: id === cutOff.id },
    ...{ matchIndex: 0, caughtUp: false, stuck: false, engineVersion: "" },
  }));
  cutOff.statusOverrides = { leader: 0, leaderAddress: "", members };
  // Such a node keeps a read for a while before it refuses it.
  cutOff.script = ({ id }, stream) => {
    void until(() => leader.streams.size === 1).then(() => stream.fail(id, "NO_LEADER"));
    return true;
  };
  const db = open([cutOff.address]);
  expect(await db.prepare("SELECT 1").all()).toHaveLength(1);
});

test("two nodes that name each other as leader are not asked without end", async () => {
  const db = open(undefined, 600);
  await insert(db);
  const [a, b] = [cluster.node(0), cluster.node(1)];
  a.statusOverrides = { role: "leader" };
  for (const [node, other] of [
    [a, b],
    [b, a],
  ] as const) {
    node.script = (request, stream) => {
      stream.fail(request.id, "NOT_LEADER", { facts: { leader: other.address } });
      return true;
    };
  }
  await expect(insert(db)).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
  expect(writesAt(a) + writesAt(b)).toBeLessThan(60);
});

test("when the leader's connection breaks, the others are asked at once and the new leader is found", async () => {
  const db = open();
  await insert(db);
  await until(() => cluster.nodes.every((node) => node.streams.size === 1));
  cluster.lead(null);
  cluster.node(0).kill();
  const pending = Promise.all([insert(db), insert(db), db.prepare("SELECT 1").all()]);
  await until(() => cluster.node(1).statusAsked > 2 && cluster.node(2).statusAsked > 2);
  cluster.lead(cluster.node(1));
  await pending;
  expect(cluster.executed).toHaveLength(3);
  expect(writesAt(cluster.node(1))).toBe(2);
});

test("a node that comes back is used again", async () => {
  const db = open([cluster.node(0).address]);
  await insert(db);
  cluster.node(0).kill();
  const pending = insert(db);
  await until(() => cluster.node(0).streams.size === 0);
  await cluster.node(0).start();
  await pending;
  expect(cluster.executed).toHaveLength(2);
});

test("a client leaves a silent leader for the one that the other nodes follow", async () => {
  const db = open();
  await insert(db);
  cluster.node(0).isFrozen = true;
  const pending = insert(db);
  await until(() => writesAt(cluster.node(0)) === 2);
  cluster.lead(cluster.node(1));
  cluster.node(0).statusOverrides = { role: "leader", term: 1 };
  await pending;
  expect(cluster.executed).toHaveLength(2);
});

test("a client leaves a leader that shows its status but no majority answers it", async () => {
  const db = open();
  await insert(db);
  const isolated = cluster.node(0);
  isolated.script = ({ body }) => body.kind === "execute";
  const pending = insert(db);
  await until(() => writesAt(isolated) === 2);
  cluster.lead(cluster.node(1));
  isolated.statusOverrides = { role: "leader", term: 1 };
  await pending;
  expect(writesAt(cluster.node(1))).toBe(1);
});

test("while a leader is silent, the other nodes are asked repeatedly", async () => {
  const db = connect({ endpoints: cluster.endpoints, silenceMs: 2_000 });
  opened.push(db);
  await insert(db);
  const [leader, other] = [cluster.node(0), cluster.node(1)];
  leader.isFrozen = true;
  const pending = insert(db);
  const asked = other.statusAsked;
  await until(() => other.statusAsked >= asked + 3);
  expect(leader.streams.size).toBe(1);
  cluster.lead(other);
  leader.statusOverrides = { role: "leader", term: 1 };
  await pending;
  expect(writesAt(other)).toBe(1);
  await until(() => leader.streams.size === 0);
});

test("a silent leader without a successor is given up, and found again when it answers", async () => {
  const db = open();
  await insert(db);
  const node = cluster.node(0);
  node.isFrozen = true;
  const pending = insert(db);
  await until(() => node.streams.size === 0);
  node.isFrozen = false;
  await pending;
  expect(cluster.executed).toHaveLength(2);
});

test("a slow request is not given up while its node answers others", async () => {
  const db = open();
  await insert(db);
  let answer: (() => void) | null = null;
  cluster.node(0).script = (request, stream) => {
    if (request.body.kind !== "execute") return false;
    answer = () => cluster.serve(request, stream);
    return true;
  };
  const slow = insert(db);
  const asked = cluster.node(0).statusAsked;
  await until(() => cluster.node(0).statusAsked > asked + 1);
  (answer as (() => void) | null)?.();
  await slow;
  expect(writesAt(cluster.node(0))).toBe(2);
});

test("writes reach an unreachable leader through a follower", async () => {
  const db = open([cluster.node(1).address]);
  cluster.node(1).statusOverrides = { leaderAddress: "127.0.0.1:9" };
  cluster.relays = true;
  await insert(db);
  expect(cluster.nodes.map(writesAt)).toEqual([1, 0, 0]);
});

test("stale reads are spread over the nodes, others go to the leader", async () => {
  const db = open();
  const stale = db.with({ consistency: "stale", maxStalenessMs: 500 });
  await stale.prepare("SELECT 1").all();
  await until(() => cluster.nodes.every((node) => node.streams.size === 1));
  await Promise.all(Array.from({ length: 300 }, () => stale.prepare("SELECT 1").all()));
  for (const node of cluster.nodes) {
    expect(node.of("query").length).toBeGreaterThan(60);
    expect(node.of("query").every((query) => query.maxStalenessMs === 500)).toBe(true);
  }
  await insert(db);
  const before = cluster.nodes.map((node) => node.of("query").length);
  for (let n = 0; n < 20; n += 1) await db.prepare("SELECT 1").all();
  const after = cluster.nodes.map((node) => node.of("query").length);
  expect(after.map((count, at) => count - (before[at] ?? 0))).toEqual([20, 0, 0]);
});

test("stale reads continue while a node is down, and use it again afterwards", async () => {
  const stale = open().with({ consistency: "stale" });
  await stale.prepare("SELECT 1").all();
  cluster.node(1).kill();
  for (let n = 0; n < 50; n += 1) await stale.prepare("SELECT 1").all();
  await cluster.node(1).start();
  const before = cluster.node(1).of("query").length;
  await until(() => {
    stale
      .prepare("SELECT 1")
      .all()
      .catch(() => {});
    return cluster.node(1).of("query").length > before;
  });
});

test("a read that a node refuses because it cannot serve is sent to another", async () => {
  const [fresh, behind] = [cluster.node(0), cluster.node(1)];
  const stale = open([fresh.address, behind.address]).with({ consistency: "stale" });
  await stale.prepare("SELECT 1").all();
  await until(() => fresh.streams.size + behind.streams.size === 2);
  const before = fresh.of("query").length;
  behind.script = (request, stream) => {
    stream.fail(request.id, "NOT_SERVING");
    return true;
  };
  for (let n = 0; n < 200; n += 1) await stale.prepare("SELECT 1").all();
  expect(fresh.of("query").length - before).toBe(200);
  // About half of the reads are sent to it first, and none twice.
  expect(behind.of("query").length).toBeLessThan(150);
});

test("reads are served by any node while there is no leader to send them to", async () => {
  const db = open();
  await insert(db);
  await until(() => cluster.nodes.every((node) => node.streams.size === 1));
  cluster.lead(null);
  cluster.node(0).kill();
  await db.prepare("SELECT 1").all();
  const asked = cluster.node(1).of("query").length + cluster.node(2).of("query").length;
  expect(asked).toBe(1);
});

// --- something else listens --------------------------------------------------------------------------------------

async function listen(server: {
  listen(port: number, host: string, then: () => void): unknown;
  address(): unknown;
}) {
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function withOther(address: string, code: unknown, close: () => void): Promise<void> {
  try {
    const alone = open([address], 1_000);
    const failed = insert(alone);
    await expect(failed).rejects.toMatchObject({ code, outcome: "not-applied" });
    await expect(failed).rejects.toThrow(address);
    await expect(alone.prepare("SELECT 1").all()).rejects.toMatchObject({ code });
    const beside = open([address, ...cluster.endpoints], 3_000);
    await insert(beside);
    const stale = beside.with({ consistency: "stale" });
    await Promise.all(Array.from({ length: 10 }, () => stale.prepare("SELECT 1").all()));
  } finally {
    close();
  }
}

test("an HTTP/1 server at an endpoint is named in the error, and others are used", async () => {
  const server: Server = createServer((_request, response) => response.end("hello"));
  await withOther(await listen(server), "PROTOCOL", () => {
    server.closeAllConnections();
    server.close();
  });
});

test("a call outlasts a load balancer that reaches no node", async () => {
  let refusals = 0;
  const server = createHttp2Server((_request, response) => {
    refusals += 1;
    response.writeHead(502, { "content-type": "text/html" }).end("Bad Gateway");
  });
  const db = open([await listen(server)], 60_000, 10_000);
  const stop = new AbortController();
  const ended = insert(db.with({ signal: stop.signal })).catch((error: unknown) => error);
  await until(() => refusals > 2);
  stop.abort();
  server.close();
  expect(await ended).toMatchObject({ code: "CANCELLED", outcome: "not-applied" });
});

test("a port that takes connections and stays silent is named in the error, and others are used", async () => {
  const sockets = new Set<Socket>();
  const server = createTcpServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => {});
  });
  await withOther(await listen(server), "DEADLINE_EXCEEDED", () => {
    for (const socket of sockets) socket.destroy();
    server.close();
  });
});

test("a TLS server at an endpoint is named in the error, and others are used", async () => {
  const server = createSecureServer({}, () => {});
  server.on("tlsClientError", () => {});
  server.on("error", () => {});
  const code = expect.stringMatching(/^(DEADLINE_EXCEEDED|PROTOCOL)$/);
  await withOther(await listen(server), code, () => server.close());
});

test("closing a client ends a TLS handshake that hangs", async () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-routing-"));
  await writeCertificates({ dir, nodes: new Map(), clients: ["app"], days: 1 });
  const server = createTcpServer();
  const db = connect({ endpoints: [await listen(server)], tls: { ca: join(dir, "ca.pem") } });
  const status = db.status();
  const [socket] = (await once(server, "connection")) as [Socket];
  await once(socket, "data");
  await Promise.all([db.close(), status, once(socket, "close")]);
  server.close();
  rmSync(dir, { recursive: true });
});

test("a hint to a port that stays silent leaves the write not applied", async () => {
  const silent = createTcpServer((socket) => socket.on("error", () => {}));
  const address = await listen(silent);
  const db = open([cluster.node(0).address], 900);
  await insert(db);
  cluster.node(0).statusOverrides = { role: "follower", leaderAddress: address };
  cluster.node(0).script = (request, stream) => {
    stream.fail(request.id, "NOT_LEADER", { facts: { leader: address } });
    return true;
  };
  await expect(insert(db)).rejects.toMatchObject({
    code: "DEADLINE_EXCEEDED",
    outcome: "not-applied",
  });
  await db.close();
  silent.close();
});

test("an endpoint is used once a node listens there", async () => {
  const server: Server = createServer((_request, response) => response.end("hello"));
  const address = await listen(server);
  const db = open([address]);
  await expect(insert(db)).rejects.toMatchObject({ code: "PROTOCOL" });
  server.closeAllConnections();
  await new Promise((resolve) => server.close(resolve));
  cluster.node(0).kill();
  cluster.node(0).port = Number(address.split(":")[1]);
  await cluster.node(0).start();
  await insert(db);
  expect(cluster.executed).toHaveLength(1);
});

test("a port where nothing listens is named in the error, and others are used", async () => {
  const server = createTcpServer();
  const address = await listen(server);
  await new Promise((resolve) => server.close(resolve));
  await withOther(address, "DEADLINE_EXCEEDED", () => {});
});

test("a gRPC server that is not Balsa is named in the error", async () => {
  const { Server: GrpcServer, ServerCredentials } = await import("@grpc/grpc-js");
  const server = new GrpcServer();
  const port = await new Promise<number>((resolve) => {
    server.bindAsync("127.0.0.1:0", ServerCredentials.createInsecure(), (_error, bound) =>
      resolve(bound),
    );
  });
  await withOther(`127.0.0.1:${port}`, "PROTOCOL", () => server.forceShutdown());
});

test("an answer that cannot be read is a PROTOCOL error of that connection", async () => {
  const db = open([cluster.node(0).address], 500);
  cluster.node(0).script = (_request, stream) => {
    stream.raw(Buffer.from([0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]));
    return true;
  };
  await expect(db.prepare("SELECT 1").all()).rejects.toThrow("cannot decode a response");
});
