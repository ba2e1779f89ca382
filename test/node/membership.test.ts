/**
 * Tests how the leader manages members: readmission, promotion, requested changes and rejections.
 */

import { beforeEach, describe, expect, test, vi } from "vitest";
import { type Failure, failure } from "../../src/model/errors.ts";
import { Membership } from "../../src/node/membership/membership.ts";
import { PeerDirectory } from "../../src/node/membership/peer-directory.ts";
import type { Identity, Phase } from "../../src/ports/log.ts";
import type { FormRequest, PeerHello } from "../../src/ports/transport.ts";
import type { ProposalResult, RaftStatus } from "../../src/raft/effect.ts";
import { type Configuration, type MemberRecord, votersOnly } from "../../src/raft/entry.ts";
import {
  type ChangeStep,
  type ConfigurationChange,
  changeConfiguration,
} from "../../src/raft/membership.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import type { ChangeMembersRequest, MemberStep } from "../../src/wire/generated/messages.ts";
import { Clock, silent } from "./fakes.ts";

const CLUSTER = "c".repeat(32);
const SILENT_MS = 3_000;

let clock: Clock;
let peers: PeerDirectory;
let membership: Membership;
let status: RaftStatus;
let progress: ProgressView[];
let proposed: { change: ConfigurationChange; expected: number }[];
let answer: ProposalResult["kind"] | "changePending";
let forms: { to: number; request: FormRequest }[];
/** The removed nodes that were notified, each with the index of the entry that removed it. */
let dismissed: [to: number, removedAt: number][];
let reportedMoves: [to: number, address: string][];
let configured: Configuration[];
let unavailable: string;
let dialed: ReadonlyMap<number, readonly string[]>;
let identity: Identity;
let images: { imageCount: number; heldImages: number | undefined };

beforeEach(() => {
  clock = new Clock();
  [proposed, forms, configured, progress] = [[], [], [], []];
  unavailable = "";
  dismissed = [];
  reportedMoves = [];
  answer = "accepted";
  images = { imageCount: 0, heldImages: undefined };
  identity = {
    nodeId: 1,
    incarnation: "one",
    clusterId: CLUSTER,
    phase: "formed",
    members: [1, 2, 3],
    votesFrom: 0,
    seed: null,
  };
  status = {
    id: 1,
    role: "leader",
    currentTerm: 5,
    votedFor: 1,
    leader: 1,
    commitIndex: 20,
    lastIndex: 20,
    lastTerm: 5,
    configuration: votersOnly([1, 2, 3]),
    isStalled: false,
  };
  const given = new Map([1, 2, 3].map((id) => [id, `h${id}:1`]));
  peers = new PeerDirectory({ id: 1, advertise: "h1:1", peers: given }, (to) => {
    dialed = to;
  });
  membership = new Membership({
    id: 1,
    electionMs: 500,
    environment: clock.environment,
    logger: silent,
    peers,
    identity: () => identity,
    images: () => images,
    raft: {
      status: () => status,
      progress: () => progress,
      proposeConfiguration: (change, expected) => {
        proposed.push({ change, expected });
        if (answer === "accepted") {
          const last = { index: status.lastIndex + 1, term: 5 };
          return { kind: "accepted", first: last, last };
        }
        return { kind: "refused", reason: answer === "refused" ? "invalidChange" : answer };
      },
    },
    notLeader: () => failure("NOT_LEADER", "node 2 leads"),
    transport: {
      sendForm: (to, request) => forms.push({ to, request }),
      sendFormResult: (to, { removedAt, movedTo }) =>
        movedTo === undefined ? dismissed.push([to, removedAt]) : reportedMoves.push([to, movedTo]),
    },
    driver: { configure: (configuration) => configured.push(configuration) },
    setUnavailable: (reason) => {
      unavailable = reason ?? "";
    },
  });
  membership.changed(status);
  for (const id of [2, 3]) sendHello(id, "formed");
});

function sendHello(id: number, phase: Phase, given: Partial<PeerHello> = {}): void {
  const clusterId = phase === "blank" ? null : CLUSTER;
  const incarnation = `disk of ${id}`;
  const hello = {
    id,
    clusterId,
    phase,
    members: [1, 2, 3],
    incarnation,
    seed: null,
    votesFrom: 0,
    engineVersion: "",
    address: `h${id}:1`,
  };
  peers.hello({ ...hello, ...given });
}

