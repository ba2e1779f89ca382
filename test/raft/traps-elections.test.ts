/** Tests for known Raft pitfalls in elections, terms and votes (section A in docs/SPEC.md). */

import { expect, test } from "vitest";
import { votersOnly } from "../../src/raft/entry.ts";
import { encodeChange } from "../../src/raft/membership.ts";
import {
  aCandidate,
  aFollower,
  aLeader,
  aPreCandidate,
  append,
  appended,
  aSettledLeader,
  heartbeat,
  heartbeatResult,
  ofKind,
  requestVote,
  Subject,
  voted,
} from "./raft-harness.ts";

const upToDate = { lastLogIndex: 9, lastLogTerm: 4 };

test("A1: a vote is sent only after it has been persisted", () => {
  const subject = new Subject({ term: 1 });
  subject.receive(requestVote({ term: 2, ...upToDate }));
  const effects = subject.take();
  expect(effects?.send).toEqual([]);
  expect(effects?.persist?.hardState).toEqual({ currentTerm: 2, votedFor: 2, commitIndex: 0 });
  expect(effects?.persist?.thenSend).toEqual([voted({ term: 2, from: 1, to: 2 })]);
});

test("A1: the response to a repeated vote request also waits for the pending write", () => {
  const subject = new Subject({ term: 1 });
  subject.receive(requestVote({ term: 2, ...upToDate })).take();
  subject.receive(requestVote({ term: 2, ...upToDate }));
  const effects = subject.take();
  expect(effects?.send).toEqual([]);
  expect(effects?.persist?.hardState).toBeNull();
  expect(effects?.persist?.thenSend).toHaveLength(1);
});

test("A1: an acknowledgement is sent only after its entries have been persisted", () => {
  const subject = aFollower();
  subject.receive(
    append({ term: 5, entries: [{ index: 1, term: 5, kind: "noop", payload: new Uint8Array() }] }),
  );
  const effects = subject.take();
  expect(effects?.send).toEqual([]);
  expect(effects?.persist?.entries).toHaveLength(1);
  expect(effects?.persist?.thenSend).toEqual([appended({ term: 5, from: 1, to: 2, index: 1 })]);
});

test("A1: a candidate becomes the leader only once its own vote is persisted", () => {
  const subject = new Subject({ term: 1, options: { preVote: false } });
  subject.raft.step({ kind: "campaign" });
  subject.take();
  subject.receive(voted({ term: 2, from: 2 })).receive(voted({ term: 2, from: 3 }));
  expect(subject.status.role).toBe("candidate");
  subject.store();
  expect(subject.status.role).toBe("leader");
});

test("A1: a candidate's persisted vote from an earlier term does not count", () => {
  const subject = new Subject({ term: 1, options: { preVote: false } });
  subject.raft.step({ kind: "campaign" });
  subject.take();
  subject.raft.step({ kind: "campaign" });
  subject.take();
  subject.receive(voted({ term: 3, from: 2 })).receive(voted({ term: 3, from: 3 }));
  subject.store();
  expect(subject.status).toMatchObject({ role: "candidate", currentTerm: 3 });
  subject.store();
  expect(subject.status).toMatchObject({ role: "leader", currentTerm: 3 });
});

test("A2: a node with no log or configuration persists its vote like any other node", () => {
  const subject = new Subject({ configuration: votersOnly([]) });
  subject.receive(requestVote({ term: 1 }));
  expect(subject.take()?.persist?.hardState).toMatchObject({ currentTerm: 1, votedFor: 2 });
});

test("A3: a granted pre-vote does not count as a vote", () => {
  const subject = aCandidate();
  subject
    .receive(voted({ term: 5, preVote: true }))
    .receive(voted({ term: 5, preVote: true, from: 3 }));
  expect(subject.status.role).toBe("candidate");
});

