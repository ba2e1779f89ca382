/** Tests that a message that takes longer to cross a link than a timeout allows is not mistaken for silence. */

import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { type ConnectOptions, connect } from "../../src/client/index.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import { SlowLink } from "../support/slow-link.ts";
import { FakeNode, serve } from "./fake-node.ts";
import {
  appendEntries,
  bindListener,
  closeEverything,
  closeLater,
  eventually,
  startPeerNode,
} from "./loopback.ts";

/** Takes two seconds to cross a link, which is twice the client's default `silenceMs`. */
const LARGE = Buffer.alloc(500_000, 1);

afterEach(closeEverything);

async function linkTo(address: string): Promise<SlowLink> {
  const link = await SlowLink.to(address);
  closeLater(() => link.close());
  return link;
}

describe.each(["the leader", "a relay"])("a client with a slow link to %s", (target) => {
  let leader: FakeNode;
  let link: SlowLink;

  beforeEach(async () => {
    leader = new FakeNode();
    const nodes = [leader, new FakeNode()];
    const servers = await Promise.all(nodes.map((node) => serve(node)));
    const members = servers.flatMap((server, at) => {
      const own = { id: at + 1, address: formatAddress(server.address) };
      return leader.current.members.map((member) => ({ ...member, ...own }));
    });
    const [first = "", second = ""] = members.map(({ address }) => address);
    leader.become({ members, address: first, leaderAddress: first });
    nodes[1]?.become({ members, address: second, leaderAddress: first, id: 2, role: "follower" });
    link = await linkTo(target === "a relay" ? second : first);
  });

  function client(options: Partial<ConnectOptions> = {}) {
    const db = connect({ endpoints: [link.address], discover: false, ...options });
    closeLater(() => db.close({ deadlineMs: 0 }));
    return db;
  }

  test("a large step arrives on the first attempt, and keeps its transaction from being idle", async () => {
    await client().transaction(async (tx) => {
      await tx.batch([{ sql: "INSERT INTO t VALUES (1)" }]);
      await tx.batch([{ sql: "INSERT INTO t VALUES (?)", args: [LARGE] }]);
    });
    expect(leader.transactions).toHaveLength(1);
    expect(leader.transactions[0]?.keptAlive).toBeGreaterThan(1);
  });
});

test("a peer stays connected while a large message holds up its pings, but not once the bytes stop", async () => {
  const listeners = [await bindListener(), await bindListener()] as const;
  const link = await linkTo(formatAddress(listeners[1].address));
  const peers = new Map([
    [1, formatAddress(listeners[0].address)],
    [2, link.address],
  ]);
  const timing = { pingMs: 400 };
  const two = startPeerNode({ id: 2, listener: listeners[1], peers, timing });
  const one = startPeerNode({ id: 1, listener: listeners[0], peers, timing });
  await eventually(() => expect(one.transport.counts().get(2)?.connected).toBe(true));
  // One message, and then a backlog of messages that each arrive at once.
  const small = Array.from({ length: 500 }, () => LARGE.subarray(0, 1_000));
  for (const payload of [LARGE, ...small]) one.transport.send(2, [appendEntries(1, 2, payload)], 0);
  await eventually(() => {
    expect(two.recorder.received().length > 500 || link.connections > 1).toBe(true);
  });
  expect(one.recorder.of("disconnected")).toEqual([]);
  expect(two.recorder.of("receiving")).toContainEqual({ kind: "receiving", peer: 1 });

  one.transport.send(2, [appendEntries(1, 2, LARGE)], 0);
  link.isStalled = true;
  await eventually(() => expect(one.recorder.of("disconnected")).not.toEqual([]));
});
