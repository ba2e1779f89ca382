/** Tests duplicate node ids, forged hello messages, lost disks and address changes. */

import { cpSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { afterEach, beforeEach, describe, expect, it } from "vitest";
import type { NodeStatus } from "../../../src/client/index.ts";
import { ownPlatform } from "../../../src/rpc/peer/platform.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { encodePeerFrame, PEER_MAGIC, PEER_VERSION } from "../../../src/wire/peer-codec.ts";
import { isSoak } from "../../support/runner/cases.ts";

const FORGED_ROUNDS = 20;
/** Some tests assert that there was no election, which a busy machine could otherwise cause. */
const PATIENT = ["--election-ms", "1000"];

let cluster: TestCluster;
let others: NodeProcess[];
let rows: number;

beforeEach(async () => {
  others = [];
  rows = 0;
  cluster = await TestCluster.start({ args: PATIENT, directConnections: true });
  await cluster.connect().exec("CREATE TABLE t (id INTEGER PRIMARY KEY)");
  await write();
});

afterEach(async () => {
  for (const node of others) await node.kill();
  await cluster.stop();
});

/** Starts another process with this id on another port. */
async function start(id: number, directory: string): Promise<NodeProcess> {
  const endpoint = `127.0.0.1:${await freePorts(1)}`;
  const { options } = cluster.node(id);
  const dir = join(cluster.dir, directory);
  const peers = new Map([...(options.peers ?? []), [id, endpoint]] as [number, string][]);
  const node = new NodeProcess({ ...options, endpoint, dir, peers, log: `${dir}.log` });
  others.push(node);
  node.start();
  return node;
}

/** Writes a row and reads it back. The client also connects to the processes in `more`. */
async function write(...more: readonly NodeProcess[]): Promise<void> {
  const endpoints = [...cluster.nodes, ...more].map(({ endpoint }) => endpoint);
  const db = cluster.connect({ endpoints, deadlineMs: 30_000 });
  await db.prepare("INSERT INTO t (id) VALUES (?)").run([++rows]);
  expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: rows });
}

function logs(node: NodeProcess, pattern: RegExp): Promise<true> {
  return cluster.until(`${pattern} was not logged:\n${node.logTail(20)}`, 30_000, async () =>
    pattern.test(node.logTail(500)) ? true : null,
  );
}

/** Waits until this process is a voter and has the whole log. */
function voter({ id, endpoint }: NodeProcess): Promise<true> {
  return cluster.until(`node ${id} at ${endpoint} got no vote`, 60_000, async () => {
    const { members, lastIndex } = await cluster.admin.leader();
    const member = members.find((one) => one.id === id);
    const isThere = member?.address === endpoint && member.matchIndex === lastIndex;
    return (isThere && member.role === "voter") || null;
  });
}

async function nodeThatIs(whose: string): Promise<NodeProcess> {
  const leader = await cluster.leader();
  return whose === "the leader" ? leader : cluster.node((leader.id % 3) + 1);
}

function voters({ members }: NodeStatus): number[] {
  return members.filter(({ role, connected }) => role === "voter" && connected).map(({ id }) => id);
}

/** Stops the node, copies its data into the directory "second", and starts it again. */
async function copyData(node: NodeProcess): Promise<void> {
  await node.stop();
  cpSync(node.dir, join(cluster.dir, "second"), { recursive: true, preserveTimestamps: true });
  node.start();
  await cluster.voter(node.id);
  await cluster.ready();
  await write();
}

/**
 * Starts a duplicate of the node in the directory "second", and checks that it is refused without
 * any effect.
 */
async function startRefused(node: NodeProcess): Promise<NodeProcess> {
  const before = await cluster.admin.leader();
  const second = await start(node.id, "second");
  await logs(second, new RegExp(`node ${node.id} is already running at ${node.endpoint}`));
  for (const other of cluster.nodes.filter(({ id }) => id !== node.id)) {
    await logs(other, new RegExp(`refused a second process with the id ${node.id}`));
  }
  await expectUnchanged(before);
  return second;
}

async function expectUnchanged(before: NodeStatus): Promise<void> {
  await write();
  const after = await cluster.admin.leader();
  expect(after).toMatchObject({ id: before.id, term: before.term });
  expect(after.configurationIndex).toBe(before.configurationIndex);
  expect(voters(after)).toEqual([1, 2, 3]);
}

