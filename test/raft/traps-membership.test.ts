/**
 * Tests for known Raft pitfalls in membership (C), lost disks (A12) and stalled disks (D1), as
 * listed in docs/SPEC.md.
 */

import { expect, test } from "vitest";
import { votersOnly } from "../../src/raft/entry.ts";
import { type ConfigurationChange, changeConfiguration } from "../../src/raft/membership.ts";
import { describeConfiguration, parseSteps } from "./interaction-describe.ts";
import {
  aLeader,
  append,
  appended,
  aSettledLeader,
  entriesOf,
  heartbeat,
  heartbeatResult,
  ofKind,
  requestVote,
  Subject,
  voted,
} from "./raft-harness.ts";

function steps(text: string): ConfigurationChange {
  return { transition: "auto", steps: parseSteps(text) };
}

const readmission = (incarnation: string): ConfigurationChange => ({
  transition: "auto",
  steps: [{ kind: "addLearner", id: 3, record: { address: "c:1", incarnation, awaitsVote: true } }],
});

/** Makes the nodes in `from` acknowledge all entries. */
function ackAll(subject: Subject, ...from: readonly number[]): void {
  const { currentTerm: term, lastIndex: index } = subject.status;
  for (const id of from) subject.receive(appended({ term, from: id, index }));
  subject.settle();
}

function isCaughtUp(subject: Subject, id: number): boolean {
  return subject.raft.progress().find((peer) => peer.id === id)?.isCaughtUp === true;
}

test("C1: a new leader refuses changes until its own no-op is committed", () => {
  const subject = aLeader({ log: [1, 3], commitIndex: 2, appliedIndex: 2 });
  const early = subject.raft.proposeConfiguration(steps("l4"));
  expect(early).toEqual({ kind: "refused", reason: "changePending" });
  ackAll(subject, 2);
  expect(subject.raft.proposeConfiguration(steps("l4")).kind).toBe("accepted");
});

test("C1: a simple change adds or removes at most one voter", () => {
  const three = votersOnly([1, 2, 3]);
  for (const text of ["v4 v5", "r2 r3", "v4 r3"]) {
    const draft = changeConfiguration(three, { transition: "auto", steps: parseSteps(text) });
    const joint = draft.kind === "changed" && draft.configuration.outgoing.length > 0;
    expect([text, joint]).toEqual([text, true]);
  }
  const one = changeConfiguration(three, { transition: "auto", steps: parseSteps("v4") });
  expect(one).toMatchObject({ configuration: { voters: [1, 2, 3, 4], outgoing: [] } });
});

test("C6: a joint change that is held up by a transfer completes when the transfer is abandoned", () => {
  const subject = aSettledLeader({ options: { checkQuorum: false } });
  subject.raft.proposeConfiguration(steps("v4 r3"));
  subject.settle();
  subject.raft.step({ kind: "transferLeadership", to: 3 });
  ackAll(subject, 2);
  // A leader proposes nothing during a transfer.
  expect(subject.status.configuration.outgoing).toEqual([1, 2, 3]);
  expect(subject.status.commitIndex).toBe(subject.status.lastIndex);
  subject.tick(10);
  subject.settle();
  ackAll(subject, 2, 3, 4);
  expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 2 4)");
});

test("C9: a membership change preserves the replication progress of the remaining members", () => {
  const subject = aSettledLeader();
  subject.raft.proposeConfiguration(steps("l4"));
  subject.settle();
  const before = subject.raft.progress()[2];
  expect(before).toMatchObject({ id: 3, state: "replicate", matchIndex: 1, inflightCount: 1 });
  ackAll(subject, 2);
  expect(subject.raft.progress().map(({ id }) => id)).toEqual([1, 2, 3, 4]);
  expect(subject.raft.progress()[2]).toMatchObject({
    state: "replicate",
    matchIndex: 1,
    nextIndex: 4,
  });
  // If its progress were lost, the peer would be probed again, and nothing could be committed in
  // the meantime.
  subject.raft.propose([new Uint8Array(1)]);
  const [next] = ofKind(subject.settle(), "AppendEntries").filter(({ to }) => to === 3);
  expect(next).toMatchObject({ prevLogIndex: 3, entries: [{ index: 4 }] });
});

