/** Tests which ids can influence whole nodes, in the simulator's world but without its faults. */

import { describe, expect, test } from "vitest";
import type { Node } from "../../src/node/node.ts";
import type { PeerHello, TransportEvents } from "../../src/ports/transport.ts";
import type { NodeId } from "../../src/raft/entry.ts";
import type { Message } from "../../src/raft/message.ts";
import { ModelStore } from "../sim/model-engine.ts";
import { World } from "../sim/world.ts";

const STRANGER = 9;
const FACTS = { clockMs: 0, lowSpace: false, incarnation: "x" };

/** Three founders, and two spare machines that start with --join and the founders' addresses. */
class Cluster {
  readonly world = new World({
    ...{ seed: 1, founders: 3, hosts: 5, victim: null },
    makeStore: (_id, random) => new ModelStore(random),
  });

  constructor() {
    this.start(1, 2, 3);
    this.until(() => [1, 2, 3].every((id) => this.node(id).status().commitIndex > 0));
  }

  node(id: NodeId): Node {
    const { life } = this.world.host(id);
    if (life === null) throw new Error(`node ${id} is not running`);
    return life.node;
  }

  get leader(): Node | undefined {
    return this.world.running.find(({ node }) => node.status().role === "leader")?.node;
  }

  start(...ids: NodeId[]): void {
    for (const id of ids) this.world.start(this.world.host(id));
  }

  kill(...ids: NodeId[]): void {
    for (const id of ids) this.world.end(this.world.host(id), "killed");
  }

  run(ms: number, isDone = () => false): void {
    const { scheduler } = this.world;
    const endMs = scheduler.nowMs + ms;
    while (!isDone() && scheduler.step(endMs)) if (this.world.error) throw this.world.error;
  }

  until(isDone: () => boolean): void {
    this.run(30_000, isDone);
    expect(isDone()).toBe(true);
  }

  change(kind: "add" | "remove", id: NodeId): void {
    if (kind === "add") this.start(id);
    this.run(3_000);
    const steps = [{ kind, id, address: `node${id}:1`, learner: false }];
    const failed = ({ message }: { message: string }) => expect.fail(message);
    this.leader?.changeMembers({ steps, timeoutMs: 5_000 }, { done() {}, failed });
    this.run(5_000);
  }

  /** Makes a node receive something from outside the simulated network. */
  receive(id: NodeId, send: (events: TransportEvents, own: PeerHello) => void): void {
    const transport = this.world.host(id).life?.transport;
    transport?.receive((events) => send(events, transport.hello?.() as PeerHello));
  }

  /**
   * Makes node 3 miss the replacement of these founders by nodes 4 and 5. It is stopped afterwards,
   * as they are.
   */
  replaceWithoutNode3(...founders: NodeId[]): void {
    this.kill(3);
    for (const id of [4, 5]) this.change("add", id);
    for (const id of founders) this.change("remove", id);
    this.kill(...founders);
  }
}

function heartbeat(from: NodeId, to: NodeId): Message {
  return { kind: "Heartbeat", from, to, term: 1000, leaderCommit: 0, readPosition: 0 };
}

/** Sends every kind of message that could change a node. */
function attack(cluster: Cluster, to: NodeId, from = STRANGER): void {
  const clusterId = cluster.node(1).status().clusterId ?? "";
  const head = { from, to, term: 1000 };
  const vote = { ...head, kind: "RequestVote", lastLogIndex: 1e6, lastLogTerm: 999 } as const;
  const messages: Message[] = [
    { ...vote, preVote: false, transfer: true },
    { ...head, kind: "TimeoutNow" },
    { ...head, kind: "InstallSnapshot", lastIncludedIndex: 1e6, lastIncludedTerm: 999 },
    heartbeat(from, to),
  ];
  cluster.receive(to, (events, own) => {
    const result = { clusterId, phase: "formed", removedAt: 0, votesFrom: 0 } as const;
    const admission = { incarnation: own.incarnation, votesFrom: 0 };
    events.hello({ ...own, ...result, id: from, incarnation: "x", known: undefined });
    events.formResult(from, { ...result, current: { index: 1e6, ids: [to, from] } });
    events.formResult(from, { ...result, removedAt: 1e6 });
    events.removed(from, 1e6);
    events.taken(from, { address: "x:1", incarnation: own.incarnation });
    events.form(from, { clusterId, phase: "formed", members: [to, from], admission });
    events.messages(from, messages, FACTS);
  });
}

function attackFor(ms: number, cluster: Cluster, to: NodeId, from = STRANGER): void {
  for (let left = ms; left > 0; left -= 20) {
    attack(cluster, to, from);
    cluster.run(20);
  }
}

function expectUnharmed(node: Node): void {
  expect(node.status().term).toBeLessThan(1000);
  expect(node.status().unavailableReason).toBeUndefined();
  expect(node.status().members.map(({ id }) => id)).not.toContain(STRANGER);
}