test("A3: nothing is persisted when a pre-vote is requested or granted", () => {
  const asking = new Subject({ term: 5, votedFor: 3 });
  asking.raft.step({ kind: "campaign" });
  expect(asking.take()?.persist).toBeNull();
  expect(asking.status).toMatchObject({ currentTerm: 5, votedFor: 3 });
  const granting = new Subject({ term: 5, votedFor: 3 });
  granting.receive(requestVote({ term: 6, preVote: true, ...upToDate }));
  const effects = granting.take();
  expect(effects?.persist).toBeNull();
  expect(effects?.send).toEqual([voted({ term: 6, preVote: true, from: 1, to: 2 })]);
  expect(granting.status).toMatchObject({ currentTerm: 5, votedFor: 3 });
});

test("A4: a granted pre-vote echoes the requested term", () => {
  const subject = new Subject({ term: 3 });
  const [result] = ofKind(
    subject.receive(requestVote({ term: 9, preVote: true, ...upToDate })).settle(),
    "RequestVoteResult",
  );
  expect(result).toMatchObject({ term: 9, rejected: false });
});

test("A4: a pre-vote request from an older term is rejected with the current term", () => {
  const subject = new Subject({ term: 7 });
  const sent = subject.receive(requestVote({ term: 3, preVote: true, ...upToDate })).settle();
  expect(sent).toEqual([voted({ term: 7, from: 1, to: 2, preVote: true, rejected: true })]);
});

test("A5: a rejected pre-candidate adopts the voter's higher term", () => {
  const subject = aPreCandidate({ term: 2, log: [1, 2] });
  subject.receive(voted({ term: 7, preVote: true, rejected: true }));
  expect(subject.status).toMatchObject({ role: "follower", currentTerm: 7 });
});

test("A5: a node with a long log and a low term does not deadlock with one that has a short log and a high term", () => {
  const long = new Subject({ id: 1, term: 2, log: [1, 2, 2] });
  const short = new Subject({ id: 2, term: 9, log: [1] });
  long.raft.step({ kind: "campaign" });
  for (const message of long.settle()) if (message.to === 2) short.receive(message);
  for (const message of short.settle()) long.receive(message);
  expect(long.status).toMatchObject({ role: "follower", currentTerm: 9 });
  long.raft.step({ kind: "campaign" });
  for (const message of long.settle()) if (message.to === 2) short.receive(message);
  for (const message of short.settle()) long.receive(message);
  expect(long.status).toMatchObject({ role: "candidate", currentTerm: 10 });
});

test("A5: a message from a leader in an older term is answered with the current term", () => {
  const subject = new Subject({ term: 7 });
  for (const message of [append({ term: 3 }), heartbeat({ term: 3 })]) {
    expect(subject.receive(message).settle()).toEqual([appended({ term: 7, from: 1, to: 2 })]);
  }
});

test("A6: a granted pre-vote does not postpone the voter's own election", () => {
  const subject = new Subject({ term: 5, options: { electionTicks: 10 } });
  subject.tick(9);
  subject.receive(requestVote({ term: 6, preVote: true, ...upToDate })).settle();
  subject.tick();
  expect(subject.status.role).toBe("preCandidate");
});

test("A6: a granted vote postpones the voter's own election", () => {
  const subject = new Subject({ term: 5, options: { electionTicks: 10 } });
  subject.tick(9);
  subject.receive(requestVote({ term: 6, ...upToDate })).settle();
  subject.tick(9);
  expect(subject.status.role).toBe("follower");
});

test("A6: a vote in the current term also postpones the voter's own election", () => {
  const subject = new Subject({ term: 5, options: { electionTicks: 10 } });
  subject.tick(9);
  subject.receive(requestVote({ term: 5, ...upToDate })).settle();
  subject.tick(9);
  expect(subject.status).toMatchObject({ role: "follower", votedFor: 2 });
});

test("A6: a follower grants a pre-vote to its own leader, because the request shows that the leader has stepped down", () => {
  const ask = requestVote({ term: 6, preVote: true, ...upToDate });
  const result = ofKind(aFollower().receive(ask).settle(), "RequestVoteResult");
  expect(result).toMatchObject([{ rejected: false, term: 6 }]);
  // Requests from other nodes are ignored while the leader is active.
  expect(
    aFollower()
      .receive({ ...ask, from: 3 })
      .settle(),
  ).toEqual([]);
});

