/** Tests ClusterAdmin against a fake node on a real port. */

import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { afterEach, beforeEach, expect, test } from "vitest";
import { BalsaError, ClusterAdmin } from "../../src/client/index.ts";
import { formatAddress, parseAddress } from "../../src/rpc/addresses.ts";
import { FakeNode, failure, serve } from "./fake-node.ts";
import { closeEverything, closeLater } from "./loopback.ts";

let node: FakeNode;
let admin: ClusterAdmin;

async function startNode(id: number): Promise<{ node: FakeNode; endpoint: string }> {
  const fake = new FakeNode();
  const endpoint = formatAddress((await serve(fake)).address);
  const members = fake.current.members.map((member) => ({ ...member, id, address: endpoint }));
  fake.current = { ...fake.current, id, address: endpoint, members };
  return { node: fake, endpoint };
}

beforeEach(async () => {
  const leader = await startNode(1);
  node = leader.node;
  node.current = { ...node.current, role: "leader", leader: 1 };
  admin = new ClusterAdmin({ endpoints: [leader.endpoint], deadlineMs: 5_000 });
  closeLater(async () => admin.close());
});

afterEach(closeEverything);

test("the leader hands over before it is removed, unless the change would be refused", async () => {
  const { id, configurationIndex } = node.current;
  const members = node.current.members.flatMap((member) =>
    [0, 1, 2].map((at) => ({ ...member, id: id + at, connected: true })),
  );
  node.current = { ...node.current, members };
  const transfers: object[] = [];
  node.onTransfer = ({ to }, sink) => sink.done(transfers.push({ to, after: node.changes.length }));
  const steps = [id + 1, id].map((id) => ({ kind: "remove", id }) as const);
  await admin.changeMembers({ steps, expected: configurationIndex + 1 });
  await admin.changeMembers({ steps });
  expect(transfers).toEqual([{ to: id + 2, after: 1 }]);
});

test("a membership change reaches the node with all its steps and returns the new index", async () => {
  const steps = [
    { kind: "add", id: 4, address: "[::1]:4004", learner: true },
    { kind: "remove", id: 2 },
  ] as const;
  expect(await admin.changeMembers({ steps, expected: 7 })).toBe(9);
  expect(node.changes).toMatchObject([
    {
      expected: 7,
      steps: [
        { kind: "add", id: 4, address: "[::1]:4004", learner: true },
        { kind: "remove", id: 2, address: "", learner: false },
      ],
    },
  ]);
  expect(node.changes[0]?.timeoutMs).toBeGreaterThan(0);
  await admin.changeMembers({ steps: [{ kind: "promote", id: 4 }] });
  expect(node.changes[1]?.expected).toBeUndefined();
});

test.each([
  [{ kind: "demote", id: 4 }, /unknown step kind "demote"/],
  [{ kind: "remove", id: 0 }, /0 is not a valid node id/],
  [{ kind: "add", id: 4, address: "here" }, /expected HOST:PORT/],
])("the invalid membership step %j is rejected", async (step, message) => {
  const change = admin.changeMembers({ steps: [step as { kind: "add"; id: number }] });
  await expect(change).rejects.toMatchObject({
    code: "INVALID_ARGUMENT",
    message: expect.stringMatching(message),
  });
  expect(node.changes).toEqual([]);
});

test("a new member receives the member list before the change, so that the caller need not wait", async () => {
  const added = await startNode(4);
  node.onChange = (_call, sink) => sink.done(added.node.vouched.length);
  const steps = [{ kind: "add", id: 4, address: added.endpoint }] as const;
  expect(await admin.changeMembers({ steps })).toBe(node.current.members.length);
});

test("a new member that was unavailable at first receives the member list while the change is waiting", async () => {
  const added = await startNode(4);
  added.node.vouch = () => {
    throw new BalsaError("UNAVAILABLE", "starting");
  };
  node.onChange = (_call, sink) => {
    added.node.vouch = () => sink.done(9);
  };
  const steps = [{ kind: "add", id: 4, address: added.endpoint }] as const;
  expect(await admin.changeMembers({ steps })).toBe(9);
});

