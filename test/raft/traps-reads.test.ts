/** Tests for known Raft pitfalls in reads (section B in docs/SPEC.md). */

import { expect, test } from "vitest";
import { votersOnly } from "../../src/raft/entry.ts";
import type { Message } from "../../src/raft/message.ts";
import {
  aCandidate,
  aFollower,
  aLeader,
  appended,
  aSettledLeader,
  bytes,
  heartbeat,
  heartbeatResult,
  ofKind,
  Subject,
  voted,
} from "./raft-harness.ts";

/** Returns the read position of the last heartbeat. */
function lastPosition(messages: readonly Message[]): number {
  return ofKind(messages, "Heartbeat").at(-1)?.readPosition ?? 0;
}

test("B1: a read waits until the leader has committed an entry from its own term", () => {
  const subject = aLeader({ log: [1, 3] });
  expect(subject.raft.readIndex(7)).toBe("accepted");
  expect(ofKind(subject.settle(), "Heartbeat")).toEqual([]);
  subject.receive(appended({ term: 5, index: 3 }));
  const sent = subject.settle();
  expect(lastPosition(sent)).toBe(1);
  subject.receive(heartbeatResult({ term: 5, readPosition: 1 })).settle();
  expect(subject.reads).toEqual([{ context: 7, index: 3 }]);
});

test("B2: a late response does not confirm a later read with the same context", () => {
  const subject = aSettledLeader();
  subject.raft.readIndex(7);
  const first = lastPosition(subject.settle());
  subject.raft.propose([bytes("x")]);
  subject.receive(appended({ term: 5, index: 2 })).settle();
  subject.raft.readIndex(7);
  const second = lastPosition(subject.settle());
  expect(second).toBeGreaterThan(first);
  subject.receive(heartbeatResult({ term: 5, readPosition: first })).settle();
  expect(subject.reads).toEqual([{ context: 7, index: 1 }]);
  subject.receive(heartbeatResult({ term: 5, readPosition: second })).settle();
  expect(subject.reads.at(-1)).toEqual({ context: 7, index: 2 });
});

test("B2: a read is not confirmed by a read position that is from an earlier term or was never sent", () => {
  const subject = aSettledLeader();
  subject.raft.readIndex(7);
  subject.settle();
  subject.receive(heartbeatResult({ term: 4, readPosition: 1 }));
  subject.receive(heartbeatResult({ term: 5, readPosition: 99 }));
  subject.settle();
  expect(subject.reads).toEqual([]);
  subject.receive(heartbeatResult({ term: 5, readPosition: 1 })).settle();
  expect(subject.reads).toHaveLength(1);
});

test("B2: a restarted follower uses different read contexts", () => {
  const asked = (draw: number) => {
    const subject = aFollower({ options: { random: () => draw } });
    subject.raft.readIndex(1);
    return ofKind(subject.settle(), "ReadIndex")[0]?.context;
  };
  expect(asked(0.25)).not.toBe(asked(0.75));
  const subject = aFollower({ options: { random: () => 0.75 } });
  subject.raft.readIndex(1);
  subject.settle();
  // A response arrives for a read that was issued before the restart.
  subject.receive({
    kind: "ReadIndexResult",
    from: 2,
    to: 1,
    term: 0,
    context: asked(0.25) ?? 0,
    index: 1,
  });
  expect(subject.take()).toBeNull();
});

test("B3: a read that arrives after a round of heartbeats waits for the next one", () => {
  const subject = aSettledLeader();
  subject.raft.readIndex(1);
  const first = lastPosition(subject.settle());
  subject.raft.readIndex(2);
  subject.receive(heartbeatResult({ term: 5, readPosition: first }));
  const sent = subject.settle();
  expect(subject.reads).toEqual([{ context: 1, index: 1 }]);
  subject.receive(heartbeatResult({ term: 5, readPosition: lastPosition(sent) })).settle();
  expect(subject.reads).toHaveLength(2);
});

