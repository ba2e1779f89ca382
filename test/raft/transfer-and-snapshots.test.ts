/** Tests leadership transfers (D12) and snapshots (E) on a single node. */

import { describe, expect, test } from "vitest";
import { votersOnly } from "../../src/raft/entry.ts";
import { MemoryLog } from "./interaction-node.ts";
import {
  aFollower,
  aLeader,
  append,
  appended,
  aSettledLeader,
  bytes,
  entriesOf,
  entry,
  heartbeat,
  heartbeatResult,
  logOf,
  ofKind,
  type Subject,
} from "./raft-harness.ts";

const transfer = (subject: Subject, to: number) =>
  subject.raft.step({ kind: "transferLeadership", to });

describe("a leadership transfer", () => {
  test("a transfer to an up-to-date follower starts immediately", () => {
    const subject = aSettledLeader();
    transfer(subject, 2);
    expect(ofKind(subject.settle(), "TimeoutNow").map(({ to }) => to)).toEqual([2]);
    expect(subject.raft.transferee()).toBe(2);
  });

  test("a transfer waits for a lagging follower to catch up, and proposals are refused in the meantime", () => {
    const subject = aSettledLeader();
    subject.raft.propose([bytes("x")]);
    subject.settle();
    transfer(subject, 2);
    expect(ofKind(subject.settle(), "TimeoutNow")).toEqual([]);
    expect(subject.raft.propose([bytes("y")])).toEqual({
      kind: "refused",
      reason: "transferring",
    });
    const sent = subject.receive(appended({ term: 5, index: 2 })).settle();
    expect(ofKind(sent, "TimeoutNow").map(({ to }) => to)).toEqual([2]);
  });

  test("D12: a transfer is abandoned after an election timeout", () => {
    const subject = aSettledLeader({ options: { electionTicks: 10, checkQuorum: false } });
    subject.tick(5);
    transfer(subject, 2);
    subject.tick(9);
    expect(subject.raft.transferee()).toBe(2);
    subject.tick();
    expect(subject.raft.transferee()).toBe(0);
    expect(subject.raft.propose([bytes("x")]).kind).toBe("accepted");
  });

  test("a transfer to the leader itself, a non-member or a learner does nothing", () => {
    const configuration = { ...votersOnly([1, 2, 3]), learners: [4] };
    const subject = aSettledLeader({ configuration });
    for (const to of [1, 4, 9]) transfer(subject, to);
    expect(subject.raft.transferee()).toBe(0);
    const follower = aFollower();
    transfer(follower, 3);
    expect(follower.take()).toBeNull();
  });

  test("a transfer to another target replaces the first one", () => {
    const subject = aSettledLeader();
    transfer(subject, 2);
    transfer(subject, 3);
    expect(ofKind(subject.settle(), "TimeoutNow").map(({ to }) => to)).toEqual([2, 3]);
    expect(subject.raft.transferee()).toBe(3);
  });

  test("a transfer to the leader itself cancels the pending transfer, and a joint change resumes", () => {
    const configuration = { ...votersOnly([1, 2, 3]), outgoing: [1, 2], autoLeave: true };
    const subject = aLeader({ configuration });
    subject.settle();
    transfer(subject, 2);
    subject.receive(appended({ term: 5, index: 1 })).settle();
    expect(subject.status.configuration.outgoing).toEqual([1, 2]);
    transfer(subject, 1);
    expect(subject.raft.transferee()).toBe(0);
    expect(subject.raft.propose([bytes("x")]).kind).toBe("accepted");
    subject.settle();
    expect(subject.log.all()[1]).toMatchObject({ index: 2, kind: "configuration" });
  });

  test("the target of a transfer immediately requests votes with the transfer flag set", () => {
    const subject = aFollower();
    subject.receive({ kind: "TimeoutNow", from: 2, to: 1, term: 5 });
    expect(ofKind(subject.settle(), "RequestVote")).toMatchObject([
      { to: 2, term: 6, preVote: false, transfer: true },
      { to: 3, term: 6, preVote: false, transfer: true },
    ]);
  });
});

/** Returns a log that starts after `index`. */
function compacted(index: number, term: number, ...terms: readonly number[]): MemoryLog {
  const log = new MemoryLog(index, term);
  log.write(terms.map((each, at) => entry(index + 1 + at, each)));
  return log;
}