test("a refused membership change reports the node's code, message and outcome", async () => {
  node.onChange = (_call, sink) => sink.failed(failure("REFUSED", "node 4 has not caught up"));
  const change = admin.changeMembers({ steps: [{ kind: "promote", id: 4 }] });
  const whole = { code: "REFUSED", message: "node 4 has not caught up", outcome: "not-applied" };
  await expect(change).rejects.toMatchObject(whole);
});

test("a leadership transfer returns the id of the new leader", async () => {
  expect(await admin.transferLeadership(3)).toBe(3);
});

test("a settings change reaches the leader", async () => {
  await admin.set("foreign_keys", "off");
  expect(node.settings).toMatchObject([{ name: "foreign_keys", value: "off" }]);
});

test("an admin request finds the new leader after a leader change", async () => {
  const second = await startNode(2);
  second.node.current = { ...second.node.current, role: "follower", leader: 1, term: 3 };
  const endpoints = [second.endpoint, node.current.address];
  const both = new ClusterAdmin({ endpoints, deadlineMs: 5_000 });
  closeLater(async () => both.close());
  node.onTransfer = (_call, sink) => {
    // This node has just lost leadership to the other node.
    node.current = { ...node.current, role: "follower", leader: 2, term: 4 };
    second.node.current = { ...second.node.current, role: "leader", leader: 2, term: 4 };
    sink.failed(failure("NOT_LEADER", "node 2 leads"));
  };
  second.node.onTransfer = (_call, sink) => sink.done(2);
  expect(await both.transferLeadership()).toBe(2);
});

test("an admin request to endpoints of two clusters fails with an error that names both", async () => {
  const second = await startNode(2);
  second.node.current = { ...second.node.current, clusterId: "another" };
  const both = new ClusterAdmin({ endpoints: [second.endpoint, node.current.address] });
  closeLater(async () => both.close());
  await expect(both.set("foreign_keys", "off")).rejects.toMatchObject({
    code: "WRONG_CLUSTER",
    message: expect.stringContaining(
      `${second.endpoint} to another, and ${node.current.address} to`,
    ),
  });
});

test("an admin request succeeds even if the load balancer first picks an unresponsive node", async () => {
  let connections = 0;
  const balancer = createServer((front) => {
    connections += 1;
    front.on("error", () => {});
    if (connections === 1) return void front.resume();
    pipeline(front, connect(parseAddress(node.current.address)), front, () => {});
  });
  await once(balancer.listen(0, "127.0.0.1"), "listening");
  const behind = new ClusterAdmin(`balsa://127.0.0.1:${(balancer.address() as AddressInfo).port}`);
  closeLater(async () => behind.close());
  closeLater(async () => void balancer.close());
  // Unlike status(), this waits for a busy node.
  expect(await behind.activity()).toMatchObject({ missing: [] });
});

test("an admin request that finds no leader reports each node's role or that no node responded", async () => {
  node.current = { ...node.current, role: "candidate", leader: 0 };
  const { address } = node.current;
  const hasty = new ClusterAdmin({ endpoints: [address], deadlineMs: 300 });
  closeLater(async () => hasty.close());
  await expect(hasty.leader()).rejects.toMatchObject({
    code: "NO_LEADER",
    message: expect.stringMatching(/node 1 is candidate/),
  });
  await closeEverything();
  const unreachable = new ClusterAdmin({ endpoints: [address], deadlineMs: 300 });
  await expect(unreachable.leader()).rejects.toMatchObject({ code: "UNAVAILABLE" });
  // A second client reports the same error after the first one has failed.
  const later = new ClusterAdmin({ endpoints: [address], deadlineMs: 300 });
  expect((await later.status()).nodes[0]?.error?.message).toBe("connection refused");
  later.close();
  unreachable.close();
  expect(() => new ClusterAdmin({ endpoints: [] })).toThrow(/at least one node/);
});