test("A7: a node that becomes a pre-candidate resets its vote count and forgets the leader", () => {
  const again = aPreCandidate({ voters: [1, 2, 3, 4, 5] });
  again.receive(voted({ term: 6, from: 2, preVote: true }));
  again.raft.step({ kind: "campaign" });
  again.receive(voted({ term: 6, from: 3, preVote: true }));
  expect(again.status).toMatchObject({ role: "preCandidate", leader: 0 });
  again.receive(voted({ term: 6, from: 4, preVote: true }));
  expect(again.status.role).toBe("candidate");
});

test("A7: a pre-candidate has no known leader", () => {
  const subject = aFollower({ options: { electionTicks: 10 } });
  expect(subject.status.leader).toBe(2);
  subject.tick(10);
  expect(subject.status).toMatchObject({ role: "preCandidate", leader: 0, currentTerm: 5 });
  // Otherwise it would reject other nodes' pre-vote requests.
  const ask = requestVote({ term: 6, from: 3, preVote: true, ...upToDate });
  expect(
    ofKind(subject.settle().concat(subject.receive(ask).settle()), "RequestVoteResult"),
  ).toEqual([voted({ term: 6, from: 1, to: 3, preVote: true })]);
});

test("A7: a candidate ignores late responses to its pre-vote requests", () => {
  const subject = aCandidate();
  subject.receive(voted({ term: 5, preVote: true, rejected: true }));
  subject.receive(voted({ term: 5, preVote: true, rejected: true, from: 3 }));
  expect(subject.status.role).toBe("candidate");
});

test("A8: a leader that does not hear from a quorum steps down after an election timeout", () => {
  const subject = aSettledLeader({ options: { electionTicks: 10 } });
  subject.tick(10);
  expect(subject.status.role).toBe("leader");
  subject.tick(10);
  expect(subject.status).toMatchObject({ role: "follower", leader: 0, currentTerm: 5 });
});

test("a peer counts as reachable until it has been silent for a whole quorum check interval", () => {
  const subject = aSettledLeader({ options: { electionTicks: 10 } });
  const reachable = () => subject.raft.progress().map(({ isReachable }) => isReachable);
  subject
    .receive(heartbeatResult({ term: 5 }))
    .receive(heartbeatResult({ term: 5, from: 3 }))
    .tick(10);
  // There has been no time for a response since the last check.
  expect(reachable()).toEqual([true, true, true]);
  subject.receive(heartbeatResult({ term: 5 })).tick(10);
  expect(reachable()).toEqual([true, true, false]);
});

test("A8: pre-vote and check-quorum are on by default", () => {
  const subject = new Subject({ term: 5, options: { electionTicks: 10 } });
  subject.tick(10);
  expect(subject.status).toMatchObject({ role: "preCandidate", currentTerm: 5 });
  subject.settle();
  subject.receive(voted({ term: 6, preVote: true })).settle();
  subject.receive(voted({ term: 6 })).settle();
  expect(subject.status.role).toBe("leader");
  subject.tick(10);
  expect(subject.status.role).toBe("follower");
});

test("A8: the leader of a three-node cluster remains the leader as long as one follower responds", () => {
  const subject = aSettledLeader({ options: { electionTicks: 10 } });
  for (let round = 0; round < 5; round++) {
    subject.tick(10);
    subject.receive({ kind: "HeartbeatResult", from: 3, to: 1, term: 5, readPosition: 0 });
  }
  expect(subject.status.role).toBe("leader");
});

test("A9: a removed member with a higher term does not disrupt the cluster", () => {
  const subject = aSettledLeader();
  subject.receive(requestVote({ term: 30, from: 9, ...upToDate }));
  subject.receive(appended({ term: 30, from: 9 }));
  subject.receive({ kind: "HeartbeatResult", from: 9, to: 1, term: 30, readPosition: 0 });
  expect(subject.status).toMatchObject({ role: "leader", currentTerm: 5 });
});