test("B3: reads that arrive together share one round of heartbeats", () => {
  const subject = aSettledLeader();
  for (let context = 0; context < 100; context++) subject.raft.readIndex(context);
  const sent = ofKind(subject.settle(), "Heartbeat");
  expect(sent.map(({ to }) => to)).toEqual([2, 3]);
  subject.receive(heartbeatResult({ term: 5, readPosition: 1 })).settle();
  expect(subject.reads).toHaveLength(100);
});

test("B3: a regular heartbeat also confirms pending reads", () => {
  const subject = aSettledLeader({ options: { heartbeatTicks: 1 } });
  subject.raft.readIndex(1);
  subject.settle();
  subject.tick();
  expect(lastPosition(subject.settle())).toBe(1);
  subject.receive(heartbeatResult({ term: 5, readPosition: 1 })).settle();
  subject.tick();
  expect(lastPosition(subject.settle())).toBe(0);
});

test("B3: in a joint configuration, both halves must confirm a read", () => {
  const configuration = { ...votersOnly([1, 2, 3]), outgoing: [1, 4, 5] };
  const subject = new Subject({ configuration, term: 4, options: { preVote: false } });
  subject.raft.step({ kind: "campaign" });
  subject.settle();
  for (const from of [2, 4]) {
    subject.receive(voted({ term: 5, from }));
  }
  subject.settle();
  for (const from of [2, 4]) subject.receive(appended({ term: 5, from, index: 1 }));
  subject.settle();
  subject.raft.readIndex(7);
  subject.settle();
  for (const from of [2, 3]) subject.receive(heartbeatResult({ term: 5, from, readPosition: 1 }));
  subject.settle();
  expect(subject.reads).toEqual([]);
  subject.receive(heartbeatResult({ term: 5, from: 5, readPosition: 1 })).settle();
  expect(subject.reads).toHaveLength(1);
});

test("B4: a single voter answers reads only after it has committed an entry from its own term", () => {
  const subject = new Subject({ voters: [1], term: 1, log: [1, 1], commitIndex: 1 });
  subject.raft.step({ kind: "campaign" });
  subject.take();
  subject.store();
  subject.raft.readIndex(7);
  subject.take();
  expect(subject.reads).toEqual([]);
  subject.store();
  subject.take();
  expect(subject.reads).toEqual([{ context: 7, index: 3 }]);
});

test("B5: a leader does not answer a read until a majority has responded to its heartbeat", () => {
  const subject = aCandidate({ voters: [1, 2, 3, 4, 5] });
  for (const from of [2, 3]) subject.receive(voted({ term: 5, from }));
  subject.settle();
  for (const from of [2, 3]) subject.receive(appended({ term: 5, from, index: 1 }));
  subject.settle();
  const { commitIndex: index } = subject.status;
  expect(index).toBe(1);
  subject.receive({ kind: "ReadIndex", from: 4, to: 1, term: 0, context: 9 });
  subject.raft.readIndex(7);
  expect(ofKind(subject.settle(), "ReadIndexResult")).toEqual([]);
  const none = subject.receive(heartbeatResult({ term: 5, from: 2, readPosition: 1 })).settle();
  expect(ofKind(none, "ReadIndexResult")).toEqual([]);
  expect(subject.reads).toEqual([]);
  // A second response from the same node does not count.
  subject.receive(heartbeatResult({ term: 5, from: 2, readPosition: 1 })).settle();
  expect(subject.reads).toEqual([]);
  const sent = subject.receive(heartbeatResult({ term: 5, from: 3, readPosition: 1 })).settle();
  expect(ofKind(sent, "ReadIndexResult")).toMatchObject([{ to: 4, context: 9, index }]);
  expect(subject.reads).toEqual([{ context: 7, index }]);
});

test("B6: a restarted node refuses reads until it hears from a leader, and then asks it for the read index", () => {
  const subject = new Subject({ term: 5, log: [1, 5, 5], commitIndex: 1 });
  expect(subject.raft.readIndex(1)).toBe("refused");
  subject.receive(heartbeat({ term: 5, leaderCommit: 1 })).settle();
  expect(subject.raft.readIndex(1)).toBe("accepted");
  expect(ofKind(subject.settle(), "ReadIndex")).toHaveLength(1);
});