function aCompactedLeader(): Subject {
  const subject = aLeader({ log: compacted(10, 4, 4), appliedIndex: 10, commitIndex: 10 });
  subject.receive(appended({ term: 5, from: 3, index: 12 })).settle();
  return subject;
}

const refusal = { term: 5, rejected: true, index: 11, hintIndex: 2, hintTerm: 1 };
const mark = (index: number, term: number) => ({
  index,
  term,
  configuration: votersOnly([1, 2, 3, 4]),
});

describe("a leader with a compacted log", () => {
  test("a leader offers the oldest snapshot from which its log can continue", () => {
    const subject = aCompactedLeader();
    const sent = subject.receive(appended(refusal)).settle();
    expect(sent).toEqual([
      {
        kind: "InstallSnapshot",
        from: 1,
        to: 2,
        term: 5,
        lastIncludedIndex: 10,
        lastIncludedTerm: 4,
      },
    ]);
    subject.raft.propose([bytes("x")]);
    expect(ofKind(subject.settle(), "AppendEntries").map(({ to }) => to)).toEqual([3]);
  });

  test("E3: any response that matches the leader's log moves the peer out of the snapshot state", () => {
    const subject = aCompactedLeader();
    subject.receive(appended(refusal)).settle();
    const sent = subject.receive(appended({ term: 5, index: 11 })).settle();
    expect(subject.raft.progress()[1]).toMatchObject({ state: "replicate", matchIndex: 11 });
    expect(ofKind(sent, "AppendEntries")).toMatchObject([{ to: 2, prevLogIndex: 11 }]);
  });

  test("a leader repeats a snapshot offer once per election timeout", () => {
    const subject = aCompactedLeader();
    subject.receive(appended(refusal)).settle();
    const options = subject.tick(9).settle();
    expect(ofKind(options, "InstallSnapshot")).toEqual([]);
    expect(ofKind(subject.tick().settle(), "InstallSnapshot")).toMatchObject([{ to: 2 }]);
    subject.receive(appended({ term: 5, from: 3, index: 12 })).tick(10);
    expect(ofKind(subject.settle(), "InstallSnapshot")).toEqual([]);
  });

  test("E4: a leader does not offer a snapshot to an unresponsive peer", () => {
    const subject = aCompactedLeader();
    // The quorum check comes between the rejection and the offer.
    subject.receive(appended(refusal)).tick(10);
    expect(subject.raft.progress()[1]?.isActive).toBe(false);
    expect(ofKind(subject.settle(), "InstallSnapshot")).toEqual([]);
    subject.receive(heartbeatResult({ term: 5 }));
    expect(ofKind(subject.settle(), "InstallSnapshot")).toHaveLength(1);
  });

  test.each([
    ["taken", 11],
    ["failed", 1],
  ] as const)(
    "after a snapshot ends as '%s', the leader probes from index %i once the peer responds",
    (outcome, nextIndex) => {
      const subject = aCompactedLeader();
      subject.receive(appended(refusal)).settle();
      subject.raft.step({ kind: "snapshotEnded", peer: 2, outcome });
      expect(subject.raft.progress()[1]).toMatchObject({
        state: "probe",
        nextIndex,
        isPaused: true,
      });
      subject.receive(heartbeatResult({ term: 5 }));
      const kind = outcome === "taken" ? "AppendEntries" : "InstallSnapshot";
      expect(ofKind(subject.settle(), kind)).toHaveLength(1);
    },
  );
});

const offer = (index: number, term: number) => ({
  kind: "InstallSnapshot" as const,
  from: 2,
  to: 1,
  term: 5,
  lastIncludedIndex: index,
  lastIncludedTerm: term,
});

