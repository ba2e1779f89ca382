/**
 * Tests how a leader hands over before it stops: the order of the steps, the choice of successor,
 * and the timeouts.
 */

import { beforeEach, describe, expect, test } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { Handover } from "../../src/node/consensus/handover.ts";
import {
  AdminRequests,
  type AdminRequestsParts,
} from "../../src/node/membership/admin-requests.ts";
import type { Input, RaftStatus } from "../../src/raft/effect.ts";
import { NO_NODE, votersOnly } from "../../src/raft/entry.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import { Clock, FakeRaft } from "./fakes.ts";

function transferOf(input: Input): string {
  return input.kind === "transferLeadership" ? `transfer to ${input.to}` : input.kind;
}

function peer(id: number, matchIndex: number, isReachable = true): ProgressView {
  return { id, matchIndex, isReachable } as ProgressView;
}

describe("leadership handover", () => {
  let clock: Clock;
  let calls: string[];
  let drained: (() => void)[];
  let status: RaftStatus;
  let progress: ProgressView[];
  let full: number[];
  let others: number[];
  let handover: Handover;
  let startedAtMs: number;
  let abortedAtMs: number | null;

  const notLeader = () => failure("NOT_LEADER", `${status.leader} leads`);

  beforeEach(() => {
    clock = new Clock();
    startedAtMs = clock.environment.monotonicMs();
    abortedAtMs = null;
    calls = [];
    drained = [];
    full = [];
    others = [];
    const configuration = { ...votersOnly([1, 2, 3]), learners: [4] };
    status = { id: 1, role: "leader", leader: 1, configuration } as unknown as RaftStatus;
    progress = [peer(1, 9), peer(2, 7), peer(3, 8), peer(4, 9)];
    handover = new Handover({
      environment: clock.environment,
      raft: {
        status: () => status,
        progress: () => progress,
        step: (input) => calls.push(transferOf(input)),
      },
      writer: {
        drain: (done) => drained.push(done),
        abortTransactions: () => {
          abortedAtMs = clock.environment.monotonicMs() - startedAtMs;
        },
        resumeExecuting: () => calls.push("resume"),
        rejectWaiting: ({ message }) => calls.push(`refuse: ${message}`),
      },
      notLeader,
      hasSpace: (id) => !full.includes(id),
      runsClusterVersion: (id) => !others.includes(id),
    });
    handover.start(() => calls.push("done"));
  });

  const follow = (leader: number): void => {
    status = { ...status, role: "follower", leader };
    handover.changed(status);
    clock.advance(1);
  };

  test("D12: a leader commits all executed writes before it transfers leadership to the most up-to-date follower", () => {
    clock.advance(10);
    expect(calls).toEqual([]);
    for (const done of drained) done();
    expect(calls).toEqual(["transfer to 3"]);
    follow(3);
    expect(calls).toEqual(["transfer to 3", "refuse: 3 leads", "done"]);
  });

  test("requests wait while there is no leader and are rejected once the next leader is known", () => {
    for (const done of drained) done();
    expect(handover.isUndecided).toBe(false);
    follow(NO_NODE);
    expect(handover.isUndecided).toBe(true);
    expect(calls).toEqual(["transfer to 3"]);
    follow(2);
    expect(handover.isUndecided).toBe(false);
    expect(calls).toEqual(["transfer to 3", "refuse: 2 leads", "done"]);
  });

  test("waiting requests are rejected after a timeout if no new leader emerges", () => {
    for (const done of drained) done();
    follow(NO_NODE);
    clock.advance(5_000);
    expect(handover.isUndecided).toBe(false);
    expect(calls).toEqual(["transfer to 3", `refuse: ${NO_NODE} leads`, "done"]);
  });

  test("a leader keeps waiting requests queued if the handover fails", () => {
    for (const done of drained) done();
    clock.advance(5_000);
    expect(new Set(calls)).toEqual(new Set(["transfer to 3", "done"]));
  });

  test("the successor is chosen again after all executed writes are committed", () => {
    progress = [peer(1, 9), peer(2, 9), peer(3, 8, false), peer(4, 9)];
    for (const done of drained) done();
    expect(calls).toEqual(["transfer to 2"]);
  });

  test("a follower with free disk space is the preferred successor, but one with a full disk is used as a fallback", () => {
    full = [3];
    for (const done of drained) done();
    expect(calls).toEqual(["transfer to 2"]);
    calls.length = 0;
    full = [2, 3];
    for (const done of drained) done();
    expect(calls).toEqual(["transfer to 3"]);
  });

  test("leadership is never transferred to a node that is not eligible to lead", () => {
    others = [3];
    full = [2];
    for (const done of drained) done();
    expect(calls).toEqual(["transfer to 2"]);
    calls.length = 0;
    others = [2, 3];
    for (const done of drained) done();
    clock.advance(1);
    expect(calls).toEqual(["done"]);
  });

  test("a handover is abandoned if no follower can take over once the writes are committed", () => {
    progress = [peer(1, 9), peer(2, 9, false), peer(3, 8, false), peer(4, 9)];
    for (const done of drained) done();
    clock.advance(1);
    expect(calls).toEqual(["done"]);
  });

  test("a requested transfer does not wait for a long-running statement", () => {
    clock.advance(5_000);
    calls.length = 0;
    handover.to(2, 10_000, (end) => calls.push(end));
    clock.advance(1_500);
    expect(calls).toContain("transfer to 2");
    expect(calls).not.toContain("late");
  });

  test("a handover times out if no follower takes over", () => {
    clock.advance(5_000);
    expect(calls).toEqual(["transfer to 3", "done"]);
    follow(3);
    expect(calls).toEqual(["transfer to 3", "done"]);
  });

  test("open transactions get most of a second, and are aborted before leadership is transferred", () => {
    clock.advance(900);
    expect(abortedAtMs).toBeNull();
    clock.advance(99);
    expect([abortedAtMs, calls]).toEqual([950, []]);
  });

  test("a shutdown waits for open transactions even if no node can take over", () => {
    progress = [peer(1, 9)];
    handover.start(() => calls.push("alone"));
    clock.advance(900);
    expect(calls).not.toContain("alone");
    drained.at(-1)?.();
    clock.advance(1);
    expect(calls).toContain("alone");
  });

  test.for([
    ["until they end", 300, true],
    ["for a second at most", 999, false],
  ] as const)("the removal of a node waits for open transactions %s", ([, ms, ends]) => {
    clock.advance(5_000);
    [calls.length, abortedAtMs] = [0, null];
    const membership = { change: () => calls.push("change") };
    const parts = { environment: clock.environment, handover, membership, refusal: () => null };
    const steps = [{ kind: "remove", id: 2, address: "", learner: false }] as const;
    new AdminRequests(parts as unknown as AdminRequestsParts).changeMembers(
      { steps: [...steps], timeoutMs: 10_000 },
      { done: () => {}, failed: () => {} },
    );
    clock.advance(ms);
    expect(calls).toEqual([]);
    if (ends) drained.at(-1)?.();
    clock.advance(5);
    expect([calls, abortedAtMs]).toEqual([["resume", "change"], null]);
  });

  test("a shutdown that interrupts a transfer does not resume the writes", () => {
    clock.advance(5_000);
    handover.to(2, 10_000, (end) => calls.push(end));
    handover.start(() => {});
    clock.advance(1);
    expect(calls).toContain("late");
    expect(calls).not.toContain("resume");
  });
});

