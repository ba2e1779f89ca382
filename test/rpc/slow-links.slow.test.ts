/**
 * Tests that a message that takes longer to cross a link than a timeout allows is not mistaken for
 * silence.
 */

import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { openChannel } from "../../src/client/connection/channel.ts";
import { connect } from "../../src/client/index.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import { SQL_METHODS } from "../../src/wire/generated/methods.ts";
import { EMPTY_FRAME } from "../../src/wire/sql-codec.ts";
import { same } from "../../src/wire/status.ts";
import { SlowLink } from "../support/faults/slow-link.ts";
import { encode, FakeNode, serve } from "./fake-node.ts";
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

function clientOf(link: SlowLink) {
  const db = connect({ endpoints: [link.address], discover: false });
  closeLater(() => db.close({ deadlineMs: 0 }));
  return db;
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

  test("a large step arrives on the first attempt, and keeps its transaction from being idle", async () => {
    await clientOf(link).transaction(async (tx) => {
      await tx.batch([{ sql: "INSERT INTO t VALUES (1)" }]);
      await tx.batch([{ sql: "INSERT INTO t VALUES (?)", args: [LARGE] }]);
    });
    expect(leader.transactions).toHaveLength(1);
    expect(leader.transactions[0]?.keptAlive).toBeGreaterThan(1);
  });
});

test("a large row arrives on the first attempt, but a link that stalls is given up", async () => {
  const node = Object.assign(new FakeNode(), { chunks: 1, chunkBytes: LARGE.length });
  const link = await linkTo(formatAddress((await serve(node)).address));
  const select = clientOf(link).prepare("SELECT 1");
  await select.all();
  expect(node.queries).toHaveLength(1);
  const { connections } = link;
  select.all().catch(() => {});
  await eventually(() => expect(node.queries).toHaveLength(2));
  link.isStalled = true;
  await eventually(() => expect(link.connections).toBeGreaterThan(connections));
});

test("empty frames keep a transaction from being idle while the node is waiting for the client to read", async () => {
  const node = Object.assign(new FakeNode(), { chunks: 10_000, chunkBytes: 64 * 1024 });
  const client = openChannel(formatAddress((await serve(node)).address), null);
  closeLater(async () => client.close());
  const call = client.makeBidiStreamRequest(SQL_METHODS.connect.path, same, same);
  call.on("error", () => {});
  const query = { statement: { sql: "SELECT 1" } };
  call.write(
    encode("ClientFrame", {
      requests: [
        { id: 1, begin: {} },
        { id: 2, query },
      ],
    }),
  );
  await eventually(() => expect(node.queries[0]?.holds).toContain(true));
  await eventually(() => {
    call.write(EMPTY_FRAME);
    expect(node.transactions[0]?.keptAlive).toBeGreaterThan(5);
  }, 50);
  call.cancel();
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
