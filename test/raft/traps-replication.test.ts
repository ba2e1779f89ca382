/** Tests for known Raft pitfalls in replication (section D in docs/SPEC.md). */

import { describe, expect, test } from "vitest";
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
  Subject,
  voted,
} from "./raft-harness.ts";

describe("D3: committing by counting replicas", () => {
  test("D3: an entry from an earlier term is committed only together with an entry from the current term", () => {
    const subject = aLeader({ log: [1, 2], voters: [1, 2, 3] });
    subject.receive(appended({ term: 5, index: 2 })).settle();
    expect(subject.status.commitIndex).toBe(0);
    subject.receive(appended({ term: 5, index: 3 })).settle();
    expect(subject.status.commitIndex).toBe(3);
  });
});

test("D4: a heartbeat never carries a commit index beyond the end of the follower's matching log", () => {
  const subject = aLeader({ options: { heartbeatTicks: 1 } });
  subject.raft.propose([bytes("a"), bytes("b")]);
  subject.settle();
  subject.receive(appended({ term: 5, from: 2, index: 3 })).settle();
  subject.tick();
  const commits = ofKind(subject.settle(), "Heartbeat").map(({ to, leaderCommit }) => [
    to,
    leaderCommit,
  ]);
  expect(commits).toEqual([
    [2, 3],
    [3, 0],
  ]);
});

test("D5: a follower's rejection hint is its last entry whose term does not exceed the leader's prevLogTerm", () => {
  const subject = aFollower({ log: [1, 1, 2, 3, 3, 3] });
  const sent = subject.receive(append({ term: 5, prevLogIndex: 6, prevLogTerm: 2 })).settle();
  expect(sent).toMatchObject([{ index: 6, rejected: true, hintIndex: 3, hintTerm: 2 }]);
});

test("D5: a follower with a short log returns its last entry as the rejection hint", () => {
  const subject = aFollower({ log: [1, 2] });
  const sent = subject.receive(append({ term: 5, prevLogIndex: 9, prevLogTerm: 4 })).settle();
  expect(sent).toMatchObject([{ index: 9, rejected: true, hintIndex: 2, hintTerm: 2 }]);
});

test("D5: a leader skips its own entries whose terms are later than the hint's", () => {
  const subject = aLeader({ log: [1, 1, 4, 4, 4, 4] });
  // The follower has two entries from term 1, followed by seven from term 2.
  subject.receive(appended({ term: 5, index: 6, rejected: true, hintIndex: 6, hintTerm: 2 }));
  const [message] = ofKind(subject.settle(), "AppendEntries");
  expect(message).toMatchObject({ to: 2, prevLogIndex: 2, prevLogTerm: 1 });
});

test("D6: an append below the commit index is acknowledged and changes nothing", () => {
  const subject = aFollower({ log: [1, 2, 3], commitIndex: 3 });
  const message = append({ term: 5, prevLogIndex: 1, prevLogTerm: 1, entries: [entry(2, 2)] });
  const sent = subject.receive(message).settle();
  expect(sent).toEqual([appended({ term: 5, from: 1, to: 2, index: 3 })]);
  expect(subject.log.lastIndex()).toBe(3);
});

test("D6: a late, shorter append does not remove later entries", () => {
  const subject = aFollower();
  const [first, second, third] = entriesOf(5, 5, 5);
  if (!first || !second || !third) throw new Error("three entries");
  subject.receive(append({ term: 5, entries: [first, second, third] })).settle();
  const sent = subject.receive(append({ term: 5, entries: [first] })).settle();
  expect(subject.log.lastIndex()).toBe(3);
  expect(sent).toMatchObject([{ kind: "AppendEntriesResult", index: 1, rejected: false }]);
});