test("pending reads are dropped when the leader is deposed", () => {
  const subject = aLeader();
  subject.raft.readIndex(1);
  subject.receive(appended({ term: 5, index: 1 })).settle();
  subject.raft.readIndex(2);
  subject.receive({ kind: "ReadIndex", from: 3, to: 1, term: 0, context: 3 });
  subject.settle();
  subject.receive(heartbeat({ term: 6 })).settle();
  expect(subject.dropped).toEqual([1, 2]);
  expect(subject.reads).toEqual([]);
});

test("a follower's pending reads are dropped when its leader changes or stops responding", () => {
  const changed = aFollower();
  changed.raft.readIndex(1);
  changed.receive(heartbeat({ term: 6, from: 3 })).settle();
  expect(changed.dropped).toEqual([1]);

  const forgotten = aFollower();
  forgotten.raft.readIndex(2);
  forgotten.raft.step({ kind: "forgetLeader" });
  forgotten.settle();
  expect(forgotten.dropped).toEqual([2]);

  const silent = aFollower({ options: { electionTicks: 10 } });
  silent.raft.readIndex(3);
  for (let i = 0; i < 20; i++) {
    expect(silent.dropped).toEqual([]);
    silent
      .tick()
      .receive(heartbeat({ term: 5 }))
      .settle();
  }
  expect(silent.dropped).toEqual([3]);
});

test("D13: both leaders and followers refuse reads that exceed the limit on pending reads", () => {
  const options = { maxPendingReads: 2 };
  for (const subject of [
    aLeader({ options }),
    aSettledLeader({ options }),
    aFollower({ options }),
  ]) {
    const answers = [1, 2, 3].map((context) => subject.raft.readIndex(context));
    expect(answers).toEqual(["accepted", "accepted", "refused"]);
  }
});

test("a leader answers a follower's read with the follower's context", () => {
  const subject = aSettledLeader();
  subject.receive({ kind: "ReadIndex", from: 2, to: 1, term: 0, context: 42 });
  subject.receive({ kind: "ReadIndex", from: 3, to: 1, term: 0, context: 42 });
  subject.settle();
  const sent = subject.receive(heartbeatResult({ term: 5, readPosition: 1 })).settle();
  expect(ofKind(sent, "ReadIndexResult")).toEqual([
    { kind: "ReadIndexResult", from: 1, to: 2, term: 0, context: 42, index: 1 },
    { kind: "ReadIndexResult", from: 1, to: 3, term: 0, context: 42, index: 1 },
  ]);
});

/** Returns a leader with a confirmed read, which waits for the uncommitted entry 2. */
function aLeaderThatRevealed(): Subject {
  const subject = aSettledLeader();
  subject.raft.propose([bytes("x")]);
  subject.raft.step({ kind: "revealed", index: 2 });
  subject.raft.readIndex(7);
  const readPosition = lastPosition(subject.settle());
  subject.receive(heartbeatResult({ term: 5, readPosition })).settle();
  expect(subject.reads).toEqual([]);
  return subject;
}

test("a read is answered once the entries that the leader has revealed are committed", () => {
  const subject = aLeaderThatRevealed();
  subject.receive(appended({ term: 5, index: 2 })).settle();
  expect(subject.reads).toEqual([{ context: 7, index: 2 }]);
});

test("a read that waits for a revealed entry does not hold up one that does not need it", () => {
  const subject = aLeaderThatRevealed();
  subject.raft.step({ kind: "revealed", index: 0 });
  subject.raft.readIndex(8);
  const readPosition = lastPosition(subject.settle());
  subject.receive(heartbeatResult({ term: 5, readPosition })).settle();
  expect(subject.reads).toEqual([{ context: 8, index: 1 }]);
});

test("a read that waits for a revealed entry is dropped when the leader steps down", () => {
  const subject = aLeaderThatRevealed();
  subject.receive(heartbeat({ term: 6 })).settle();
  expect(subject.reads).toEqual([]);
  expect(subject.dropped).toEqual([7]);
});