test("A10: learners and removed nodes still vote", () => {
  const learner = { ...votersOnly([2, 3]), learners: [1] };
  for (const configuration of [learner, votersOnly([2, 3]), votersOnly([])]) {
    const subject = new Subject({ configuration, term: 1 });
    const [result] = ofKind(
      subject.receive(requestVote({ term: 2, ...upToDate })).settle(),
      "RequestVoteResult",
    );
    expect(result).toMatchObject({ term: 2, rejected: false });
  }
});

test("A10: learners and removed nodes never campaign", () => {
  const subject = new Subject({
    configuration: votersOnly([2, 3]),
    options: { electionTicks: 10 },
  });
  subject.raft.step({ kind: "campaign" });
  subject.tick(50);
  subject.receive({ kind: "TimeoutNow", from: 2, to: 1, term: 0 });
  expect(subject.status.role).toBe("follower");
});

test("A11: a candidate uses the committed configuration, even before it is applied", () => {
  const subject = new Subject({ term: 5, options: { electionTicks: 10 } });
  const steps = [{ kind: "addVoter" as const, id: 4 }];
  const payload = encodeChange({ transition: "auto", steps });
  const entries = [{ index: 1, term: 5, kind: "configuration" as const, payload }];
  subject.receive(append({ term: 5, entries })).settle();
  subject.receive(heartbeat({ term: 5, leaderCommit: 1 }));
  // Nothing has been applied yet.
  subject.tick(10);
  const asked = ofKind(subject.take()?.send ?? [], "RequestVote").map(({ to }) => to);
  expect(asked).toEqual([2, 3, 4]);
  expect(subject.applied).toHaveLength(1);
});

test("A12: a node that lost acknowledged entries halts when they are committed", () => {
  const subject = new Subject({ term: 5, log: [1] });
  expect(() => subject.receive(heartbeat({ term: 5, leaderCommit: 9 }))).toThrow(
    "told to commit 9, but the log ends at 1",
  );
});

test("A13: randomness comes only from the injected source", () => {
  const timeouts = (draws: readonly number[]) => {
    let at = 0;
    const random = () => draws[at++ % draws.length] ?? 0;
    const subject = new Subject({ options: { electionTicks: 10, random } });
    let ticks = 0;
    while (subject.status.role === "follower" && ticks < 100) {
      subject.tick();
      ticks++;
    }
    return ticks;
  };
  expect(timeouts([0])).toBe(10);
  expect(timeouts([0.5])).toBe(15);
  expect(timeouts([0.999])).toBe(19);
});

test("a follower with no known leader grants a pre-vote immediately", () => {
  const subject = aFollower();
  const ask = requestVote({ term: 6, preVote: true, from: 3, ...upToDate });
  expect(subject.receive(ask).settle()).toEqual([]);
  subject.raft.step({ kind: "forgetLeader" });
  expect(ofKind(subject.receive(ask).settle(), "RequestVoteResult")).toHaveLength(1);
  // After a heartbeat, the follower has a known leader again.
  subject.receive(heartbeat({ term: 5 })).settle();
  expect(subject.receive(ask).settle()).toEqual([]);
  const leader = aLeader();
  leader.raft.step({ kind: "forgetLeader" });
  expect(leader.status.leader).toBe(1);
});

test("a vote request for a leadership transfer overrides the old leader's lease", () => {
  const subject = aFollower();
  const ask = requestVote({ term: 6, from: 3, transfer: true, ...upToDate });
  expect(ofKind(subject.receive(ask).settle(), "RequestVoteResult")).toMatchObject([
    { rejected: false },
  ]);
});

test("a single voter elects itself and commits entries on its own, but only after each write is persisted", () => {
  const subject = new Subject({ voters: [1] });
  subject.raft.step({ kind: "campaign" });
  expect(subject.status.role).toBe("candidate");
  subject.take();
  subject.store();
  expect(subject.status.role).toBe("leader");
  subject.take();
  expect(subject.status.commitIndex).toBe(0);
  subject.store();
  expect(subject.status.commitIndex).toBe(1);
});