describe("a node that no member has vouched for", () => {
  test("cannot influence a follower that restarts", () => {
    const cluster = new Cluster();
    cluster.kill(3);
    cluster.start(3);
    attackFor(5_000, cluster, 3);
    expectUnharmed(cluster.node(3));
    expect(cluster.node(3).problems()).toEqual([]);
  });

  test("cannot influence a node that has lost its majority, and is reported until it stops", () => {
    const cluster = new Cluster();
    cluster.kill(2, 3);
    attackFor(8_000, cluster, 1);
    expectUnharmed(cluster.node(1));
    expect(cluster.node(1).problems()).toMatchObject([{ code: "UNKNOWN_NODE" }]);
    cluster.run(5_000);
    expect(cluster.node(1).problems()).toEqual([]);
  });

  test("is reported as removed if it is a former member that is still running", () => {
    const cluster = new Cluster();
    cluster.change("remove", 3);
    cluster.kill(2, 3);
    attackFor(8_000, cluster, 1, 3);
    const [message, fix] = [/was removed/, /^stop node 3; only if .* added again/].map((text) =>
      expect.stringMatching(text),
    );
    expect(cluster.node(1).problems()).toMatchObject([{ code: "UNKNOWN_NODE", message, fix }]);
  });

  test("cannot stop a node by claiming to belong to another cluster", () => {
    const cluster = new Cluster();
    cluster.kill(2, 3);
    cluster.run(5_000);
    cluster.receive(1, (events, own) => events.hello({ ...own, id: STRANGER, clusterId: "f" }));
    expectUnharmed(cluster.node(1));
  });

  test("cannot admit a member that has lost its disk, which the leader then readmits", () => {
    const cluster = new Cluster();
    cluster.kill(3);
    cluster.world.wipe(cluster.world.host(3));
    cluster.start(3);
    attackFor(15_000, cluster, 3);
    expectUnharmed(cluster.node(3));
    expect(cluster.node(3).status().role).toMatch(/follower|leader/);
  });

  test("cannot admit a node that waits to be added", () => {
    const cluster = new Cluster();
    cluster.start(4);
    attackFor(1_000, cluster, 4);
    expect(cluster.node(4).status()).toMatchObject({ role: "blank", clusterId: undefined });
  });

  test("cannot admit a new node with the id of a removed founder, once a member has reported the members", () => {
    const cluster = new Cluster();
    cluster.change("remove", 3);
    cluster.kill(3);
    cluster.start(4);
    cluster.run(1_000);
    attackFor(1_000, cluster, 4, 3);
    expect(cluster.node(4).status().role).toBe("blank");
  });

  test("is ignored again when the leader does not confirm an operator's voucher or a member's report", () => {
    const cluster = new Cluster();
    const leader = cluster.leader?.status().id ?? 0;
    const follower = (leader % 3) + 1;
    for (const id of [leader, follower]) {
      cluster.node(id).vouch([STRANGER]);
      cluster.receive(id, (events, own) => {
        const current = { index: 1e6, ids: [STRANGER] };
        const result = { clusterId: own.clusterId ?? "", removedAt: 0, votesFrom: 0, current };
        events.formResult((follower % 3) + 1, { ...result, phase: "formed" });
      });
    }
    cluster.run(1_000);
    for (const id of [leader, follower]) {
      attackFor(100, cluster, id);
      expectUnharmed(cluster.node(id));
    }
  });
});

describe("a node that has missed the addition of members", () => {
  test("follows a new member that a known member vouches for", () => {
    const cluster = new Cluster();
    cluster.replaceWithoutNode3(1);
    cluster.run(3_000);
    cluster.leader?.transferLeadership({ to: 4, timeoutMs: 2_000 }, { done() {}, failed() {} });
    cluster.until(() => cluster.leader === cluster.node(4));
    cluster.start(3);
    cluster.until(() => cluster.node(3).isMember(5));
    expect(cluster.node(3).status().leader).toBe(4);
  });

  test("is readmitted without an operator after losing its disk, if the cluster has no TLS", () => {
    const cluster = new Cluster();
    cluster.replaceWithoutNode3(1, 2);
    const host = cluster.world.host(3);
    cluster.world.wipe(host);
    cluster.start(3);
    cluster.run(15_000);
    expect(cluster.node(3).status().role).toBe("blank");
    Object.assign(host.life?.transport ?? {}, { isAuthenticated: false });
    cluster.until(() => cluster.node(3).isMember(5));
  });

  test("follows an unknown leader without an operator if the cluster has no TLS, but only while it has no leader", () => {
    const cluster = new Cluster();
    cluster.replaceWithoutNode3(1, 2);
    cluster.kill(5);
    cluster.start(3);
    Object.assign(cluster.world.host(3).life?.transport ?? {}, { isAuthenticated: false });
    cluster.until(() => cluster.node(3).isMember(5));
    cluster.run(1_000);
    cluster.receive(3, (events) => events.messages(STRANGER, [heartbeat(STRANGER, 3)], FACTS));
    cluster.run(100);
    expectUnharmed(cluster.node(3));
  });

  test("waits for an operator if no known member is alive, and then votes with the log that it has", () => {
    const cluster = new Cluster();
    const { commitIndex } = cluster.node(3).status();
    cluster.replaceWithoutNode3(1, 2);
    cluster.kill(5);
    cluster.start(3);
    cluster.run(15_000);
    expect(cluster.leader).toBeUndefined();
    expect(cluster.node(3).status().lastIndex).toBeGreaterThanOrEqual(commitIndex);
    const fix = expect.stringContaining("balsa member vouch --id 4 --to 3");
    expect(cluster.node(3).problems()).toMatchObject([{ code: "UNKNOWN_NODE", fix }]);
    cluster.node(3).vouch([4]);
    cluster.until(() => cluster.node(3).isMember(5));
    expect(cluster.leader).toBe(cluster.node(4));
    expect(cluster.node(3).problems()).toEqual([]);
  });
});
