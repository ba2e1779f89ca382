/** Tests leaders and followers whose heartbeats are queued behind a large message. */

import { expect, test } from "vitest";
import type { Message } from "../../src/raft/message.ts";
import { DEFAULT_RAFT_OPTIONS } from "../../src/raft/raft.ts";
import {
  aFollower,
  aSettledLeader,
  bytes,
  heartbeatResult,
  ofKind,
  requestVote,
  type Subject,
} from "./raft-harness.ts";

const { electionTicks } = DEFAULT_RAFT_OPTIONS;

/**
 * Runs `each` after every tick for three election timeouts, and returns the messages that the node
 * sent.
 */
function forLong(subject: Subject, each: () => void): Message[] {
  return Array.from({ length: 3 * electionTicks }, () => {
    subject.tick();
    each();
    return subject.settle();
  }).flat();
}

test("a follower does not campaign while a message from its leader is arriving", () => {
  const subject = aFollower();
  const sent = forLong(subject, () => subject.raft.step({ kind: "receiving", peer: 2 }));
  expect(subject.status).toMatchObject({ role: "follower", leader: 2 });
  const result = { kind: "HeartbeatResult", to: 2, term: 5, readPosition: 0, isReceiving: true };
  expect(sent).toMatchObject(Array.from({ length: 3 * electionTicks }, () => result));
});

test("a pre-candidate follows its leader again when a stalled message continues, unless the term has changed", () => {
  const subject = aFollower();
  forLong(subject, () => {});
  expect(subject.status.role).toBe("preCandidate");
  subject.raft.step({ kind: "receiving", peer: 2 });
  expect(subject.status).toMatchObject({ role: "follower", leader: 2 });
  subject.receive(requestVote({ term: 6, from: 3, transfer: true }));
  subject.raft.step({ kind: "receiving", peer: 2 });
  expect(subject.status).toMatchObject({ currentTerm: 6, leader: 0 });
});

test("a message that is arriving from another node does not delay an election", () => {
  const subject = aFollower();
  forLong(subject, () => subject.raft.step({ kind: "receiving", peer: 3 }));
  expect(subject.status.role).toBe("preCandidate");
});

test("a leader keeps its quorum while a probe is arriving, and resends the probe only if it is lost", () => {
  const subject = aSettledLeader();
  subject.raft.step({ kind: "unreachable", peer: 2 });
  subject.raft.propose([bytes("large")]);
  subject.settle();
  const result = heartbeatResult({ term: 5, from: 2 });
  const sent = forLong(subject, () => subject.receive({ ...result, isReceiving: true }));
  expect(subject.status.role).toBe("leader");
  // The queued heartbeats are answered before the entry is stored.
  sent.push(...subject.receive(result).settle());
  expect(ofKind(sent, "AppendEntries")).toEqual([]);
  const later = forLong(subject, () => subject.receive(result));
  expect(ofKind(later, "AppendEntries")).not.toEqual([]);
});
