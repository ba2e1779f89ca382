/**
 * Tests the rules and encoding of configuration changes, and how leaders and followers handle them.
 */

import { describe, expect, test } from "vitest";
import { type Configuration, votersOnly } from "../../src/raft/entry.ts";
import {
  type ChangeStep,
  changeConfiguration,
  decodeChange,
  encodeChange,
  LEAVE_JOINT,
  type Transition,
} from "../../src/raft/membership.ts";
import { describeConfiguration, parseSteps } from "./interaction-describe.ts";
import {
  aCandidate,
  aLeader,
  append,
  appended,
  aSettledLeader,
  ofKind,
  Subject,
  voted,
} from "./raft-harness.ts";

function change(base: Configuration, steps: string, transition: Transition = "auto"): string {
  const result = changeConfiguration(base, { transition, steps: parseSteps(steps) });
  return result.kind === "invalid" ? result.reason : describeConfiguration(result.configuration);
}

const three = votersOnly([1, 2, 3]);
const joint: Configuration = { ...votersOnly([1, 2, 3]), outgoing: [1, 4], autoLeave: true };

describe("a configuration change", () => {
  test.each([
    ["v4", "auto", "voters=(1 2 3 4)"],
    ["r3", "auto", "voters=(1 2)"],
    ["l4", "auto", "voters=(1 2 3) learners=(4)"],
    ["l3", "auto", "voters=(1 2) learners=(3)"],
    ["v1", "auto", "voters=(1 2 3)"],
    ["r9", "auto", "voters=(1 2 3)"],
    ["v4 r3", "auto", "voters=(1 2 4)&&(1 2 3) autoleave"],
    ["v4", "implicit", "voters=(1 2 3 4)&&(1 2 3) autoleave"],
    ["v4", "explicit", "voters=(1 2 3 4)&&(1 2 3)"],
    ["l3 v4", "auto", "voters=(1 2 4)&&(1 2 3) learners_next=(3) autoleave"],
    ["l4 l5", "explicit", "voters=(1 2 3)&&(1 2 3) learners=(4 5)"],
    ["v4 r4", "auto", "voters=(1 2 3)&&(1 2 3) autoleave"],
    ["r1 r2 r3", "auto", "no voter would be left"],
    ["", "auto", "the configuration is not joint"],
    ["", "explicit", "voters=(1 2 3)&&(1 2 3)"],
  ] as const)(
    "applying '%s' (%s) to the voters 1 2 3 results in: %s",
    (steps, transition, expected) => {
      expect(change(three, steps, transition)).toBe(expected);
    },
  );

  test("a demoted voter becomes a learner when the joint configuration ends", () => {
    const withLearner = { ...three, learners: [4] };
    expect(change(withLearner, "v4")).toBe("voters=(1 2 3 4)");
    const leaving = { ...votersOnly([1, 4]), outgoing: [1, 2], learnersNext: [2] };
    expect(change(leaving, "")).toBe("voters=(1 4) learners=(2)");
  });

  test("a joint configuration rejects every change except the one that leaves it", () => {
    expect(change(joint, "v5")).toBe("the configuration is already joint");
    expect(change(joint, "v5", "implicit")).toBe("the configuration is already joint");
    expect(change(joint, "")).toBe("voters=(1 2 3)");
  });

  test("an empty cluster cannot enter a joint configuration", () => {
    expect(change(votersOnly([]), "v1 v2")).toBe("no voters to leave behind");
    expect(change(votersOnly([]), "v1")).toBe("voters=(1)");
  });

  test("a configuration keeps each member's record until the member is removed", () => {
    const record = { address: "10.0.0.4:4001", incarnation: "aa", awaitsVote: true };
    const add = changeConfiguration(three, {
      transition: "auto",
      steps: [{ kind: "addLearner", id: 4, record }],
    });
    if (add.kind === "invalid") throw new Error(add.reason);
    expect(add.configuration.records).toEqual([{ id: 4, ...record }]);
    const moved = { ...record, address: "10.0.0.5:4001" };
    const steps: ChangeStep[] = [
      { kind: "update", id: 4, record: moved },
      { kind: "update", id: 9, record },
    ];
    const update = changeConfiguration(add.configuration, { transition: "implicit", steps });
    if (update.kind === "invalid") throw new Error(update.reason);
    expect(update.configuration.records).toEqual([{ id: 4, ...moved }]);
    const gone = changeConfiguration(add.configuration, {
      transition: "auto",
      steps: [{ kind: "remove", id: 4 }],
    });
    expect(gone).toMatchObject({
      kind: "changed",
      configuration: { records: [], voters: [1, 2, 3] },
    });
  });

  test("a change with records is encoded in the documented format", () => {
    const record = { address: "a:1", incarnation: "0f", awaitsVote: true };
    const steps: ChangeStep[] = [
      { kind: "addLearner", id: 4, record },
      { kind: "remove", id: 3 },
      { kind: "update", id: 1, record: { ...record, awaitsVote: false } },
    ];
    const bytes = encodeChange({ transition: "auto", steps });
    expect(decodeChange(bytes)).toEqual({ transition: "auto", steps });
    for (let cut = 3; cut < bytes.length; cut += 1) {
      const part = decodeChange(bytes.subarray(0, cut));
      expect(part === null || part.steps.length < steps.length).toBe(true);
    }
    const golden = encodeChange({ transition: "auto", steps: steps.slice(0, 1) });
    const head = [2, 0, 1, 4, 0, 0, 0, 0, 0, 0, 0, 3];
    expect([...golden]).toEqual([...head, 3, 0, 0x61, 0x3a, 0x31, 2, 0, 0x30, 0x66]);
  });

  test("a change without records is encoded in the documented format", () => {
    const steps: ChangeStep[] = [
      { kind: "addVoter", id: 4 },
      { kind: "addLearner", id: 2 ** 40 },
      { kind: "remove", id: 1 },
    ];
    for (const transition of ["auto", "implicit", "explicit"] as const) {
      const bytes = encodeChange({ transition, steps });
      expect(decodeChange(bytes)).toEqual({ transition, steps });
    }
    const golden = encodeChange({ transition: "explicit", steps: [{ kind: "remove", id: 258 }] });
    expect([...golden]).toEqual([2, 2, 2, 2, 1, 0, 0, 0, 0, 0, 0, 0]);
    expect(encodeChange(LEAVE_JOINT)).toHaveLength(0);
    expect(decodeChange(new Uint8Array(0))).toEqual(LEAVE_JOINT);
  });

  test("decodeChange() returns null for invalid bytes", () => {
    const broken = [[2], [1, 0], [3, 0], [2, 0, 0], [2, 9], [2, 0, 9, 1, 0, 0, 0, 0, 0, 0, 0, 0]];
    broken.push([2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    for (const bytes of broken) expect(decodeChange(Uint8Array.from(bytes))).toBeNull();
  });
});

const steps = (text: string, transition: Transition = "auto") => ({
  transition,
  steps: parseSteps(text),
});

/** Makes the nodes in `from` acknowledge all entries. */
function ackAll(subject: Subject, ...from: readonly number[]): void {
  const { currentTerm: term, lastIndex: index } = subject.status;
  for (const id of from) subject.receive(appended({ term, from: id, index }));
}

describe("changes on a leader", () => {
  test("a leader starts replicating to a new member once the change is committed", () => {
    const subject = aSettledLeader();
    expect(subject.raft.proposeConfiguration(steps("v4")).kind).toBe("accepted");
    subject.settle();
    expect(subject.status.configuration).toEqual(three);
    ackAll(subject, 2);
    const sent = subject.settle();
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 2 3 4)");
    expect(ofKind(sent, "AppendEntries").some(({ to }) => to === 4)).toBe(true);
    expect(subject.raft.progress().map(({ id }) => id)).toEqual([1, 2, 3, 4]);
  });

  test("C2: a leader accepts one change at a time", () => {
    const subject = aSettledLeader();
    subject.raft.proposeConfiguration(steps("v4"));
    const second = subject.raft.proposeConfiguration(steps("v5"));
    expect(second).toEqual({ kind: "refused", reason: "changePending" });
    subject.settle();
    ackAll(subject, 2);
    expect(subject.raft.proposeConfiguration(steps("v5")).kind).toBe("accepted");
  });

  test("C1: a new leader refuses changes until all the entries that it inherited are committed", () => {
    const subject = aLeader({ log: [1, 3] });
    const early = subject.raft.proposeConfiguration(steps("v4"));
    expect(early).toEqual({ kind: "refused", reason: "changePending" });
    ackAll(subject, 2);
    expect(subject.raft.proposeConfiguration(steps("v4")).kind).toBe("accepted");
  });

  test("a leader refuses a change that is invalid for the current configuration", () => {
    const subject = aSettledLeader();
    const reason = "invalidChange";
    expect(subject.raft.proposeConfiguration(LEAVE_JOINT)).toEqual({ kind: "refused", reason });
    expect(subject.raft.proposeConfiguration(steps("r1 r2 r3"))).toEqual({
      kind: "refused",
      reason,
    });
    const follower = new Subject();
    expect(follower.raft.proposeConfiguration(steps("v4"))).toEqual({
      kind: "refused",
      reason: "notLeader",
    });
  });

  test("a leader requires a majority of both halves in a joint configuration, and leaves it automatically", () => {
    const subject = aSettledLeader();
    subject.raft.proposeConfiguration(steps("v4 v5 r2 r3"));
    subject.settle();
    ackAll(subject, 2);
    subject.settle();
    expect(describeConfiguration(subject.status.configuration)).toBe(
      "voters=(1 4 5)&&(1 2 3) autoleave",
    );
    const leave = subject.status.lastIndex;
    ackAll(subject, 4, 5);
    subject.settle();
    expect(subject.status.commitIndex).toBeLessThan(leave);
    ackAll(subject, 3);
    const sent = subject.settle();
    expect(subject.status.commitIndex).toBe(leave);
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 4 5)");
    // The removed member receives the commit index.
    const updates = ofKind(sent, "AppendEntries").filter(
      ({ leaderCommit }) => leaderCommit === leave,
    );
    expect(updates.map(({ to }) => to)).toEqual(expect.arrayContaining([2, 3, 4, 5]));
  });

  test("an explicit joint configuration lasts until there is a request to leave it", () => {
    const subject = aSettledLeader();
    subject.raft.proposeConfiguration(steps("v4", "explicit"));
    subject.settle();
    ackAll(subject, 2, 3);
    subject.settle();
    ackAll(subject, 2, 3, 4);
    subject.settle();
    expect(subject.status.configuration.outgoing).toEqual([1, 2, 3]);
    expect(subject.raft.proposeConfiguration(LEAVE_JOINT).kind).toBe("accepted");
    subject.settle();
    ackAll(subject, 2, 3, 4);
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 2 3 4)");
  });

  test("C6: a new leader leaves a joint configuration once an entry from its term is committed", () => {
    const configuration = { ...votersOnly([1, 2, 3]), outgoing: [1, 2], autoLeave: true };
    const subject = aCandidate({ configuration });
    subject.receive(voted({ term: 5 })).settle();
    expect(subject.status.role).toBe("leader");
    ackAll(subject, 2);
    subject.settle();
    expect(subject.log.all().at(-1)).toMatchObject({ index: 2, kind: "configuration" });
    ackAll(subject, 2);
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 2 3)");
  });

  test("C5: a leader that removes itself stops counting itself and transfers leadership", () => {
    const subject = aSettledLeader();
    subject.raft.proposeConfiguration(steps("r1"));
    subject.settle();
    ackAll(subject, 3);
    const sent = subject.settle();
    expect(subject.status).toMatchObject({ role: "follower", leader: 0 });
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(2 3)");
    expect(ofKind(sent, "TimeoutNow").map(({ to }) => to)).toEqual([3]);
    expect(ofKind(sent, "AppendEntries").map(({ to, leaderCommit }) => [to, leaderCommit])).toEqual(
      [
        [2, 2],
        [3, 2],
      ],
    );
    subject.raft.step({ kind: "campaign" });
    expect(subject.status.role).toBe("follower");
  });

  test("a new member counts as active until the next quorum check", () => {
    const alone = aCandidate({ voters: [1] });
    expect(alone.status.role).toBe("leader");
    alone.raft.proposeConfiguration(steps("v2"));
    alone.settle();
    expect(describeConfiguration(alone.status.configuration)).toBe("voters=(1 2)");
    alone.tick(10);
    expect(alone.status.role).toBe("leader");
  });
});