/** Replaces the node's data directory with a new one. The old process stops responding. */
function replace(id: number, phase: Phase, given: Partial<PeerHello> = {}): void {
  sendHello(id, phase, given);
  progress = [learner(id, { isLearner: false, isActive: false })];
  membership.sweep();
  clock.advance(SILENT_MS);
}

/** Commits the last proposal. */
function commit(): void {
  const change = proposed.at(-1)?.change;
  if (change === undefined) throw new Error("nothing was proposed");
  const result = changeConfiguration(status.configuration, change);
  if (result.kind === "invalid") throw new Error(result.reason);
  const index = status.lastIndex + 1;
  const configuration = { ...result.configuration, index };
  status = { ...status, commitIndex: index, lastIndex: index, configuration };
  membership.changed(status);
}

function learner(id: number, changes: Partial<ProgressView> = {}): ProgressView {
  return {
    id,
    state: "replicate",
    matchIndex: 0,
    nextIndex: 1,
    isLearner: true,
    isPaused: false,
    isActive: true,
    isReachable: true,
    isCaughtUp: false,
    pendingSnapshot: 0,
    inflightCount: 0,
    isInflightFull: false,
    ...changes,
  };
}

const steps = (): readonly ChangeStep[] => proposed.at(-1)?.change.steps ?? [];
const record = (changes: Partial<MemberRecord> = {}) => ({
  address: "h3:1",
  incarnation: "new disk",
  awaitsVote: true,
  ...changes,
});

test("A12: a leader notifies replaced and removed nodes, even if they connected before it became leader", () => {
  status = { ...status, role: "follower", leader: 2 };
  sendHello(4, "formed");
  const records = [{ id: 3, ...record() }];
  const configuration = { ...votersOnly([1, 2, 3]), records, index: 15 };
  status = { ...status, configuration };
  membership.changed(status);
  membership.sweep();
  expect(dismissed).toEqual([]);
  status = { ...status, role: "leader" };
  membership.sweep();
  membership.sweep();
  expect(dismissed).toEqual([
    [3, 15],
    [4, 15],
  ]);
  clock.advance(500);
  membership.sweep();
  expect(dismissed).toHaveLength(4);
});