test("C10: a joint change is complete only when the entry that ends it is committed", () => {
  const subject = aSettledLeader();
  const phase = () => describeConfiguration(subject.status.configuration);
  subject.raft.proposeConfiguration(steps("v4 v5 r2 r3"));
  subject.settle();
  expect(phase()).toBe("voters=(1 2 3)");
  ackAll(subject, 2);
  expect(phase()).toBe("voters=(1 4 5)&&(1 2 3) autoleave");
  // Only the new half has the last entry. The old half could still elect a leader without it.
  ackAll(subject, 4, 5);
  expect(phase()).toBe("voters=(1 4 5)&&(1 2 3) autoleave");
  ackAll(subject, 2);
  expect(phase()).toBe("voters=(1 4 5)");
  expect(subject.status.configuration.index).toBe(subject.status.commitIndex);
});

test("C7: a change that was prepared for a different configuration is refused", () => {
  const subject = aSettledLeader();
  expect(subject.raft.proposeConfiguration(steps("l4"), 0).kind).toBe("accepted");
  subject.settle();
  ackAll(subject, 2);
  const { index } = subject.status.configuration;
  expect(index).toBe(2);
  const late = subject.raft.proposeConfiguration(steps("l5"), 0);
  expect(late).toEqual({ kind: "refused", reason: "configurationMoved" });
  expect(subject.raft.proposeConfiguration(steps("l5"), index).kind).toBe("accepted");
});

test("C8: a learner counts as caught up once it acknowledges the leader's last entry", () => {
  const subject = aSettledLeader();
  subject.raft.proposeConfiguration(steps("l4"));
  subject.settle();
  ackAll(subject, 2);
  expect(isCaughtUp(subject, 4)).toBe(false);
  ackAll(subject, 4);
  expect(isCaughtUp(subject, 4)).toBe(true);
});

test("C8: a learner does not count as caught up if a round takes longer than an election timeout", () => {
  const subject = aSettledLeader();
  subject.raft.proposeConfiguration(steps("l4"));
  subject.settle();
  ackAll(subject, 2);
  const { currentTerm: term } = subject.status;
  const round = (ticks: number): boolean => {
    const target = subject.status.lastIndex;
    subject.raft.propose([new Uint8Array(1)]);
    subject.settle();
    for (let tick = 0; tick < ticks; tick += 1) {
      for (const from of [2, 3, 4]) subject.receive(heartbeatResult({ term, from }));
      subject.tick();
    }
    subject.receive(appended({ term, from: 4, index: target })).settle();
    return isCaughtUp(subject, 4);
  };
  subject.receive(appended({ term, from: 4, index: 1 })).settle();
  expect(round(11)).toBe(false);
  expect(round(10)).toBe(true);
  expect(round(11)).toBe(false);
});

test("C8: a learner that has stopped responding does not count as caught up", () => {
  const subject = aSettledLeader();
  subject.raft.proposeConfiguration(steps("l4"));
  subject.settle();
  ackAll(subject, 2, 3, 4);
  const { currentTerm: term } = subject.status;
  for (let tick = 0; tick < 20; tick += 1) {
    for (const from of [2, 3]) subject.receive(heartbeatResult({ term, from }));
    subject.tick();
  }
  expect(isCaughtUp(subject, 4)).toBe(false);
});

test("A12: the leader resets the progress of a member with a new incarnation", () => {
  const subject = aSettledLeader();
  subject.raft.proposeConfiguration(readmission("new"));
  subject.settle();
  ackAll(subject, 2);
  expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 2) learners=(3)");
  const fresh = subject.raft.progress().find(({ id }) => id === 3);
  expect(fresh).toMatchObject({ matchIndex: 0, state: "probe", isLearner: true });
  // The same incarnation keeps its progress.
  ackAll(subject, 3);
  const { lastIndex } = subject.status;
  subject.raft.proposeConfiguration(steps("v3"));
  subject.settle();
  ackAll(subject, 2);
  const kept = subject.raft.progress().find(({ id }) => id === 3);
  expect(kept).toMatchObject({ matchIndex: lastIndex, isLearner: false });
});

