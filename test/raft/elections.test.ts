/** Tests multi-node elections with partitions, stale terms and late messages. */

import { describe, expect, test } from "vitest";
import { aCandidate, appended, aSettledLeader, bytes, Subject, voted } from "./raft-harness.ts";
import { SmallNetwork } from "./small-network.ts";

const options = { electionTicks: 10 };
const plain = { options: { ...options, preVote: false } };

describe("elections among three nodes", () => {
  test("a node with an older term takes part in elections after a partition", () => {
    const net = SmallNetwork.of(3, { options });
    net.campaign(1).isolate(3);
    // Pre-vote keeps its term from changing.
    for (let round = 0; round < 3; round += 1) net.campaign(3);
    expect(net.node(3).status).toMatchObject({ role: "preCandidate", currentTerm: 1 });
    // The others hold another election.
    net.transfer(1, 2);
    expect(net.leader).toBe(2);
    // The leader dies. The other two elect a leader, although one is several terms behind.
    net.isolate(2).tick(30, 1, 3);
    const { leader } = net;
    expect([1, 3]).toContain(net.nodes.get(1)?.status.leader);
    expect(net.node(1).status.leader).toBe(net.node(3).status.leader);
    expect(leader).toBeGreaterThan(0);
  });

  test("a follower that rejoins after a partition deposes the leader only if pre-vote is disabled", () => {
    for (const preVote of [false, true]) {
      const net = SmallNetwork.of(3, { options: { ...options, preVote } });
      net.campaign(1).tick(2).isolate(3).tick(20);
      const before = net.node(1).status.currentTerm;
      expect(net.leader).toBe(1);
      net.heal().tick(2);
      const { role, currentTerm } = net.node(1).status;
      if (preVote) expect([role, currentTerm]).toEqual(["leader", before]);
      else expect(currentTerm).toBeGreaterThan(before);
      // In both cases, all nodes end up following the same leader.
      net.tick(40);
      expect(new Set([1, 2, 3].map((id) => net.node(id).status.leader)).size).toBe(1);
    }
  });

  test("a node that is ineligible to lead still votes, but does not campaign or accept a leadership transfer", () => {
    const net = SmallNetwork.of(3, { options });
    net.campaign(1);
    net.node(2).raft.step({ kind: "eligible", mayLead: false });
    net.transfer(1, 2).tick(12);
    expect(net.leader).toBe(1);
    net.isolate(1).tick(25, 2);
    expect(net.node(2).status).toMatchObject({ role: "follower", leader: 0 });
    net.campaign(2);
    expect(net.node(2).status.role).toBe("follower");
    net.tick(30, 2, 3);
    expect(net.leader).toBe(3);
    // The node campaigns while it is eligible, and abandons its campaign when it becomes
    // ineligible.
    net.isolate(3).campaign(2);
    net.node(2).raft.step({ kind: "eligible", mayLead: true });
    net.tick(30, 2);
    expect(net.node(2).status.role).toBe("preCandidate");
    net.node(2).raft.step({ kind: "eligible", mayLead: false });
    expect(net.node(2).status.role).toBe("follower");
  });

  test("a cluster elects a leader even if one node has pre-vote disabled", () => {
    const net = new SmallNetwork([
      { id: 1, options: { ...options, preVote: true } },
      { id: 2, options: { ...options, preVote: true } },
      { id: 3, options: { ...options, preVote: false } },
    ]);
    net.campaign(1).propose(1, "a").isolate(3).propose(1, "b");
    // Node 3's term is ahead, but its log is behind.
    for (let round = 0; round < 4; round += 1) net.campaign(3);
    const { currentTerm } = net.node(3).status;
    expect(currentTerm).toBeGreaterThan(net.node(1).status.currentTerm + 2);
    // With the leader gone, one node has the longest log and a low term, and the other has a short
    // log and a high term.
    net.isolate(1);
    for (let round = 0; round < 3 && net.node(2).status.role !== "leader"; round += 1) {
      net.campaign(3).campaign(2);
    }
    expect(net.node(2).status).toMatchObject({ role: "leader" });
    expect(net.node(3).log.lastIndex()).toBe(net.node(2).log.lastIndex());
  });

  test("a pre-candidate in an old term adopts the newer term from a rejection", () => {
    const net = SmallNetwork.of(3, { options });
    net.campaign(1).isolate(3).campaign(3).transfer(1, 2).transfer(2, 1).heal();
    expect(net.node(3).status).toMatchObject({ role: "preCandidate" });
    net.tick(2);
    expect(net.node(3).status).toMatchObject({ role: "follower", leader: 1 });
    expect(net.node(3).status.currentTerm).toBe(net.node(1).status.currentTerm);
  });

  test("after a split vote, one of the two candidates wins a later election", () => {
    const net = SmallNetwork.of(4, plain);
    net.node(1).raft.step({ kind: "campaign" });
    net.node(2).raft.step({ kind: "campaign" });
    net.run();
    expect(net.leader).toBeLessThanOrEqual(2);
    net.campaign(2);
    expect(net.leader).toBeGreaterThan(0);
  });

  test("a majority elects a new leader during a partition, and the old leader steps down", () => {
    const net = SmallNetwork.of(5, { options });
    net.campaign(1).isolate(1, 2).tick(40);
    expect([3, 4, 5]).toContain(net.leader);
    expect(net.node(1).status.role).not.toBe("leader");
    net.heal().tick(4);
    expect(net.node(1).status.leader).toBe(net.leader);
  });
});

describe("late write completions and responses", () => {
  test("a candidate that has lost the election remains a follower when its own vote is finally persisted", () => {
    const subject = new Subject({ term: 4, ...plain });
    subject.raft.step({ kind: "campaign" });
    subject.take();
    for (const from of [2, 3]) subject.receive(voted({ term: 5, from, rejected: true }));
    expect(subject.status.role).toBe("follower");
    subject.store();
    subject.settle();
    expect(subject.status).toMatchObject({ role: "follower", currentTerm: 5, votedFor: 1 });
  });

  test("a vote persisted for a lost election does not count in the next election", () => {
    const subject = new Subject({ term: 4, voters: [1, 2, 3, 4, 5], ...plain });
    subject.raft.step({ kind: "campaign" });
    subject.take();
    for (const from of [2, 3, 4]) subject.receive(voted({ term: 5, from, rejected: true }));
    subject.raft.step({ kind: "campaign" });
    subject.store();
    expect(subject.status).toMatchObject({ role: "candidate", currentTerm: 6 });
    subject.receive(voted({ term: 6, from: 2 })).receive(voted({ term: 6, from: 3 }));
    // Its vote in term 6 has not been persisted yet.
    expect(subject.status.role).toBe("candidate");
    subject.settle();
    expect(subject.status.role).toBe("leader");
  });

  test("a write that completes after the leader was deposed neither commits anything nor causes an error", () => {
    const subject = aSettledLeader();
    subject.raft.propose([bytes("x")]);
    subject.take();
    const { lastIndex } = subject.status;
    subject.receive(voted({ term: 9, rejected: true })).take();
    subject.store();
    subject.receive(appended({ term: 5, index: lastIndex })).settle();
    expect(subject.status).toMatchObject({ role: "follower", currentTerm: 9, commitIndex: 1 });
  });

  test("a vote for an earlier election does not count in a later one", () => {
    const subject = aCandidate({ voters: [1, 2, 3, 4, 5] });
    subject.raft.step({ kind: "campaign" });
    subject.settle();
    for (const from of [2, 3, 4]) subject.receive(voted({ term: 5, from }));
    expect(subject.status).toMatchObject({ role: "candidate", currentTerm: 6 });
  });
});