describe("a member that lost its disk", () => {
  test("A12: a member that has lost its disk becomes a learner, is readmitted, and regains its vote", () => {
    replace(3, "blank", { incarnation: "new disk" });
    membership.sweep();
    expect(proposed).toHaveLength(1);
    expect(steps()).toEqual([{ kind: "addLearner", id: 3, record: record() }]);
    expect(forms).toEqual([]);
    commit();
    expect(forms).toEqual([
      {
        to: 3,
        request: {
          clusterId: CLUSTER,
          phase: "formed",
          members: [1, 2, 3],
          admission: { incarnation: "new disk", votesFrom: 21 },
        },
      },
    ]);
    peers.formResult(3, { clusterId: CLUSTER, phase: "formed", removedAt: 0, votesFrom: 21 });
    progress = [learner(3)];
    clock.advance(1_000);
    membership.sweep();
    expect(proposed).toHaveLength(1);
    progress = [learner(3, { isCaughtUp: true })];
    membership.sweep();
    expect(steps()).toMatchObject([
      { kind: "addVoter", id: 3, record: record({ awaitsVote: false }) },
    ]);
    commit();
    clock.advance(1_000);
    membership.sweep();
    expect(proposed).toHaveLength(2);
    expect(status.configuration.voters).toEqual([1, 2, 3]);
  });

  test("A12: an admission is resent until the admitted node starts participating", () => {
    replace(3, "blank", { incarnation: "new disk" });
    membership.sweep();
    commit();
    membership.sweep();
    expect(forms).toHaveLength(1);
    clock.advance(600);
    membership.sweep();
    expect(forms).toHaveLength(2);
  });

  test("A12: a member that loses its disk again before being readmitted is admitted under its new incarnation", () => {
    replace(3, "blank", { incarnation: "new disk" });
    membership.sweep();
    replace(3, "blank", { incarnation: "third disk" });
    commit();
    expect(forms).toEqual([]);
    clock.advance(1_000);
    membership.sweep();
    const [step] = steps();
    expect(step?.record).toEqual(record({ incarnation: "third disk" }));
  });

  test("a member that has lost its log is readmitted only if it belonged to this cluster", () => {
    replace(3, "lost", { clusterId: "d".repeat(32) });
    membership.sweep();
    expect(proposed).toEqual([]);
    replace(3, "lost");
    membership.sweep();
    expect(steps()).toMatchObject([{ kind: "addLearner", id: 3 }]);
  });

  test("A12: a founder whose hello arrived before formation is not mistaken for a node that lost its disk", () => {
    replace(3, "blank", { incarnation: "disk of 3" });
    peers.takesPart(3, "disk of 3", CLUSTER);
    membership.sweep();
    expect(proposed).toEqual([]);
    sendHello(3, "blank", { incarnation: "new disk" });
    peers.takesPart(3, "disk of 3", CLUSTER);
    membership.sweep();
    expect(proposed).toHaveLength(1);
  });

  test("a member that lost its disk keeps its vote if the remaining voters could not form a majority", () => {
    peers.gone(2);
    replace(3, "blank");
    membership.sweep();
    expect(proposed).toEqual([]);
    sendHello(2, "formed");
    membership.sweep();
    expect(proposed).toHaveLength(1);
  });

  test("a responsive member is not replaced even if another process is using its id", () => {
    sendHello(3, "blank", { incarnation: "another disk" });
    const silentOne = learner(2, { isActive: false });
    for (let at = 0; at < 40; at += 1) {
      progress = [silentOne, learner(3, { isActive: at % 5 > 0 })];
      membership.sweep();
      clock.advance(100);
    }
    expect(proposed).toEqual([]);
    // The silent member counts as disconnected even though a process with its id is connected.
    expect(peers.isConnected(2)).toBe(false);
  });

  test("a follower does not readmit members", () => {
    status = { ...status, role: "follower" };
    replace(3, "blank");
    membership.sweep();
    expect(proposed).toEqual([]);
  });

  test("A12: messages from a member's previous incarnation are dropped", () => {
    replace(3, "blank", { incarnation: "new disk" });
    membership.sweep();
    commit();
    expect(peers.admits(3, "new disk", identity)).toBe(true);
    expect(peers.admits(3, "disk of 3", identity)).toBe(false);
    expect(peers.admits(2, "disk of 2", identity)).toBe(true);
    sendHello(3, "formed");
    expect(peers.view(3)).toBeNull();
  });
});