test("D6: an append overwrites the log only from the first conflicting entry onward", () => {
  const subject = aFollower({ log: [1, 2, 2] });
  subject.receive(append({ term: 5, entries: [...entriesOf(1), entry(2, 5)] }));
  const effects = subject.take();
  expect(effects?.persist?.entries.map(({ index, term }) => [index, term])).toEqual([[2, 5]]);
  subject.store();
  expect(subject.log.all().map(({ term }) => term)).toEqual([1, 5]);
});

test("D6: overwritten entries do not count as durable until their replacements are persisted", () => {
  const subject = aFollower({ log: [1, 2, 2] });
  const entries = [entry(2, 5), entry(3, 5)];
  subject.receive(append({ term: 5, prevLogIndex: 1, prevLogTerm: 1, entries, leaderCommit: 3 }));
  expect(subject.raft.stableIndex()).toBe(1);
  expect(subject.take()?.apply.map(({ index }) => index)).toEqual([1]);
  subject.store();
  expect(subject.take()?.apply.map(({ index, term }) => [index, term])).toEqual([
    [2, 5],
    [3, 5],
  ]);
});

test("D6: a committed entry is never replaced", () => {
  const subject = aFollower({ log: [1, 2], commitIndex: 1 });
  const message = append({ term: 5, prevLogIndex: 1, prevLogTerm: 1, entries: [entry(2, 5)] });
  subject.receive(message).settle();
  expect(() => new Subject({ term: 1, log: [1], commitIndex: 2 })).toThrow("committed to 2");
  const broken = aFollower({ log: [1, 2], commitIndex: 0 });
  broken.receive(append({ term: 5, prevLogIndex: 2, prevLogTerm: 2, leaderCommit: 2 })).settle();
  const rewrite = append({ term: 5, prevLogIndex: 1, prevLogTerm: 1, entries: [entry(2, 5)] });
  broken.receive(rewrite).settle();
  expect(broken.log.term(2)).toBe(2);
});

describe("D7: progress", () => {
  test("D7: a stale rejection is ignored", () => {
    const subject = aSettledLeader({ log: [1, 2] });
    subject.receive(appended({ term: 5, index: 2, rejected: true, hintIndex: 1, hintTerm: 1 }));
    expect(subject.settle()).toEqual([]);
    expect(subject.raft.progress()[1]).toMatchObject({ state: "replicate", matchIndex: 3 });
  });

  test("D7: a response to an earlier probe does not affect the current probe", () => {
    const subject = aLeader({ log: [1, 1, 1, 1] });
    const refusal = { term: 5, rejected: true, hintIndex: 2, hintTerm: 1 };
    const sent = subject.receive(appended({ ...refusal, index: 4 })).settle();
    expect(sent).toMatchObject([{ kind: "AppendEntries", to: 2, prevLogIndex: 2 }]);
    const late = { ...refusal, index: 4, hintIndex: 1 };
    expect(subject.receive(appended(late)).settle()).toEqual([]);
    expect(subject.raft.progress()[1]).toMatchObject({ nextIndex: 3, isPaused: true });
  });

  test("D7: when the in-flight window is full, the leader sends an empty append after each heartbeat response", () => {
    const subject = aSettledLeader({ options: { maxInflightMessages: 2 } });
    for (const text of ["a", "b", "c"]) {
      subject.raft.propose([bytes(text)]);
      subject.settle();
    }
    expect(subject.raft.progress()[1]).toMatchObject({ isPaused: true, isInflightFull: true });
    subject.raft.propose([bytes("d")]);
    expect(ofKind(subject.settle(), "AppendEntries")).toEqual([]);
    const sent = subject.receive(heartbeatResult({ term: 5 })).settle();
    expect(sent).toMatchObject([{ kind: "AppendEntries", to: 2, prevLogIndex: 3, entries: [] }]);
  });

  test("D7: the in-flight window is also limited by size in bytes", () => {
    const subject = aSettledLeader({ options: { maxInflightBytes: 10 } });
    subject.raft.propose([bytes("0123456789")]);
    subject.settle();
    expect(subject.raft.progress()[1]).toMatchObject({ inflightCount: 1, isInflightFull: true });
    subject.receive(appended({ term: 5, index: 2 })).settle();
    expect(subject.raft.progress()[1]).toMatchObject({ inflightCount: 0, isPaused: false });
  });

  test("D7: an up-to-date follower in the probe state returns to the replicate state after an empty append", () => {
    const subject = aSettledLeader();
    subject.raft.step({ kind: "unreachable", peer: 2 });
    expect(subject.raft.progress()[1]?.state).toBe("probe");
    const sent = subject.receive(heartbeatResult({ term: 5 })).settle();
    expect(sent).toMatchObject([{ kind: "AppendEntries", to: 2, entries: [] }]);
    subject.receive(appended({ term: 5, index: 1 })).settle();
    expect(subject.raft.progress()[1]?.state).toBe("replicate");
  });

  test("D7: a leader sends only one append at a time while probing", () => {
    const subject = aLeader();
    subject.raft.propose([bytes("a")]);
    expect(ofKind(subject.settle(), "AppendEntries")).toEqual([]);
    const sent = subject.receive(appended({ term: 5, index: 1 })).settle();
    expect(ofKind(sent, "AppendEntries")).toMatchObject([{ to: 2, entries: [{ index: 2 }] }]);
  });

  test("D7: a long log is sent in size-limited messages until the in-flight window is full", () => {
    const subject = aSettledLeader({ options: { maxMessageBytes: 10, maxInflightMessages: 3 } });
    subject.raft.propose(Array.from({ length: 10 }, () => bytes("12345")));
    const sizes = ofKind(subject.settle(), "AppendEntries")
      .filter(({ to }) => to === 2)
      .map(({ entries }) => entries.length);
    expect(sizes).toEqual([2, 2, 2]);
    const sent = subject.receive(appended({ term: 5, index: 5 })).settle();
    const rest = ofKind(sent, "AppendEntries").filter(({ to }) => to === 2);
    expect(rest.map(({ entries }) => entries.length)).toEqual([2, 2]);
  });
});