describe("a follower that is offered a snapshot", () => {
  test("E5: a follower keeps its log and keeps following the leader while it fetches a snapshot", () => {
    const subject = aFollower({ log: [1, 2] });
    const effects = subject.receive(offer(9, 4)).take();
    expect(effects?.fetchSnapshot).toEqual({ from: 2, index: 9, term: 4 });
    expect(effects?.persist).toBeNull();
    subject.receive(heartbeat({ term: 5, leaderCommit: 1 })).settle();
    expect(subject.status).toMatchObject({ lastIndex: 2, commitIndex: 1 });
  });

  test("a fetched snapshot replaces the log, and is acknowledged once it is installed", () => {
    const subject = aFollower({ log: [1, 2] });
    subject.receive(offer(9, 4)).settle();
    subject.raft.step({ kind: "snapshotReady", snapshot: mark(9, 4) });
    const effects = subject.take();
    expect(effects?.send).toEqual([]);
    expect(effects?.apply).toEqual([]);
    expect(effects?.persist).toMatchObject({
      snapshot: { index: 9, term: 4 },
      entries: [],
      last: { index: 9, term: 4 },
      thenSend: [{ kind: "AppendEntriesResult", to: 2, index: 9, rejected: false }],
    });
    expect(subject.status).toMatchObject({ lastIndex: 9, lastTerm: 4, commitIndex: 9 });
    expect(subject.status.configuration).toEqual(votersOnly([1, 2, 3, 4]));
    expect(subject.raft.stableIndex()).toBe(8);
    // Later entries may arrive before the snapshot is installed.
    subject.log.reset(9, 4);
    const more = [entry(10, 5)];
    subject.receive(
      append({ term: 5, prevLogIndex: 9, prevLogTerm: 4, entries: more, leaderCommit: 10 }),
    );
    subject.settle();
    expect(subject.applied).toMatchObject([{ index: 10 }]);
    expect(subject.log.lastIndex()).toBe(10);
  });

  test("E1: a snapshot replaces a log that has a conflicting entry at the snapshot's index", () => {
    const subject = aFollower({ log: [1, 1, 1, 1] });
    subject.raft.step({ kind: "snapshotReady", snapshot: mark(3, 2) });
    expect(subject.status).toMatchObject({ lastIndex: 3, lastTerm: 2 });
  });

  test("E1: a follower that has the snapshot's last entry commits it and keeps its log", () => {
    const subject = aFollower({ log: [1, 1, 1, 1] });
    const effects = subject.receive(offer(3, 1)).take();
    expect(effects?.fetchSnapshot).toBeNull();
    expect(subject.status).toMatchObject({ lastIndex: 4, commitIndex: 3 });
    expect(ofKind(effects?.send ?? [], "AppendEntriesResult")).toMatchObject([{ index: 3 }]);
  });

  test("E2: a follower responds to a stale snapshot offer with its commit index", () => {
    const subject = aFollower({ log: [1, 1, 1], commitIndex: 3 });
    const sent = subject.receive(offer(2, 1)).settle();
    expect(sent).toEqual([appended({ term: 5, from: 1, to: 2, index: 3 })]);
  });

  test("E6: when two snapshots arrive together, the newer one is installed", () => {
    const subject = aFollower();
    subject.raft.step({ kind: "snapshotReady", snapshot: mark(9, 4) });
    subject.take();
    subject.raft.step({ kind: "snapshotReady", snapshot: mark(12, 4) });
    subject.raft.step({ kind: "snapshotReady", snapshot: mark(10, 4) });
    const effects = subject.take();
    expect(effects?.persist?.snapshot).toMatchObject({ index: 12 });
    expect(subject.status.lastIndex).toBe(12);
    for (const index of [9, 12]) {
      subject.log.reset(index, 4);
      subject.store();
    }
    expect(subject.raft.stableIndex()).toBe(12);
    expect(subject.take()).toBeNull();
  });

  test("E7: a snapshot does not change the node's term", () => {
    for (const term of [3, 5]) {
      const subject = aFollower({ votedFor: 3 });
      subject.raft.step({ kind: "snapshotReady", snapshot: mark(9, term) });
      expect(subject.status).toMatchObject({ lastTerm: term, currentTerm: 5, votedFor: 3 });
    }
    // A snapshot from a later term than the node's is also accepted.
    const behind = aFollower();
    expect(() => {
      behind.receive({ ...offer(9, 4), term: 6 });
      behind.raft.step({ kind: "snapshotReady", snapshot: mark(9, 6) });
    }).not.toThrow();
    expect(behind.status).toMatchObject({ lastTerm: 6, currentTerm: 6 });
  });

  test("a late report of applied entries is ignored if a snapshot has replaced those entries", () => {
    const subject = aFollower({ log: logOf(1, 1), commitIndex: 2 });
    expect(subject.applied).toHaveLength(2);
    subject.raft.step({ kind: "snapshotReady", snapshot: mark(9, 4) });
    subject.raft.step({ kind: "applied", index: 2 });
    expect(subject.status.commitIndex).toBe(9);
    expect(entriesOf(1)).toHaveLength(1);
  });
});