describe("a change requested by an operator", () => {
  let outcome: number | Failure | null;

  beforeEach(() => {
    outcome = null;
  });

  function ask(step: Partial<MemberStep>[], changes: Partial<ChangeMembersRequest> = {}): void {
    const all = step.map((one) => {
      return { kind: "add" as const, id: 4, address: "h4:1", learner: false, ...one };
    });
    membership.change(
      { steps: all, timeoutMs: 5_000, ...changes },
      {
        done: (index) => {
          outcome = index;
        },
        failed: (why) => {
          outcome = why;
        },
      },
    );
    clock.advance(1);
  }

  test.for([
    ["a follower has not applied the copy", 2, 2, 2, 1],
    ["a follower is fetching it", 2, 2, 2, undefined],
    ["the leader is fetching it", 2, undefined, 2, 2],
    ["a new leader has not applied the copy", 1, 1, 2, 1],
  ] as const)("a node that has a copied database is not removed while %s", (given) => {
    const [, imageCount, heldImages, ofRemoved, ofOther] = given;
    images = { imageCount, heldImages };
    peers.reportedImages(2, ofRemoved);
    peers.reportedImages(3, ofOther);
    ask([{ kind: "remove", id: 2 }]);
    clock.advance(5_000);
    membership.sweep();
    expect([proposed, outcome]).toMatchObject([
      [],
      { outcome: "not-applied", message: expect.stringContaining("has not fetched all") },
    ]);
    ask([{ kind: "remove", id: 2 }]);
    images = { imageCount: 2, heldImages: 2 };
    peers.reportedImages(3, 2);
    membership.sweep();
    expect(steps()).toEqual([{ kind: "remove", id: 2 }]);
  });

  test.for([
    ["the node that lacks it", 3],
    ["a node that is down", 2],
  ] as const)("a missing copy of a database does not delay the removal of %s", ([, id]) => {
    images = { imageCount: 1, heldImages: 1 };
    peers.reportedImages(2, 1);
    if (id === 2) peers.gone(2);
    ask([{ kind: "remove", id }]);
    expect(steps()).toEqual([{ kind: "remove", id }]);
  });

  test("a learner with the whole log is promoted only once it has the copied databases", () => {
    images = { imageCount: 2, heldImages: 2 };
    sendHello(4, "blank");
    ask([{}]);
    commit();
    sendHello(4, "formed");
    progress = [learner(4, { isCaughtUp: true })];
    const kinds = [undefined, 1, 2].map((count) => {
      peers.reportedImages(4, count);
      clock.advance(1_000);
      membership.sweep();
      return steps()[0]?.kind;
    });
    expect(kinds).toEqual(["addLearner", "addLearner", "addVoter"]);
  });

  test("a node can be added before it starts, as a learner without a known disk", () => {
    ask([{}], { beforeStart: true });
    const added = { address: "h4:1", incarnation: null, awaitsVote: true };
    expect(steps()).toEqual([{ kind: "addLearner", id: 4, record: added }]);
  });

  test("C10: a new node is dialed, added once it responds, and reported as added when the change takes effect", () => {
    ask([{}]);
    expect(dialed.get(4)).toEqual(["h4:1"]);
    expect(proposed).toEqual([]);
    sendHello(4, "blank");
    membership.sweep();
    const added = { address: "h4:1", incarnation: "disk of 4", awaitsVote: true };
    expect(steps()).toEqual([{ kind: "addLearner", id: 4, record: added }]);
    membership.sweep();
    expect(outcome).toBeNull();
    commit();
    expect(outcome).toBe(21);
    expect(forms.map(({ to }) => to)).toEqual([4]);
  });

  test("a node added as a permanent learner is never promoted", () => {
    ask([{ learner: true }]);
    sendHello(4, "blank");
    membership.sweep();
    commit();
    peers.formResult(4, { clusterId: CLUSTER, phase: "formed", removedAt: 0, votesFrom: 21 });
    progress = [learner(4, { isCaughtUp: true })];
    clock.advance(1_000);
    membership.sweep();
    expect(proposed).toHaveLength(1);
  });

  test("C4: a change is reported only after a later entry is committed, proving that a majority has stored the change", () => {
    ask([{ kind: "remove", id: 3 }]);
    const configuration = { ...votersOnly([1, 2]), index: 21 };
    status = { ...status, commitIndex: 21, lastIndex: 22, configuration };
    membership.changed(status);
    expect(outcome).toBeNull();
    status = { ...status, commitIndex: 22 };
    membership.changed(status);
    expect(outcome).toBe(21);
  });

  test("C10: a change is not reported while the cluster is in a joint configuration", () => {
    sendHello(4, "blank");
    ask([{}, { kind: "remove", id: 3 }]);
    expect(proposed).toHaveLength(1);
    commit();
    expect(status.configuration.outgoing).toEqual([1, 2, 3]);
    expect(outcome).toBeNull();
    proposed.push({ change: { transition: "auto", steps: [] }, expected: 21 });
    commit();
    expect(outcome).toBe(22);
  });

  test.each<[Partial<MemberStep>[], RegExp]>([
    [[], /no steps/],
    [[{ id: 3 }], /node 3 is already a member/],
    [[{ kind: "remove", id: 7 }], /node 7 is not a member/],
    [[{ kind: "promote", id: 7 }], /node 7 is not a member/],
    [[{ kind: "promote", id: 2 }], /node 2 is already a voter/],
    [[{ address: "" }], /address of node 4/],
    [[{}, { kind: "remove", id: 4 }], /listed twice/],
    [[1, 2, 3].map((id) => ({ kind: "remove" as const, id })), /no voter would be left/],
  ])("the membership change %j is rejected with a reason", (given, reason) => {
    ask(given);
    expect(outcome).toMatchObject({ code: "REFUSED", outcome: "not-applied" });
    expect((outcome as Failure | null)?.message).toMatch(reason);
    expect(proposed).toEqual([]);
  });

  test("C6: a change is rejected if it would leave the cluster without a quorum", () => {
    peers.gone(2);
    ask([{ kind: "remove", id: 3 }]);
    expect((outcome as Failure | null)?.message).toMatch(
      /no quorum would be left: 2 of the 2 voters \(1, 2\) must be reachable, but only 1 can be reached/,
    );
    // The dead node itself can be removed.
    ask([{ kind: "remove", id: 2 }]);
    expect(steps()).toEqual([{ kind: "remove", id: 2 }]);
  });

  test("C7: a change is rejected if it is based on an outdated configuration or if another change is in progress", () => {
    ask([{}], { expected: 4 });
    expect((outcome as Failure | null)?.message).toMatch(/the configuration is now 0, not 4/);
    outcome = null;
    ask([{}], { expected: 0 });
    expect(outcome).toBeNull();
    ask([{ kind: "remove", id: 3 }]);
    expect((outcome as Failure | null)?.message).toMatch(/another change is in progress/);
  });

  test("C8: a learner that has not caught up cannot be promoted", () => {
    ask([{ learner: true }]);
    sendHello(4, "blank");
    membership.sweep();
    commit();
    progress = [learner(4)];
    ask([{ kind: "promote" }]);
    expect(outcome).toMatchObject({ code: "REFUSED" });
    expect((outcome as Failure | null)?.message).toMatch(/node 4 has not caught up/);
    progress = [learner(4, { isCaughtUp: true })];
    ask([{ kind: "promote" }]);
    expect(steps()).toMatchObject([{ kind: "addVoter", id: 4 }]);
  });

  test("a node from another cluster cannot be added", () => {
    sendHello(4, "formed", { clusterId: "d".repeat(32) });
    ask([{}]);
    expect((outcome as Failure | null)?.message).toMatch(/belongs to cluster dddd/);
  });

  test("C1: a change waits until the leader has committed an entry from its own term", () => {
    answer = "changePending";
    ask([{ kind: "remove", id: 3 }]);
    expect(outcome).toBeNull();
    answer = "accepted";
    membership.sweep();
    commit();
    expect(outcome).toBe(21);
  });

  test("a waiting change fails if its caller's credentials are revoked before the new node responds", () => {
    const failed = vi.fn();
    let denial: Failure | null = null;
    const steps = [{ kind: "add" as const, id: 4, address: "h4:1", learner: false }];
    membership.change({ steps, timeoutMs: 5_000 }, { done() {}, failed, denial: () => denial });
    denial = failure("UNAUTHENTICATED", "revoked");
    sendHello(4, "blank");
    membership.sweep();
    expect([proposed, failed.mock.calls]).toEqual([[], [[denial]]]);
  });

  test("the error for a change that times out lists the nodes that did not respond", () => {
    ask([{}]);
    clock.advance(6_000);
    membership.sweep();
    expect(outcome).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
    expect((outcome as Failure | null)?.message).toMatch(/no response from node 4 at h4:1/);
    expect(dialed.has(4)).toBe(false);
  });

  test("the outcome of a proposed change is unknown if the leader is deposed", () => {
    ask([{ kind: "remove", id: 3 }]);
    status = { ...status, role: "follower", leader: 2 };
    membership.changed(status);
    expect(outcome).toMatchObject({ code: "LEADERSHIP_LOST", outcome: "unknown" });
    outcome = null;
    ask([{ kind: "remove", id: 3 }]);
    expect(outcome).toMatchObject({ code: "NOT_LEADER" });
  });
});

