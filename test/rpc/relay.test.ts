/** Tests calls that one node relays to another. */

import { once } from "node:events";
import {
  type ClientHttp2Session,
  connect as connectHttp2,
  createServer as createHttp2Server,
} from "node:http2";
import { type AddressInfo, connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { NodeCalls } from "../../src/client/admin/survey.ts";
import { openChannel } from "../../src/client/connection/channel.ts";
import { Connection } from "../../src/client/connection/connection.ts";
import { ClusterAdmin } from "../../src/client/index.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { formatAddress, parseAddress } from "../../src/rpc/addresses.ts";
import type { RunningServer } from "../../src/rpc/server.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../../src/wire/generated/methods.ts";
import { fromGrpc, metadataFor, NODE_KEY, same } from "../../src/wire/status.ts";
import { encode, FakeNode, failure, serve, settled } from "./fake-node.ts";
import { closeEverything, closeLater, eventually } from "./loopback.ts";

let leader: FakeNode;
let follower: FakeNode;
let servers: RunningServer[];

beforeEach(async () => {
  [leader, follower] = [new FakeNode(), new FakeNode()];
  servers = [await serve(leader), await serve(follower)];
  const members = servers.flatMap((server, at) => {
    const own = { id: at + 1, address: formatAddress(server.address) };
    return leader.current.members.map((member) => ({ ...member, ...own }));
  });
  leader.become({ members, address: members[0]?.address ?? "" });
  follower.become({ members, address: members[1]?.address ?? "", id: 2, role: "follower" });
});

afterEach(closeEverything);

function stream(node: string, request?: object) {
  const client = openChannel(follower.current.address, null, {});
  closeLater(async () => client.close());
  const call = client.makeBidiStreamRequest(
    SQL_METHODS.connect.path,
    same,
    same,
    metadataFor(node),
  );
  const failed = once(call, "error").then(([error]) => fromGrpc(error, "unknown"));
  if (request !== undefined)
    call.write(encode("ClientFrame", { requests: [{ id: 1, ...request }] }));
  return { call, failed };
}

function transfer(node: number, cluster?: string) {
  const route = { endpoint: follower.current.address, node, cluster };
  const request = { to: 2, timeoutMs: 0 };
  return new NodeCalls(null).call(route, CLUSTER_METHODS.transferLeadership, request, 50_000);
}

test("a relayed transaction is rolled back when the client disconnects", async () => {
  const { call } = stream("leader", { begin: {} });
  const [greeting] = await once(call, "metadata");
  expect(greeting.get(NODE_KEY)).toEqual(["2,1"]);
  await eventually(() => expect(leader.transactions).toHaveLength(1));
  call.cancel();
  await eventually(() => expect(leader.transactions).toMatchObject([{ cancelled: true }]));
  expect(follower.transactions).toEqual([]);
});

test.each([0, 1])("a relayed stream ends when the server at index %i stops", async (at) => {
  const { call, failed } = stream("1", { begin: {} });
  call.resume();
  await eventually(() => expect(leader.transactions).toHaveLength(1));
  await servers[at]?.stop(0);
  expect(await failed).toMatchObject({ code: "UNAVAILABLE", outcome: "unknown" });
  await eventually(() => expect(leader.transactions).toMatchObject([{ cancelled: true }]));
});

test("a relayed read is paused when the client stops reading", async () => {
  Object.assign(leader, { chunks: 10_000, chunkBytes: 64 * 1024 });
  const { call } = stream("1", { query: { statement: { sql: "SELECT 1" } } });
  await once(call, "data");
  call.pause();
  await eventually(() => expect(leader.queries[0]?.produced).toBeGreaterThan(0));
  expect(await settled(() => leader.queries[0]?.produced ?? 0)).toBeLessThan(500);
});

test("a relayed call returns the target node's response or failure", async () => {
  follower.onTransfer = () => expect.unreachable();
  expect(await transfer(1)).toEqual({ leader: 2 });
  leader.onTransfer = (_call, sink) => sink.failed(failure("REFUSED", "not now"));
  await expect(transfer(1)).rejects.toMatchObject({ code: "REFUSED", message: "not now" });
});

test("a call that cannot be relayed is reported as not applied, along with the reason", async () => {
  const refusal = (message: string) => ({ message, outcome: "not-applied" });
  await expect(transfer(9)).rejects.toMatchObject(refusal("node 2 has no address for node 9"));
  expect(await stream("1,2,1").failed).toMatchObject({ code: "INVALID_ARGUMENT" });
  leader.become({ id: 3 });
  await expect(transfer(1)).rejects.toMatchObject(
    refusal("node 3 is running at the address of node 1"),
  );
  const members = follower.current.members.map((member) => ({ ...member, connected: false }));
  follower.become({ members, leader: 0 });
  await expect(transfer(1)).rejects.toMatchObject(refusal("node 1 is not connected to node 2"));
  expect(await stream("leader").failed).toMatchObject({ code: "NO_LEADER" });
  follower.isRemoved = true;
  await expect(transfer(1)).rejects.toThrow("node 2 was removed");
});

test("a call for another cluster is refused by both the relaying node and the target node", async () => {
  const other = "d".repeat(32);
  leader.onTransfer = () => expect.unreachable();
  const refusal = { code: "WRONG_CLUSTER", outcome: "not-applied" };
  for (const node of [1, 2]) await expect(transfer(node, other)).rejects.toMatchObject(refusal);
  follower.become({ clusterId: other });
  await expect(transfer(1, other)).rejects.toThrow(/node 1 at .* belongs to cluster c+, not to d+/);
});

/**
 * Returns an admin client behind a load balancer that calls `choose` to pick the node for each
 * connection.
 */
async function adminBehind(choose: () => FakeNode): Promise<ClusterAdmin> {
  const balancer = createServer((socket) => {
    pipeline(socket, connect(parseAddress(choose().current.address)), socket, () => {});
  });
  await once(balancer.listen(0, "127.0.0.1"), "listening");
  const endpoints = [`127.0.0.1:${(balancer.address() as AddressInfo).port}`];
  const admin = new ClusterAdmin({ endpoints, deadlineMs: 50_000 });
  closeLater(async () => {
    admin.close();
    balancer.close();
  });
  return admin;
}

async function outsider(state: Partial<FakeNode["current"]>): Promise<FakeNode> {
  const node = new FakeNode();
  const address = formatAddress((await serve(node)).address);
  node.become({ address, members: [], ...state });
  return node;
}

test("a client whose load balancer routes to two clusters reports the problem and makes no changes", async () => {
  const foreign = await outsider({ clusterId: "d".repeat(32) });
  const next = [foreign];
  const admin = await adminBehind(() => next.shift() ?? leader);
  await admin.status();
  await admin.status();
  expect((await admin.status()).problems).toMatchObject([{ code: "TWO_CLUSTERS" }]);
  await expect(admin.addUser("app", "admin")).rejects.toMatchObject({ code: "WRONG_CLUSTER" });
  expect([...leader.settings, ...foreign.settings]).toEqual([]);
});

test("a change is not applied to another cluster that went unnoticed during leader discovery", async () => {
  const foreign = await outsider({ clusterId: "d".repeat(32) });
  leader.become({ members: leader.current.members.slice(0, 1) });
  const balancer = await balancerOfCalls((path) => (path.endsWith("/Status") ? leader : foreign));
  const admin = new ClusterAdmin({ endpoints: [balancer], deadlineMs: 50_000 });
  closeLater(async () => admin.close());
  await expect(admin.addUser("app", "admin")).rejects.toMatchObject({ code: "WRONG_CLUSTER" });
  expect(foreign.settings).toEqual([]);
});

test.each([
  ["blank", { clusterId: undefined, role: "blank" }],
  ["removed", { unavailableReason: "removed", role: "follower" }],
] as const)("status ignores a %s node behind a load balancer", async (_name, state) => {
  const next = [await outsider({ id: 4, leader: 0, ...state })];
  const admin = await adminBehind(() => next.shift() ?? follower);
  const { nodes } = await admin.status();
  expect(nodes.map(({ status }) => status?.id).sort()).toEqual([1, 2]);
});

/** Starts a load balancer that chooses a node for each call, as nginx does. Returns its address. */
async function balancerOfCalls(choose: (path: string) => FakeNode): Promise<string> {
  const ignore = () => {};
  const sessions: ClientHttp2Session[] = [];
  const balancer = createHttp2Server().on("stream", (call, headers) => {
    const { address } = choose(headers[":path"] ?? "").current;
    const session = connectHttp2(`http://${address}`).on("error", ignore);
    sessions.push(session);
    const next = session.request(headers);
    next.on("response", (response) => {
      if (call.destroyed) return;
      const isOver = "grpc-status" in response;
      call.respond(response, { endStream: isOver, waitForTrailers: !isOver });
      if (!isOver) next.pipe(call);
    });
    next.on("trailers", (trailers) => call.on("wantTrailers", () => call.sendTrailers(trailers)));
    call.on("error", ignore).pipe(next.on("error", ignore));
  });
  await once(balancer.listen(0, "127.0.0.1"), "listening");
  closeLater(async () => {
    for (const session of sessions) session.destroy();
    balancer.close();
  });
  return `127.0.0.1:${(balancer.address() as AddressInfo).port}`;
}

test.each([
  [2, 0],
  [3, 0.99],
])(
  "a probe sent %i times succeeds even if the load balancer routes one copy to a removed node",
  async (copies, random) => {
    const removed = await outsider({ id: 4, leader: 0, role: "follower" });
    removed.isRemoved = true;
    const choose = vi.fn(() => follower);
    const owner = { connectionReady: vi.fn(), connectionLost: () => {} };
    const connection = new Connection(await balancerOfCalls(choose), owner, 50_000);
    closeLater(async () => connection.close(new BalsaError("CLOSED", "the test has ended")));
    connection.open("leader");
    await eventually(() => expect(owner.connectionReady).toHaveBeenCalled());
    choose.mockClear().mockReturnValueOnce(removed);
    const dice = vi.spyOn(Math, "random").mockReturnValue(random);
    const answer = new Promise((resolve) =>
      connection.probe(50_000, (error, status) => resolve(error ?? status)),
    );
    dice.mockRestore();
    expect(await answer).toMatchObject({ id: 1, role: "leader" });
    await eventually(() => expect(choose).toHaveBeenCalledTimes(copies));
  },
);

test("a refused probe is repeated until its timeout, but only while requests are pending", async () => {
  const removed = await outsider({ id: 4, leader: 0, role: "follower" });
  removed.isRemoved = true;
  const choose = vi.fn(() => follower);
  const owner = { connectionReady: vi.fn(), connectionLost: () => {} };
  const connection = new Connection(await balancerOfCalls(choose), owner, 50_000);
  closeLater(async () => connection.close(new BalsaError("CLOSED", "the test has ended")));
  connection.open("leader");
  await eventually(() => expect(owner.connectionReady).toHaveBeenCalled());
  const probe = (timeoutMs: number) =>
    new Promise((resolve) => connection.probe(timeoutMs, (error, own) => resolve(error ?? own)));
  choose.mockReturnValue(removed);
  expect(await probe(50_000)).toMatchObject({ facts: { relay: "4" } });
  vi.spyOn(connection, "outstanding", "get").mockReturnValue(1);
  expect(await probe(50)).toBeInstanceOf(BalsaError);
  choose.mockClear().mockImplementation(() => (choose.mock.calls.length > 6 ? follower : removed));
  expect(await probe(50_000)).toMatchObject({ id: 1, role: "leader" });
});

test("a connection that never completes its handshake is replaced while a client keeps retrying", async () => {
  let connections = 0;
  const silent = createServer((socket) => {
    connections += 1;
    closeLater(async () => void socket.destroy());
    socket.on("error", () => {});
  });
  await once(silent.listen(0, "127.0.0.1"), "listening");
  closeLater(async () => void silent.close());
  const address = `127.0.0.1:${(silent.address() as AddressInfo).port}`;
  follower.become({ members: follower.current.members.map((member) => ({ ...member, address })) });
  let attempt: ReturnType<typeof stream> | undefined;
  const retry = () => {
    attempt?.call.cancel();
    attempt = stream("1");
    return connections;
  };
  await expect.poll(retry, { interval: 200 }).toBeGreaterThan(1);
  attempt?.call.cancel();
});