describe("changes on a follower", () => {
  const entry = (index: number, text: string) => ({
    index,
    term: 5,
    kind: "configuration" as const,
    payload: encodeChange(steps(text)),
  });

  test("a follower adopts a configuration when it is committed, before it is applied", () => {
    const subject = new Subject({ term: 5 });
    subject.receive(append({ term: 5, entries: [entry(1, "v4")] }));
    expect(subject.status.configuration).toEqual(three);
    subject.receive(append({ term: 5, prevLogIndex: 1, prevLogTerm: 5, leaderCommit: 1 }));
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 2 3 4)");
    expect(subject.applied).toEqual([]);
  });

  test("C3: a follower discards a change that was overwritten before it was committed", () => {
    const subject = new Subject({ term: 5 });
    subject.receive(append({ term: 5, entries: [entry(1, "v4"), entry(2, "v5")] })).settle();
    const other = { ...entry(1, "r3"), term: 6 };
    subject.receive(append({ term: 6, from: 3, entries: [other], leaderCommit: 1 })).settle();
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1 2)");
  });

  test("C3: an overwritten change does not end a joint configuration", () => {
    const configuration = { ...three, outgoing: [1, 2] };
    const subject = new Subject({ term: 5, configuration });
    subject.receive(append({ term: 5, entries: [entry(1, "")] })).settle();
    const noop = { ...entry(1, ""), term: 6, kind: "noop" as const };
    subject.receive(append({ term: 6, from: 3, entries: [noop], leaderCommit: 1 })).settle();
    expect(subject.status).toMatchObject({ commitIndex: 1, configuration });
  });

  test("C3: a restarted node recovers changes that were committed but not yet applied", () => {
    const first = new Subject({ term: 5 });
    const entries = [entry(1, "v4"), entry(2, "v5"), entry(3, "r1")];
    first.receive(append({ term: 5, entries, leaderCommit: 2 })).settle();
    const again = new Subject({
      term: 5,
      log: first.log,
      commitIndex: 2,
      appliedIndex: 1,
      configuration: votersOnly([1, 2, 3, 4]),
    });
    expect(describeConfiguration(again.status.configuration)).toBe("voters=(1 2 3 4 5)");
    again.receive(append({ term: 5, prevLogIndex: 3, prevLogTerm: 5, leaderCommit: 3 }));
    expect(describeConfiguration(again.status.configuration)).toBe("voters=(2 3 4 5)");
  });

  test("C4, C5: a candidate learns from a rejection that a newer configuration is committed", () => {
    // Node 1 has the entry that removes node 2, but does not know that it is committed. Node 2
    // does, and has a longer log.
    const removal = entry(1, "r2");
    const left = new Subject({ term: 5, voters: [1, 2] });
    left.receive(append({ term: 5, entries: [removal] })).settle();
    const removed = new Subject({ id: 2, term: 5, voters: [1, 2] });
    const more = { index: 2, term: 5, kind: "noop" as const, payload: new Uint8Array(0) };
    const message = append({ term: 5, from: 1, to: 2, entries: [removal, more], leaderCommit: 1 });
    removed.receive(message).settle();
    removed.raft.step({ kind: "forgetLeader" });
    left.raft.step({ kind: "campaign" });
    for (const each of left.settle()) removed.receive(each);
    for (const each of removed.settle()) left.receive(each);
    expect(left.status.commitIndex).toBe(1);
    expect(describeConfiguration(left.status.configuration)).toBe("voters=(1)");
    left.raft.step({ kind: "campaign" });
    left.settle();
    expect(left.status).toMatchObject({ role: "leader", currentTerm: 6 });
  });

  test("C4: a candidate learns from a granted vote that a change is committed", () => {
    // Both nodes have the entry that removes node 4. Only node 2 knows that it is committed, and
    // its log is shorter.
    const removal = entry(1, "r4");
    const more = { index: 2, term: 5, kind: "noop" as const, payload: new Uint8Array(0) };
    const voters = [1, 2, 3, 4];
    const candidate = new Subject({ term: 5, voters });
    candidate.receive(append({ term: 5, from: 3, entries: [removal, more] })).settle();
    const knowing = new Subject({ id: 2, term: 5, voters });
    const message = append({ term: 5, from: 3, to: 2, entries: [removal], leaderCommit: 1 });
    knowing.receive(message).settle();
    for (const each of [candidate, knowing]) each.raft.step({ kind: "forgetLeader" });
    // The candidate learns of the commit in the first round, and wins the second.
    for (let round = 0; round < 2; round += 1) {
      candidate.raft.step({ kind: "campaign" });
      for (let phase = 0; phase < 2; phase += 1) {
        for (const each of candidate.settle()) knowing.receive(each);
        for (const each of knowing.settle()) candidate.receive(each);
      }
    }
    expect(describeConfiguration(candidate.status.configuration)).toBe("voters=(1 2 3)");
    expect(candidate.status.role).toBe("leader");
  });

  test("C4: after each change, the leader proposes an entry that causes a majority to persist the commit index", () => {
    const leader = aSettledLeader();
    leader.raft.proposeConfiguration(steps("l4"));
    leader.settle();
    const sent = leader.receive(appended({ term: 5, index: 2 })).settle();
    expect(sent).toContainEqual(
      expect.objectContaining({
        to: 3,
        leaderCommit: 2,
        entries: [expect.objectContaining({ index: 3, kind: "noop" })],
      }),
    );
    const follower = new Subject({ id: 3, term: 5, log: [5] });
    follower.receive(
      append({
        term: 5,
        to: 3,
        from: 1,
        prevLogIndex: 1,
        prevLogTerm: 5,
        entries: [entry(2, "l4")],
      }),
    );
    follower.settle();
    for (const each of sent) if (each.to === 3) follower.receive(each);
    expect(follower.take()?.persist?.hardState).toMatchObject({ commitIndex: 2 });
  });

  test("C3: a change older than the stored configuration is ignored", () => {
    // Node 4 has replaced node 3 in a joint change. The stored configuration is newer than the
    // stored commit index.
    const log = new Subject({ term: 5 });
    const enter = { ...entry(1, "v4 r3"), payload: encodeChange(steps("v4 r3", "explicit")) };
    log.receive(append({ term: 5, entries: [enter, entry(2, "")] })).settle();
    const configuration = { ...votersOnly([1, 2, 4]), index: 2 };
    const subject = new Subject({ term: 5, log: log.log, commitIndex: 1, configuration });
    expect(subject.status.configuration).toEqual(configuration);
    subject.receive(append({ term: 5, prevLogIndex: 2, prevLogTerm: 5, leaderCommit: 2 })).settle();
    expect(subject.status.configuration).toEqual(configuration);
  });

  test("C5: a candidate also learns the commit index from a rejection in an older term", () => {
    // The removed node never saw the term of an earlier campaign.
    const subject = new Subject({ term: 6, voters: [1, 2], log: [] });
    const removal = { ...entry(1, "r2"), term: 6 };
    subject.receive(append({ term: 6, entries: [removal] })).settle();
    subject.raft.step({ kind: "campaign" });
    subject.settle();
    const refusal = { from: 2, term: 5, preVote: true, rejected: true };
    subject.receive(voted({ ...refusal, commitIndex: 1, commitTerm: 6 })).settle();
    expect(subject.status).toMatchObject({ commitIndex: 1, currentTerm: 6 });
    expect(describeConfiguration(subject.status.configuration)).toBe("voters=(1)");
  });

  test("a candidate ignores a commit index if its own log has a different entry at that index", () => {
    const subject = new Subject({ term: 5, log: [1, 2] });
    subject.raft.step({ kind: "campaign" });
    const refused = { term: 5, rejected: true, preVote: true };
    subject.receive(voted({ ...refused, commitIndex: 2, commitTerm: 3 }));
    subject.receive(voted({ ...refused, commitIndex: 9, commitTerm: 3 }));
    expect(subject.status.commitIndex).toBe(0);
    subject.receive(voted({ ...refused, commitIndex: 2, commitTerm: 2 }));
    expect(subject.status.commitIndex).toBe(2);
  });

  test("an invalid configuration entry changes nothing", () => {
    const subject = new Subject({ term: 5 });
    const entries = [entry(1, "r1 r2 r3")];
    subject.receive(append({ term: 5, entries, leaderCommit: 1 })).settle();
    expect(subject.status.configuration).toEqual(three);
    expect(subject.status.commitIndex).toBe(1);
  });

  test("a follower halts when a committed change has an unknown format", () => {
    const entries = [{ ...entry(1, ""), payload: Uint8Array.of(9, 9) }];
    const message = append({ term: 5, entries, leaderCommit: 1 });
    expect(() => new Subject({ term: 5 }).receive(message)).toThrow(/entry 1: .*upgrade Balsa/);
  });
});