describe("a removed node", () => {
  const without = (index: number) => ({ ...votersOnly([2, 3]), index });

  test("a removed node reports its removal and does not serve requests until it is added again", () => {
    membership.changed({ ...status, role: "follower", configuration: without(21) });
    expect(membership.isRemoved).toBe(true);
    expect(unavailable).toMatch(/no longer a member as of log entry 21/);
    const back = { ...votersOnly([1, 2, 3]), index: 25 };
    membership.changed({ ...status, configuration: back });
    expect(membership.isRemoved).toBe(false);
    expect(unavailable).toBe("");
  });

  test("a node ignores a removal notice that is older than its configuration", () => {
    membership.changed({ ...status, configuration: { ...votersOnly([1, 2, 3]), index: 25 } });
    membership.removed(21);
    expect(membership.isRemoved).toBe(false);
    membership.removed(30);
    expect(membership.isRemoved).toBe(true);
  });

  test("a removed node stays removed even if its own, older configuration still lists it", () => {
    membership.removed(30);
    membership.changed({ ...status, role: "preCandidate", leader: 0 });
    membership.changed({ ...status, configuration: { ...votersOnly([1, 2, 3]), index: 25 } });
    expect(membership.isRemoved).toBe(true);
    expect(unavailable).toMatch(/no longer a member as of log entry 30/);
    membership.changed({ ...status, configuration: { ...votersOnly([1, 2, 3]), index: 31 } });
    expect(membership.isRemoved).toBe(false);
  });

  test("a replacement node ignores a removal notice meant for its predecessor", () => {
    // The configuration at the notice's index lists this node as a member.
    membership.changed({ ...status, configuration: { ...votersOnly([1, 2, 3]), index: 25 } });
    membership.removed(25);
    expect(membership.isRemoved).toBe(false);
    membership.removed(31);
    membership.changed({ ...status, configuration: { ...votersOnly([1, 2, 3]), index: 31 } });
    expect(membership.isRemoved).toBe(false);
  });

  test("a new node does not consider itself removed while it applies entries from before it was added", () => {
    identity = { ...identity, votesFrom: 40 };
    membership.changed({ ...status, configuration: without(21) });
    expect(membership.isRemoved).toBe(false);
  });
});