describe("D8: batching", () => {
  test("D8: appends that arrive together share one write and one acknowledgement", () => {
    const subject = aFollower();
    for (const each of entriesOf(5, 5, 5, 5)) {
      const prevLogTerm = each.index === 1 ? 0 : 5;
      subject.receive(
        append({ term: 5, prevLogIndex: each.index - 1, prevLogTerm, entries: [each] }),
      );
    }
    const effects = subject.take();
    expect(effects?.persist?.entries).toHaveLength(4);
    expect(effects?.persist?.thenSend).toEqual([appended({ term: 5, from: 1, to: 2, index: 4 })]);
    expect(subject.take()).toBeNull();
  });

  test("D8: a rejection and an acknowledgement are not merged", () => {
    const subject = aFollower();
    subject.receive(append({ term: 5, prevLogIndex: 7, prevLogTerm: 5 }));
    subject.receive(append({ term: 5, entries: [entry(1, 5)] }));
    subject.receive(append({ term: 5, prevLogIndex: 9, prevLogTerm: 5 }));
    expect(subject.take()?.persist?.thenSend).toMatchObject([
      { index: 7, rejected: true },
      { index: 1, rejected: false },
      { index: 9, rejected: true },
    ]);
  });

  test("D8: an append without new entries is acknowledged immediately if everything is persisted", () => {
    const subject = aFollower({ log: [5] });
    subject.receive(append({ term: 5, prevLogIndex: 1, prevLogTerm: 5, leaderCommit: 1 }));
    const effects = subject.take();
    expect(effects?.persist).toBeNull();
    expect(effects?.send).toEqual([appended({ term: 5, from: 1, to: 2, index: 1 })]);
  });

  test("D8: a leader sends proposals that arrive together in one message", () => {
    const subject = aSettledLeader();
    for (const text of ["a", "b", "c"]) subject.raft.propose([bytes(text)]);
    const sent = ofKind(subject.settle(), "AppendEntries").filter(({ to }) => to === 2);
    expect(sent.map(({ entries }) => entries.length)).toEqual([3]);
  });

  test("D8: an entry that is overwritten before it is persisted is not acknowledged", () => {
    const subject = aFollower();
    subject.receive(append({ term: 5, entries: [entry(1, 5)] }));
    subject.receive(append({ term: 6, from: 3, entries: [entry(1, 6)] }));
    expect(subject.take()?.persist?.thenSend).toEqual([
      appended({ term: 6, from: 1, to: 3, index: 1 }),
    ]);
  });
});