test("A12: a peer's progress is discarded when another node takes its id", () => {
  const subject = aSettledLeader();
  const { currentTerm: term, lastIndex } = subject.status;
  subject.raft.step({ kind: "peerReset", peer: 3 });
  const reset = subject.raft.progress().find(({ id }) => id === 3);
  expect(reset).toMatchObject({ matchIndex: 0, isActive: false, state: "probe" });
  subject.raft.propose([new Uint8Array(1)]);
  subject.settle();
  // The new node rejects an append because its log is empty, and then receives all entries.
  const refusal = { rejected: true, index: lastIndex, hintIndex: 0, hintTerm: 0 };
  subject.receive(appended({ term, from: 3, ...refusal }));
  const sent = ofKind(subject.settle(), "AppendEntries").filter(({ to }) => to === 3);
  expect(sent[0]).toMatchObject({ prevLogIndex: 0 });
  expect(sent[0]?.entries.map(({ index }) => index)).toEqual([1, 2]);
});

test("A12: a heartbeat that was prepared for a peer is not sent to the node that takes over its id", () => {
  const subject = aSettledLeader();
  // Tick long enough to produce a heartbeat, but do not collect the effects yet.
  for (let ticks = 0; ticks < 3; ticks += 1) subject.raft.step({ kind: "tick" });
  subject.raft.step({ kind: "peerReset", peer: 3 });
  const heartbeats = ofKind(subject.settle(), "Heartbeat");
  const commits = heartbeats.filter(({ leaderCommit }) => leaderCommit > 0);
  expect(new Set(commits.map(({ to }) => to))).toEqual(new Set([2]));
});

test("A12: a replacement node neither votes nor campaigns until it knows that its admission is committed", () => {
  const subject = new Subject({ votesFrom: 3 });
  subject.receive(requestVote({ term: 6, lastLogIndex: 9, lastLogTerm: 5 }));
  subject.receive(requestVote({ term: 7, preVote: true, lastLogIndex: 9, lastLogTerm: 5 }));
  expect(ofKind(subject.settle(), "RequestVoteResult")).toEqual([]);
  subject.tick(30);
  subject.raft.step({ kind: "campaign" });
  subject.receive({ kind: "TimeoutNow", from: 2, to: 1, term: 6 });
  expect(subject.status.role).toBe("follower");
  const entries = entriesOf(5, 5, 5);
  subject.receive(append({ term: 6, entries, leaderCommit: 2 })).settle();
  subject.tick(30);
  expect(subject.status.role).toBe("follower");
  subject.receive(heartbeat({ term: 6, leaderCommit: 3 })).settle();
  subject.receive(requestVote({ term: 7, lastLogIndex: 9, lastLogTerm: 5, transfer: true }));
  const [answer] = ofKind(subject.settle(), "RequestVoteResult");
  expect(answer).toMatchObject({ term: 7, rejected: false });
});

test("A12: a replacement node ignores a commit index that was meant for its predecessor", () => {
  const subject = new Subject({ votesFrom: 3 });
  subject.receive(heartbeat({ term: 4, leaderCommit: 67 })).settle();
  expect(subject.status).toMatchObject({ commitIndex: 0, currentTerm: 4 });
  subject.receive(append({ term: 6, entries: entriesOf(5, 5, 5), leaderCommit: 3 })).settle();
  expect(() => subject.receive(heartbeat({ term: 6, leaderCommit: 4 }))).toThrow(
    /told to commit 4/,
  );
});

test("D1: a leader with a stalled disk steps down, and campaigns again once a write completes", () => {
  const subject = aSettledLeader();
  const { currentTerm: term } = subject.status;
  const live = (ticks: number) => {
    for (let tick = 0; tick < ticks; tick += 1) {
      if (subject.status.role === "leader") {
        for (const from of [2, 3]) subject.receive(heartbeatResult({ term, from }));
      }
      subject.tick();
      subject.take();
    }
  };
  subject.raft.propose([new Uint8Array(1)]);
  subject.take();
  for (const from of [2, 3])
    subject.receive(appended({ term, from, index: subject.status.lastIndex }));
  live(19);
  expect(subject.status).toMatchObject({ role: "leader", isStalled: false });
  subject.sent.length = 0;
  live(1);
  expect(subject.status).toMatchObject({ role: "follower", leader: 0, isStalled: true });
  expect(ofKind(subject.sent, "TimeoutNow").map(({ to }) => to)).toEqual([2]);
  live(40);
  subject.raft.step({ kind: "campaign" });
  expect(subject.status.role).toBe("follower");
  subject.store();
  live(1);
  expect(subject.status.isStalled).toBe(false);
  subject.raft.step({ kind: "campaign" });
  expect(subject.status.role).toBe("candidate");
});