test("a new configuration is stored in the database and determines which peers are dialed", () => {
  const records = [{ id: 4, ...record({ address: "far:4" }) }];
  const configuration = { ...votersOnly([1, 2, 4]), records, index: 9 };
  peers.gone(3);
  membership.changed({ ...status, configuration });
  expect(configured.map(({ index }) => index)).toEqual([0, 9]);
  expect([...dialed]).toEqual([
    [2, ["h2:1"]],
    [4, ["far:4"]],
  ]);
});

test("a member's new address is written to the configuration exactly once", () => {
  const moved = { id: 3, clusterId: CLUSTER, phase: "formed", incarnation: "disk of 3" } as const;
  const rest = { members: [1, 2, 3], seed: null, votesFrom: 0, engineVersion: "" };
  peers.hello({ ...moved, ...rest, address: "new:1" }, "new:1");
  membership.sweep();
  const kept = { address: "new:1", incarnation: "disk of 3", awaitsVote: false };
  expect(steps()).toEqual([{ kind: "update", id: 3, record: kept }]);
  commit();
  expect(status.configuration.voters).toEqual([1, 2, 3]);
  clock.advance(1_000);
  membership.sweep();
  expect(proposed).toHaveLength(1);
});

test("a follower reports the leader's new address to it, unless the old one still works", () => {
  status = { ...status, role: "follower", leader: 3 };
  const moved = { id: 3, clusterId: CLUSTER, phase: "formed", incarnation: "disk of 3" } as const;
  const rest = { members: [1, 2, 3], seed: null, votesFrom: 0, engineVersion: "" };
  peers.hello({ ...moved, ...rest, address: "behind-proxy:1" }, "h3:1");
  membership.sweep();
  expect(reportedMoves).toEqual([]);
  peers.hello({ ...moved, ...rest, address: "new:1" }, "new:1");
  membership.sweep();
  membership.sweep();
  expect(reportedMoves).toEqual([[3, "new:1"]]);
});

test("a leader records a reported address once, and only if it is its own", () => {
  membership.moved("other:1");
  expect(proposed).toEqual([]);
  membership.moved("h1:1");
  const record = { address: "h1:1", incarnation: "one", awaitsVote: false };
  expect(steps()).toEqual([{ kind: "update", id: 1, record }]);
  commit();
  clock.advance(1_000);
  membership.moved("h1:1");
  expect(proposed).toHaveLength(1);
});
