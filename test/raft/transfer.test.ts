/** Tests leadership transfers in a multi-node cluster. */

import { describe, expect, test } from "vitest";
import { parseSteps } from "./interaction-describe.ts";
import { bytes, requestVote } from "./raft-harness.ts";
import { SmallNetwork } from "./small-network.ts";

const led = (given = {}) => SmallNetwork.of(3, given).campaign(1);

describe("a transfer among several nodes", () => {
  test("a transfer to an up-to-date follower makes it the leader in the next term", () => {
    const net = led();
    const { currentTerm } = net.node(1).status;
    net.transfer(1, 3);
    expect(net.leader).toBe(3);
    expect(net.node(3).status.currentTerm).toBe(currentTerm + 1);
    expect(net.node(1).status).toMatchObject({ role: "follower", leader: 3 });
  });

  test("a transfer succeeds even though the voters still have an active leader", () => {
    const net = led({ options: { electionTicks: 10 } }).tick(2);
    net.node(3).raft.step({ kind: "campaign" });
    net.run();
    expect(net.leader).toBe(1);
    net.tick(2).transfer(1, 3);
    expect(net.leader).toBe(3);
  });

  test("leadership can be transferred back to the previous leader", () => {
    const net = led().transfer(1, 2).transfer(2, 1);
    expect(net.leader).toBe(1);
  });

  test("a transfer to a slow node completes once that node has caught up", () => {
    const net = led().isolate(3).propose(1, "a").propose(1, "b").heal();
    expect(net.node(3).status.lastIndex).toBeLessThan(net.node(1).status.lastIndex);
    net.transfer(1, 3);
    expect(net.leader).toBe(3);
    expect(
      net
        .node(3)
        .log.all()
        .map(({ index }) => index),
    ).toEqual([1, 2, 3, 4]);
  });

  test("a transfer to a node that needs a snapshot completes after the snapshot is installed", () => {
    const net = led().isolate(3).propose(1, "a").propose(1, "b");
    net.node(1).log.compact(net.node(1).status.commitIndex);
    net.heal().tick(3).transfer(1, 3).tick(4);
    expect(net.leader).toBe(3);
    expect(net.node(3).log.firstIndex()).toBeGreaterThan(1);
  });

  test("a transfer request has no effect on a follower", () => {
    const net = led().transfer(2, 3);
    expect(net.leader).toBe(1);
  });

  test("a leader resumes accepting proposals if the target of a transfer does not respond", () => {
    const net = led({ options: { electionTicks: 10, checkQuorum: false } });
    net.isolate(3).transfer(1, 3);
    expect(net.node(1).raft.propose([bytes("x")]).kind).toBe("refused");
    net.tick(10, 1);
    expect(net.leader).toBe(1);
    expect(net.node(1).raft.propose([bytes("x")]).kind).toBe("accepted");
  });

  test("repeating a transfer to the same node does not extend its timeout", () => {
    const net = led({ options: { electionTicks: 10, checkQuorum: false } });
    net.isolate(3).transfer(1, 3).tick(6, 1).transfer(1, 3).tick(4, 1);
    expect(net.node(1).raft.transferee()).toBe(0);
  });

  test("a second transfer to another node replaces the first", () => {
    const net = led().isolate(3).transfer(1, 3).transfer(1, 2);
    expect(net.leader).toBe(2);
  });

  test("a transfer is abandoned when the leader is deposed", () => {
    const net = led({ options: { checkQuorum: false, preVote: false } });
    net.isolate(3).transfer(1, 3);
    net
      .node(1)
      .receive(requestVote({ term: 9, from: 2, lastLogIndex: 99, lastLogTerm: 8, transfer: true }));
    expect(net.node(1).status).toMatchObject({ role: "follower", currentTerm: 9 });
    expect(net.node(1).raft.transferee()).toBe(0);
  });

  test.each([
    ["removed", "r3"],
    ["demoted to a learner", "l3"],
  ])("a transfer is abandoned if its target is %s in the meantime", (_how, text) => {
    const net = led({ options: { checkQuorum: false } });
    // The change is pending when the transfer starts.
    net.isolate(3);
    const steps = parseSteps(text);
    net.node(1).raft.proposeConfiguration({ transition: "auto", steps });
    net.node(1).raft.step({ kind: "transferLeadership", to: 3 });
    net.run();
    expect(net.node(1).status.configuration.voters).toEqual([1, 2]);
    expect(net.node(1).raft.transferee()).toBe(0);
    expect(net.node(1).raft.propose([bytes("x")]).kind).toBe("accepted");
  });

  test("a removed node does not take over when a late TimeoutNow arrives", () => {
    const net = led();
    net.node(1).raft.proposeConfiguration({ transition: "auto", steps: parseSteps("r3") });
    net.run();
    const { currentTerm: term } = net.node(1).status;
    net.node(3).receive({ kind: "TimeoutNow", from: 1, to: 3, term });
    net.run();
    expect(net.leader).toBe(1);
    expect(net.node(3).status.role).toBe("follower");
  });

  test("if TimeoutNow is lost, the old leader resumes after one election timeout", () => {
    const net = led({ options: { electionTicks: 10 } });
    net
      .lose(({ kind }) => kind === "TimeoutNow")
      .transfer(1, 2)
      .heal()
      .tick(10);
    expect(net.leader).toBe(1);
    net.propose(1);
    expect(net.node(2).status.commitIndex).toBe(net.node(1).status.commitIndex);
  });
});
