/** Tests how the client chooses the node for each request. */

import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type Server } from "node:http";
import { createServer as createHttp2Server, createSecureServer } from "node:http2";
import { type AddressInfo, createServer as createTcpServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, onTestFinished, test } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { writeCertificates } from "../../src/tls/certificate-files.ts";
import { SlowLink } from "../support/faults/slow-link.ts";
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

/** Returns all nodes as members, of which only `node` is connected. */
function membersSeenBy(node: FakeNode) {
  return cluster.nodes.map(({ id, address }) => ({
    ...{ id, address, role: "voter" as const, awaitsVote: false, connected: id === node.id },
    ...{ matchIndex: 0, caughtUp: false, stuck: false, engineVersion: "" },
  }));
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

test("the client follows a leader hint even to a node that is not among its endpoints", async () => {
  // Use a long silence timeout, because a node that is merely starved of CPU would otherwise be
  // asked for its status.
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

test("a leader that is not among the endpoints is found through a follower", async () => {
  cluster.lead(cluster.node(2));
  await insert(open([cluster.node(0).address]));
  expect(cluster.nodes.map(writesAt)).toEqual([0, 0, 1]);
});

test("a client whose only endpoint is cut off from the leader finds it through the other members", async () => {
  const [leader, cutOff] = [cluster.node(0), cluster.node(1)];
  cutOff.statusOverrides = { leader: 0, leaderAddress: undefined, members: membersSeenBy(cutOff) };
  // A partitioned node holds a read for a while before refusing it.
  cutOff.script = ({ id }, stream) => {
    void until(() => leader.streams.size === 1).then(() => stream.fail(id, "NO_LEADER"));
    return true;
  };
  const db = open([cutOff.address]);
  expect(await db.prepare("SELECT 1").all()).toHaveLength(1);
});

test("the client does not spin between two nodes that each name the other as leader", async () => {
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

test("the client immediately looks for a new leader when its connection to the leader breaks", async () => {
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

test("a node is used again after it recovers", async () => {
  const db = open([cluster.node(0).address]);
  await insert(db);
  cluster.node(0).kill();
  const pending = insert(db);
  await until(() => cluster.node(0).streams.size === 0);
  await cluster.node(0).start();
  await pending;
  expect(cluster.executed).toHaveLength(2);
});

test("a client abandons an unresponsive leader in favor of the leader that the other nodes report", async () => {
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

test("a client abandons an isolated leader that still answers status requests", async () => {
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

test("the client keeps polling the other nodes while the leader is unresponsive", async () => {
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

test("calls whose deadline is shorter than any silence limit still find the next leader", async () => {
  const db = open(cluster.endpoints, 10_000, 1_000);
  await insert(db);
  cluster.node(0).isFrozen = true;
  cluster.lead(cluster.node(1));
  const hasty = db.with({ deadlineMs: 100 });
  for (let count = 0; count < 50 && writesAt(cluster.node(1)) === 0; count += 1)
    await insert(hasty).catch(() => {});
  expect(writesAt(cluster.node(1))).toBeGreaterThan(0);
});

test("a silence that is shorter than a transaction has taken does not close its connection", async () => {
  const db = open(cluster.endpoints, 60_000);
  await insert(db);
  const node = cluster.node(0);
  node.script = ({ body }) => body.kind === "begin";
  db.transaction((tx) => tx.exec("CREATE INDEX i ON t (a)")).catch(() => {});
  const probed = (count: number) => {
    const asked = node.statusAsked;
    return until(() => node.statusAsked >= asked + count);
  };
  for (let round = 0; round < 6; round += 1) await probed(10);
  const streams = [...node.streams];
  node.isFrozen = true;
  // The client sends a second probe only once the first has timed out.
  await probed(2);
  expect([...node.streams].map((stream) => streams.includes(stream))).toEqual([true]);
});

test("the client drops an unresponsive leader with no successor and reconnects when it recovers", async () => {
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

/** Opens a client whose links to the given nodes can exceed both of its timeouts. */
async function openFar(nodes: readonly FakeNode[]) {
  const links = await Promise.all(nodes.map(({ address }) => SlowLink.to(address)));
  onTestFinished(async () => void (await Promise.all(links.map((link) => link.close()))));
  const endpoints = links.map(({ address }) => address);
  const limits = { deadlineMs: 20_000, silenceMs: 100, connectTimeoutMs: 300 };
  const db = connect({ endpoints, discover: false, ...limits });
  opened.push(db);
  const slowDown = () => {
    for (const link of links) link.latencyMs = 300;
  };
  return { db, slowDown };
}

test.for([
  ["the leader", [0]],
  ["a relay", [1]],
  ["all nodes", [0, 1, 2]],
] as const)(
  "a write succeeds over a link to %s that is slower than the timeouts",
  async ([, ids]) => {
    cluster.relays = true;
    const { db, slowDown } = await openFar(ids.map((id) => cluster.node(id)));
    slowDown();
    await insert(db);
    expect(cluster.executed).toHaveLength(1);
  },
);

test("a connected client adapts to a link that becomes slower than its timeouts", async () => {
  const { db, slowDown } = await openFar(cluster.nodes);
  await insert(db);
  slowDown();
  expect(await db.prepare("SELECT 1").all()).toHaveLength(1);
  await insert(db);
  cluster.node(0).isFrozen = true;
  cluster.lead(cluster.node(1));
  await insert(db);
  expect(writesAt(cluster.node(1))).toBe(1);
});

test("status() waits longer if no node answers within the connect timeout", async () => {
  const { db, slowDown } = await openFar([cluster.node(0)]);
  slowDown();
  expect(JSON.stringify(await db.status())).toContain('"role":"leader"');
});

test("a slow request is not abandoned while its node is still responsive", async () => {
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

test("stale reads are spread across the nodes, while other reads go to an idle leader", async () => {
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

test("a client that only reads finds the nodes that were added after it connected", async () => {
  const first = cluster.node(0);
  const read = open([first.address], 10_000, 5_000)
    .with({ consistency: "stale" })
    .prepare("SELECT 1");
  await read.all();
  await until(() => first.statusAsked > 0);
  first.statusOverrides = { members: membersSeenBy(first) };
  await expect.poll(() => read.all().then(() => cluster.node(1).of("query"))).not.toEqual([]);
});

test("a read that a busy leader returns moves to a follower", async () => {
  const leader = cluster.node(0);
  leader.script = ({ id, body }, stream) => {
    if (body.kind !== "query") return false;
    const handBack = () => stream.fail(id, "UNAVAILABLE", { facts: { waitedFor: "reader" } });
    setTimeout(handBack, body.maxWaitMs);
    return true;
  };
  const db = open(undefined, 100_000, 10_000);
  await insert(db);
  const results = await Promise.all(
    Array.from({ length: 8 }, () => db.prepare("SELECT 1").query()),
  );
  expect(results.map(({ node }) => node)).not.toContain(leader.id);
});

test("stale reads continue while a node is down and return to that node once it recovers", async () => {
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

test("a read that fails with NOT_SERVING is retried on another node", async () => {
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
  // About half of the reads try the lagging node first, and none try it twice.
  expect(behind.of("query").length).toBeLessThan(150);
});

test("reads are sent to any available node while there is no leader", async () => {
  const db = open();
  await insert(db);
  await until(() => cluster.nodes.every((node) => node.streams.size === 1));
  cluster.lead(null);
  cluster.node(0).kill();
  await db.prepare("SELECT 1").all();
  const asked = cluster.node(1).of("query").length + cluster.node(2).of("query").length;
  expect(asked).toBe(1);
});

// --- endpoints that are not nodes ----------------------------------------------------------------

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

test("an endpoint with an HTTP/1 server is skipped if other endpoints work, or else named in the error", async () => {
  const server: Server = createServer((_request, response) => response.end("hello"));
  await withOther(await listen(server), "PROTOCOL", () => {
    server.closeAllConnections();
    server.close();
  });
});

test("a call keeps retrying while its load balancer cannot reach any node", async () => {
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

test("an endpoint that accepts connections but never responds is either skipped or named in the error", async () => {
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

test("an endpoint with a TLS server is skipped if other endpoints work, or else named in the error", async () => {
  const server = createSecureServer({}, () => {});
  server.on("tlsClientError", () => {});
  server.on("error", () => {});
  const code = expect.stringMatching(/^(DEADLINE_EXCEEDED|PROTOCOL)$/);
  await withOther(await listen(server), code, () => server.close());
});

test("closing a client aborts a hung TLS handshake", async () => {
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

test("a write redirected to an unresponsive port times out as not applied", async () => {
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

test("an endpoint is used once a node starts listening on it", async () => {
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

test("an endpoint where nothing is listening is skipped if others work, or else named in the error", async () => {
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

test("an undecodable response fails the request with a protocol error", async () => {
  const db = open([cluster.node(0).address], 500);
  cluster.node(0).script = (_request, stream) => {
    stream.raw(Buffer.from([0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]));
    return true;
  };
  await expect(db.prepare("SELECT 1").all()).rejects.toThrow("cannot decode a response");
});