describe("D9: completed writes", () => {
  test("D9: a completed write does not count if another leader has replaced its entries", () => {
    const subject = aFollower();
    subject.receive(append({ term: 5, entries: [entry(1, 5)] })).take();
    subject.receive(append({ term: 6, from: 3, entries: [entry(1, 6)], leaderCommit: 1 })).take();
    subject.store();
    expect(subject.raft.stableIndex()).toBe(0);
    expect(subject.take()).toBeNull();
    subject.store();
    expect(subject.raft.stableIndex()).toBe(1);
    expect(subject.take()?.apply).toMatchObject([{ index: 1, term: 6 }]);
  });

  test("D9: a completed write from the same term does not count if its last entry was overwritten", () => {
    const subject = aFollower();
    subject.receive(append({ term: 5, entries: [entry(1, 5)] })).take();
    subject.receive(heartbeat({ term: 6, from: 3 })).take();
    subject.receive(append({ term: 6, from: 3, entries: [entry(1, 6)] })).take();
    subject.store();
    subject.store();
    expect(subject.raft.stableIndex()).toBe(0);
    subject.store();
    expect(subject.raft.stableIndex()).toBe(1);
  });

  test("D9: every write reports the end of the log, even if it contains no entries", () => {
    const subject = aFollower();
    subject.receive(append({ term: 5, entries: [entry(1, 5)] })).take();
    const effects = subject.receive(heartbeat({ term: 6, from: 3 })).take();
    expect(effects?.persist).toMatchObject({ entries: [], last: { index: 1, term: 5 }, term: 6 });
    subject.store();
    expect(subject.raft.stableIndex()).toBe(0);
    subject.store();
    expect(subject.raft.stableIndex()).toBe(1);
  });

  test("D9: writes must complete in order, exactly once, and only after they were requested", () => {
    const subject = aFollower();
    const last = { index: 1, term: 5 };
    subject.receive(append({ term: 5, entries: [entry(1, 5)] }));
    const seq = subject.take()?.persist?.seq ?? 0;
    const complete = (at: number) =>
      subject.raft.step({ kind: "persisted", seq: at, last, term: 5 });
    expect(() => complete(seq + 1)).toThrow("never requested");
    complete(seq);
    expect(() => complete(seq)).toThrow("twice or out of order");
  });
});

