/**
 * Tests how a leader finds the last entry it has in common with a follower, for all pairs of small
 * logs.
 */

import { expect, test } from "vitest";
import {
  aCandidate,
  aFollower,
  append,
  bytes,
  entry,
  logOf,
  Subject,
  voted,
} from "./raft-harness.ts";
import { SmallNetwork } from "./small-network.ts";

/** Yields all logs of up to `length` entries with non-decreasing terms. */
function* logs(length: number, terms: number, from: readonly number[] = []): Generator<number[]> {
  yield [...from];
  if (from.length === length) return;
  for (let term = from.at(-1) ?? 1; term <= terms; term += 1)
    yield* logs(length, terms, [...from, term]);
}

/**
 * Two logs can belong to the same cluster only if they are identical up to every entry that they
 * share (§5.3).
 */
function canMeet(left: readonly number[], right: readonly number[]): boolean {
  let hasDiffered = false;
  for (let at = 0; at < Math.min(left.length, right.length); at += 1) {
    if (left[at] !== right[at]) hasDiffered = true;
    else if (hasDiffered) return false;
  }
  return true;
}

test("a leader finds the common entry with at most one probe for each differing term", () => {
  let pairs = 0;
  for (const mine of logs(4, 3)) {
    for (const theirs of logs(4, 3)) {
      if (!canMeet(mine, theirs)) continue;
      pairs += 1;
      const leader = aCandidate({ term: 7, log: mine });
      const follower = new Subject({ id: 2, term: 7, log: logOf(...theirs) });
      leader.receive(voted({ term: 8, from: 3 }));
      let refusals = 0;
      for (let sent = leader.settle(); sent.length > 0; sent = leader.settle()) {
        for (const message of sent) if (message.to === 2) follower.receive(message);
        for (const message of follower.settle()) {
          if (message.kind === "AppendEntriesResult" && message.rejected) refusals += 1;
          leader.receive(message);
        }
      }
      const terms = (subject: Subject) => subject.log.all().map(({ term }) => term);
      expect(terms(follower), `${mine} on ${theirs}`).toEqual([...mine, 8]);
      const differing = new Set([...mine, ...theirs]).size;
      expect(refusals, `${mine} on ${theirs}`).toBeLessThanOrEqual(differing);
    }
  }
  expect(pairs).toBeGreaterThan(300);
});

test("after a rejection hint, the leader probes at the last entry that the logs could share", () => {
  // Entries 1 to 3 match. After that, the follower has more entries from term 1, while the leader's
  // are from term 4.
  const leader = aCandidate({ term: 6, log: [1, 1, 1, 4, 4, 4, 5] });
  const follower = new Subject({ id: 2, term: 6, log: logOf(1, 1, 1, 1, 1, 1, 1, 1) });
  leader.receive(voted({ term: 7, from: 3 }));
  const [first] = leader.settle().filter(({ to }) => to === 2);
  expect(first).toMatchObject({ prevLogIndex: 7, prevLogTerm: 5 });
  if (first !== undefined) follower.receive(first);
  for (const message of follower.settle()) leader.receive(message);
  const [second] = leader.settle().filter(({ to }) => to === 2);
  expect(second).toMatchObject({ prevLogIndex: 3, prevLogTerm: 1 });
});

test("a follower ends up with the leader's log regardless of the order in which appends arrive", () => {
  const entries = [entry(1, 5, bytes("a")), entry(2, 5, bytes("b")), entry(3, 5, bytes("c"))];
  const messages = [
    append({ term: 5, entries: entries.slice(0, 1) }),
    append({
      term: 5,
      prevLogIndex: 1,
      prevLogTerm: 5,
      entries: entries.slice(1, 2),
      leaderCommit: 1,
    }),
    append({
      term: 5,
      prevLogIndex: 2,
      prevLogTerm: 5,
      entries: entries.slice(2),
      leaderCommit: 2,
    }),
  ];
  const orders = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
  ];
  for (const order of orders) {
    const subject = aFollower();
    for (const at of order) subject.receive(messages[at]!).settle();
    const held = subject.status.lastIndex;
    // Rejected appends are resent, and accepted entries are kept.
    for (const message of messages) subject.receive(message).settle();
    expect(
      subject.log.all().map(({ index }) => index),
      `${order}`,
    ).toEqual([1, 2, 3]);
    expect(held).toBeGreaterThanOrEqual(1);
    expect(subject.status.commitIndex).toBe(2);
  }
});

test("the leader resends entries when a message is lost in the middle of its pipeline", () => {
  const net = SmallNetwork.of(3).campaign(1);
  let lost = 0;
  net.lose((message) => {
    if (message.kind !== "AppendEntries" || message.to !== 2 || lost >= 3) return false;
    lost += 1;
    return true;
  });
  for (const text of ["a", "b", "c", "d"]) net.propose(1, text);
  net.tick(4);
  expect(lost).toBe(3);
  expect(
    net
      .node(2)
      .log.all()
      .map(({ index }) => index),
  ).toEqual([1, 2, 3, 4, 5]);
});

test("completed reads no longer count toward the limit on pending reads", () => {
  const net = SmallNetwork.of(3, { options: { maxPendingReads: 2 } }).campaign(1);
  for (let context = 1; context <= 50; context += 1) {
    for (const id of [1, 3]) expect(net.node(id).raft.readIndex(context)).toBe("accepted");
    net.run();
  }
  for (const id of [1, 3]) {
    expect(net.node(id).reads.map(({ context }) => context)).toEqual(
      Array.from({ length: 50 }, (_, at) => at + 1),
    );
  }
});
