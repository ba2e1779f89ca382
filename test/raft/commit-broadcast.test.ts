/** Tests the delayed broadcast of the commit index (`delayCommitBroadcast`). */

import { describe, expect, test } from "vitest";
import { parseSteps } from "./interaction-describe.ts";
import { appended, aSettledLeader, bytes, ofKind, type Subject } from "./raft-harness.ts";

const options = { delayCommitBroadcast: true };

/** Returns a leader that has committed entry 2 but has not yet sent the new commit index. */
function aLeaderWithNews(): Subject {
  const subject = aSettledLeader({ options });
  subject.raft.step({ kind: "broadcastCommit" });
  subject.settle();
  subject.raft.propose([bytes("a")]);
  subject.settle();
  subject.receive(appended({ term: 5, from: 2, index: 2 }));
  return subject;
}

/** Returns the recipient, commit index and entry count of each append that is sent. */
function commitUpdates(subject: Subject): readonly (readonly number[])[] {
  const appends = ofKind(subject.settle(), "AppendEntries");
  return appends.map(({ to, leaderCommit, entries }) => [to, leaderCommit, entries.length]);
}

describe("a delayed commit index", () => {
  test("the commit index is sent with the next entry", () => {
    const subject = aLeaderWithNews();
    expect(commitUpdates(subject)).toEqual([]);
    expect([subject.status.commitIndex, subject.raft.needsCommitBroadcast()]).toEqual([2, true]);
    subject.raft.propose([bytes("b")]);
    expect(commitUpdates(subject)).toEqual([
      [2, 2, 1],
      [3, 2, 1],
    ]);
    expect(subject.raft.needsCommitBroadcast()).toBe(false);
  });

  test("a follower that acknowledges late also receives the commit index with the next entry", () => {
    const subject = aLeaderWithNews();
    subject.receive(appended({ term: 5, from: 3, index: 2 }));
    expect(commitUpdates(subject)).toEqual([]);
    expect(subject.raft.needsCommitBroadcast()).toBe(true);
  });

  test("only a follower that awaits commits receives the commit index at once", () => {
    const subject = aLeaderWithNews();
    subject.receive({ ...appended({ term: 5, from: 3, index: 2 }), awaitsCommit: true });
    expect(commitUpdates(subject)).toEqual([[3, 2, 0]]);
  });

  test("broadcastCommit sends the commit index without an entry", () => {
    const subject = aLeaderWithNews();
    subject.raft.step({ kind: "broadcastCommit" });
    expect(commitUpdates(subject)).toEqual([
      [2, 2, 0],
      [3, 2, 0],
    ]);
    expect(subject.raft.needsCommitBroadcast()).toBe(false);
  });

  test("the commit index is not broadcast again once a heartbeat has carried it", () => {
    const subject = aLeaderWithNews();
    subject.receive(appended({ term: 5, from: 3, index: 2 }));
    subject.tick(2);
    const beats = ofKind(subject.settle(), "Heartbeat");
    expect(beats.map(({ to, leaderCommit }) => [to, leaderCommit])).toEqual([
      [2, 2],
      [3, 2],
    ]);
    subject.raft.step({ kind: "broadcastCommit" });
    expect(commitUpdates(subject)).toEqual([]);
    expect(subject.raft.needsCommitBroadcast()).toBe(false);
  });

  test("only a leader ever needs to broadcast the commit index", () => {
    const subject = aLeaderWithNews();
    subject.receive(appended({ term: 6, from: 2 }));
    expect(subject.status.role).toBe("follower");
    expect(subject.raft.needsCommitBroadcast()).toBe(false);
    subject.raft.step({ kind: "broadcastCommit" });
    expect(commitUpdates(subject)).toEqual([]);
  });

  test("the commit index of a membership change is sent immediately", () => {
    const subject = aSettledLeader({ options });
    subject.raft.proposeConfiguration({ transition: "auto", steps: parseSteps("r3") });
    subject.settle();
    subject.receive(appended({ term: 5, from: 2, index: 2 }));
    expect(commitUpdates(subject)).toEqual([
      [2, 2, 0],
      [3, 2, 0],
      // This entry makes a majority persist the commit index.
      [2, 2, 1],
    ]);
  });

  test("a leader that steps down sends its commit index first", () => {
    const subject = aSettledLeader({ options });
    subject.raft.proposeConfiguration({ transition: "auto", steps: parseSteps("r1") });
    subject.settle();
    for (const from of [2, 3]) subject.receive(appended({ term: 5, from, index: 2 }));
    expect(commitUpdates(subject)).toEqual([
      [2, 2, 0],
      [3, 2, 0],
    ]);
    expect(subject.status.role).toBe("follower");
  });
});