test("D1, D2: a leader steps down only after ten election timeouts if all disks are stalled", () => {
  const subject = aSettledLeader();
  const { currentTerm: term } = subject.status;
  subject.raft.propose([new Uint8Array(1)]);
  subject.take();
  for (let tick = 0; tick < 100; tick += 1) {
    expect(subject.status.role).toBe("leader");
    for (const from of [2, 3]) subject.receive(heartbeatResult({ term, from }));
    // The other disks recover only a moment earlier.
    if (tick === 95)
      for (const from of [2, 3])
        subject.receive(appended({ term, from, index: subject.status.lastIndex }));
    subject.tick().take();
  }
  expect(subject.status.role).toBe("follower");
});

test("D1: the only voter remains the leader while its disk hangs", () => {
  const subject = new Subject({ term: 5, configuration: votersOnly([1]) });
  subject.raft.step({ kind: "campaign" });
  subject.settle();
  subject.raft.propose([new Uint8Array(1)]);
  subject.take();
  subject.tick(200);
  expect(subject.status).toMatchObject({ role: "leader", isStalled: true });
});

test("D1: a leader does not step down if its writes are merely slow", () => {
  const subject = aSettledLeader();
  const { currentTerm: term } = subject.status;
  for (let round = 0; round < 10; round += 1) {
    subject.raft.propose([new Uint8Array(1)]);
    subject.take();
    for (let tick = 0; tick < 15; tick += 1) {
      for (const from of [2, 3]) subject.receive(heartbeatResult({ term, from }));
      subject.tick();
    }
    subject.settle();
  }
  expect(subject.status.role).toBe("leader");
});

test("D1: a candidate with a stalled disk does not become the leader on other nodes' votes alone", () => {
  const subject = new Subject({ term: 5, options: { preVote: false } });
  subject.raft.step({ kind: "campaign" });
  subject.take();
  subject.receive(voted({ term: 6 }));
  subject.tick(30).take();
  expect(subject.status.role).not.toBe("leader");
  expect(subject.status.isStalled).toBe(true);
});

test("D1: a follower with a hung disk does not respond to heartbeats until a write completes", () => {
  const subject = new Subject({ term: 5 });
  const answers = () => {
    subject.sent.length = 0;
    subject.receive(heartbeat({ term: 6 })).take();
    return ofKind(subject.sent, "HeartbeatResult").length;
  };
  subject.receive(append({ term: 6, entries: entriesOf(6) })).take();
  for (let tick = 0; tick < 100; tick += 1) {
    expect(answers()).toBe(1);
    subject.tick();
  }
  expect(subject.status.isStalled).toBe(true);
  expect(answers()).toBe(0);
  subject.store();
  subject.tick();
  expect(answers()).toBe(1);
});

test("an abstaining node steps down and does not campaign, but still votes for other nodes", () => {
  const subject = aSettledLeader();
  subject.raft.step({ kind: "abstain", isAbstaining: true });
  subject.take();
  expect(subject.status).toMatchObject({ role: "follower", leader: 0 });
  subject.raft.step({ kind: "campaign" });
  subject.tick(60);
  expect(subject.status.role).toBe("follower");
  const { currentTerm: term } = subject.status;
  subject.receive({
    kind: "Heartbeat",
    from: 2,
    to: 1,
    term: term + 1,
    leaderCommit: 0,
    readPosition: 0,
  });
  expect(subject.status.leader).toBe(2);
  subject.tick(60);
  expect(subject.status).toMatchObject({ role: "follower", leader: 0 });
  subject.raft.step({ kind: "abstain", isAbstaining: false });
  subject.raft.step({ kind: "campaign" });
  expect(subject.status.role).toBe("candidate");
});