describe("a second process with the id of a healthy node", () => {
  const DUPLICATES = [
    ["the leader", "an empty directory"],
    ["the leader", "a copy of its directory"],
    ["a follower", "an empty directory"],
    ["a follower", "a copy of its directory"],
  ];

  it.each(isSoak ? DUPLICATES : DUPLICATES.slice(0, 1))(
    "a duplicate of %s that starts with %s is refused, and the cluster still survives a node failure",
    async (whose, what) => {
      const node = await nodeThatIs(whose);
      if (what === "a copy of its directory") {
        await copyData(node);
        await cluster.admin.transferLeadership(whose === "the leader" ? node.id : 0);
        await write();
      }
      const leader = await cluster.leader();
      await startRefused(node);
      const victim = cluster.nodes.find(({ id }) => id !== node.id && id !== leader.id);
      await victim?.kill();
      await write();
    },
  );

  it("a duplicate with a copy of a node's data is refused, but replaces that node once it is gone", async () => {
    const node = await cluster.leader();
    await copyData(node);
    const second = await startRefused(node);
    await cluster.until("the copy did not end", 30_000, async () => second.pid === null || null);
    await node.kill();
    await write();
    second.start();
    await voter(second);
    const victim = cluster.nodes.find(({ id }) => id !== node.id);
    await victim?.kill();
    await write();
  });
});

it("forged hello messages do not demote a node or cause a leader change", async () => {
  const before = await cluster.admin.leader();
  const { clusterId = "" } = before;
  for (let round = 0; round < FORGED_ROUNDS; round += 1) {
    for (const node of cluster.nodes) {
      for (const id of [1, 2, 3]) {
        const phase = round % 2 === 0 ? "blank" : "formed";
        const forged = { id, clusterId: phase === "blank" ? "" : clusterId, phase } as const;
        await sendHello(
          node.endpoint,
          encodePeerFrame("hello", { ...HELLO, ...forged, to: node.id }),
        );
      }
    }
  }
  await expectUnchanged(before);
});

const HELLO = {
  ...ownPlatform(),
  version: PEER_VERSION,
  members: [1, 2, 3],
  incarnation: "f".repeat(32),
  seed: "",
  votesFrom: 1e9,
  address: "127.0.0.1:1",
  engineVersion: "",
};

/** Waits until the node has responded or closed the connection. */
function sendHello(endpoint: string, hello: Buffer): Promise<void> {
  const port = Number(endpoint.split(":").at(-1));
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1", () =>
      socket.write(Buffer.concat([PEER_MAGIC, hello])),
    );
    socket.on("error", () => {});
    socket.once("data", () => socket.destroy());
    socket.once("close", () => resolve());
  });
}

describe("a node that lost its disk", () => {
  it.each(["the leader", "a follower"])(
    "%s that lost its disk is readmitted while its old connections still appear to be alive",
    async (whose) => {
      const old = await nodeThatIs(whose);
      // A paused process keeps its connections open.
      old.signal("SIGSTOP");
      const successor = await start(old.id, "new");
      await write();
      await voter(successor);
      const victim = cluster.nodes.find(({ id }) => id !== old.id);
      await victim?.kill();
      await write(successor);
    },
  );

  it("a leader that lost its disk in a crash is readmitted", async () => {
    const leader = await cluster.killLeader();
    removeDirectory(leader.dir);
    leader.start();
    await cluster.voter(leader.id, 60_000);
    await write();
  });
});

describe("a node that moved to another address", () => {
  it("nodes find a peer at its new address, even after a restart or if they have moved too", async () => {
    const leader = await cluster.leader();
    const [moved, other] = cluster.nodes.filter(({ id }) => id !== leader.id);
    if (moved === undefined || other === undefined) throw new Error("three nodes");
    await moved.stop();
    const there = await start(moved.id, `node${moved.id}`);
    await voter(there);
    await logs(leader, /a member's address has changed/);
    await write(there);
    await leader.stop();
    await write();
    leader.start();
    await cluster.voter(leader.id);
    // Kill each of the other nodes in turn, so that the remaining one needs the moved node for a
    // majority.
    for (const absent of [other, leader]) {
      await absent.kill();
      await write();
      absent.start();
      await cluster.voter(absent.id);
    }

    // Neither of two moved nodes is configured with the other's new address.
    await other.stop();
    await voter(await start(other.id, `node${other.id}`));
    await leader.kill();
    await write(...others);
  });

  it("a moved node that becomes the leader at once records its own address", async () => {
    const leader = await cluster.leader();
    const [other, absent] = cluster.nodes.filter(({ id }) => id !== leader.id);
    // The node that moves has the longer log, so only it can be elected.
    await other?.kill();
    await write();
    await Promise.all([leader.kill(), absent?.kill()]);
    const there = await start(leader.id, `node${leader.id}`);
    other?.start();
    await logs(there, /a member's address has changed/);
  });
});
