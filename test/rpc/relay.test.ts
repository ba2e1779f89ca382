/** Calls that one node relays to another. */

import { once } from "node:events";
import { afterEach, beforeEach, expect, test } from "vitest";
import { NodeCalls } from "../../src/client/admin/survey.ts";
import { openChannel } from "../../src/client/connection/channel.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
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

function transfer(node: number) {
  const route = { endpoint: follower.current.address, node };
  const request = { to: 2, timeoutMs: 0 };
  return new NodeCalls(null).call(route, CLUSTER_METHODS.transferLeadership, request, 50_000);
}

test("a relayed transaction is rolled back when the client leaves", async () => {
  const { call } = stream("leader", { begin: {} });
  const [greeting] = await once(call, "metadata");
  expect(greeting.get(NODE_KEY)).toEqual(["2,1"]);
  await eventually(() => expect(leader.transactions).toHaveLength(1));
  call.cancel();
  await eventually(() => expect(leader.transactions).toMatchObject([{ cancelled: true }]));
  expect(follower.transactions).toEqual([]);
});

test.each([0, 1])("a relayed stream ends when node number %i stops", async (at) => {
  const { call, failed } = stream("1", { begin: {} });
  call.resume();
  await eventually(() => expect(leader.transactions).toHaveLength(1));
  await servers[at]?.stop(0);
  expect(await failed).toMatchObject({ code: "UNAVAILABLE", outcome: "unknown" });
  await eventually(() => expect(leader.transactions).toMatchObject([{ cancelled: true }]));
});

test("a client that does not read stops a relayed read", async () => {
  Object.assign(leader, { chunks: 10_000, chunkBytes: 64 * 1024 });
  const { call } = stream("1", { query: { statement: { sql: "SELECT 1" } } });
  await once(call, "data");
  call.pause();
  await eventually(() => expect(leader.queries[0]?.produced).toBeGreaterThan(0));
  expect(await settled(() => leader.queries[0]?.produced ?? 0)).toBeLessThan(500);
});

test("a relayed call gets the response or the failure of the other node", async () => {
  follower.onTransfer = () => expect.unreachable();
  expect(await transfer(1)).toEqual({ leader: 2 });
  leader.onTransfer = (_call, sink) => sink.failed(failure("REFUSED", "not now"));
  await expect(transfer(1)).rejects.toMatchObject({ code: "REFUSED", message: "not now" });
});

test("a call that cannot be relayed is not applied, and says why", async () => {
  const refusal = (message: string) => ({ message, outcome: "not-applied" });
  await expect(transfer(9)).rejects.toMatchObject(refusal("node 2 knows no node 9"));
  expect(await stream("1,2,1").failed).toMatchObject({ code: "INVALID_ARGUMENT" });
  leader.become({ id: 3 });
  await expect(transfer(1)).rejects.toMatchObject(
    refusal("node 3 answers at the address of node 1"),
  );
  const members = follower.current.members.map((member) => ({ ...member, connected: false }));
  follower.become({ members, leader: 0 });
  await expect(transfer(1)).rejects.toMatchObject(refusal("node 1 is not connected to node 2"));
  expect(await stream("leader").failed).toMatchObject({ code: "NO_LEADER" });
  follower.isRemoved = true;
  await expect(transfer(1)).rejects.toThrow("node 2 was removed");
});