test("leadership is transferred to a named successor even if the Raft core has just reset peer reachability", () => {
  const clock = new Clock();
  const calls: string[] = [];
  const configuration = votersOnly([1, 2, 3]);
  let isHeard = true;
  const handover = new Handover({
    environment: clock.environment,
    raft: {
      status: () => ({ id: 1, role: "leader", leader: 1, configuration }) as unknown as RaftStatus,
      progress: () => [peer(1, 9), peer(2, 9, isHeard), peer(3, 9, isHeard)],
      step: (input) => calls.push(transferOf(input)),
    },
    writer: {
      drain: (done) => {
        isHeard = false;
        done();
      },
      abortTransactions: () => {},
      resumeExecuting: () => calls.push("resume"),
      rejectWaiting: () => calls.push("refuse"),
    },
    notLeader: () => failure("NOT_LEADER", "another node leads"),
    hasSpace: () => true,
    runsClusterVersion: () => true,
  });
  handover.to(2, 500, (end) => calls.push(end));
  expect(calls).toEqual(["transfer to 2"]);
});

test("a handover on a follower completes immediately", () => {
  const clock = new Clock();
  const calls: string[] = [];
  const configuration = votersOnly([1, 2, 3]);
  const handover = new Handover({
    environment: clock.environment,
    raft: new FakeRaft(() => ({ id: 1, role: "follower", leader: 2, configuration })),
    writer: {
      drain: () => calls.push("drain"),
      abortTransactions: () => {},
      resumeExecuting: () => calls.push("resume"),
      rejectWaiting: () => {},
    },
    notLeader: () => failure("NOT_LEADER", "node 2 leads"),
    hasSpace: () => true,
    runsClusterVersion: () => true,
  });
  handover.start(() => calls.push("done"));
  clock.advance(1);
  expect(calls).toEqual(["done"]);
});

test.each([
  ["succeeds if the target answers its first heartbeat soon", true, "node 2 leads"],
  [
    "fails if the target never answers",
    false,
    "node 2 is not responding; this node remains the leader",
  ],
])("a requested transfer to a node that has just restarted %s", (_, answers, expected) => {
  const clock = new Clock();
  const { environment } = clock;
  const configuration = votersOnly([1, 2, 3]);
  let status = { id: 1, role: "leader", leader: 1, configuration } as unknown as RaftStatus;
  let isReachable = false;
  const raft = {
    status: () => status,
    progress: () => [peer(1, 9), peer(2, 9, isReachable), peer(3, 9)],
    step: () => {
      status = { ...status, role: "follower", leader: 2 };
      handover.changed(status);
    },
  };
  const runsClusterVersion = () => true;
  const handover: Handover = new Handover({
    environment,
    raft,
    writer: {
      drain: (done) => done(),
      abortTransactions: () => {},
      resumeExecuting: () => {},
      rejectWaiting: () => {},
    },
    notLeader: () => failure("NOT_LEADER", "another node leads"),
    hasSpace: () => true,
    runsClusterVersion,
  });
  const parts = {
    id: 1,
    environment,
    raft,
    handover,
    versions: { runsClusterVersion },
    refusal: () => null,
  };
  const ends: string[] = [];
  new AdminRequests(parts as unknown as AdminRequestsParts).transferLeadership(
    { to: 2, timeoutMs: 10_000 },
    {
      done: (leader) => ends.push(`node ${leader} leads`),
      failed: ({ message }) => ends.push(message),
    },
  );
  clock.advance(200);
  isReachable = answers;
  clock.advance(2_000);
  expect(ends).toEqual([expected]);
});