describe("D10: applying entries", () => {
  test("D10: a follower applies a committed entry once its own write completes", () => {
    const subject = aFollower();
    subject.receive(append({ term: 5, entries: entriesOf(5, 5), leaderCommit: 2 }));
    expect(subject.take()?.apply).toEqual([]);
    subject.store();
    expect(subject.take()?.apply).toHaveLength(2);
  });

  test("D10: a leader applies a committed entry only after persisting it locally", () => {
    const subject = aSettledLeader();
    subject.raft.propose([bytes("a")]);
    subject.take();
    for (const from of [2, 3]) subject.receive(appended({ term: 5, from, index: 2 }));
    expect(subject.take()?.apply).toEqual([]);
    expect(subject.status.commitIndex).toBe(2);
    subject.store();
    expect(subject.take()?.apply).toMatchObject([{ index: 2 }]);
  });

  test("D10: each entry is passed to the state machine only once, unless the node restarts", () => {
    const log = logOf(1, 1, 1);
    const subject = new Subject({ term: 1, log, commitIndex: 2, appliedIndex: 1 });
    expect(subject.take()?.apply).toMatchObject([{ index: 2 }]);
    expect(subject.take()).toBeNull();
    const again = new Subject({ term: 1, log, commitIndex: 1, appliedIndex: 2 });
    expect(again.status.commitIndex).toBe(2);
    expect(again.take()).toBeNull();
  });

  test("D10: the size of the entries passed to the state machine in a single batch is limited", () => {
    const subject = new Subject({
      term: 1,
      log: logOf(1, 1, 1, 1),
      commitIndex: 4,
      options: { maxApplyBytes: 6 },
    });
    expect(subject.take()?.apply.map(({ index }) => index)).toEqual([1, 2]);
    expect(subject.take()).toBeNull();
    subject.raft.step({ kind: "applied", index: 2 });
    expect(subject.take()?.apply.map(({ index }) => index)).toEqual([3, 4]);
    expect(() => subject.raft.step({ kind: "applied", index: 5 })).toThrow("never handed out");
  });
});

test("D10: a leader counts its own entries toward a quorum only once they are persisted", () => {
  const subject = aSettledLeader();
  subject.raft.propose([bytes("a"), bytes("b")]);
  subject.take();
  subject.raft.propose([bytes("c")]);
  subject.take();
  // Only the first write has completed. The write with the third entry is still pending.
  subject.store();
  expect(subject.raft.progress()[0]?.matchIndex).toBe(3);
  subject.receive(appended({ term: 5, index: 4 })).take();
  expect(subject.status.commitIndex).toBe(3);
  subject.store();
  expect(subject.status.commitIndex).toBe(4);
});

describe("D11: a role change during a write", () => {
  test("D11: a deposed leader's completed write neither commits anything nor causes an error", () => {
    const subject = aSettledLeader();
    subject.raft.propose([bytes("a")]);
    subject.take();
    subject.receive(
      append({ term: 6, from: 3, prevLogIndex: 1, prevLogTerm: 5, entries: [entry(2, 6)] }),
    );
    subject.take();
    subject.store();
    expect(subject.status).toMatchObject({ role: "follower", commitIndex: 1 });
    subject.settle();
    expect(subject.log.term(2)).toBe(6);
  });

  test("D11: a re-elected leader does not count its writes from an earlier term", () => {
    const subject = aSettledLeader({ options: { preVote: false } });
    subject.raft.propose([bytes("a")]);
    subject.take();
    subject.receive(heartbeat({ term: 6, from: 3 })).take();
    subject.raft.step({ kind: "campaign" });
    subject.take();
    subject.receive(voted({ term: 7 }));
    subject.store();
    expect(subject.status.role).toBe("candidate");
    subject.settle();
    expect(subject.status.role).toBe("leader");
    expect(subject.raft.progress()[0]?.matchIndex).toBe(3);
  });
});

test("D13: proposals that exceed the limit on uncommitted bytes are refused, but the first is always accepted", () => {
  const subject = aSettledLeader({ options: { maxUncommittedBytes: 10 } });
  expect(subject.raft.propose([bytes("much longer than ten")]).kind).toBe("accepted");
  expect(subject.raft.propose([bytes("x")])).toEqual({
    kind: "refused",
    reason: "tooMuchUncommitted",
  });
  subject.settle();
  subject.receive(appended({ term: 5, index: 2 })).settle();
  expect(subject.raft.propose([bytes("12345"), bytes("67890")])).toEqual({
    kind: "accepted",
    first: { index: 3, term: 5 },
    last: { index: 4, term: 5 },
  });
  expect(subject.raft.propose([bytes("x")]).kind).toBe("refused");
  expect(aFollower().raft.propose([bytes("x")])).toEqual({
    kind: "refused",
    reason: "notLeader",
  });
});
